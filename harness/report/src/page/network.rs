//! Draws the network: a switch is a vertical line, a NIC a wire to its port on a switch, and a bond a bracket around
//! its NICs.

use std::collections::BTreeMap;

use maud::{Markup, html};
use record::stored_run::{StoredBond, StoredNic, StoredNode, StoredPlan};
use support::text::count_of;

use super::svg::{WIDTH, f, fitting, label, picture, px};

/// Where a node's box ends and its wires begin.
const BOX: f64 = 330.0;
/// Where the first switch is drawn.
const RAILS: f64 = 560.0;
/// Height of a NIC's row.
const ROW: f64 = 30.0;
/// Maximum number of nodes, and of switches, that are drawn.
const DRAWN_MAX: usize = 60;

/// The leg that carries the traffic, by node and bond.
type ActiveLegs = BTreeMap<(String, String), String>;

/// Draws the network; empty if the run has no switches.
pub(super) fn draw(plan: &StoredPlan, active_legs: &ActiveLegs) -> Markup {
    if plan.switches.is_empty() {
        return html! {};
    }
    let switches = &plan.switches[..plan.switches.len().min(DRAWN_MAX)];
    let spacing = (WIDTH - RAILS - 60.0) / f(switches.len()).max(1.0);
    let rail =
        |name: &str| switches.iter().position(|switch| switch.name == name).map(|n| RAILS + 40.0 + f(n) * spacing);
    let mut y = 30.0;
    let mut drawn = Vec::new();
    for node in plan.nodes.iter().take(DRAWN_MAX) {
        let rows = node.nics.len().max(node.addresses.len() + 1);
        drawn.push(draw_node(plan, (node, active_legs), y, f(rows) * ROW, &rail));
        y += f(rows) * ROW + 14.0;
    }
    for server in &plan.dhcp {
        let text = format!("DHCP server for {} {}", server.network, server.address);
        drawn.push(html! {
            (label(14.0, y + 18.0, "", &fitting(&text, BOX).unwrap_or_default()))
            (wire(plan, (&server.switch, server.port), y + 14.0, "", rail(&server.switch)))
        });
        y += ROW;
    }
    for link in &plan.links {
        let (Some(a), Some(b)) = (rail(&link.a.switch), rail(&link.b.switch)) else { continue };
        let text = format!("link, {}", plan.vlans(&link.a.switch, link.a.port));
        drawn.push(html! {
            line .wire x1=(px(a)) x2=(px(b)) y1=(px(y + 14.0)) y2=(px(y + 14.0)) {}
            (port(a, y + 14.0, link.a.port))
            (port(b, y + 14.0, link.b.port))
            (label(BOX + 20.0, y + 18.0, "soft", &fitting(&text, RAILS - BOX).unwrap_or_default()))
        });
        y += ROW;
    }
    let inside = html! {
        @for switch in switches {
            @if let Some(x) = rail(&switch.name) {
                line .bond x1=(px(x)) x2=(px(x)) y1="22" y2=(px(y)) {}
                (label(x - 20.0, 14.0, "name", &fitting(&switch.name, spacing).unwrap_or_default()))
            }
        }
        @for part in drawn { (part) }
    };
    picture(y + 10.0, "The nodes with their NICs and addresses, and the switch ports they are plugged into", &inside)
}

/// Draws a node, marking the active leg of each bond if known.
fn draw_node(
    plan: &StoredPlan,
    (node, active_legs): (&StoredNode, &ActiveLegs),
    top: f64,
    height: f64,
    rail: &impl Fn(&str) -> Option<f64>,
) -> Markup {
    let bonds: Vec<&StoredBond> = node.bond.iter().chain(&node.other_bonds).take(DRAWN_MAX).collect();
    let bond_of = |nic: &StoredNic| bonds.iter().position(|bond| bond.members.contains(&nic.name));
    // The members of a bond are drawn next to each other, so that its bracket encloses no other NIC.
    let mut nics: Vec<&StoredNic> = node.nics.iter().collect();
    nics.sort_by_cached_key(|nic| bond_of(nic).unwrap_or(bonds.len()));
    let role_of = |nic: &StoredNic| {
        let bond = bonds[bond_of(nic)?];
        Some(role(nic, bond, active_legs.get(&(node.name.clone(), bond.name.clone()))))
    };
    let size = format!("{} {}, {}, {} MiB", node.name, node.role, count_of(node.vcpus, "vCPU"), node.memory_mib);
    html! {
        rect .box x="4" y=(px(top)) width=(px(BOX)) height=(px(height)) rx="6" {}
        (label(12.0, top + 19.0, "name", &fitting(&size, BOX - 70.0).unwrap_or_default()))
        @for (address, n) in node.addresses.iter().zip(1..) {
            @let text = format!("{} {}/{} on {}", address.network, address.address, address.prefix, address.interface);
            (label(12.0, top + 19.0 + f(n) * ROW * 0.8, "soft", &fitting(&text, BOX - 60.0).unwrap_or_default()))
        }
        @for (nic, n) in nics.iter().zip(0..) {
            @let y = top + 15.0 + f(n) * ROW;
            @let leg = role_of(nic).unwrap_or_default();
            (label(BOX - 32.0, y + 4.0, "", &fitting(&nic.name, 40.0).unwrap_or_default()))
            (wire(plan, (&nic.switch, nic.port), y, leg, rail(&nic.switch)))
        }
        @for bond in &bonds { (bracket(bond, &nics, top)) }
    }
}

/// What a NIC is to its bond, as a suffix for the label of its wire.
fn role(nic: &StoredNic, bond: &StoredBond, active: Option<&String>) -> &'static str {
    if bond.mode != "active-backup" {
        ""
    } else if *active.unwrap_or(&bond.primary) != nic.name {
        ", spare"
    } else if active.is_some() {
        ", active"
    } else {
        ""
    }
}

/// Draws the bracket around the rows of a bond's members, in a node that begins at `top`.
fn bracket(bond: &StoredBond, nics: &[&StoredNic], top: f64) -> Markup {
    let rows: Vec<usize> = (0..nics.len()).filter(|row| bond.members.contains(&nics[*row].name)).collect();
    let [first, .., last] = rows[..] else { return html! {} };
    let (from, to) = (top + 6.0 + f(first) * ROW, top + 24.0 + f(last) * ROW);
    html! {
        rect .bond x=(px(BOX - 38.0)) y=(px(from)) width="50" height=(px(to - from)) rx="8" {}
        (label(BOX + 16.0, to + 5.0, "", &fitting(&format!("{} {}", bond.name, bond.mode), RAILS - BOX).unwrap_or_default()))
    }
}

/// Draws a wire to a port, labelled with the port's VLANs and the bond leg's role. A spare leg is dashed.
fn wire(plan: &StoredPlan, (switch, number): (&str, u16), y: f64, leg: &str, rail: Option<f64>) -> Markup {
    let Some(to) = rail else { return html! {} };
    let (text, is_spare) = (plan.vlans(switch, number) + leg, leg == ", spare");
    html! {
        line class=(if is_spare { "wire spare" } else { "wire" }) x1=(px(BOX + 12.0)) x2=(px(to)) y1=(px(y)) y2=(px(y)) {}
        (port(to, y, number))
        (label(BOX + 24.0, y - 4.0, "soft", &fitting(&text, RAILS - BOX).unwrap_or_default()))
    }
}

fn port(x: f64, y: f64, number: u16) -> Markup {
    html! {
        circle .port cx=(px(x)) cy=(px(y)) r="5" {}
        (label(x + 8.0, y - 4.0, "soft", &format!("port {number}")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_bond_has_a_bracket_around_its_members_and_its_own_active_leg() {
        let node = json!({
            "name": "a",
            "nics": (["eth1", "eth2", "eth3", "eth4"].map(|name| json!({"name": name, "switch": "access"}))),
            "bond": {"name": "bond0", "members": ["eth1", "eth3"], "mode": "active-backup", "primary": "eth1"},
            "other_bonds": [{"name": "bond1", "members": ["eth2", "eth4"], "mode": "active-backup", "primary": "eth2"}],
        });
        let plan = serde_json::from_value(json!({"switches": [{"name": "access"}], "nodes": [node]})).unwrap();
        let active = [("bond0", "eth1"), ("bond1", "eth4")];
        let active = active.map(|(bond, leg)| (("a".to_owned(), bond.to_owned()), leg.to_owned()));
        let drawn = draw(&plan, &active.into()).0;
        let mut rest = drawn.as_str();
        for expected in ["eth1", ", active", "eth3", ", spare", "eth2", ", spare", "eth4", ", active", "bond0", "bond1"]
        {
            assert!(rest.contains(expected), "{expected} is missing or out of order in {drawn}");
            rest = rest.split_once(expected).unwrap().1;
        }
    }
}
