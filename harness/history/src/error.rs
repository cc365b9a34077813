//! Errors of the history. None of them makes a run fail.

use std::io;

use camino::Utf8PathBuf;
use thiserror::Error;

/// Why the history could not do what was asked.
#[derive(Debug, Error)]
pub enum Error {
    #[error("failed to access the run index {path}")]
    Index { path: Utf8PathBuf, source: rusqlite::Error },
    /// The index was written by a newer harness.
    #[error("the run index {path} has version {found}, but this harness only supports versions up to {newest}")]
    Newer {
        path: Utf8PathBuf,
        found: i64,
        /// The newest version that this harness supports.
        newest: i64,
    },
    #[error("failed to {action} {path}")]
    Io {
        /// A verb, such as `read`.
        action: &'static str,
        path: Utf8PathBuf,
        source: io::Error,
    },
    /// A document or archive is not valid.
    #[error("{path}: {why}")]
    Document { path: String, why: String },
    /// Two runs have the same id but different records.
    #[error("found two different runs with the id {id}: {ours} and {theirs}")]
    Conflict { id: String, ours: String, theirs: String },
    /// No run, or more than one, matches what was given.
    #[error("{0}")]
    NoSuchRun(String),
}

impl Error {
    /// Whether the index file is corrupt or not a database.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        use rusqlite::ErrorCode::{DatabaseCorrupt, NotADatabase};
        self.code().is_some_and(|code| matches!(code, DatabaseCorrupt | NotADatabase))
    }

    /// A hint on how to fix the error, if there is one.
    #[must_use]
    pub fn hint(&self) -> Option<&'static str> {
        use rusqlite::ErrorCode::{
            CannotOpen, DatabaseBusy, DatabaseLocked, DiskFull, PermissionDenied, ReadOnly, SystemIoFailure,
        };
        if matches!(self, Self::Newer { .. }) {
            return Some("upgrade the harness, or delete the file; it will be rebuilt from the run folders");
        }
        match self.code()? {
            DiskFull | SystemIoFailure => Some(record::error::NO_SPACE_HINT),
            DatabaseBusy | DatabaseLocked => Some("another harness process is writing to the index; try again"),
            CannotOpen | PermissionDenied | ReadOnly => Some("use --state-dir to choose a writable folder"),
            _ => None,
        }
    }

    fn code(&self) -> Option<rusqlite::ErrorCode> {
        match self {
            Self::Index { source, .. } => source.sqlite_error_code(),
            _ => None,
        }
    }
}
