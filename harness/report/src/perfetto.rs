//! The run as a trace that opens in Perfetto and in `chrome://tracing`: the Trace Event Format, as JSON.

use serde_json::{Value, json};
use support::text::printable::printable_json;

use crate::run::ReportedRun;
use crate::timeline::Span;

/// Maximum number of threads per node. Overlapping phases get one each.
const LANES_MAX: usize = 100;

/// Renders runs as one trace, with a process per run and a thread for the lab and for each node.
#[must_use]
pub fn trace(runs: &[ReportedRun]) -> String {
    let first = runs.iter().filter_map(|run| run.timeline.zero).min();
    let mut events = Vec::new();
    for (run, pid) in runs.iter().zip(1_usize..) {
        // All runs share one time axis, so each is offset by its start time.
        let after = first.and_then(|first| Some(run.timeline.zero?.duration_since(first).as_millis()));
        let begun_ms = after.and_then(|ms| u64::try_from(ms).ok()).unwrap_or(0);
        events.push(json!({ "ph": "M", "pid": pid, "name": "process_name", "args": { "name": format!("{} {}", run.title(), run.id) } }));
        add_run_events(&mut events, run, pid, begun_ms);
    }
    printable_json(&json!({ "displayTimeUnit": "ms", "traceEvents": events }).to_string()).into_owned()
}

fn add_run_events(events: &mut Vec<Value>, run: &ReportedRun, pid: usize, begun_ms: u64) {
    let timeline = &run.timeline;
    let us = |ms: u64| (begun_ms + ms) * 1000;
    let mut rows: Vec<Option<&str>> = vec![None];
    let nodes = timeline.spans.iter().flat_map(Span::rows);
    for node in nodes.chain(timeline.marks.iter().map(|mark| mark.node.as_deref())) {
        if !rows.contains(&node) {
            rows.push(node);
        }
    }
    for (node, row) in rows.iter().zip(0_usize..) {
        let spans = timeline.row(*node);
        let lanes = timeline.lanes(&spans);
        let tid = |lane: usize| row * LANES_MAX + lane.min(LANES_MAX - 1) + 1;
        for lane in 0..=lanes.iter().copied().max().unwrap_or(0) {
            let name = node.unwrap_or("lab");
            events.push(
                json!({ "ph": "M", "pid": pid, "tid": tid(lane), "name": "thread_name", "args": { "name": name } }),
            );
            events.push(json!({ "ph": "M", "pid": pid, "tid": tid(lane), "name": "thread_sort_index", "args": { "sort_index": tid(lane) } }));
        }
        for (span, lane) in spans.iter().zip(&lanes) {
            let took_ms = span.to_ms.unwrap_or(timeline.end_ms).saturating_sub(span.from_ms);
            let outcome = if span.outcome.is_empty() { "did not end" } else { &span.outcome };
            events.push(json!({
                "ph": "X", "pid": pid, "tid": tid(*lane), "cat": "phase", "name": span.phase, "ts": us(span.from_ms), "dur": took_ms * 1000,
                "args": { "outcome": outcome, "note": span.note, "waited for": span.waits_for },
            }));
        }
        for mark in timeline.marks.iter().filter(|mark| mark.node.as_deref() == *node) {
            events.push(json!({
                "ph": "i", "s": "t", "pid": pid, "tid": tid(0), "cat": "mark", "name": mark.kind.name(), "ts": us(mark.at_ms), "args": { "text": mark.text },
            }));
        }
    }
    let items = timeline.items();
    let lanes = timeline.item_lanes(&items.iter().collect::<Vec<_>>());
    let tid = |lane: usize| rows.len() * LANES_MAX + lane.min(LANES_MAX - 1) + 1;
    for lane in 0..lanes.iter().max().map_or(0, |last| last + 1) {
        let args = json!({ "name": "faults and outages" });
        events.push(json!({ "ph": "M", "pid": pid, "tid": tid(lane), "name": "thread_name", "args": args }));
    }
    for (item, lane) in items.iter().zip(lanes) {
        events.push(json!({
            "ph": "X", "pid": pid, "tid": tid(lane), "cat": item.kind.name(), "name": item.title, "ts": us(item.from_ms), "dur": item.length_ms * 1000,
            "args": { "nodes": item.nodes, "note": item.details.join("; ") },
        }));
    }
    for (node, shares) in &timeline.cpu {
        for share in shares {
            let args = json!({ "ran": share.ran, "waited": share.waited });
            events.push(json!({ "ph": "C", "pid": pid, "name": format!("CPUs of {node}"), "ts": us(share.from_ms), "args": args }));
        }
    }
    for (at_ms, percent) in &timeline.pressure {
        events.push(json!({ "ph": "C", "pid": pid, "name": "CPU pressure of the host", "ts": us(*at_ms), "args": { "percent": percent } }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{HOSTILE, Record};
    use crate::timeline::{Mark, MarkKind, Share};

    fn run(minute: u32, line: &str) -> ReportedRun {
        let mut run = Record::failed(minute, "product", line).run();
        let timeline = &mut run.timeline;
        timeline.zero = Some(run.started);
        timeline.end_ms = 5000;
        let node = Some("server-1".to_owned());
        let span = |phase: &str, from_ms, to_ms| Span {
            phase: phase.to_owned(),
            node: node.clone(),
            from_ms,
            to_ms,
            ..Span::default()
        };
        timeline.spans = vec![span("boot", 1000, Some(3000)), span("network", 2000, None)];
        timeline.marks = vec![Mark { kind: MarkKind::Fatal, node: node.clone(), at_ms: 4000, text: line.to_owned() }];
        timeline.cpu.insert("server-1".to_owned(), vec![Share { from_ms: 1000, to_ms: 2000, ran: 0.5, waited: 0.25 }]);
        run
    }

    #[test]
    fn phases_that_overlap_are_on_threads_of_their_own() {
        let text = trace(&[run(1, "panic")]);
        insta::assert_snapshot!(text.replace("},{", "},\n{"));
    }

    #[test]
    fn runs_keep_their_time_offsets_and_events_are_well_formed() {
        let trace: Value = serde_json::from_str(&trace(&[run(3, "x"), run(1, HOSTILE)])).unwrap();
        let events = trace["traceEvents"].as_array().unwrap();
        for event in events {
            let kind = event["ph"].as_str().unwrap();
            assert!(
                event["pid"].is_u64() && event["name"].is_string() && (kind == "M" || event["ts"].is_u64()),
                "{event}"
            );
            assert_eq!(event["dur"].is_u64(), kind == "X", "{event}");
        }
        let boots: Vec<_> = events.iter().filter(|event| event["name"] == "boot").map(|event| &event["ts"]).collect();
        assert_eq!(boots, [121_000_000, 1_000_000]);
    }
}
