//! JUnit XML, as CI services read it.
//!
//! GitLab drops properties, attributes such as `message`, and all tries but the last, and shows only the first of
//! several cases with the same name. Several GitHub actions read only the message of `failure` and `error`. Names are
//! therefore unique, the message holds everything important, and an element's text starts with the message. Jenkins
//! reads `flakyFailure` and `rerunFailure` with a nested `stackTrace`, but not `flakyError` or `rerunError`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use quick_junit::{
    FlakyOrRerun, NonSuccessKind, Report, SerializeError, TestCase, TestCaseStatus, TestRerun, TestSuite,
};
use record::exit::Blame;
use record::stored_run::{StoredPhase, StoredTest};
use support::text::printable::defuse_ci_commands;

use crate::attempt_runs::{Tries, by_attempt};
use crate::printable::one_line;
use crate::run::{Outcome, ReportedRun};

/// GitLab reads files below 30 MB.
pub const JUNIT_BYTES_MAX: usize = 29_000_000;

/// The level of detail, which is reduced if the file would be too large.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    All,
    NoPhases,
    MessagesOnly,
}

/// Renders runs as JUnit XML. Details are dropped until it fits into `bytes_max` bytes. The messages are kept even if
/// they alone exceed the limit.
pub fn junit(runs: &[ReportedRun], bytes_max: usize) -> Result<String, SerializeError> {
    let attempts = by_attempt(runs);
    let write = |detail| report(&attempts, detail).to_string().map(|xml| defuse_ci_commands(&xml).into_owned());
    for detail in [Detail::All, Detail::NoPhases] {
        let xml = write(detail)?;
        if xml.len() <= bytes_max {
            return Ok(xml);
        }
    }
    write(Detail::MessagesOnly)
}

fn report(attempts: &[Tries<'_>], detail: Detail) -> Report {
    let mut report = Report::new("harness");
    report.set_time(attempts.iter().map(|tries| duration(tries.last())).sum());
    let mut suites: BTreeMap<&str, Vec<&Tries<'_>>> = BTreeMap::new();
    for tries in attempts {
        suites.entry(&tries.last().name).or_default().push(tries);
    }
    for (name, attempts) in &suites {
        let mut suite = suite(name, attempts);
        if detail != Detail::All {
            suite.set_system_out("the phases of each run were omitted to keep this file within the size limit");
        }
        suite.add_test_cases(attempts.iter().map(|tries| case(tries, detail)));
        report.add_test_suite(suite);
    }
    if detail == Detail::All {
        for (name, attempts) in &suites {
            let mut suite = suite(&format!("{name}: phases"), attempts);
            suite.add_test_cases(attempts.iter().flat_map(|tries| phases(tries)));
            if suite.tests > 0 {
                report.add_test_suite(suite);
            }
        }
    }
    report
}

fn suite(name: &str, attempts: &[&Tries<'_>]) -> TestSuite {
    let mut suite = TestSuite::new(name);
    suite.set_time(attempts.iter().map(|tries| duration(tries.last())).sum());
    if let Some(first) = attempts.iter().map(|tries| tries.last().started).min() {
        suite.extra.insert("timestamp".into(), first.strftime("%FT%T+00:00").to_string().into());
    }
    suite
}

fn duration(run: &ReportedRun) -> Duration {
    Duration::from_millis(run.verdict.elapsed_ms)
}

fn case(tries: &Tries<'_>, detail: Detail) -> TestCase {
    let run = tries.last();
    let mut status = match kind(run) {
        None => TestCaseStatus::success(),
        Some(kind) => {
            let mut status = TestCaseStatus::non_success(kind);
            status.set_message(message(run)).set_type(type_of(run)).set_rerun_kind(FlakyOrRerun::Rerun);
            status.set_description(content(run, detail));
            status
        }
    };
    // JUnit only treats earlier tries that did not pass as reruns.
    status.add_reruns(tries.earlier().iter().filter(|run| kind(run).is_some()).map(|run| {
        let mut rerun = TestRerun::new(NonSuccessKind::Failure);
        rerun.set_message(message(run)).set_type(type_of(run)).set_time(duration(run));
        rerun.set_stack_trace(content(run, detail));
        rerun
    }));
    let mut case = TestCase::new(tries.name.as_str(), status);
    case.set_classname(run.name.as_str()).set_time(duration(run));
    if run.outcome == Outcome::Passed && detail != Detail::MessagesOnly {
        // Show the caveats next to the pass, since they list what it does not cover.
        let caveats: String = run.verdict.remarks().take(10).map(|(kind, text)| format!("\n{kind}: {text}")).collect();
        case.set_system_out(format!("run: {}\nk3s: {}{caveats}", run.id, run.k3s));
    }
    case
}

/// Classifies a run for JUnit: a failure if the product is to blame, an error if it did not pass for another reason,
/// and `None` if it passed.
fn kind(run: &ReportedRun) -> Option<NonSuccessKind> {
    match (run.outcome, run.verdict.blame) {
        (Outcome::Passed, _) => None,
        (Outcome::Failed, Some(Blame::Product)) => Some(NonSuccessKind::Failure),
        _ => Some(NonSuccessKind::Error),
    }
}

fn type_of(run: &ReportedRun) -> &'static str {
    if run.outcome == Outcome::Unfinished { "no verdict" } else { run.blamed() }
}

/// A one-line message with everything important, since many consumers show nothing else.
fn message(run: &ReportedRun) -> String {
    let mut message = match run.outcome {
        Outcome::Unfinished | Outcome::Interrupted => format!("{}: {}", run.outcome.word(), run.why()),
        Outcome::Failed | Outcome::Passed => format!("{} is to blame: {}", run.blamed(), run.why()),
    };
    for evidence in run.verdict.found.evidence.iter().take(2) {
        let line = one_line(&evidence.text, 200);
        if !message.contains(&line) {
            let _ = write!(message, " | {line}");
        }
    }
    format!("{} [run {}]", one_line(&message, 700), run.id)
}

/// The text inside of a `failure` or `error` element: the message, then the details.
fn content(run: &ReportedRun, detail: Detail) -> String {
    let description = if detail == Detail::MessagesOnly { String::new() } else { description(run) };
    format!("{}\n{description}", message(run))
}

/// The verdict as multi-line text.
fn description(run: &ReportedRun) -> String {
    let found = &run.verdict.found;
    let mut out = String::new();
    let mut add_line = |what: &str, text: &str| {
        if !text.is_empty() {
            let _ = writeln!(out, "{what}: {}", one_line(text, 600));
        }
    };
    add_line("run", &run.id);
    add_line("k3s", &run.k3s);
    add_line("known", &run.quarantine().unwrap_or_default());
    add_line("failed", &run.failure_message());
    for later in run.later_failures() {
        add_line("also failed in", &later);
    }
    add_line("possible explanation", &run.may_explain().unwrap_or_default());
    add_line("what happened", &found.summary);
    for seen in found.evidence.iter().take(10) {
        let node = seen.node.as_ref().map_or_else(String::new, |node| format!("{node}: "));
        add_line("evidence", &format!("{node}{}: {}", seen.says, seen.text));
    }
    for line in found.last_words.iter().flat_map(|tail| &tail.lines).take(20) {
        add_line("last output", &line.text);
    }
    for cause in found.contributing.iter().take(5) {
        add_line("contributing", &cause.text);
    }
    for step in found.remedy.iter().take(5) {
        add_line("to do", step);
    }
    for (kind, text) in run.verdict.remarks().take(10) {
        add_line(kind, text);
    }
    out
}

/// The phases of an attempt's last run as test cases; several parts of a phase on one node are one case.
fn phases(tries: &Tries<'_>) -> Vec<TestCase> {
    let run = tries.last();
    let mut names: Vec<String> = Vec::new();
    let mut parts: BTreeMap<String, Vec<&StoredPhase>> = BTreeMap::new();
    for phase in &run.verdict.phases {
        // The node name is not truncated, because it distinguishes parts with the same name.
        let node = phase.node.as_ref().map_or_else(String::new, |node| format!(" {node}"));
        let name = format!("{}{node}", one_line(&phase.phase, 100));
        if !parts.contains_key(&name) {
            names.push(name.clone());
        }
        parts.entry(name).or_default().push(phase);
    }
    let case = |name: &String| {
        let parts = &parts[name];
        let worst = parts.iter().find(|part| part.outcome != "ok" && part.outcome != "skipped").unwrap_or(&parts[0]);
        let mut case = TestCase::new(format!("{}: {name}", tries.name), phase_status(run, worst));
        case.set_classname(format!("{}.phases", run.name));
        case.set_time(Duration::from_millis(parts.iter().map(|part| part.elapsed_ms).sum()));
        case
    };
    let tests =
        run.verdict.phases.iter().flat_map(|phase| phase.tests.iter().map(move |test| test_case(tries, phase, test)));
    names.iter().map(case).chain(tests).collect()
}

/// A test case of a program that a step has run.
fn test_case(tries: &Tries<'_>, step: &StoredPhase, test: &StoredTest) -> TestCase {
    let mut text = one_line(&test.message, 700);
    let mut status = match test.outcome.as_str() {
        "ok" => TestCaseStatus::success(),
        "skipped" => TestCaseStatus::skipped(),
        _ if step.outcome == "ok" || kind(tries.last()).is_none() => {
            // As with phases, report it as skipped: Jenkins marks a build with any failed case as unstable.
            let why = if step.outcome == "ok" { "but its step passed" } else { "which the scenario allows" };
            let allowed = format!("{}, {why}", test.outcome);
            text = if text.is_empty() { allowed } else { format!("{allowed}: {text}") };
            TestCaseStatus::skipped()
        }
        _ => TestCaseStatus::non_success(NonSuccessKind::Failure),
    };
    if !text.is_empty() {
        status.set_message(text.as_str()).set_description(text);
    }
    let mut case =
        TestCase::new(format!("{}: {}: {}", tries.name, one_line(&step.phase, 100), one_line(&test.name, 300)), status);
    case.set_classname(format!("{}.tests", tries.last().name)).set_time(Duration::from_millis(test.elapsed_ms));
    case
}

fn phase_status(run: &ReportedRun, phase: &StoredPhase) -> TestCaseStatus {
    // Every failed step is reported, including those that ran after the first failure.
    let ended_the_run = phase.step.is_some()
        || run.verdict.failure.as_ref().is_some_and(|failure| {
            failure.phase.as_ref() == Some(&phase.phase) && (failure.node == phase.node || phase.node.is_none())
        });
    let mut status = match (phase.outcome.as_str(), kind(run)) {
        ("ok", _) => TestCaseStatus::success(),
        ("skipped", _) => TestCaseStatus::skipped(),
        ("interrupted", None) if run.verdict.failure.is_none() => TestCaseStatus::success(),
        ("interrupted", _) if run.is_harmless_interruption(&phase.phase) => TestCaseStatus::skipped(),
        (_, Some(kind)) if ended_the_run => TestCaseStatus::non_success(kind),
        // The run has passed, or another phase has made it fail.
        _ => TestCaseStatus::skipped(),
    };
    let text = format!("{}: {}", phase.outcome, one_line(&phase.note, 500));
    status.set_message(text.as_str()).set_description(text);
    // A skipped case has no type: there is no blame, and the Jenkins schema does not allow one.
    if !matches!(status, TestCaseStatus::Skipped { .. }) {
        status.set_type(type_of(run));
    }
    status
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::{HOSTILE, Record};

    fn xml(runs: &[ReportedRun]) -> String {
        junit(runs, JUNIT_BYTES_MAX).unwrap()
    }

    fn read(xml: &str) -> Report {
        Report::deserialize_from_str(xml).unwrap()
    }

    #[test]
    fn a_step_that_a_power_cut_interrupted_is_no_failure() {
        let with_cut = |mut record: Record| {
            let part = serde_json::json!({ "phase": "steps", "step": "1 work", "outcome": "interrupted" });
            record.verdict.as_mut().unwrap()["phases"] = serde_json::json!([part]);
            record.run()
        };

        let failed_later = with_cut(Record::of_step(1));
        let status = phase_status(&failed_later, &failed_later.verdict.phases[0]);
        assert!(matches!(status, TestCaseStatus::Skipped { .. }));

        let mut passed = with_cut(Record::passed(1));
        let status = phase_status(&passed, &passed.verdict.phases[0]);
        assert!(matches!(status, TestCaseStatus::Success { .. }));

        passed.timeline.spans.push(crate::timeline::Span {
            phase: "step 1 work".to_owned(),
            outcome: "interrupted".to_owned(),
            ..Default::default()
        });
        let runs = [passed];
        assert!(!crate::html(&runs).contains("span bad"));
        assert!(!crate::markdown(&runs, crate::SUMMARY_BYTES_MAX).contains('✗'));
        assert!(!crate::otlp(&runs, &crate::TraceContext::default()).contains(r#""code":2"#));
    }

    #[test]
    fn a_failure_says_everything_in_its_message() {
        insta::assert_snapshot!(xml(&[Record::failed(1, "product", "raft: lost leader 8e9e").run()]));
    }

    #[test]
    fn product_blame_is_a_failure_and_other_non_passes_are_errors() {
        let mut killed = Record::passed(5);
        killed.verdict = None;
        let unknown = Record::failed(6, "weather", "x");
        let others = ["environment", "harness", "configuration", "interrupted"];
        let mut runs: Vec<ReportedRun> =
            others.iter().zip(1..).map(|(blame, n)| Record::failed(n, blame, "x").run()).collect();
        runs.extend([killed.run(), unknown.run(), Record::failed(7, "product", "x").run(), Record::passed(8).run()]);
        let report = read(&xml(&runs));
        let suite = &report.test_suites[0];
        assert_eq!((suite.tests, suite.errors, suite.failures, suite.skipped), (8, 6, 1, 0));
    }

    #[test]
    fn steps_and_the_tests_of_their_programs_are_cases() {
        let mut record = Record::failed(1, "product", "x");
        let verdict = record.verdict.as_mut().unwrap();
        let step = |name: &str, outcome: &str| serde_json::json!({"phase": "steps", "step": name, "outcome": outcome, "elapsed_ms": 5, "attempts": 1, "note": "n"});
        let mut pytest = step("2 pytest", "failed");
        pytest["tests"] = serde_json::json!([
            {"name": "test_a good", "outcome": "ok", "elapsed_ms": 1},
            {"name": "test_a bad", "outcome": "failed", "elapsed_ms": 1, "message": "1 == 2"},
        ]);
        verdict["phases"] = serde_json::json!([step("1 wait cluster", "ok"), pytest, step("3 logs", "failed")]);
        verdict["failure"] = serde_json::json!({"phase": "steps", "step": "2 pytest", "chain": ["it exited 1"]});
        let xml = xml(&[record.run()]);
        let report = read(&xml);
        let runs_suite = &report.test_suites[0];
        let parts = &report.test_suites[1];
        assert!(xml.contains("product is to blame: step 2 pytest: it exited 1"), "{xml}");
        assert_eq!((runs_suite.tests, runs_suite.failures), (1, 1));
        assert_eq!((parts.tests, parts.failures), (5, 3), "{xml}");
    }

    #[test]
    fn a_test_that_failed_in_a_step_that_passed_is_not_red() {
        let mut passed = Record::passed(1);
        let failed = serde_json::json!([{ "name": "test_a bad", "outcome": "failed", "message": "1 == 2" }]);
        let pytest = serde_json::json!({ "phase": "steps", "step": "1 pytest", "outcome": "ok", "tests": failed });
        passed.verdict.as_mut().unwrap()["phases"] = serde_json::json!([pytest]);
        let mut expected = Record::of_step(2);
        expected.verdict.as_mut().unwrap()["passed"] = true.into();
        let xml = xml(&[passed, expected].map(Record::run));
        let report = read(&xml);
        assert_eq!((report.failures, report.errors), (0, 0), "{xml}");
        let is_reported = |why: &str| xml.matches(&format!("message=\"failed, {why}: 1 == 2\"")).count() == 1;
        assert!(is_reported("but its step passed") && is_reported("which the scenario allows"), "{xml}");
    }

    #[test]
    fn two_nodes_of_a_step_with_a_long_name_are_two_cases() {
        let mut record = Record::of_step(1);
        let name = format!("3 {}", "curl the app ".repeat(20));
        let part =
            |node: &str| serde_json::json!({ "phase": "steps", "step": name, "node": node, "outcome": "failed" });
        record.verdict.as_mut().unwrap()["phases"] = serde_json::json!([part("server-1"), part("agent-1")]);
        let report = read(&xml(&[record.run()]));
        assert_eq!((report.test_suites[1].tests, report.test_suites[1].failures), (2, 2));
    }

    #[test]
    fn long_test_suite_is_not_truncated() {
        let mut record = Record::of_step(1);
        let tests = (0..5000).map(|n| serde_json::json!({ "name": format!("test {n}"), "outcome": "ok" }));
        record.verdict.as_mut().unwrap()["phases"][0]["tests"] = tests.collect();
        assert!(xml(&[record.run()]).contains("test 4999"));
    }

    #[test]
    fn tries_of_one_attempt_are_one_case() {
        let runs = [
            Record::failed(1, "environment", "x").attempt(1, 0),
            Record::passed(2).attempt(1, 1),
            Record::failed(4, "product", "x").attempt(2, 1),
            Record::failed(3, "environment", "x").attempt(2, 0),
        ];
        let xml = xml(&runs.map(Record::run));
        let report = read(&xml);
        let suite = &report.test_suites[0];
        assert_eq!((suite.tests, suite.errors, suite.failures), (2, 0, 1));
        // The elements that Jenkins reads.
        for element in ["flakyFailure", "rerunFailure"] {
            let (_, tried) = xml.split_once(&format!("<{element} ")).unwrap();
            let (tried, after) = tried.split_once(&format!("</{element}>")).unwrap();
            assert!(!after.contains(element), "{xml}");
            assert!(
                tried.contains("message=\"environment is to blame: ") && tried.contains("type=\"environment\""),
                "{tried}"
            );
            assert!(tried.contains("<stackTrace>environment is to blame: "), "{tried}");
        }
        assert!(!xml.contains("flakyError") && !xml.contains("rerunError"), "{xml}");
    }

    #[test]
    fn element_text_starts_with_its_message() {
        // GitLab shows the text inside of an element, and most others the message.
        let runs = [Record::failed(1, "environment", "x"), Record::failed(2, "product", "x")].map(Record::run);
        for xml in [xml(&runs), junit(&runs, 0).unwrap()] {
            let elements = xml.match_indices(" message=\"").map(|(at, found)| &xml[at + found.len()..]);
            let mut count = 0;
            for element in elements {
                let (message, rest) = element.split_once('"').unwrap();
                let contained = rest.split_once('>').unwrap().1;
                assert!(contained.starts_with(message), "{message} is not in {contained}");
                count += 1;
            }
            assert!(count >= 2 && xml.contains(">product is to blame: FM-1"), "{xml}");
        }
    }

    #[test]
    fn names_are_unique() {
        let runs = [Record::passed(1), Record::passed(1), Record::passed(1), Record::passed(2)].map(Record::run);
        let report = read(&xml(&runs));
        let names: Vec<_> =
            report.test_suites.iter().flat_map(|suite| &suite.test_cases).map(|case| &case.name).collect();
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len(), "{names:?}");
        assert_eq!(names.len(), 4 + 4 * 3);
    }

    #[test]
    fn selected_steps_appear_in_the_title_but_not_in_junit() {
        let mut run = Record::passed(1).run();
        run.tested.steps = "until 3".to_owned();
        assert_eq!(run.title(), "smoke, steps until 3");
        assert!(!xml(&[run]).contains("until 3"));
    }

    #[test]
    fn the_test_of_a_client_is_a_case_with_its_own_name() {
        let mut run = Record::passed(1).run();
        run.tested.test = "test_app.py::test_orders".to_owned();
        assert!(xml(&[run]).contains(r#"<testcase name="smoke, test_app.py::test_orders""#));
    }

    #[test]
    fn least_important_details_are_dropped_first() {
        let runs: Vec<ReportedRun> = (0..50).map(|n| Record::failed(n, "product", &"x<".repeat(900)).run()).collect();
        let all = xml(&runs).len();
        let less = junit(&runs, all - 1).unwrap();
        assert!(less.len() < all && less.contains("omitted to keep this file") && !less.contains(": phases"));
        let least = junit(&runs, 0).unwrap();
        assert!(least.len() < less.len() / 2 && least.contains("[run 2026"));
        assert_eq!(read(&least).failures, 50);
    }

    #[test]
    fn guest_output_is_escaped() {
        let mut record = Record::failed(1, "product", HOSTILE);
        record.header["scenario"] = HOSTILE.into();
        record.header["k3s"] = HOSTILE.into();
        let xml = xml(&[record.run()]);
        let report = read(&xml);
        assert!(format!("{report:?}").contains("<script>alert(1)</script> ]]> <![CDATA["), "{report:?}");
        for dangerous in ["<script", "<![CDATA", "\x1b", "\u{202e}", "##"] {
            assert!(!xml.contains(dangerous), "{dangerous:?} in {xml}");
        }
        assert!(!xml.lines().any(|line| line.trim_start().starts_with("::")), "{xml}");
    }
}
