//! Live terminal output: one spinner per running phase and node, and a line for each that has finished.

use std::collections::HashMap;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use record::event::{Event, EventKind, Part, PhaseOutcome};
use support::text::printable::printable;
use support::text::redact::Redactor;
use support::text::{human_ms, shorten};

use super::faults::{Notice, notice};
use super::restarts::restarts_suffix;
use super::{Reporter, has_colours, line, mark, part_name, scope, step_name};

/// The columns before a spinner's message.
const PREFIX_COLUMNS: usize = 31;

/// Draws on standard error.
pub(super) struct LiveReporter {
    screen: MultiProgress,
    spinners: HashMap<Part, ProgressBar>,
    style: ProgressStyle,
    redactor: Redactor,
    colours: bool,
}

impl LiveReporter {
    pub(super) fn new(redactor: Redactor) -> Self {
        let style = ProgressStyle::with_template("{spinner} {prefix:<21} {elapsed:>5}  {wide_msg}")
            .unwrap_or_else(|_| ProgressStyle::default_spinner());
        let colours = has_colours(&std::io::stderr());
        Self { screen: MultiProgress::new(), spinners: HashMap::new(), style, redactor, colours }
    }

    fn print_line(&self, text: &str) {
        // A closed terminal must not end the run.
        let _ = self.screen.println(text);
    }
}

impl Reporter for LiveReporter {
    fn event(&mut self, event: &Event) {
        match &event.event {
            EventKind::PhaseStarted { phase, node, step, deadline_ms, waits_for } => {
                let bar = self.screen.add(ProgressBar::new_spinner().with_style(self.style.clone()));
                bar.set_prefix(format!("{} {}", part_name(*phase, step.as_deref()), scope(node.as_deref())));
                let name = step_name(step.as_deref());
                bar.set_message(format!("{name}{waits_for} (at most {})", human_ms(*deadline_ms)));
                bar.enable_steady_tick(Duration::from_millis(120));
                self.spinners.insert(Part { phase: *phase, node: node.clone(), step: step.clone() }, bar);
            }
            EventKind::PhaseProgress { phase, node, step, message } => {
                let bar_of =
                    |node: Option<String>| self.spinners.get(&Part { phase: *phase, node, step: step.clone() });
                // Some steps have a single spinner for all their nodes.
                if let Some(bar) = bar_of(node.clone()).or_else(|| bar_of(None)) {
                    // The spinner would cut off the end, where an error has its cause.
                    let size = terminal_size::terminal_size_of(std::io::stderr());
                    let room =
                        size.map_or(usize::MAX, |(width, _)| usize::from(width.0).saturating_sub(PREFIX_COLUMNS));
                    bar.set_message(shorten(&printable(&self.redactor.clean(message)), room));
                }
            }
            EventKind::PhaseFinished {
                phase, node, step, outcome, phase_elapsed_ms, attempts, note, restarts, ..
            } => {
                let part = Part { phase: *phase, node: node.clone(), step: step.clone() };
                if let Some(bar) = self.spinners.remove(&part) {
                    bar.finish_and_clear();
                    self.screen.remove(&bar);
                }
                let sign = match outcome {
                    PhaseOutcome::Ok if self.colours => "\u{1b}[32m✓\u{1b}[0m",
                    PhaseOutcome::Failed if self.colours => "\u{1b}[31m✗\u{1b}[0m",
                    PhaseOutcome::Ok => "✓",
                    PhaseOutcome::Failed => "✗",
                    PhaseOutcome::Interrupted | PhaseOutcome::Skipped => "-",
                };
                let word =
                    if matches!(outcome, PhaseOutcome::Ok) { String::new() } else { format!("{} ", mark(*outcome)) };
                let tries = if *attempts > 1 { format!(" ({attempts} attempts)") } else { String::new() };
                let who = format!("{} {}", part_name(*phase, step.as_deref()), scope(node.as_deref()));
                let note = format!(
                    "{}{note}{}",
                    step_name(step.as_deref()),
                    restarts_suffix(node.as_deref(), *outcome, restarts)
                );
                let note = self.redactor.clean(&note);
                let note = printable(&note);
                self.print_line(&format!("{sign} {who:<21} {:>9}  {word}{note}{tries}", human_ms(*phase_elapsed_ms)));
            }
            EventKind::RunFinished { .. } => {
                for (_, bar) in self.spinners.drain() {
                    bar.finish_and_clear();
                }
                let _ = self.screen.clear();
            }
            other => {
                if let Some(Notice { part, scope, text, is_warning }) = notice(other) {
                    let sign = match is_warning {
                        true if self.colours => "\u{1b}[33m!\u{1b}[0m",
                        true => "!",
                        false => " ",
                    };
                    let text = format!("{:<21} {:>9}  {text}", format!("{part} {scope}"), "");
                    self.print_line(&format!("{sign} {}", printable(&self.redactor.clean(&text))));
                } else if let Some(text) = line(other) {
                    self.print_line(&printable(&self.redactor.clean(&text)));
                }
            }
        }
    }
}
