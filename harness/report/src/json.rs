//! The data behind all reports, as JSON for programs.

use serde_json::json;
use support::text::printable::printable_json;

use crate::run::ReportedRun;

/// Schema version of the document.
const SCHEMA_VERSION: u32 = 1;

/// The runs with their verdicts, plans and times, but without their logs, which are in the run folders.
#[must_use]
pub fn json(runs: &[ReportedRun]) -> String {
    printable_json(&json!({ "schema_version": SCHEMA_VERSION, "runs": runs }).to_string()).into_owned() + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{HOSTILE, Record};

    #[test]
    fn guest_output_is_escaped() {
        let text = json(&[Record::failed(1, "product", HOSTILE).run()]);
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(value["runs"][0]["outcome"], "failed");
        let evidence = value["runs"][0]["verdict"]["verdict"]["evidence"][0]["text"].as_str().unwrap();
        assert!(
            evidence.starts_with("</pre><script>alert(1)</script>") && evidence.contains("\\x1b[31m"),
            "{evidence}"
        );
        assert_eq!((text.lines().count(), text.contains("##"), text.contains('\u{202e}')), (1, false, false));
    }
}
