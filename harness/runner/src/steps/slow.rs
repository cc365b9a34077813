//! The `slow` step: adds delay, packet loss or a rate limit to what nodes send. The guest kernel does this
//! (tc-netem(8)), so nothing is needed on the host.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use guest::Guest;
use model::scenario::steps::Slow;
use record::exit::Blame;
use record::failure::Failure;
use tokio::time::Instant;

use super::k3s::names;
use super::script::retry_while_unreachable;
use super::{CurrentStep, lock};
use crate::context::PhaseResult;

/// How long a command may take on hardware.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an unresponsive guest is retried, on hardware. The step's own deadline covers all steps under `during`.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Slows the links, runs the steps under `during`, and restores the links, even after a failure.
pub(super) async fn slow(step: &CurrentStep<'_>, slow: &Slow) -> Result<(), Failure> {
    let netem = slow.netem();
    let all = step.guests()?;
    // A rebooting guest responds before its NICs are renamed.
    let named = |nic: &str| format!("until [ -e /sys/class/net/{nic} ]; do sleep 0.1; done");
    let slowing = line(slow, |nic| format!("{}; tc qdisc replace dev {nic} root {netem}", named(nic)));
    try_join_all(all.iter().map(|guest| check_tc(step, guest))).await?;
    let ended = match set(step, slow, &all, "slowed", &slowing).await {
        Ok(()) => {
            lock(&step.steps.slowed).extend(all.iter().map(|guest| (guest.node().to_owned(), slowing.clone())));
            let ended = step.execute_inner().await;
            lock(&step.steps.slowed).clear();
            ended
        }
        failed => failed,
    };
    // Only if netem is still set: a node may never have been slowed, or may have rebooted since.
    let restoring =
        line(slow, |nic| format!("if tc qdisc show dev {nic} | grep -q netem; then tc qdisc del dev {nic} root; fi"));
    // A machine that was switched off in the meantime has lost the setting.
    let on: Vec<&Guest> = all.into_iter().filter(|guest| !step.steps.is_off(guest.node())).collect();
    ended.and(set(&step.for_revert(), slow, &on, "restored", &restoring).await)
}

/// Checks that a guest with the user's own image has tc(8).
async fn check_tc(step: &CurrentStep<'_>, guest: &Guest) -> Result<(), Failure> {
    let node = guest.node();
    if step.steps.cx.plan.node(node).is_none_or(|node| node.own_image.is_none()) {
        return Ok(());
    }
    let check = async {
        let ask = async || guest.exec("command -v tc", step.limit(COMMAND_TIMEOUT)).await;
        let end = step.until.min(Instant::now() + step.limit(RETRY_MAX));
        if retry_while_unreachable(step, node, "failed to look for tc", end, ask).await?.success() {
            return Ok(PhaseResult::new((), "tc is installed"));
        }
        Err(Failure::new(Blame::Configuration, format!("the image of {node} has no `tc`, which `slow` needs"))
            .hint("add tc (iproute2) and the kernel module sch_netem to the image"))
    };
    step.part(Some(node), "tc to be found".to_owned(), check).await
}

/// Slows the links of a rebooted node again, if they should currently be slow.
pub(super) async fn slow_again(step: &CurrentStep<'_>, guest: &Guest) -> Result<(), Failure> {
    let slowing = lock(&step.steps.slowed).get(guest.node()).cloned();
    match slowing {
        Some(line) => run(step, guest, &line).await,
        None => Ok(()),
    }
}

/// Builds a command line with one command per NIC.
fn line(slow: &Slow, command: impl Fn(&str) -> String) -> String {
    slow.nics.iter().map(|nic| command(nic)).collect::<Vec<_>>().join(" && ")
}

async fn run(step: &CurrentStep<'_>, guest: &Guest, line: &str) -> Result<(), Failure> {
    let attempt = async || guest.exec_ok(line, step.limit(COMMAND_TIMEOUT)).await;
    let end = step.until.min(Instant::now() + step.limit(RETRY_MAX));
    let done = retry_while_unreachable(step, guest.node(), &format!("failed to run `{line}`"), end, attempt).await;
    done.map(drop).map_err(|failure| failure.on(guest.node()))
}

/// Runs a command line on these nodes.
async fn set(step: &CurrentStep<'_>, slow: &Slow, guests: &[&Guest], state: &str, line: &str) -> Result<(), Failure> {
    let nics = format!("{} on {}", slow.nics.join(", "), names(&step.nodes()));
    let work = async {
        let set = guests.iter().map(|guest| run(step, guest, line));
        join_all(set).await.into_iter().collect::<Result<(), _>>()?;
        Ok(PhaseResult::new((), format!("{nics} {state}")))
    };
    step.part(None, format!("{nics} to be {state}"), work).await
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
        let guest = Guest::unconnected(sshd.target());
        // The guest stops responding.
        guest.switched_off().await;
        bench.guests.insert("server-1".to_owned(), guest);
        let steps = bench.steps();
        // Pause only now: the thread that writes the records uses real time.
        tokio::time::pause();
        let began = Instant::now();
        crate::steps::run(&steps, 1..=1, None).await.unwrap_err();
        // It is tried once to slow its links, and once more to restore them.
        assert!(began.elapsed() < bench.cx.limit(RETRY_MAX * 5 / 2), "{:?}", began.elapsed());
    }
}
