//! Parses the readiness checks of an API server.

use super::refused::excerpt;

/// Maximum number of failing checks that are named.
const NAMED_MAX: usize = 32;

/// The answer of `/readyz?verbose`.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Readyz {
    /// Whether the whole check passed (HTTP 200).
    pub ok: bool,
    /// Whether the check named `etcd` passed; `None` when the answer has no such line.
    pub etcd_ok: Option<bool>,
    /// Names of the failed checks, at most 32. If there are more, an extra element gives their number.
    pub failing: Vec<String>,
    pub raw: String,
}

impl Readyz {
    /// Reads an answer: lines `[+]NAME ok` and `[-]NAME failed: reason withheld`.
    pub fn parse(ok: bool, raw: &str) -> Readyz {
        let checks = |sign: &'static str| {
            raw.lines()
                .filter_map(move |line| line.trim().strip_prefix(sign))
                .filter_map(|rest| rest.split_whitespace().next())
        };
        let etcd_ok = match (checks("[+]").any(|name| name == "etcd"), checks("[-]").any(|name| name == "etcd")) {
            (_, true) => Some(false),
            (true, false) => Some(true),
            (false, false) => None,
        };
        let mut failing = checks("[-]").take(NAMED_MAX).map(excerpt).collect::<Vec<_>>();
        match checks("[-]").count() - failing.len() {
            0 => {}
            more => failing.push(format!("{more} more")),
        }
        Readyz { ok, etcd_ok, failing, raw: raw.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readyz_without_an_etcd_line_says_nothing_of_etcd() {
        assert_eq!(Readyz::parse(true, "ok").etcd_ok, None);
        assert_eq!(Readyz::parse(true, "[+]etcd-readiness ok\n").etcd_ok, None);
    }

    #[test]
    fn failing_checks_are_named_up_to_a_bound_and_shown_escaped() {
        let raw = format!("[-]a\x1b[2J failed\n{}", "[-]b failed\n".repeat(10_000));
        let failing = Readyz::parse(false, &raw).failing;
        assert_eq!(failing.len(), NAMED_MAX + 1);
        assert_eq!((failing[0].as_str(), failing[NAMED_MAX].as_str()), ("a\\x1b[2J", "9969 more"));
    }
}
