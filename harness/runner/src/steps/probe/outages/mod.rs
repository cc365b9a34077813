//! Turns the starts and ends of a probe's attempts into outages. Pure: all times are given, and count from its start.
//!
//! An attempt that succeeds shows only that the script worked at some moment before it ended. So time is divided at
//! the *ends* of successful attempts. An outage cannot contain one, and so it lies in a single gap between two of them,
//! whether its attempts fail, hang, or are never started. Every gap is accounted for in one of three ways:
//!
//! - It is an outage if an attempt failed or hung in it.
//! - It is unmeasured if the probe stalled or was lost in it.
//! - Otherwise, the resolution is at least as coarse as it is long.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use record::outage::OutageKind;

/// This many intervals without a start are a stall, and this many overdue attempts without a success are an outage.
const INTERVALS_MAX: u32 = 4;
/// A shorter stall is no finding of its own, since a busy host causes many. It makes the resolution coarser.
const STALL_MIN: Duration = Duration::from_secs(1);
/// An attempt has hung if it is still running this long after a later one has succeeded. TCP repeats a SYN after 1 s.
const HUNG_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    /// The time between the starts of two attempts.
    pub(super) every: Duration,
    /// How long an attempt takes if all is well.
    pub(super) usual: Duration,
}

impl Pace {
    fn stall(self) -> Duration {
        self.every * INTERVALS_MAX
    }

    fn hung_after(self) -> Duration {
        HUNG_AFTER.max(self.usual * 2)
    }

    /// How long to wait for the error of an attempt that has hung.
    fn patience(self) -> Duration {
        self.hung_after() * 4
    }

    /// How long it takes at most to see that the script works again.
    pub(super) fn time_to_notice(self) -> Duration {
        self.stall() + self.patience()
    }

    fn starts_in_outage(self) -> u128 {
        u128::from(INTERVALS_MAX) + self.usual.as_nanos() / self.every.as_nanos().max(1)
    }
}

/// An outage, or a time in which nothing was measured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) kind: OutageKind,
    pub(super) from: Duration,
    pub(super) length: Duration,
    pub(super) unmeasured: Duration,
    pub(super) has_ended: bool,
    pub(super) failed: u64,
    pub(super) error: String,
}

/// The time from the end of one successful attempt to that of the next.
#[derive(Debug, Default)]
struct Gap {
    from: Duration,
    to: Duration,
    starts: u64,
    unmeasured: Duration,
    failed: u64,
    has_hung: bool,
    error: String,
}

impl Gap {
    fn length(&self) -> Duration {
        self.to.saturating_sub(self.from)
    }

    fn is_outage(&self, pace: Pace) -> bool {
        self.failed > 0 || self.has_hung || u128::from(self.starts) > pace.starts_in_outage()
    }
}

#[derive(Debug, Clone, Copy)]
struct Pending {
    started: Duration,
    /// When a later attempt first succeeded.
    overtaken: Option<Duration>,
}

/// Follows one probe. Its memory depends on how many attempts run at once, not on how long the probe runs.
#[derive(Debug)]
pub(super) struct Outages {
    pace: Pace,
    /// The gap since the last success.
    open: Gap,
    /// The gaps in which attempts that are still running may turn out to have failed.
    closed: VecDeque<Gap>,
    pending: BTreeMap<u64, Pending>,
    last_start: Duration,
    /// When the latest attempt that has succeeded was started.
    last_good_start: Option<Duration>,
    resolution: Duration,
}

impl Outages {
    /// Begins just after a success.
    pub(super) fn new(pace: Pace) -> Self {
        Self {
            pace,
            open: Gap::default(),
            closed: VecDeque::new(),
            pending: BTreeMap::new(),
            last_start: Duration::ZERO,
            last_good_start: None,
            resolution: Duration::ZERO,
        }
    }

    /// Later attempts have higher numbers.
    pub(super) fn started(&mut self, number: u64, now: Duration) {
        self.extend(now);
        let apart = now.saturating_sub(self.last_start);
        if apart <= self.pace.stall() {
            self.resolution = self.resolution.max(apart);
        }
        self.count_stall();
        self.last_start = now;
        self.open.starts += 1;
        self.pending.insert(number, Pending { started: now, overtaken: None });
    }

    pub(super) fn succeeded(&mut self, number: u64, now: Duration) {
        let started = self.pending.get(&number).map(|attempt| attempt.started);
        self.last_good_start = self.last_good_start.max(started);
        self.cancelled(number, now);
        for (_, earlier) in self.pending.range_mut(..number) {
            earlier.overtaken.get_or_insert(now);
        }
        self.count_stall();
        let next = Gap { from: now, to: now, ..Gap::default() };
        self.closed.push_back(std::mem::replace(&mut self.open, next));
    }

    pub(super) fn failed(&mut self, number: u64, now: Duration, error: String) {
        self.extend(now);
        if let Some(attempt) = self.pending.remove(&number) {
            let gap = self.gap_of(attempt);
            gap.failed += 1;
            gap.error = error;
        }
    }

    /// An attempt will have no result. It still counts if it has hung.
    pub(super) fn cancelled(&mut self, number: u64, now: Duration) {
        self.extend(now);
        if let Some(attempt) = self.pending.remove(&number)
            && attempt.overtaken.is_some_and(|at| now > at + self.pace.hung_after())
        {
            self.gap_of(attempt).has_hung = true;
        }
    }

    /// The probe has lost all its attempts, and may number the next ones anew.
    pub(super) fn lost(&mut self, now: Duration, why: String) {
        self.cancel_where(now, |_| true);
        if self.open.error.is_empty() {
            self.open.error = why;
        }
    }

    /// Returns the findings that can no longer change.
    pub(super) fn take(&mut self, now: Duration) -> Vec<Finding> {
        let patience = self.pace.patience();
        self.cancel_where(now, |attempt| attempt.overtaken.is_some_and(|at| now > at + patience));
        let oldest = self.pending.values().next().map(|attempt| attempt.started);
        let count = self.closed.iter().take_while(|gap| oldest.is_none_or(|started| gap.to <= started)).count();
        let gaps: Vec<Gap> = self.closed.drain(..count).collect();
        gaps.into_iter().filter_map(|gap| self.account_for(gap, true)).collect()
    }

    /// Returns the remaining findings, and the resolution.
    pub(super) fn finish(mut self, now: Duration) -> (Vec<Finding>, Duration) {
        self.cancel_where(now, |_| true);
        let mut findings = self.take(now);
        self.count_stall();
        let last = std::mem::take(&mut self.open);
        findings.extend(self.account_for(last, false));
        (findings, self.resolution)
    }

    /// Whether the script works again after `moment`, and all attempts from before it are accounted for.
    pub(super) fn has_recovered_after(&self, moment: Duration) -> bool {
        self.last_good_start.is_some_and(|started| started >= moment)
            && self.pending.values().all(|attempt| attempt.started >= moment)
            && !self.open.is_outage(self.pace)
    }

    /// When an attempt last succeeded.
    pub(super) fn last_success(&self) -> Duration {
        self.open.from
    }

    fn extend(&mut self, now: Duration) {
        self.open.to = self.open.to.max(now);
    }

    fn cancel_where(&mut self, now: Duration, is_meant: impl Fn(&Pending) -> bool) {
        self.extend(now);
        let meant: Vec<u64> = self.pending.iter().filter(|(_, one)| is_meant(one)).map(|(number, _)| *number).collect();
        for number in meant {
            self.cancelled(number, now);
        }
    }

    /// Adds the time since the last start to the open gap, if it is a stall. Either the gap or the stall ends now.
    fn count_stall(&mut self) {
        if self.open.to.saturating_sub(self.last_start) > self.pace.stall() {
            self.open.unmeasured += self.open.to.saturating_sub(self.last_start.max(self.open.from));
        }
    }

    /// The gap in which an attempt met its outage: the longest one from its start until a later attempt succeeded.
    fn gap_of(&mut self, attempt: Pending) -> &mut Gap {
        let is_near = |gap: &Gap| gap.to > attempt.started && attempt.overtaken.is_none_or(|at| gap.to <= at);
        let longest = self.closed.iter_mut().filter(|gap| is_near(gap)).max_by_key(|gap| gap.length());
        match longest {
            Some(gap) if attempt.overtaken.is_some() || gap.length() > self.open.length() => gap,
            _ => &mut self.open,
        }
    }

    fn account_for(&mut self, gap: Gap, has_ended: bool) -> Option<Finding> {
        let whole = gap.length();
        let (kind, length) = if gap.is_outage(self.pace) {
            // Successes are one interval apart even without an outage.
            (OutageKind::Outage, whole.saturating_sub(self.pace.every).max(whole.min(self.pace.every)))
        } else if (whole > self.pace.stall().max(STALL_MIN) && !gap.unmeasured.is_zero()) || !gap.error.is_empty() {
            (OutageKind::Unmeasured, whole)
        } else {
            self.resolution = self.resolution.max(whole);
            return None;
        };
        let from = gap.from + whole.saturating_sub(length) / 2;
        let unmeasured = if kind == OutageKind::Outage { gap.unmeasured.min(length) } else { length };
        Some(Finding { kind, from, length, unmeasured, has_ended, failed: gap.failed, error: gap.error })
    }
}

#[cfg(test)]
mod tests;
