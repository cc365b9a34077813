use super::*;

const HASH: &str = "3f9a0c5be1d24786a0b9c8d7e6f5041322314455667788990011aabbccddeeff";
const PASSWORD: &str = "53c9e67a622ef81491bd70196aafc222";

fn token() -> String {
    format!("K10{HASH}::server:{PASSWORD}")
}

#[track_caller]
fn becomes(text: &str, expected: &str) {
    let clean = redact(text);
    assert_eq!(clean, expected);
    assert_eq!(redact(&clean), expected, "not idempotent");
}

#[track_caller]
fn stays(text: &str) {
    assert!(matches!(redact(text), Cow::Borrowed(same) if same == text), "{}", redact(text));
}

#[test]
fn tokens_are_redacted_and_the_rest_is_kept() {
    let token = token();
    becomes(
        &format!("--token {token} --node-ip 10.0.0.1 K10 x \"{token}\""),
        "--token [redacted] --node-ip 10.0.0.1 K10 x \"[redacted]\"",
    );
    becomes(&format!("got {token}, from ({token})"), "got [redacted], from ([redacted])");
    becomes(&format!("cut off: {}", &token[..25]), "cut off: [redacted]");
    becomes("K3S_TOKEN=\"secret\" RKE2_TOKEN=abc x", "K3S_TOKEN=\"[redacted]\" RKE2_TOKEN=[redacted] x");
    becomes("K3S_AGENT_TOKEN='a b' x", "K3S_AGENT_TOKEN='[redacted]' x");
    becomes("k3s server --token s3 --node-ip 1", "k3s server --token [redacted] --node-ip 1");
    becomes("--agent-token=s3,", "--agent-token=[redacted],");
    becomes(r#"["--token","s3","--x"] [--token s3]"#, r#"["--token","[redacted]","--x"] [--token [redacted]]"#);
    becomes("token: \"\", token: abc", "token: \"\", token: [redacted]");
    becomes("logger[1]: token: secret", "logger[1]: token: [redacted]");
    becomes(
        "  token: s3 # of the first\nagent-token: 'x y'",
        "  token: [redacted] # of the first\nagent-token: '[redacted]'",
    );
    becomes(r#"{"token":"a\"b","n":1}"#, r#"{"token":"[redacted]","n":1}"#);
    becomes(r#"msg="{\"token\": \"ab\"}""#, r#"msg="{\"token\": \"[redacted]\"}""#);
    becomes("kubeadm join with token abcdef.0123456789abcdef now", "kubeadm join with token [redacted] now");
    becomes(&format!("a\\n{token}\\nb"), "a\\n[redacted]\\nb");
}

#[test]
fn other_credentials_are_redacted() {
    becomes("Authorization: Bearer abc", "Authorization: Bearer [redacted]");
    becomes("Authorization: Basic bm9kZTpwdw==", "Authorization: Basic [redacted]");
    becomes(r#"{"Authorization":["Bearer x.y"]}"#, r#"{"Authorization":["Bearer [redacted]"]}"#);
    becomes("used bearer abcdef0123456789 here", "used bearer [redacted] here");
    becomes("https://me:p%40w@mirror/x?y", "https://me:[redacted]@mirror/x?y");
    becomes("mysql://u:p@tcp(db:3306)/k", "mysql://u:[redacted]@tcp(db:3306)/k");
    becomes("git clone https://ghu0123456789abcdef@host/x", "git clone https://[redacted]@host/x");
    becomes("password=hunter2 --password hunter3", "password=[redacted] --password [redacted]");
    becomes("    client-key-data: LS0tLS1=", "    client-key-data: [redacted]");
    becomes("pushed with ghp_0123456789abcdefghijABCDEFGHIJ012345.", "pushed with [redacted].");
    becomes("github_pat_11ABCDEFG0abcdefghijkl_x glpat-abcdefghij0123456789", "[redacted] [redacted]");
    becomes("AKIAIOSFODNN7EXAMPLE aws_secret_access_key = wJalr/bPx", "[redacted] aws_secret_access_key = [redacted]");
    becomes("sent eyJhbGciOiJS.eyJpc3MiOiJrdWJl.c2ln-bmF0 ok", "sent [redacted] ok");
}

#[test]
fn complete_truncated_and_bare_private_keys_are_redacted() {
    let line = "MHcCAQEEIKJ5dfoA3VhkPl5FvkLXZWoTt9dK0nPq0123456789abcdefghijklmn";
    let pem = format!("-----BEGIN EC PRIVATE KEY-----\n{line}\n{line}\nAb0=\n-----END EC PRIVATE KEY-----\n");
    becomes(&pem, "-----BEGIN EC PRIVATE KEY-----\n[redacted]\n-----END EC PRIVATE KEY-----\n");
    let json = serde_json::to_string(&[&pem]).unwrap();
    becomes(&json, r#"["-----BEGIN EC PRIVATE KEY-----\n[redacted]\n-----END EC PRIVATE KEY-----\n"]"#);
    becomes(&pem[..140], "-----BEGIN EC PRIVATE KEY-----\n[redacted]");
    becomes(line, "[redacted]");
    becomes("key LS0tLS1CRUdJTiBFQyBQUklWQVRFIEtFWS0tLS0tCk1IY0NBUUVFSUtK== x", "key [redacted] x");
    stays("-----BEGIN EC PRIVATE KEY----- is missing in the file");
}

#[test]
fn token_file_errors_are_kept_and_contents_redacted() {
    stays("write /var/lib/rancher/k3s/server/token: No space left on device (os error 28)");
    stays("open /var/lib/rancher/k3s/server/node-token: no such file or directory");
    becomes(
        "open /etc/rancher/token: no such file; config.yaml:3: token: hunter2",
        "open /etc/rancher/token: no such file; config.yaml:3: token: [redacted]",
    );
    becomes(&format!("/k3s/server/token: {}", token()), "/k3s/server/token: [redacted]");
    stays("bootstrap data already found and encrypted with different token");
    stays("failed to validate token: https://10.0.0.1:6443/v1-k3s/server-bootstrap: 401 Unauthorized");
    stays(
        "preparing server: failed to validate token: failed to get CA certs: Get \"https://192.168.1.160:6443/cacerts\": EOF",
    );
    stays("Node password rejected, duplicate hostname or contents of '/etc/rancher/node/password' may not match");
}

#[test]
fn ordinary_text_stays() {
    stays(&format!("pulled registry/token:v1@sha256:{HASH} of commit {}", &HASH[..40]));
    stays("--token is required; --token must be set; pass --token or --token-file");
    becomes("--token 'is it' --token island", "--token '[redacted]' --token [redacted]");
    stays("--token-file /x --token ${TOKEN} --token $TOKEN --token <token> token: '<token>' --token=***");
    stays("max_tokens: 5 token.go:12 tokens=3 automountServiceAccountToken: false authorization-mode=Node,RBAC");
    stays("https://git@github.com/x https://user:$PASS@host/ https://a:6443/x@y mailto:me@x");
    stays("nothing K10abc here, no bearer of news, nor a bearer of news of 12 kinds");
    stays("");
}

#[test]
fn control_sequences_do_not_hide_secrets() {
    let (a, b) = (&token()[..20], &token()[20..]);
    for between in ["\x1b[31m", "\\x1b[31m", "\\u001b[0;1m", "\0", "\u{9b}1m", "\u{200b}", "\\033[1m"] {
        becomes(&format!("x {a}{between}{b} y"), "x [redacted] y");
        becomes(&format!("--tok{between}en abc"), &format!("--tok{between}en [redacted]"));
    }
}

#[test]
fn anchor_finder_builds() {
    let mut found = Vec::new();
    patterns::find("--token abc", &mut found);
    assert_eq!(found.first(), Some(&(8..11)));
}

#[test]
fn known_values_are_redacted_in_any_encoding_by_all_clones() {
    let redactor = Redactor::new();
    let clone = redactor.clone();
    redactor.learn(Secret::join_token(&token())).unwrap();
    redactor.learn(Secret::new("pa\"ss\\wo\nrd<&>xyz")).unwrap();
    for (text, expected) in [
        (format!("x {PASSWORD} y"), "x [redacted] y"),
        (format!("x{}y", PASSWORD.to_uppercase()), "x[redacted]y"),
        (format!("x {} y", &HASH[10..24]), "x [redacted] y"),
        (format!("server\\x3a{PASSWORD}.service"), "[redacted].service"),
        ("server%3A53c9e67a622ef814%0a91bd70196aafc222".to_owned(), "[redacted]"),
        (format!("a {}\n  {}\nb", &PASSWORD[..20], &PASSWORD[20..]), "a [redacted]\n  [redacted]\nb"),
        (r#"{"p":"pa\"ss\\wo\nrd<\u0026>xyz","n":1}"#.to_owned(), r#"{"p":"[redacted]","n":1}"#),
        ("pa\\\"ss\\\\\\\\wo\\\\nrd\\u003c&>xyz".to_owned(), "[redacted]"),
    ] {
        assert_eq!(clone.clean(&text), expected, "{text}");
        assert_eq!(clone.clean(&clone.clean(&text)), expected, "not idempotent");
    }
    let other = "a3f0".repeat(16);
    for text in [other.as_str(), "::server: K10 server:", "53c9e67a62"] {
        assert!(matches!(clone.clean(text), Cow::Borrowed(_)), "{text}");
    }
}

#[test]
fn short_values_match_exactly_and_shorter_ones_are_rejected() {
    let redactor = Redactor::new();
    redactor.learn(Secret::new("hunter")).unwrap();
    assert_eq!(redactor.clean("a hunter, hunte r aHVudGVy"), "a [redacted], hunte r [redacted]");
    assert_eq!(redactor.learn(Secret::new("five5")), Err(SecretRefused::TooShort));
    assert_eq!(redactor.clean("five5"), "five5");
    // A secret that is part of the word `[redacted]` does not change the marks.
    redactor.learn(Secret::new("redact")).unwrap();
    assert_eq!(redactor.clean(&redactor.clean("hunter redact")), "[redacted] [redacted]");
}

#[test]
fn known_secrets_are_bounded() {
    let redactor = Redactor::new();
    for n in 0..SECRETS_MAX {
        redactor.learn(Secret::new(format!("secret number {n}"))).unwrap();
    }
    redactor.learn(Secret::new("secret number 0")).unwrap();
    assert_eq!(redactor.learn(Secret::new("one more than that")), Err(SecretRefused::TooMany));
    let large = Redactor::new();
    let of = |n: usize| Secret::new(vec![b'a' + u8::try_from(n).unwrap(); SECRET_BYTES_MAX]);
    for n in 0..SECRETS_BYTES_MAX / SECRET_BYTES_MAX {
        large.learn(of(n)).unwrap();
    }
    assert_eq!(large.learn(of(25)), Err(SecretRefused::TooMany));
    assert!(!format!("{redactor:?} {:?}", Secret::new("hidden value")).contains("hidden"));
}

#[test]
fn kubeconfig_key_is_redacted_and_public_curve_is_kept() {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    let der: Vec<u8> = [&b"\x30\x77\x02\x01\x01\x04\x20"[..], &[0x5a; 3], b"0123456789abcdefghijklmnopqrs"].concat();
    let body = STANDARD.encode(&der);
    let pem = format!("-----BEGIN EC PRIVATE KEY-----\n{body}\n-----END EC PRIVATE KEY-----\n");
    let data = STANDARD.encode(&pem);
    let redactor = Redactor::new();
    redactor.learn(Secret::private_key(pem.as_bytes())).unwrap();
    let wrapped: String =
        data.as_bytes().chunks(76).map(|line| format!("{}\n", String::from_utf8_lossy(line))).collect();
    for text in [&data, &body, &wrapped, &STANDARD.encode(&data), &body[15..30].to_owned()] {
        let clean = redactor.clean(text);
        let secret = [&body[9..], &data[41..data.len() - 48], &STANDARD.encode(&data)[55..data.len() - 64]];
        for piece in secret.iter().flat_map(|text| text.as_bytes().windows(12)) {
            assert!(!clean.contains(std::str::from_utf8(piece).unwrap()), "{clean}");
        }
        assert!(clean.contains(REDACTED), "{clean}");
    }
    // subjectPublicKeyInfo of any P-256 certificate begins like this.
    let public = "MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE";
    assert_eq!(redactor.clean(public), public);
    assert_eq!(redactor.clean("-----BEGIN EC PRIVATE KEY-----"), "-----BEGIN EC PRIVATE KEY-----");
}

#[test]
fn a_guest_cannot_choose_words_to_be_taken_out_of_records() {
    let redactor = Redactor::new();
    let token = format!("K10{}::server:passed", "a1".repeat(32));
    redactor.learn(Secret::join_token(&token).without_short_parts()).unwrap();
    assert_eq!(redactor.clean("it has passed"), "it has passed");
    // Even if the name of a field was learnt as a secret, documents keep it.
    redactor.learn(Secret::new("schema_version")).unwrap();
    let json = r#"{"schema_version": 2, "said": "schema_version", "s3cret-schema_version": "x"}"#;
    let clean = redactor.clean(json);
    assert_eq!(clean, r#"{"schema_version": 2, "said": "[redacted]", "s3cret-[redacted]": "x"}"#);
}

#[test]
fn overlong_secret_is_rejected() {
    let error = Redactor::new().learn(Secret::new("x".repeat(SECRET_BYTES_MAX + 1))).unwrap_err();
    assert_eq!(error, SecretRefused::TooLong);
}

/// A guest controls what it repeats. If the search were not linear, this test would take a quarter of an hour.
#[test]
fn repeated_anchors_take_linear_time() {
    for word in
        ["eyJ", "ghp_", "AKIA", "AgEAAoIBAQ", "MHcCAQEEI", "K10a", "token:", "://a", "bearer ", "PRIVATE KEY-----"]
    {
        let text = word.repeat((1 << 20) / word.len());
        assert!(!redact(&text).is_empty(), "{word}");
    }
}
