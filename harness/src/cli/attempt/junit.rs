//! Reads the failed tests from a command's JUnit report.

use std::time::SystemTime;

use camino::Utf8Path;
use record::event::PhaseOutcome;

use crate::steps::junit_report::{Case, cases};

/// How many failed tests are named.
const NAMED_MAX: usize = 5;

/// Lists the failed tests in one line, or returns `None` if none failed.
///
/// # Errors
/// Returns a message if the report cannot be read, or predates `since` and so belongs to an earlier attempt.
pub(super) fn failed_tests(path: &Utf8Path, since: SystemTime) -> Result<Option<String>, String> {
    cases(path, since, "command").map(list_failed)
}

fn list_failed(cases: Vec<Case>) -> Option<String> {
    let failed = cases.into_iter().filter(|case| case.outcome == PhaseOutcome::Failed);
    let mut names: Vec<String> = failed.map(|case| case.name).collect();
    names.sort();
    let more = names.len().saturating_sub(NAMED_MAX);
    names.truncate(NAMED_MAX);
    let rest = if more > 0 { format!(" and {more} more") } else { String::new() };
    (!names.is_empty()).then(|| format!("failed: {}{rest}", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failed_tests_of_a_command_are_named() {
        let report = |names: &[&str]| {
            let failed: String =
                names.iter().map(|name| format!("<testcase name='{name}'><failure/></testcase>")).collect();
            let file = tempfile::NamedTempFile::new().unwrap();
            let text =
                format!("<testsuite timestamp='2026-12-17T19:10:14'><testcase name='good'/>{failed}</testsuite>");
            std::fs::write(file.path(), text).unwrap();
            failed_tests(Utf8Path::from_path(file.path()).unwrap(), SystemTime::UNIX_EPOCH).unwrap()
        };
        assert_eq!(report(&[]), None);
        assert_eq!(report(&["b", "a &#34;x&#34;"]).as_deref(), Some("failed: a \"x\", b"));
        assert_eq!(report(&["a"; 7]).as_deref(), Some("failed: a, a, a, a, a and 2 more"));
    }
}
