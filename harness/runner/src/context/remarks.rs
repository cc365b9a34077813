//! What a run's summary says besides its verdict.

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};

use record::cluster_check::CheckRecord;

use super::Context;

/// How many remarks of each kind the summary has at most. Further ones are only events.
const REMARKS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct Remarks {
    /// What a pass does not cover.
    pub(crate) caveats: Vec<String>,
    /// What is wrong, but does not fail the run.
    pub(crate) warnings: Vec<String>,
    /// What was already degraded when the cluster formed, or has been reported since.
    pub(crate) degraded: BTreeSet<String>,
    /// The latest checks of the cluster.
    pub(crate) cluster_checks: Vec<CheckRecord>,
}

impl Context {
    pub(crate) fn remarks(&self) -> MutexGuard<'_, Remarks> {
        self.remarks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports what a pass does not cover, now and in the summary.
    pub(crate) fn add_caveat(&self, text: &str) {
        self.add_remark(&mut self.remarks().caveats, text);
    }

    /// Reports what is wrong, now and in the summary.
    pub(crate) fn add_warning(&self, text: &str) {
        self.add_remark(&mut self.remarks().warnings, text);
    }

    pub(crate) fn add_cluster_check(&self, check: CheckRecord) {
        let all = &mut self.remarks().cluster_checks;
        if all.len() == REMARKS_MAX {
            all.remove(0);
        }
        all.push(check);
    }

    fn add_remark(&self, all: &mut Vec<String>, text: &str) {
        let text = self.one_line(text);
        if !all.contains(&text) {
            self.sink.warn(text.clone());
            all.push(text);
            all.truncate(REMARKS_MAX);
        }
    }
}
