//! The scripts that give the harness access to a user's own image.
//!
//! Every way in runs the same short setup script. It mounts the harness's disk, whose script installs the agent's unit.

use guest::quote;
use k3s::own_image::{BIN_DIR, DISK};
use kvm::command_line::AGENT_PORT;
use model::contract::{AGENT_SERIAL, SEED_SERIAL};

use super::Way;

pub(super) const UNIT: &str = "harness-agent.service";
/// Where programs are, on NixOS and Flatcar as well.
pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/bin:/run/wrappers/bin:/run/current-system/sw/bin";

/// Prints what [`guest::answers::access::Report`] reads. The other files are in labs that were frozen without an agent.
pub(in crate::formation) const REPORT: &str = "cat /run/harness/disk/report /run/harness/access/report /etc/harness/access/report \
                                 /run/harness/report 2>/dev/null; echo \"cmdline $(cat /proc/cmdline)\"; \
                                 systemctl list-jobs --no-legend --full";

/// Where the scripts find the machine. Tests replace it.
#[derive(Clone, Copy)]
pub(in crate::formation) struct SetupScript<'a> {
    pub(super) root: &'a str,
    pub(super) path: &'a str,
    /// The name of the serial console in `/dev`.
    pub(super) serial: &'a str,
}

impl SetupScript<'_> {
    pub(in crate::formation) const fn of(arch: kvm::Arch) -> Self {
        Self { root: "", path: PATH, serial: arch.spec().console }
    }

    /// A script that mounts the disk, and runs `access` with these arguments.
    pub(in crate::formation) fn access(&self, arguments: &str) -> String {
        let Self { root, path, serial } = *self;
        let (disk, serial) = (format!("{root}{DISK}"), &format!("/dev/{serial}"));
        let own = [("root", root), ("PATH", path), ("serial", serial), ("disk", &disk), ("disk_serial", AGENT_SERIAL)];
        format!(
            "{}{}exec sh \"$disk/access\" {arguments}\n",
            variables(&own),
            without_comments(include_str!("mount.sh"))
        )
    }

    /// The files of the harness's disk, besides the agent. `authorized` is the harness's public key.
    pub(in crate::formation) fn disk_files(&self, authorized: &str) -> [(&'static str, String); 2] {
        let own = [("unit", UNIT), ("port_name", AGENT_PORT), ("seed_serial", SEED_SERIAL), ("authorized", authorized)];
        [("access", variables(&own) + include_str!("access.sh")), (UNIT, self.unit())]
    }

    /// The agent's unit. k3s waits until it has set the machine up. The commands of steps run in it, and must not be
    /// limited by it or end it. SELinux's usual policies do not confine a unit that starts with a shell.
    fn unit(&self) -> String {
        let escaped = self.access("boot").replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        let (boot, units) = (escaped.replace('$', "$$").replace('%', "%%"), k3s::units::ALL.join(" "));
        format!(
            "[Unit]\nDescription=Guest agent of the test harness\nBefore={units}\nStartLimitIntervalSec=0\n\n[Service]\n\
             Environment=PATH={BIN_DIR}:{PATH} disk={DISK}\nExecStartPre=/bin/sh -c \"{boot}\"\n\
             ExecStart=/bin/sh {DISK}/access agent\nTimeoutStartSec=infinity\nRestart=always\nRestartSec=1\n\
             TasksMax=infinity\nOOMPolicy=continue\n"
        )
    }

    /// The script for a shell that is root. The shell reads all of it first, so that no command can consume a part.
    pub(in crate::formation) fn for_root(&self, way: Way) -> String {
        let arguments = if way == Way::CloudInit { way.id().to_owned() } else { format!("install {}", way.id()) };
        format!("{{\n{}}} </dev/null\n", self.access(&arguments))
    }

    /// The script for the standard input of any user's shell. No secret is on a command line, which sudo would log.
    pub(in crate::formation) fn for_user(&self, way: Way, password: Option<&str>) -> String {
        // If sudo does not ask, the password is left on the input. The lines up to `begin` are therefore skipped.
        let sudo = if password.is_some() { "sudo -S -p ''" } else { "sudo -n" };
        let own = variables(&[("script", &self.for_root(way)), ("secret", password.unwrap_or_default())]);
        format!(
            "{own}if [ \"$(id -u)\" = 0 ]; then printf %s \"$script\" | sh; else \
             printf '%s\\n' \"$secret\" '# begin' \"$script\" | \
             {sudo} sh -c 'while read -r l && [ \"$l\" != \"# begin\" ]; do :; done; exec sh'; fi\n"
        )
    }
}

fn variables(values: &[(&str, &str)]) -> String {
    values.iter().map(|(name, value)| format!("{name}={}\n", quote(value))).collect::<Vec<_>>().concat()
}

/// The script without comments and indentation, since it may have to be typed on a console.
fn without_comments(script: &str) -> String {
    let code = script.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    code.flat_map(|line| [line, "\n"]).collect()
}
