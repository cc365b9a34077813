//! Reads records back, from this machine or another, and of any version of the harness.
//!
//! Fields that an older version did not write get their defaults. Fields that only a newer version writes are ignored.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;

use camino::Utf8Path;
use jiff::Timestamp;
use nix::fcntl::OFlag;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

use crate::exit::Blame;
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
    if file.metadata()?.is_file() { Ok(Some(file)) } else { Err(io::Error::other("it is not a file")) }
}

/// The parts of `run.json` that are read back.
#[derive(Debug, Deserialize)]
pub struct KeptHeader {
    /// The run's id.
    pub run: String,
    /// The scenario's name, or the command's.
    pub scenario: String,
    /// When it began.
    pub started: Timestamp,
    /// A description of the k3s under test.
    #[serde(default)]
    pub k3s: String,
    /// The command line.
    #[serde(default)]
    pub command: Vec<String>,
    /// The options that select what is tested and how, as `--name=value`, including those from environment variables
    /// and `harness.yaml`.
    #[serde(default)]
    pub options: Vec<String>,
    /// Version of the harness.
    #[serde(default)]
    pub harness_version: String,
    /// What was tested.
    #[serde(default, deserialize_with = "known_or_default")]
    pub tested: Tested,
    /// The sources, the CI job and the machine it was started from.
    #[serde(default, deserialize_with = "known_or_default")]
    pub origin: Origin,
    /// The attempt it was, if any.
    #[serde(default, deserialize_with = "known_or_default")]
    pub attempt: Option<Attempt>,
}

/// Deserializes a field that a newer harness may have written. An unrecognized value becomes the default, so the rest
/// of the document stays usable.
///
/// # Errors
/// Fails if the value is not valid JSON.
pub fn known_or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(from: D) -> Result<T, D::Error> {
    let value = serde_json::Value::deserialize(from)?;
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
