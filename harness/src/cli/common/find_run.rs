//! Finds a run by any of its names. All commands accept the same forms.

use camino::{Utf8Path, Utf8PathBuf};
use history::{Episode, IndexedRun, Listed, Store};
use record::error::CommandError;
use record::exit::Blame;

use crate::cli::Global;
use crate::cli::bundle::{Unpacked, unpack};
use crate::cli::common::open_history::{failed, with_history};

/// The help text for every argument that names a run.
pub(in crate::cli) const RUN: &str =
    "The run: its id, a prefix or suffix of the id, `last`, the path of a run folder, or a bundle";

pub(in crate::cli) struct NamedRun {
    pub(in crate::cli) folder: Utf8PathBuf,
    /// The bundle that the folder was unpacked from, and the guard that removes the folder on drop.
    unpacked: Option<(Utf8PathBuf, Unpacked)>,
}

impl NamedRun {
    /// Finds a run by path if `named` is one, and otherwise by its id in the history.
    pub(in crate::cli) fn find(global: &Global, named: &str) -> Result<Self, CommandError> {
        let path = Utf8Path::new(named);
        if path.is_file() {
            if let Some(folder) = path.parent().filter(|folder| folder.join("run.json").is_file()) {
                let folder = if folder.as_str().is_empty() { Utf8Path::new(".") } else { folder };
                return Err(CommandError::plain(
                    Blame::Configuration,
                    format!("{named} is a file inside a run folder"),
                )
                .hint(format!("pass the folder instead: {folder}")));
            }
            let unpacked = unpack(path)?;
            let [folder] = &unpacked.folders[..] else {
                let why = format!("expected one run in {named}, found {}", unpacked.folders.len());
                return Err(CommandError::plain(Blame::Configuration, why)
                    .hint(format!("run `harness history import {named}`, then select a run by its id")));
            };
            return Ok(Self { folder: folder.clone(), unpacked: Some((path.to_owned(), unpacked)) });
        }
        if named.contains('/') || path.join("run.json").is_file() {
            return Ok(Self { folder: path.to_owned(), unpacked: None });
        }
        let id = with_history(global, |store| store.run(named))?.run.id;
        Ok(Self { folder: global.folders()?.runs().join(id), unpacked: None })
    }

    /// Replaces the temporary unpack folder in `text` with the bundle's path, which still exists after this command
    /// exits.
    pub(in crate::cli) fn with_lasting_paths(&self, text: String) -> String {
        match &self.unpacked {
            Some((bundle, _)) => text.replace(self.folder.as_str(), bundle.as_str()),
            None => text,
        }
    }

    /// Returns the run's entry in the history, or reads the run folder if the history has no such run.
    pub(in crate::cli) fn history_entry(&self, global: &Global) -> Result<(Listed, Option<Episode>), CommandError> {
        let run = history::read_run(&self.folder).map_err(|error| failed("failed to read the run", &error))?;
        let runs = global.folders()?.runs();
        if !runs.join(&run.id).is_dir() {
            return Ok((Listed { run, flaky: false }, None));
        }
        let from_history = with_history(global, |store: &mut Store| match store.run(&run.id) {
            // A run from another machine may have the same id.
            Ok(listed) if listed.run.record == run.record => Ok(Some((listed, store.episode_of(&run.id)?))),
            Ok(_) | Err(history::Error::NoSuchRun(_)) => Ok(None),
            Err(error) => Err(error),
        })?;
        Ok(from_history.unwrap_or((Listed { run, flaky: false }, None)))
    }

    /// The run's id in this machine's history.
    pub(in crate::cli) fn id_here(&self, global: &Global) -> Result<String, CommandError> {
        let id = history::read_run(&self.folder).map_err(|error| failed("failed to read the run", &error))?.id;
        if global.folders()?.runs().join(&id).is_dir() {
            return Ok(id);
        }
        Err(CommandError::plain(Blame::Configuration, format!("run {id} is not in this machine's history"))
            .hint("import it with `harness history import`"))
    }
}

/// Returns the error for a command that needs a run's logs, if `harness history gc` has removed them.
pub(in crate::cli) fn logs_removed(folder: &Utf8Path) -> Option<CommandError> {
    let run = history::read_run(folder).ok().filter(IndexedRun::is_only_result)?;
    let why = format!("the logs of run {} were removed; only its result remains", run.id);
    Some(
        CommandError::plain(Blame::Configuration, why).hint(format!("run `harness show {}` to see the result", run.id)),
    )
}
