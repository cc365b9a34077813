//! Renders runs as a self-contained HTML page. It works offline, loads nothing and runs only its own script.
//!
//! It uses maud rather than askama, so pictures and texts are plain functions of the run's types like everything else
//! here, and every value is escaped by default.

mod logs;
mod network;
mod recent;
pub mod svg;
mod time;

use base64::Engine as _;
use maud::{DOCTYPE, Markup, PreEscaped, html};
use record::read_back::StoredTest;
use sha2::{Digest as _, Sha256};
use support::text::human_ms;

use crate::printable::{defuse_ci_commands, one_line};
use crate::run::{Outcome, ReportedRun, summarize_tests};

const CSS: &str = include_str!("page.css");
const JS: &str = include_str!("page.js");

/// Maximum bytes of logs in a page. With more, it would be slow to open.
pub const PAGE_LOGS_BYTES_MAX: u64 = 10 << 20;

/// Maximum number of failed test cases listed per step.
const TESTS_SHOWN: usize = 200;

/// Renders runs as a page. Runs that did not pass come first and are expanded; passed runs are collapsed.
#[must_use]
pub fn html(runs: &[ReportedRun]) -> String {
    let mut failures_first: Vec<(&ReportedRun, usize)> = runs.iter().zip(0..).collect();
    failures_first.sort_by_key(|(run, _)| run.outcome == Outcome::Passed);
    let inside = html! {
        h1 { (heading(runs)) }
        @for (run, number) in failures_first {
            details .run open[runs.len() == 1 || run.outcome != Outcome::Passed] {
                summary { h2 class=(class(run)) { (headline(run)) } }
                (render_run(run, number))
            }
        }
        p .soft { "Made by harness " (env!("CARGO_PKG_VERSION")) " from the records of the run. What guests said is shown as they said it." }
    };
    document(&title(runs), Some(JS), &inside)
}

/// Wraps content in a page whose security policy forbids loading anything and running any script except `script`.
#[must_use]
pub fn document(title: &str, script: Option<&str>, inside: &Markup) -> String {
    let hash = |text: &str| base64::engine::general_purpose::STANDARD.encode(Sha256::digest(text));
    let scripts = script.map_or_else(String::new, |script| format!("script-src 'sha256-{}'; ", hash(script)));
    let policy =
        format!("default-src 'none'; {scripts}style-src 'sha256-{}'; base-uri 'none'; form-action 'none'", hash(CSS));
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta http-equiv="Content-Security-Policy" content=(policy);
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                style { (PreEscaped(CSS)) }
            }
            body {
                main { (inside) }
                @if let Some(script) = script { script { (PreEscaped(script)) } }
            }
        }
    };
    defuse_ci_commands(&page.into_string())
}

fn class(run: &ReportedRun) -> &'static str {
    if run.outcome == Outcome::Passed { "passed" } else { "failed" }
}

fn heading(runs: &[ReportedRun]) -> String {
    match runs {
        [run] => format!("{}, {}", run.title(), run.started.strftime("%F %H:%M UTC")),
        _ => ReportedRun::describe_pass_count(runs),
    }
}

fn title(runs: &[ReportedRun]) -> String {
    match runs {
        [run] => format!("{} {}", run.title(), run.outcome.word()),
        _ => ReportedRun::describe_pass_count(runs),
    }
}

fn headline(run: &ReportedRun) -> String {
    let (sign, time) = (run.outcome.mark(), human_ms(run.verdict.elapsed_ms));
    match run.outcome {
        Outcome::Passed => format!("{sign} {} passed in {time}", run.title()),
        Outcome::Failed => format!("{sign} {} failed in {time}, {}", run.title(), run.blamed_in_headline()),
        Outcome::Interrupted => format!("{sign} {} interrupted after {time}", run.title()),
        Outcome::Unfinished => format!("{sign} {}: no verdict", run.title()),
    }
}

fn render_run(run: &ReportedRun, number: usize) -> Markup {
    let places = logs::places(run);
    html! {
        (verdict(run))
        @if let Some(recent) = &run.recent { (recent::draw(recent)) }
        (evidence(run, number, &places))
        @let time = time::draw(run);
        @if !time.0.is_empty() { h3 { "What happened when" } (time) }
        (phases(run))
        @if !run.logs.is_empty() { h3 { "Logs" } (logs::logs(run, number, &places)) }
        @let network = network::draw(&run.plan, &run.timeline.active_legs);
        @if !network.0.is_empty() { h3 { "Network: " (run.plan.profile) } (network) }
        h3 { "Repeat this run" }
        (reproduction(run))
        @if !run.lacks.is_empty() {
            h3 { "Not in this report" }
            ul { @for what in &run.lacks { li { (what) } } }
        }
    }
}

fn verdict(run: &ReportedRun) -> Markup {
    let found = &run.verdict.found;
    let (why, failure_message) = (run.why(), run.failure_message());
    let (later, may_explain) = (run.later_failures(), run.may_explain());
    let confidence = html! {
        @if run.mode().is_some() && !found.confidence.is_empty() { " (" (found.confidence) " confidence: " (found.reason) ")" }
    };
    html! {
        @if let Some(quarantine) = run.quarantine() { p { (quarantine) } }
        @if !why.is_empty() {
            // The confidence applies to the failure mode, not to a step's own failure message.
            p { strong { (why) } @if may_explain.is_none() { (confidence) } }
        }
        @for later in &later { p { "then failed in " (later) } }
        @if let Some(finding) = &may_explain { p { "What may explain it: " (finding) (confidence) } }
        @if run.outcome != Outcome::Passed && !found.summary.is_empty() { p { (found.summary) } }
        dl {
            @if !failure_message.is_empty() && failure_message != why { dt { "the run says" } dd { (failure_message) } }
            @for cause in &found.contributing { dt { (run.contributing_word()) } dd { (cause.text) } }
            @for what in &found.consequences { dt { "what followed" } dd { (what) } }
            @for step in &found.remedy { dt { "to do" } dd { (step) } }
            @for hint in run.verdict.failure.iter().filter_map(|failure| failure.hint.as_ref()) { dt { "to do" } dd { (hint) } }
            dt { "k3s" } dd { (run.k3s) }
            @for caveat in &run.verdict.caveats { dt { "note" } dd { (caveat) } }
            dt { "run" } dd { (run.id) }
        }
    }
}

fn evidence(run: &ReportedRun, number: usize, places: &[Option<logs::Place>]) -> Markup {
    let found = &run.verdict.found;
    html! {
        @if !found.evidence.is_empty() {
            h3 { "Evidence" }
            ol .evidence {
                @for (seen, place) in found.evidence.iter().zip(places) {
                    li {
                        @if let Some(node) = &seen.node { (node) ": " }
                        (seen.says)
                        @if seen.count > 1 { ", " (seen.count) " times" }
                        @if let Some(place) = place {
                            @let log = &run.logs[place.log];
                            " (" a href=(format!("#{}", logs::anchor(number, *place))) { (log.name) " line " (place.line + 1) } ")"
                            (logs::context(run, *place))
                        } @else {
                            " (" (seen.origin) ")"
                            pre .context { b { (seen.text) } }
                        }
                    }
                }
            }
        }
        @if let Some(tail) = found.last_words.as_ref().filter(|tail| !tail.lines.is_empty()) {
            h3 { "What the log says last" }
            pre .context { "\n" @for line in &tail.lines { (line.text) "\n" } }
        }
    }
}

fn phases(run: &ReportedRun) -> Markup {
    html! {
        @if !run.verdict.phases.is_empty() {
            // Expanded if a failed step has test cases to show.
            details open[run.verdict.phases.iter().any(|phase| phase.outcome == "failed" && !phase.tests.is_empty())] {
                summary { "Times of all phases" }
                div .wide tabindex="0" role="group" aria-label="Phases" {
                    table {
                        thead { tr { th { "Phase" } th { "Node" } th { "Took" } th { "Outcome" } } }
                        tbody {
                            @for phase in &run.verdict.phases {
                                tr {
                                    td { (phase.phase) }
                                    td { (phase.node.as_deref().unwrap_or("lab")) }
                                    td .time { (human_ms(phase.elapsed_ms)) }
                                    td {
                                        @if phase.outcome != "ok" { strong { (phase.outcome) } " " }
                                        @if phase.attempts > 1 { (phase.attempts) " attempts, " }
                                        (phase.note)
                                    }
                                }
                                @if let Some((failed, all)) = summarize_tests(&phase.tests, TESTS_SHOWN) { (tests(&failed, &all)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// The table rows for a step's test cases: the failed ones, then the totals.
fn tests(failed: &[&StoredTest], all: &str) -> Markup {
    html! {
        @for test in failed {
            tr {
                td { "… " (test.name) }
                td {}
                td .time { (human_ms(test.elapsed_ms)) }
                td { strong { (test.outcome) } " " (test.message) }
            }
        }
        tr { td colspan="4" { "… " (all) } }
    }
}

/// How to repeat the run, and what its inputs were.
fn reproduction(run: &ReportedRun) -> Markup {
    let sources = run.origin.sources.as_ref();
    let host = [&run.origin.runner.name, &run.origin.runner.kind].map(String::as_str).join(", ");
    html! {
        pre .command { (crate::rerun_command::command(run)) }
        dl {
            @if let Some(sources) = sources {
                dt { "sources" }
                dd {
                    (sources.commit)
                    @if let Some(branch) = &sources.branch { " on " (branch) }
                    @if sources.dirty == Some(true) { ", with changes that are not committed" }
                }
            }
            @if !run.tested.k3s_sha256.is_empty() { dt { "k3s's sha256" } dd { (run.tested.k3s_sha256) } }
            @if let Some(image) = &run.verdict.image { dt { "image" } dd { (image) } }
            @if host.len() > 2 { dt { "host" } dd { (host) } }
            @if let Some(url) = run.origin.ci.as_ref().and_then(|ci| ci.url.as_ref()) { dt { "CI" } dd { (one_line(url, 500)) } }
            dt { "started" } dd { (run.started.strftime("%F %T UTC")) }
            dt { "harness" } dd { (run.harness_version) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::Log;
    use crate::testing::{HOSTILE, Record};

    /// Returns the text between two markers.
    fn between<'a>(text: &'a str, from: &str, to: &str) -> &'a str {
        let start = text.find(from).unwrap() + from.len();
        &text[start..start + text[start..].find(to).unwrap()]
    }

    fn with_log(text: &str, line: &str) -> ReportedRun {
        let mut run = Record::failed(1, "product", line).run();
        let log = Log {
            node: Some("server-1".to_owned()),
            name: "journal.log".to_owned(),
            text: text.to_owned(),
            cut_bytes: 0,
        };
        run.logs.push(log);
        run
    }

    #[test]
    fn page_runs_only_its_own_script_and_loads_nothing() {
        let page = html(&[with_log("a\nb\n", "b")]);
        let policy = between(&page, "Content-Security-Policy\" content=\"", "\"").replace("&#39;", "'");
        let hash = |text: &str| base64::engine::general_purpose::STANDARD.encode(Sha256::digest(text));
        let (script, style) = (between(&page, "<script>", "</script>"), between(&page, "<style>", "</style>"));
        assert_eq!(
            policy,
            format!(
                "default-src 'none'; script-src 'sha256-{}'; style-src 'sha256-{}'; base-uri 'none'; form-action 'none'",
                hash(script),
                hash(style)
            )
        );
        assert_eq!((page.matches("<script").count(), page.matches("<style").count()), (1, 1));
        for outside in [" src=", "url(", "@import", "<link", "<iframe", " style=", " onclick=", "href=\"h", "href=\"/"]
        {
            assert!(!page.contains(outside), "{outside}");
        }
        let names_of_namespaces = page.replace("http://www.w3.org/2000/svg", "");
        assert!(!names_of_namespaces.contains("://"), "an address outside");
    }

    #[test]
    fn a_step_has_its_own_reason_first_and_all_that_failed_is_told() {
        let page = html(&[Record::of_step(1).run()]);
        insta::assert_snapshot!(between(&page, "<p><strong>", "<dl>").replace("</p>", "</p>\n"));
        let phases = between(&page, "<details open><summary>Times of all phases", "</table>");
        assert!(
            phases.contains("<td>… test_a bad</td>") && phases.contains("<strong>failed</strong> 1 == 2"),
            "{phases}"
        );
        assert!(
            phases.contains("… 3 tests: 1 failed, 1 passed, 1 skipped") && !phases.contains("test_a good"),
            "{phases}"
        );
    }

    #[test]
    fn evidence_links_to_its_log_line() {
        let text: String = (1..=1000).map(|n| format!("line {n}.\n")).collect();
        let page = html(&[with_log(&text, "line 777.")]);
        assert_eq!(between(&page, "href=\"#", "</a>"), "run0-log0-line777\">journal.log line 777");
        assert_eq!(between(&page, "<mark id=\"run0-log0-line777\">", "</mark>"), "line 777.");
        assert_eq!(between(&page, "<pre class=\"context\">", "<b>"), "\nline 773.\nline 774.\nline 775.\nline 776.\n");
        // Every line appears once, in the part for its line number.
        let third = between(&page, "<pre data-first=\"801\">", "</pre>");
        assert!(third.starts_with("\nline 801.\n") && third.ends_with("\nline 1000.\n"), "{third}");
    }

    #[test]
    fn guest_output_is_escaped() {
        let output = support::text::printable::printable(HOSTILE).into_owned();
        let mut run = with_log(&output, HOSTILE);
        run.name = crate::printable::one_line(&output, 500);
        run.timeline.marks.push(crate::timeline::Mark {
            kind: crate::timeline::MarkKind::Restart,
            node: Some(output.clone()),
            at_ms: 1,
            text: output,
        });
        let page = html(&[run]);
        for dangerous in ["<script>alert", "<img", "\x1b", "\u{202e}", "##", "\" onload", "\"' onload"] {
            assert!(!page.contains(dangerous), "{dangerous:?} in {page}");
        }
        assert!(!page.lines().any(|line| line.trim_start().starts_with("::")));
        assert!(page.contains("&lt;/pre&gt;&lt;script&gt;alert(1)&lt;/script&gt;"));
    }
}
