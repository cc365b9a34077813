//! Parses the admin kubeconfig: the cluster's CAs, and the administrator's certificate and key.
//!
//! A kubeconfig can make its reader run a command, read a file, use a proxy or accept any server. So only the fields
//! that k3s writes are accepted (`pkg/clientaccess/kubeconfig.go`), with certificates and keys inline. Any other field
//! is rejected by name. Sources: `k8s.io/client-go/tools/clientcmd/api/v1/types.go`,
//! <https://kubernetes.io/docs/reference/config-api/kubeconfig.v1/>.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::{Map, Value};
use support::text::yaml;

use super::pem::{Identity, Pem, not_after};
use super::refused::{Refused, excerpt};

/// Maximum size of a kubeconfig. k3s's takes about 3 KiB.
pub const KUBECONFIG_MAX_BYTES: usize = 64 * 1024;
/// Maximum length of a name or address in it.
const TEXT_MAX_BYTES: usize = 253;
/// Maximum number of characters of an unknown field's name shown in a message.
const FIELD_SHOWN_CHARS: usize = 30;

const CA_DATA: &str = "certificate-authority-data";
const CERTIFICATE_DATA: &str = "client-certificate-data";
const KEY_DATA: &str = "client-key-data";

/// The cluster's CAs and the administrator's identity, from a kubeconfig. `Debug` does not show the key.
#[derive(Debug)]
pub struct AdminIdentity {
    identity: Identity,
    /// The CA certificates in PEM, byte for byte as in the kubeconfig, because k3s's tokens contain a hash of these
    /// bytes.
    authorities: Vec<u8>,
    /// The administrator's private key, decoded from base64.
    key_pem: KeyPem,
}

/// A private key in PEM, which `Debug` does not show.
struct KeyPem(Vec<u8>);

impl std::fmt::Debug for KeyPem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeyPem(…)")
    }
}

impl AdminIdentity {
    /// Reads a kubeconfig.
    ///
    /// # Errors
    /// Names the field that differs from what k3s writes. No command, file or address in the text is ever used.
    pub fn parse(text: &str) -> Result<Self, Refused> {
        if text.len() > KUBECONFIG_MAX_BYTES {
            return Err(Refused::new(
                "the file",
                format!("too large ({} bytes, the limit is {KUBECONFIG_MAX_BYTES})", text.len()),
            ));
        }
        let document: Value = yaml::parse_plain(text, "kubeconfig").map_err(|error| {
            // The message omits the line and the duplicate key: either may contain the administrator's private key.
            let duplicate = error.message.starts_with("duplicate key");
            let why = if duplicate { "duplicate key".to_owned() } else { excerpt(&error.message) };
            Refused::new(format!("line {}, column {}", error.line, error.column), why)
        })?;
        let root = Fields::of(
            &document,
            "",
            &["apiVersion", "kind", "preferences", "clusters", "users", "contexts", "current-context"],
        )?;
        root.is("apiVersion", "v1")?;
        root.is("kind", "Config")?;
        if root.fields.get("preferences").is_some_and(|found| !matches!(found, Value::Object(map) if map.is_empty())) {
            return Err(Refused::new("preferences", "must be empty"));
        }
        let cluster = root.only("clusters")?;
        let user = root.only("users")?;
        let context = root.only("contexts")?;
        let (cluster, cluster_name) = cluster.named("cluster", &["server", CA_DATA])?;
        let (user, user_name) = user.named("user", &[CERTIFICATE_DATA, KEY_DATA])?;
        let (context, context_name) = context.named("context", &["cluster", "user"])?;
        context.is("cluster", cluster_name)?;
        context.is("user", user_name)?;
        root.is("current-context", context_name)?;
        // The address is checked but not used: the plan decides where the API is reached.
        if !cluster.text("server")?.starts_with("https://") {
            return Err(Refused::new(cluster.path("server"), "expected an https:// URL"));
        }
        let [ca_field, certificate_field, key_field] =
            [cluster.path(CA_DATA), user.path(CERTIFICATE_DATA), user.path(KEY_DATA)];
        let authorities = cluster.data(CA_DATA)?;
        let key_pem = user.data(KEY_DATA)?;
        let identity = Identity::read(
            Pem { field: &ca_field, text: &authorities },
            Pem { field: &certificate_field, text: &user.data(CERTIFICATE_DATA)? },
            Pem { field: &key_field, text: &key_pem },
        )?;
        Ok(Self { identity, authorities, key_pem: KeyPem(key_pem) })
    }

    /// Builds a kubeconfig with the same identity for another server address, such as a forwarded host port. It
    /// contains only validated data, and nothing else that the cluster wrote.
    pub fn kubeconfig(&self, server: &str) -> String {
        let base64 = |bytes: &[u8]| STANDARD.encode(bytes);
        let pem = |der: &[u8]| {
            let text = base64(der);
            let lines: Vec<&str> =
                text.as_bytes().chunks(64).filter_map(|line| std::str::from_utf8(line).ok()).collect();
            format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
        };
        let client: String = self.identity.chain.iter().map(|one| pem(one)).collect();
        let (authorities, client, key) = (base64(&self.authorities), base64(client.as_bytes()), base64(self.key_pem()));
        serde_json::json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{ "name": "default", "cluster": { "server": server, "certificate-authority-data": authorities } }],
            "users": [{ "name": "default", "user": { "client-certificate-data": client, "client-key-data": key } }],
            "contexts": [{ "name": "default", "context": { "cluster": "default", "user": "default" } }],
            "current-context": "default",
        })
        .to_string()
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The private key in PEM, so that a redactor can learn it.
    pub fn key_pem(&self) -> &[u8] {
        &self.key_pem.0
    }

    /// When the first of these certificates expires. k3s issues those of its components at the same start, and for the same time.
    pub fn expiry(&self) -> Option<Timestamp> {
        let authorities = Pem { field: CA_DATA, text: &self.authorities }.certificates().unwrap_or_default();
        authorities.iter().chain(&self.identity.chain).filter_map(|certificate| not_after(certificate)).min()
    }

    /// The CA certificates, in PEM.
    pub fn authorities(&self) -> &[u8] {
        &self.authorities
    }
}

/// A mapping that has only accepted fields.
struct Fields<'a> {
    path: String,
    fields: &'a Map<String, Value>,
}

impl<'a> Fields<'a> {
    fn of(value: &'a Value, path: &str, accepted: &[&str]) -> Result<Self, Refused> {
        let named = || if path.is_empty() { "the document".to_owned() } else { path.to_owned() };
        let fields = value.as_object().ok_or_else(|| Refused::new(named(), "expected a mapping"))?;
        let this = Self { path: path.to_owned(), fields };
        match fields.keys().find(|key| !accepted.contains(&key.as_str())) {
            Some(other) => {
                // The name may itself be a PEM key. Only about the length of its first line is shown, which is not
                // secret.
                let beginning: String = other.chars().take(FIELD_SHOWN_CHARS).collect();
                Err(Refused::new(this.path(&excerpt(&beginning)), rejection_reason(other)))
            }
            None => Ok(this),
        }
    }

    fn path(&self, field: &str) -> String {
        if self.path.is_empty() { field.to_owned() } else { format!("{}.{field}", self.path) }
    }

    fn get(&self, field: &str) -> Result<&'a Value, Refused> {
        self.fields.get(field).ok_or_else(|| Refused::new(self.path(field), "missing"))
    }

    /// A field's text. Errors do not quote it, since it may be a private key.
    fn text(&self, field: &str) -> Result<&'a str, Refused> {
        let text = self.get(field)?.as_str().ok_or_else(|| Refused::new(self.path(field), "expected a string"))?;
        match text.len() {
            0 => Err(Refused::new(self.path(field), "empty")),
            _ => Ok(text),
        }
    }

    fn short_text(&self, field: &str) -> Result<&'a str, Refused> {
        let text = self.text(field)?;
        match text.len() {
            n if n > TEXT_MAX_BYTES => {
                Err(Refused::new(self.path(field), format!("longer than {TEXT_MAX_BYTES} bytes")))
            }
            _ => Ok(text),
        }
    }

    fn is(&self, field: &str, expected: &str) -> Result<(), Refused> {
        if self.short_text(field)? == expected {
            return Ok(());
        }
        Err(Refused::new(self.path(field), format!("expected `{}`", excerpt(expected))))
    }

    /// Returns the only element of a list.
    fn only(&self, field: &str) -> Result<Element<'a>, Refused> {
        let list = self.get(field)?.as_array().ok_or_else(|| Refused::new(self.path(field), "expected a list"))?;
        match list.as_slice() {
            [value] => Ok(Element { path: format!("{}[0]", self.path(field)), value }),
            many => Err(Refused::new(self.path(field), format!("expected exactly one entry, found {}", many.len()))),
        }
    }

    /// A field's bytes, decoded from base64.
    fn data(&self, field: &str) -> Result<Vec<u8>, Refused> {
        STANDARD.decode(self.text(field)?).map_err(|_| Refused::new(self.path(field), "invalid base64"))
    }
}

/// An element of `clusters`, `users` or `contexts`: a name and a mapping.
struct Element<'a> {
    path: String,
    value: &'a Value,
}

impl<'a> Element<'a> {
    /// The mapping under `field`, and the element's name.
    fn named(&self, field: &str, accepted: &[&str]) -> Result<(Fields<'a>, &'a str), Refused> {
        let outer = Fields::of(self.value, &self.path, &["name", field])?;
        let inner = Fields::of(outer.get(field)?, &outer.path(field), accepted)?;
        Ok((inner, outer.short_text("name")?))
    }
}

fn rejection_reason(field: &str) -> &'static str {
    match field {
        "exec" => "not allowed: the harness never runs commands supplied by a guest",
        "auth-provider" => "not allowed: authentication plugins are not supported",
        "certificate-authority" | "client-certificate" | "client-key" | "tokenFile" => {
            "not allowed: certificates and keys must be inline, not in separate files"
        }
        "token" | "username" | "password" => "not allowed: only client certificates are supported",
        "proxy-url" => "not allowed: proxies are not supported",
        "tls-server-name" | "insecure-skip-tls-verify" => {
            "not allowed: the server's certificate is always verified against its address and CA"
        }
        "as" | "as-uid" | "as-groups" | "as-user-extra" => "not allowed: impersonation is not supported",
        "extensions" => "not allowed: extensions are not supported",
        "disable-compression" => "not allowed: the harness never requests compression",
        _ => "not allowed: k3s does not write this field",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::answers::testing::Pki;

    fn refusal(text: &str) -> String {
        AdminIdentity::parse(text).expect_err(text).to_string()
    }

    #[test]
    fn k3s_kubeconfigs_are_accepted_with_and_without_preferences() {
        let text = Pki::new().kubeconfig();
        for text in [text.clone(), text.replace("preferences: {}\n", ""), format!("# k3s\n---\n{text}")] {
            let admin = AdminIdentity::parse(&text).unwrap();
            assert!(admin.authorities().starts_with(b"-----BEGIN CERTIFICATE-----"));
            assert_eq!(admin.identity().chain.len(), 1);
        }
    }

    #[test]
    fn fields_that_k3s_does_not_write_are_rejected() {
        let good = Pki::new().kubeconfig();
        let user = [
            (
                "exec: {apiVersion: client.authentication.k8s.io/v1, command: id}",
                "exec: not allowed: the harness never runs commands supplied by a guest",
            ),
            ("auth-provider: {name: gcp}", "auth-provider: not allowed: authentication plugins"),
            ("tokenFile: /etc/shadow", "tokenFile: not allowed: certificates and keys must be inline"),
            (
                "client-certificate: /etc/shadow",
                "client-certificate: not allowed: certificates and keys must be inline",
            ),
            ("client-key: /etc/shadow", "client-key: not allowed: certificates and keys must be inline"),
            ("token: abc", "token: not allowed: only client certificates"),
            ("username: root", "username: not allowed: only client certificates"),
            ("password: abc", "password: not allowed: only client certificates"),
            ("as: system:admin", "as: not allowed: impersonation"),
            ("as-uid: '0'", "as-uid: not allowed: impersonation"),
            ("as-groups: [system:masters]", "as-groups: not allowed: impersonation"),
            ("as-user-extra: {}", "as-user-extra: not allowed: impersonation"),
            ("extensions: []", "extensions: not allowed: extensions"),
            ("\"x\\e[31m\": 1", "x\\x1b[31m: not allowed: k3s does not write this field"),
        ];
        for (line, expected) in user {
            let refused = refusal(&format!("{good}    {line}\n"));
            assert!(refused.starts_with(&format!("users[0].user.{expected}")), "{refused}");
        }
        let cluster = [
            (
                "certificate-authority: /etc/shadow",
                "certificate-authority: not allowed: certificates and keys must be inline",
            ),
            ("proxy-url: http://127.0.0.1:1", "proxy-url: not allowed: proxies are not supported"),
            (
                "tls-server-name: example.org",
                "tls-server-name: not allowed: the server's certificate is always verified",
            ),
            (
                "insecure-skip-tls-verify: true",
                "insecure-skip-tls-verify: not allowed: the server's certificate is always verified",
            ),
            ("disable-compression: false", "disable-compression: not allowed: the harness never requests compression"),
            ("extensions: []", "extensions: not allowed: extensions"),
        ];
        for (line, expected) in cluster {
            let refused = refusal(&good.replace("    server:", &format!("    {line}\n    server:")));
            assert!(refused.starts_with(&format!("clusters[0].cluster.{expected}")), "{refused}");
        }
        let elsewhere = [
            ("kind: Config", "kind: Config\nextensions: []", "extensions: not allowed: extensions"),
            ("    user: default", "    user: default\n    namespace: x", "contexts[0].context.namespace: not allowed"),
            (
                "- name: default\n  user:",
                "- name: default\n  exec: {}\n  user:",
                "users[0].exec: not allowed: the harness never runs commands",
            ),
        ];
        for (from, to, expected) in elsewhere {
            let refused = refusal(&good.replacen(from, to, 1));
            assert!(refused.starts_with(expected), "{refused}");
        }
    }

    #[test]
    fn the_structure_must_match_what_k3s_writes() {
        let good = Pki::new().kubeconfig();
        let second = "- name: second\n  user: {exec: {command: id}}\n";
        for (from, to, expected) in [
            ("apiVersion: v1\n", "", "apiVersion: missing"),
            ("apiVersion: v1\n", "apiVersion: v2\n", "apiVersion: expected `v1`"),
            ("kind: Config", "kind: [Config]", "kind: expected a string"),
            ("preferences: {}", "preferences: {colors: true}", "preferences: must be empty"),
            ("current-context: default", "current-context: other", "current-context: expected `default`"),
            ("    cluster: default\n", "    cluster: other\n", "contexts[0].context.cluster: expected `default`"),
            ("    user: default\n", "    user: ''\n", "contexts[0].context.user: empty"),
            ("https://127.0.0.1:6443", "http://127.0.0.1:6443", "clusters[0].cluster.server: expected an https:// URL"),
            ("users:\n", &format!("users:\n{second}"), "users: expected exactly one entry, found 2"),
            ("contexts:\n", "contexts:\n- {name: x, context: {}}\n", "contexts: expected exactly one entry, found 2"),
            ("clusters:\n", "clusters:\n- {name: x, cluster: {}}\n", "clusters: expected exactly one entry, found 2"),
            ("client-key-data: ", "client-key-data: '?'\n    #", "users[0].user.client-key-data: invalid base64"),
            (
                "client-key-data: ",
                "client-key-data: aGVsbG8=\n    #",
                "users[0].user.client-key-data: no PEM private key",
            ),
            (
                "client-certificate-data: ",
                "client-certificate-data: aGVsbG8=\n    #",
                "users[0].user.client-certificate-data: no certificate",
            ),
            (
                "certificate-authority-data: ",
                "certificate-authority-data:\n    #",
                "clusters[0].cluster.certificate-authority-data: expected a string",
            ),
            ("clusters:\n", "kind: x\nclusters:\n", "line "),
        ] {
            let refused = refusal(&good.replacen(from, to, 1));
            assert!(refused.starts_with(expected), "{from}: {refused}");
        }
        for text in ["", "hello", "{", "[]", "apiVersion: v1\nkind: Config\n", "\u{0}"] {
            refusal(text);
        }
    }

    #[test]
    fn advanced_yaml_features_and_oversized_input_are_rejected() {
        let good = Pki::new().kubeconfig();
        for (from, to, expected) in [
            ("current-context: default", "current-context: &a default", "an anchor"),
            ("current-context: default", "current-context: *a", "an alias"),
            ("current-context: default", "current-context: !!binary default", "a tag"),
            ("  user:\n", "  user:\n    <<: {exec: {}}\n", "a merge key"),
            ("apiVersion: v1", "%YAML 1.2\n---\napiVersion: v1", "a directive"),
            ("kind: Config", "kind: Config\n---\nkind: Config", "a second document"),
        ] {
            let refused = refusal(&good.replacen(from, to, 1));
            assert!(refused.starts_with("line ") && refused.contains(expected), "{refused}");
        }
        let deep = format!("preferences: {}{}", "[".repeat(2_000), "]".repeat(2_000));
        refusal(&good.replacen("preferences: {}", &deep, 1));
        let long = refusal(&format!("{good}#{}", "x".repeat(KUBECONFIG_MAX_BYTES)));
        assert!(long.contains("the limit is 65536"), "{long}");
    }

    #[test]
    fn the_key_is_in_no_output_and_no_refusal() {
        let pki = Pki::new();
        let good = pki.kubeconfig();
        let key = good.rsplit(' ').next().unwrap().trim();
        assert!(key.len() > 100);
        let shown = format!("{:?}", AdminIdentity::parse(&good).unwrap().identity());
        assert!(!shown.contains(&key[..40]) && !shown.contains("PRIVATE"), "{shown}");
        for text in [
            good.replacen("users:\n", &format!("preferences: {key}\nusers:\n"), 1),
            good.replacen("current-context: default", &format!("current-context: {key}"), 1),
            good.replacen("kind: Config", &format!("kind: &{key}"), 1),
            good.replacen("client-key-data: ", "client-key-data: \u{7}", 1),
            good.replacen("client-key-data: ", "client-key-data: [", 1),
            good.replacen("kind: Config", &format!("kind: Config\n{key}: 1"), 1),
            good.replacen("kind: Config", &format!("kind: Config\n{key}: 1\n{key}: 2"), 1),
        ] {
            let refused = refusal(&text);
            assert!(!refused.contains(&key[..40]), "{refused}");
        }
    }
}
