//! What the history knows of a run.

use std::collections::BTreeMap;

use jiff::Timestamp;
use record::origin::{Attempt, Origin, Tested};
pub use record::outcome::Outcome;
use record::state_search::TriedState;
use record::stored_run::step_at_fault;
use record::sweep::Sample;
use serde::{Deserialize, Serialize};
use verdict::Blame;

/// A run, as read from its folder.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IndexedRun {
    /// Its id, also the name of its folder.
    pub id: String,
    /// Distinguishes two records with the same id.
    pub record: RecordDigest,
    pub started: Timestamp,
    /// How long it took; none if it has no verdict.
    pub elapsed_ms: Option<u64>,
    pub outcome: Outcome,
    /// The scenario's name, or a description of the command. It includes the steps if only some were selected: see
    /// [`Tested::name`].
    pub name: String,
    pub tested: Tested,
    /// A description of the k3s, including whether it was real k3s.
    pub k3s: String,
    /// The guest image; none if the run did not get that far.
    pub image: Option<String>,
    /// The sources, the CI job and the machine it was started from.
    pub origin: Origin,
    /// Which attempt of a campaign it is; `None` for a standalone run.
    pub attempt: Option<Attempt>,
    /// Who is to blame for a failure.
    pub blame: Option<Blame>,
    /// The failure mode or look-alike that explains it.
    pub mode: Option<String>,
    /// The phase that failed.
    pub phase: Option<String>,
    /// The node it failed on.
    pub node: Option<String>,
    /// How guests were run: `kvm` or `tcg`.
    pub accel: Option<String>,
    /// How many times slower than the reference guests ran.
    pub slowdown: Option<f64>,
    /// The size of its records on disk, in bytes.
    pub bytes: u64,
    /// The size of the records that remain after its logs are removed.
    #[serde(default)]
    pub result_bytes: u64,
    /// A user's notes on the run.
    pub annotation: Option<Annotation>,
    /// Data that is only needed when a single run is inspected.
    pub details: Details,
}

impl IndexedRun {
    /// Whether only its result is left: [`crate::Store::collect`] has removed its logs.
    #[must_use]
    pub fn is_only_result(&self) -> bool {
        self.outcome != Outcome::Unfinished && self.bytes <= self.result_bytes
    }

    /// The step that is the cause of its failure, if any: see [`record::stored_run::step_at_fault`].
    #[must_use]
    pub fn step_at_fault(&self) -> Option<&str> {
        step_at_fault(self.blame, self.phase.as_deref()).filter(|_| self.outcome == Outcome::Failed)
    }
}

/// What is shown of a single run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    /// What ended it, in one line; empty for a run that passed.
    pub headline: String,
    /// What the evidence shows, in one line.
    pub finding: Option<String>,
    /// The program's last output, if no mode explains the failure.
    pub last_words: Option<String>,
    /// The phases with their times, in the order they ended.
    pub phases: Vec<PhaseDuration>,
    /// What made the failure more likely.
    pub contributing: Vec<String>,
    /// The lines that the verdict is based on.
    pub evidence: Vec<EvidenceLine>,
    /// The host, as seen during the run.
    pub host: Host,
    /// What was different from k3s's defaults or left out, such as longer timeouts.
    pub caveats: Vec<String>,
    /// The digests of the container images that its nodes pulled, by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pulled_images: BTreeMap<String, String>,
    /// The moment of its fault and the outcome, if the moment was chosen from a range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moment: Option<Box<Sample>>,
    /// The recorded state that it has booted, and the outcome.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<Box<TriedState>>,
    /// Whether nothing has failed in it, but one of its faults has tested nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub missed: bool,
    pub command: Vec<String>,
    pub harness_version: String,
}

/// How long a phase took, or one node's part of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PhaseDuration {
    pub phase: String,
    /// The node, if the phase runs per node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// `ok`, `failed`, `interrupted` or `skipped`.
    pub outcome: String,
    pub elapsed_ms: u64,
    pub attempts: u32,
}

/// A line of evidence.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EvidenceLine {
    /// The sign it matched.
    pub sign: String,
    /// What that means.
    pub says: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    pub text: String,
}

/// The host of a run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Host {
    /// CPUs it has.
    pub cores: Option<u32>,
    /// vCPUs that all VMs on it asked for together.
    pub vcpus_asked: Option<u32>,
    /// Highest CPU pressure (`some avg10`), percent.
    pub cpu_pressure_some_avg10: Option<f64>,
    /// Highest 1-minute load.
    pub load_1m: Option<f64>,
    /// Lowest available memory, MiB.
    pub memory_available_mib: Option<u64>,
}

/// `annotation.json`: a user's notes on a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotation {
    pub schema_version: u32,
    /// The root cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// What fixed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fix: Option<String>,
    /// When this was written.
    pub at: Timestamp,
}

impl Annotation {
    /// The sort key for merging annotations: the later one wins. Ties are broken by the text, so the result does not
    /// depend on the merge order.
    pub(crate) fn order(&self) -> (i64, Option<&str>, Option<&str>) {
        (self.at.as_millisecond(), self.cause.as_deref(), self.fix.as_deref())
    }
}

/// A digest of `run.json` and one of `verdict.json`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RecordDigest(pub(crate) String);

/// How two records with the same id relate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// They are the same.
    Same,
    /// The first was copied before the run had its verdict, which the second has.
    Earlier,
    /// The second was copied before the run had its verdict, which the first has.
    Later,
    /// They are of two different runs.
    Other,
}

impl RecordDigest {
    /// How this record relates to another with the same id.
    #[must_use]
    pub fn relation(&self, other: &Self) -> Relation {
        if self == other {
            return Relation::Same;
        }
        let ours = self.0.split_once('-');
        let theirs = other.0.split_once('-');
        match (ours, theirs) {
            (Some((header, "")), Some((other_header, _))) if header == other_header => Relation::Earlier,
            (Some((header, _)), Some((other_header, ""))) if header == other_header => Relation::Later,
            _ => Relation::Other,
        }
    }

    /// The digest as text: hexadecimal, with a `-` between the two.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}
