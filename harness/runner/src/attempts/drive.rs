//! Runs the attempts of a campaign in parallel until there are enough results.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use history::campaign::{AttemptResult, End, PlannedAttempt, Try};
use record::origin::Tested;
use tokio::sync::watch;

use super::Reruns;
use super::launch::{Attempted, Launcher};

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum number of parallel attempts. The host's ledger may admit fewer.
    pub parallel: usize,
    pub reruns: Reruns,
}

/// A try that has ended, for the progress output.
#[derive(Debug)]
pub struct TryEnded<'a> {
    pub unit: &'a PlannedAttempt,
    pub ended: &'a Try,
    /// All attempts with a result so far, including this one.
    pub results: &'a [AttemptResult],
    /// Whether the attempt will be rerun.
    pub again: bool,
}

#[derive(Debug)]
pub struct AttemptsMade {
    /// The attempts that were tried, sorted by number.
    pub results: Vec<AttemptResult>,
    /// Why the campaign ended before there were enough results, if it did.
    pub cut: Option<EarlyEnd>,
}

/// Why a campaign ended early.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EarlyEnd {
    /// The test cannot be run. The text is the harness's error message.
    Refused(String),
    /// An attempt tested something different from the first one. The text describes the difference.
    Changed(String),
    /// The environment keeps failing.
    Outage,
    /// A signal interrupted the campaign.
    Interrupted(String),
}

/// The results of the campaign so far.
#[derive(Default)]
struct Progress {
    tries: BTreeMap<PlannedAttempt, Vec<Try>>,
    /// For each test, the number of the first attempt that reported what it tested, and what that was.
    tested: BTreeMap<String, (u32, Tested)>,
    cut: Option<EarlyEnd>,
    /// Whether no more attempts are wanted.
    done: bool,
}

impl Progress {
    /// Ends the campaign early, unless it is already ending.
    fn end_early(&mut self, why: EarlyEnd) {
        if !self.done {
            (self.cut, self.done) = (Some(why), true);
        }
    }

    /// Processes the outcome of an attempt. Returns its try if the try counts.
    fn accept_try(&mut self, unit: &PlannedAttempt, attempted: Attempted) -> Option<Try> {
        let (one, tested) = match attempted {
            Attempted::Ended(one, tested) => (one, tested.map(|tested| *tested)),
            Attempted::Refused(message) => {
                self.end_early(EarlyEnd::Refused(message));
                return None;
            }
        };
        if let Some(what) = tested.and_then(|tested| self.describe_change(unit, tested)) {
            self.end_early(EarlyEnd::Changed(what));
            return None;
        }
        // Attempts that were stopped because there were enough results do not count.
        let is_dropped = self.done && self.cut.is_none() && matches!(one.end, End::Interrupted | End::SetAside);
        (!is_dropped).then_some(one)
    }

    /// Describes how an attempt's inputs differ from those of the first attempt. Each attempt rereads its scenario and
    /// k3s binary, which may have changed in between. A rate that mixes two builds describes neither.
    fn describe_change(&mut self, unit: &PlannedAttempt, tested: Tested) -> Option<String> {
        let (first, before) = self.tested.entry(unit.test.clone()).or_insert_with(|| (unit.number, tested.clone()));
        let what = match (before.digest == tested.digest, before.k3s_sha256 == tested.k3s_sha256) {
            (true, true) => return None,
            (true, false) => "a different k3s binary",
            (false, true) => "a different version of the scenario or its files",
            (false, false) => "a different k3s binary and scenario version",
        };
        Some(format!("attempt {} of {} used {what} than attempt {first}", unit.number, unit.test))
    }

    fn results(&self) -> Vec<AttemptResult> {
        self.tries.iter().map(|(unit, tries)| AttemptResult { unit: unit.clone(), tries: tries.clone() }).collect()
    }
}

/// Runs the attempts that `next` returns, given the results so far. If it returns none, it is asked again whenever an
/// attempt ends.
///
/// Returns when all have finished, `enough` returns true, or `interrupted` completes. Attempts that are still running are
/// then stopped. They are dropped if there were enough results, and otherwise count as interrupted.
pub async fn drive(
    launcher: &Launcher,
    mut next: impl FnMut(&[AttemptResult]) -> Option<PlannedAttempt>,
    policy: Limits,
    enough: impl Fn(&[AttemptResult]) -> bool,
    on_try_ended: impl Fn(TryEnded<'_>),
    interrupted: impl Future<Output = String>,
) -> AttemptsMade {
    let (stop, stopping) = watch::channel(false);
    let progress = RefCell::new(Progress::default());
    let reruns_made = Cell::new(0);
    let wants_rerun = |unit: &PlannedAttempt, attempted, may_rerun: bool| {
        let mut progress = progress.borrow_mut();
        let mut again = false;
        if let Some(one) = progress.accept_try(unit, attempted) {
            again = one.end == End::SetAside && !progress.done && may_rerun;
            progress.tries.entry(unit.clone()).or_default().push(one.clone());
            let results = progress.results();
            on_try_ended(TryEnded { unit, ended: &one, results: &results, again });
            if is_outage(&results) {
                progress.end_early(EarlyEnd::Outage);
            }
            progress.done |= enough(&results);
        }
        if progress.done {
            let _ = stop.send(true);
        }
        again && !progress.done
    };
    let attempt = async |unit: PlannedAttempt| {
        let launch = async |rerun| {
            // In a task of its own, so that a blocked terminal does not hold it up.
            let launcher = launcher.clone();
            let unit = unit.clone();
            let stopping = stopping.clone();
            let launched = tokio::spawn(async move { launcher.launch(&unit, rerun, stopping).await });
            launched.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
        };
        policy.reruns.repeat(&reruns_made, launch, |ended, may_rerun| wants_rerun(&unit, ended, may_rerun)).await;
    };
    let start_next = || {
        let progress = progress.borrow();
        if progress.done { None } else { next(&progress.results()).map(&attempt) }
    };
    let on_signal = async {
        let signal = interrupted.await;
        progress.borrow_mut().end_early(EarlyEnd::Interrupted(signal));
        let _ = stop.send(true);
        std::future::pending().await
    };
    tokio::select! {
        biased;
        () = on_signal => {}
        () = run_in_parallel(policy.parallel.max(1), start_next) => {}
    }
    let progress = progress.take();
    AttemptsMade { results: progress.results(), cut: progress.cut }
}

/// Keeps up to `limit` futures running, until none is running and `start_next` returns none.
async fn run_in_parallel<F: Future<Output = ()>>(limit: usize, mut start_next: impl FnMut() -> Option<F>) {
    let mut running = FuturesUnordered::new();
    loop {
        let free = limit - running.len();
        running.extend(std::iter::from_fn(&mut start_next).take(free));
        if running.next().await.is_none() {
            return;
        }
    }
}

/// Whether the environment fails so often that the campaign is aborted.
fn is_outage(results: &[AttemptResult]) -> bool {
    let tries: Vec<&Try> = results.iter().flat_map(|result| &result.tries).collect();
    let count = |ends: &[End]| tries.iter().filter(|one| ends.contains(&one.end)).count() as u64;
    history::campaign::is_outage(count(&[End::SetAside]), count(&[End::Passed, End::Failed]))
}

/// Estimates the remaining time from the tries so far. Returns `None` until one has finished.
#[must_use]
pub fn time_left(results: &[AttemptResult], left: usize, parallel: usize) -> Option<Duration> {
    let mut times: Vec<u64> = results.iter().flat_map(|result| &result.tries).map(|one| one.elapsed_ms).collect();
    times.sort_unstable();
    let median = *times.get(times.len() / 2)?;
    let rounds = left.div_ceil(parallel.max(1));
    Some(Duration::from_millis(median.saturating_mul(u64::try_from(rounds).unwrap_or(u64::MAX))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(number: u32) -> PlannedAttempt {
        PlannedAttempt { test: "mine".to_owned(), number, seed: 0, position_ppm: None, state: None }
    }

    fn ended(end: End, digest: &str, k3s: &str) -> Attempted {
        let tested = Tested { digest: digest.to_owned(), k3s_sha256: k3s.to_owned(), ..Tested::default() };
        Attempted::Ended(Try::new(end, String::new(), 1), Some(Box::new(tested)))
    }

    #[tokio::test]
    async fn work_that_is_held_back_starts_when_other_work_has_ended() {
        let (started, ended) = (Cell::new(0), Cell::new(0));
        let most_at_once = Cell::new(0);
        let start_next = || {
            // The last of five waits for all others.
            let may_start = started.get() < 4 || (started.get() == 4 && ended.get() == 4);
            may_start.then(|| {
                started.set(started.get() + 1);
                most_at_once.set(most_at_once.get().max(started.get() - ended.get()));
                async { ended.set(ended.get() + 1) }
            })
        };
        run_in_parallel(3, start_next).await;
        assert_eq!((ended.get(), most_at_once.get()), (5, 3));
    }

    #[test]
    fn changed_inputs_end_the_campaign_and_do_not_count() {
        for (digest, k3s, what) in
            [("d1", "k2", "a different k3s binary"), ("d2", "k1", "a different version of the scenario or its files")]
        {
            let mut progress = Progress::default();
            assert!(progress.accept_try(&unit(2), ended(End::Passed, "d1", "k1")).is_some());
            assert!(progress.accept_try(&unit(1), ended(End::Failed, "d1", "k1")).is_some());
            assert_eq!(progress.accept_try(&unit(3), ended(End::Failed, digest, k3s)), None);
            assert_eq!(progress.cut, Some(EarlyEnd::Changed(format!("attempt 3 of mine used {what} than attempt 2"))));
            // Attempts that started before the change still count.
            assert!(progress.accept_try(&unit(4), ended(End::Passed, "d1", "k1")).is_some());
            let other = PlannedAttempt { test: "other".to_owned(), ..unit(1) };
            assert!(progress.accept_try(&other, ended(End::Passed, digest, k3s)).is_some(), "another test");
        }
    }

    #[test]
    fn a_refusal_is_ignored_once_the_campaign_is_done() {
        let refused = || Attempted::Refused("mine.yaml:3:1: no such field".to_owned());
        let mut progress = Progress::default();
        assert_eq!(progress.accept_try(&unit(1), refused()), None);
        assert!(progress.done && matches!(progress.cut, Some(EarlyEnd::Refused(_))));
        // There were enough results before the refusal arrived.
        let mut progress = Progress { done: true, ..Progress::default() };
        assert_eq!((progress.accept_try(&unit(9), refused()), progress.cut), (None, None));
    }
}
