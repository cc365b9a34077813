//! Makes the attempts of one test, and prints their results as they come.

use history::campaign::{AttemptResult, Goal, PlannedAttempt, Rules, conclude, seed_of};
use runner::attempts::{AttemptsMade, Launcher, Limits, TryEnded, drive};

use super::attempt_lines::{AttemptLines, Expected};
use super::stop_signal::StopSignal;

pub(super) struct Series<'a> {
    pub(super) launcher: &'a Launcher,
    pub(super) test: &'a str,
    pub(super) seed: u64,
    pub(super) runs_max: u32,
    pub(super) policy: Limits,
    pub(super) json: bool,
    pub(super) stop_signal: StopSignal,
}

impl Series<'_> {
    /// Makes attempts until the goal of the rules is reached. `position_ppm` places an attempt in the test's range.
    pub(super) async fn run(self, rules: &Rules, position_ppm: impl Fn(u32) -> Option<u32>) -> AttemptsMade {
        let lines = self.lines(match rules.goal {
            Goal::Runs(runs) => Expected::All(runs as usize),
            Goal::Confidence(tested) => Expected::WithoutFailure(tested.passes_to_sound()),
        });
        let may_end_early = matches!(rules.goal, Goal::Confidence(_));
        let enough = |results: &[AttemptResult]| may_end_early && conclude(self.test, results, rules).reached;
        let mut attempts = (1..=self.runs_max)
            .map(|number| PlannedAttempt { position_ppm: position_ppm(number), ..self.attempt(number) });

        let on_try_ended = |ended: TryEnded<'_>| lines.print_try(&ended);
        let interrupted = self.stop_signal.clone().received();
        drive(self.launcher, |_| attempts.next(), self.policy, enough, on_try_ended, interrupted).await
    }

    pub(super) fn attempt(&self, number: u32) -> PlannedAttempt {
        let test = self.test.to_owned();
        PlannedAttempt { test, number, seed: seed_of(self.seed, number), position_ppm: None, state: None }
    }

    pub(super) fn lines(&self, expected: Expected) -> AttemptLines {
        let title = format!("{} (seed {})", self.test, self.seed);
        AttemptLines::new(self.json, self.policy.parallel as u32, &title, expected)
    }
}
