//! Property tests: no input causes a panic or a nonsensical result.

use proptest::prelude::*;
use support::stats::{
    Decision, FURTHER_RUNS_MAX, Hypotheses, Sequential, SeverityLimits, Tally, Threshold, changes, compare,
};

/// Tallies of any size, including impossible ones.
fn tally() -> impl Strategy<Value = Tally> {
    let count = || prop_oneof![0..40_u64, 0..100_000_u64, any::<u64>()];
    (count(), count()).prop_map(|(runs, failures)| Tally { runs, failures })
}

/// Mostly rates from 0 to 1, and sometimes any other double.
fn double() -> impl Strategy<Value = f64> {
    prop_oneof![4 => 0.0..=1.0, 1 => proptest::num::f64::ANY]
}

fn share(value: f64) -> bool {
    (0.0..=1.0).contains(&value)
}

proptest! {
    #[test]
    fn intervals(tally in tally(), confidence in double()) {
        for interval in [tally.wilson(confidence), tally.exact(confidence)] {
            prop_assert!(share(interval.low) && share(interval.high) && interval.low <= interval.high, "{interval:?}");
        }
        if let (Some(rate), 0.8..1.0) = (tally.rate(), confidence) {
            for interval in [tally.wilson(confidence), tally.exact(confidence)] {
                prop_assert!(interval.low <= rate + 1e-9 && rate <= interval.high + 1e-9, "{interval:?} without {rate}");
            }
        }
    }

    #[test]
    fn comparisons(baseline in tally(), sample in tally(), confidence in double(), least_effect in double()) {
        let threshold = Threshold::new(confidence, least_effect).unwrap_or_default();
        let there = compare(baseline, sample, &threshold);
        let back = compare(sample, baseline, &threshold);
        prop_assert!(share(there.p_value) && share(there.effect.abs()), "{there:?}");
        prop_assert!(there.runs_to_settle.is_none_or(|runs| runs <= FURTHER_RUNS_MAX), "{there:?}");
        prop_assert!((there.effect + back.effect).abs() < 1e-9, "{there:?} {back:?}");
        prop_assert_eq!(there.runs_to_settle == Some(0), back.runs_to_settle == Some(0));
    }

    #[test]
    fn hypotheses(rates in (double(), double()), errors in (double(), double())) {
        // Four arbitrary doubles are hardly ever valid hypotheses, so the rates are put in order.
        let (sound, flaky) = if rates.0 < rates.1 { rates } else { (rates.1, rates.0) };
        let Ok(hypotheses) = Hypotheses::new(sound, flaky, errors.0 / 2.0, errors.1 / 2.0) else { return Ok(()) };
        let passes = hypotheses.passes_to_sound();
        if passes <= 10_000 {
            let mut test = Sequential::new(hypotheses);
            for _ in 1..passes {
                prop_assert_eq!(test.observe(false), Decision::Undecided);
            }
            prop_assert_eq!(test.observe(false), Decision::Sound);
        }
    }

    #[test]
    fn severities(tally in tally(), limits in (double(), double(), double())) {
        let limits = SeverityLimits::new(limits.0, limits.1, limits.2).unwrap_or_default();
        let worse = Tally { failures: tally.failures.saturating_add(1), ..tally };
        prop_assert!(limits.of(tally) <= limits.of(worse));
    }

    #[test]
    fn changes_divide_the_outcomes(failed in proptest::collection::vec((any::<bool>(), 1..40_usize), 0..20)) {
        let failed: Vec<bool> = failed.into_iter().flat_map(|(failed, times)| std::iter::repeat_n(failed, times)).collect();
        let found = changes(&failed);
        let mut start = 0;
        for (index, change) in found.iter().enumerate() {
            prop_assert!(start < change.at && change.first <= change.at && change.at <= change.last, "{change:?}");
            prop_assert!(start < change.first && change.last < failed.len(), "{change:?}");
            let end = found.get(index + 1).map_or(failed.len(), |next| next.at);
            prop_assert_eq!(change.before.runs as usize, change.at - start);
            prop_assert_eq!(change.after.runs as usize, end - change.at);
            prop_assert_eq!(change.after.failures as usize, failed[change.at..end].iter().filter(|failed| **failed).count());
            start = change.at;
        }
    }
}
