//! The ledger of the vCPUs and memory that running labs have claimed on this machine. It keeps them from sharing too
//! few cores (FM-5), which can cost etcd its quorum (FM-1).
//!
//! Before it starts anything, every lab claims the resources in its plan. A claim is admitted, waits for other labs to
//! end, or is refused if waiting cannot help. A claim is one file in the ledger's folder, locked (`lock.rs`) for as
//! long as its owner runs. However the owner exits, its claim is released and the kernel wakes the waiters. A process
//! that changes the ledger holds the ledger's locks for milliseconds. All users of a host share the ledger; see
//! `folders.rs` for how one user's claims can affect another user's labs.
//!
//! Claims are admitted in order of arrival: a small lab does not overtake a large one, which could otherwise starve. A
//! lab that is alone never waits for cores, even if it asks for more than there are; the plan warns about that.

mod claims;
mod decide;
mod folders;
mod lock;
#[cfg(test)]
mod tests;
mod wait;

use std::fmt;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use jiff::Timestamp;
use kvm::{HostFacts, MemoryGroup};
use serde::{Deserialize, Serialize};

pub use claims::Ticket;
pub use decide::{Decision, Obstacle, decide};
pub use folders::{DEFAULT, LEDGER_ENV};

use record::failure::Failure;
use support::text::{human_ms, millis};

/// Maximum number of claims read from a ledger.
const MAX_CLAIMS: usize = 256;

/// The resources that a lab needs from the machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub lab: String,
    pub scenario: String,
    /// Total vCPUs of its nodes.
    pub vcpus: u32,
    /// Total memory of its nodes.
    pub memory_mib: u64,
}

/// The ledger entry for a claim of a running harness.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    #[serde(flatten)]
    pub claim: Claim,
    /// Whether it was admitted; otherwise it waits.
    pub admitted: bool,
    /// Process id of its harness, which is the parent of the VMs.
    pub pid: u32,
    /// When it was added to the ledger.
    pub since: Timestamp,
    /// How much of the claimed memory its VMs already use. `None` if its processes are not visible, such as another
    /// user's under `hidepid` (proc(5)) or those in another PID namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_used_mib: Option<u64>,
    /// The user that it belongs to; `None` for this user's own claims.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<u32>,
    /// Whether it is waiting for memory that only its own control group lacks. If so, it does not block labs of other
    /// groups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits_in_group: bool,
    /// The indices in [`Host::groups`] of the control groups that the lab's harness is not in. The lab uses none of
    /// their memory.
    #[serde(skip)]
    pub outside: Vec<usize>,
}

impl Entry {
    /// Fills in `outside` from `groups`, the control groups of this process. A harness whose processes are not visible
    /// is assumed to be in all of them.
    #[must_use]
    pub fn placed(self, groups: &[MemoryGroup]) -> Self {
        let is_seen = self.memory_used_mib.is_some();
        let is_outside = |place: &usize| is_seen && !groups[*place].has(self.pid);
        let outside = (0..groups.len()).filter(is_outside).collect();
        Self { outside, ..self }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Claim { lab, scenario, vcpus, memory_mib } = &self.claim;
        let waits = if self.admitted { "" } else { ", waiting" };
        let user = self.user.map_or_else(String::new, |user| format!(" of user {user}"));
        let vcpus = support::text::count_of(*vcpus, "vCPU");
        write!(f, "lab {lab}{user} ({scenario}, {vcpus}, {memory_mib} MiB, pid {}{waits})", self.pid)
    }
}

/// The machine's available resources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// Cores the harness may use.
    pub cores: u32,
    /// Memory available on the machine without swapping. 0 means unknown, and disables the check.
    pub machine_available_mib: u64,
    /// The control groups that limit the memory of this process.
    pub groups: Vec<MemoryGroup>,
}

impl Host {
    /// Reads the current state of this machine.
    #[must_use]
    pub fn now() -> Self {
        let HostFacts { cores, machine_available_mib, .. } = kvm::host_facts();
        Self { cores, machine_available_mib, groups: MemoryGroup::all() }
    }
}

/// How full the machine may get, and how long a claim waits.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AdmissionPolicy {
    /// Maximum vCPUs per core, over all labs, while more than one lab is running.
    pub vcpus_per_core: f64,
    /// How long a claim waits for other labs to end.
    pub wait_max: Duration,
}

impl AdmissionPolicy {
    /// How long a claim waits by default.
    pub const WAIT_MAX: Duration = Duration::from_secs(600);
}

impl Default for AdmissionPolicy {
    fn default() -> Self {
        Self { vcpus_per_core: 2.0, wait_max: Self::WAIT_MAX }
    }
}

/// A ledger, and the policy claims are admitted by.
#[derive(Debug, Clone)]
pub struct Admission {
    pub ledger: Ledger,
    pub policy: AdmissionPolicy,
}

/// A progress message for a run that is waiting for its claim.
#[derive(Debug, Clone, Copy)]
pub enum ClaimProgress<'a> {
    /// The obstacle. Sent initially and whenever it changes.
    Waiting(&'a Obstacle),
    /// Which part of the ledger is ignored, or why the run continues without the ledger.
    Warning(&'a str),
}

/// The claims of running harnesses, and any problems with the ledger.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The claims, in order of arrival.
    pub labs: Vec<Entry>,
    /// Warnings about other users' claims that were ignored.
    pub warnings: Vec<String>,
}

/// Why a claim was not admitted.
#[derive(Debug, thiserror::Error)]
pub enum LedgerError {
    #[error("failed to {action} {path}")]
    Io { action: &'static str, path: Utf8PathBuf, source: std::io::Error },
    /// The machine has too little memory, even if all other labs end.
    #[error("{0}")]
    Refused(Obstacle),
    #[error("{obstacle}; gave up after {}", human_ms(millis(*waited)))]
    TimedOut { obstacle: Obstacle, waited: Duration },
}

impl LedgerError {
    /// Converts the error to the failure of a run, with a hint.
    #[must_use]
    pub fn to_failure(&self) -> Failure {
        let (context, hint) = match self {
            Self::Io { .. } => (
                "failed to read the lab ledger",
                "check the folder with `harness doctor`, or set HARNESS_LEDGER_DIR to use another",
            ),
            Self::Refused(_) => (
                "this machine does not have enough memory for the lab",
                "stop other programs, or lower memory_mib in the scenario",
            ),
            Self::TimedOut { .. } => (
                "other labs are using this machine's capacity",
                "wait for them to finish, stop your own (`harness doctor` lists labs, users and pids), or increase \
                 --wait-for-host",
            ),
        };
        Failure::from_error(record::exit::Blame::Environment, context, self).hint(hint)
    }
}

/// The ledger: a folder that all users share, with one folder for each user in it (`folders.rs`).
#[derive(Debug, Clone)]
pub struct Ledger {
    root: Utf8PathBuf,
    /// The part of the name that identifies this user's folder: the user id.
    tag: String,
}

impl Ledger {
    /// The ledger that all harnesses of a host share: [`DEFAULT`], or the value of [`LEDGER_ENV`]. Creates no folder.
    #[must_use]
    pub fn host_wide() -> Self {
        Self::at(&folders::host_wide())
    }

    /// The ledger in the folder `root`. Creates no folder.
    #[must_use]
    pub fn at(root: &Utf8Path) -> Self {
        Self { root: root.to_owned(), tag: nix::unistd::geteuid().to_string() }
    }

    /// Returns all claims of running harnesses in order of arrival, with the memory that their VMs use. A ledger that
    /// does not exist yet is empty. No folder is created for a user who has not claimed anything yet.
    pub fn survey(&self) -> Result<Survey, LedgerError> {
        match std::fs::symlink_metadata(&self.root) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Survey::default()),
            _ => folders::check_trusted(&self.root)?,
        }
        let places = folders::places(self)?;
        let read = if places.own.is_some() {
            claims::LockedLedger::open(self)?.living()?
        } else {
            claims::with_others(Vec::new(), places)
        };
        let labs = read.claims.into_iter().map(|claimed| claimed.entry).collect();
        Ok(Survey { labs, warnings: read.warnings })
    }

    /// Like [`Ledger::survey`], but returns only the claims.
    pub fn living(&self) -> Result<Vec<Entry>, LedgerError> {
        Ok(self.survey()?.labs)
    }

    /// As [`Ledger::survey`], for callers that must not block: the process that holds the ledger's lock may have been
    /// stopped.
    ///
    /// # Errors
    /// [`LedgerError::Io`], also if the ledger could not be read within `deadline`.
    pub async fn survey_within(&self, deadline: Duration) -> Result<Survey, LedgerError> {
        let ledger = self.clone();
        let read = wait::in_thread(&self.root, move || ledger.survey());
        match tokio::time::timeout(deadline, read).await {
            Ok(survey) => survey?,
            Err(_) => {
                let source = std::io::Error::new(std::io::ErrorKind::TimedOut, "locked by another process");
                Err(claims::io_error("read", &self.root, source))
            }
        }
    }

    /// Claims resources of the machine. While other labs are in the way, this waits for as long as `policy` allows, and
    /// reports the obstacle to `on_progress`. An unusable ledger is also reported but is not an error: the claim is
    /// then decided as if this lab were alone on the host ([`Ticket::is_entered`]).
    ///
    /// The claim is released when the [`Ticket`] is dropped or this process exits. A cancelled call leaves no claim.
    ///
    /// # Errors
    /// [`LedgerError`] if the claim is refused, or other labs were in the way for too long.
    pub async fn admit(
        &self,
        claim: Claim,
        policy: AdmissionPolicy,
        host: impl Fn() -> Host + Send + Clone + 'static,
        on_progress: impl FnMut(ClaimProgress<'_>) + Send,
    ) -> Result<Ticket, LedgerError> {
        wait::admit(self, claim, policy, host, on_progress).await
    }
}
