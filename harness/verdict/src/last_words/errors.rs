//! Finds the errors in logs that show neither a failure nor a success, so that the verdict can show one.

use std::collections::HashSet;

use super::phrases::{Phrases, phrases};
use super::weight::{REASONS, ROUTINE, STARTING};
use super::{LoggedLine, Weight, cause};
use crate::fold;

/// Words that mark an error in a line without a level or a known phrase.
static ERROR_WORDS: Phrases =
    phrases!(r"(?i)(^|[ \[(])(error|fatal|panic|segfault|crashed|corrupt(ed)?)($|[ \]):,.!])", r#" err(or)?="\w"#);

/// Maximum number of different errors kept.
const CLEAR_MAX: usize = 16;

/// The errors near the end of a log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Errors {
    /// The most telling line that reads like an error.
    pub(crate) best: Option<LoggedLine>,
    /// The lines that clearly are errors, one of each shape, the latest first.
    pub(crate) clear: Vec<LoggedLine>,
    /// Whether there are errors that a healthy start also prints. The other fields leave them out.
    pub(crate) has_routine: bool,
}

impl Errors {
    pub(super) fn among(lines: &[LoggedLine]) -> Self {
        let (routine, errors): (Vec<_>, Vec<_>) =
            lines.iter().filter(|line| reads_like_error(line)).partition(|line| is_routine(line));
        let best = errors.iter().copied().max_by_key(|line| (cause::score(line), line.line));

        let mut shapes = HashSet::new();
        let clear = errors.into_iter().rev().filter(|line| is_clear(line) && shapes.insert(fold::shape(&line.text)));
        Self { best: best.cloned(), clear: clear.take(CLEAR_MAX).cloned().collect(), has_routine: !routine.is_empty() }
    }
}

fn reads_like_error(line: &LoggedLine) -> bool {
    line.weight >= Weight::Keywords || ERROR_WORDS.is_in(&line.text)
}

fn is_routine(line: &LoggedLine) -> bool {
    line.is_passing || STARTING.is_in(&line.text) || ROUTINE.is_in(&line.text)
}

/// A cluster's components use the words of failure in many ordinary lines, so only their level counts.
fn is_clear(line: &LoggedLine) -> bool {
    line.weight >= Weight::Error
        || (line.weight == Weight::Keywords && !line.from_component)
        || REASONS.is_in(&line.text)
}
