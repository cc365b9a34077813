//! A pack: the records of a shard's runs in one file, to be merged with those of the other shards.
//!
//! It is a zip archive with `runs/ID/…` and `pack.json`, which lists every run with a digest of all its files. A
//! truncated or altered pack is rejected as a whole.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::mem::ManuallyDrop;

use camino::{Utf8Path, Utf8PathBuf};
use record::origin::scenario_of;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use support::text::hex;
use tempfile::TempPath;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

use crate::find_runs::{self, FILE_BYTES_MAX, FoundRun, RunsSource};
use crate::run::{IndexedRun, RecordDigest};
use crate::run_folder::Documents;
use crate::{Error, is_run_id};

/// Version of `pack.json`.
const SCHEMA_VERSION: u32 = 1;
/// Name of the list in a pack.
const LIST: &str = "pack.json";
/// Largest `pack.json`, bytes.
const LIST_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of runs in a pack.
const UNITS_MAX: usize = 10_000;

/// `pack.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackList {
    pub schema_version: u32,
    /// The campaign whose attempts these are; empty for a bundle, which has one run.
    pub campaign: String,
    /// The shard, `3/10`.
    pub shard: Option<String>,
    pub units: Vec<Unit>,
}

/// A run of a pack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unit {
    pub run: String,
    /// The scenario's name, or the command's.
    pub name: String,
    /// The attempt's number; `None` if the run is not an attempt.
    pub attempt: Option<u32>,
    /// Distinguishes this record of the run from others with the same id.
    pub record: RecordDigest,
    /// SHA-256 of all its files with their names, hexadecimal.
    pub sha256: String,
    /// Files that were too large to include.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
}

/// A pack that has been read and verified.
#[derive(Debug, Clone)]
pub struct Pack {
    pub path: Utf8PathBuf,
    pub list: PackList,
    /// Its runs, in the order of the list.
    pub runs: Vec<IndexedRun>,
}

/// Writes the records of runs into a pack. The file appears at `path` only once it is complete.
///
/// # Errors
/// [`Error`] if a run folder cannot be read or the pack cannot be written.
pub fn write(path: &Utf8Path, campaign: &str, shard: Option<&str>, runs: &[Utf8PathBuf]) -> Result<PackList, Error> {
    if runs.len() > UNITS_MAX {
        let why = format!("a pack holds at most {UNITS_MAX} runs, found {}", runs.len());
        return Err(Error::Document { path: path.to_string(), why });
    }
    let mut archive = Archive::begin(path)?;
    let mut units = Vec::with_capacity(runs.len());
    for run in runs {
        units.push(add_run(&mut archive, run, &mut |_, bytes| bytes)?);
    }
    archive.finish(campaign, shard, units)
}

/// A pack that is being written.
pub(crate) struct Archive<'a> {
    path: &'a Utf8Path,
    /// Never dropped unfinished: `ZipWriter` would try to finish the file, and report on standard error that it cannot.
    zip: ManuallyDrop<ZipWriter<BufWriter<File>>>,
    /// The temporary file, which is removed unless the archive is finished.
    unfinished: TempPath,
}

impl<'a> Archive<'a> {
    pub(crate) fn begin(path: &'a Utf8Path) -> Result<Self, Error> {
        let folder = path.parent().filter(|folder| !folder.as_str().is_empty()).unwrap_or(Utf8Path::new("."));
        let file = tempfile::NamedTempFile::new_in(folder).map_err(|source| write_error(path, source))?;
        let (file, unfinished) = file.into_parts();
        Ok(Self { path, zip: ManuallyDrop::new(ZipWriter::new(BufWriter::new(file))), unfinished })
    }

    pub(crate) fn add(&mut self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let options =
            SimpleFileOptions::default().compression_method(CompressionMethod::Deflated).unix_permissions(0o600);
        self.zip.start_file(name, options).map_err(|error| write_error(self.path, io::Error::other(error)))?;
        self.zip.write_all(bytes).map_err(|source| write_error(self.path, source))
    }

    /// Adds the list and moves the pack to its final path.
    pub(crate) fn finish(mut self, campaign: &str, shard: Option<&str>, units: Vec<Unit>) -> Result<PackList, Error> {
        let (campaign, shard) = (campaign.to_owned(), shard.map(str::to_owned));
        let list = PackList { schema_version: SCHEMA_VERSION, campaign, shard, units };
        let path = self.path;
        let text = serde_json::to_vec_pretty(&list).map_err(|error| write_error(path, error.into()))?;
        self.add(LIST, &text)?;
        let zip = ManuallyDrop::into_inner(self.zip);
        let written = zip.finish().map_err(|error| write_error(path, io::Error::other(error)))?;
        let file = written.into_inner().map_err(|error| write_error(path, error.into_error()))?;
        file.sync_all().map_err(|source| write_error(path, source))?;
        self.unfinished.persist(path).map_err(|error| write_error(path, error.error))?;
        Ok(list)
    }
}

fn write_error(path: &Utf8Path, source: io::Error) -> Error {
    Error::Io { action: "write", path: path.to_owned(), source }
}

/// Adds a run folder. `transform` receives the name and content of each file, and returns the content to write.
pub(crate) fn add_run(
    archive: &mut Archive<'_>,
    run: &Utf8Path,
    transform: &mut dyn FnMut(&str, Vec<u8>) -> Vec<u8>,
) -> Result<Unit, Error> {
    let (mut runs_source, found_runs) = RunsSource::open(run)?;
    let [found_run] = &found_runs[..] else {
        return Err(Error::Document { path: run.to_string(), why: "not a run folder".to_owned() });
    };
    let mut add = |id: &str, name: &str, bytes| {
        let bytes = transform(name, bytes);
        archive.add(&format!("runs/{id}/{name}"), &bytes).map(|()| bytes)
    };
    pack_run(&mut runs_source, found_run, &mut add).map(|(unit, _)| unit)
}

/// Receives the run's id and a file's name and content, and returns the content to hash.
type FileVisitor<'a> = &'a mut dyn FnMut(&str, &str, Vec<u8>) -> Result<Vec<u8>, Error>;

/// Passes the files of a run to `visit`, `run.json` first and the others in name order, and builds the run's [`Unit`].
fn pack_run(
    runs_source: &mut RunsSource,
    found_run: &FoundRun,
    visit: FileVisitor<'_>,
) -> Result<(Unit, IndexedRun), Error> {
    let (mut documents, mut digest, mut left_out) = (Documents::default(), Sha256::new(), Vec::new());
    let (mut id, mut total_bytes) = (String::new(), 0);
    let entries = runs_source.entries(found_run)?;
    // `run.json` comes first because it holds the run's id, which is part of every path in the pack.
    let (first, others): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| entry.name == "run.json");
    for entry in first.into_iter().chain(others) {
        if !entry.is_copied {
            left_out.push(entry.name);
            continue;
        }
        // An active run may still be writing to its files, so use the bytes as read now.
        let bytes = runs_source.read(found_run, &entry, FILE_BYTES_MAX)?;
        if entry.name == "run.json" {
            id = Documents { header: bytes.clone(), ..Documents::default() }.run(&found_run.path, 0)?.id;
        }
        let bytes = visit(&id, &entry.name, bytes)?;
        for part in [entry.name.as_bytes(), &bytes] {
            digest.update((part.len() as u64).to_le_bytes());
            digest.update(part);
        }
        total_bytes += bytes.len() as u64;
        match entry.name.as_str() {
            "run.json" => documents.header = bytes,
            "verdict.json" => documents.verdict = Some(bytes),
            "annotation.json" => documents.annotation = Some(bytes),
            _ => {}
        }
    }
    let run = documents.run(&found_run.path, total_bytes)?;
    let unit = Unit {
        run: run.id.clone(),
        name: scenario_of(&run.name).to_owned(),
        attempt: run.attempt.as_ref().map(|attempt| attempt.number),
        record: run.record.clone(),
        sha256: hex(&digest.finalize()),
        left_out,
    };
    Ok((unit, run))
}

/// Whether a file is a pack: a zip archive with a list.
///
/// # Errors
/// [`Error`] if the file cannot be read or is not an intact zip archive.
pub fn is_pack(path: &Utf8Path) -> Result<bool, Error> {
    Ok(path.is_file() && find_runs::open_archive(path)?.index_for_name(LIST).is_some())
}

/// Reads a pack, and checks every run in it against the list.
pub fn read(path: &Utf8Path) -> Result<Pack, Error> {
    let invalid = |why: String| Error::Document { path: path.to_string(), why };
    let list = read_list(path)?;
    let (mut runs_source, found_runs) = RunsSource::open(path)?;
    let mut runs = Vec::with_capacity(list.units.len());
    let mut unlisted: BTreeMap<&str, &FoundRun> =
        found_runs.iter().map(|found_run| (found_run.path.as_str(), found_run)).collect();
    for unit in &list.units {
        let home = format!("{path}/runs/{}", unit.run);
        let found_run =
            unlisted.remove(home.as_str()).ok_or_else(|| invalid(format!("run {} is missing", unit.run)))?;
        let (found, run) = pack_run(&mut runs_source, found_run, &mut |_, _, bytes| Ok(bytes))?;
        let as_listed = Unit { left_out: unit.left_out.clone(), ..found };
        if as_listed != *unit {
            return Err(invalid(format!("run {} was modified after it was packed", unit.run)));
        }
        runs.push(run);
    }
    if let Some(place) = unlisted.keys().next() {
        return Err(invalid(format!("{place} is not listed in {LIST}")));
    }
    Ok(Pack { path: path.to_owned(), list, runs })
}

fn read_list(path: &Utf8Path) -> Result<PackList, Error> {
    use std::io::Read as _;
    let invalid = |why: String| Error::Document { path: path.to_string(), why };
    let mut archive = find_runs::open_archive(path)?;
    let at = archive.index_for_name(LIST).ok_or_else(|| invalid(format!("not a pack: {LIST} is missing")))?;
    let mut text = Vec::new();
    let member = archive.by_index(at).map_err(|error| find_runs::damaged(path.as_str(), LIST, &error))?;
    member
        .take(LIST_BYTES_MAX)
        .read_to_end(&mut text)
        .map_err(|error| find_runs::damaged(path.as_str(), LIST, &error))?;
    let list: PackList =
        serde_json::from_slice(&text).map_err(|error| find_runs::damaged(path.as_str(), LIST, &error))?;
    if list.schema_version != SCHEMA_VERSION {
        return Err(invalid(format!("expected pack version {SCHEMA_VERSION}, found {}", list.schema_version)));
    }
    let mut seen = HashSet::new();
    let invalid_unit = list.units.iter().find(|unit| !is_run_id(&unit.run) || !seen.insert(&unit.run));
    if let Some(unit) = invalid_unit {
        return Err(invalid(format!("duplicate or invalid run id {:?} in {LIST}", unit.run)));
    }
    if list.units.len() > UNITS_MAX {
        return Err(invalid(format!("contains more than {UNITS_MAX} runs")));
    }
    Ok(list)
}
