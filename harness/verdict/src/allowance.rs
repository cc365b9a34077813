//! The time that a failure is allowed for its recovery before it ends a wait.

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;

use crate::catalogue::{EndsWait, Kind};
use crate::classify::{Classifier, Fatal};
use crate::rules::RuleMatch;

/// A failure that ends the wait unless it recovers in time.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Pending {
    /// The id of the failure mode, or `None` for a look-alike.
    pub id: Option<String>,
    /// Name of the mode or look-alike.
    pub name: String,
    pub node: Option<String>,
    /// When the failure began, on the clock of the evidence.
    pub since: Option<Timestamp>,
    /// Time allowed for recovery, in milliseconds, scaled by the slowdown.
    pub allowance_ms: u64,
}

impl Classifier {
    /// Returns [`Fatal`] for a failure whose allowance has expired at `now`, on the clock of the evidence. Call this
    /// while no new lines arrive.
    pub fn poll(&mut self, now: Timestamp) -> Option<Fatal> {
        let mut due = None;
        for (index, firing) in self.firings.iter_mut().enumerate() {
            let rule = &self.compiled.rules[firing.rule];
            let Some(since) = firing.pending_since.as_mut() else { continue };
            if firing.reported || rule.rule.ends_wait != EndsWait::AfterAllowance {
                continue;
            }
            let Some(at) = since.at else {
                since.at = Some(now);
                continue;
            };
            let allowance = allowance(rule.rule.allowance_s, self.slowdown);
            if !since.since_boot && now.duration_since(at) >= allowance {
                firing.reported = true;
                due = Some(index);
                break;
            }
        }
        due.map(|index| self.fatal(index))
    }

    /// Failures that become fatal unless they recover, for progress lines such as "etcd has no leader, 12 s left to
    /// recover".
    #[must_use]
    pub fn pending(&self) -> Vec<Pending> {
        let waiting = |f: &&RuleMatch| {
            f.pending_since.is_some()
                && !f.reported
                && self.compiled.rules[f.rule].rule.ends_wait == EndsWait::AfterAllowance
        };
        let describe = |f: &RuleMatch| {
            let rule = &self.compiled.rules[f.rule];
            let mode = &self.compiled.modes[rule.mode];
            Pending {
                id: (mode.kind == Kind::Failure).then(|| mode.id.clone()),
                name: mode.name.clone(),
                node: self.tally.node_name(f.node).map(str::to_owned),
                since: f.pending_since.and_then(|m| m.at),
                allowance_ms: u64::try_from(allowance(rule.rule.allowance_s, self.slowdown).as_millis()).unwrap_or(0),
            }
        };
        self.firings.iter().filter(waiting).map(describe).collect()
    }

    /// Cancels the running allowances of the rules that count this sign as a recovery.
    pub(crate) fn recover(&mut self, sign: usize, node: usize) {
        for firing in &mut self.firings {
            if firing.node == node && self.compiled.rules[firing.rule].recovered_by.contains(&sign) {
                firing.pending_since = None;
            }
        }
    }
}

fn allowance(allowance_s: Option<u64>, slowdown: f64) -> SignedDuration {
    let seconds = allowance_s.and_then(|s| u32::try_from(s).ok()).unwrap_or(0);
    SignedDuration::try_from_secs_f64(f64::from(seconds) * slowdown).unwrap_or(SignedDuration::MAX)
}
