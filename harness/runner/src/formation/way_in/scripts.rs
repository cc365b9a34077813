//! The scripts that give the harness access to a user's own image. Every way in runs the same installer.
//!
//! It installs a service that runs a second instance of the image's SSH server, on a port of its own and with the
//! harness's host key. So it does not matter how the image's own instance is configured, or whether it is enabled.

use std::fmt::Write as _;
use std::net::Ipv4Addr;

use guest::{GuestError, KeyPair, quote};
use model::plan::MgmtPlan;

use super::Way;

/// The port of that server. It is below the ports that Kubernetes and the kernel hand out.
pub(super) const PORT: u16 = 22022;
const UNIT: &str = "harness-access.service";
/// The installer adds `ExecStart`. The commands of steps run in this unit, and must not be limited by it or end it.
const UNIT_TEXT: &str = "[Unit]\nDescription=SSH access for the test harness\nStartLimitIntervalSec=0\n\n\
                         [Service]\nRestart=always\nRestartSec=1\nTasksMax=infinity\nOOMPolicy=continue";
/// Where programs are, on NixOS and Flatcar as well.
pub(super) const PATH: &str =
    "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/bin:/run/current-system/sw/bin";
/// The guest's name for the serial console.
const SERIAL: &str = "/dev/ttyS0";

/// Prints what [`guest::answers::access::Report`] reads.
pub(super) const REPORT: &str = "cat /run/harness/access/report 2>/dev/null || cat /etc/harness/access/report; \
                                 cat /run/harness/report; systemctl list-jobs --no-legend --full";

/// The installer for one node. It holds the node's private host key.
#[derive(Clone)]
pub(super) struct Installer {
    /// The script, without the line that names the way.
    body: String,
    /// The harness's public key.
    pub(super) authorized: String,
}

/// Where a script finds the machine. Tests replace it.
pub(super) struct Place<'a> {
    pub(super) root: &'a str,
    pub(super) path: &'a str,
    pub(super) serial: &'a str,
    pub(super) port: u16,
}

impl Installer {
    pub(super) fn new(mgmt: &MgmtPlan, host_key: &KeyPair, authorized: &str) -> Result<Self, GuestError> {
        Self::at(&Place { root: "", path: PATH, serial: SERIAL, port: PORT }, mgmt, host_key, authorized)
    }

    pub(super) fn at(
        place: &Place<'_>,
        mgmt: &MgmtPlan,
        host_key: &KeyPair,
        authorized: &str,
    ) -> Result<Self, GuestError> {
        let common = variables(&[
            ("root", place.root),
            ("PATH", place.path),
            ("serial", place.serial),
            ("authorized", authorized),
        ]) + &without_comments(include_str!("common.sh"));
        let serve = variables(&[
            ("mac", &mgmt.mac.to_string()),
            ("address", &mgmt.address.to_string()),
            ("prefix", &mgmt.prefix.to_string()),
            ("route", &route(mgmt.address, mgmt.prefix)),
            ("port", &place.port.to_string()),
        ]);
        let dropbear = host_key.private_dropbear()?.iter().fold(String::new(), |mut text, byte| {
            // Writing to a String cannot fail.
            let _ = write!(text, "\\0{byte:03o}");
            text
        });
        let own = variables(&[
            ("host_key", &host_key.private_openssh),
            ("host_key_dropbear", &dropbear),
            ("host_public", &host_key.public_openssh),
            ("unit", UNIT),
            ("unit_text", UNIT_TEXT),
            ("serve", &format!("{common}{serve}{}", without_comments(include_str!("serve.sh")))),
        ]);
        let body = format!("{common}{own}{}", without_comments(include_str!("install.sh")));
        Ok(Self { body, authorized: authorized.to_owned() })
    }

    /// The script for a shell that is root. The shell reads all of it first, so that no command can consume a part.
    pub(super) fn for_root(&self, way: Way) -> String {
        format!("{{\nway={}\n{}}} </dev/null\n", way.id(), self.body)
    }

    /// The script for the standard input of any user's shell. No secret is on a command line, which sudo would log.
    pub(super) fn for_user(&self, way: Way, password: Option<&str>) -> String {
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

/// The network of an address, as `/proc/net/route` of a little-endian guest prints it.
fn route(address: Ipv4Addr, prefix: u8) -> String {
    let mask = u32::MAX.checked_shl(32 - u32::from(prefix)).unwrap_or(0);
    format!("{:08X}", (address.to_bits() & mask).swap_bytes())
}
