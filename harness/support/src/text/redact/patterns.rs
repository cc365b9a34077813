//! Finds what looks like a secret: tokens by their form, other values by the key before them.
//!
//! A single search finds a few fixed words (the *anchors*), and the text around each shows whether a secret follows.
//! That check stops at whitespace, a quote or a slash, and only scans far from the start of a word, so the total time
//! is linear.

use std::ops::Range;
use std::sync::LazyLock;

use aho_corasick::{AhoCorasick, AhoCorasickKind};

use super::value;

/// Minimum hex digits of the CA hash in a k3s token (`K10<64 hex>::server:<password>`), low enough to catch truncated
/// tokens.
const HASH_DIGITS_MIN: usize = 16;
/// Maximum length of a key such as `"k3s-agent-token": `, in bytes.
const KEY_BYTES_MAX: usize = 64;

#[derive(Debug, Clone, Copy)]
enum Anchor {
    /// A key's last word: its value is secret.
    Key,
    /// A k3s token.
    K3sToken,
    /// A URL's authority, which may have a password in it.
    Url,
    /// A PEM block's first line.
    Pem,
    /// A header with credentials, of any scheme.
    Authorization,
    /// Credentials of this scheme.
    Bearer,
    /// A JSON web token.
    Jwt,
    /// The prefix of a token, with the minimum number of characters after it.
    Prefix(usize),
    /// The first characters of a private key in base64, as PEM, DER or OpenSSH's own form.
    Base64Key,
}

/// The search ignores case. [`find`] rechecks the case of anchors for which it matters.
const ANCHORS: [(&str, Anchor); 39] = [
    ("token", Anchor::Key),
    ("password", Anchor::Key),
    ("passwd", Anchor::Key),
    ("passphrase", Anchor::Key),
    ("client-key-data", Anchor::Key),
    ("client_secret", Anchor::Key),
    ("client-secret", Anchor::Key),
    ("secret_key", Anchor::Key),
    ("secret-key", Anchor::Key),
    ("access_key", Anchor::Key),
    ("access-key", Anchor::Key),
    ("api_key", Anchor::Key),
    ("api-key", Anchor::Key),
    ("K10", Anchor::K3sToken),
    ("://", Anchor::Url),
    ("PRIVATE KEY-----", Anchor::Pem),
    ("authorization", Anchor::Authorization),
    ("bearer ", Anchor::Bearer),
    ("eyJ", Anchor::Jwt),
    ("ghp_", Anchor::Prefix(20)),
    ("gho_", Anchor::Prefix(20)),
    ("ghu_", Anchor::Prefix(20)),
    ("ghs_", Anchor::Prefix(20)),
    ("ghr_", Anchor::Prefix(20)),
    ("github_pat_", Anchor::Prefix(20)),
    ("glpat-", Anchor::Prefix(16)),
    ("xoxb-", Anchor::Prefix(16)),
    ("xoxp-", Anchor::Prefix(16)),
    ("AKIA", Anchor::Prefix(16)),
    ("ASIA", Anchor::Prefix(16)),
    ("LS0tLS1CRUdJTiBFQyBQUklWQVRF", Anchor::Base64Key),
    ("LS0tLS1CRUdJTiBSU0EgUFJJVkFURS", Anchor::Base64Key),
    ("LS0tLS1CRUdJTiBQUklWQVRF", Anchor::Base64Key),
    ("LS0tLS1CRUdJTiBPUEVOU1NI", Anchor::Base64Key),
    ("MHcCAQEEI", Anchor::Base64Key),
    ("MIGHAgEAMBMGByqGSM49", Anchor::Base64Key),
    ("MC4CAQAwBQYDK2VwBCIEI", Anchor::Base64Key),
    ("AgEAAoIBAQ", Anchor::Base64Key),
    ("b3BlbnNzaC1rZXktdjE", Anchor::Base64Key),
];

static FINDER: LazyLock<Option<AhoCorasick>> = LazyLock::new(|| {
    let words = ANCHORS.iter().map(|(word, _)| word);
    AhoCorasick::builder().ascii_case_insensitive(true).kind(Some(AhoCorasickKind::DFA)).build(words).ok()
});

/// Adds the ranges of everything that looks like a secret to `found`.
pub(super) fn find(text: &str, found: &mut Vec<Range<usize>>) {
    // Building the finder from these constants cannot fail, which a test checks.
    let Some(finder) = FINDER.as_ref() else { return };
    let mut covered = 0;
    for hit in finder.find_iter(text) {
        if hit.start() < covered {
            continue;
        }
        let (word, anchor) = ANCHORS[hit.pattern().as_usize()];
        let exact = &text[hit.range()] == word;
        let range = match anchor {
            Anchor::Key => value_after_key(text, hit.range()),
            Anchor::Url => user_info(text, hit.end()),
            Anchor::Authorization => authorization(text, hit.range()),
            Anchor::Bearer => bearer(text, hit.end()),
            // The anchors below are parts of tokens, in which case matters.
            _ if !exact => None,
            Anchor::K3sToken => k3s_token(text, hit.start()),
            Anchor::Pem => pem_body(text, hit.end()),
            Anchor::Jwt => web_token(text, hit.start()),
            Anchor::Prefix(more) => prefixed(text, hit.range(), more),
            Anchor::Base64Key => base64_key(text, hit.range()),
        };
        if let Some(range) = range.filter(|range| !range.is_empty()) {
            covered = range.end;
            found.push(range);
        }
    }
}

/// The value after a key.
fn value_after_key(text: &str, word: Range<usize>) -> Option<Range<usize>> {
    let bytes = text.as_bytes();
    let is_key_char = |&&byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    let lead = bytes[..word.start].iter().rev().take(KEY_BYTES_MAX).take_while(is_key_char).count();
    let start = word.start - lead;
    // `token-file`, `tokens`, `token.go` are other words.
    if bytes.get(word.end).is_some_and(|byte| is_key_char(&byte) || *byte == b'.') {
        return None;
    }
    let is_flag = text[start..word.start].contains("--");
    let quote = value::quote_at(bytes, word.end);
    let after_key = word.end + quote.map_or(0, |quote| quote.bytes());
    let blanks = value::blanks(bytes, after_key);
    let at = after_key + blanks;
    let separator = bytes.get(at).copied();
    match separator {
        Some(b'=') if bytes.get(at + 1) == Some(&b'=') => None,
        Some(b'=') => {
            let spaced = if blanks > 0 { value::blanks(bytes, at + 1) } else { 0 };
            value::read(text, at + 1 + spaced)
        }
        // `open /…/server/token: no such file`: a file name is followed by an error message, not a token.
        Some(b':') if start > 0 && bytes[start - 1] == b'/' => None,
        Some(b':') => {
            let from = at + 1 + value::blanks(bytes, at + 1);
            let range = value::read(text, from)?;
            let is_bare = quote.is_none() && range.start == from && !is_flag;
            if is_bare && value::is_prose(text, start, &range) { None } else { Some(range) }
        }
        // `--token X`, and as lists are printed: `["--token","X"]`, `[--token X]`.
        Some(_) if is_flag && (blanks > 0 || quote.is_some()) => {
            let gap = if quote.is_some() {
                bytes[at..].iter().take_while(|&&byte| matches!(byte, b',' | b' ')).count()
            } else {
                0
            };
            let range = value::read(text, at + gap)?;
            // `--token is required`
            let is_prose = ["is ", "must ", "or ", "and "].iter().any(|word| text[range.start..].starts_with(word));
            (bytes[range.start] != b'-' && !(is_prose && range.start == at)).then_some(range)
        }
        Some(_) if blanks > 0 => bootstrap_token(bytes, at),
        _ => None,
    }
}

/// `abcdef.0123456789abcdef`, the format used by kubeadm and newer k3s.
fn bootstrap_token(bytes: &[u8], at: usize) -> Option<Range<usize>> {
    let token = bytes.get(at..at + 23)?;
    let plain = |bytes: &[u8]| bytes.iter().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase());
    let ends = bytes.get(at + 23).is_none_or(|byte| !byte.is_ascii_alphanumeric());
    (token[6] == b'.' && plain(&token[..6]) && plain(&token[7..]) && ends).then_some(at..at + 23)
}

/// A k3s token in the full format, possibly truncated.
fn k3s_token(text: &str, start: usize) -> Option<Range<usize>> {
    let digits = text.as_bytes()[start + 3..].iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
    (digits >= HASH_DIGITS_MIN).then(|| start..value::word_end(text, start))
}

/// The password in a URL, or the user name if there is no password and it is as long as a token.
fn user_info(text: &str, from: usize) -> Option<Range<usize>> {
    let ends = |byte: &u8| {
        byte.is_ascii_whitespace() || matches!(byte, b'/' | b'?' | b'#' | b'"' | b'\'' | b'<' | b'>' | b'\\' | b'`')
    };
    let rest = &text.as_bytes()[from..];
    let authority = &rest[..rest.iter().position(ends).unwrap_or(rest.len())];
    let at = authority.iter().rposition(|&byte| byte == b'@')?;
    let colon = authority[..at].iter().position(|&byte| byte == b':');
    let start = colon.map_or(0, |colon| colon + 1);
    if colon.is_none() && at < 16 || value::is_placeholder(&text[from + start..from + at]) {
        return None;
    }
    Some(from + start..from + at)
}

/// The credentials in a header, of whichever scheme.
fn authorization(text: &str, word: Range<usize>) -> Option<Range<usize>> {
    let bytes = text.as_bytes();
    let skip = |at: usize, more: &[u8]| at + bytes[at..].iter().take(16).take_while(|byte| more.contains(byte)).count();
    let at = skip(word.end, b"\\\"' ");
    if !matches!(bytes.get(at), Some(b':' | b'=')) {
        return None;
    }
    let at = skip(at + 1, b"\\\"' [");
    let scheme = ["bearer", "basic", "token", "digest", "negotiate"].into_iter().find(|scheme| {
        bytes.get(at..at + scheme.len()).is_some_and(|word| word.eq_ignore_ascii_case(scheme.as_bytes()))
    })?;
    let from = at + scheme.len();
    let blanks = value::blanks(bytes, from);
    if blanks == 0 { None } else { value::read(text, from + blanks) }
}

/// Credentials after a bare `bearer`. The word also occurs in prose, so they must look like a token.
fn bearer(text: &str, from: usize) -> Option<Range<usize>> {
    let range = value::read(text, from + value::blanks(text.as_bytes(), from))?;
    let value = &text[range.clone()];
    let looks_like_token = value.len() >= 16 && value.bytes().any(|byte| byte.is_ascii_digit());
    looks_like_token.then_some(range)
}

fn is_base64(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'-' | b'_')
}

/// The number of leading base64 characters, in either alphabet.
fn base64_run(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|&&byte| is_base64(byte)).count()
}

fn begins_word(text: &str, at: usize) -> bool {
    at == 0 || !is_base64(text.as_bytes()[at - 1]) || is_escaped_control(&text.as_bytes()[..at])
}

/// Whether the last character belongs to an escape (`\n`, `\x0a`, `%3D`) rather than a word.
fn is_escaped_control(before: &[u8]) -> bool {
    let ends = |len: usize, lead: &[u8]| {
        before.len().checked_sub(len).is_some_and(|at| {
            before[at..].starts_with(lead) && before[at + lead.len()..].iter().all(u8::is_ascii_hexdigit)
        })
    };
    let letter =
        before.len() > 1 && before[before.len() - 2] == b'\\' && matches!(before[before.len() - 1], b'n' | b'r' | b't');
    letter || ends(4, b"\\x") || ends(6, b"\\u") || ends(3, b"%")
}

/// A JWT, `eyJ….eyJ….…`, whose signature may be truncated.
fn web_token(text: &str, start: usize) -> Option<Range<usize>> {
    if !begins_word(text, start) {
        return None;
    }
    let bytes = text.as_bytes();
    let header = base64_run(&bytes[start..]);
    let rest = bytes[start + header..].strip_prefix(b".").filter(|rest| rest.starts_with(b"eyJ"))?;
    if header < 10 {
        return None;
    }
    let claims = base64_run(rest);
    let end = start + header + 1 + claims;
    let signature = bytes[end..].strip_prefix(b".").map_or(0, |rest| 1 + base64_run(rest));
    Some(start..end + signature)
}

fn prefixed(text: &str, prefix: Range<usize>, more: usize) -> Option<Range<usize>> {
    if !begins_word(text, prefix.start) {
        return None;
    }
    let run = text.as_bytes()[prefix.end..]
        .iter()
        .take_while(|&&byte| is_base64(byte) && byte != b'+' && byte != b'/')
        .count();
    (run >= more).then(|| prefix.start..prefix.end + run)
}

/// A private key without a PEM block's lines around it.
fn base64_key(text: &str, word: Range<usize>) -> Option<Range<usize>> {
    let bytes = text.as_bytes();
    // An RSA key starts with its length, which precedes the anchor.
    let start = if &text[word.clone()] == "AgEAAoIBAQ" { word.start.checked_sub(6)? } else { word.start };
    let has_valid_prefix = text.is_char_boundary(start) && bytes[start..word.start].iter().all(|&byte| is_base64(byte));
    if !has_valid_prefix || !begins_word(text, start) {
        return None;
    }
    let run = base64_run(&bytes[start..]);
    let padding = bytes[start + run..].iter().take(2).take_while(|&&byte| byte == b'=').count();
    (run >= 40).then(|| start..start + run + padding)
}

/// The body of a PEM block, up to its last line or, if truncated, as far as it is base64.
fn pem_body(text: &str, from: usize) -> Option<Range<usize>> {
    let bytes = text.as_bytes();
    let (mut start, mut end, mut at) = (None, from, from);
    loop {
        at += separators(&bytes[at..]);
        let run = bytes[at..]
            .iter()
            .take_while(|&&byte| is_base64(byte) && byte != b'-' && byte != b'_' || byte == b'=')
            .count();
        let next = at + run + separators(&bytes[at + run..]);
        // Only the last line may be short.
        if run == 0 || run < 16 && !(bytes[next..].starts_with(b"-----END") || next == bytes.len() && start.is_some()) {
            break;
        }
        start = start.or(Some(at));
        end = at + run;
        at = next;
    }
    start.map(|start| start..end)
}

/// The length of leading whitespace, raw or escaped to any depth.
fn separators(bytes: &[u8]) -> usize {
    let mut at = 0;
    while at < bytes.len() {
        let slashes = bytes[at..].iter().take_while(|&&byte| byte == b'\\').count();
        let rest = &bytes[at + slashes..];
        at += slashes
            + match (slashes, rest) {
                (0, [byte, ..]) if byte.is_ascii_whitespace() => 1,
                (1.., [b'n' | b'r' | b't', ..]) => 1,
                (1.., [b'x', b'0', b'a' | b'd', ..]) => 3,
                (1.., [b'u', b'0', b'0', b'0', b'a' | b'd', ..]) => 5,
                _ => return at,
            };
    }
    at
}
