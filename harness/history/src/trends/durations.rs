//! How long the phases of many runs took, over time.

use std::collections::{BTreeMap, HashMap};

use crate::Point;
use jiff::Timestamp;
use verdict::Phase;

use crate::trends::axis::Axis;

/// How long the phases of passed runs took, by test.
#[derive(Debug)]
pub struct Durations {
    /// The time axis that the runs are on.
    pub(crate) axis: Axis,
    /// Durations in milliseconds, by test, phase and part of the axis.
    tests: HashMap<String, BTreeMap<Phase, Vec<Vec<u64>>>>,
}

/// The median and the 95th percentile of a phase's duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Percentiles {
    pub(crate) median_ms: u64,
    pub(crate) p95_ms: u64,
}

impl Durations {
    /// Creates an empty collection whose axis spans from the first run to `now`.
    #[must_use]
    pub fn over(points: &[Point], now: Timestamp) -> Self {
        let first = points.first().map_or(now, |point| point.started);
        Self { axis: Axis::over(first, now), tests: HashMap::new() }
    }

    /// Adds a run that passed.
    pub fn add(&mut self, test: &str, started: Timestamp, phases: &[(Phase, u64)]) {
        if !self.tests.contains_key(test) {
            self.tests.insert(test.to_owned(), BTreeMap::new());
        }
        let (part, count) = (self.axis.part_of(started), self.axis.count);
        let Some(by_phase) = self.tests.get_mut(test) else { return };
        for (phase, elapsed_ms) in phases {
            by_phase.entry(*phase).or_insert_with(|| vec![Vec::new(); count])[part].push(*elapsed_ms);
        }
    }

    /// Returns the `count_max` slowest phases of a test, in phase order. Each has its percentiles for every part of the
    /// axis, or `None` for a part without runs.
    pub(crate) fn longest(&self, test: &str, count_max: usize) -> Vec<(Phase, Vec<Option<Percentiles>>)> {
        let Some(by_phase) = self.tests.get(test) else { return Vec::new() };
        let mut phases: Vec<(u64, Phase)> =
            by_phase.iter().map(|(phase, parts)| (parts.iter().flatten().sum(), *phase)).collect();
        phases.sort_unstable_by(|one, other| other.cmp(one));
        phases.truncate(count_max);
        phases.retain(|(sum, _)| *sum > 0);
        let is_wanted = |phase: &Phase| phases.iter().any(|(_, wanted)| wanted == phase);
        let wanted = by_phase.iter().filter(|(phase, _)| is_wanted(phase));
        wanted.map(|(phase, parts)| (*phase, parts.iter().map(|ms| percentiles(ms)).collect())).collect()
    }
}

fn percentiles(ms: &[u64]) -> Option<Percentiles> {
    let mut sorted = ms.to_vec();
    sorted.sort_unstable();
    // Nearest-rank method: a percentile is always an observed duration.
    let rank = |percent: usize| sorted.get((sorted.len() * percent).div_ceil(100).saturating_sub(1)).copied();
    Some(Percentiles { median_ms: rank(50)?, p95_ms: rank(95)? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trends::testing::{hour, passed};

    #[test]
    fn the_longest_phases_have_a_median_and_a_95th_percentile() {
        let mut durations = Durations::over(&[passed(0)], hour(2));
        for ms in 1..=100 {
            durations.add("smoke", hour(1), &[(Phase::Join, ms * 10), (Phase::Boot, ms), (Phase::Image, 0)]);
        }
        let percentiles = |median_ms, p95_ms| Some(Percentiles { median_ms, p95_ms });
        let join = || (Phase::Join, vec![None, percentiles(500, 950), None]);
        assert_eq!(durations.longest("smoke", 1), [join()]);
        assert_eq!(durations.longest("smoke", 9), [(Phase::Boot, vec![None, percentiles(50, 95), None]), join()]);
        assert!(durations.longest("other", 9).is_empty());
    }
}
