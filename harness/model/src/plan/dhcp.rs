//! Plans the harness's own DHCP servers: the switch port of each, and the addresses it reserves for the nodes.

use std::net::IpAddr;

use machine::PortSpec;

use super::PlanError;
use super::model::{DhcpPlan, NodePlan, ReservationPlan};
use super::network::{Layout, next_port};
use crate::scenario::{Network, Profile};

/// The lease time of a network that sets none: longer than any run or kept lab, so that nothing depends on a renewal.
const LEASE_S: u32 = 24 * 60 * 60;

/// Gives each network with a DHCP server a port for it, on which the network is untagged. [`reserve`] adds the reservations later.
pub(super) fn servers(profile: &Profile, layout: &mut Layout) -> Result<Vec<DhcpPlan>, PlanError> {
    let networks = profile.networks.iter().filter_map(|network| Some((network, network.dhcp_server()?)));
    let mut servers = Vec::new();
    for ((network, (address, prefix)), mac) in networks.zip(layout.dhcp_macs.clone()) {
        let name = switch_of(profile, network);
        let no_switch = || PlanError::NoSwitch { profile: profile.name.clone(), switch: name.to_owned() };
        let switch = layout.switches.iter_mut().find(|switch| switch.name == name).ok_or_else(no_switch)?;
        let port = next_port(switch);
        let label = format!("DHCP server of {}", network.name);
        let native_vlan = Some(network.vlan.unwrap_or(0));
        switch.ports.push(PortSpec { port, label, native_vlan, tagged_vlans: Vec::new() });
        servers.push(DhcpPlan {
            network: network.name.clone(),
            switch: name.to_owned(),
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

/// The switch of the NIC that carries the network. For a bond, this is the first of its NICs.
fn switch_of<'a>(profile: &'a Profile, network: &'a Network) -> &'a str {
    let bond = profile.bond.as_ref().filter(|bond| bond.name == network.parent);
    let nic = bond.and_then(|bond| bond.members.first()).unwrap_or(&network.parent);
    profile.nics.iter().find(|one| one.name == *nic).map_or("", |nic| nic.switch.as_str())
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
