//! Waits until a claim is admitted. The kernel wakes the waiter when the lock of another claim is released. There is no
//! notification when memory becomes available, so a claim that lacks memory polls every few seconds.

use std::collections::BTreeSet;
use std::time::Duration;

use camino::Utf8Path;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::claims::{Claimed, LivingClaims, LockedLedger, io_error};
use super::lock::wait_while_held;
use super::{
    AdmissionPolicy, Claim, ClaimProgress, Decision, Entry, Host, Ledger, LedgerError, Obstacle, Ticket, decide,
};

/// The result of checking the ledger once, with warnings about other users' parts of it.
struct Checked {
    outcome: Outcome,
    warnings: Vec<String>,
}

/// Which users' labs are taken into account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    /// This user's own.
    Own,
}

enum Outcome {
    Admitted(Ticket),
    Waits { ticket: Ticket, obstacle: Obstacle, before: Vec<Claimed> },
}

/// How often a claim that lacks memory checks again.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How long a memory shortage must last before a claim is refused. When a harness is killed, its claim is released at
/// once, but the kernel takes seconds to free the memory of its VMs.
const SHORTAGE_MAX: Duration = Duration::from_secs(10);

/// The start of the current memory shortage, if there is one.
#[derive(Debug, Default)]
struct MemoryShortage(Option<Instant>);

impl MemoryShortage {
    /// Records the current obstacle. Returns whether the claim must be refused: the memory shortage has lasted long
    /// enough, or the claim's deadline has passed.
    fn refuses(&mut self, obstacle: &Obstacle, until: Instant) -> bool {
        if !matches!(obstacle, Obstacle::TooLittleMemory { .. }) {
            self.0 = None;
            return false;
        }
        let now = Instant::now();
        now >= until || now.duration_since(*self.0.get_or_insert(now)) >= SHORTAGE_MAX
    }
}

/// Maximum number of ledger warnings that are reported.
const MAX_WARNINGS: usize = 64;

pub(super) async fn admit(
    ledger: &Ledger,
    claim: Claim,
    policy: AdmissionPolicy,
    host: impl Fn() -> Host + Send + Clone + 'static,
    mut on_progress: impl FnMut(ClaimProgress<'_>) + Send,
) -> Result<Ticket, LedgerError> {
    match queue(ledger, &claim, policy, host.clone(), &mut on_progress).await {
        Err(error @ LedgerError::Io { .. }) => {
            let why = record::error::chain_of(&error).join(": ");
            on_progress(ClaimProgress::Warning(&format!(
                "the lab ledger is unusable: {why}; continuing without it, so this lab and others will not wait for \
                 each other"
            )));
            admit_without_ledger(claim, policy, host).await
        }
        queued => queued,
    }
}

/// Decides on a claim without the ledger, as if there were no other labs.
async fn admit_without_ledger(
    claim: Claim,
    policy: AdmissionPolicy,
    host: impl Fn() -> Host,
) -> Result<Ticket, LedgerError> {
    let until = Instant::now() + policy.wait_max;
    let mut shortage = MemoryShortage::default();
    loop {
        match decide(&claim, &[], &host(), policy) {
            Decision::Admit => return Ok(Ticket::alone(claim)),
            Decision::Refuse(obstacle) if shortage.refuses(&obstacle, until) => {
                return Err(LedgerError::Refused(obstacle));
            }
            Decision::Refuse(_) => sleep(POLL_INTERVAL).await,
            // There is no other lab to wait for.
            Decision::Wait(obstacle) => return Err(LedgerError::TimedOut { obstacle, waited: Duration::ZERO }),
        }
    }
}

/// Enters the claim in the ledger and waits until it is admitted.
async fn queue(
    ledger: &Ledger,
    claim: &Claim,
    policy: AdmissionPolicy,
    host: impl Fn() -> Host + Send + Clone + 'static,
    on_progress: &mut (impl FnMut(ClaimProgress<'_>) + Send),
) -> Result<Ticket, LedgerError> {
    let began = Instant::now();
    let until = began + policy.wait_max;
    // One slot is enough: it matters that a claim has ended, not how many have.
    let (ended, mut any_ended) = mpsc::channel::<()>(1);
    let mut watched = BTreeSet::new();
    let mut warned = BTreeSet::new();
    let mut ticket = None;
    let mut reported_labs: Option<Vec<String>> = None;
    let mut shortage = MemoryShortage::default();
    let mut scope = Scope::All;
    loop {
        let (at, claim, host, held) = (ledger.clone(), claim.clone(), host.clone(), ticket.take());
        let checked =
            in_thread(&ledger.root, move || check_ledger(&at, claim, held, (host(), policy), scope)).await??;
        for warning in checked.warnings {
            if warned.len() < MAX_WARNINGS && !warned.contains(&warning) {
                on_progress(ClaimProgress::Warning(&warning));
                warned.insert(warning);
            }
        }
        let (held, obstacle, before) = match checked.outcome {
            Outcome::Admitted(ticket) => return Ok(ticket),
            Outcome::Waits { ticket, obstacle, before } => (ticket, obstacle, before),
        };
        if shortage.refuses(&obstacle, until) {
            return Err(LedgerError::Refused(obstacle));
        }
        if Instant::now() >= until {
            if matches!(scope, Scope::Own) || obstacle.labs().iter().all(|entry| entry.user.is_none()) {
                return Err(LedgerError::TimedOut { obstacle, waited: began.elapsed() });
            }
            // Other users' claims cannot be checked, so they must not make this run fail.
            on_progress(ClaimProgress::Warning(&format!(
                "waited {:.0} s for capacity: {obstacle}; now ignoring other users' labs, so this machine may be \
                 oversubscribed (FM-5)",
                began.elapsed().as_secs_f64()
            )));
            scope = Scope::Own;
            ticket = Some(held);
            continue;
        }
        let labs: Vec<String> = obstacle.labs().iter().map(|entry| entry.claim.lab.clone()).collect();
        if reported_labs.as_ref() != Some(&labs) {
            on_progress(ClaimProgress::Waiting(&obstacle));
            reported_labs = Some(labs);
        }
        ticket = Some(held);
        for claimed in before {
            if watched.insert(claimed.path.clone()) {
                watch(claimed, ended.clone())?;
            }
        }
        // Cores are only freed when a lab ends, but a waiting lab may lose its place, which needs polling. The deadline
        // is handled above, with the obstacle at that time.
        let again = match obstacle {
            Obstacle::CoresTaken { labs, .. } if labs.iter().all(|lab| lab.admitted) => until,
            _ => until.min(Instant::now() + POLL_INTERVAL),
        };
        let _ = timeout_at(again, any_ended.recv()).await;
    }
}

/// Reads the ledger, decides, and records the result. All of this happens under the ledger's lock, so that two
/// simultaneous claims see each other.
fn check_ledger(
    ledger: &Ledger,
    claim: Claim,
    held: Option<Ticket>,
    (host, policy): (Host, AdmissionPolicy),
    scope: Scope,
) -> Result<Checked, LedgerError> {
    let locked = LockedLedger::open(ledger)?;
    let mine = held.as_ref().map_or(Ticket::LAST, |ticket| ticket.order(locked.user()));
    // An already admitted claim counts even if it came later: its owner could not see this claim, or could not wait for
    // it.
    let counts = |claimed: &Claimed| claimed.order() < mine || (claimed.entry.admitted && claimed.order() != mine);
    let LivingClaims { claims, warnings } = locked.living()?;
    let is_in_scope = |claimed: &Claimed| scope == Scope::All || claimed.entry.user.is_none();
    let before: Vec<Claimed> = claims.into_iter().filter(counts).filter(is_in_scope).collect();
    let entries: Vec<Entry> = before.iter().map(|claimed| claimed.entry.clone().placed(&host.groups)).collect();
    let outcome = match decide(&claim, &entries, &host, policy) {
        Decision::Admit => Outcome::Admitted(match held {
            None => locked.enter(claim, true, &before)?,
            Some(mut ticket) => {
                locked.admit(&mut ticket)?;
                ticket
            }
        }),
        // Whether the claim is refused depends on earlier checks, so the caller decides that.
        Decision::Wait(obstacle) | Decision::Refuse(obstacle) => {
            let mut ticket = match held {
                None => locked.enter(claim, false, &before)?,
                Some(ticket) => ticket,
            };
            locked.set_waits_in_group(&mut ticket, obstacle.is_of_group())?;
            Outcome::Waits { ticket, obstacle, before }
        }
    };
    Ok(Checked { outcome, warnings })
}

/// Runs blocking work on a thread that can be abandoned: the process that holds the ledger's lock may have been
/// stopped, and an interrupted run must not wait for it. A late result is dropped, which releases its claim and locks.
pub(super) async fn in_thread<T: Send + 'static>(
    dir: &Utf8Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, LedgerError> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new()
        .name("ledger".to_owned())
        .spawn(move || {
            drop(sender.send(work()));
        })
        .map_err(|source| io_error("start a thread for", dir, source))?;
    receiver.await.map_err(|_| io_error("read", dir, std::io::Error::other("the worker thread panicked")))
}

/// Sends a message when a claim's lock is released: by its owner, or by the kernel when the owner exits.
fn watch(claimed: Claimed, ended: mpsc::Sender<()>) -> Result<(), LedgerError> {
    let path = claimed.path.clone();
    let wait = move || {
        // If the file is gone, the claim has already ended.
        let path = &claimed.path;
        if let Ok(file) = claimed.open() {
            // On an error, this claim is checked again only when another one ends.
            if let Err(error) = wait_while_held(&file) {
                tracing::warn!(%path, %error, "failed to wait for a lab to finish");
                return;
            }
        }
        // A full channel already has such a message. A closed one belongs to a claim that no longer waits.
        let _ = ended.try_send(());
    };
    std::thread::Builder::new()
        .name("ledger wait".to_owned())
        .spawn(wait)
        .map(drop)
        .map_err(|source| io_error("start a thread for", &path, source))
}
