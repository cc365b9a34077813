//! The `slow` step in `harness step`, which cannot use the relay of the lab's owner. The guest's kernel slows the links
//! instead (tc-netem(8)), and counts the packets.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use guest::Guest;
use guest::answers::links::{self, Netem};
use model::scenario::steps::Slow;
use record::exit::Blame;
use record::failure::Failure;
use support::text::count_of;
use tokio::time::Instant;

use super::super::injection::{Injection, inject};
use super::cables::Cable;
use super::running_guest;
use crate::cluster::receipts::Measured;
use crate::context::{DependsOn, PhaseResult};
use crate::steps::script::retry_while_unreachable;
use crate::steps::{CurrentStep, lock};

/// How long a command may take on hardware.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an unresponsive guest is retried, on hardware. The step's own deadline covers all steps under `during`.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Runs the step. `subject` names its NICs and nodes.
pub(super) async fn run(step: &CurrentStep<'_>, slow: &Slow, subject: String) -> Result<(), Failure> {
    let cables = Cable::all(&step.plan.nodes, &slow.nics);
    // A NIC has only one root queue, so the inner step would replace the outer one's.
    if let Some(slowed) = cables.iter().find(|cable| lock(&step.steps.network_faults).slowed_by_tc.contains_key(cable))
    {
        return Err(Failure::new(Blame::Configuration, format!("{slowed} is already slowed"))
            .hint("`slow` steps on the same NIC can only be nested in `harness run`"));
    }
    try_join_all(step.plan.nodes.iter().map(|node| check_tc(step, node))).await?;
    inject(step, SlowByTc { slow, subject, cables }).await
}

struct SlowByTc<'a> {
    slow: &'a Slow,
    subject: String,
    cables: Vec<Cable>,
}

impl SlowByTc<'_> {
    /// Builds a command line with one command per NIC.
    fn line(&self, command: impl Fn(&str) -> String) -> String {
        self.slow.nics.iter().map(|nic| command(nic)).collect::<Vec<_>>().join(" && ")
    }

    fn slowing(&self, nic: &str) -> String {
        // A rebooting guest responds before its NICs are renamed.
        let named = format!("until [ -e /sys/class/net/{nic} ]; do sleep 0.1; done");
        format!("{named}; tc qdisc replace dev {nic} root {}", self.slow.netem())
    }

    /// The counters of the netem queues on the step's NICs, or why they could not be read.
    async fn queues(&self, step: &CurrentStep<'_>) -> Result<Vec<Netem>, String> {
        // After an interruption, the little time that is left is needed to restore the links.
        if step.steps.cx.guard.interrupted() {
            return Err("the step was interrupted".to_owned());
        }
        let (line, limit) = (&self.line(|nic| format!("tc -s qdisc show dev {nic}")), step.limit(COMMAND_TIMEOUT));
        let read = async |node: &String| {
            let guest = running_guest(step, node).ok_or_else(|| format!("{node} is not running"))?;
            let show = async || guest.exec_ok(line, limit).await;
            let shown = retry_while_unreachable(
                step,
                node,
                DependsOn::Scenario,
                "failed to read tc's counters",
                Instant::now() + limit,
                show,
            );
            let shown = shown.await.map_err(|failure| failure.one_line())?;
            links::netem_queues(&shown.stdout).map_err(|refused| format!("{node}: {refused}"))
        };
        Ok(try_join_all(step.plan.nodes.iter().map(read)).await?.concat())
    }
}

impl Injection for SlowByTc<'_> {
    fn until_applied(&self) -> String {
        format!("{} to be slowed", self.subject)
    }

    fn until_lifted(&self) -> String {
        format!("{} to be restored", self.subject)
    }

    async fn apply(&mut self, step: &CurrentStep<'_>) -> Result<String, Failure> {
        run_on_all(step, &self.line(|nic| self.slowing(nic))).await?;
        let slowed = self.cables.iter().map(|cable| (cable.clone(), self.slowing(&cable.nic)));
        lock(&step.steps.network_faults).slowed_by_tc.extend(slowed);
        Ok(format!("{} slowed (by tc in the guest, since `harness step` has no relay)", self.subject))
    }

    async fn effect(&mut self, step: &CurrentStep<'_>) -> Measured {
        let queues = match self.queues(step).await {
            Ok(queues) => queues,
            Err(why) => return Measured::Unknown(why),
        };
        let sum = |of: fn(&Netem) -> u64| queues.iter().map(of).fold(0, u64::saturating_add);
        let delays = self.slow.delay.is_some() || self.slow.rate.is_some();
        let (delayed, dropped) = (if delays { sum(|queue| queue.sent) } else { 0 }, sum(|queue| queue.dropped));
        let seen = format!("tc delayed {}, dropped {dropped}", count_of(delayed, "packet"));
        if delayed > 0 || dropped > 0 { Measured::Yes(seen) } else { Measured::No(seen) }
    }

    async fn lift(&mut self, step: &CurrentStep<'_>) -> Result<String, Failure> {
        lock(&step.steps.network_faults).slowed_by_tc.retain(|cable, _| !self.cables.contains(cable));
        // Only if netem is still set: a node may never have been slowed, or may have rebooted since.
        let restore =
            |nic: &str| format!("if tc qdisc show dev {nic} | grep -q netem; then tc qdisc del dev {nic} root; fi");
        run_on_all(step, &self.line(restore)).await?;
        Ok(format!("{} restored", self.subject))
    }

    async fn recovery(&mut self, step: &CurrentStep<'_>) -> Measured {
        let left = match self.queues(step).await {
            Ok(queues) => queues.len(),
            Err(why) => return Measured::Unknown(why),
        };
        let seen = format!("tc shows {} on {}", count_of(left, "netem queue"), self.subject);
        if left == 0 { Measured::Yes(seen) } else { Measured::No(seen) }
    }

    fn extra_time(&self, step: &CurrentStep<'_>) -> Duration {
        // Why the retries have failed says more than a timeout.
        step.limit(COMMAND_TIMEOUT)
    }
}

/// Checks that a guest with the user's own image has tc(8).
async fn check_tc(step: &CurrentStep<'_>, node: &str) -> Result<(), Failure> {
    if step.steps.cx.plan.node(node).is_none_or(|node| node.own_image.is_none()) {
        return Ok(());
    }
    let guest = step.guest(node)?;
    let check = async {
        let ask = async || guest.exec("command -v tc", step.limit(COMMAND_TIMEOUT)).await;
        let end = step.until.min(Instant::now() + step.limit(RETRY_MAX));
        if retry_while_unreachable(step, node, DependsOn::Nothing, "failed to look for tc", end, ask).await?.success() {
            return Ok(PhaseResult::new((), "tc is installed"));
        }
        Err(Failure::new(Blame::Configuration, format!("the image of {node} has no `tc`, which `slow` needs"))
            .hint("use `harness run`, or add tc (iproute2) and the kernel module sch_netem to the image"))
    };
    step.part(Some(node), "tc to be found".to_owned(), check).await
}

/// Slows the links of a rebooted node again, if tc should currently slow them.
pub(in crate::steps) async fn slow_again(step: &CurrentStep<'_>, guest: &Guest) -> Result<(), Failure> {
    let slowed = lock(&step.steps.network_faults).slowed_by_tc.clone();
    for (_, line) in slowed.iter().filter(|(cable, _)| cable.node == guest.node()) {
        run_on(step, guest, line).await?;
    }
    Ok(())
}

async fn run_on_all(step: &CurrentStep<'_>, line: &str) -> Result<(), Failure> {
    join_all(step.guests()?.into_iter().map(|guest| run_on(step, guest, line))).await.into_iter().collect()
}

async fn run_on(step: &CurrentStep<'_>, guest: &Guest, line: &str) -> Result<(), Failure> {
    let attempt = async || guest.exec_ok(line, step.limit(COMMAND_TIMEOUT)).await;
    let end = Instant::now() + step.limit(RETRY_MAX);
    let done = retry_while_unreachable(
        step,
        guest.node(),
        DependsOn::Scenario,
        &format!("failed to run `{line}`"),
        end,
        attempt,
    )
    .await;
    done.map(drop).map_err(|failure| failure.on(guest.node()))
}

#[cfg(test)]
mod tests {
    use guest::testing::Sshd;
    use serde_json::json;

    use super::*;
    use crate::steps::tests::Bench;

    #[tokio::test]
    async fn retries_of_a_hung_guest_do_not_use_the_during_deadline() {
        let during = json!([{"run": "true", "within": "30m"}]);
        let slow = json!([{"slow": "eth1", "delay": "100ms", "on": "server-1", "during": during}]);
        let (sshd, mut bench) = (Sshd::start(), Bench::new(slow).await);
        bench.add_hung_guest(&sshd).await;
        let steps = bench.steps();
        // Pause only now: the thread that writes the records uses real time.
        tokio::time::pause();
        let began = Instant::now();
        crate::steps::run(&steps, 1..=1, None).await.unwrap_err();
        // It is tried once to slow its links, and once more to restore them.
        assert!(began.elapsed() < bench.cx.limit(RETRY_MAX * 5 / 2), "{:?}", began.elapsed());
    }
}
