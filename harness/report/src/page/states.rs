//! Lists the outcomes of runs that have booted the states of a recording, by cause.

use std::collections::BTreeMap;

use maud::{Markup, html};
use record::state_search::{FailingStates, StateSearch, TriedState};

use crate::rerun_command::command;
use crate::run::ReportedRun;

/// One section for each recording.
pub(super) fn sections(runs: &[ReportedRun]) -> Markup {
    let mut tests: BTreeMap<_, Vec<TriedState>> = BTreeMap::new();
    for run in runs {
        tests.entry(run.tested.name(&run.name)).or_default().extend(TriedState::of(&run.verdict, &command(run)));
    }

    html! {
        @for (test, tried) in &tests {
            @for search in StateSearch::group(tried) {
                h2 { (test) ": " (search.title()) }
                @if !search.failures.is_empty() { ul { @for failing in &search.failures { (cause(failing)) } } }
                @for note in search.notes() { p .soft { "Note: " (note) "." } }
            }
        }
    }
}

fn cause(failing: &FailingStates) -> Markup {
    html! {
        li {
            span .failed { (failing.title()) }
            @for detail in failing.details() { p { (detail.trim()) } }
            @if !failing.lines.is_empty() { pre .context { "\n" @for line in &failing.lines { (line) "\n" } } }
            pre .command { (failing.command) }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::Record;

    #[test]
    fn a_cause_has_its_file_its_lines_and_a_command() {
        let id = "ab".repeat(16);
        let mut record = Record::failed(1, "product", "x").attempt(1, 0);
        record.header["attempt"]["state"] = json!(format!("{id}:2"));
        let file = json!({
            "path": "/<a>.key", "damage": "empty", "size_bytes": 0, "from_ms": 1000, "to_ms": 31_000, "states": [2, 3],
        });
        record.verdict.as_mut().unwrap()["state"] = json!({
            "recording": id, "place": "step 2", "number": 2, "found": 5, "file": file, "lines": ["0.90 s: wrote it"],
        });

        let page = sections(&[record.run(), Record::passed(2).run()]).into_string();

        for expected in [
            "smoke: a power cut in step 2: 5 states found, 1 tried, 4 left out",
            "/&lt;a&gt;.key is empty after a cut from 1.00 s to 31.0 s",
            "0.90 s: wrote it",
            &format!("HARNESS_STATE={id}:2 "),
            "the contents of database files are not checked",
        ] {
            assert!(page.contains(expected), "{expected} in {page}");
        }
    }
}
