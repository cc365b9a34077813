//! Runs as OpenTelemetry traces, in the JSON encoding of OTLP/HTTP.
//!
//! Ids are derived from the run's id, so sending a run again produces the same trace.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use support::text::printable::printable_json;

use crate::faults::Item;
use crate::run::{Outcome, ReportedRun};
use crate::timeline::Span;

/// Maximum number of events per span; OpenTelemetry's default.
const EVENTS_MAX: usize = 128;

/// Values of OTLP's enumerations.
const KIND_INTERNAL: u8 = 1;
const STATUS_UNSET: u8 = 0;
const STATUS_OK: u8 = 1;
const STATUS_ERROR: u8 = 2;

/// The service and parent span that traces belong to, from OpenTelemetry's environment variables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TraceContext {
    /// Attributes of the service.
    resource: BTreeMap<String, String>,
    parent: Option<Parent>,
}

/// The span that a run is part of.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Parent {
    trace: String,
    span: String,
    is_sampled: bool,
}

/// An environment variable has an invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{variable} must be {expected}")]
pub struct VariableError {
    pub variable: &'static str,
    pub expected: &'static str,
}

/// Parses `name=value,name=value` with percent-encoded special characters: the format of `OTEL_RESOURCE_ATTRIBUTES`.
pub fn pairs(variable: &'static str, text: &str) -> Result<Vec<(String, String)>, VariableError> {
    let pair = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        let decode = |text: &str| percent_decode_str(text.trim()).decode_utf8().ok().map(String::from);
        Some((decode(name).filter(|name| !name.is_empty())?, decode(value)?))
    };
    let pairs = text.split(',').filter(|part| !part.trim().is_empty()).map(pair).collect::<Option<_>>();
    pairs.ok_or(VariableError { variable, expected: "a list such as name=value,name=value" })
}

impl TraceContext {
    /// Reads `OTEL_SERVICE_NAME`, `OTEL_RESOURCE_ATTRIBUTES` and `TRACEPARENT` (or GitLab's `CI_TRACEPARENT`). Also
    /// returns an error for each invalid variable. Those are ignored entirely, as OpenTelemetry and the W3C specify.
    pub fn find(variable: impl Fn(&str) -> Option<String>) -> (Self, Vec<VariableError>) {
        let get = |name| variable(name).filter(|value| !value.trim().is_empty());
        let mut ignored = Vec::new();
        let mut resource = BTreeMap::from([("service.name".to_owned(), "harness".to_owned())]);
        if let Some(text) = get("OTEL_RESOURCE_ATTRIBUTES") {
            match pairs("OTEL_RESOURCE_ATTRIBUTES", &text) {
                Ok(pairs) => resource.extend(pairs),
                Err(error) => ignored.push(error),
            }
        }
        resource.extend(get("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name)));
        let parents = ["TRACEPARENT", "CI_TRACEPARENT"].into_iter().filter_map(|name| Some((name, get(name)?)));
        let parent = parents
            .map(|(name, text)| Parent::parse(name, text.trim()))
            .find_map(|parent| parent.map_err(|error| ignored.push(error)).ok());
        (Self { resource, parent }, ignored)
    }

    /// Whether the trace is sampled. The parent span decides; without a parent, it is.
    #[must_use]
    pub fn is_sampled(&self) -> bool {
        self.parent.as_ref().is_none_or(|parent| parent.is_sampled)
    }
}

impl Parent {
    /// Parses W3C's `version-trace-span-flags`; a later version may have more fields after these.
    fn parse(variable: &'static str, text: &str) -> Result<Self, VariableError> {
        let parse = || {
            let mut parts = text.split('-');
            let mut next = |length: usize| {
                let is_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
                parts.next().filter(|part| part.len() == length && part.bytes().all(is_hex))
            };
            let (version, trace, span, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
            let is_id = |id: &str| id.bytes().any(|byte| byte != b'0');
            let is_valid = version != "ff" && (version != "00" || parts.next().is_none());
            let is_sampled = u8::from_str_radix(flags, 16).ok()? & 1 == 1;
            let parent = Self { trace: trace.to_owned(), span: span.to_owned(), is_sampled };
            (is_valid && is_id(trace) && is_id(span)).then_some(parent)
        };
        let expected = "a W3C trace context such as 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        parse().ok_or(VariableError { variable, expected })
    }
}

/// The runs as traces: the body of a request to `/v1/traces`.
#[must_use]
pub fn otlp(runs: &[ReportedRun], context: &TraceContext) -> String {
    let resources: Vec<Value> = runs.iter().map(|run| resource(run, context)).collect();
    printable_json(&json!({ "resourceSpans": resources }).to_string()).into_owned() + "\n"
}

fn resource(run: &ReportedRun, context: &TraceContext) -> Value {
    let host = &run.origin.runner.name;
    let mut values = BTreeMap::from([("service.version", run.harness_version.as_str()), ("host.name", host)]);
    values.extend(context.resource.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    let attributes: Vec<Value> = values.into_iter().filter_map(|(name, value)| attribute(name, value)).collect();
    let trace = context.parent.as_ref().map_or_else(|| id(run, "trace", 16), |parent| parent.trace.clone());
    let root_span = root_span(run, &trace, context.parent.as_ref());
    let phases = run.timeline.spans.iter().enumerate().map(|(at, span)| phase(run, &trace, at, span));
    let items = run.timeline.items();
    let faults = items.iter().enumerate().map(|(at, item)| fault(run, &trace, at, item));
    json!({
        "resource": { "attributes": attributes },
        "scopeSpans": [{
            "scope": { "name": "harness", "version": run.harness_version },
            "spans": std::iter::once(root_span).chain(phases).chain(faults).collect::<Vec<_>>(),
        }],
    })
}

/// The root span of a run.
fn root_span(run: &ReportedRun, trace: &str, parent: Option<&Parent>) -> Value {
    let (verdict, timeline) = (&run.verdict, &run.timeline);
    let (status, code) = match run.outcome {
        Outcome::Passed => ("success", STATUS_OK),
        Outcome::Failed => ("failure", STATUS_ERROR),
        Outcome::Interrupted => ("aborted", STATUS_UNSET),
        Outcome::Unfinished => ("in_progress", STATUS_UNSET),
    };
    let (sources, ci) = (run.origin.sources.as_ref(), run.origin.ci.as_ref());
    let is_failure = run.outcome == Outcome::Failed;
    // Use the names of OpenTelemetry's semantic conventions where they exist.
    let texts = [
        ("test.suite.name", Some(run.name.as_str())),
        ("test.suite.run.status", Some(status)),
        ("vcs.ref.head.revision", sources.map(|sources| sources.commit.as_str())),
        ("vcs.ref.head.name", sources.and_then(|sources| sources.branch.as_deref())),
        ("cicd.pipeline.run.id", ci.map(|ci| ci.run.as_str())),
        ("cicd.pipeline.run.url.full", ci.and_then(|ci| ci.url.as_deref())),
        ("harness.run", Some(run.id.as_str())),
        ("harness.k3s", Some(run.k3s.as_str())),
        ("harness.blame", is_failure.then(|| run.blamed())),
        ("harness.failure_mode", run.known_cause()),
        ("harness.campaign", run.attempt_of_campaign().map(|attempt| attempt.campaign.as_str())),
    ];
    let mut attributes: Vec<Value> = texts.into_iter().filter_map(|(name, value)| attribute(name, value?)).collect();
    let attempt = run.attempt_of_campaign().map(|attempt| attempt.number.to_string());
    attributes.extend(attempt.map(|number| json!({ "key": "harness.attempt", "value": { "intValue": number } })));
    // Only the last events are kept, since what ended the run is among them.
    let left_out = timeline.marks.len().saturating_sub(EVENTS_MAX);
    let event = |mark: &crate::timeline::Mark| {
        let details =
            [attribute("harness.node", mark.node.as_deref().unwrap_or_default()), attribute("message", &mark.text)];
        let details: Vec<Value> = details.into_iter().flatten().collect();
        json!({ "timeUnixNano": nanos(run, mark.at_ms), "name": mark.kind.name(), "attributes": details })
    };
    let events: Vec<Value> = timeline.marks[left_out..].iter().map(event).collect();
    json!({
        "traceId": trace,
        "spanId": id(run, "run", 8),
        "parentSpanId": parent.map_or("", |parent| &parent.span),
        "name": format!("harness run {}", run.name),
        "kind": KIND_INTERNAL,
        "startTimeUnixNano": nanos(run, 0),
        "endTimeUnixNano": nanos(run, timeline.end_ms.max(verdict.elapsed_ms)),
        "attributes": attributes,
        "events": events,
        "droppedEventsCount": left_out,
        "status": { "code": code, "message": if is_failure { run.why() } else { String::new() } },
    })
}

/// The span of a phase, or of a node's part of it.
fn phase(run: &ReportedRun, trace: &str, at: usize, span: &Span) -> Value {
    let outcome = if span.outcome.is_empty() { "did not end" } else { &span.outcome };
    let is_failure = span.outcome == "failed";
    let texts = [
        ("harness.phase", span.phase.as_str()),
        ("harness.node", span.node.as_deref().unwrap_or_default()),
        ("harness.outcome", outcome),
        ("harness.waited_for", &span.waits_for),
        ("harness.note", &span.note),
    ];
    let node = span.node.as_ref().map_or_else(String::new, |node| format!(" {node}"));
    json!({
        "traceId": trace,
        "spanId": id(run, &format!("phase {at}"), 8),
        "parentSpanId": id(run, "run", 8),
        "name": format!("{}{node}", span.phase),
        "kind": KIND_INTERNAL,
        "startTimeUnixNano": nanos(run, span.from_ms),
        "endTimeUnixNano": nanos(run, span.to_ms.unwrap_or(run.timeline.end_ms).max(span.from_ms)),
        "attributes": texts.into_iter().filter_map(|(name, value)| attribute(name, value)).collect::<Vec<_>>(),
        "status": {
            "code": if is_failure { STATUS_ERROR } else { STATUS_UNSET },
            "message": if is_failure { span.note.as_str() } else { "" },
        },
    })
}

/// The span of a fault, a probe or an outage.
fn fault(run: &ReportedRun, trace: &str, at: usize, item: &Item) -> Value {
    let note = item.details.join("; ");
    let texts = [("harness.kind", item.kind.name()), ("harness.node", &item.nodes), ("harness.note", &note)];
    json!({
        "traceId": trace,
        "spanId": id(run, &format!("fault {at}"), 8),
        "parentSpanId": id(run, "run", 8),
        "name": item.title,
        "kind": KIND_INTERNAL,
        "startTimeUnixNano": nanos(run, item.from_ms),
        "endTimeUnixNano": nanos(run, item.from_ms + item.length_ms),
        "attributes": texts.into_iter().filter_map(|(name, value)| attribute(name, value)).collect::<Vec<_>>(),
        "status": { "code": STATUS_UNSET, "message": "" },
    })
}

/// A string attribute; `None` if the value is empty.
fn attribute(name: &str, value: &str) -> Option<Value> {
    (!value.is_empty()).then(|| json!({ "key": name, "value": { "stringValue": value } }))
}

/// A deterministic id of `bytes` bytes for a part of a run.
fn id(run: &ReportedRun, part: &str, bytes: usize) -> String {
    support::text::hex(&Sha256::digest(format!("{}\n{part}", run.id))[..bytes])
}

/// Nanoseconds since 1970, as a string, which OTLP's JSON encoding requires.
fn nanos(run: &ReportedRun, after_ms: u64) -> String {
    let zero: Timestamp = run.timeline.zero.unwrap_or(run.started);
    let after = SignedDuration::from_millis(i64::try_from(after_ms).unwrap_or(i64::MAX));
    zero.checked_add(after).unwrap_or(Timestamp::MAX).as_nanosecond().max(0).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{HOSTILE, Record};
    use crate::timeline::{Mark, MarkKind};

    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn find(variables: &[(&str, &str)]) -> (TraceContext, Vec<String>) {
        let value = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.to_string());
        let (context, ignored) = TraceContext::find(value);
        (context, ignored.iter().map(ToString::to_string).collect())
    }

    /// Builds a context, asserting that all variables are valid.
    fn context(variables: &[(&str, &str)]) -> TraceContext {
        let (context, ignored) = find(variables);
        assert_eq!(ignored, [""; 0]);
        context
    }

    fn run(line: &str) -> ReportedRun {
        let mut run = Record::failed(1, "product", line).attempt(3, 0).run();
        let node = Some("server-1".to_owned());
        run.timeline.zero = Some(run.started);
        run.timeline.end_ms = 5000;
        let span = |phase: &str, outcome: &str, to_ms| Span {
            phase: phase.to_owned(),
            node: node.clone(),
            from_ms: 1000,
            to_ms,
            outcome: outcome.to_owned(),
            note: "took too long".to_owned(),
            ..Span::default()
        };
        run.timeline.spans =
            vec![span("boot", "ok", Some(2000)), span("join", "failed", Some(4000)), span("x", "", None)];
        run.timeline.marks = vec![Mark { kind: MarkKind::Fatal, node, at_ms: 3000, text: line.to_owned() }];
        run
    }

    #[test]
    fn a_run_is_a_trace_of_its_phases() {
        let text = otlp(&[run("panic")], &context(&[]));
        insta::assert_snapshot!(text.replace("},{", "},\n{"));
    }

    #[test]
    fn trace_context_comes_from_the_environment() {
        let context = context(&[
            ("TRACEPARENT", PARENT),
            ("OTEL_SERVICE_NAME", "k3s tests"),
            ("OTEL_RESOURCE_ATTRIBUTES", "service.name=other, team=edge%2Ccore ,host.name=h"),
        ]);
        let trace: Value = serde_json::from_str(&otlp(&[run(HOSTILE)], &context)).unwrap();
        let resource = &trace["resourceSpans"][0];
        let attributes = resource["resource"]["attributes"].as_array().unwrap();
        let attribute_texts: Vec<_> = attributes
            .iter()
            .map(|one| format!("{}={}", one["key"].as_str().unwrap(), one["value"]["stringValue"].as_str().unwrap()))
            .collect();
        assert_eq!(
            attribute_texts,
            ["host.name=h", "service.name=k3s tests", "service.version=0.1.0", "team=edge,core"]
        );
        let spans = resource["scopeSpans"][0]["spans"].as_array().unwrap();
        assert!(spans.iter().all(|span| span["traceId"] == "0af7651916cd43dd8448eb211c80319c"));
        assert_eq!(spans[0]["parentSpanId"], "b7ad6b7169203331");
        assert!(spans[1..].iter().all(|span| span["parentSpanId"] == spans[0]["spanId"]));
    }

    #[test]
    fn invalid_variables_are_ignored_and_reported() {
        assert!(context(&[("TRACEPARENT", PARENT)]).is_sampled());
        assert!(!context(&[("TRACEPARENT", &PARENT.replace("-01", "-00"))]).is_sampled());
        context(&[("TRACEPARENT", &PARENT.replace("00-0a", "01-0a").replace("-01", "-01-x"))]);
        let zero = "00-00000000000000000000000000000000-b7ad6b7169203331-01";
        for wrong in ["x", zero, &PARENT.to_uppercase(), &format!("{PARENT}-x"), &PARENT.replace("00-", "ff-")] {
            let (found, ignored) = find(&[("TRACEPARENT", wrong)]);
            assert_eq!(found, context(&[]), "{wrong}");
            assert!(
                ignored.len() == 1 && ignored[0].starts_with("TRACEPARENT must be a W3C trace context such as 00-"),
                "{wrong}: {ignored:?}"
            );
        }
        for wrong in ["team", "=x", "a=%ff", "good=1,team"] {
            let (found, ignored) = find(&[("OTEL_RESOURCE_ATTRIBUTES", wrong)]);
            assert_eq!(found, context(&[]), "{wrong}");
            assert_eq!(ignored, ["OTEL_RESOURCE_ATTRIBUTES must be a list such as name=value,name=value"], "{wrong}");
        }
    }

    #[test]
    fn gitlab_job_is_the_fallback_parent() {
        // The format from GitLab's page on predefined variables: the pipeline's id, and an id derived from the job's.
        let job = "00-000000000000000000000000a24630a5-d57d4350c5866fa0-01";
        let parent = |variables: &[(&str, &str)]| find(variables).0.parent.unwrap().span;
        assert_eq!(parent(&[("CI_TRACEPARENT", job)]), "d57d4350c5866fa0");
        assert_eq!(parent(&[("CI_TRACEPARENT", job), ("TRACEPARENT", PARENT)]), "b7ad6b7169203331");
        assert_eq!(parent(&[("CI_TRACEPARENT", job), ("TRACEPARENT", "x")]), "d57d4350c5866fa0");
    }

    #[test]
    fn only_the_last_events_are_kept() {
        let mut run = run("x");
        let mark = |at_ms| Mark { kind: MarkKind::Restart, node: None, at_ms, text: String::new() };
        run.timeline.marks = (0..1000).map(mark).collect();
        let trace: Value = serde_json::from_str(&otlp(&[run], &TraceContext::default())).unwrap();
        let root_span = &trace["resourceSpans"][0]["scopeSpans"][0]["spans"][0];
        assert_eq!(
            (root_span["events"].as_array().unwrap().len(), &root_span["droppedEventsCount"]),
            (EVENTS_MAX, &json!(872))
        );
    }

    #[test]
    fn failure_mode_is_omitted_if_a_step_is_the_cause() {
        let render = |record: Record| otlp(&[record.run()], &TraceContext::default());
        assert!(render(Record::failed(1, "product", "x")).contains("harness.failure_mode"));
        assert!(!render(Record::of_step(1)).contains("harness.failure_mode"));
    }
}
