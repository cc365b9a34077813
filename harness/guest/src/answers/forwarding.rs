//! Reads the kernel settings on which a node's pod traffic depends.

use std::collections::BTreeMap;

use super::Refused;
use super::output::GuestOutput;

pub const IPV4_FORWARDING: &str = "net.ipv4.ip_forward";
pub const IPV6_FORWARDING: &str = "net.ipv6.conf.all.forwarding";
pub const BRIDGE_NETFILTER: &str = "net.bridge.bridge-nf-call-iptables";
pub const BRIDGE_LINK: &str = "the link of cni0";
pub const BRIDGE_ADDRESS: &str = "the address of cni0";

/// In the order in which [`COMMAND`] prints them.
const SETTINGS: [&str; 5] = [IPV4_FORWARDING, IPV6_FORWARDING, BRIDGE_NETFILTER, BRIDGE_LINK, BRIDGE_ADDRESS];

/// Prints a number for each setting. Those of the pods' bridge are left out if there is no bridge.
pub const COMMAND: &str = r#"show() { value=0; [ ! -e "$1" ] || read -r value <"$1"; printf '%s ' "$value"; }
show /proc/sys/net/ipv4/ip_forward
show /proc/sys/net/ipv6/conf/all/forwarding
[ -e /sys/class/net/cni0 ] || exit 0
show /proc/sys/net/bridge/bridge-nf-call-iptables
read -r flags </sys/class/net/cni0/flags
addresses=$(ip -o addr show dev cni0 scope global)
echo $((flags & 1)) ${#addresses}"#;

/// Whether each setting is on, by its name.
pub type Forwarding = BTreeMap<&'static str, bool>;

/// Reads the output of [`COMMAND`].
pub fn read(output: &GuestOutput) -> Result<Forwarding, Refused> {
    let line = output.plain_line()?;
    Ok(SETTINGS.into_iter().zip(line.split_whitespace().map(|value| value != "0")).collect())
}
