//! Draws the faults of a run with the outages below them, and lists both with their receipts and errors.

use maud::{Markup, html};
use support::text::human_ms;

use super::scale::{LANE, LEFT, Scale};
use super::svg::{LETTER, WIDTH, f, fitting, label, picture, px};
use crate::faults::{Item, ItemKind};
use crate::timeline::Timeline;

/// Maximum number of rows in the picture, and in the table.
const ROWS_MAX: usize = 80;
const ITEMS_MAX: usize = 500;

/// The time of the faults and probes, enlarged, and their table. Empty if the run has none.
pub(super) fn section(timeline: &Timeline) -> Markup {
    let items = timeline.items();
    let (Some(first), Some(to_ms)) = (items.first(), items.iter().map(|item| item.from_ms + item.length_ms).max())
    else {
        return html! {};
    };
    let scale = Scale { from_ms: first.from_ms, to_ms };
    let (rows, bottom) = rows(timeline, scale, 24.0);
    html! {
        h3 { "Faults and outages" }
        (picture(bottom + 4.0, "Faults, and the outages that probes measured; the table below has the figures", &html! { (scale.axis(bottom)) (rows) }))
        p .soft { "The green line is the time in which a probe ran. An outage is exact to within its probe's resolution." }
        div .wide tabindex="0" role="group" aria-label="Receipts and outages" {
            table .faults {
                thead { tr { th .time { "Start" } th .time { "Length" } th { "What" } th { "Nodes" } th { "Details" } } }
                tbody {
                    @for item in items.iter().take(ITEMS_MAX) {
                        tr {
                            td .time { (human_ms(item.from_ms)) }
                            td .time { (human_ms(item.length_ms)) }
                            td { @if item.kind.is_warning() { strong { (item.title) } } @else { (item.title) } }
                            td { (item.nodes) }
                            td { @for detail in &item.details { div { (detail) } } }
                        }
                    }
                    @if items.len() > ITEMS_MAX { tr { td colspan="5" { "… " (items.len() - ITEMS_MAX) " more" } } }
                }
            }
        }
    }
}

/// Draws a row for the faults, and one for each node that ran a probe. Also returns where they end.
pub(super) fn rows(timeline: &Timeline, scale: Scale, mut top: f64) -> (Markup, f64) {
    let items = timeline.items();
    let mut rows: Vec<(String, Vec<&Item>)> = vec![("faults".to_owned(), Vec::new())];
    for item in &items {
        let name = if item.kind.is_fault() { "faults".to_owned() } else { format!("probe {}", item.nodes) };
        if let Some((_, row)) = rows.iter_mut().find(|(known, _)| *known == name) {
            row.push(item);
        } else if rows.len() < ROWS_MAX {
            rows.push((name, vec![item]));
        }
    }
    let mut drawn = Vec::new();
    for (name, row) in rows.into_iter().filter(|(_, row)| !row.is_empty()) {
        let (probes, bars): (Vec<&Item>, Vec<&Item>) = row.into_iter().partition(|item| item.kind == ItemKind::Probe);
        let lanes = timeline.item_lanes(&bars);
        drawn.push(html! {
            line .axis x1="0" x2=(px(WIDTH)) y1=(px(top)) y2=(px(top)) {}
            (label(4.0, top + 18.0, "name", &fitting(&name, LEFT - 8.0).unwrap_or_default()))
            @for probe in probes {
                @let (from, to, y) = (scale.x(probe.from_ms), scale.x(probe.from_ms + probe.length_ms), px(top + 12.0));
                line .rate x1=(px(from)) x2=(px(to)) y1=(y) y2=(y) { (tooltip(probe)) }
            }
            @for (item, lane) in bars.iter().zip(&lanes) { (bar(item, scale, top + 4.0 + f(*lane) * LANE)) }
        });
        top += f(lanes.iter().max().map_or(1, |lane| lane + 1)) * LANE + 6.0;
    }
    (html! { @for row in drawn { (row) } }, top)
}

fn bar(item: &Item, scale: Scale, y: f64) -> Markup {
    let (from, to) = (scale.x(item.from_ms), scale.x(item.from_ms + item.length_ms));
    let (class, name) = match item.kind {
        ItemKind::DoubtfulFault => ("span bad", format!("✗ {}", item.title)),
        ItemKind::Outage => ("span down", item.title.clone()),
        ItemKind::Unmeasured => ("span blind", item.title.clone()),
        ItemKind::Fault | ItemKind::Probe => ("span fault", item.title.clone()),
    };
    html! {
        rect class=(class) x=(px(from)) y=(px(y)) width=(px((to - from).max(2.0))) height=(px(LANE - 4.0)) rx="2" { (tooltip(item)) }
        @if let Some(name) = fitting(&name, to - from - LETTER) { (label(from + 4.0, y + 12.0, "", &name)) }
    }
}

fn tooltip(item: &Item) -> Markup {
    html! { title { (item.title) ": " (item.details.join("; ")) } }
}
