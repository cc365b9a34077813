//! Campaigns of a scenario with `any` for a moment: one run records the operation, and each attempt boots a state of it.

use camino::Utf8Path;
use history::campaign::{AttemptResult, End, Goal, PlannedAttempt, Rules, StateQueue};
use record::blocking::blocking;
use record::error::CommandError;
use record::exit::Blame;
use record::recording::{FILE, FILE_MAX_BYTES, Recording, StateChoice};
use record::{Folders, stored_run};
use runner::attempts::{AttemptsMade, TryEnded, drive};
use support::text::{count_of, human_ms};

use super::PARALLEL_MAX;
use super::attempt_lines::{Expected, print_progress};
use super::series::Series;

/// How many states are tried at most, if `--runs` is not given.
pub(super) const RUNS: u32 = 100;

/// What the run that has made a recording leaves for the search.
struct Recorded {
    recording: Recording,
    /// How many labs like its own the host has cores for. The ledger makes them wait if memory is short.
    labs: u32,
}

impl Recorded {
    fn read(run_folder: &Utf8Path) -> Option<Self> {
        let text = stored_run::read_file(&run_folder.join(FILE), FILE_MAX_BYTES).ok()??;
        let plan: Option<serde_json::Value> = stored_run::load(&run_folder.join("plan.json"));
        let count = |field: &str| u32::try_from(plan.as_ref()?["oversubscription"][field].as_u64()?).ok();
        let labs = count("cores").zip(count("vcpus")).and_then(|(cores, vcpus)| cores.checked_div(vcpus));
        Some(Self { recording: serde_json::from_slice(&text).ok()?, labs: labs.unwrap_or(1).clamp(1, PARALLEL_MAX) })
    }
}

impl Series<'_> {
    /// Returns the attempts, and the rules to judge them by.
    pub(super) async fn search_states(
        mut self,
        folders: &Folders,
        rules: Rules,
        parallel: Option<u32>,
    ) -> Result<(AttemptsMade, Rules), CommandError> {
        let Recorded { recording, labs } = match self.record(folders).await? {
            Ok(recorded) => recorded,
            Err(cut_short) => return Ok((cut_short, Rules { goal: Goal::Runs(self.runs_max), ..rules })),
        };

        self.policy.parallel = parallel.unwrap_or(labs) as usize;
        let found = recording.states.len();
        let runs = self.runs_max.min(u32::try_from(found).unwrap_or(u32::MAX));
        let lines = self.lines(Expected::States { tried: runs as usize, found });

        let mut queue = StateQueue::new(&recording, runs as usize);
        let mut numbers = 1..=runs;
        let next = |results: &[AttemptResult]| {
            let state = StateChoice::Boot { recording: recording.id.clone(), number: queue.next(results)? };
            let attempt = numbers.next()?;
            Some(PlannedAttempt { state: Some(state), ..self.attempt(attempt) })
        };
        let on_try_ended = |ended: TryEnded<'_>| lines.print_try(&ended);
        let interrupted = self.stop_signal.clone().received();
        let driven = drive(self.launcher, next, self.policy, |_| false, on_try_ended, interrupted).await;
        Ok((driven, Rules { goal: Goal::Runs(runs), ..rules }))
    }

    /// Runs the operation without a cut. The inner error is a campaign that has ended before that run had a result.
    async fn record(&self, folders: &Folders) -> Result<Result<Recorded, AttemptsMade>, CommandError> {
        print_progress(self.json, &format!("{}: recording one run without a power cut", self.test));
        let mut only = Some(PlannedAttempt { state: Some(StateChoice::Record), ..self.attempt(0) });
        let on_try_ended = |TryEnded { ended, again, .. }: TryEnded<'_>| {
            if again {
                print_progress(self.json, &format!("  set aside, will be rerun: {}", ended.words));
            }
        };
        let interrupted = self.stop_signal.clone().received();
        let driven = drive(self.launcher, |_| only.take(), self.policy, |_| false, on_try_ended, interrupted).await;

        let last = driven.results.first().and_then(|result| result.tries.last());
        let Some(control) = last.filter(|_| driven.cut.is_none()) else {
            return Ok(Err(AttemptsMade { results: Vec::new(), cut: driven.cut }));
        };
        let failed = |blame, message: &str| {
            let hint = control.run.as_ref().map(|run| format!("see `harness show {run}`"));
            CommandError { blame, chain: vec![message.to_owned(), control.words.clone()], hint }
        };
        let run = match (control.end, &control.run) {
            (End::Passed | End::Missed, Some(run)) => run,
            (End::Failed, _) => return Err(failed(Blame::Product, "the scenario fails even without a power cut")),
            (End::Interrupted, _) => return Err(failed(Blame::Interrupted, "the recording was interrupted")),
            _ => return Err(failed(Blame::Environment, "failed to make the recording")),
        };

        let folder = folders.runs().join(run);
        let unreadable = CommandError::plain(Blame::Environment, format!("failed to read {folder}/{FILE}"));
        let recorded = blocking(move || Recorded::read(&folder)).await.ok_or(unreadable)?;
        let recording = &recorded.recording;
        let note = format!(
            "  passed; recorded {} in {}, and found {} in {}",
            count_of(recording.writes, "write"),
            human_ms(recording.recording_ms),
            count_of(recording.states.len(), "state"),
            human_ms(recording.choosing_ms)
        );
        print_progress(self.json, &note);
        Ok(Ok(recorded))
    }
}
