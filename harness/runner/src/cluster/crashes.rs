//! Fails a run in which k3s has exited by itself, if the scenario forbids that.

use std::collections::BTreeMap;

use guest::Guest;
use lab::evidence::restarted_since;
use model::plan::{NodePlan, Phase};
use record::failure::Failure;
use verdict::UnitRestarts;

use super::kubelet_report::last_start;
use super::settle::POLL_INTERVAL;
use crate::context::{Context, PhaseResult};

/// Checks that k3s is up on the `running` nodes, and that systemd has restarted it no more often than `before` the steps.
pub(crate) async fn require_none(
    cx: &Context,
    guests: &BTreeMap<String, Guest>,
    running: &[&NodePlan],
    before: &[UnitRestarts],
) -> Result<(), Failure> {
    let check = || match restarted_since(before, cx.recorder.restarts()).into_iter().next() {
        Some(UnitRestarts { node, reason, .. }) => {
            let failure =
                Failure::product("k3s has exited during the steps, and the scenario has `k3s_must_not_crash`");
            Err(reason.into_iter().fold(failure, Failure::because).on(&node))
        }
        None => Ok(()),
    };
    let checked = async {
        for (node, guest) in running.iter().filter_map(|node| Some((node, guests.get(&node.name)?))) {
            // A restart is counted only some seconds after the exit.
            while !matches!(last_start(cx, guest, &node.k3s_unit).await, Ok(Some(_))) {
                check()?;
                cx.progress(Phase::Verify, None, format!("{}: {} is not running", node.name, node.k3s_unit));
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        check().map(|()| PhaseResult::new((), "k3s has not crashed"))
    };
    cx.phase(Phase::Verify, None, "k3s to be up on every node", checked).await
}
