//! Merges the runs of all shards into one conclusion for each test.

use std::collections::BTreeMap;

use record::sweep::format_position;
use serde::Serialize;

use crate::campaign::attempt::{AttemptResult, PlannedAttempt, Try};
use crate::campaign::conclusion::{Conclusion, conclude};
use crate::campaign::manifest::{Assigned, CampaignError, Manifest};

/// A run returned by a shard.
#[derive(Debug, Clone)]
pub struct Returned {
    pub run: String,
    /// The campaign that the run's records name.
    pub campaign: String,
    pub unit: PlannedAttempt,
    /// How often the attempt had been run before.
    pub rerun: u32,
    /// What was tested, and from which sources; it has to be the same for all runs of one test.
    pub tested: String,
    pub result: Try,
}

/// The merged results of a campaign, as far as they have arrived.
#[derive(Debug, Clone, Serialize, schemars::JsonSchema)]
pub struct Merged {
    /// The conclusion for each test.
    pub conclusions: Vec<Conclusion>,
    /// Attempts for which no run was returned. If there are any, the campaign is incomplete regardless of the other
    /// results.
    pub missing: Vec<Assigned>,
}

/// Merges the runs of a campaign's shards. A run that is given twice counts once, and the order makes no difference.
///
/// # Errors
/// [`CampaignError::Foreign`], [`CampaignError::Mixed`] and [`CampaignError::Doubled`], with the runs' names.
pub fn merge(manifest: &Manifest, returned: &[Returned]) -> Result<Merged, CampaignError> {
    let wanted: BTreeMap<(&str, u32), &PlannedAttempt> =
        manifest.units.iter().map(|one| ((one.unit.test.as_str(), one.unit.number), &one.unit)).collect();
    let mut tries: BTreeMap<(&str, u32), BTreeMap<u32, &Returned>> = BTreeMap::new();
    let mut tested: BTreeMap<&str, &Returned> = BTreeMap::new();
    for one in returned {
        let foreign = |found: String, wanted: &str| {
            Err(CampaignError::Foreign { run: one.run.clone(), found, wanted: wanted.to_owned() })
        };
        if one.campaign != manifest.campaign {
            return foreign(format!("campaign {:?}", one.campaign), &format!("campaign {:?}", manifest.campaign));
        }
        let key = (one.unit.test.as_str(), one.unit.number);
        match wanted.get(&key) {
            Some(unit) if unit.position_ppm.is_some() && unit.position_ppm != one.unit.position_ppm => {
                return foreign(describe_moment(&one.unit), &describe_moment(unit));
            }
            Some(unit) if unit.seed == one.unit.seed => {}
            Some(unit) => return foreign(format!("seed {}", one.unit.seed), &format!("seed {}", unit.seed)),
            None => return foreign(format!("attempt {} of {}", key.1, key.0), "an attempt of this campaign"),
        }
        let other = *tested.entry(key.0).or_insert(one);
        if other.tested != one.tested {
            let first = other.run.clone().min(one.run.clone());
            let second = other.run.clone().max(one.run.clone());
            return Err(CampaignError::Mixed { test: key.0.to_owned(), first, second });
        }
        let other = tries.entry(key).or_default().insert(one.rerun, one);
        if let Some(other) = other.filter(|other| other.run != one.run) {
            let first = other.run.clone().min(one.run.clone());
            let second = other.run.clone().max(one.run.clone());
            return Err(CampaignError::Doubled { test: key.0.to_owned(), number: key.1, first, second });
        }
    }
    let results: Vec<AttemptResult> = tries
        .iter()
        .filter_map(|(key, tries)| {
            let tries = tries.values().map(|one| one.result.clone()).collect();
            Some(AttemptResult { unit: (*wanted.get(key)?).clone(), tries })
        })
        .collect();
    let is_missing = |one: &&Assigned| !tries.contains_key(&(one.unit.test.as_str(), one.unit.number));
    Ok(Merged {
        conclusions: manifest
            .tests
            .iter()
            .map(|test| conclude(&test.name, &results, &manifest.rules_of(&test.name)))
            .collect(),
        missing: manifest.units.iter().filter(is_missing).cloned().collect(),
    })
}

fn describe_moment(unit: &PlannedAttempt) -> String {
    unit.position_ppm.map_or_else(|| "no moment".to_owned(), |ppm| format!("moment {}", format_position(ppm)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use record::sweep::Sample;
    use support::stats::Hypotheses;

    use super::*;
    use crate::campaign::manifest::tests::manifest;
    use crate::campaign::{End, Goal, Shard};

    fn returned(manifest: &Manifest, fails: impl Fn(&PlannedAttempt) -> bool) -> Vec<Returned> {
        let one = |assigned: &Assigned| {
            let unit = assigned.unit.clone();
            let end = if fails(&unit) { End::Failed } else { End::Passed };
            let run = format!("{}-{}", unit.test, unit.number);
            let result = Try {
                run: Some(run.clone()),
                end,
                mode: None,
                k3s: None,
                words: "w".to_owned(),
                elapsed_ms: 5,
                moment: None,
                state: None,
            };
            Returned { run, campaign: manifest.campaign.clone(), unit, rerun: 0, tested: "k3s 1".to_owned(), result }
        };
        manifest.units.iter().map(one).collect()
    }

    #[test]
    fn a_window_at_the_end_of_a_range_counts_but_only_damage_shows_that_it_is_a_bug() {
        let mut manifest = manifest(&[("a", 1)], 20, 3);
        manifest.judging.rules.goal = Goal::Confidence(Hypotheses::default());
        manifest.spread("a", 20);
        let mut runs = returned(&manifest, |unit| unit.number == 20);
        for one in &mut runs {
            one.result.moment = Some(Box::new(Sample {
                place: "step 2".to_owned(),
                range_ms: [0, 20_000],
                after_ms: u64::from(one.unit.position_ppm.unwrap()) / 50,
                cause: (one.result.end == End::Failed).then(|| "step 9: exited 1".to_owned()),
                run: one.run.clone(),
                command: format!("repeat {}", one.unit.number),
                ..Sample::default()
            }));
        }

        let conclusion = merge(&manifest, &runs).unwrap().conclusions.remove(0);

        assert!(conclusion.fails());
        let advice = "repeat a failing window to tell a bug from a flake";
        assert_eq!(conclusion.sentence, format!("fails in 1 window: 1 of 20 runs failed; {advice}"));
        let text = conclusion.render();
        let lines: Vec<&str> = text.lines().skip(2).collect();
        assert_eq!(
            lines,
            [
                "  the fault of step 2, after 0.00 s to 20.0 s:",
                "    0.50 s to 18.5 s: 19 runs passed",
                "      repeat 10",
                "    19.5 s: 1 run failed: step 9: exited 1 (harness show a-20)",
                "      repeat 20",
                "  note: timing can vary, so the same moment may end differently in another run"
            ]
        );

        let last = runs.iter_mut().find(|one| one.unit.number == 20).unwrap();
        last.result.moment.as_mut().unwrap().cause = Some("a.key is empty since the power cut of step 2".to_owned());
        last.result.moment.as_mut().unwrap().damage = Some("a.key is empty".to_owned());
        let sentence = merge(&manifest, &runs).unwrap().conclusions.remove(0).sentence;
        assert_eq!(sentence, "fails in 1 window: 1 of 20 runs failed; this is a bug, not a flake");

        runs[0].unit.position_ppm = None;
        let error = merge(&manifest, &runs).unwrap_err().to_string();
        assert!(error.ends_with("expected moment 2.5%, found no moment"), "{error}");
    }

    #[test]
    fn a_search_in_which_a_run_failed_never_says_that_there_were_no_failures() {
        let manifest = manifest(&[("a", 1)], 2, 1);
        let mut runs = returned(&manifest, |unit| unit.number == 2);
        runs.iter_mut().find(|one| one.unit.number == 1).unwrap().result.state = Some(Box::default());

        let conclusion = merge(&manifest, &runs).unwrap().conclusions.remove(0);

        assert_eq!(conclusion.sentence, "1 of 2 runs failed before booting a state");
    }

    #[test]
    fn missing_attempts_are_reported() {
        let manifest = manifest(&[("a", 1)], 10, 3);
        let mut parts = returned(&manifest, |unit| unit.number == 4);
        let second: Vec<u32> = manifest.part(Shard { number: 2, of: 3 }).unwrap().iter().map(|u| u.number).collect();
        let all = parts.clone();
        parts.retain(|one| !second.contains(&one.unit.number));
        let merged = merge(&manifest, &parts).unwrap();
        assert_eq!(merged.missing.iter().map(|one| one.unit.number).collect::<Vec<_>>(), second);
        assert!(!merged.conclusions[0].reached);
        let complete = merge(&manifest, &all).unwrap();
        assert!(complete.missing.is_empty() && complete.conclusions[0].reached);
        assert_eq!(complete.conclusions[0].tally.failures, 1);
    }

    #[test]
    fn inconsistent_runs_are_rejected() {
        let manifest = manifest(&[("a", 1)], 3, 1);
        let good = returned(&manifest, |_| false);
        let with = |change: &dyn Fn(&mut Returned)| {
            let mut all = good.clone();
            let mut more = good[1].clone();
            change(&mut more);
            all.push(more);
            merge(&manifest, &all).map(|merged| merged.missing.len()).map_err(|error| error.to_string())
        };
        assert_eq!(with(&|_| {}), Ok(0), "the same run twice is one run");
        assert_eq!(with(&|one| one.run = "z".to_owned()).unwrap_err(), "attempt 2 of a was run twice: runs a-2 and z");
        assert!(with(&|one| one.tested = "k3s 2".to_owned()).unwrap_err().contains("are not comparable"));
        assert!(with(&|one| one.campaign = "d".to_owned()).unwrap_err().contains("campaign \"d\""));
        assert!(with(&|one| one.unit.number = 9).unwrap_err().contains("attempt 9 of a"));
        assert!(with(&|one| one.unit.seed = 1).unwrap_err().contains("seed 1"));
    }

    proptest! {
        #[test]
        fn merge_ignores_order_and_duplicates(
            attempts in 1..40_u32, shards in 1..9_u32, fails in any::<u64>(), turn in any::<prop::sample::Index>()
        ) {
            let manifest = manifest(&[("a", 5), ("b", 70)], attempts, shards);
            let all = returned(&manifest, |unit| (fails >> (unit.number % 64)) & 1 == 1);
            let complete = merge(&manifest, &all).unwrap();
            let mut parts = all.clone();
            parts.extend(all.iter().take(3).cloned());
            let by = turn.index(parts.len());
            parts.rotate_left(by);
            prop_assert_eq!(merge(&manifest, &parts).unwrap().conclusions, complete.conclusions);
        }
    }
}
