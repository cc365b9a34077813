//! Decides whether a claim is admitted, has to wait or is refused. Pure.

use std::fmt;

use support::text::count_of;

use super::{AdmissionPolicy, Claim, Entry, Host};

#[derive(Debug, Clone, PartialEq)]
pub enum Decision {
    Admit,
    /// It waits for other labs to end.
    Wait(Obstacle),
    /// It could not be admitted even if all other labs ended. It is refused if that remains so.
    Refuse(Obstacle),
}

/// The reason why a claim cannot be admitted.
#[derive(Debug, Clone, PartialEq)]
pub enum Obstacle {
    /// The claim asks for more memory than this machine can give, even if all other labs end.
    TooLittleMemory {
        asked_mib: u64,
        /// The memory that would be available if all labs ended.
        obtainable_mib: u64,
    },
    /// Other labs have been promised the memory.
    MemoryPromised {
        asked_mib: u64,
        /// What is available and not promised to another lab.
        left_mib: u64,
        /// Whether the shortage is in a control group rather than on the whole machine.
        in_group: bool,
        /// The labs that are running or queued ahead of this one.
        labs: Vec<Entry>,
    },
    /// Other labs are using the cores.
    CoresTaken {
        asked: u32,
        /// The vCPUs of the running labs.
        taken: u32,
        /// The total number of vCPUs allowed on this machine.
        admitted: u32,
        /// The labs that are running or queued ahead of this one.
        labs: Vec<Entry>,
    },
    /// An earlier lab is still waiting. Otherwise, this one would fit.
    Queue {
        /// The running labs, followed by the earlier one that is waiting.
        labs: Vec<Entry>,
    },
}

impl Obstacle {
    /// The labs that the claim is waiting for.
    #[must_use]
    pub fn labs(&self) -> &[Entry] {
        match self {
            Self::TooLittleMemory { .. } => &[],
            Self::MemoryPromised { labs, .. } | Self::CoresTaken { labs, .. } | Self::Queue { labs } => labs,
        }
    }

    /// Whether only a control group lacks memory, for this lab or for a lab of its group that is queued ahead of it.
    #[must_use]
    pub fn is_of_group(&self) -> bool {
        let is_behind = || self.labs().iter().any(|lab| !lab.admitted && lab.waits_in_group);
        matches!(self, Self::MemoryPromised { in_group: true, .. }) || is_behind()
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |labs: &[Entry]| labs.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        match self {
            Self::TooLittleMemory { asked_mib, obtainable_mib } => {
                write!(f, "the nodes need {asked_mib} MiB of memory, but only {obtainable_mib} MiB is available")
            }
            Self::MemoryPromised { asked_mib, left_mib, labs, .. } => {
                write!(
                    f,
                    "the nodes need {asked_mib} MiB of memory, but only {left_mib} MiB is left after {}",
                    list(labs)
                )
            }
            Self::CoresTaken { asked, taken, admitted, labs } => write!(
                f,
                "the nodes need {}, but {taken} of the {admitted} allowed on this machine are in use by {}",
                count_of(*asked, "vCPU"),
                list(labs)
            ),
            Self::Queue { labs } => write!(f, "queued behind {}", list(labs)),
        }
    }
}

/// Decides on `claim`. `before` lists the earlier claims, in order.
///
/// - A lab that is alone on the machine is admitted whatever its vCPUs. The plan warns of too many.
/// - With other labs, it waits until the total vCPUs are at most [`AdmissionPolicy::vcpus_per_core`] times the cores.
/// - Its memory must be available, beyond what running labs have claimed but not used yet. It waits if there will
///   be enough once the other labs have ended, and is refused if not. All labs share the machine's memory; the
///   labs in a control group also share its limit.
/// - An earlier waiting claim that could be admitted now goes first. If it could not, it blocks the claims behind it,
///   unless it is waiting for memory of a control group that this process is not in.
#[must_use]
pub fn decide(claim: &Claim, before: &[Entry], host: &Host, policy: AdmissionPolicy) -> Decision {
    let mut living: Vec<&Entry> = before.iter().filter(|entry| entry.admitted).collect();
    for waiting in before.iter().filter(|entry| !entry.admitted) {
        match decide_given_admitted(&waiting.claim, &waiting.outside, &living, host, policy) {
            // It waits for memory of a control group that this process is not in, and does not hold up this claim.
            Decision::Admit if waiting.waits_in_group && (host.groups.is_empty() || !waiting.outside.is_empty()) => {}
            Decision::Admit => living.push(waiting),
            // The earlier claim will be refused unless other programs free memory, so it blocks no other claim.
            Decision::Refuse(_) => {}
            Decision::Wait(_) => {
                // `claim` is queued behind a waiting claim: count that one as running, and check whether `claim` would
                // still fit.
                living.push(waiting);
                return match decide_given_admitted(claim, &[], &living, host, policy) {
                    refused @ Decision::Refuse(_) => refused,
                    waits @ Decision::Wait(_) => waits,
                    Decision::Admit => Decision::Wait(Obstacle::Queue { labs: owned(&living) }),
                };
            }
        }
    }
    decide_given_admitted(claim, &[], &living, host, policy)
}

/// Decides on a claim, given the admitted claims in `living`. `outside` lists the control groups of this process that
/// the claim's harness is not in. The limits of its other groups are unknown.
fn decide_given_admitted(
    claim: &Claim,
    outside: &[usize],
    living: &[&Entry],
    host: &Host,
    policy: AdmissionPolicy,
) -> Decision {
    let in_groups = host.groups.iter().enumerate().filter(|(place, _)| !outside.contains(place));
    let in_groups = in_groups.filter_map(|(place, group)| {
        let of_group: Vec<&Entry> = living.iter().copied().filter(|entry| !entry.outside.contains(&place)).collect();
        check_memory(claim, &of_group, group.available_mib, true)
    });
    let is_known = host.machine_available_mib > 0;
    let on_machine = is_known.then(|| check_memory(claim, living, host.machine_available_mib, false)).flatten();
    // A refusal takes precedence: if one limit can never be met, waiting for the others is pointless.
    let shortages = in_groups.chain(on_machine);
    if let Some(decision) = shortages.min_by_key(|decision| !matches!(decision, Decision::Refuse(_))) {
        return decision;
    }
    let taken: u32 = living.iter().fold(0, |sum, entry| sum.saturating_add(entry.claim.vcpus));
    let admitted = admitted_vcpus(host, policy);
    if !living.is_empty() && taken.saturating_add(claim.vcpus) > admitted {
        return Decision::Wait(Obstacle::CoresTaken { asked: claim.vcpus, taken, admitted, labs: owned(living) });
    }
    Decision::Admit
}

/// Checks a claim against memory that it shares with `living`, of a control group or of the machine. Returns `None` if
/// the claim fits.
fn check_memory(claim: &Claim, living: &[&Entry], available_mib: u64, in_group: bool) -> Option<Decision> {
    let asked_mib = claim.memory_mib;
    // A lab whose processes are not visible may already use all of its memory. Assume that it does, so that the claim
    // waits instead of being refused.
    let freed =
        |entry: &&Entry| entry.memory_used_mib.unwrap_or(if entry.admitted { entry.claim.memory_mib } else { 0 });
    let obtainable_mib = available_mib + living.iter().map(freed).sum::<u64>();
    if asked_mib > obtainable_mib {
        return Some(Decision::Refuse(Obstacle::TooLittleMemory { asked_mib, obtainable_mib }));
    }
    let used = |entry: &Entry| entry.memory_used_mib.unwrap_or(0);
    let promised: u64 = living.iter().map(|entry| entry.claim.memory_mib.saturating_sub(used(entry))).sum();
    let left_mib = available_mib.saturating_sub(promised);
    let waits = || Decision::Wait(Obstacle::MemoryPromised { asked_mib, left_mib, in_group, labs: owned(living) });
    (asked_mib > left_mib).then(waits)
}

fn owned(living: &[&Entry]) -> Vec<Entry> {
    living.iter().map(|&entry| entry.clone()).collect()
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a float outside the range of u32 becomes its nearest end, which is what is meant"
)]
fn admitted_vcpus(host: &Host, policy: AdmissionPolicy) -> u32 {
    (f64::from(host.cores) * policy.vcpus_per_core).floor() as u32
}
