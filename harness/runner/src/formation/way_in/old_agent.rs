//! Replaces the agent's program in a machine that an earlier release has frozen.
//!
//! The old process goes on serving the harness, since the protocol is the same. But the harness also runs the program
//! to sync files and to search for damage, which that of release 1.4.0 cannot do.

use std::time::Duration;

use guest::Guest;
use k3s::own_image::{AGENT, SYNC};
use model::plan::NodePlan;
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;

use crate::context::{Context, DependsOn, guest_failure};

/// How long a command may take, on hardware.
const COMMAND_MAX: Duration = Duration::from_secs(10);

/// A lab may have been frozen because it is broken, so this only warns if it fails.
pub(in crate::formation) async fn replace(cx: &Context, node: &NodePlan, guest: &Guest) {
    if let Err(failure) = try_replace(cx, node, guest).await {
        let why = failure.one_line();
        cx.add_warning(&format!("{} may be unable to sync single files or to search for damage: {why}", node.name));
    }
}

async fn try_replace(cx: &Context, node: &NodePlan, guest: &Guest) -> Result<(), Failure> {
    let doing = "failed to replace the agent of an earlier release";
    let failed = |error| guest_failure(DependsOn::Nothing, doing, &error);
    let limit = cx.limit(COMMAND_MAX);
    // An old agent takes the option for the path of a port, and fails to open that.
    if guest.exec(SYNC, limit).await.map_err(failed)?.success() {
        return Ok(());
    }

    let arch = node.vm.arch;
    let program = blocking(move || images::agent_disk::read_agent(arch)).await;
    let program = program.map_err(|error| Failure::from_error(Blame::Environment, doing, &error))?;
    guest.write_file_then(AGENT, 0o755, &program, &format!("{SYNC} {AGENT}"), limit).await.map_err(failed)?;
    cx.changed(&node.name, format!("replaced {AGENT}, which an earlier release had installed"));
    Ok(())
}
