//! Numbers the ranges of a plan, so that a run can choose from each of them independently.

use super::{Plan, StepPlan};

/// Where a scenario can have a range of times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RangePlace {
    /// `cut_first_start` of this node.
    FirstStart(String),
    /// `after` of the step with this label.
    After(String),
    /// `for` of the step with this label.
    For(String),
}

impl Plan {
    /// The number of a range. Number 0 is the one by which `detect` orders its runs: that of the last fault, and its
    /// moment rather than its duration.
    #[must_use]
    pub fn range_number(&self, place: &RangePlace) -> usize {
        let first_starts = self.first_start_cuts.iter().filter(|(_, moment)| moment.varies());
        let mut places: Vec<_> = first_starts.map(|(node, _)| RangePlace::FirstStart(node.clone())).collect();
        for (_, planned) in self.steps.iter().flat_map(StepPlan::with_inner) {
            let Some(schedule) = &planned.step.schedule else { continue };
            places.extend(schedule.lasts.varies().then(|| RangePlace::For(planned.label())));
            places.extend(schedule.after.varies().then(|| RangePlace::After(planned.label())));
        }
        places.iter().rev().position(|other| other == place).unwrap_or_default()
    }
}
