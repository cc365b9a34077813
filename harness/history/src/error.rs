//! Errors of the history. None of them makes a run fail.

use std::io;

use camino::Utf8PathBuf;
use thiserror::Error;

/// Why the history could not do what was asked.
#[derive(Debug, Error)]
pub enum Error {
    /// The index could not be read or written.
    #[error("using the index of runs {path}")]
    Index {
        /// Its file.
        path: Utf8PathBuf,
        /// The SQLite error.
        source: rusqlite::Error,
    },
    /// The index was written by a newer harness.
    #[error("the index of runs {path} has version {found}; this harness knows versions up to {newest}")]
    Newer {
        /// Its file.
        path: Utf8PathBuf,
        /// Its version.
        found: i64,
        /// The newest version that this harness supports.
        newest: i64,
    },
    /// A folder or file could not be read or written.
    #[error("{action} {path}")]
    Io {
        /// What was tried.
        action: &'static str,
        /// The folder or file.
        path: Utf8PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A document or archive is not valid.
    #[error("{path}: {why}")]
    Document {
        /// Where it is.
        path: String,
        /// What is wrong with it.
        why: String,
    },
    /// Two runs have the same id but different records.
    #[error("the run {id} is there twice with different records: {ours} and {theirs}")]
    Conflict {
        /// The id.
        id: String,
        /// Where the first one is.
        ours: String,
        /// Where the second one is.
        theirs: String,
    },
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
            return Some(
                "use the newer harness, or remove the file: it is made again from the run folders, which stay as they are",
            );
        }
        match self.code()? {
            DiskFull | SystemIoFailure => Some(record::error::NO_SPACE_HINT),
            DatabaseBusy | DatabaseLocked => Some("another harness is writing it; try again"),
            CannotOpen | PermissionDenied | ReadOnly => Some("choose a folder that can be written with --state-dir"),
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
