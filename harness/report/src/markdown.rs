//! Markdown as GitHub and GitLab render it: for the summary of a job, and for a comment.
//!
//! GitHub drops an oversized summary and rejects an oversized comment, so the text has a size limit. The most important
//! parts come first, and a note says what was omitted.

use std::fmt::Write as _;

use support::text::human_ms;

use crate::printable::one_line;
use crate::run::{Outcome, ReportedRun, summarize_tests};

/// Largest summary of a step that GitHub accepts.
pub const SUMMARY_BYTES_MAX: usize = 1 << 20;
/// GitHub accepts comments of this many characters; a text never has more characters than bytes.
pub const COMMENT_BYTES_MAX: usize = 65_535;

/// Bytes reserved for the notes at the end.
const END_BYTES: usize = 400;
/// Maximum number of failed test cases listed per step.
const TESTS_SHOWN: usize = 30;
/// Maximum number of faults, probes and outages listed per run.
const FAULTS_SHOWN: usize = 40;
/// Maximum number of passed runs listed.
const PASSES_SHOWN: usize = 500;

/// Renders runs as Markdown of at most `bytes_max` bytes. Runs that did not pass are shown in full, and passed runs are
/// collapsed.
#[must_use]
pub fn markdown(runs: &[ReportedRun], bytes_max: usize) -> String {
    let (passed, others): (Vec<&ReportedRun>, Vec<&ReportedRun>) =
        runs.iter().partition(|run| run.outcome == Outcome::Passed);
    let mut out = String::new();
    if runs.len() > 1 {
        let _ = writeln!(out, "## {}\n", ReportedRun::describe_pass_count(runs));
    }
    let alone = runs.len() == 1;
    let in_full: &[&ReportedRun] = if alone && others.is_empty() { &passed } else { &others };
    let mut bytes_left = bytes_max.saturating_sub(out.len() + END_BYTES);
    // Add all verdicts first, then their details if they fit.
    let mut parts: Vec<(String, String)> = Vec::new();
    for run in in_full {
        let verdict = verdict(run);
        if verdict.len() > bytes_left {
            break;
        }
        bytes_left -= verdict.len();
        parts.push((verdict, String::new()));
    }
    let missing = in_full.len() - parts.len();
    let folded = if alone || missing > 0 { String::new() } else { passes(&passed) };
    let mut cut = usize::from(folded.len() > bytes_left);
    let folded = if cut > 0 { String::new() } else { folded };
    bytes_left -= folded.len();
    for (run, (_, more)) in in_full.iter().zip(&mut parts) {
        let details = details(run);
        if details.len() <= bytes_left {
            bytes_left -= details.len();
            *more = details;
        } else {
            cut += 1;
        }
    }
    for (verdict, more) in &parts {
        out.push_str(verdict);
        out.push_str(more);
    }
    out.push_str(&folded);
    if missing > 0 {
        let _ = writeln!(out, "**{missing} more runs did not pass** and were omitted to fit the size limit.\n");
    }
    if cut > 0 {
        let _ = writeln!(out, "Some details were omitted to fit the size limit; see `harness report --format html`.");
    }
    out
}

/// The essential part: how the run ended, why, and the evidence.
fn verdict(run: &ReportedRun) -> String {
    let found = &run.verdict.found;
    let time = if run.outcome == Outcome::Unfinished {
        String::new()
    } else {
        format!(" in {}", human_ms(run.verdict.elapsed_ms))
    };
    let mut out = match run.outcome {
        Outcome::Passed => format!("### ✓ {} passed{time}\n\n", code(&run.title())),
        Outcome::Failed => format!("### ✗ {} failed{time}, {}\n\n", code(&run.title()), run.blamed_in_headline()),
        Outcome::Interrupted | Outcome::Unfinished => {
            format!("### {} {}: {}{time}\n\n", run.outcome.mark(), code(&run.title()), run.outcome.word())
        }
    };
    if let Some(quarantine) = run.quarantine() {
        let _ = writeln!(out, "{}\n", prose(&quarantine));
    }
    let (why, may_explain) = (run.why(), run.may_explain());
    let confidence = match (run.mode(), found.confidence.as_str()) {
        (Some(_), confidence @ ("high" | "medium" | "low")) => format!(" ({confidence} confidence)"),
        _ => String::new(),
    };
    if !why.is_empty() {
        // The confidence applies to the failure mode, not to a step's own failure message.
        let confidence = if may_explain.is_none() { confidence.as_str() } else { "" };
        let _ = writeln!(out, "**{}**{confidence}\n", prose(&one_line(&why, 500)));
    }
    for later in run.later_failures() {
        let _ = writeln!(out, "also failed in {}\n", prose(&later));
    }
    if let Some(finding) = may_explain {
        let _ = writeln!(out, "Possible explanation: {}{confidence}\n", prose(&one_line(&finding, 500)));
    }
    if run.mode().is_some() && !found.summary.is_empty() {
        let _ = writeln!(out, "{}\n", prose(&one_line(&found.summary, 500)));
    }
    let lines: Vec<String> = found
        .evidence
        .iter()
        .take(6)
        .map(|seen| {
            let node = seen.node.as_ref().map_or_else(String::new, |node| format!("{node}: "));
            escaped(&one_line(&format!("{node}{}", seen.text), 300))
        })
        .collect();
    if !lines.is_empty() {
        let _ = writeln!(out, "<pre>{}</pre>\n", lines.join("\n"));
    }
    if let Some(recent) = &run.recent {
        let _ = writeln!(out, "{}\n", prose(&one_line(&recent.summary, 500)));
    }
    let _ = writeln!(out, "k3s: {}, run {}\n", code(&one_line(&run.k3s, 200)), code(&run.id));
    out
}

/// The reference part: remedies and phases.
fn details(run: &ReportedRun) -> String {
    let (mut out, verdict) = (String::new(), &run.verdict);
    let failure_message = run.failure_message();
    if !failure_message.is_empty() && failure_message != run.why() {
        let _ = writeln!(out, "- error: {}", code(&one_line(&failure_message, 500)));
    }
    let contributing = verdict.found.contributing.iter().map(|cause| (run.contributing_word(), &cause.text));
    let remedy = verdict.found.remedy.iter().map(|step| ("to do", step));
    for (what, text) in contributing.chain(remedy).chain(verdict.remarks()).take(20) {
        let _ = writeln!(out, "- {what}: {}", prose(&one_line(text, 500)));
    }
    out.push_str(&faults(run));
    if !verdict.phases.is_empty() {
        out.push_str("\n<details><summary>Phases</summary>\n\n| phase | node | duration | |\n|---|---|--:|---|\n");
        for phase in &verdict.phases {
            let node = phase.node.as_deref().map(code).unwrap_or_default();
            let tries = if phase.attempts > 1 { format!(", {} attempts", phase.attempts) } else { String::new() };
            let note =
                if phase.note.is_empty() { String::new() } else { format!(" {}", code(&one_line(&phase.note, 200))) };
            let (name, outcome, took) = (prose(&phase.phase), prose(&phase.outcome), human_ms(phase.elapsed_ms));
            let _ = writeln!(out, "| {name} | {node} | {took} | {outcome}{tries}{note} |");
            let Some((failed, all)) = summarize_tests(&phase.tests, TESTS_SHOWN) else { continue };
            for test in failed {
                let (name, text) = (code(&one_line(&test.name, 200)), code(&one_line(&test.message, 300)));
                let _ =
                    writeln!(out, "| … {name} | | {} | {} {text} |", human_ms(test.elapsed_ms), prose(&test.outcome));
            }
            let _ = writeln!(out, "| … {} | | | |", prose(&all));
        }
        out.push_str("\n</details>\n");
    }
    if !verdict.machine_changes.is_empty() {
        out.push_str("\n<details><summary>Changes to the machines</summary>\n\n| node | change |\n|---|---|\n");
        for change in run.changes_by_node() {
            let _ =
                writeln!(out, "| {} | {} |", code(&one_line(&change.node, 200)), code(&one_line(&change.what, 1000)));
        }
        out.push_str("\n</details>\n");
    }
    out.push('\n');
    out
}

/// The table of faults and outages; empty if the run has none.
fn faults(run: &ReportedRun) -> String {
    let items = run.timeline.items();
    if items.is_empty() {
        return String::new();
    }
    let mut out = "\n| start | length | faults and outages | nodes | |\n|--:|--:|---|---|---|\n".to_owned();
    for item in items.iter().take(FAULTS_SHOWN) {
        let (from, length, title) =
            (human_ms(item.from_ms), human_ms(item.length_ms), code(&one_line(&item.title, 200)));
        let title = if item.kind.is_warning() { format!("**{title}**") } else { title };
        let nodes = if item.nodes.is_empty() { String::new() } else { code(&one_line(&item.nodes, 200)) };
        let details: Vec<String> = item.details.iter().map(|detail| code(&one_line(detail, 400))).collect();
        let _ = writeln!(out, "| {from} | {length} | {title} | {nodes} | {} |", details.join("<br>"));
    }
    if items.len() > FAULTS_SHOWN {
        let _ = writeln!(out, "| | | … {} more | | |", items.len() - FAULTS_SHOWN);
    }
    out
}

fn passes(runs: &[&ReportedRun]) -> String {
    if runs.is_empty() {
        return String::new();
    }
    let mut out = format!("<details><summary>{} passed</summary>\n\n", runs.len());
    for run in runs.iter().take(PASSES_SHOWN) {
        let (name, took) = (code(&run.title()), human_ms(run.verdict.elapsed_ms));
        let _ = writeln!(out, "- {name} in {took}, k3s {}, run {}", code(&one_line(&run.k3s, 200)), code(&run.id));
    }
    if runs.len() > PASSES_SHOWN {
        let _ = writeln!(out, "- and {} more", runs.len() - PASSES_SHOWN);
    }
    out.push_str("\n</details>\n\n");
    out
}

/// Formats a text as code, in which mentions and links have no effect.
fn code(text: &str) -> String {
    format!("<code>{}</code>", escaped(text))
}

/// Escapes a text for use in a sentence. An invisible joiner stops `@name` and `#1` from becoming a mention or a
/// reference.
fn prose(text: &str) -> String {
    escaped(text).replace("&#64;", "&#64;&#8288;").replace("&#35;", "&#35;&#8288;")
}

/// Replaces everything that Markdown, HTML or a CI runner could interpret with character references, so the text is
/// safe anywhere.
fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len() * 2);
    let mut before = ' ';
    for c in text.chars() {
        // `www.` would become a link.
        let is_plain = !c.is_ascii_punctuation() || matches!(c, ',' | '-') || (c == '.' && !matches!(before, 'w' | 'W'))
            // GitLab executes a line that begins with a quick action such as `/close`.
            || (c == '/' && !out.is_empty());
        if is_plain {
            out.push(c);
        } else {
            let _ = write!(out, "&#{};", u32::from(c));
        }
        before = c;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{HOSTILE, Record};

    #[test]
    fn leading_slash_is_escaped_for_gitlab() {
        assert_eq!(escaped("/close a/b"), "&#47;close a/b");
    }

    #[test]
    fn the_verdict_comes_first() {
        insta::assert_snapshot!(markdown(
            &[Record::failed(1, "product", "raft: lost leader 8e9e").run()],
            SUMMARY_BYTES_MAX
        ));
    }

    #[test]
    fn a_step_has_its_own_reason_first_and_all_that_failed_is_told() {
        insta::assert_snapshot!(markdown(&[Record::of_step(1).run()], SUMMARY_BYTES_MAX));
    }

    #[test]
    fn reason_is_given_when_no_phase_failed() {
        let why = |field: &str, value: serde_json::Value| {
            let mut record = Record::passed(1);
            let verdict = record.verdict.as_mut().unwrap();
            (verdict["passed"], verdict["blame"]) = (false.into(), "harness".into());
            verdict[field] = value;
            record.run().why()
        };
        assert_eq!(why("failure_expected", true.into()), "it passed where the scenario expects a failure");
        assert_eq!(why("leftovers", vec!["a VM", "a switch"].into()), "left behind: a VM, a switch");
    }

    #[test]
    fn step_is_not_the_cause_if_the_environment_is_to_blame() {
        assert!(Record::of_step(1).run().may_explain().is_some());
        let mut record = Record::of_step(1);
        record.verdict.as_mut().unwrap()["blame"] = "environment".into();
        let run = record.run();
        assert_eq!((run.why(), run.may_explain()), ("FM-1 quorum lost on server-1".to_owned(), None));
    }

    #[test]
    fn of_several_runs_what_failed_is_open_and_what_passed_folded() {
        let runs =
            [Record::passed(1), Record::failed(2, "environment", "no space"), Record::passed(3)].map(Record::run);
        insta::assert_snapshot!(markdown(&runs, SUMMARY_BYTES_MAX));
    }

    #[test]
    fn size_limit_is_respected_and_omissions_are_noted() {
        let runs: Vec<ReportedRun> = (0..60)
            .map(|n| Record::failed(n, "product", &"|".repeat(900)).run())
            .chain([Record::passed(1).run()])
            .collect();
        let all = markdown(&runs, usize::MAX).len();
        assert!(all > COMMENT_BYTES_MAX);
        for bytes_max in [1000, 5000, COMMENT_BYTES_MAX, all - 1, all + END_BYTES] {
            let text = markdown(&runs, bytes_max);
            assert!(text.len() <= bytes_max, "{} of {bytes_max}", text.len());
            assert!(text.starts_with("## 60 of 61 runs did not pass"));
            let is_complete = !text.contains("omitted to fit");
            assert_eq!(is_complete, bytes_max > all, "{bytes_max}");
        }
    }

    #[test]
    fn quarantine_appears_in_every_format() {
        let run = Record::failed(1, "product", "x").quarantined().run();
        let text = markdown(std::slice::from_ref(&run), SUMMARY_BYTES_MAX);
        let mut lines = text.lines().filter(|line| !line.is_empty());
        let headline = "### ✗ <code>smoke</code> failed in 42.0 s, blame: product; in quarantine, does not block";
        assert_eq!(lines.next(), Some(headline));
        let why = "quarantined until 2027-01-15, owner anna&#58; a token is taken for another &#40;&#35;&#8288;12&#41;";
        assert_eq!(lines.next(), Some(why));
        let page = crate::html(std::slice::from_ref(&run));
        assert!(page.contains("failed in 42.0 s, blame: product; in quarantine, does not block"), "{page}");
        let why = "quarantined until 2027-01-15, owner anna: a token is taken for another (#12)";
        assert!(page.contains(&format!("<p>{why}</p>")), "{page}");
        let junit = crate::junit(&[run], crate::JUNIT_BYTES_MAX).unwrap();
        assert!(junit.contains(&format!("\nknown: {why}\n")), "{junit}");
    }

    #[test]
    fn the_k3s_of_an_image_and_the_changes_to_machines_are_shown() {
        let mut record = Record::passed(1);
        record.header["k3s"] = "the k3s in the image".into();
        let verdict = record.verdict.as_mut().unwrap();
        verdict["k3s_found"] = serde_json::json!([{"node": "a", "binary": "/usr/bin/k3s", "version": "v0.0.0-standin", "is_standin": true}]);
        verdict["machine_changes"] =
            serde_json::json!([{"node": "b", "what": HOSTILE}, {"node": "a", "what": "set the host name to a"}]);
        let runs = [record.run()];
        for text in [markdown(&runs, SUMMARY_BYTES_MAX), crate::html(&runs)] {
            assert!(text.contains("NOT real k3s") && text.contains("Changes to the machines"), "{text}");
            assert!(text.find("set the host name to a").unwrap() < text.find("someone").unwrap(), "{text}");
            assert!(!text.contains("<script>alert"), "{text}");
        }
    }

    #[test]
    fn guest_output_is_escaped() {
        let text = markdown(&[Record::failed(1, "product", HOSTILE).run()], SUMMARY_BYTES_MAX);
        for dangerous in
            ["<script", "<img", "`b`", "```", "${{", "##[", "##v", "::", "](", "@someone", "\x1b", "\u{202e}", "http:"]
        {
            assert!(!text.contains(dangerous), "{dangerous:?} in {text}");
        }
        assert!(text.contains("&#60;script&#62;alert&#40;1&#41;&#60;/script&#62;"), "{text}");
        let rows = text.lines().filter(|line| line.starts_with('|'));
        assert!(rows.clone().count() > 3 && rows.clone().all(|row| row.matches('|').count() == 5), "{text}");
    }
}
