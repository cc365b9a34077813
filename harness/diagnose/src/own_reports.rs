//! Detects reports written by `harness report`. They quote the logs of their runs, so reading both would count lines
//! twice.

/// Prefixes of the report formats that name their first run near the start.
const BEGINNINGS: [&str; 5] = [
    "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites name=\"harness\" ",
    MARKDOWN,
    "{\"runs\":[",
    "{\"displayTimeUnit\":\"ms\",\"traceEvents\":[",
    "{\"resourceSpans\":[",
];
/// A Markdown heading.
const MARKDOWN: &str = "##";
/// The start of a report page, and its style sheet. Run ids only appear after them.
const PAGE: &str = "<!DOCTYPE html><html lang=\"en\"><head>";
const STYLE: &str = "<style>:root { color-scheme: light dark; --ground: ";

/// Whether a file that begins with `head` is a report of one of these runs.
pub(super) fn is_report(head: &[u8], runs: &[String]) -> bool {
    if runs.is_empty() {
        return false;
    }
    let head = String::from_utf8_lossy(head);
    if head.starts_with(PAGE) {
        return head.contains(STYLE);
    }
    let Some(format) = BEGINNINGS.iter().find(|beginning| head.starts_with(**beginning)) else { return false };
    let is_named = |run: &String| match *format {
        // Any Markdown file may mention a run, so match the report's markup. Only the timestamp of the id is compared,
        // because later characters are escaped.
        MARKDOWN => head.contains(&format!("</code>, run <code>{}", run.split('-').next().unwrap_or_default())),
        _ => head.contains(run.as_str()),
    };
    runs.iter().any(is_named)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reports_of_the_given_runs_are_detected() {
        let runs = ["20261217T201500Z-smoke-aaaa15".to_owned()];
        let is = |head: &str| is_report(head.as_bytes(), &runs);
        let junit = |name: &str, body: &str| {
            format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites name=\"{name}\" tests=\"1\">{body}")
        };
        assert!(is(&junit("harness", "[run 20261217T201500Z-smoke-aaaa15]")));
        assert!(!is(&junit("harness", "lost leader")), "the tests of another harness");
        assert!(!is(&junit("pytest tests", "[run 20261217T201500Z-smoke-aaaa15]")));
        assert!(!is("## Notes\n20261217T201500Z-smoke-aaaa15 lost its leader"));
        assert!(!is("<!DOCTYPE html><html lang=\"en\"><head><title>pytest</title>"));
        assert!(
            !is_report(junit("harness", "[run 20261217T201500Z-smoke-aaaa15]").as_bytes(), &[]),
            "it is all there is"
        );
    }
}
