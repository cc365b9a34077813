//! Finds and reads runs in a folder or a zip archive. Both are untrusted: names are validated before use as paths,
//! symlinks are not followed, and all sizes are limited.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::rc::Rc;

use camino::{Utf8Path, Utf8PathBuf};
use zip::ZipArchive;

use crate::{Error, files};

/// Maximum number of runs in one folder or archive.
const RUNS_MAX: usize = 200_000;
/// Maximum number of files in one run.
pub(crate) const FILES_MAX: usize = 10_000;
/// Maximum size of a copied file in bytes, equal to the limit of `events.ndjson`.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 20;
/// Maximum bytes copied per run.
pub(crate) const RUN_BYTES_MAX: u64 = 512 << 20;
/// The files of a run that the history reads.
pub(crate) const DOCUMENTS: [&str; 3] = ["run.json", "verdict.json", "annotation.json"];
/// Maximum size of an archive's table of contents, which is held in memory.
const CONTENTS_BYTES_MAX: u64 = 256 << 20;
/// Maximum depth at which runs are searched for: an artifact's folder, a state folder, `runs`.
const DEPTH_MAX: usize = 4;
/// Longest name of a file or folder, bytes.
const NAME_BYTES_MAX: usize = 200;

/// A folder or an archive with runs.
pub(crate) enum RunsSource {
    Folder,
    Zip(Box<ZipArchive<Metered>>),
}

/// A run in a folder or an archive.
pub(crate) struct FoundRun {
    /// Its path, for error messages.
    pub(crate) path: String,
    at: Location,
}

enum Location {
    Folder(Utf8PathBuf),
    /// The archive index of each of its files, by name.
    Members(BTreeMap<String, usize>),
}

/// A file of a run.
pub(crate) struct Entry {
    /// Its path below the run's folder.
    pub(crate) name: String,
    /// Its declared size.
    pub(crate) bytes: u64,
    /// Whether the file is copied. Oversized files are not: see [`exclude_oversized`].
    pub(crate) is_copied: bool,
    at: usize,
}

impl Entry {
    fn new(name: String, bytes: u64, at: usize) -> Self {
        Self { name, bytes, is_copied: true, at }
    }
}

/// Excludes files larger than [`FILE_BYTES_MAX`], then the largest remaining ones until the total is at most
/// [`RUN_BYTES_MAX`]. The second pass never excludes [`DOCUMENTS`].
fn exclude_oversized(entries: &mut [Entry]) {
    let mut bytes = 0;
    for entry in entries.iter_mut() {
        entry.is_copied = entry.bytes <= FILE_BYTES_MAX;
        bytes += if entry.is_copied { entry.bytes } else { 0 };
    }
    let others = entries.iter_mut().filter(|entry| entry.is_copied && !DOCUMENTS.contains(&entry.name.as_str()));
    let mut others: Vec<&mut Entry> = others.collect();
    others.sort_by_key(|entry| Reverse(entry.bytes));
    for entry in others {
        if bytes <= RUN_BYTES_MAX {
            break;
        }
        entry.is_copied = false;
        bytes -= entry.bytes;
    }
}

impl RunsSource {
    /// Finds the runs in a folder or an archive.
    pub(crate) fn open(path: &Utf8Path) -> Result<(Self, Vec<FoundRun>), Error> {
        let failed = |source| Error::Io { action: "read", path: path.to_owned(), source };
        if fs::metadata(path).map_err(failed)?.is_dir() {
            return Ok((Self::Folder, runs_in_folder(path)?));
        }
        let mut archive = open_archive(path)?;
        let found_runs = runs_in_archive(path, &mut archive)?;
        Ok((Self::Zip(Box::new(archive)), found_runs))
    }

    /// Lists the regular files of a run, sorted by name.
    pub(crate) fn entries(&mut self, found_run: &FoundRun) -> Result<Vec<Entry>, Error> {
        let mut entries = match (&mut *self, &found_run.at) {
            (_, Location::Folder(folder)) => list_files(folder)?,
            (Self::Zip(archive), Location::Members(members)) => {
                let mut entries = Vec::with_capacity(members.len());
                for (name, &at) in members {
                    let member = archive.by_index_raw(at).map_err(|error| damaged(&found_run.path, name, &error))?;
                    entries.push(Entry::new(name.clone(), member.size(), at));
                }
                entries
            }
            (Self::Folder, Location::Members(_)) => Vec::new(),
        };
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        if entries.len() > FILES_MAX {
            let why = format!("run has more than {FILES_MAX} files");
            return Err(Error::Document { path: found_run.path.clone(), why });
        }
        exclude_oversized(&mut entries);
        Ok(entries)
    }

    /// Reads a file of a run. Fails if it has more than `max` bytes, whatever size the archive declares.
    pub(crate) fn read(&mut self, found_run: &FoundRun, entry: &Entry, max: u64) -> Result<Vec<u8>, Error> {
        let path = || format!("{}/{}", found_run.path, entry.name);
        match (self, &found_run.at) {
            (_, Location::Folder(folder)) => files::read_bounded(&folder.join(&entry.name), max)?
                .ok_or_else(|| Error::Document { path: path(), why: "file no longer exists".to_owned() }),
            (Self::Zip(archive), Location::Members(_)) => {
                let member =
                    archive.by_index(entry.at).map_err(|error| damaged(&found_run.path, &entry.name, &error))?;
                record::stored_run::read_at_most(member, max).map_err(|error| match error.kind() {
                    io::ErrorKind::FileTooLarge => Error::Document { path: path(), why: error.to_string() },
                    _ => damaged(&found_run.path, &entry.name, &error),
                })
            }
            (Self::Folder, Location::Members(_)) => Ok(Vec::new()),
        }
    }

    /// Copies files of a run into a folder.
    pub(crate) fn copy(&mut self, found_run: &FoundRun, entries: &[Entry], folder: &Utf8Path) -> Result<(), Error> {
        for entry in entries.iter().filter(|entry| entry.is_copied) {
            files::write_below(folder, &entry.name, &self.read(found_run, entry, FILE_BYTES_MAX)?)?;
        }
        Ok(())
    }
}

pub(crate) fn damaged(place: &str, name: &str, error: &dyn std::error::Error) -> Error {
    Error::Document { path: format!("{place}/{name}"), why: format!("file is corrupt: {error}") }
}

/// Opens an archive and reads its table of contents.
pub(crate) fn open_archive(path: &Utf8Path) -> Result<ZipArchive<Metered>, Error> {
    let failed = |source| Error::Io { action: "read", path: path.to_owned(), source };
    // Opening a named pipe would wait for a writer.
    if !fs::metadata(path).map_err(failed)?.is_file() {
        return Err(Error::Document { path: path.to_string(), why: "not a folder or a regular file".to_owned() });
    }
    let file = File::open(path).map_err(failed)?;
    let left = Rc::new(Cell::new(CONTENTS_BYTES_MAX));
    let metered = Metered { file: BufReader::new(file), left: Rc::clone(&left) };
    let archive = ZipArchive::new(metered).map_err(|error| Error::Document {
        path: path.to_string(),
        why: format!("invalid or truncated zip archive: {error}"),
    })?;
    left.set(u64::MAX);
    Ok(archive)
}

/// An archive file with a read limit, which applies while the table of contents is read.
pub(crate) struct Metered {
    file: BufReader<File>,
    left: Rc<Cell<u64>>,
}

impl Read for Metered {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        let left = self.left.get().checked_sub(count as u64);
        self.left.set(left.ok_or_else(|| io::Error::other("the archive's table of contents is too large"))?);
        Ok(count)
    }
}

impl Seek for Metered {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

/// Finds the run folders at or below `path`.
fn runs_in_folder(path: &Utf8Path) -> Result<Vec<FoundRun>, Error> {
    let mut found = Vec::new();
    let mut pending = vec![(path.to_owned(), 0)];
    while let Some((folder, depth)) = pending.pop() {
        if folder.join("run.json").symlink_metadata().is_ok() {
            found.push(FoundRun { path: folder.to_string(), at: Location::Folder(folder) });
            if found.len() > RUNS_MAX {
                return Err(Error::Document {
                    path: path.to_string(),
                    why: format!("contains more than {RUNS_MAX} runs"),
                });
            }
        } else if depth < DEPTH_MAX {
            pending.extend(
                children(&folder)?.into_iter().filter(|(_, kind)| kind.is_dir()).map(|(path, _)| (path, depth + 1)),
            );
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(found)
}

fn children(folder: &Utf8Path) -> Result<Vec<(Utf8PathBuf, fs::FileType)>, Error> {
    let failed = |source| Error::Io { action: "list", path: folder.to_owned(), source };
    let mut children = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        // Skip names that are not UTF-8: the harness never creates them.
        if let Ok(path) = Utf8PathBuf::from_path_buf(entry.path()) {
            children.push((path, entry.file_type().map_err(failed)?));
        }
    }
    Ok(children)
}

/// The files below a run folder.
fn list_files(root: &Utf8Path) -> Result<Vec<Entry>, Error> {
    let mut entries = Vec::new();
    let mut pending = vec![root.to_owned()];
    while let Some(folder) = pending.pop() {
        for (path, kind) in children(&folder)? {
            let Some(name) = path.strip_prefix(root).ok().filter(|name| is_safe_relative_path(name.as_str())) else {
                continue;
            };
            if kind.is_dir() {
                pending.push(path);
            } else if let Some(meta) = path.symlink_metadata().ok().filter(|_| kind.is_file()) {
                entries.push(Entry::new(name.to_string(), meta.len(), 0));
            }
            if entries.len() > FILES_MAX || pending.len() > FILES_MAX {
                return Ok(entries);
            }
        }
    }
    Ok(entries)
}

/// Finds the runs in an archive. A run consists of the files next to and below a `run.json`.
fn runs_in_archive(path: &Utf8Path, archive: &mut ZipArchive<Metered>) -> Result<Vec<FoundRun>, Error> {
    let mut members = Vec::with_capacity(archive.len());
    for at in 0..archive.len() {
        let member = archive.by_index_raw(at).map_err(|error| damaged(path.as_str(), "", &error))?;
        // Skip names that are not UTF-8: the harness never creates them.
        let Ok(name) = member.name() else { continue };
        // Some Windows programs use `\` as the path separator.
        let name = name.replace('\\', "/").trim_start_matches("./").to_owned();
        if member.is_file() && !member.is_symlink() && is_safe_relative_path(&name) {
            members.push((name, at));
        }
    }
    let roots: HashSet<&str> = members.iter().filter_map(|(name, _)| root_of(name)).collect();
    let mut runs: BTreeMap<&str, BTreeMap<String, usize>> = BTreeMap::new();
    for (name, at) in &members {
        // Runs do not nest, so the outermost `run.json` wins.
        let ends = std::iter::once(0).chain(name.match_indices('/').map(|(at, _)| at + 1));
        let Some(root) = ends.map(|end| &name[..end]).find(|root| roots.contains(root)) else { continue };
        let file = name[root.len()..].to_owned();
        if runs.entry(root).or_default().insert(file, *at).is_some() {
            return Err(Error::Document {
                path: format!("{path}/{name}"),
                why: "duplicate entry in the archive".to_owned(),
            });
        }
    }
    if runs.len() > RUNS_MAX {
        return Err(Error::Document { path: path.to_string(), why: format!("contains more than {RUNS_MAX} runs") });
    }
    let place = |(root, files): (&str, _)| FoundRun {
        path: format!("{path}/{root}").trim_end_matches('/').to_owned(),
        at: Location::Members(files),
    };
    Ok(runs.into_iter().map(place).collect())
}

/// If `name` is a `run.json`, returns its folder including the trailing `/`.
fn root_of(name: &str) -> Option<&str> {
    name.strip_suffix("run.json").filter(|root| root.is_empty() || root.ends_with('/'))
}

/// Whether `name` is a relative path that stays inside its folder on any platform.
fn is_safe_relative_path(name: &str) -> bool {
    let is_name = |part: &str| {
        !part.is_empty()
            && part.len() <= NAME_BYTES_MAX
            && !matches!(part, "." | "..")
            && !part.contains(|c: char| c.is_control() || c == '\\')
    };
    name.split('/').count() <= 2 * DEPTH_MAX && name.split('/').all(is_name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Record, State};

    #[test]
    fn the_largest_files_are_left_out_until_the_run_fits() {
        let state = State::new();
        let folder = state.add(&Record::new(1));
        // Sparse files stand in for the large files that a run may leave.
        let mib = |name: &str, mib: u64| File::create(folder.join(name)).unwrap().set_len(mib << 20).unwrap();
        mib("journal.log", 256);
        (0..70).for_each(|n| mib(&format!("core-{n:02}"), 8));
        mib("events.ndjson", 12);
        let (mut runs_source, found_runs) = RunsSource::open(&folder).unwrap();
        let entries = runs_source.entries(&found_runs[0]).unwrap();
        let (copied, left_out): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| entry.is_copied);
        let left_out: Vec<&str> = left_out.iter().map(|entry| entry.name.as_str()).collect();
        assert_eq!(
            left_out,
            [
                "core-00",
                "core-01",
                "core-02",
                "core-03",
                "core-04",
                "core-05",
                "core-06",
                "events.ndjson",
                "journal.log"
            ]
        );
        assert!(copied.iter().map(|entry| entry.bytes).sum::<u64>() <= RUN_BYTES_MAX);
        assert!(DOCUMENTS[..2].iter().all(|name| copied.iter().any(|entry| entry.name == *name)));
    }
}
