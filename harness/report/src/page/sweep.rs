//! Draws the outcomes of many runs as a strip along the range of their fault, and lists the windows.

use std::collections::BTreeMap;

use maud::{Markup, html};
use record::sweep::{Sample, Sweep, TIMING_NOTE, Window};

use super::scale::Scale;
use super::svg::{label, picture, px};
use crate::rerun_command::command;
use crate::run::ReportedRun;

/// How far a bar extends beyond its moments, so that a single moment has room for its label.
const MARGIN: f64 = 10.0;
/// Where the axis ends at the latest: a year. A longer range is from a damaged file, and could overflow.
const AXIS_MAX_MS: u64 = 366 * 24 * 3_600_000;

/// One section for each range of each test that has several runs with a moment.
pub(super) fn sections(runs: &[ReportedRun]) -> Markup {
    let mut tests: BTreeMap<_, Vec<Sample>> = BTreeMap::new();
    for run in runs {
        let test = (run.tested.name(&run.name), &run.tested.digest, &run.tested.k3s_sha256);
        tests.entry(test).or_default().extend(Sample::of(&run.verdict, &command(run)));
    }
    tests.retain(|_, samples| samples.len() > 1);

    html! {
        @for (test, samples) in &tests {
            @for sweep in Sweep::group(samples) { (section(&test.0, &sweep)) }
        }
    }
}

fn section(test: &str, sweep: &Sweep) -> Markup {
    let [from_ms, to_ms] = sweep.range_ms.map(|ms| ms.min(AXIS_MAX_MS));
    let scale = Scale { from_ms, to_ms };
    let strip = html! {
        (scale.axis(62.0))
        (label(4.0, 44.0, "name", "outcome"))
        @for (index, window) in sweep.windows.iter().enumerate() { (bar(window, index + 1, scale)) }
    };

    html! {
        h2 { (test) ": " (sweep.title()) }
        (picture(66.0, "Outcomes by the moment of the fault; the list below has the figures", &strip))
        ol {
            @for window in &sweep.windows {
                li {
                    span class=(Style::of(window).text) { (window.describe()) }
                    pre .command { (window.command) }
                }
            }
        }
        p .soft { "Each command repeats one run of its window; " (TIMING_NOTE) "." }
    }
}

/// The CSS classes and the sign for the outcome of a window.
struct Style {
    text: &'static str,
    bar: &'static str,
    sign: &'static str,
}

impl Style {
    fn of(window: &Window) -> Self {
        match window.cause {
            Some(_) => Self { text: "failed", bar: "span down", sign: "✗" },
            None if window.missed => Self { text: "soft", bar: "stack apart s0", sign: "·" },
            None => Self { text: "passed", bar: "stack s3", sign: "✓" },
        }
    }
}

fn bar(window: &Window, number: usize, scale: Scale) -> Markup {
    let left = scale.x(window.from_ms) - MARGIN;
    let right = scale.x(window.to_ms) + MARGIN;
    let middle = (left + right) / 2.0;
    let Style { bar: class, sign, .. } = Style::of(window);

    html! {
        rect class=(class) x=(px(left)) y="24" width=(px(right - left)) height="32" rx="2" { title { (window.describe()) } }
        (label(middle, 37.0, "middle", sign))
        (label(middle, 51.0, "middle", &number.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::Record;

    fn at(second: u32, record: Record) -> ReportedRun {
        let mut record = record.attempt(second, 0);
        record.header["attempt"]["position_ppm"] = json!(second * 125_000);
        let moment = json!({ "place": "<step>", "after_ms": second * 1000, "range_ms": [0, 8000] });
        record.verdict.as_mut().unwrap()["moments"] = json!([moment]);
        record.run()
    }

    #[test]
    fn each_window_has_a_bar_and_a_command() {
        let runs = [
            at(1, Record::passed(1)),
            at(3, Record::failed(2, "product", "x")),
            at(5, Record::failed(3, "environment", "x")),
        ];

        let page = sections(&runs).into_string();

        assert_eq!(page.matches("<rect").count(), 2);
        assert!(page.contains("smoke: the fault of &lt;step&gt;, after 0.00 s to 8.00 s"), "{page}");
        assert!(page.contains("3.00 s: 1 run failed: FM-1 quorum lost on server-1"), "{page}");
        assert!(page.contains("HARNESS_MOMENT=37.5% HARNESS_ATTEMPT=3 HARNESS_SEED=7 harness run smoke"), "{page}");
        assert_eq!(sections(&runs[..1]).into_string(), "");
    }
}
