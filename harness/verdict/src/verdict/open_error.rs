//! Chooses the error to show for logs that report neither a failure nor a success.

use crate::classify::Classifier;
use crate::fold::shape;
use crate::last_words::{LastWords, LoggedLine};
use crate::verdict::EvidenceLine;
use crate::verdict::last_start::LastStart;

/// What the verdict says about the line.
pub(super) const SAYS: &str = "a line reports an error";

/// An error that `evidence` would leave out. Without evidence, any error will do. Otherwise it has to be a clear
/// one and, if k3s has come up, from after that.
pub(super) fn of(all: &Classifier, evidence: &[EvidenceLine], start: Option<&LastStart>) -> Option<EvidenceLine> {
    let is_open = |log: &LastWords, error: &LoggedLine| match start {
        None => true,
        Some(LastStart::Up { lines, .. }) => {
            lines.iter().all(|up| up.origin != log.origin || up.line < Some(error.line))
        }
        // The verdict already says what k3s waits for.
        Some(LastStart::Waits(_) | LastStart::Silent) => false,
    };

    let is_shown = |error: &LoggedLine| evidence.iter().any(|line| shape(&line.text) == shape(&error.text));

    let errors = all.last_words.iter().filter_map(|log| {
        let errors = if evidence.is_empty() { log.errors.best.as_slice() } else { &log.errors.clear };
        Some((log, errors.iter().find(|error| is_open(log, error) && !is_shown(error))?))
    });
    let (log, error) = errors.max_by_key(|(log, error)| (error.weight, &log.origin))?;
    Some(error.as_evidence(&log.origin, "open-error", SAYS))
}
