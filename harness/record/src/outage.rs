//! What a probe has measured: its outages, and how closely it looked.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use support::text::{count_of, human_ms};

use crate::fault::FaultStage;

/// A time in which the script of a probe did not succeed on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct OutageRecord {
    /// The probe's step: `3 the app stays up`.
    pub step: String,
    /// The node that ran the script.
    pub node: String,
    /// Why the script did not succeed.
    pub kind: OutageKind,
    /// When it began, on the host's clock.
    pub from: Timestamp,
    /// How long it lasted, give or take the probe's resolution.
    pub length_ms: u64,
    /// The part of it in which the probe could not start attempts.
    pub unmeasured_ms: u64,
    /// Whether it had ended when the probe stopped.
    pub has_ended: bool,
    /// How many attempts failed or timed out. None did if they only hung.
    pub failed_attempts: u64,
    /// The script's last error, or why the probe did not run; empty if there is none.
    pub error: String,
    /// The faults that were in place meanwhile, or else the last one before it.
    pub beside: Vec<NearbyFault>,
}

/// Why the script of a probe did not succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OutageKind {
    /// Its attempts failed or hung.
    Outage,
    /// The probe itself stalled, so there may or may not have been an outage.
    Unmeasured,
}

/// When an outage began, relative to a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct NearbyFault {
    /// The fault: `partition server-1`.
    pub fault: String,
    /// `applied` or `lifted`.
    pub stage: FaultStage,
    /// The time from that stage to the outage; negative if the outage began first.
    pub after_ms: i64,
}

/// The totals of a probe on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct ProbeRecord {
    /// The probe's step: `3 the app stays up`.
    pub step: String,
    /// The node that ran the script.
    pub node: String,
    /// For how long it ran.
    pub length_ms: u64,
    /// How many attempts it started.
    pub attempts: u64,
    /// How many outages it found. Of very many, not all have an event.
    pub outages: u64,
    /// The length of the longest one; 0 if there was none.
    pub longest_ms: u64,
    /// For how long it stalled, in total.
    pub unmeasured_ms: u64,
    /// The intended time between the starts of two attempts.
    pub every_ms: u64,
    /// The longest time between two attempts, or between two successes, that is not reported as a stall or an outage.
    pub resolution_ms: u64,
}

impl OutageRecord {
    /// `outage of 1.20 s`.
    #[must_use]
    pub fn title(&self) -> String {
        let at_least = if self.has_ended { "" } else { "at least " };
        match self.kind {
            OutageKind::Outage => format!("outage of {at_least}{}", human_ms(self.length_ms)),
            OutageKind::Unmeasured => format!("NOT measured for {at_least}{}", human_ms(self.length_ms)),
        }
    }

    /// When it began, and what happened to the attempts.
    #[must_use]
    pub fn details(&self) -> String {
        let mut parts = Vec::new();
        if !self.beside.is_empty() {
            let beside: Vec<String> = self.beside.iter().map(ToString::to_string).collect();
            parts.push(format!("began {}", beside.join(" and ")));
        }
        if self.kind == OutageKind::Outage && self.unmeasured_ms > 0 {
            parts.push(format!("NOT measured for {} of it", human_ms(self.unmeasured_ms)));
        }
        let what = match (self.kind, self.failed_attempts) {
            (OutageKind::Unmeasured, _) if self.error.is_empty() => "the probe stalled".to_owned(),
            (OutageKind::Unmeasured, _) => "the probe was interrupted".to_owned(),
            (OutageKind::Outage, 0) => "attempts hung".to_owned(),
            (OutageKind::Outage, failed) => format!("{} failed", count_of(failed, "attempt")),
        };
        parts.push(if self.error.is_empty() { what } else { format!("{what}: {}", self.error) });
        parts.join("; ")
    }
}

impl fmt::Display for OutageRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.title(), self.details())
    }
}

impl fmt::Display for NearbyFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let apart = human_ms(self.after_ms.unsigned_abs());
        match self.after_ms {
            ..0 => write!(f, "{apart} before")?,
            0 => f.write_str("when")?,
            1.. => write!(f, "{apart} after")?,
        }
        write!(f, " `{}` was {}", self.fault, self.stage)
    }
}

impl fmt::Display for ProbeRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (longest, unmeasured) = (human_ms(self.longest_ms), human_ms(self.unmeasured_ms));
        match self.outages {
            0 if self.unmeasured_ms > 0 => f.write_str("no outage seen")?,
            0 => f.write_str("no outage")?,
            1 => write!(f, "1 outage of {longest}")?,
            outages => write!(f, "{outages} outages of up to {longest}")?,
        }
        if self.unmeasured_ms > 0 {
            write!(f, ", but NOT measured for {unmeasured}")?;
        }
        let (attempts, length) = (count_of(self.attempts, "attempt"), human_ms(self.length_ms));
        write!(f, " ({attempts} in {length}, resolution {})", human_ms(self.resolution_ms))
    }
}
