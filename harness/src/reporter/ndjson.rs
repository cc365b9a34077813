//! NDJSON: every event, one JSON document per line.

use std::io::{self, Write};

use super::Reporter;
use record::event::Event;
use support::text::printable::printable_json;
use support::text::redact::Redactor;

/// Writes every event as one line of JSON to a stream, such as standard output.
pub struct NdjsonReporter {
    /// `None` once a write has failed. Nothing more is written then.
    out: Option<Box<dyn Write + Send>>,
    redactor: Redactor,
}

impl NdjsonReporter {
    #[must_use]
    pub fn new(out: Box<dyn Write + Send>, redactor: Redactor) -> Self {
        Self { out: Some(out), redactor }
    }
}

impl Reporter for NdjsonReporter {
    fn event(&mut self, event: &Event) {
        let Some(out) = self.out.as_mut() else { return };
        let written = serde_json::to_string(event).map_err(io::Error::other).and_then(|mut line| {
            line.push('\n');
            out.write_all(printable_json(&self.redactor.clean(&line)).as_bytes())?;
            out.flush()
        });
        if let Err(error) = written {
            tracing::warn!(%error, "failed to write an event; no more will be written to this output");
            self.out = None;
        }
    }
}
