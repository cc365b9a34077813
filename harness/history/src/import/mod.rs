//! Imports runs from other machines. Importing a run twice has no effect; a different run with the same id is an error.

use std::collections::HashMap;

use camino::Utf8Path;
use record::stored_run::DOCUMENT_BYTES_MAX;

use crate::find_runs::{FoundRun, RunsSource};
use crate::run::{IndexedRun, Relation};
use crate::run_folder::{ANNOTATION_BYTES_MAX, Documents, HEADER_BYTES_MAX, read_run};
use crate::store::rows;
use crate::{Error, Store, files, pack};

/// Maximum number of runs written to the index in one transaction.
const BATCH: usize = 500;
/// Maximum bytes written by one import. To import more, import again: runs that are already present do not count.
const BYTES_MAX: u64 = 64 << 30;

/// The result of an import.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub struct Imported {
    /// Runs that were added.
    pub added: usize,
    /// Runs that were present without their verdict or their logs, and now have them.
    pub completed: usize,
    /// Runs that were already present.
    pub known: usize,
    /// The first few rejected runs, each with the reason.
    pub refused: Vec<String>,
    /// The total number of rejected runs.
    pub refused_count: usize,
    /// The first few files that were too large to import, as `RUN_ID/FILE`.
    pub left_out: Vec<String>,
    /// The total number of files that were too large to import.
    pub left_out_count: usize,
}

impl Imported {
    /// Maximum number of runs, and of files, that are listed by name.
    const NAMED_MAX: usize = 20;

    fn leave_out(&mut self, run: &str, file: &str) {
        self.left_out_count += 1;
        if self.left_out.len() < Self::NAMED_MAX {
            self.left_out.push(format!("{run}/{file}"));
        }
    }

    fn refuse(&mut self, error: &Error) {
        self.refused_count += 1;
        if self.refused.len() < Self::NAMED_MAX {
            self.refused.push(record::error::chain_of(error).join(": "));
        }
    }
}

impl Store {
    /// Imports the runs in a run folder, a folder of runs, a zip archive or a pack. Each run is imported atomically,
    /// and a rejected run does not block the others.
    ///
    /// # Errors
    /// [`Error`] if the source cannot be read, a pack is not intact, or the state folder cannot be written.
    pub fn import(&mut self, from: &Utf8Path) -> Result<Imported, Error> {
        self.import_at_most(from, BYTES_MAX)
    }

    fn import_at_most(&mut self, from: &Utf8Path, mut bytes_left: u64) -> Result<Imported, Error> {
        let mut imported = Imported::default();
        let runs = self.runs_dir();
        // A pack is checked as a whole before any run of it is imported.
        let packed = if pack::is_pack(from)? { pack::read(from)?.list.units } else { Vec::new() };
        // Files that were left out of the pack are missing after the import, too.
        let omitted: HashMap<&str, &[String]> =
            packed.iter().map(|unit| (unit.run.as_str(), unit.left_out.as_slice())).collect();
        let (mut runs_source, found_runs) = RunsSource::open(from)?;
        if found_runs.is_empty() {
            return Err(Error::Document {
                path: from.to_string(),
                why: "no runs found (it contains no run.json)".to_owned(),
            });
        }
        self.sync()?;
        let mover = files::RunMover::begin(&runs)?;
        let mut pending = Vec::new();
        for found_run in &found_runs {
            match self.import_run(&mut runs_source, found_run, (&mover, &mut bytes_left), &mut pending, &mut imported) {
                Ok(None) => {}
                Ok(Some(run)) => {
                    let omitted = omitted.get(run.id.as_str()).copied().unwrap_or_default();
                    omitted.iter().for_each(|file| imported.leave_out(&run.id, file));
                    pending.push(run);
                }
                // An I/O error would affect the next run too.
                Err(error @ Error::Io { .. }) => {
                    self.put_all(&pending)?;
                    return Err(error);
                }
                Err(error) => imported.refuse(&error),
            }
            if pending.len() >= BATCH {
                self.put_all(&pending)?;
                pending.clear();
            }
        }
        self.put_all(&pending)?;
        Ok(imported)
    }

    fn put_all(&mut self, runs: &[IndexedRun]) -> Result<(), Error> {
        self.write(|tx| runs.iter().try_for_each(|run| rows::put(tx, run)))
    }

    /// Imports one run, and returns it if it needs to be indexed. `pending` holds the runs that are not indexed yet.
    fn import_run(
        &mut self,
        runs_source: &mut RunsSource,
        found_run: &FoundRun,
        (mover, bytes_left): (&files::RunMover, &mut u64),
        pending: &mut Vec<IndexedRun>,
        imported: &mut Imported,
    ) -> Result<Option<IndexedRun>, Error> {
        let entries = runs_source.entries(found_run)?;
        let mut document = |name: &str, max| match entries.iter().find(|entry| entry.name == name) {
            Some(entry) => runs_source.read(found_run, entry, max).map(Some),
            None => Ok(None),
        };
        let documents = Documents {
            header: document("run.json", HEADER_BYTES_MAX)?.unwrap_or_default(),
            verdict: document("verdict.json", DOCUMENT_BYTES_MAX)?,
            annotation: document("annotation.json", ANNOTATION_BYTES_MAX)?,
        };
        // Files that are too large to be copied do not count.
        let bytes = entries.iter().filter(|entry| entry.is_copied).map(|entry| entry.bytes).sum();
        let run = documents.run(&found_run.path, bytes)?;
        // Index any earlier copy of this run from the same import first, so that the more complete copy wins.
        if pending.iter().any(|earlier| earlier.id == run.id) {
            self.put_all(pending)?;
            pending.clear();
        }
        let run_dir = mover.runs().join(&run.id);
        let our_record = rows::record_of(self.connection(), &run.id).map_err(|source| self.index_error(source))?;
        let relation = our_record.map(|record| record.relation(&run.record));
        // The local logs may have been garbage-collected.
        let brings_logs =
            relation == Some(Relation::Same) && !run.is_only_result() && self.run(&run.id)?.run.is_only_result();
        match relation {
            Some(Relation::Other) => {
                return Err(Error::Conflict { id: run.id, ours: run_dir.to_string(), theirs: found_run.path.clone() });
            }
            Some(Relation::Same | Relation::Later) if !brings_logs => {
                imported.known += 1;
                if let Some(annotation) = &run.annotation {
                    self.merge_annotation(&run.id, annotation)?;
                }
                return Ok(None);
            }
            _ => {}
        }
        *bytes_left = bytes_left.checked_sub(bytes).ok_or_else(|| Error::Document {
            path: found_run.path.clone(),
            why: "import size limit reached; run the import again for the remaining runs".to_owned(),
        })?;
        let folder = mover.create_staged(&run.id)?;
        runs_source.copy(found_run, &entries, &folder)?;
        if relation.is_some() {
            self.discard_older_annotation(&run, &folder)?;
        }
        mover.install(&run.id)?;
        entries.iter().filter(|entry| !entry.is_copied).for_each(|entry| imported.leave_out(&run.id, &entry.name));
        if relation.is_none() {
            imported.added += 1;
            return Ok(Some(run));
        }
        imported.completed += 1;
        // Read the run again, because its folder may have kept the local annotation.
        read_run(&run_dir).map(Some)
    }

    /// Deletes the imported annotation from the staged folder if the local one is newer.
    fn discard_older_annotation(&self, run: &IndexedRun, folder: &Utf8Path) -> Result<(), Error> {
        let (ours, path) = (self.run(&run.id)?.run.annotation, folder.join("annotation.json"));
        if ours.zip(run.annotation.as_ref()).is_some_and(|(ours, theirs)| ours.order() > theirs.order()) {
            std::fs::remove_file(&path).map_err(|source| Error::Io { action: "remove", path, source })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
