//! The versions of k3s releases, such as `v1.35.0+k3s1`.

/// The regular expression for the version after `release:`, for JSON schemas.
macro_rules! version_pattern {
    () => {
        "v[0-9]+\\.[0-9]+\\.[0-9]+([-+][0-9A-Za-z.+-]*)?"
    };
}

pub(crate) use version_pattern;

/// Whether a text is a release's version: `vMAJOR.MINOR.PATCH`, optionally followed by suffixes such as `-rc1` and
/// `+k3s1`. Such a text cannot escape its folder in a URL or in the cache.
#[must_use]
pub fn is_version(text: &str) -> bool {
    let Some(rest) = text.strip_prefix('v') else { return false };
    let core: &str = rest.split(['-', '+']).next().unwrap_or_default();
    let numbers: Vec<&str> = core.split('.').collect();
    numbers.len() == 3
        && numbers.iter().all(|n| !n.is_empty() && n.bytes().all(|b| b.is_ascii_digit()))
        && text.len() <= 64
        && rest.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'+'))
}

/// Minor version and patch: `(22, 4)` of `v1.22.4-rc1+k3s1`.
#[must_use]
pub fn minor_and_patch(version: &str) -> Option<(u32, u32)> {
    let numbers = version.trim_start_matches('v').split(['.', '-', '+']).map_while(|part| part.parse::<u32>().ok());
    match numbers.take(3).collect::<Vec<_>>()[..] {
        [1, minor, patch] => Some((minor, patch)),
        _ => None,
    }
}
