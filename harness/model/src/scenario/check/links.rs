//! Checks the settings of a profile's bonds, and the MTUs of its networks.

use support::text::yaml::{Segment, YamlError};

use super::Document;
use crate::scenario::profile::{Bond, BondMode, Network, Profile};

/// The MTU of Ethernet, which is the most that VDE carries.
const MTU_MAX: u16 = 1500;
/// The packets that every host must be able to receive, with IPv4 (RFC 791) and with IPv6 (RFC 8200).
const IPV4_MTU_MIN: u16 = 576;
const IPV6_MTU_MIN: u16 = 1280;

/// Checks the bond at `place`.
pub(super) fn bond_settings(
    bond: &Bond,
    profile: &Profile,
    place: &[Segment],
    doc: Document<'_>,
) -> Result<(), YamlError> {
    let at = |field: &str, message: String| doc.at(&[place, &[field.into()]].concat(), message);
    if bond.miimon_ms != 0 && !(10..=1000).contains(&bond.miimon_ms) {
        let message = format!("link check interval of {} ms is out of range", bond.miimon_ms);
        return Err(at("miimon_ms", message).expected("10 to 1000, or 0 for no checks"));
    }
    let mut switches = profile.nics.iter().filter(|nic| bond.members.contains(&nic.name)).map(|nic| &nic.switch);
    let first = switches.next();
    if bond.mode == BondMode::Lacp && !profile.joined && switches.any(|switch| Some(switch) != first) {
        let message = "an 802.3ad bond cannot span switches that are not joined".to_owned();
        return Err(at("mode", message).expected("`joined: true`, or all members on one switch"));
    }
    Ok(())
}

pub(super) fn mtus(profile: &Profile, doc: Document<'_>) -> Result<(), YamlError> {
    let set =
        || profile.networks.iter().enumerate().filter_map(|(index, network)| Some((index, network, network.mtu?)));
    for (index, network, mtu) in set() {
        let has_ipv6 = network.subnet.iter().any(|subnet| subnet.network().is_ipv6());
        let (family, least) = if has_ipv6 { ("IPv6", IPV6_MTU_MIN) } else { ("IPv4", IPV4_MTU_MIN) };
        if !(least..=MTU_MAX).contains(&mtu) {
            let message = if mtu < least {
                format!("MTU {mtu} is too small for {family}")
            } else {
                format!("MTU {mtu} is too large: VDE carries no jumbo frames")
            };
            return Err(doc.at(&path!["networks", index, "mtu"], message).expected(format!("{least} to {MTU_MAX}")));
        }
    }
    // An untagged network is on the parent itself, and Linux gives no VLAN a larger MTU than its parent.
    for (index, untagged, mtu) in set().filter(|(_, network, _)| network.vlan.is_none()) {
        let is_larger = |other: &&Network| other.parent == untagged.parent && other.mtu.unwrap_or(MTU_MAX) > mtu;
        if let Some(other) = profile.networks.iter().find(is_larger) {
            let message = format!("MTU {mtu} on `{}` is smaller than that of its VLAN `{}`", other.parent, other.name);
            let expected = format!("an `mtu` of at most {mtu} on network `{}`", other.name);
            return Err(doc.at(&path!["networks", index, "mtu"], message).expected(expected));
        }
    }
    Ok(())
}
