//! Checks the subnets of a profile's networks.

use std::collections::BTreeSet;

use k3s::subnets::{POD_CIDR, POD_CIDR_V6, SERVICE_CIDR, SERVICE_CIDR_V6};
use support::text::yaml::{Segment, YamlError};

use super::Document;
use crate::scenario::MANAGEMENT_CIDR;
use crate::scenario::profile::{Addressing, Network};
use crate::scenario::subnet::Subnet;

/// Subnets that no network may use, each with its owner.
pub(super) fn reserved_subnets() -> Vec<(String, Subnet)> {
    let taken = [
        ("the pod network", POD_CIDR),
        ("the pod network", POD_CIDR_V6),
        ("the service network", SERVICE_CIDR),
        ("the service network", SERVICE_CIDR_V6),
        ("the management network", MANAGEMENT_CIDR),
    ];
    taken.into_iter().filter_map(|(what, cidr)| Some((format!("{what} {cidr}"), cidr.parse().ok()?))).collect()
}

/// Returns the location of a network's subnet in the profile.
pub(super) fn subnet_path(network: &Network, index: usize, n: usize) -> Vec<Segment> {
    let mut path = path!["networks", index, "subnet"].to_vec();
    path.extend(network.subnet.is_list().then(|| Segment::from(n)));
    path
}

/// Checks the subnets of one network, including overlaps with `taken`, and adds them to `taken`.
pub(super) fn subnets(
    network: &Network,
    index: usize,
    taken: &mut Vec<(String, Subnet)>,
    doc: Document<'_>,
) -> Result<(), YamlError> {
    if network.subnet.iter().len() == 0 {
        let message = format!("network `{}` has no subnet", network.name);
        return Err(doc
            .at(&path!["networks", index, "subnet"], message)
            .expected("a subnet such as 192.168.1.0/24, or one per address family"));
    }
    let mut families = BTreeSet::new();
    for (n, subnet) in network.subnet.iter().enumerate() {
        let refuse = |message: String| doc.at(&subnet_path(network, index, n), message);
        let is_ipv4 = subnet.network().is_ipv4();
        if !subnet.is_for_hosts() {
            return Err(refuse(format!("{subnet} cannot be used for hosts"))
                .expected("a unicast subnet, such as 192.168.1.0/24"));
        }
        if !families.insert(is_ipv4) {
            let family = if is_ipv4 { "IPv4" } else { "IPv6" };
            let message = format!("network `{}` has two {family} subnets", network.name);
            return Err(refuse(message).expected("at most one per address family"));
        }
        if network.addresses == Addressing::Dhcp && !is_ipv4 {
            return Err(refuse(format!("{subnet} is not an IPv4 subnet")).expected("only IPv4 with `addresses: dhcp`"));
        }
        if let Some((other, _)) = taken.iter().find(|(_, other)| other.overlaps(subnet)) {
            return Err(refuse(format!("{subnet} overlaps {other}")).expected("an unused subnet"));
        }
        taken.push((format!("network `{}`", network.name), subnet));
    }
    Ok(())
}
