//! Reads records back, from this machine or another, and of any version of the harness.
//!
//! Fields that an older version did not write get their defaults. Fields that only a newer version writes are ignored.
//! An unrecognized name, such as a new phase, is kept as text. Texts are untrusted: callers truncate and escape them.

mod plan;
mod verdict;

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt as _;

use camino::Utf8Path;
use jiff::Timestamp;
use nix::fcntl::OFlag;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

pub use self::plan::{StoredBond, StoredNic, StoredNode, StoredPlan};
pub(crate) use self::verdict::stored_damage;
pub use self::verdict::{StoredEvidence, StoredFailure, StoredPhase, StoredTest, StoredVerdict};
use crate::exit::Blame;
use crate::machines::FoundK3s;
use crate::origin::{Attempt, Origin, Tested};

/// Maximum size in bytes of a document that is read back, such as `verdict.json`. The test cases of one step take at
/// most 2 MiB, so seven such steps fit.
pub const DOCUMENT_BYTES_MAX: u64 = 16 << 20;

/// The message for a run that passed although its scenario expects a failure.
pub(crate) const PASSED_UNEXPECTEDLY: &str = "it passed where the scenario expects a failure";

/// Opens a regular file of a run folder; `None` if it does not exist. Symlinks are rejected, and a FIFO does not block.
///
/// # Errors
/// Fails on I/O errors, or if the path is not a regular file.
pub fn open(path: &Utf8Path) -> io::Result<Option<File>> {
    let flags = (OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits();
    let file = match OpenOptions::new().read(true).custom_flags(flags).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if file.metadata()?.is_file() { Ok(Some(file)) } else { Err(io::Error::other("not a regular file")) }
}

/// Reads a file that [`open`] accepts, as [`read_at_most`] does.
pub fn read_file(path: &Utf8Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    open(path)?.map(|file| read_at_most(file, bytes_max)).transpose()
}

/// Reads to the end. Fails with [`io::ErrorKind::FileTooLarge`] if there are more than `bytes_max` bytes.
pub fn read_at_most(from: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("file is larger than {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// Parses a document, which an editor on another machine may have saved in another encoding.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    serde_json::from_str(&support::text::encoding::decode(bytes.to_vec()).map_err(serde_json::Error::custom)?)
}

/// Reads and parses a document; `None` if it is missing, too large or invalid.
#[must_use]
pub fn load<T: DeserializeOwned>(path: &Utf8Path) -> Option<T> {
    parse(&read_file(path, DOCUMENT_BYTES_MAX).ok()??).ok()
}

/// Like [`parse`], but drops the top-level fields that are invalid. `minimal` is the smallest valid document.
fn salvage<T: DeserializeOwned>(bytes: &[u8], minimal: &Value) -> Option<T> {
    parse(bytes).ok().or_else(|| {
        let mut fields: Map<String, Value> = parse(bytes).ok()?;
        fields.retain(|name, value| {
            let mut alone = minimal.clone();
            alone[name] = value.clone();
            T::deserialize(alone).is_ok()
        });
        T::deserialize(Value::Object(fields)).ok()
    })
}

/// The parts of `run.json` that are read back.
#[derive(Debug, Deserialize)]
pub struct StoredHeader {
    pub run: String,
    /// The scenario's name, or the command's.
    pub scenario: String,
    pub started: Timestamp,
    /// A description of the k3s under test.
    #[serde(default)]
    pub k3s: String,
    #[serde(default)]
    pub command: Vec<String>,
    /// The options that select what is tested and how, as `--name=value`, including those from environment variables
    /// and `harness.yaml`.
    #[serde(default)]
    pub options: Vec<String>,
    #[serde(default)]
    pub harness_version: String,
    #[serde(default, deserialize_with = "known_or_default")]
    pub tested: Tested,
    #[serde(default, deserialize_with = "known_or_default")]
    pub origin: Origin,
    #[serde(default, deserialize_with = "known_or_default")]
    pub attempt: Option<Attempt>,
}

impl StoredHeader {
    /// The description of the k3s under test. One in the user's own image is only known once a node has booted.
    #[must_use]
    pub fn k3s_label(&self, verdict: Option<&StoredVerdict>) -> String {
        verdict.and_then(|verdict| FoundK3s::label_of_all(&verdict.k3s_found)).unwrap_or_else(|| self.k3s.clone())
    }

    /// Reads only the run's id. `None` for another program's `run.json`, which names no lab.
    #[must_use]
    pub fn salvage_id(bytes: &[u8]) -> Option<String> {
        let header: Value = parse(bytes).ok()?;
        header["lab"].as_str().and(header["run"].as_str()).map(str::to_owned)
    }
}

/// Deserializes a field that a newer harness may have written. An unrecognized value becomes the default, so the rest
/// of the document stays usable.
///
/// # Errors
/// Fails if the value is not valid JSON.
pub fn known_or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(from: D) -> Result<T, D::Error> {
    let value = Value::deserialize(from)?;
    Ok(serde_json::from_value(value).unwrap_or_default())
}

/// The prefix of part names that refer to steps.
const STEP_PREFIX: &str = "step ";

/// The name of a part of a run for readers of records: its phase, or its step as in `step 3 the app answers`.
#[must_use]
pub fn part_name(phase: &str, step: Option<&str>) -> String {
    step.map_or_else(|| phase.to_owned(), |step| format!("{STEP_PREFIX}{step}"))
}

/// Whether a part name refers to a single step. The `steps` phase itself does not count.
#[must_use]
pub fn is_step(part: &str) -> bool {
    part.starts_with(STEP_PREFIX)
}

/// Whether a failure counts against the test: the product or the scenario's configuration is to blame, as in
/// `harness detect`. Unknown blame counts too, so that no failure is lost.
#[must_use]
pub fn blames_test(blame: Option<Blame>) -> bool {
    !matches!(blame, Some(Blame::Environment | Blame::Harness | Blame::Interrupted))
}

/// Returns the step that caused a failure in `part`, if any. The step describes the failure best: a failure mode may
/// explain it, but does not replace it. A step is not at fault if the environment or the harness is to blame.
#[must_use]
pub fn step_at_fault(blame: Option<Blame>, part: Option<&str>) -> Option<&str> {
    part.filter(|part| blames_test(blame) && is_step(part))
}

/// A failure that a mode or a look-alike explains, in one line: `FM-2 token mismatch on server-2`.
#[must_use]
pub fn known_failure(mode: &str, name: &str, node: Option<&str>) -> String {
    let on_node = node.map_or_else(String::new, |node| format!(" on {node}"));
    format!("{mode} {name}{on_node}")
}

/// Returns why a run failed although none of its phases did: it left something behind, or passed although its scenario
/// expects a failure. `None` if neither applies.
#[must_use]
pub fn failed_at_its_end(leftovers: &[String], failure_expected: bool) -> Option<String> {
    if leftovers.is_empty() {
        return failure_expected.then(|| PASSED_UNEXPECTEDLY.to_owned());
    }
    Some(format!("left behind: {}", leftovers.join(", ")))
}
