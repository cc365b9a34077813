//! The charts of the history page. All share one time axis, and each also shows its data as a table, for accessibility.

use maud::{Markup, html};
use report::page::svg::{self, LETTER, WIDTH, f, fitting, label, px};
use support::stats::Tally;
use support::text::human_ms;
use verdict::Phase;

use crate::trends::axis::Axis;
use crate::trends::durations::Percentiles;
use crate::trends::outage::Outage;
use crate::trends::rate_changes::RateChange;
use crate::trends::{CONFIDENCE, number_format};

/// Where the time axis begins, to the right of the names.
const LEFT: f64 = 100.0;
const HEIGHT: f64 = 120.0;
/// Height of a phase's line.
const PHASE: f64 = 46.0;
/// Maximum number of layers in a stacked chart: one per available colour.
pub(super) const LAYERS_MAX: usize = 7;

/// The runs of a test in one part of the axis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    /// The runs that count for the test, and its own failures among them.
    pub(super) own: Tally,
    /// Runs that the environment or the harness ended.
    pub(super) others: u64,
}

/// A layer of a stack: one cause, over time.
pub(super) struct Layer {
    pub(super) name: String,
    /// Whether the environment or the harness is to blame.
    pub(super) is_external: bool,
    pub(super) amounts: Vec<u64>,
}

fn width(axis: &Axis) -> f64 {
    (WIDTH - LEFT - 10.0) / f(axis.count)
}

fn x(axis: &Axis, place: f64) -> f64 {
    LEFT + place * width(axis)
}

fn middle(axis: &Axis, part: usize) -> f64 {
    x(axis, f(part) + 0.5)
}

/// The date labels, as many as fit.
fn dates(axis: &Axis, y: f64) -> Markup {
    let step = (f(axis.name_of(0).chars().count() + 4) * LETTER / width(axis)).ceil().max(1.0);
    html! {
        @for part in (0..axis.count).step_by(step as usize) {
            line .axis x1=(px(x(axis, f(part)))) x2=(px(x(axis, f(part)))) y1="18" y2=(px(y - 12.0)) {}
            (label(x(axis, f(part)) + 2.0, y, "soft", &axis.name_of(part)))
        }
    }
}

/// A row of numbers below a chart, one for each part with a nonzero value.
fn figures_below(axis: &Axis, y: f64, name: &str, of: impl Fn(usize) -> u64) -> Markup {
    html! {
        (label(4.0, y, "soft", name))
        @for part in (0..axis.count).filter(|part| of(*part) > 0) {
            @if let Some(figure) = fitting(&of(part).to_string(), width(axis) + LETTER) { (label(middle(axis, part), y, "soft middle", &figure)) }
        }
    }
}

/// A chart. If it is wider than the screen, the latest part is visible first.
fn picture(height: f64, description: &str, inside: &Markup) -> Markup {
    html! { div .latest { (svg::picture(height, description, inside)) } }
}

/// A chart's data as a collapsed table, with a row for each part of the axis that has data.
fn table(axis: &Axis, what: &str, heads: &[String], row: impl Fn(usize) -> Option<Vec<String>>) -> Markup {
    html! {
        details {
            summary { (what) " as a table" }
            div .wide tabindex="0" role="group" aria-label=(what) {
                table {
                    thead { tr { th { "From" } @for head in heads { th { (head) } } } }
                    tbody {
                        @for (part, row) in (0..axis.count).filter_map(|part| Some((part, row(part)?))) {
                            tr { td .time { (axis.name_of(part)) } @for cell in row { td { (cell) } } }
                        }
                    }
                }
            }
        }
    }
}

/// The pass rate chart of a test: rates with their intervals, change points and outages.
pub(super) fn rate(axis: &Axis, parts: &[Part], changes: &[RateChange], outages: &[Outage]) -> Markup {
    let passes = |part: &Part| Tally { runs: part.own.runs, failures: part.own.runs - part.own.failures };
    let y = |rate: f64| 22.0 + HEIGHT * (1.0 - rate);
    let rates: Vec<(usize, f64)> =
        parts.iter().map(passes).map(Tally::rate).enumerate().filter_map(|(part, rate)| Some((part, rate?))).collect();
    let points: String =
        rates.iter().map(|(part, rate)| format!("{:.1},{:.1} ", middle(axis, *part), y(*rate))).collect();
    let tooltip = |part: usize| {
        let more = if parts[part].others > 0 {
            format!("; {} more failed because of the environment or the harness", parts[part].others)
        } else {
            String::new()
        };
        format!(
            "{}: {} passed, {}{more}",
            axis.name_of(part),
            number_format::of(passes(&parts[part])),
            number_format::rate(passes(&parts[part]))
        )
    };
    let bottom = y(0.0) + 18.0;
    let inside = html! {
        (dates(axis, bottom + 36.0))
        @for (share, name) in [(0.0, "0 %"), (0.5, "50 %"), (1.0, "100 %")] {
            line .axis x1=(px(LEFT)) x2=(px(WIDTH)) y1=(px(y(share))) y2=(px(y(share))) {}
            (label(4.0, y(share) + 4.0, "soft", name))
        }
        @for outage in outages { (band(axis, "outage", (outage.first, outage.last), "outage: these runs are excluded from all rates")) }
        @for (change, number) in changes.iter().zip(1..) {
            @let at = x(axis, axis.position_of(change.likely.at));
            (band(axis, "band", (change.after.at, change.until.at), &change.describe(true)))
            line .change x1=(px(at)) x2=(px(at)) y1="18" y2=(px(y(0.0))) {}
            (label(at, 13.0, "middle name", &format!("▼{number}")))
        }
        polyline .rate points=(points) {}
        @for (part, rate) in &rates {
            @let sure = passes(&parts[*part]).wilson(CONFIDENCE);
            line .sure x1=(px(middle(axis, *part))) x2=(px(middle(axis, *part))) y1=(px(y(sure.low))) y2=(px(y(sure.high))) {}
            circle .rate cx=(px(middle(axis, *part))) cy=(px(y(*rate))) r="4.5" { title { (tooltip(*part)) } }
        }
        (figures_below(axis, bottom, "runs", |part| parts[part].own.runs))
        (figures_below(axis, bottom + 16.0, "environment", |part| parts[part].others))
    };
    let heads = ["Passed", "Rate", "Environment or harness failures"].map(str::to_owned);
    html! {
        (picture(bottom + 42.0, "Pass rate over time; the table below has the figures", &inside))
        @for (change, number) in changes.iter().zip(1..) { p { "▼" (number) " " (change.describe(true)) } }
        (table(axis, "Pass rate", &heads, |part| {
            let Part { own, others } = parts[part];
            let passes = passes(&parts[part]);
            (own.runs + others > 0).then(|| vec![number_format::of(passes), number_format::rate(passes), others.to_string()])
        }))
    }
}

/// A coloured band over a stretch of time.
fn band(axis: &Axis, class: &str, (from, to): (jiff::Timestamp, jiff::Timestamp), tooltip: &str) -> Markup {
    let (from, to) = (x(axis, axis.position_of(from)), x(axis, axis.position_of(to)));
    html! {
        rect class=(class) x=(px(from)) y="18" width=(px((to - from).max(3.0))) height=(px(HEIGHT + 4.0)) { title { (tooltip) } }
    }
}

/// The letter that identifies a layer without relying on colour. A number could be mistaken for an amount.
fn letter(layer: usize) -> &'static str {
    ["A", "B", "C", "D", "E", "F", "G"].get(layer).copied().unwrap_or_default()
}

/// A chart with stacked bars, of at most [`LAYERS_MAX`] layers.
pub(super) fn stack(axis: &Axis, what: &str, layers: &[Layer], format_amount: fn(u64) -> String) -> Markup {
    let sum = |part: usize| layers.iter().map(|layer| layer.amounts[part]).sum::<u64>();
    let max_amount = (0..axis.count).map(sum).max().unwrap_or(0).max(1);
    let height = |amount: u64| HEIGHT * amount as f64 / max_amount as f64;
    let bar = (width(axis) - 4.0).min(60.0);
    let inside = html! {
        (dates(axis, HEIGHT + 38.0))
        (label(4.0, 26.0, "soft", &format_amount(max_amount)))
        @for part in 0..axis.count {
            @for (layer, number) in layers.iter().zip(0..).filter(|(layer, _)| layer.amounts[part] > 0) {
                @let amount = layer.amounts[part];
                @let below: u64 = layers[..number].iter().map(|layer| layer.amounts[part]).sum();
                @let (left, top) = (middle(axis, part) - bar / 2.0, 22.0 + HEIGHT - height(below + amount));
                @let class = format!("stack s{number}{}", if layer.is_external { " apart" } else { "" });
                rect class=(class) x=(px(left)) y=(px(top)) width=(px(bar)) height=(px(height(amount))) {
                    title { (axis.name_of(part)) ": " (format_amount(amount)) ", " (layer.name) }
                }
                @if height(amount) >= 13.0 && bar >= LETTER {
                    (label(middle(axis, part), top + height(amount) / 2.0 + 4.0, "middle", letter(number)))
                }
            }
        }
    };
    let heads: Vec<String> = layers.iter().map(|layer| layer.name.clone()).collect();
    html! {
        (picture(HEIGHT + 44.0, &format!("{what} over time; the table below has the figures"), &inside))
        ul .legend { @for (layer, number) in layers.iter().zip(0..) { li { b class=(format!("s{number}")) { (letter(number)) } (layer.name) } } }
        (table(axis, what, &heads, |part| {
            let cell = |layer: &Layer| if layer.amounts[part] > 0 { format_amount(layer.amounts[part]) } else { String::new() };
            (sum(part) > 0).then(|| layers.iter().map(cell).collect())
        }))
    }
}

/// The chart of how long phases took, with a line for each phase.
pub(super) fn phases(axis: &Axis, phases: &[(Phase, Vec<Option<Percentiles>>)]) -> Markup {
    let inside = html! {
        (dates(axis, 34.0 + PHASE * f(phases.len())))
        @for ((phase, parts), row) in phases.iter().zip(0..) { (phase_line(axis, *phase, parts, 20.0 + PHASE * f(row))) }
    };
    let heads: Vec<String> = phases.iter().map(|(phase, _)| phase.to_string()).collect();
    let cell = |took: Option<Percentiles>| {
        took.map_or_else(String::new, |took| format!("{}, p95: {}", human_ms(took.median_ms), human_ms(took.p95_ms)))
    };
    html! {
        (picture(40.0 + PHASE * f(phases.len()), "Phase durations over time; the table below has the figures", &inside))
        p .soft { "Passed runs only. Solid line: median. Dashed line: 95th percentile." }
        (table(axis, "Phase durations", &heads, |part| {
            let row: Vec<String> = phases.iter().map(|(_, parts)| cell(parts[part])).collect();
            row.iter().any(|cell| !cell.is_empty()).then_some(row)
        }))
    }
}

fn phase_line(axis: &Axis, phase: Phase, parts: &[Option<Percentiles>], top: f64) -> Markup {
    let durations: Vec<(usize, Percentiles)> =
        parts.iter().enumerate().filter_map(|(part, took)| Some((part, (*took)?))).collect();
    let p95_ms = durations.iter().map(|(_, took)| took.p95_ms).max().unwrap_or(0).max(1);
    let y = |ms: u64| top + 4.0 + (PHASE - 10.0) * (1.0 - ms as f64 / p95_ms as f64);
    let line = |of: fn(&Percentiles) -> u64| -> String {
        durations.iter().map(|(part, took)| format!("{:.1},{:.1} ", middle(axis, *part), y(of(took)))).collect()
    };
    html! {
        line .axis x1="0" x2=(px(WIDTH)) y1=(px(top + PHASE - 4.0)) y2=(px(top + PHASE - 4.0)) {}
        (label(4.0, top + 16.0, "name", phase.as_str()))
        (label(4.0, top + 31.0, "soft", &format!("max {}", human_ms(p95_ms))))
        polyline .waited points=(line(|took| took.p95_ms)) {}
        polyline .median points=(line(|took| took.median_ms)) {}
        @for (part, took) in &durations {
            circle .median cx=(px(middle(axis, *part))) cy=(px(y(took.median_ms))) r="3" {
                title { (axis.name_of(*part)) ": " (phase) " " (human_ms(took.median_ms)) ", p95: " (human_ms(took.p95_ms)) }
            }
        }
    }
}
