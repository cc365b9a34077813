//! Draws the run's timeline: the phases of each node, and below them its VM's use of the host's CPUs, memory and disks.

use maud::{Markup, html};
use support::text::human_ms;

use super::faults;
use super::scale::{LANE, LEFT, Scale};
use super::svg::{LETTER, WIDTH, f, fitting, label, picture, px};
use crate::run::{Outcome, ReportedRun};
use crate::timeline::{Mark, MarkKind, Share, Span, Timeline, as_f64};

/// Height of a VM's CPU time.
const CPU: f64 = 40.0;
/// Height of a VM's memory, and of its disks.
const TRACK: f64 = 20.0;
/// Maximum number of rows drawn.
const ROWS_MAX: usize = 80;

/// Draws the timeline; empty if the run has neither phases nor marks.
pub(super) fn draw(run: &ReportedRun) -> Markup {
    let timeline = &run.timeline;
    if timeline.spans.is_empty() && timeline.marks.is_empty() {
        return html! {};
    }
    let mut rows: Vec<Option<&str>> = vec![None];
    let of_spans = timeline.spans.iter().flat_map(Span::rows);
    for node in of_spans.chain(timeline.marks.iter().map(|mark| mark.node.as_deref())).flatten() {
        if !rows.contains(&Some(node)) && rows.len() < ROWS_MAX {
            rows.push(Some(node));
        }
    }
    let (faults, mut y) = faults::rows(timeline, whole_run(timeline), 24.0);
    let mut drawn = vec![faults];
    for node in rows {
        let (row, height) = row(run, node, y);
        drawn.push(row);
        y += height;
    }
    let inside = html! {
        (whole_run(timeline).axis(y))
        @for row in drawn { (row) }
    };
    html! {
        (picture(y + 4.0, "Each node's phases and its VM's CPU, memory and disk usage; see the phase table for durations", &inside))
        p .soft {
            "↻ unit restart, ✗ fatal sign, ! machine event or signal. For each node, the filled area is the VM's CPU usage and the dashed line adds the time "
            "it waited for a host CPU; its memory usage and disk throughput are below. For the lab, the dashed line is the share of time in which a task on the host waited for a CPU."
        }
    }
}

const fn whole_run(timeline: &Timeline) -> Scale {
    Scale { from_ms: 0, to_ms: timeline.end_ms }
}

fn x(timeline: &Timeline, ms: u64) -> f64 {
    whole_run(timeline).x(ms)
}

/// Draws the row of a node or of the lab. Also returns its height.
fn row(run: &ReportedRun, node: Option<&str>, top: f64) -> (Markup, f64) {
    let timeline = &run.timeline;
    let spans = timeline.row(node);
    let marks: Vec<&Mark> = timeline.marks.iter().filter(|mark| mark.node.as_deref() == node).collect();
    let signs = if marks.is_empty() { 0.0 } else { 16.0 };
    let lanes = timeline.lanes(&spans);
    let lane_count = lanes.iter().max().map_or(0, |lane| lane + 1);
    let shares = node.and_then(|node| timeline.cpu.get(node)).filter(|shares| !shares.is_empty());
    let lanes_top = top + 4.0 + signs;
    let cpu_top = lanes_top + f(lane_count) * LANE + 2.0;
    let has_pressure = node.is_none() && !timeline.pressure.is_empty();
    let tracks_top = cpu_top + if shares.is_some() || has_pressure { CPU + 6.0 } else { 2.0 };
    let tracks = tracks(run, node);
    let height = tracks_top - top + f(tracks.len()) * (TRACK + 4.0);
    let drawn = html! {
        line .axis x1="0" x2=(px(WIDTH)) y1=(px(top)) y2=(px(top)) {}
        (label(4.0, lanes_top + 14.0, "name", &fitting(node.unwrap_or("lab"), LEFT - 8.0).unwrap_or_default()))
        @for (span, lane) in spans.iter().zip(&lanes) { (phase(run, span, lanes_top + f(*lane) * LANE)) }
        @for mark in marks {
            text .sign x=(px(x(timeline, mark.at_ms) - 5.0)) y=(px(top + 15.0)) {
                (sign(mark.kind)) title { (human_ms(mark.at_ms)) ": " (mark.text) }
            }
        }
        @if has_pressure { (pressure(timeline, cpu_top)) }
        @if let Some(shares) = shares { (cpu(run, node, shares, cpu_top)) }
        @for (one, n) in tracks.iter().zip(0..) {
            (track(timeline, one, tracks_top + f(n) * (TRACK + 4.0)))
        }
    };
    (drawn, height)
}

const fn sign(kind: MarkKind) -> &'static str {
    match kind {
        MarkKind::Restart => "↻",
        MarkKind::Fatal => "✗",
        MarkKind::Machine | MarkKind::Interrupted => "!",
    }
}

fn phase(run: &ReportedRun, span: &Span, y: f64) -> Markup {
    let timeline = &run.timeline;
    let to_ms = span.to_ms.unwrap_or(timeline.end_ms);
    let from = x(timeline, span.from_ms);
    let to = x(timeline, to_ms);
    let is_good = match span.outcome.as_str() {
        "ok" | "skipped" => true,
        "interrupted" => run.is_harmless_interruption(&span.phase),
        // The end may be in the middle of a long event file, which is not read.
        "" => run.outcome == Outcome::Passed,
        _ => false,
    };
    let name = if is_good { span.phase.clone() } else { format!("✗ {}", span.phase) };
    let outcome = if span.outcome.is_empty() { "did not end" } else { &span.outcome };
    html! {
        rect class=(if is_good { "span" } else { "span bad" }) x=(px(from)) y=(px(y)) width=(px((to - from).max(2.0))) height=(px(LANE - 4.0)) rx="2" {
            title { (span.phase) " " (outcome) " after " (human_ms(to_ms - span.from_ms)) ": " (span.note) " (waited for " (span.waits_for) ")" }
        }
        @if let Some(name) = fitting(&name, to - from - LETTER) { (label(from + 4.0, y + 12.0, "", &name)) }
    }
}

/// Draws the host's CPU pressure: the share of time in which some task waited for a CPU.
fn pressure(timeline: &Timeline, top: f64) -> Markup {
    let point =
        |(ms, percent): &(u64, f64)| format!("{:.1},{:.1} ", x(timeline, *ms), top + CPU * (1.0 - percent / 100.0));
    html! {
        (label(4.0, top + 14.0, "soft", "CPU pressure,"))
        (label(4.0, top + 28.0, "soft", "max 100 %"))
        polyline .waited points=(timeline.pressure.iter().map(point).collect::<String>()) {}
    }
}

/// One metric of a VM over time.
struct Track<'a> {
    name: String,
    points: &'a [(u64, f64)],
    /// The value that the full height stands for.
    full_scale: f64,
}

/// The available memory and disk metrics of a VM.
fn tracks<'a>(run: &'a ReportedRun, node: Option<&str>) -> Vec<Track<'a>> {
    let Some(node) = node else { return Vec::new() };
    let highest = |points: &[(u64, f64)], least| points.iter().map(|(_, value)| *value).fold(least, f64::max);
    let mut tracks = Vec::new();
    if let Some(points) = run.timeline.memory_mib.get(node) {
        let given = run.plan.nodes.iter().find(|planned| planned.name == node).map_or(0, |node| node.memory_mib);
        let full_scale = highest(points, as_f64(given.into()).max(1.0));
        tracks.push(Track { name: format!("RAM, max {:.1} GiB", full_scale / 1024.0), points, full_scale });
    }
    if let Some(points) = run.timeline.disk_mib_s.get(node) {
        let full_scale = highest(points, 1.0);
        tracks.push(Track { name: format!("disk, max {full_scale:.0} MiB/s"), points, full_scale });
    }
    tracks
}

fn track(timeline: &Timeline, Track { name, points, full_scale }: &Track<'_>, top: f64) -> Markup {
    let ([(from, _), ..], [.., (to, _)]) = (*points, *points) else { return html! {} };
    let point =
        |(ms, value): &(u64, f64)| format!("{:.1},{:.1} ", x(timeline, *ms), top + TRACK * (1.0 - value / full_scale));
    let base = format!("{:.1},{:.1} {:.1},{:.1}", x(timeline, *to), top + TRACK, x(timeline, *from), top + TRACK);
    html! {
        (label(4.0, top + 14.0, "soft", name))
        polygon .ran points=(points.iter().map(point).collect::<String>() + &base) {}
    }
}

/// Draws the CPU time that a VM used, and the time it waited for a CPU.
fn cpu(run: &ReportedRun, node: Option<&str>, shares: &[Share], top: f64) -> Markup {
    let vcpus = run.plan.nodes.iter().find(|planned| Some(planned.name.as_str()) == node).map_or(0, |node| node.vcpus);
    let full_scale = shares.iter().map(|share| share.ran + share.waited).fold(f64::from(vcpus).max(1.0), f64::max);
    let y = |cpus: f64| top + CPU * (1.0 - cpus / full_scale);
    let steps = |cpus: fn(&Share) -> f64| {
        let points = shares.iter().flat_map(|share| [(share.from_ms, cpus(share)), (share.to_ms, cpus(share))]);
        points.map(|(ms, cpus)| format!("{:.1},{:.1} ", x(&run.timeline, ms), y(cpus))).collect::<String>()
    };
    let from = shares[0].from_ms;
    let to = shares[shares.len() - 1].to_ms;
    let base = format!("{:.1},{:.1} {:.1},{:.1}", x(&run.timeline, to), y(0.0), x(&run.timeline, from), y(0.0));
    html! {
        (label(4.0, top + 22.0, "soft", &format!("CPU, max {full_scale:.1}")))
        polygon .ran points=(steps(|share| share.ran) + &base) {}
        polyline .waited points=(steps(|share| share.ran + share.waited)) {}
    }
}
