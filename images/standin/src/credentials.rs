//! A server's CAs and certificates, under the names that k3s gives them, and the credentials derived from them
//! (kubeconfigs, passwd, node password).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::address_families::url_host;
use crate::cli::Settings;
use crate::host;
use crate::http_client::Endpoint;
use crate::layout::{self, FileError, Layout};
use crate::pki::{Ca, Leaf, PkiError, load_or_create_key};
use crate::token::{TokenError, random_hex};

#[derive(Debug, thiserror::Error)]
pub(crate) enum CertsError {
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Token(#[from] TokenError),
}

/// The authorities a running server signs with.
pub(crate) struct Authorities {
    pub(crate) server: Ca,
    pub(crate) client: Ca,
}

const MASTERS: Option<&str> = Some("system:masters");

/// Client certificates: file, common name, organisation, kubeconfig.
const CLIENTS: &[(&str, &str, Option<&str>, &str)] = &[
    ("client-admin", "system:admin", MASTERS, "admin.kubeconfig"),
    ("client-supervisor", "system:k3s-supervisor", MASTERS, "supervisor.kubeconfig"),
    ("client-controller", "system:kube-controller-manager", None, "controller.kubeconfig"),
    ("client-scheduler", "system:kube-scheduler", None, "scheduler.kubeconfig"),
    ("client-kube-apiserver", "kube-apiserver", None, "api-server.kubeconfig"),
    ("client-kube-proxy", "system:kube-proxy", None, ""),
    ("client-k3s-controller", "system:k3s-controller", None, ""),
    ("client-k3s-cloud-controller", "k3s-cloud-controller-manager", None, "cloud-controller.kubeconfig"),
];

/// Creates missing authorities and certificates. With `reissue_all`, the authorities were replaced and every
/// certificate is issued again.
pub(crate) fn ensure(settings: &Settings, reissue_all: bool) -> Result<Authorities, CertsError> {
    let layout = &settings.layout;
    let load = |name: &str, prefix: &str| -> Result<Ca, PkiError> {
        let mut ca =
            Ca::load_or_create(&layout.tls(&format!("{name}.crt")), &layout.tls(&format!("{name}.key")), prefix)?;
        ca.fresh |= reissue_all;
        Ok(ca)
    };
    let pair = |name: &str| (layout.tls(&format!("{name}.crt")), layout.tls(&format!("{name}.key")));

    let client = load("client-ca", "k3s-client-ca")?;
    for (file, cn, org, kubeconfig) in CLIENTS {
        let (crt, key) = pair(file);
        client.ensure(&crt, &key, &Leaf { cn, org: *org, sans: &[], server: false, client: true })?;
        if !kubeconfig.is_empty() {
            let server = Endpoint::of(settings.bind.unwrap_or(settings.loopback), settings.https_port);
            let text = self::kubeconfig(&server, &layout.tls("server-ca.crt"), &layout.tls(file));
            layout::write(&layout.cred(kubeconfig), 0o644, text.as_bytes())?;
        }
    }
    let server = load("server-ca", "k3s-server-ca")?;
    let request_header = load("request-header-ca", "k3s-request-header-ca")?;
    let (crt, key) = pair("client-auth-proxy");
    let proxy = Leaf { cn: "system:auth-proxy", org: None, sans: &[], server: false, client: true };
    request_header.ensure(&crt, &key, &proxy)?;

    let etcd_server = load("etcd/server-ca", "etcd-server-ca")?;
    let etcd_peer = load("etcd/peer-ca", "etcd-peer-ca")?;
    let ips: Vec<String> =
        unique([settings.loopback, settings.advertise].into_iter().chain(settings.node_ips.iter().copied()));
    let mut sans = vec!["localhost".to_owned(), settings.node_name.clone()];
    sans.retain(|s| is_dns_name(s));
    sans.extend(ips);
    // etcd's JSON gateway calls etcd itself with the serving certificate: both usages.
    let (crt, key) = pair("etcd/server-client");
    etcd_server.ensure(&crt, &key, &Leaf { cn: "etcd-server", org: None, sans: &sans, server: true, client: true })?;
    let (crt, key) = pair("etcd/client");
    etcd_server.ensure(&crt, &key, &Leaf { cn: "etcd-client", org: None, sans: &[], server: false, client: true })?;
    let (crt, key) = pair("etcd/peer-server-client");
    etcd_peer.ensure(&crt, &key, &Leaf { cn: "etcd-peer", org: None, sans: &sans, server: true, client: true })?;

    for key in ["service.key", "client-kubelet.key", "serving-kubelet.key"] {
        load_or_create_key(&layout.tls(key))?;
    }
    Ok(Authorities { server, client })
}

/// The certificate of the API. It is issued at every start, for the current addresses.
pub(crate) fn serving(settings: &Settings, authorities: &Authorities) -> Result<(), CertsError> {
    let layout = &settings.layout;
    let mut sans: Vec<String> = [
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        "kubernetes.default.svc.cluster.local",
        "localhost",
        &settings.node_name,
    ]
    .iter()
    .filter(|s| is_dns_name(s))
    .map(|s| (*s).to_owned())
    .collect();
    sans.extend(settings.tls_sans.iter().filter(|s| s.parse::<IpAddr>().is_ok() || is_dns_name(s)).cloned());
    let mut addresses = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into(), settings.loopback];
    addresses.extend(&settings.node_ips);
    addresses.push(settings.advertise);
    addresses.extend(settings.bind);
    addresses.extend(settings.service_cidrs.iter().map(|services| services.address(1)));
    addresses.extend(host::local_addresses());
    sans.extend(unique(addresses));
    let mut seen = std::collections::BTreeSet::new();
    sans.retain(|s| seen.insert(s.clone()));

    let (crt, key) = (layout.tls("serving-kube-apiserver.crt"), layout.tls("serving-kube-apiserver.key"));
    let leaf = Leaf { cn: "k3s", org: Some("k3s"), sans: &sans, server: true, client: false };
    authorities.server.issue(&crt, &key, &leaf)?;
    let secret = json!({
        "kind": "Secret", "apiVersion": "v1", "type": "kubernetes.io/tls",
        "metadata": {"name": "k3s-serving", "namespace": "kube-system"},
        "data": {
            "tls.crt": STANDARD.encode(layout::read(&crt)?),
            "tls.key": STANDARD.encode(layout::read(&key)?),
        },
    });
    layout::write(&layout.tls("dynamic-cert.json"), 0o600, secret.to_string().as_bytes())?;
    Ok(layout::remove(&layout.regenerate_flag())?)
}

/// The certificate of a node's kubelet with its key, as PEM. All nodes of a cluster have the same
/// key, as with those versions of k3s that have one key per cluster.
pub(crate) fn kubelet_pair(
    layout: &Layout,
    ca: &Ca,
    serving: bool,
    node_name: &str,
    node_ips: &[String],
) -> Result<String, CertsError> {
    let file = if serving { "serving-kubelet.key" } else { "client-kubelet.key" };
    let key = load_or_create_key(&layout.tls(file))?;
    let cn = if serving { node_name.to_owned() } else { format!("system:node:{node_name}") };
    let mut sans = Vec::new();
    if serving {
        sans.extend([node_name, "localhost"].iter().filter(|s| is_dns_name(s)).map(|s| (*s).to_owned()));
        sans.extend(["127.0.0.1", "::1"].map(str::to_owned));
        sans.extend(node_ips.iter().filter(|ip| ip.parse::<IpAddr>().is_ok()).cloned());
    }
    let org = (!serving).then_some("system:nodes");
    let leaf = Leaf { cn: &cn, org, sans: &sans, server: serving, client: !serving };
    Ok(ca.sign(&leaf, &key)? + &key.serialize_pem())
}

/// Splits what [`kubelet_pair`] returned into certificates and key.
fn split_pair(pem: &str) -> (&str, &str) {
    const END: &str = "-----END CERTIFICATE-----\n";
    pem.split_at(pem.rfind(END).map_or(0, |at| at + END.len()))
}

fn unique(addresses: impl IntoIterator<Item = IpAddr>) -> Vec<String> {
    let mut out: Vec<String> = Vec::new();
    for address in addresses {
        let text = address.to_string();
        if !out.contains(&text) {
            out.push(text);
        }
    }
    out
}

fn is_dns_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= 253
        && name.parse::<IpAddr>().is_err()
        && name.split('.').all(|l| {
            (1..=63).contains(&l.len())
                && l.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
                && !l.starts_with('-')
                && !l.ends_with('-')
        })
}

/// A kubeconfig that refers to its certificates by path, like those below `server/cred`. `client` is the path of the
/// client's certificate and key, without the suffix.
pub(crate) fn kubeconfig(server: &Endpoint, authority: &Path, client: &Path) -> String {
    format!(
        "apiVersion: v1\nclusters:\n- cluster:\n    server: https://{server}\n    certificate-authority: {authority}\n  name: local\n\
         contexts:\n- context:\n    cluster: local\n    namespace: default\n    user: user\n  name: Default\n\
         current-context: Default\nkind: Config\npreferences: {{}}\nusers:\n- name: user\n  user:\n    client-certificate: {client}.crt\n    client-key: {client}.key\n",
        authority = authority.display(),
        client = client.display(),
    )
}

/// The client certificates that are the same on all nodes.
pub(crate) const SHARED_BY_NODES: [&str; 2] = ["client-kube-proxy", "client-k3s-controller"];

/// One of [`SHARED_BY_NODES`] with its key, as PEM.
pub(crate) fn shared_pair(layout: &Layout, name: &str) -> Result<String, FileError> {
    Ok(layout::read(&layout.tls(&format!("{name}.crt")))? + &layout::read(&layout.tls(&format!("{name}.key")))?)
}

/// Stores a certificate and its key, given as one PEM text, as `agent/NAME.crt` and `agent/NAME.key`.
pub(crate) fn store_agent_pair(layout: &Layout, name: &str, pem: &str) -> Result<(), FileError> {
    let (crt, key) = split_pair(pem);
    layout::write(&layout.agent(&format!("{name}.crt")), 0o644, crt.as_bytes())?;
    layout::write(&layout.agent(&format!("{name}.key")), 0o600, key.as_bytes())
}

/// Gives a server's own node the certificates that an agent fetches from a server.
pub(crate) fn issue_to_own_node(settings: &Settings, authorities: &Authorities) -> Result<(), CertsError> {
    let (layout, name) = (&settings.layout, &settings.node_name);
    let ips: Vec<String> = settings.node_ips.iter().map(ToString::to_string).collect();
    store_agent_pair(layout, "serving-kubelet", &kubelet_pair(layout, &authorities.server, true, name, &ips)?)?;
    store_agent_pair(layout, "client-kubelet", &kubelet_pair(layout, &authorities.client, false, name, &ips)?)?;
    for name in SHARED_BY_NODES {
        store_agent_pair(layout, name, &shared_pair(layout, name)?)?;
    }
    layout::write(&layout.agent("server-ca.crt"), 0o644, authorities.server.pem.as_bytes())?;
    Ok(layout::write(&layout.agent("client-ca.crt"), 0o644, authorities.client.pem.as_bytes())?)
}

/// `/etc/rancher/k3s/k3s.yaml`: the administrator's kubeconfig, everything embedded.
pub(crate) fn write_admin_kubeconfig(settings: &Settings) -> Result<(), CertsError> {
    let layout = &settings.layout;
    let embed = |file: &str| -> Result<String, FileError> { Ok(STANDARD.encode(layout::read(&layout.tls(file))?)) };
    let text = format!(
        "apiVersion: v1\nclusters:\n- cluster:\n    certificate-authority-data: {ca}\n    server: https://{host}:{port}\n  name: default\n\
         contexts:\n- context:\n    cluster: default\n    user: default\n  name: default\n\
         current-context: default\nkind: Config\npreferences: {{}}\nusers:\n- name: default\n  user:\n    client-certificate-data: {crt}\n    client-key-data: {key}\n",
        ca = embed("server-ca.crt")?,
        host = url_host(settings.bind.unwrap_or(settings.loopback)),
        port = settings.https_port,
        crt = embed("client-admin.crt")?,
        key = embed("client-admin.key")?,
    );
    if let Some(parent) = settings.kubeconfig.parent() {
        layout::make_dir(parent, 0o755)?;
    }
    layout::write(&settings.kubeconfig, settings.kubeconfig_mode, text.as_bytes())?;
    let usual = layout.kubeconfig();
    if let Some(folder) = usual.parent().filter(|_| usual != settings.kubeconfig) {
        layout::make_dir(folder, 0o755)?;
        // There may be none yet.
        let _ = std::fs::remove_file(&usual);
        if let Err(error) = std::os::unix::fs::symlink(&settings.kubeconfig, &usual) {
            crate::logfmt::error(format!("Failed to write kubeconfig symlink: {error}"));
        }
    }
    Ok(())
}

/// The password of servers in `cred/passwd`, if there is one.
pub(crate) fn stored_password(layout: &Layout) -> Result<Option<String>, CertsError> {
    let text = layout::read_if_exists(&layout.cred("passwd"))?.unwrap_or_default();
    Ok(text.lines().find_map(|l| {
        let mut fields = l.split(',');
        let password = fields.next()?;
        (fields.next()? == "server" && !password.is_empty()).then(|| password.to_owned())
    }))
}

/// Writes `ipsec.psk` if it is missing, and the password. A stored password is replaced only as
/// long as there is no datastore.
pub(crate) fn write_secrets(layout: &Layout, password: &str, initialised: bool) -> Result<(), CertsError> {
    let stored = stored_password(layout)?;
    if stored.is_none() || (!initialised && stored.as_deref() != Some(password)) {
        let text = format!("{password},node,node,k3s:agent\n{password},server,server,k3s:server\n");
        layout::write(&layout.cred("passwd"), 0o600, text.as_bytes())?;
    }
    let psk = layout.cred("ipsec.psk");
    if !psk.exists() {
        layout::write(&psk, 0o600, format!("{}\n", random_hex(48)?).as_bytes())?;
    }
    Ok(())
}

/// The password that binds this node's name to this node, generated at the first start.
pub(crate) fn node_password(layout: &Layout) -> Result<String, CertsError> {
    let path = layout.node_password();
    if let Some(text) = layout::read_if_exists(&path)?.filter(|t| !t.trim().is_empty()) {
        return Ok(text.trim().to_owned());
    }
    let password = random_hex(16)?;
    layout::write(&path, 0o600, format!("{password}\n").as_bytes())?;
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_dns_names_are_rejected() {
        assert!(is_dns_name("server-1") && is_dns_name("a.b"));
        assert!(!is_dns_name("under_score") && !is_dns_name("-x") && !is_dns_name("10.0.0.1") && !is_dns_name(""));
    }
}
