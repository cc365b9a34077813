//! A shell script that changes a machine, and reports each change that it has made.
//!
//! A script that has a name stays on the harness's disk, and runs again at every boot.

use std::fmt::Write as _;
use std::time::Duration;

use guest::answers::machine::Progress;
use guest::{Guest, GuestError, quote};
use k3s::own_image::DISK;
use record::exit::Blame;
use record::failure::Failure;

use crate::context::{Context, DependsOn, guest_failure};

/// How long a script may take, on hardware.
pub(super) const SCRIPT_MAX: Duration = Duration::from_secs(60);

/// Stops at the first error, and keeps standard output for the numbers of the changes.
const PRELUDE: &str =
    concat!("set -e\numask 022\nexec 3>&1 >&2\n", include_str!("../../cluster/show.sh"), include_str!("set_up.sh"));

#[derive(Default)]
pub(super) struct Script {
    commands: String,
    /// What each change is called, by its number.
    changes: Vec<String>,
}

/// The command that writes a file that all may read, and its folder.
pub(super) fn put(path: &str, content: &str) -> String {
    format!("put {} {}\n", quote(path), quote(content))
}

impl Script {
    /// Adds commands that are part of a change, or change nothing that lasts.
    pub(super) fn add(&mut self, commands: &str) {
        let _ = writeln!(self.commands, "{}", commands.trim_end());
    }

    pub(super) fn change(&mut self, what: impl Into<String>, commands: &str) {
        self.add(commands);
        let _ = writeln!(self.commands, "echo {} >&3", self.changes.len());
        self.changes.push(what.into());
    }

    pub(super) fn change_if(&mut self, condition: &str, what: impl Into<String>, commands: &str) {
        self.add(&format!("if {condition}; then"));
        self.change(what, commands);
        self.add("fi");
    }

    pub(super) fn text(&self) -> String {
        format!("disk={DISK}\n{PRELUDE}{}echo done >&3\n", self.commands)
    }

    #[cfg(test)]
    pub(super) fn changes(&self) -> &[String] {
        &self.changes
    }

    /// Runs the script, and records the changes that it has made, even if it fails. `goal` completes "failed to".
    /// Scripts that are kept under a `name` run again in the order of their names.
    pub(super) async fn run(self, cx: &Context, guest: &Guest, name: Option<&str>, goal: &str) -> Result<(), Failure> {
        if self.commands.is_empty() {
            return Ok(());
        }
        let context = format!("failed to {goal}");
        let trouble = |error: GuestError| guest_failure(DependsOn::Scenario, &context, &error);
        // It may contain the image's secrets, which a command line would show.
        let path = name.map_or_else(|| format!("{DISK}/once.sh"), |name| format!("{DISK}/set-up/{name}.sh"));
        let (text, then) = (self.text(), format!("sh {path}; true"));
        let output = guest.write_file_then(&path, 0o600, text.as_bytes(), &then, cx.limit(SCRIPT_MAX)).await;
        let output = output.map_err(trouble)?;
        let progress = Progress::read(&output.stdout, self.changes.len())
            .map_err(|refused| trouble(GuestError::malformed(guest.node(), "the setup script", &refused)))?;
        for what in progress.made.iter().filter_map(|number| self.changes.get(*number)) {
            cx.changed(guest.node(), what);
        }
        if progress.finished {
            return Ok(());
        }
        Err(with_hint(Failure::new(Blame::Configuration, &context).because(output.stderr.tail(500))))
    }
}

/// What to do about a root file system that is too small.
pub(super) const TOO_SMALL_HINT: &str = "build the image with a larger file system; `disk_mib` enlarges the disk but \
    no partition or file system, so it only helps if the image grows them at boot (cloud-init, systemd-repart)";

/// Adds a hint if the guest could not write a file.
pub(super) fn with_hint(failure: Failure) -> Failure {
    let says = |text: &str| failure.chain.iter().any(|cause| cause.contains(text));
    if says("o space left on device") {
        failure.hint(TOO_SMALL_HINT)
    } else if says("ead-only file system") {
        failure.hint("k3s needs to write to /etc/rancher and /var/lib/rancher, and the harness to the paths in the scenario's `files`")
    } else {
        failure
    }
}
