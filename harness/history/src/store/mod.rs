//! The index: `$state/history.sqlite`.
//!
//! Several harnesses may write to it concurrently. With SQLite's write-ahead log, readers do not block and writers wait
//! for each other. On a file system that several hosts may share, readers wait too. Every change is one transaction, so
//! a killed harness never leaves a partial change.

pub(crate) mod rows;
mod sync;

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use nix::sys::statfs::{
    BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, F2FS_SUPER_MAGIC, FsType, OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC, statfs,
};
use rusqlite::{Connection, ErrorCode, OpenFlags, Transaction, TransactionBehavior};

use crate::run::IndexedRun;
use crate::{Error, files};
pub use sync::Synced;

/// The migrations from each schema version to the next. Their count is the newest version.
const MIGRATIONS: &[&str] = &[include_str!("../schema.sql")];
/// Schema additions that need no new version, because older harnesses can ignore them. The size of the result is
/// unknown for runs that an older harness wrote.
const COMPATIBLE_ADDITIONS: &str = "
    ALTER TABLE runs ADD COLUMN result_bytes INTEGER NOT NULL DEFAULT 0;
    -- What the totals have counted of runs that are in the index no more, and of failures whose only pass is.
    CREATE TABLE removed (
        id TEXT PRIMARY KEY, name TEXT NOT NULL, outcome TEXT NOT NULL, blame TEXT NOT NULL, known TEXT NOT NULL,
        flaky INTEGER NOT NULL, elapsed_ms INTEGER NOT NULL, started_ms INTEGER NOT NULL
    ) STRICT, WITHOUT ROWID;";
/// The columns for faults at a moment from a range. Older harnesses can ignore them too.
const MOMENT_COLUMNS: &str = "
    ALTER TABLE runs ADD COLUMN position_ppm INTEGER;
    ALTER TABLE runs ADD COLUMN in_window INTEGER NOT NULL DEFAULT 0;";
/// A covering index for the passed runs in [`Store::points`]. It needs no new schema version: SQLite also maintains it
/// when an older harness writes.
const INDEX_OF_PASSES: &str = "CREATE INDEX IF NOT EXISTS passes_with_inputs
     ON runs (started_ms, name, source, branch, runner, k3s, image) WHERE outcome = 'passed'";
/// How long to wait for another harness that writes.
const BUSY_MAX: Duration = Duration::from_secs(5);
/// Name of the index in the state folder.
const FILE_NAME: &str = "history.sqlite";
/// The XFS magic number (linux/magic.h), which nix lacks for musl.
const XFS_SUPER_MAGIC: FsType = FsType(0x5846_5342);
/// File systems that are never shared between hosts.
const LOCAL_FILE_SYSTEMS: [FsType; 6] =
    [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, BTRFS_SUPER_MAGIC, F2FS_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC];

/// The index over runs.
#[derive(Debug)]
pub struct Store {
    connection: Connection,
    path: Utf8PathBuf,
    /// The state folder that it indexes.
    state: Utf8PathBuf,
}

impl Store {
    /// Opens the index of a state folder, creating it if needed. A damaged index is set aside and rebuilt from the run
    /// folders; the second value is then a message that reports this.
    ///
    /// # Errors
    /// [`Error`] if the state folder cannot be written, or a newer harness wrote the index.
    pub fn open(state: &Utf8Path) -> Result<(Self, Option<String>), Error> {
        let inode = index_inode(state);
        match Self::open_without_recovery(state) {
            Err(error) if error.is_damage() => {
                Self::recover(state, inode, &error).map(|(store, message)| (store, Some(message)))
            }
            opened => opened.map(|store| (store, None)),
        }
    }

    /// Opens the index of a state folder and runs `work` on it. If `work` finds the index damaged, it is rebuilt as in
    /// [`Store::open`] and `work` runs again.
    ///
    /// # Errors
    /// [`Error`] from opening the index or from `work`.
    pub fn with<T>(
        state: &Utf8Path,
        mut work: impl FnMut(&mut Self) -> Result<T, Error>,
    ) -> Result<(T, Option<String>), Error> {
        let (mut store, message) = Self::open(state)?;
        let inode = index_inode(state);
        match work(&mut store) {
            Err(error) if error.is_damage() => {
                drop(store);
                let (mut store, message) = Self::recover(state, inode, &error)?;
                Ok((work(&mut store)?, Some(message)))
            }
            done => done.map(|value| (value, message)),
        }
    }

    /// Sets a damaged index aside and builds a new one from the run folders. Also returns a message that reports this.
    fn recover(state: &Utf8Path, inode: Option<u64>, error: &Error) -> Result<(Self, String), Error> {
        let path = state.join(FILE_NAME);
        let aside = state.join(format!("{FILE_NAME}.damaged"));
        let lock = files::Lock::take(state)?;
        // If another harness has replaced the index in the meantime, keep the new one.
        if index_inode(state) == inode {
            let renamed = std::fs::rename(&path, &aside);
            renamed.map_err(|source| Error::Io { action: "rename", path: path.clone(), source })?;
            for suffix in ["-wal", "-shm", "-journal"] {
                // These files belong to the damaged index. They may not exist.
                let _ = std::fs::remove_file(format!("{path}{suffix}"));
            }
        }
        drop(lock);
        let mut store = Self::open_without_recovery(state)?;
        store.sync()?;
        let why = record::error::chain_of(error).join(": ");
        Ok((store, format!("{why}; moved it to {aside} and rebuilt the index from the run folders")))
    }

    fn open_without_recovery(state: &Utf8Path) -> Result<Self, Error> {
        files::make_folder(state)?;
        let path = state.join(FILE_NAME);
        files::make_private(&path)?;
        // With `NOFOLLOW`, SQLite rejects a symlink anywhere in the path. Only the file itself must not be one: the
        // state folder may well be behind a symlink to a larger disk.
        let folder = state.canonicalize_utf8();
        let real = folder.map_err(|source| Error::Io { action: "resolve", path: state.to_owned(), source })?;
        let flags =
            OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX | OpenFlags::SQLITE_OPEN_NOFOLLOW;
        let connection = Connection::open_with_flags(real.join(FILE_NAME), flags)
            .map_err(|source| Error::Index { path: path.clone(), source })?;
        Self { connection, path, state: state.to_owned() }.initialize()
    }

    /// Configures the connection and migrates the schema to the newest version.
    fn initialize(mut self) -> Result<Self, Error> {
        let journal = statfs(self.state.as_std_path()).map_or("delete", |stats| journal_mode(stats.filesystem_type()));
        let set = || -> rusqlite::Result<()> {
            self.connection.busy_timeout(BUSY_MAX)?;
            match self.connection.pragma_update_and_check(None, "journal_mode", journal, |_| Ok(())) {
                // SQLite does not wait for the lock here. Another harness is creating the index, or writing to it in
                // its current journal mode.
                Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => {}
                set => set?,
            }
            self.connection.pragma_update(None, "synchronous", "normal")?;
            self.connection.pragma_update(None, "foreign_keys", true)
        };
        set().map_err(|source| self.index_error(source))?;
        let newest = MIGRATIONS.len() as i64;
        let exists = |name| schema_has(&self.connection, name).map_err(|source| self.index_error(source));
        let has_moments = has_moment_columns(&self.connection).map_err(|source| self.index_error(source))?;
        if self.version()? == newest && exists("passes_with_inputs")? && exists("removed")? && has_moments {
            return Ok(self);
        }
        let path = self.path.clone();
        let found = self.write(|tx| {
            // Another harness may have changed the tables while this one waited.
            let found: i64 = tx.query_row("PRAGMA user_version", [], |row| row.get(0))?;
            for migration in MIGRATIONS.iter().skip(usize::try_from(found).unwrap_or(usize::MAX)) {
                tx.execute_batch(migration)?;
            }
            if found < newest {
                tx.pragma_update(None, "user_version", newest)?;
            }
            if found <= newest {
                tx.execute_batch(INDEX_OF_PASSES)?;
                if !schema_has(tx, "removed")? {
                    tx.execute_batch(COMPATIBLE_ADDITIONS)?;
                }
                if !has_moment_columns(tx)? {
                    tx.execute_batch(MOMENT_COLUMNS)?;
                    tx.execute_batch(include_str!("../judged.sql"))?;
                }
            }
            Ok(found)
        })?;
        if found > newest {
            return Err(Error::Newer { path, found, newest });
        }
        Ok(self)
    }

    fn version(&self) -> Result<i64, Error> {
        self.connection
            .query_row("PRAGMA user_version", [], |row| row.get(0))
            .map_err(|source| self.index_error(source))
    }

    /// Inserts or replaces a run in the index.
    pub fn record(&mut self, run: &IndexedRun) -> Result<(), Error> {
        self.write(|tx| rows::put(tx, run))
    }

    /// Runs `work` as one transaction.
    pub(crate) fn write<T>(&mut self, work: impl FnOnce(&Transaction<'_>) -> rusqlite::Result<T>) -> Result<T, Error> {
        self.transact(work).map_err(|source| self.index_error(source))
    }

    fn transact<T>(&mut self, work: impl FnOnce(&Transaction<'_>) -> rusqlite::Result<T>) -> rusqlite::Result<T> {
        // Take the write lock up front: a transaction that has already read may be unable to upgrade.
        let tx = self.connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let done = work(&tx)?;
        tx.commit()?;
        Ok(done)
    }

    pub(crate) fn runs_dir(&self) -> Utf8PathBuf {
        self.state.join("runs")
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    pub(crate) fn index_error(&self, source: rusqlite::Error) -> Error {
        Error::Index { path: self.path.clone(), source }
    }
}

/// Chooses SQLite's journal mode for a file system. A write-ahead log relies on shared memory, so access from several
/// hosts would corrupt it.
fn journal_mode(file_system: FsType) -> &'static str {
    if LOCAL_FILE_SYSTEMS.contains(&file_system) { "wal" } else { "delete" }
}

/// Whether there is a table or an SQL index of this name.
fn schema_has(connection: &Connection, name: &str) -> rusqlite::Result<bool> {
    connection.query_row("SELECT count(*) > 0 FROM sqlite_schema WHERE name = ?", [name], |row| row.get(0))
}

fn has_moment_columns(connection: &Connection) -> rusqlite::Result<bool> {
    let query = "SELECT count(*) > 0 FROM pragma_table_info('runs') WHERE name = 'in_window'";
    connection.query_row(query, [], |row| row.get(0))
}

/// The inode of the index file, used to detect that it has been replaced.
fn index_inode(state: &Utf8Path) -> Option<u64> {
    std::fs::symlink_metadata(state.join(FILE_NAME)).ok().map(|meta| meta.ino())
}

#[cfg(test)]
mod tests;
