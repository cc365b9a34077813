//! Writes the current campaign attempt into VMs that were resumed from, or frozen for, another run.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use guest::{Guest, quote};
use model::plan::{FilePlan, NodePlan, Phase};
use model::scenario::Environment;
use record::failure::Failure;

use crate::context::{Context, DependsOn, PhaseResult, guest_failure};

/// Timeout, on hardware, for writing the attempt to a guest.
const WRITE_MAX: Duration = Duration::from_secs(10);

/// Writes the attempt's number and seed into every guest, if the run is an attempt. k3s has them in its environment from its next
/// start on.
pub(super) async fn write_to_guests(
    cx: &Context,
    phase: Phase,
    guests: &BTreeMap<String, Guest>,
) -> Result<(), Failure> {
    let target = |node| Some((node, NodePlan::attempt_file(node)?, guests.get(&node.name)?));
    let targets: Vec<_> = cx.plan.nodes.iter().filter_map(target).collect();
    if targets.is_empty() {
        return Ok(());
    }
    cx.phase(phase, None, "the attempt number and seed to be written to the guests", async {
        try_join_all(targets.into_iter().map(|(node, file, guest)| write_to_guest(cx, guest, node, file))).await?;
        Ok(PhaseResult::new((), "attempt number and seed written"))
    })
    .await
}

async fn write_to_guest(cx: &Context, guest: &Guest, node: &NodePlan, file: &FilePlan) -> Result<(), Failure> {
    let text = quote(&for_k3s(&String::from_utf8_lossy(&file.content), &node.environment));
    let then = format!("printf %s {text} > {}", NodePlan::K3S_ATTEMPT_PATH);
    let mode = u32::from_str_radix(&file.mode, 8).unwrap_or(0o644);
    let written = guest.write_file_then(&file.path, mode, &file.content, &then, cx.limit(WRITE_MAX)).await;
    written.map(drop).map_err(|error| {
        guest_failure(DependsOn::Nothing, "failed to write the attempt number and seed to the guest", &error)
            .on(guest.node())
    })
}

/// The attempt's variables for k3s. Those that the scenario sets itself are kept.
fn for_k3s(file: &str, own: &Environment) -> String {
    let is_own = |line: &str| line.split_once('=').is_some_and(|(name, _)| own.contains_key(name));
    file.lines().filter(|line| !is_own(line)).map(|line| format!("{line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_that_the_scenario_sets_is_kept() {
        let file = "HARNESS_ATTEMPT=3\nHARNESS_SEED=7\n";
        assert_eq!(for_k3s(file, &Environment::new()), file);
        let own = Environment::from([("HARNESS_SEED".to_owned(), "1".to_owned())]);
        assert_eq!(for_k3s(file, &own), "HARNESS_ATTEMPT=3\n");
    }
}
