//! `harness shell`: the system's `ssh`, with the lab's keys.

use std::os::unix::process::CommandExt as _;

use crate::cli::Global;
use crate::cli::common::in_lab::LabChoice;
use lab::inventory::{LivingLab, NodeEntry, host_alias};
use record::error::CommandError;
use record::exit::Blame;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
    harness shell server-1

The node's host key is pinned, and ~/.ssh is neither read nor modified. In scripts, use `harness exec`, which does not
need ssh on this machine.")]
pub(super) struct Args {
    /// The node to connect to
    node: String,
    #[command(flatten)]
    which: LabChoice,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let (lab, node) = args.which.node(global, &args.node)?;
    let ssh = which::which("ssh").map_err(|_| {
        CommandError::plain(Blame::Environment, "ssh not found in PATH")
            .hint("run `apt-get install openssh-client`, or use `harness exec`")
    })?;
    // ssh replaces this process, so that it exits with the terminal. `exec` returns only on failure.
    let error = std::process::Command::new(ssh).args(arguments(&lab, &node)).exec();
    Err(CommandError::new(Blame::Environment, "failed to start ssh", &error))
}

/// The arguments of ssh(1).
fn arguments(lab: &LivingLab, node: &NodeEntry) -> Vec<String> {
    let alias = ("HostKeyAlias", host_alias(&lab.record.lab, &node.name));
    let options = lab.ssh_options().into_iter().chain([alias]);
    let mut arguments = ["-F", "/dev/null", "-p", &node.ssh_port.to_string()].map(str::to_owned).to_vec();
    arguments.extend(options.flat_map(|(name, value)| ["-o".to_owned(), format!("{name}={value}")]));
    arguments.push(format!("{}@127.0.0.1", node.user));
    arguments
}
