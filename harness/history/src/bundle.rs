//! A bundle: one run in a zip archive, for inspection on another machine. It is a pack of that run with secrets
//! redacted, plus an HTML report for readers without the harness.

use camino::{Utf8Path, Utf8PathBuf};
use support::text::redact::Redactor;

use crate::find_runs::{RUN_BYTES_MAX, RunsSource};
use crate::pack::{Archive, add_run};
use crate::{Error, files};

/// Name of the page in a bundle.
const PAGE: &str = "report.html";
/// Maximum total size unpacked from an archive, in bytes.
const UNPACKED_BYTES_MAX: u64 = 4 * RUN_BYTES_MAX;

/// What was written into a bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bundled {
    /// The number of the run's files in the bundle.
    pub files: usize,
    /// Files that secrets were removed from.
    pub redacted: Vec<String>,
    /// Files that were omitted because they are too large.
    pub left_out: Vec<String>,
}

/// Writes a run folder into a bundle, with `page` as its HTML report. The file appears at `path` only once it is
/// complete.
///
/// # Errors
/// [`Error`] if the run folder cannot be read or the file cannot be written.
pub fn write(path: &Utf8Path, run: &Utf8Path, page: &str, redactor: &Redactor) -> Result<Bundled, Error> {
    let mut archive = Archive::begin(path)?;
    archive.add(PAGE, page.as_bytes())?;
    let (mut files, mut redacted) = (0, Vec::new());
    // Run folders are redacted when they are written, but this one may predate secrets that the redactor knows now, or
    // come from another machine.
    let mut clean = |name: &str, bytes: Vec<u8>| {
        files += 1;
        let text = String::from_utf8_lossy(&bytes);
        match redactor.clean(&text) {
            std::borrow::Cow::Borrowed(_) => bytes,
            std::borrow::Cow::Owned(cleaned) => {
                redacted.push(name.to_owned());
                cleaned.into_bytes()
            }
        }
    };
    let unit = add_run(&mut archive, run, &mut clean)?;
    let left_out = unit.left_out.clone();
    archive.finish("", None, vec![unit])?;
    Ok(Bundled { files, redacted, left_out })
}

/// Unpacks each run of an archive into its own folder below `to`. Files that are too large for a pack are skipped.
///
/// # Errors
/// [`Error`] if the archive is damaged, has no runs or is too large, or if the folders cannot be written.
pub fn unpack(archive: &Utf8Path, to: &Utf8Path) -> Result<Vec<Utf8PathBuf>, Error> {
    let invalid = |why: String| Error::Document { path: archive.to_string(), why };
    let (mut runs_source, found_runs) = RunsSource::open(archive)?;
    if found_runs.is_empty() {
        return Err(invalid("no runs found (it contains no run.json)".to_owned()));
    }
    let (mut folders, mut bytes_left) = (Vec::with_capacity(found_runs.len()), UNPACKED_BYTES_MAX);
    for (number, found_run) in found_runs.iter().enumerate() {
        let folder = to.join(number.to_string());
        files::make_folder(&folder)?;
        let entries = runs_source.entries(found_run)?;
        let bytes = entries.iter().filter(|entry| entry.is_copied).map(|entry| entry.bytes).sum();
        let too_much = || {
            invalid(format!(
                "runs are larger than {} MiB in total; try `harness history import`",
                UNPACKED_BYTES_MAX >> 20
            ))
        };
        bytes_left = bytes_left.checked_sub(bytes).ok_or_else(too_much)?;
        runs_source.copy(found_run, &entries, &folder)?;
        folders.push(folder);
    }
    Ok(folders)
}
