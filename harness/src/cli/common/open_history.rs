//! Opens the index of all runs for a command.

use history::Store;
use record::error::{CommandError, chain_of};
use record::exit::Blame;

use crate::cli::Global;

/// Brings the history's index up to date, as far as possible, and calls `work` with it.
pub(in crate::cli) fn with_history<T>(
    global: &Global,
    mut work: impl FnMut(&mut Store) -> Result<T, history::Error>,
) -> Result<T, CommandError> {
    let state = global.folders()?.state;
    let done = Store::with(&state, |store| {
        match store.sync() {
            Ok(synced) if synced.unreadable_count > 0 => {
                let (count, first) = (synced.unreadable_count, synced.unreadable.join("; "));
                tracing::warn!(
                    "failed to read {}; fix the file or remove the folder: {first}",
                    support::text::count_of(count, "run folder")
                );
            }
            Ok(_) => {}
            Err(error) if error.is_damage() => return Err(error),
            // The runs that are already indexed can still be shown.
            Err(error) => {
                tracing::warn!("the latest runs may be missing from the history: {}", chain_of(&error).join(": "));
            }
        }
        work(store)
    });
    let (value, note) = done.map_err(|error| failed("failed to read the history", &error))?;
    if let Some(note) = note {
        tracing::warn!("{note}");
    }
    Ok(value)
}

/// Converts a history error to a command error with a hint.
pub(in crate::cli) fn failed(context: &str, error: &history::Error) -> CommandError {
    use history::Error::{Conflict, Document, NoSuchRun};
    match error {
        NoSuchRun(why) => {
            CommandError::plain(Blame::Configuration, why.clone()).hint("run `harness history` to list recent runs")
        }
        _ => {
            let blame = if matches!(error, Document { .. } | Conflict { .. }) {
                Blame::Configuration
            } else {
                Blame::Environment
            };
            let without_hint = CommandError::new(blame, context, error);
            match error.hint() {
                Some(hint) => without_hint.hint(hint),
                None => without_hint,
            }
        }
    }
}
