//! Draws the earlier results of the same test as a strip of marks.

use maud::{Markup, html};

use crate::recent::{Recent, RecentRun};
use crate::run::Outcome;

pub(super) fn draw(recent: &Recent) -> Markup {
    html! {
        div .recent role="img" aria-label=(recent.summary) {
            @for (run, left) in recent.runs.iter().zip((0..recent.runs.len()).rev()) {
                span class=[class(run, left == 0)] title=(run_text(run, left == 0)) { (sign(run)) }
            }
        }
        p .soft { (recent.summary) }
        details {
            summary { "Recent runs" }
            p .soft {
                "✓ passed. A letter shows who is to blame for a failure: P product, C configuration, E environment, H harness. "
                "~ flaky: the same revision also passed. · interrupted or no verdict. The last, outlined mark is this run."
            }
            div .wide tabindex="0" role="group" aria-label="The latest runs of the same test" {
                table {
                    thead { tr { th { "Started" } th { "Result" } th { "Run" } } }
                    tbody {
                        @for run in recent.runs.iter().rev() {
                            tr { td .time { (run.started.strftime("%F %H:%M")) } td { (run.describe()) } td { (run.id) } }
                        }
                    }
                }
            }
        }
    }
}

fn run_text(run: &RecentRun, is_this: bool) -> String {
    let this = if is_this { "this run, " } else { "" };
    format!("{this}{}: {}", run.started.strftime("%-d %b %H:%M"), run.describe())
}

const fn class(run: &RecentRun, is_this: bool) -> Option<&'static str> {
    match (run.outcome, is_this) {
        (Outcome::Failed, true) => Some("bad this"),
        (Outcome::Failed, false) => Some("bad"),
        (_, true) => Some("this"),
        (_, false) => None,
    }
}

/// The run's mark. Failures get a letter for the blame, so that they do not rely on colour.
fn sign(run: &RecentRun) -> String {
    let flaky = if run.flaky { "~" } else { "" };
    match (run.outcome, run.blame.as_deref()) {
        (outcome @ (Outcome::Passed | Outcome::Interrupted | Outcome::Unfinished), _) => outcome.mark().to_string(),
        (Outcome::Failed, Some("product")) => format!("P{flaky}"),
        (Outcome::Failed, Some("configuration")) => format!("C{flaky}"),
        (Outcome::Failed, Some("environment")) => format!("E{flaky}"),
        (Outcome::Failed, Some("harness")) => format!("H{flaky}"),
        (Outcome::Failed, _) => format!("?{flaky}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Record;

    fn run(minute: u32, blame: Option<&str>, flaky: bool) -> RecentRun {
        RecentRun {
            id: format!("run-{minute}"),
            started: format!("2026-12-17T20:{minute:02}:00Z").parse().unwrap(),
            outcome: if blame.is_some() { Outcome::Failed } else { Outcome::Passed },
            blame: blame.map(str::to_owned),
            mode: blame.map(|_| "<FM-1>".to_owned()),
            step: None,
            flaky,
        }
    }

    #[test]
    fn a_strip_tells_who_was_to_blame_without_colours() {
        let runs = vec![run(1, None, false), run(2, Some("environment"), true), run(3, Some("product"), false)];
        let recent = Recent { summary: "the last 3 runs: …".to_owned(), runs };
        let strip = draw(&recent).into_string();
        insta::assert_snapshot!(&strip[..strip.find("</div>").unwrap()], @r#"<div class="recent" role="img" aria-label="the last 3 runs: …"><span title="17 Dec 20:01: passed">✓</span><span class="bad" title="17 Dec 20:02: failed because of the environment: &lt;FM-1&gt;, flaky">E~</span><span class="bad this" title="this run, 17 Dec 20:03: failed because of the product: &lt;FM-1&gt;">P</span>"#);
        assert!(
            strip.contains("<td>failed because of the environment: &lt;FM-1&gt;, flaky</td><td>run-2</td>"),
            "{strip}"
        );

        let mut reported = Record::passed(3).run();
        assert!(!crate::html(std::slice::from_ref(&reported)).contains("class=\"recent\""));
        reported.recent = Some(recent);
        let reported = [reported];
        assert!(crate::html(&reported).contains(&strip));
        assert!(crate::markdown(&reported, crate::SUMMARY_BYTES_MAX).contains("\nthe last 3 runs"));
    }
}
