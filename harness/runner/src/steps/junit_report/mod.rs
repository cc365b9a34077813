//! Reads test cases from the JUnit report written by the program of a `host` step.

use std::time::SystemTime;

use camino::Utf8Path;
use model::scenario::steps::Host;
use record::blocking::blocking;
use record::event::PhaseOutcome;
use record::failure::Failure;
use record::run_result::TestRecord;
use support::text::redact::Redactor;

use super::CurrentStep;

mod cases;

pub(crate) use cases::{Case, cases};

/// Maximum number of test cases kept.
const TESTS_MAX: usize = 5_000;
/// Maximum lengths of a test case's name and message, and how many failed tests a failure names.
const NAME_MAX_CHARS: usize = 250;
const MESSAGE_MAX_CHARS: usize = 1_000;
const NAMED_MAX: usize = 5;
/// Maximum total size of all names, and of all messages. They go into the step's event and the run's verdict, and
/// readers reject both if they are too large.
const NAMES_MAX_BYTES: usize = 1024 * 1024;
const MESSAGES_MAX_BYTES: usize = 256 * 1024;

#[derive(Debug, Default)]
pub(super) struct Tests {
    /// The test cases that are kept.
    pub(super) all: Vec<TestRecord>,
    /// The total number of test cases, and how many failed.
    count: usize,
    failed: usize,
    /// How many messages were truncated to fit the total size limit.
    cut_messages: usize,
    /// Why the report that the step names is unavailable.
    missing: Option<String>,
}

/// Reads the report that the step names, if any. A file older than the step is ignored.
pub(super) async fn read(step: &CurrentStep<'_>, host: &Host, since: SystemTime) -> Tests {
    let Some(report) = &host.junit else { return Tests::default() };
    let path = step.steps.host_context.folder.join(report);
    let redactor = step.steps.cx.record.redactor().clone();
    let parsed = blocking(move || parse(&path, since, &redactor)).await;
    parsed.unwrap_or_else(|why| Tests { missing: Some(why), ..Tests::default() })
}

fn parse(path: &Utf8Path, since: SystemTime, redactor: &Redactor) -> Result<Tests, String> {
    let cases = cases(path, since, "program")?;
    Ok(Tests::within_limits(cases.iter().map(|case| record(case, redactor)).collect()))
}

fn record(case: &Case, redactor: &Redactor) -> TestRecord {
    // Redact before truncating: the redactor would not recognize a partial secret.
    let cut = |text: &str, chars_max| {
        let clean = redactor.clean(text);
        let end = clean.char_indices().nth(chars_max);
        end.map_or_else(|| clean.to_string(), |(end, _)| format!("{}…", &clean[..end]))
    };
    TestRecord {
        name: cut(&case.name, NAME_MAX_CHARS),
        outcome: case.outcome,
        elapsed_ms: support::text::millis(case.elapsed),
        message: cut(&case.message, MESSAGE_MAX_CHARS),
    }
}

fn is_failed(test: &TestRecord) -> bool {
    test.outcome == PhaseOutcome::Failed
}

/// Returns how many leading test cases fit into the records.
fn count_fitting(tests: &[TestRecord]) -> usize {
    let mut bytes = 0;
    let fits = |test: &&TestRecord| {
        bytes += test.name.len();
        bytes <= NAMES_MAX_BYTES
    };
    tests.iter().take(TESTS_MAX).take_while(fits).count()
}

/// Truncates messages to the total size limit, giving priority to failed tests. Returns how many were truncated.
fn cut_messages(tests: &mut [TestRecord]) -> usize {
    let (mut left, mut count) = (MESSAGES_MAX_BYTES, 0);
    for of_failed in [true, false] {
        for TestRecord { message, .. } in tests.iter_mut().filter(|test| is_failed(test) == of_failed) {
            let bytes = message.len();
            if bytes > left {
                message.truncate(message.floor_char_boundary(left));
                message.push('…');
                count += 1;
            }
            left = left.saturating_sub(bytes);
        }
    }
    count
}

impl Tests {
    /// Keeps a report's test cases in order. If there are too many, failed ones move to the front and the tail is
    /// dropped.
    fn within_limits(mut all: Vec<TestRecord>) -> Self {
        let (count, failed) = (all.len(), all.iter().filter(|test| is_failed(test)).count());
        if count_fitting(&all) < count {
            all.sort_by_key(|test| !is_failed(test));
            all.truncate(count_fitting(&all));
        }
        let cut_messages = cut_messages(&mut all);
        Self { all, count, failed, cut_messages, missing: None }
    }

    /// Describes what the records omit from the report; empty if nothing is omitted.
    fn left_out(&self) -> String {
        let (cases, messages) = (self.count - self.all.len(), self.cut_messages);
        let mut out = String::new();
        if cases > 0 {
            out.push_str(&format!("; {cases} omitted from the records"));
        }
        if messages > 0 {
            out.push_str(&format!(
                "; {} truncated in the records",
                support::text::count_of(messages as u64, "message")
            ));
        }
        out
    }

    /// Returns the note of a step that passed.
    pub(super) fn note(&self) -> String {
        match &self.missing {
            Some(why) => format!("done, but {why}"),
            None if self.all.is_empty() => "done".to_owned(),
            None => {
                let failed = match (self.count, self.failed) {
                    (_, 0) => String::new(),
                    (1, _) => ", which failed".to_owned(),
                    (_, failed) => format!(", {failed} of them failed"),
                };
                format!("done: {}{failed}{}", support::text::count_of(self.count as u64, "test"), self.left_out())
            }
        }
    }

    /// Adds the names of the failed tests to the failure, before the program's output.
    pub(super) fn explain(&self, mut failure: Failure) -> Failure {
        let failed = self.all.iter().filter(|test| is_failed(test)).take(NAMED_MAX);
        let named = failed.map(|test| test.name.as_str()).collect::<Vec<_>>().join(", ");
        let more = self.failed.saturating_sub(NAMED_MAX);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let summary = (self.failed > 0)
            .then(|| format!("{} of {} tests failed: {named}{more}{}", self.failed, self.count, self.left_out()));
        if let Some(summary) = summary.or_else(|| self.missing.clone()) {
            failure.chain.insert(1.min(failure.chain.len()), summary);
        }
        failure
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn every_case_of_a_report_is_kept_and_failed_ones_are_named() {
        let text = r#"<testsuites name="t"><testsuite name="s" tests="3"><testcase classname="test_a" name="good" time="0.5"/>
            <testcase classname="test_a" name="bad" time="0.1"><failure message="assert 1 == 2">trace</failure></testcase>
            <testcase name="left" time="0"><skipped message="no network"/></testcase></testsuite></testsuites>"#;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let path = Utf8Path::from_path(file.path()).unwrap();
        let tests = parse(path, SystemTime::now() - Duration::from_secs(60), &Redactor::new()).unwrap();
        let short: Vec<_> =
            tests.all.iter().map(|test| (test.name.as_str(), test.outcome, test.message.as_str())).collect();
        assert_eq!(
            short,
            [
                ("test_a good", PhaseOutcome::Ok, ""),
                ("test_a bad", PhaseOutcome::Failed, "assert 1 == 2"),
                ("left", PhaseOutcome::Skipped, "no network"),
            ]
        );
        assert_eq!(tests.note(), "done: 3 tests, 1 of them failed");
        let failure = tests.explain(Failure::product("it exited 1").because("the last line"));
        assert_eq!(failure.chain, ["it exited 1", "1 of 3 tests failed: test_a bad", "the last line"]);
        assert!(
            parse(path, SystemTime::now() + Duration::from_secs(60), &Redactor::new()).unwrap_err().contains("older")
        );
    }

    fn test(number: usize, outcome: PhaseOutcome, message: &str) -> TestRecord {
        TestRecord { name: format!("test {number}"), outcome, elapsed_ms: 1, message: message.to_owned() }
    }

    #[test]
    fn a_step_that_has_passed_says_whether_tests_failed() {
        use PhaseOutcome::{Failed, Ok, Skipped};
        let note = |outcomes: &[PhaseOutcome]| {
            Tests::within_limits(outcomes.iter().map(|outcome| test(1, *outcome, "")).collect()).note()
        };
        assert_eq!(note(&[]), "done");
        assert_eq!(note(&[Ok, Skipped]), "done: 2 tests");
        assert_eq!(note(&[Failed]), "done: 1 test, which failed");
        assert_eq!(note(&[Ok, Failed, Failed]), "done: 3 tests, 2 of them failed");
    }

    #[test]
    fn failed_cases_beyond_the_limit_are_kept() {
        let skipped = (0..7_000).map(|number| test(number, PhaseOutcome::Skipped, ""));
        let tests = Tests::within_limits(skipped.chain([test(7_000, PhaseOutcome::Failed, "no route")]).collect());
        let names: Vec<&str> = tests.all.iter().map(|test| test.name.as_str()).collect();
        assert_eq!((names.len(), &names[..3]), (TESTS_MAX, &["test 7000", "test 0", "test 1"][..]));
        let failure = tests.explain(Failure::product("it exited 1"));
        assert_eq!(failure.chain[1], "1 of 7001 tests failed: test 7000; 2001 omitted from the records");
    }

    #[test]
    fn a_steps_event_stays_within_the_size_limit() {
        let long = "größer ".repeat(300);
        let (name, message) = (long.clone(), long);
        let case = Case { name, outcome: PhaseOutcome::Failed, elapsed: Duration::ZERO, message };
        let one = record(&case, &Redactor::new());
        assert_eq!(
            (one.name.chars().count(), one.message.chars().count()),
            (NAME_MAX_CHARS + 1, MESSAGE_MAX_CHARS + 1)
        );
        let tests = Tests::within_limits(vec![one; TESTS_MAX]);
        let bytes = serde_json::to_vec(&tests.all).unwrap().len();
        assert!(bytes < 2 * 1024 * 1024, "{bytes} bytes, and a reader of events takes 2 MiB");
        let left_out = TESTS_MAX - tests.all.len();
        let expected = format!(
            "done: 5000 tests, 5000 of them failed; {left_out} omitted from the records; {} ",
            tests.cut_messages
        );
        assert!(tests.note().starts_with(&expected) && left_out > 0 && tests.cut_messages > 0, "{}", tests.note());
    }
}
