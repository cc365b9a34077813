//! [`Secret`]: a value to redact, and all its encodings.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use thiserror::Error;

/// Minimum length of a secret, in bytes. A shorter one would remove ordinary words from every text.
pub const SECRET_BYTES_MIN: usize = 6;
/// Maximum number of values in a redactor. Each part of a token counts as one.
pub const SECRETS_MAX: usize = 64;
/// Maximum length of a secret, in bytes. An 8,192-bit key in PEM is about 6.5 KiB, and each byte of a value costs
/// hundreds of bytes of memory.
pub const SECRET_BYTES_MAX: usize = 8 * 1024;
/// Maximum total size of all known values, in bytes.
pub const SECRETS_BYTES_MAX: usize = 64 * 1024;

/// Public parts of secrets. They are not redacted by themselves.
const PUBLIC: [&[u8]; 14] = [
    b"K10",
    b"::server:",
    b"::node:",
    b"-----BEGIN EC PRIVATE KEY-----\n",
    b"-----BEGIN RSA PRIVATE KEY-----\n",
    b"-----BEGIN PRIVATE KEY-----\n",
    b"-----BEGIN OPENSSH PRIVATE KEY-----\n",
    b"\n-----END EC PRIVATE KEY-----\n",
    b"\n-----END RSA PRIVATE KEY-----\n",
    b"\n-----END PRIVATE KEY-----\n",
    b"\n-----END OPENSSH PRIVATE KEY-----\n",
    // DER: the algorithm and curve of an EC key, which certificates also contain; the curve inside a key; the algorithm
    // of an RSA key.
    b"\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07",
    b"\xa0\x0a\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\xa1\x44\x03\x42\x00\x04",
    b"\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00",
];

/// Why a redactor rejects a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SecretRefused {
    /// The secret is so short that ordinary words would be redacted.
    #[error("a secret shorter than {SECRET_BYTES_MIN} characters cannot be redacted")]
    TooShort,
    /// It is too long for a key or a token.
    #[error("a secret larger than {} KiB cannot be redacted", SECRET_BYTES_MAX / 1024)]
    TooLong,
    /// The redactor is full.
    #[error(
        "too many secrets to redact: the limit is {SECRETS_MAX} secrets or {} KiB in total",
        SECRETS_BYTES_MAX / 1024
    )]
    TooMany,
}

/// A value to be redacted, with the parts of it that are secret by themselves.
#[derive(Clone)]
pub struct Secret {
    pub(super) values: Vec<Vec<u8>>,
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Secret({} values)", self.values.len())
    }
}

impl Secret {
    /// A value that is secret as a whole: a password, a token of unknown form.
    #[must_use]
    pub fn new(value: impl AsRef<[u8]>) -> Self {
        Self { values: vec![value.as_ref().to_vec()] }
    }

    /// A join token, `K10<hash of the CA>::<user>:<password>` or a bare password.
    #[must_use]
    pub fn join_token(token: &str) -> Self {
        let token = token.trim();
        let mut values = vec![token.as_bytes().to_vec()];
        if let Some((hash, user)) = token.split_once("::") {
            values.push(hash.strip_prefix("K10").unwrap_or(hash).as_bytes().to_vec());
            values.push(user.as_bytes().to_vec());
            values.extend(user.split_once(':').map(|(_, password)| password.as_bytes().to_vec()));
        }
        Self { values }
    }

    /// A private key in PEM, also in the base64 form that a kubeconfig uses.
    #[must_use]
    pub fn private_key(pem: &[u8]) -> Self {
        let mut values = vec![STANDARD.encode(pem).into_bytes()];
        values.extend(der_of(pem));
        values.push(pem.to_vec());
        Self { values }
    }

    /// Drops the values that are short enough to be redacted as whole words. An untrusted party that can choose such a
    /// value could have an ordinary word removed from all output.
    #[must_use]
    pub fn without_short_parts(mut self) -> Self {
        self.values.retain(|value| value.len() >= super::known::PART_BYTES_MIN);
        self
    }

    /// The password in a URL, or the user name if there is no password field.
    #[must_use]
    pub fn in_url(url: &str) -> Option<Self> {
        let (_, rest) = url.split_once("://")?;
        let (user_info, _) = rest[..rest.find(['/', '?', '#']).unwrap_or(rest.len())].rsplit_once('@')?;
        let password = user_info.split_once(':').map_or(user_info, |(_, password)| password);
        if password.is_empty() {
            return None;
        }
        // The value may be percent-encoded: `decode` decodes both it and the text.
        Some(Self::new(password))
    }
}

/// The base64-decoded body of a PEM block.
fn der_of(pem: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(pem).ok()?;
    let body: String = text
        .lines()
        .skip_while(|line| !line.starts_with("-----BEGIN"))
        .skip(1)
        .take_while(|line| !line.starts_with("-----"))
        .collect();
    STANDARD.decode(body.trim()).ok().filter(|der| !der.is_empty())
}

/// All encodings of a value to search for, apart from those that a [`super::decode::DecodedText`] undoes.
pub(super) fn forms(value: &[u8]) -> Vec<Vec<u8>> {
    let mut forms = vec![value.to_vec()];
    if value.iter().all(u8::is_ascii_hexdigit) {
        forms.push(value.to_ascii_lowercase());
        forms.push(value.to_ascii_uppercase());
    }
    for lead in 0..3 {
        forms.extend(base64_within(value, lead, |bytes| STANDARD_NO_PAD.encode(bytes)));
        forms.extend(base64_within(value, lead, |bytes| URL_SAFE_NO_PAD.encode(bytes)));
    }
    let digits: Vec<String> = value.iter().map(|byte| format!("{byte:02x}")).collect();
    // `xxd`'s pairs may begin with either byte.
    let pairs =
        |pairs: &mut dyn Iterator<Item = &[String]>| pairs.map(<[String]>::concat).collect::<Vec<_>>().join(" ");
    let paired = [pairs(&mut digits.chunks(2)), pairs(&mut digits[digits.len().min(1)..].chunks(2))];
    for form in [digits.concat(), digits.join(":"), digits.join(" ")].into_iter().chain(paired) {
        forms.push(form.to_ascii_uppercase().into_bytes());
        forms.push(form.into_bytes());
    }
    forms
}

/// All encodings of the public parts.
pub(super) fn public_forms() -> impl Iterator<Item = Vec<u8>> {
    PUBLIC.into_iter().flat_map(forms)
}

/// The base64 encoding of a value that is preceded by `lead` bytes (modulo three). Returns the characters that depend
/// only on the value, and the longer form for a text that ends with the value.
fn base64_within(value: &[u8], lead: usize, encode: impl Fn(&[u8]) -> String) -> [Vec<u8>; 2] {
    let padded = [&[0; 2][..lead.min(2)], value].concat();
    let encoded = encode(&padded).into_bytes();
    let (first, complete) = ([0, 2, 3][lead.min(2)], padded.len() * 8 / 6);
    [encoded[first.min(complete)..complete].to_vec(), encoded[first.min(complete)..].to_vec()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_found_in_base64_at_any_offset() {
        let value = b"a value that nobody sees";
        for lead in 0..7 {
            for tail in 0..4 {
                let text = [&b"xyz-123"[..lead], value, &b"!?%&"[..tail]].concat();
                let encoded = STANDARD.encode(text).into_bytes();
                let found =
                    forms(value).iter().any(|form| form.len() > 28 && encoded.windows(form.len()).any(|w| w == form));
                assert!(found, "{lead} {tail}");
            }
        }
    }

    #[test]
    fn a_token_and_a_key_come_with_their_parts() {
        let values = Secret::join_token("K10aabb::server:cc:dd\n").values;
        assert_eq!(values, [&b"K10aabb::server:cc:dd"[..], b"aabb", b"server:cc:dd", b"cc:dd"]);
        assert_eq!(Secret::join_token("hunter22").values, [b"hunter22"]);
        let pem = "-----BEGIN EC PRIVATE KEY-----\nMHcC\n-----END EC PRIVATE KEY-----\n";
        let values = Secret::private_key(pem.as_bytes()).values;
        assert_eq!(values[1..], [vec![0x30, 0x77, 2], pem.as_bytes().to_vec()]);
    }

    #[test]
    fn a_password_is_found_in_a_url() {
        let found = |url| Secret::in_url(url).map(|secret| String::from_utf8(secret.values[0].clone()).unwrap());
        assert_eq!(found("https://me:p%40:w@mirror/a@b").unwrap(), "p%40:w");
        assert_eq!(found("https://ghp_token@mirror").unwrap(), "ghp_token");
        assert_eq!((found("https://mirror/a@b"), found("file:x"), found("https://me:@x")), (None, None, None));
    }
}
