//! Reads the test cases of a JUnit report.
//!
//! The format has no standard, and many programs write it. So only the fields that the harness shows are read. Other
//! oddities, such as Ginkgo's timestamps without a time zone, are ignored.

use std::fs::File;
use std::io::Read as _;
use std::time::{Duration, SystemTime};

use camino::Utf8Path;
use quick_junit::XmlString;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::{BytesRef, BytesStart, Event};
use quick_xml::{Reader, XmlVersion};
use record::event::PhaseOutcome;

/// Largest report that is read.
const REPORT_MAX_BYTES: u64 = 32 * 1024 * 1024;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Case {
    /// Its class, if it has one, and its name.
    pub(crate) name: String,
    pub(crate) outcome: PhaseOutcome,
    pub(crate) elapsed: Duration,
    /// Why it failed or was skipped.
    pub(crate) message: String,
}

/// Reads the test cases of a report. `whose` names its producer in errors: a program or a command. A report older than
/// `since` belongs to an earlier run.
pub(crate) fn cases(path: &Utf8Path, since: SystemTime, whose: &str) -> Result<Vec<Case>, String> {
    let file = File::open(path).map_err(|error| format!("failed to open the JUnit report {path}: {error}"))?;
    let modified = file.metadata().and_then(|meta| meta.modified());
    // Some file systems have one-second resolution.
    if modified.is_ok_and(|modified| modified + Duration::from_secs(1) < since) {
        return Err(format!("the {whose} did not write a JUnit report: {path} is older than this run"));
    }
    let unreadable = |why: String| format!("failed to read the JUnit report {path}: {why}");
    let mut bytes = Vec::new();
    file.take(REPORT_MAX_BYTES + 1).read_to_end(&mut bytes).map_err(|error| unreadable(error.to_string()))?;
    if bytes.len() as u64 > REPORT_MAX_BYTES {
        return Err(unreadable(format!("the file is larger than {REPORT_MAX_BYTES} bytes")));
    }
    // A test can copy arbitrary bytes into its report. They must not invalidate the rest.
    let text =
        support::text::encoding::decode(bytes.clone()).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned());
    read(&text).map_err(unreadable)
}

/// The role of an XML element in a report.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Element {
    Suite,
    Case,
    /// The result of the enclosing test case.
    Ending,
    Other,
}

fn read(text: &str) -> Result<Vec<Case>, String> {
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    reader.config_mut().allow_dangling_amp = true;
    let (mut cases, mut around, mut content) = (Vec::new(), Vec::new(), String::new());
    let mut has_begun = false;
    loop {
        match reader.read_event().map_err(|error| error.to_string())? {
            Event::Start(start) => {
                let element = begin(&start, around.last().copied(), &mut cases);
                if !has_begun && element != Element::Suite {
                    return Err(format!(
                        "expected <testsuites> or <testsuite>, found <{}>",
                        String::from_utf8_lossy(start.name().as_ref())
                    ));
                }
                has_begun = true;
                around.push(element);
                content.clear();
            }
            Event::End(_) => {
                if let (Some(Element::Ending), Some(case)) = (around.pop(), cases.last_mut()) {
                    explain(case, &content);
                }
            }
            Event::Eof if !around.is_empty() => return Err("unexpected end of file".to_owned()),
            Event::Eof if !has_begun => return Err("the file is empty".to_owned()),
            Event::Eof => return Ok(cases),
            _ if around.last() != Some(&Element::Ending) => {}
            Event::Text(text) => content.push_str(&text.xml_content(XmlVersion::Implicit1_0).unwrap_or_default()),
            Event::CData(text) => content.push_str(&text.xml_content(XmlVersion::Implicit1_0).unwrap_or_default()),
            Event::GeneralRef(reference) => content.push_str(&resolved(&reference)),
            _ => {}
        }
    }
}

/// Handles a start tag: adds a test case, or records its result.
fn begin(start: &BytesStart<'_>, around: Option<Element>, cases: &mut Vec<Case>) -> Element {
    let name = start.local_name();
    match (around, name.as_ref(), cases.last_mut()) {
        (None | Some(Element::Suite), b"testsuites" | b"testsuite", _) => Element::Suite,
        (Some(Element::Suite), b"testcase", _) => {
            let [class, name, time] = ["classname", "name", "time"].map(|name| attribute(start, name));
            // Some tools use a thousands separator: 1,234.5.
            let seconds = time.replace(',', "").parse().unwrap_or_default();
            cases.push(Case {
                name: if class.is_empty() { name } else { format!("{class} {name}") },
                outcome: PhaseOutcome::Ok,
                elapsed: Duration::try_from_secs_f64(seconds).unwrap_or_default(),
                message: String::new(),
            });
            Element::Case
        }
        // The first failure wins, even if the test case is also marked as skipped.
        (Some(Element::Case), ending @ (b"failure" | b"error" | b"skipped"), Some(case))
            if case.outcome == PhaseOutcome::Ok || (case.outcome == PhaseOutcome::Skipped && ending != b"skipped") =>
        {
            case.outcome = if ending == b"skipped" { PhaseOutcome::Skipped } else { PhaseOutcome::Failed };
            case.message = attribute(start, "message");
            Element::Ending
        }
        _ => Element::Other,
    }
}

/// Uses the body of a failure if its message is uninformative: gotestsum's is always `Failed`.
fn explain(case: &mut Case, content: &str) {
    let content = content.trim();
    if !content.is_empty() && ["", "Failed"].contains(&case.message.as_str()) {
        case.message = printable(content);
    }
}

/// Returns the value of an attribute, or an empty string.
fn attribute(start: &BytesStart<'_>, name: &str) -> String {
    let Some(found) = start.try_get_attribute(name).ok().flatten() else { return String::new() };
    let value = found.normalized_value(XmlVersion::Implicit1_0);
    printable(&value.unwrap_or_else(|_| String::from_utf8_lossy(&found.value)))
}

/// Resolves a reference such as `&#xA;` or `&lt;`. Unknown references are left unchanged.
fn resolved(reference: &BytesRef<'_>) -> String {
    let name = String::from_utf8_lossy(reference);
    match reference.resolve_char_ref() {
        Ok(Some(character)) => character.to_string(),
        _ => resolve_xml_entity(&name).map_or_else(|| format!("&{name};"), str::to_owned),
    }
}

/// Strips colours and other control characters.
fn printable(text: &str) -> String {
    XmlString::new(text).into_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PYTEST: &str = r#"<?xml version="1.0" encoding="utf-8"?><testsuites><testsuite name="pytest" errors="0" failures="1" skipped="1" tests="3" time="0.031" timestamp="2026-12-17T19:10:14.081023" hostname="h"><testcase classname="test_a" name="test_good" time="0.001" /><testcase classname="test_a" name="test_bad[&quot;x&quot;]" time="0.250"><failure message="AssertionError: two lines&#10;assert 1 == 2">def test_bad():
&gt;       assert 1 == 2</failure></testcase><testcase classname="test_a" name="test_left" time="0.000"><skipped type="pytest.skip" message="no network">/t/test_a.py:9: no network</skipped></testcase></testsuite></testsuites>"#;

    const GOTESTSUM: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
<testsuites tests="2" failures="1" errors="0" time="0.502">
	<testsuite tests="2" failures="1" time="0.500000" name="example.org/app" timestamp="2026-12-17T19:10:14Z">
		<properties>
			<property name="go.version" value="go1.19 linux/amd64"></property>
		</properties>
		<testcase classname="example.org/app" name="TestPort/&#34;http&#34;" time="0.500000">
			<failure message="Failed" type="">=== RUN   TestPort&#xA;    app_test.go:9: it&#39;s &#34;80&#34;, want &lt;81&gt;&#xA;--- FAIL: TestPort (0.50s)&#xA;</failure>
		</testcase>
		<testcase classname="example.org/app" name="TestGood" time="0.000000"></testcase>
	</testsuite>
</testsuites>"#;

    const GINKGO: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
  <testsuites tests="3" disabled="1" errors="1" failures="0" time="1.25">
      <testsuite name="App" package="/src/app" tests="3" disabled="1" skipped="0" errors="1" failures="0" time="1.25" timestamp="2026-12-17T19:10:14">
          <properties><property name="SuiteSucceeded" value="false"></property></properties>
          <testcase name="[It] answers &#34;yes&#34;" classname="App" status="panicked" time="1.2">
              <error message="runtime error: index out of range&#xA;goroutine 9" type="panicked">[PANICKED] Test Panicked</error>
              <system-err>&gt; Enter [It] answers&#xA;</system-err>
          </testcase>
          <testcase name="[It] waits" classname="App" status="pending" time="0"><skipped message="pending"></skipped></testcase>
          <testcase name="[It] ends" classname="App" status="passed" time="0.05"><system-err>a &lt;failure/&gt;</system-err></testcase>
      </testsuite>
  </testsuites>"#;

    fn cases_of(report: &str) -> Vec<(String, PhaseOutcome, u64, String)> {
        let short = |case: Case| (case.name, case.outcome, support::text::millis(case.elapsed), case.message);
        read(report).unwrap().into_iter().map(short).collect()
    }

    fn case(name: &str, outcome: PhaseOutcome, ms: u64, message: &str) -> (String, PhaseOutcome, u64, String) {
        (name.to_owned(), outcome, ms, message.to_owned())
    }

    #[test]
    fn the_reports_of_pytest_gotestsum_and_ginkgo_are_read() {
        use PhaseOutcome::{Failed, Ok, Skipped};
        let pytest = [
            case("test_a test_good", Ok, 1, ""),
            case("test_a test_bad[\"x\"]", Failed, 250, "AssertionError: two lines\nassert 1 == 2"),
            case("test_a test_left", Skipped, 0, "no network"),
        ];
        assert_eq!(cases_of(PYTEST), pytest);
        let output = "=== RUN   TestPort\n    app_test.go:9: it's \"80\", want <81>\n--- FAIL: TestPort (0.50s)";
        let gotestsum = [
            case("example.org/app TestPort/\"http\"", Failed, 500, output),
            case("example.org/app TestGood", Ok, 0, ""),
        ];
        assert_eq!(cases_of(GOTESTSUM), gotestsum);
        let ginkgo = [
            case("App [It] answers \"yes\"", Failed, 1_200, "runtime error: index out of range\ngoroutine 9"),
            case("App [It] waits", Skipped, 0, "pending"),
            case("App [It] ends", Ok, 50, ""),
        ];
        assert_eq!(cases_of(GINKGO), ginkgo);
    }

    #[test]
    fn a_report_of_windows_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = Utf8Path::from_path(file.path()).unwrap();
        for report in [PYTEST, GOTESTSUM, GINKGO] {
            std::fs::write(path, format!("\u{feff}{}", report.replace('\n', "\r\n"))).unwrap();
            assert_eq!(cases(path, SystemTime::UNIX_EPOCH, "program").unwrap(), read(report).unwrap());
        }
    }

    #[test]
    fn invalid_utf8_becomes_a_replacement_character() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = Utf8Path::from_path(file.path()).unwrap();
        std::fs::write(path, b"<testsuite><testcase name='caf\xe9'/><testcase name='b'/></testsuite>").unwrap();
        let names = cases(path, SystemTime::UNIX_EPOCH, "program").unwrap().into_iter().map(|case| case.name);
        assert_eq!(names.collect::<Vec<_>>(), ["caf\u{fffd}", "b"]);
    }

    #[test]
    fn unknown_constructs_are_tolerated() {
        let report = "<testsuite><testsuite name='inner'><testcase name='a &unknown; b' time='1,234.5'><skipped/>\
            <error>x &unknown; &amp; y & z<![CDATA[ <b>]]></error><failure message='later'/></testcase></testsuite>\
            <testcase name='again' time='soon'><rerunFailure message='once'/></testcase></testsuite>";
        let expected = [
            case("a &unknown; b", PhaseOutcome::Failed, 1_234_500, "x &unknown; & y & z <b>"),
            case("again", PhaseOutcome::Ok, 0, ""),
        ];
        assert_eq!(cases_of(report), expected);
    }

    #[test]
    fn malformed_reports_are_rejected() {
        for (text, expected) in [
            ("", "the file is empty"),
            ("<html><testsuite/></html>", "expected <testsuites> or <testsuite>, found <html>"),
            ("<testsuites><testsuite><testcase name='a'>", "unexpected end of file"),
        ] {
            assert_eq!(read(text).unwrap_err(), expected);
        }
        assert!(read("<testsuites></testsuite>").is_err());
    }
}
