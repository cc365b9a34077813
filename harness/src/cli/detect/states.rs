//! Campaigns of a scenario with `any` for a moment: one run records the operation for each order of writes, and each
//! attempt boots a state of those recordings.

use std::cell::Cell;

use camino::Utf8Path;
use history::campaign::{AttemptResult, End, Goal, PlannedAttempt, Recordings, Rules, StateQueue};
use record::blocking::blocking;
use record::error::CommandError;
use record::exit::Blame;
use record::recording::{FILE, FILE_MAX_BYTES, Recording, StateChoice, WriteOrder};
use record::{Folders, stored_run};
use runner::attempts::{AttemptsMade, EarlyEnd, Limits, TryEnded, drive};
use support::text::{count_of, human_ms};

use super::attempt_lines::{AttemptLines, Expected, print_progress};
use super::series::Series;
use super::{Ended, PARALLEL_MAX};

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

/// Why a recording was not made.
enum NotRecorded {
    CampaignEnded(EarlyEnd),
    Failed(CommandError),
}

impl Series<'_> {
    pub(super) async fn search_states(
        mut self,
        folders: &Folders,
        rules: Rules,
        parallel: Option<u32>,
    ) -> Result<Ended, CommandError> {
        let mut recordings = Recordings::default();
        let mut made = AttemptsMade { results: Vec::new(), cut: None };
        let mut runs = self.runs_max;
        match self.record(folders, WriteOrder::NamesFirst, &[]).await {
            Ok(Recorded { recording, labs }) => {
                self.policy.parallel = parallel.unwrap_or(labs) as usize;
                recordings.made.push(recording);
                (made, runs) = self.record_and_try(folders, &mut recordings).await;
            }
            Err(NotRecorded::CampaignEnded(why)) => made.cut = Some(why),
            Err(NotRecorded::Failed(error)) => return Err(error),
        }

        let rules = Rules { goal: Goal::Runs(runs), ..rules };
        let ended = Ended::new(self.test, made, rules);
        Ok(Ended { conclusion: ended.conclusion.with_recordings(recordings, &rules), ..ended })
    }

    /// Makes the later recordings, and tries the states of all. Also returns how many were to be tried.
    async fn record_and_try(&self, folders: &Folders, recordings: &mut Recordings) -> (AttemptsMade, u32) {
        let mut queue = StateQueue::new(self.runs_max as usize);
        queue.add(&recordings.made[0]);

        // The other labs begin meanwhile, and leave most of the runs for when all states are known.
        let spare_labs = self.policy.parallel - 1;
        let early_runs = Cell::new(if spare_labs == 0 { 0 } else { self.runs_max.div_ceil(3) });
        let next_early = |results: &[AttemptResult]| {
            early_runs.set(early_runs.get().checked_sub(1)?);
            queue.next(results)
        };
        let lines = AttemptLines::untitled(self.json);
        let (early, ended) = tokio::join!(self.try_states(next_early, &[], spare_labs, &lines), async {
            let ended = self.record_later(folders, recordings).await;
            early_runs.set(0);
            ended
        });

        let found: usize = recordings.made.iter().map(Recording::new_states).sum();
        let runs = self.runs_max.min(u32::try_from(found).unwrap_or(u32::MAX));
        if let Some(why) = ended.or(early.cut) {
            return (AttemptsMade { results: early.results, cut: Some(why) }, runs);
        }

        recordings.made[1..].iter().for_each(|recording| queue.add(recording));
        let lines = self.lines(Expected::States { tried: runs as usize, found });
        let next = |results: &[AttemptResult]| queue.next(results).or_else(|| queue.next_with_lost_write());
        (self.try_states(next, &early.results, self.policy.parallel, &lines).await, runs)
    }

    /// Boots the states that `next` returns. It gets the `earlier` results too, and they are part of what is returned.
    async fn try_states(
        &self,
        mut next: impl FnMut(&[AttemptResult]) -> Option<StateChoice>,
        earlier: &[AttemptResult],
        parallel: usize,
        lines: &AttemptLines,
    ) -> AttemptsMade {
        let all = |results: &[AttemptResult]| [earlier, results].concat();
        let mut numbers = earlier.last().map_or(0, |result| result.unit.number) + 1..;
        let next = |results: &[AttemptResult]| {
            let state = Some(next(&all(results))?);
            Some(PlannedAttempt { state, ..self.attempt(numbers.next()?) })
        };
        let on_try_ended = |ended: TryEnded<'_>| lines.print_try(&TryEnded { results: &all(ended.results), ..ended });
        let interrupted = self.stop_signal.clone().received();
        let limits = Limits { parallel, ..self.policy };
        let driven = drive(self.launcher, next, limits, |_| false, on_try_ended, interrupted).await;
        AttemptsMade { results: all(&driven.results), ..driven }
    }

    /// Makes one recording after another, since each is compared with those before it.
    async fn record_later(&self, folders: &Folders, recordings: &mut Recordings) -> Option<EarlyEnd> {
        for order in WriteOrder::ALL.into_iter().skip(1) {
            match self.record(folders, order, &recordings.made).await {
                Ok(recorded) => recordings.made.push(recorded.recording),
                Err(NotRecorded::CampaignEnded(why)) => return Some(why),
                Err(NotRecorded::Failed(CommandError { chain, hint, .. })) => {
                    let hint = hint.map_or_else(String::new, |hint| format!("; {hint}"));
                    let line = format!("not recorded ({order}): {}{hint}", chain.join(": "));
                    print_progress(self.json, &format!("  {line}"));
                    recordings.missing.push(line);
                }
            }
        }
        None
    }

    /// Runs the operation without a cut.
    async fn record(
        &self,
        folders: &Folders,
        order: WriteOrder,
        earlier: &[Recording],
    ) -> Result<Recorded, NotRecorded> {
        print_progress(self.json, &format!("{}: recording a run without a power cut ({order})", self.test));
        let state = StateChoice::Record { order, earlier: earlier.iter().map(|one| one.id.clone()).collect() };
        let mut only = Some(PlannedAttempt { state: Some(state), ..self.attempt(0) });
        let on_try_ended = |TryEnded { ended, again, .. }: TryEnded<'_>| {
            if again {
                print_progress(self.json, &format!("  set aside, will be rerun: {}", ended.words));
            }
        };
        let interrupted = self.stop_signal.clone().received();
        let driven = drive(self.launcher, |_| only.take(), self.policy, |_| false, on_try_ended, interrupted).await;
        if let Some(why) = driven.cut {
            return Err(NotRecorded::CampaignEnded(why));
        }

        let control = driven.results.first().and_then(|result| result.tries.last());
        let run = control.and_then(|control| control.run.as_ref());
        let failed = |blame, message: &str| {
            let chain = [message.to_owned()].into_iter().chain(control.map(|control| control.words.clone())).collect();
            NotRecorded::Failed(CommandError { blame, chain, hint: run.map(|run| format!("see `harness show {run}`")) })
        };
        let folder = match (control.map(|control| control.end), run) {
            (Some(End::Passed | End::Missed), Some(run)) => folders.runs().join(run),
            (Some(End::Failed), _) => {
                return Err(failed(Blame::Product, "the scenario fails even without a power cut"));
            }
            (Some(End::Interrupted), _) => return Err(failed(Blame::Interrupted, "the recording was interrupted")),
            _ => return Err(failed(Blame::Environment, "failed to make the recording")),
        };

        let unreadable = CommandError::plain(Blame::Environment, format!("failed to read {folder}/{FILE}"));
        let recorded = blocking(move || Recorded::read(&folder)).await.ok_or(NotRecorded::Failed(unreadable))?;
        let recording = &recorded.recording;
        let note = format!(
            "  passed; recorded {} in {}, and found {} in {}",
            count_of(recording.writes, "write"),
            human_ms(recording.recording_ms),
            count_of(recording.new_states(), if earlier.is_empty() { "state" } else { "new state" }),
            human_ms(recording.choosing_ms)
        );
        print_progress(self.json, &note);
        Ok(recorded)
    }
}
