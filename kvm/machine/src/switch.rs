//! A VDE switch and its ports as plain data.

use std::collections::BTreeSet;

use camino::Utf8PathBuf;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{SpecError, UNIX_PATH_MAX_BYTES, socket_path_fits};

/// The highest VLAN that `vde_switch` 2.3.2 accepts. It rejects 4094, which 802.1Q would allow, and uses 4095 for
/// "none".
pub const VLAN_MAX: u16 = 4093;

/// The highest port number; above any lab, and far below what the switch's tables could hold.
pub const PORT_MAX: u16 = 1000;

/// What libvdeplug appends to a switch's directory for each client's own socket: `/.PID-NUMBER`, the process id with up to 7 digits, the number with 5.
const CLIENT_SOCKET_BYTES: usize = "/.4194304-00000".len();

/// A switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SwitchSpec {
    /// Its name.
    pub name: String,
    /// The directory of its sockets, or a link to it (at most 92 bytes).
    #[schemars(with = "String")]
    pub socket_dir: Utf8PathBuf,
    /// The path of the symlink to its management socket (at most 107 bytes).
    #[schemars(with = "String")]
    pub mgmt_socket: Utf8PathBuf,
    /// Its ports.
    pub ports: Vec<PortSpec>,
}

/// A port of a switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PortSpec {
    /// Its number, from 1.
    pub port: u16,
    /// A human-readable label for what is plugged in.
    pub label: String,
    /// The VLAN of untagged frames, 0 for the switch's default one; if absent, untagged frames are dropped.
    pub native_vlan: Option<u16>,
    /// The tagged VLANs that the port carries.
    pub tagged_vlans: Vec<u16>,
}

/// What is wrong with a [`SwitchSpec`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SwitchSpecError {
    /// A port number out of range.
    #[error("port {0} is out of range (1 to {PORT_MAX})")]
    Port(u16),
    /// One number for two ports.
    #[error("port {0} is listed twice")]
    PortTwice(u16),
    /// A VLAN that the switch cannot carry.
    #[error("VLAN {vlan} on port {port} is out of range (1 to {VLAN_MAX} with vde_switch)")]
    Vlan {
        /// The port.
        port: u16,
        /// The VLAN.
        vlan: u16,
    },
    /// A VLAN that a port has twice: both tagged and untagged, or tagged twice.
    #[error("VLAN {vlan} is listed twice on port {port}")]
    VlanTwice {
        /// The port.
        port: u16,
        /// The VLAN.
        vlan: u16,
    },
    /// The directory's path leaves no room for the sockets in it.
    #[error("switch directory path is too long ({bytes} bytes, the limit is {max}): {path}", max = UNIX_PATH_MAX_BYTES - CLIENT_SOCKET_BYTES)]
    DirectoryTooLong {
        /// The directory.
        path: Utf8PathBuf,
        /// Its length.
        bytes: usize,
    },
    /// A path that VDE would read as something else.
    #[error("switch directory path contains a character that is special to VDE ([ ] {{ }} or whitespace): {0}")]
    DirectoryCharacters(Utf8PathBuf),
    /// A management socket's path that is too long.
    #[error(transparent)]
    Socket(#[from] SpecError),
}

impl SwitchSpec {
    /// Checks for values that the switch would refuse, or accept and then handle wrongly.
    pub fn validate(&self) -> Result<(), SwitchSpecError> {
        let bytes = self.socket_dir.as_str().len();
        if bytes + CLIENT_SOCKET_BYTES > UNIX_PATH_MAX_BYTES {
            return Err(SwitchSpecError::DirectoryTooLong { path: self.socket_dir.clone(), bytes });
        }
        if self.socket_dir.as_str().contains(|c: char| "[]{}".contains(c) || c.is_whitespace() || c.is_control()) {
            return Err(SwitchSpecError::DirectoryCharacters(self.socket_dir.clone()));
        }
        socket_path_fits(&self.mgmt_socket)?;
        let mut ports = BTreeSet::new();
        for spec in &self.ports {
            let port = spec.port;
            if !(1..=PORT_MAX).contains(&port) {
                return Err(SwitchSpecError::Port(port));
            }
            if !ports.insert(port) {
                return Err(SwitchSpecError::PortTwice(port));
            }
            let mut vlans = BTreeSet::new();
            let tagged = spec.tagged_vlans.iter().map(|&vlan| (vlan, 1));
            for (vlan, lowest) in spec.native_vlan.map(|vlan| (vlan, 0)).into_iter().chain(tagged) {
                if !(lowest..=VLAN_MAX).contains(&vlan) {
                    return Err(SwitchSpecError::Vlan { port, vlan });
                }
                if !vlans.insert(vlan) {
                    return Err(SwitchSpecError::VlanTwice { port, vlan });
                }
            }
        }
        Ok(())
    }
}

/// A NIC that passes through the relay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct RelayedNic {
    /// The name of its VM.
    pub node: String,
    /// Its id in the VM.
    pub nic: String,
    /// The switch.
    pub switch: String,
    /// The switch port.
    pub port: u16,
    /// Whether it is a member of an 802.3ad bond.
    pub lacp: bool,
    /// With `lacp`, the position of that bond among the bonds of its machine, from 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub bond: usize,
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(ports: Vec<PortSpec>) -> SwitchSpec {
        SwitchSpec {
            name: "sw".into(),
            socket_dir: "/run/lab/sw".into(),
            mgmt_socket: "/run/lab/sw.mgmt".into(),
            ports,
        }
    }

    fn port(port: u16, native_vlan: Option<u16>, tagged: &[u16]) -> PortSpec {
        PortSpec { port, label: "n".into(), native_vlan, tagged_vlans: tagged.to_vec() }
    }

    #[test]
    fn invalid_switch_specs_are_rejected_early() {
        let refused = |ports| spec(ports).validate().unwrap_err();
        assert_eq!(
            spec(vec![port(1, None, &[1, 4093]), port(2, Some(0), &[]), port(1000, Some(7), &[8])]).validate(),
            Ok(())
        );
        assert_eq!(refused(vec![port(0, None, &[])]), SwitchSpecError::Port(0));
        assert_eq!(refused(vec![port(1001, None, &[])]), SwitchSpecError::Port(1001));
        assert_eq!(refused(vec![port(1, None, &[]), port(1, None, &[])]), SwitchSpecError::PortTwice(1));
        assert_eq!(refused(vec![port(1, None, &[4094])]), SwitchSpecError::Vlan { port: 1, vlan: 4094 });
        assert_eq!(refused(vec![port(1, None, &[0])]), SwitchSpecError::Vlan { port: 1, vlan: 0 });
        assert_eq!(refused(vec![port(1, Some(200), &[200])]), SwitchSpecError::VlanTwice { port: 1, vlan: 200 });
        assert_eq!(refused(vec![port(1, None, &[5, 5])]), SwitchSpecError::VlanTwice { port: 1, vlan: 5 });
    }

    #[test]
    fn overlong_socket_paths_are_rejected_with_their_length() {
        let long = |n: usize| format!("/{}", "d".repeat(n - 1));
        let mut with_dir = spec(vec![]);
        with_dir.socket_dir = long(92).into();
        assert_eq!(with_dir.validate(), Ok(()));
        with_dir.socket_dir = long(93).into();
        let message = with_dir.validate().unwrap_err().to_string();
        assert!(message.contains("(93 bytes, the limit is 92)"), "{message}");
        let mut with_mgmt = spec(vec![]);
        with_mgmt.mgmt_socket = long(108).into();
        let message = with_mgmt.validate().unwrap_err().to_string();
        assert!(message.contains("(108 bytes, the limit is 107)"), "{message}");
        let mut odd = spec(vec![]);
        odd.socket_dir = "/run/a[1]".into();
        assert!(matches!(odd.validate(), Err(SwitchSpecError::DirectoryCharacters(_))));
    }
}
