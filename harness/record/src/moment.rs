//! When a fault with `after` has come, and which files a power cut has damaged.

use serde::{Deserialize, Serialize};

use crate::recording::Damage;

/// The moment of one fault.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct MomentRecord {
    /// What has injected the fault: `step 2`, or `the first start of server-1`.
    pub place: String,
    /// The round of the enclosing `repeat`, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub round: Option<u32>,
    /// When it came, in the time of hardware, as it would be written under `after`.
    pub after_ms: u64,
    /// The range from which that time was chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range_ms: Option<[u64; 2]>,
    /// How long it was to last, in the time of hardware, if the step has `for`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// The range from which that duration was chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_range_ms: Option<[u64; 2]>,
    /// Whether the steps under `during`, or k3s's first start, were still running. True for a fault without steps.
    pub was_running: bool,
    /// Whether the fault has tested nothing, because it came after its steps.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub missed: bool,
    /// The last line of the nodes' journals before it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_line: Option<String>,
    /// For a power cut at a log line, the time from the line's arrival until the vCPUs had stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_arrival_us: Option<u64>,
    /// The same from the line's own timestamp.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_timestamp_us: Option<u64>,
}

/// A file that a power cut has damaged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct DamagedFile {
    /// The node that has it.
    pub node: String,
    /// Its path on that node.
    pub path: String,
    /// Its size.
    pub size_bytes: u64,
    /// What is wrong with it, if a recording shows that. Otherwise it is empty or, if it has a size, all zeros.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<Damage>,
    /// What has cut the power: `step 2`, or `the first start of server-1`.
    pub cut: String,
}
