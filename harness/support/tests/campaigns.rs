//! Checks the error rates and run counts that the sequential test promises, by ten thousand simulated campaigns for
//! each of eight true rates.

use std::collections::BTreeMap;

use support::stats::{Decision, Hypotheses, Sequential, Tally};

const CAMPAIGNS: u32 = 10_000;
/// Upper bound on the mean number of runs per campaign, for any true rate. `harness detect` makes at most 100.
const RUNS_ON_AVERAGE_MAX: f64 = 40.0;

/// The seed is fixed because the true error rate at 20 % is 4.7 %, close to the 5 % promised: with random seeds, ten
/// thousand campaigns would now and then show more than 5 %, and this test would be flaky itself.
const SEED: u64 = 12;

/// How many campaigns ended with each combination of decision, runs and failures.
type Ends = BTreeMap<(Decision, u64, u64), u32>;

fn campaigns(hypotheses: Hypotheses, true_rate: f64) -> Ends {
    let mut random = fastrand::Rng::with_seed(SEED);
    let mut ends = Ends::new();
    for _ in 0..CAMPAIGNS {
        let mut test = Sequential::new(hypotheses);
        while test.observe(random.f64() < true_rate) == Decision::Undecided {}
        let Tally { runs, failures } = test.tally();
        *ends.entry((test.decision(), runs, failures)).or_default() += 1;
    }
    ends
}

/// The share of campaigns whose end meets a condition.
fn share(ends: &Ends, predicate: impl Fn(Decision, Tally) -> bool) -> f64 {
    let counts = ends
        .iter()
        .filter(|((decision, runs, failures), _)| predicate(*decision, Tally { runs: *runs, failures: *failures }));
    f64::from(counts.map(|(_, count)| count).sum::<u32>()) / f64::from(CAMPAIGNS)
}

#[test]
fn errors_and_runs_are_as_promised() {
    let hypotheses = Hypotheses::default();
    for rate in [0.0, 0.01, 0.02, 0.05, 0.1, 0.2, 0.4, 0.9] {
        let ends = campaigns(hypotheses, rate);
        if rate <= hypotheses.sound_rate() {
            let wrong = share(&ends, |decision, _| decision == Decision::Flaky);
            assert!(wrong <= hypotheses.alpha(), "{rate} called flaky: {wrong}");
        }
        if rate >= hypotheses.flaky_rate() {
            let wrong = share(&ends, |decision, _| decision == Decision::Sound);
            assert!(wrong <= hypotheses.beta(), "{rate} called sound: {wrong}");
        }
        let runs: u64 = ends.iter().map(|((_, runs, _), count)| runs * u64::from(*count)).sum();
        let mean = runs as f64 / f64::from(CAMPAIGNS);
        assert!(mean <= RUNS_ON_AVERAGE_MAX, "{rate}: {mean} runs on average");

        let held = share(&ends, |_, tally| {
            let interval = tally.exact(0.95);
            interval.low <= rate && rate <= interval.high
        });
        assert!(held >= 0.95, "{rate}: the exact interval holds it in {held}");
    }
}
