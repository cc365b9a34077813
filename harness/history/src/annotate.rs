//! Annotations: a user's notes on a run. They are stored as `annotation.json` in the run folder, so they outlive the
//! index.

use camino::Utf8Path;
use jiff::{Span, Timestamp};

use crate::run::Annotation;
use crate::run_folder::{bounded, read_annotation};
use crate::store::rows;
use crate::{Error, Store, files};

impl Store {
    /// Records the cause of a run's failure and its fix. `None` keeps the existing value, and an empty text removes it.
    ///
    /// # Errors
    /// [`Error`] if there is no such run, its annotation cannot be read, or its folder cannot be written.
    pub fn annotate(&mut self, id: &str, cause: Option<&str>, fix: Option<&str>) -> Result<Annotation, Error> {
        let folder = self.runs_dir().join(id);
        if !folder.join("run.json").exists() {
            return Err(Error::NoSuchRun(format!("run folder {id:?} not found")));
        }
        // Never overwrite an unreadable annotation: fail with an error that names the file.
        let before = read_annotation(&folder)?;
        let before = before.unwrap_or(Annotation { schema_version: 1, cause: None, fix: None, at: Timestamp::MIN });
        let new = |text: Option<&str>, before| match text {
            None => before,
            Some(text) => Some(text.to_owned()).filter(|text| !text.is_empty()),
        };
        // When annotations are merged, the later one wins. Give this one a later time than the one it replaces, even if
        // the clock was set back.
        let at = Timestamp::now().max(before.at.saturating_add(Span::new().milliseconds(1)).unwrap_or(before.at));
        let annotation =
            bounded(Annotation { cause: new(cause, before.cause), fix: new(fix, before.fix), at, ..before });
        self.write_annotation(id, &folder.join("annotation.json"), &annotation)?;
        Ok(annotation)
    }

    /// Imports an annotation from another machine, unless the local one is newer.
    pub(crate) fn merge_annotation(&mut self, id: &str, annotation: &Annotation) -> Result<(), Error> {
        let before = self.run(id)?.run.annotation;
        if before.is_some_and(|before| before.order() >= annotation.order()) {
            return Ok(());
        }
        let path = self.runs_dir().join(id).join("annotation.json");
        self.write_annotation(id, &path, annotation)
    }

    fn write_annotation(&mut self, id: &str, path: &Utf8Path, annotation: &Annotation) -> Result<(), Error> {
        let text = serde_json::to_vec_pretty(annotation)
            .map_err(|error| Error::Document { path: path.to_string(), why: error.to_string() })?;
        files::write_atomically(path, &text)?;
        self.write(|tx| rows::annotate(tx, id, annotation))
    }
}
