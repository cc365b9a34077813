//! The rerun loop of `harness run --reruns` and of campaigns.

use std::cell::Cell;

/// Limits on rerunning attempts after an environment failure.
#[derive(Debug, Clone, Copy)]
pub struct Reruns {
    /// Maximum reruns of a single attempt.
    pub each_max: u32,
    /// Maximum reruns of all attempts together. More failures than that indicate an outage.
    pub all_max: u32,
}

impl Reruns {
    /// Makes one attempt, and repeats it for as long as `wants_rerun` and the limits agree. `attempt` gets the number of
    /// the rerun, from 0. `wants_rerun` gets its result, and whether the limits allow another. `made` counts the reruns
    /// of all attempts.
    pub async fn repeat<T>(
        self,
        made: &Cell<u32>,
        mut attempt: impl AsyncFnMut(u32) -> T,
        mut wants_rerun: impl FnMut(T, bool) -> bool,
    ) {
        for rerun in 0..=self.each_max {
            let ended = attempt(rerun).await;
            let may_rerun = rerun < self.each_max && made.get() < self.all_max;
            if !(wants_rerun(ended, may_rerun) && may_rerun) {
                return;
            }
            made.set(made.get() + 1);
        }
    }
}
