//! Notes for the user about what a diagnosis skipped.

/// Maximum number of notes kept.
const NOTES_MAX: usize = 100;

/// What was left out, and why.
#[derive(Default)]
pub(super) struct Notes {
    texts: Vec<String>,
    /// Number of notes dropped beyond the limit.
    more: u64,
    /// Whether a log was skipped or only partly read. It may show a failure that no other log does.
    pub(super) has_lost_log: bool,
}

impl Notes {
    /// Adds a note that has no bearing on the outcome.
    pub(super) fn add(&mut self, note: String) {
        if self.texts.len() < NOTES_MAX {
            self.texts.push(note);
        } else {
            self.more += 1;
        }
    }

    /// Adds a note that a log was skipped or only partly read.
    pub(super) fn add_lost_log(&mut self, note: String) {
        self.has_lost_log = true;
        self.add(note);
    }

    pub(super) fn into_texts(mut self) -> Vec<String> {
        if self.more > 0 {
            self.texts.push(format!("and {} more notes", self.more));
        }
        self.texts
    }
}
