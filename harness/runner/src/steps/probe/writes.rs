//! The numbers that a probe's attempts write, and whether the app still holds those that it has acknowledged.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use guest::Guest;
use model::scenario::steps::Probe;
use record::exit::Blame;
use record::failure::Failure;
use support::text::{count_of, human_ms, millis};
use tokio::time::{Instant, sleep};

use crate::context::{DependsOn, guest_failure};
use crate::steps::faults::FaultPeriod;
use crate::steps::script::ScriptFiles;
use crate::steps::{CurrentStep, lock};

/// How many writes one probe can check. Their numbers fit into the output of one command.
const WRITES_MAX: usize = 250_000;
/// On hardware: for how long `read_back` is tried, and the pause between two tries.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A number that no other attempt gets. They begin at the time in milliseconds, so that those of an earlier run on the
/// same lab cannot hide a loss.
pub(super) fn next_number() -> u64 {
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| jiff::Timestamp::now().as_millisecond().unsigned_abs().into());
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// The numbers of one node's attempts that have succeeded, each with its time. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Writes(Arc<Mutex<Vec<(u64, Instant)>>>);

impl Writes {
    pub(super) fn acknowledge(&self, number: u64) {
        let mut all = lock(&self.0);
        if all.len() <= WRITES_MAX {
            all.push((number, Instant::now()));
        }
    }

    /// Runs `script` on the node, and requires that it prints all of these numbers. Returns the step's note.
    pub(super) async fn read_back(
        &self,
        step: &CurrentStep<'_>,
        probe: &Probe,
        script: &str,
        guest: &Guest,
    ) -> Result<String, Failure> {
        let held = read_numbers(step, probe, script, guest).await?;
        judge(&lock(&self.0), &held, &lock(&step.steps.fault_periods))
    }
}

async fn read_numbers(
    step: &CurrentStep<'_>,
    probe: &Probe,
    script: &str,
    guest: &Guest,
) -> Result<BTreeSet<u64>, Failure> {
    let until = Instant::now() + step.limit(READ_TIMEOUT);
    let options = &probe.program_options;
    let name = format!("{}-read-back", step.plan.number);
    let command = ScriptFiles::write(step, guest, &name, script, options, until).await?.command();

    let output = loop {
        match guest.exec_ok(&command, step.limit(READ_TIMEOUT)).await {
            Ok(output) => break output,
            Err(error) if Instant::now() >= until => {
                return Err(guest_failure(DependsOn::Product, "failed to read the writes back", &error));
            }
            Err(error) => step.progress(None, format!("retrying `read_back`: {error}")),
        }
        sleep(step.limit(RETRY_DELAY)).await;
    };
    if output.truncated {
        return Err(too_many());
    }
    guest::answers::probe::numbers(&output.stdout).map_err(|refused| {
        Failure::new(Blame::Configuration, "failed to read the output of `read_back`")
            .because(step.steps.cx.one_line(&refused.to_string()))
            .hint("print only the numbers, separated by spaces or newlines")
            .inconclusive()
    })
}

fn too_many() -> Failure {
    Failure::new(Blame::Configuration, format!("too many writes to check, expected at most {WRITES_MAX}"))
        .hint("raise `every`, or shorten the steps under `during`")
        .inconclusive()
}

fn judge(writes: &[(u64, Instant)], held: &BTreeSet<u64>, faults: &[FaultPeriod]) -> Result<String, Failure> {
    if writes.is_empty() {
        return Err(Failure::product("no write was acknowledged").inconclusive());
    }
    if writes.len() > WRITES_MAX {
        return Err(too_many());
    }
    let all = count_of(writes.len(), "acknowledged write");
    let lost: Vec<_> = writes.iter().filter(|(number, _)| !held.contains(number)).collect();
    let Some(&&(number, at)) = lost.first() else { return Ok(format!("kept all of {all}")) };

    let when = match faults.iter().find(|fault| fault.until.is_none_or(|until| until >= at)) {
        Some(fault) if fault.from >= at => format!("{} before `{}`", human_ms(millis(fault.from - at)), fault.name),
        Some(fault) => format!("during `{}`", fault.name),
        None => format!("{} after the probe began", human_ms(millis(at - writes[0].1))),
    };
    let failure = Failure::product(format!("lost {} of {all}", lost.len()));
    Err(Failure { answered: true, ..failure.because(format!("the first of them, {number}, was acknowledged {when}")) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_acknowledged_write_must_be_there() {
        let began = Instant::now();
        let at = |second| began + Duration::from_secs(second);
        let writes = [(1, at(0)), (2, at(10)), (3, at(20))];
        let cut = [FaultPeriod { name: "node off".to_owned(), from: at(22), lifted: None, until: None }];

        assert_eq!(judge(&writes, &[1, 2, 3, 4].into(), &cut).unwrap(), "kept all of 3 acknowledged writes");
        assert_eq!(
            judge(&writes, &[1, 4].into(), &cut).unwrap_err().one_line(),
            "lost 2 of 3 acknowledged writes: the first of them, 2, was acknowledged 12.0 s before `node off`"
        );
        assert!(judge(&[], &[1].into(), &cut).unwrap_err().is_inconclusive);
        assert!(judge(&vec![writes[0]; WRITES_MAX + 1], &[1].into(), &cut).unwrap_err().is_inconclusive);
    }
}
