//! One line per event, for CI logs and pipes.

use std::io::Write;

use super::{Reporter, line};
use record::event::Event;
use support::text::printable::{defuse_ci_commands, printable};
use support::text::redact::Redactor;

/// Writes `[  12.3 s] phase node …` lines.
pub(super) struct PlainReporter {
    out: Option<Box<dyn Write + Send>>,
    redactor: Redactor,
}

impl PlainReporter {
    pub(super) fn new(out: Box<dyn Write + Send>, redactor: Redactor) -> Self {
        Self { out: Some(out), redactor }
    }
}

impl Reporter for PlainReporter {
    fn event(&mut self, event: &Event) {
        let (Some(out), Some(text)) = (self.out.as_mut(), line(&event.event)) else {
            return;
        };
        let text = self.redactor.clean(&text);
        let text = printable(&text);
        let text = defuse_ci_commands(&text);
        #[expect(clippy::cast_precision_loss, reason = "milliseconds of a run are far below 2^52")]
        let seconds = event.elapsed_ms as f64 / 1000.0;
        if writeln!(out, "[{seconds:7.1} s] {text}").and_then(|()| out.flush()).is_err() {
            // The reader closed the pipe (`| head`). The run continues, and its records stay complete.
            self.out = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::NdjsonReporter;
    use super::super::testing::CapturedOutput;
    use super::*;
    use record::event::EventKind;

    #[test]
    fn guest_output_cannot_inject_terminal_or_ci_commands() {
        let message = "k3s \u{1b}]0;owned\u{7}\u{9b}2J exited\0\n::error::x\n##vso[task]".to_owned();
        let event = Event {
            at: jiff::Timestamp::UNIX_EPOCH,
            elapsed_ms: 1_000,
            event: EventKind::Warning { message: message.clone() },
        };
        let (plain, json) = (CapturedOutput::default(), CapturedOutput::default());
        PlainReporter::new(Box::new(plain.clone()), Redactor::new()).event(&event);
        NdjsonReporter::new(Box::new(json.clone()), Redactor::new()).event(&event);
        assert_eq!(
            plain.text(),
            "[    1.0 s] warning: k3s \\x1b]0;owned\\x07\\x9b2J exited\\x00\n: :error::x\n# #vso[task]\n"
        );
        let json = json.text();
        assert!(!json.trim_end().chars().any(char::is_control) && !json.contains("##"), "{json:?}");
        let back: Event = serde_json::from_str(&json).unwrap();
        assert!(matches!(back.event, EventKind::Warning { message: same } if same == message));
    }
}
