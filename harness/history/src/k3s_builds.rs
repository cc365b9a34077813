//! Which k3s builds count as the same when runs are compared.

/// The label prefix of a k3s that was given as a file, that is, a user's own build.
const OWN_BUILD: &str = "k3s from ";

/// Whether a label is that of a k3s that was given as a file.
#[must_use]
pub fn is_own_build(label: &str) -> bool {
    label.starts_with(OWN_BUILD)
}

/// Normalizes a k3s label by removing its digests. All builds given as files count as one k3s, since a build under
/// development changes from commit to commit.
#[must_use]
pub fn k3s_of(label: &str) -> String {
    if is_own_build(label) {
        return "a custom k3s build".to_owned();
    }
    let mut label = label.to_owned();
    while let Some(at) = label.find("sha256 ") {
        let rest = &label[at + "sha256 ".len()..];
        let end = rest.find(|c: char| !c.is_ascii_hexdigit()).unwrap_or(rest.len());
        let before = label[..at].trim_end_matches([' ', ',']);
        label = match (before.strip_suffix('('), rest[end..].strip_prefix(')')) {
            (Some(before), Some(after)) => format!("{}{after}", before.trim_end()),
            _ => format!("{before}{}", &rest[end..]),
        };
    }
    label
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_normalized() {
        assert_eq!(k3s_of("k3s v1.35.0+k3s1 (release, sha256 0123456789ab)"), "k3s v1.35.0+k3s1 (release)");
        assert_eq!(k3s_of("stand-in v1 (NOT real k3s)"), "stand-in v1 (NOT real k3s)");
        assert_eq!(k3s_of("k3s from /a/k3s (sha256 0123456789ab)"), "a custom k3s build");
        assert_eq!(
            k3s_of("stand-in v1 (NOT real k3s) with a.tar (sha256 0123456789ab), which it does not import"),
            "stand-in v1 (NOT real k3s) with a.tar, which it does not import"
        );
    }
}
