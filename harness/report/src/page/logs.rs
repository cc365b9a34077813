//! Renders logs in a page. They are split into parts, so that the browser only lays out the visible ones. Every line of
//! evidence is highlighted.

use maud::{Markup, html};
use record::stored_run::StoredEvidence;
use support::text::count_of;

use crate::run::{Log, ReportedRun};

/// Lines in a part.
const PART_LINES: usize = 400;
/// Lines of context before and after a line of evidence.
const AROUND_LINES: usize = 4;
/// How many characters of a line of evidence are compared with the log; the rest may have been cut off.
const COMPARED_CHARS: usize = 100;

/// The location of a line of evidence in the logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    /// Index of the log.
    pub(super) log: usize,
    /// The line, from 0.
    pub(super) line: usize,
}

/// Locates each line of evidence; `None` if its log is missing or that part of it was cut.
pub(super) fn places(run: &ReportedRun) -> Vec<Option<Place>> {
    run.verdict.found.evidence.iter().map(|evidence_line| place(run, evidence_line)).collect()
}

fn place(run: &ReportedRun, evidence_line: &StoredEvidence) -> Option<Place> {
    let text: String =
        evidence_line.text.lines().next()?.trim().chars().take_while(|c| *c != '…').take(COMPARED_CHARS).collect();
    let text = text.split("[redacted]").next().filter(|text| !text.is_empty())?;
    let origin = evidence_line.origin.strip_suffix(".log").unwrap_or(&evidence_line.origin);
    // Search the log that the evidence names first, since other logs may contain the same line.
    let rank = |log: &Log| (log.node != evidence_line.node, log.name.strip_suffix(".log") != Some(origin));
    let mut logs: Vec<usize> = (0..run.logs.len())
        .filter(|log| evidence_line.node.is_none() || run.logs[*log].node == evidence_line.node)
        .collect();
    logs.sort_by_key(|log| rank(&run.logs[*log]));
    logs.into_iter().find_map(|log| {
        let line = run.logs[log].text.lines().position(|line| line.contains(text))?;
        Some(Place { log, line })
    })
}

/// A line of evidence with its surrounding lines.
pub(super) fn context(run: &ReportedRun, place: Place) -> Markup {
    let from = place.line.saturating_sub(AROUND_LINES);
    let lines = run.logs[place.log].text.lines().skip(from).take(place.line - from + 1 + AROUND_LINES);
    html! {
        pre .context {
            "\n"
            @for (line, number) in lines.zip(from..) {
                @if number == place.line { b { (line) } } @else { (line) "\n" }
            }
        }
    }
}

/// The HTML id of a log line.
pub(super) fn anchor(run_number: usize, place: Place) -> String {
    format!("run{run_number}-log{}-line{}", place.log, place.line + 1)
}

/// All logs, with a search field.
pub(super) fn logs(run: &ReportedRun, run_number: usize, places: &[Option<Place>]) -> Markup {
    let mut nodes: Vec<&str> = run.logs.iter().filter_map(|log| log.node.as_deref()).collect();
    nodes.dedup();
    html! {
        div .finder {
            div .find hidden {
                label { "Search the logs" input type="search" autocomplete="off" spellcheck="false"; }
                label { "Node" select { option value="" { "all" } @for node in nodes { option { (node) } } } }
                output {}
            }
            div .hits tabindex="0" role="group" aria-label="Matching lines" {}
            @for (log, number) in run.logs.iter().zip(0..) {
                (render_log(log, run_number, places.iter().flatten().filter(|place| place.log == number).copied().collect()))
            }
        }
    }
}

fn render_log(log: &Log, run_number: usize, mut marked: Vec<Place>) -> Markup {
    marked.sort_unstable_by_key(|place| place.line);
    marked.dedup();
    let name = log.node.as_ref().map_or_else(|| log.name.clone(), |node| format!("{node} {}", log.name));
    let lines: Vec<&str> = log.text.lines().collect();
    html! {
        details data-log=(name) data-node=(log.node.as_deref().unwrap_or_default()) {
            summary {
                (name) ", " (count_of(lines.len(), "line"))
                @if log.cut_bytes > 0 { ", " (log.cut_bytes) " bytes omitted from the middle" }
            }
            div .lines tabindex="0" role="group" aria-label=(name) {
                @for (part, number) in lines.chunks(PART_LINES).zip(0..) {
                    @let first = number * PART_LINES;
                    // Browsers ignore the first line feed in a `pre`, so one is added.
                    pre data-first=(first + 1) { "\n" (render_part(part, first, run_number, &marked)) }
                }
            }
        }
    }
}

fn render_part(lines: &[&str], first: usize, run_number: usize, marked: &[Place]) -> Markup {
    let (mut plain, mut pieces) = (0, Vec::new());
    for place in marked.iter().filter(|place| (first..first + lines.len()).contains(&place.line)) {
        let at = place.line - first;
        pieces.push((&lines[plain..at], Some((lines[at], *place))));
        plain = at + 1;
    }
    pieces.push((&lines[plain..], None));
    html! {
        @for (before, mark) in pieces {
            @if !before.is_empty() { (before.join("\n")) "\n" }
            @if let Some((line, place)) = mark { mark id=(anchor(run_number, place)) { (line) } "\n" }
        }
    }
}
