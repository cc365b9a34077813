//! Plans the harness's own DHCP servers: the switch port of each, and the addresses it reserves for the nodes.

use std::net::IpAddr;

use super::PlanError;
use super::model::{DhcpPlan, ReservationPlan};
use super::network::Layout;
use super::node_plan::NodePlan;
use crate::scenario::Profile;

/// The lease time of a network that sets none: longer than any run or kept lab, so that nothing depends on a renewal.
const LEASE_S: u32 = 24 * 60 * 60;

/// Gives each network with a DHCP server a port for it, on which the network is untagged. [`reserve`] adds the reservations later.
pub(super) fn servers(profile: &Profile, layout: &mut Layout) -> Result<Vec<DhcpPlan>, PlanError> {
    let networks = profile.networks.iter().filter_map(|network| Some((network, network.dhcp_server()?)));
    let mut servers = Vec::new();
    for ((network, (address, prefix)), mac) in networks.zip(layout.dhcp_macs.clone()) {
        let (switch, port) = layout.add_service(profile, network, format!("DHCP server of {}", network.name))?;
        servers.push(DhcpPlan {
            network: network.name.clone(),
            switch,
            port,
            mac,
            address,
            prefix,
            lease_s: network.lease_s.unwrap_or(LEASE_S),
            reservations: Vec::new(),
        });
    }
    Ok(servers)
}

/// Reserves each node's address for the MAC that its DHCP client uses: that of its bond or NIC, which the VLANs on it share.
pub(super) fn reserve(servers: &mut [DhcpPlan], nodes: &[NodePlan]) {
    for server in servers {
        server.reservations = (nodes.iter())
            .filter_map(|node| {
                let own = node.addresses.iter().find(|own| own.network == server.network)?;
                let IpAddr::V4(address) = own.address else { return None };
                Some(ReservationPlan { node: node.name.clone(), mac: node.mac_of(&own.parent)?, address })
            })
            .collect();
    }
}
