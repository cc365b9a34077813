//! Tests of the errors for profiles with several bonds, and for the faults on them.

use super::*;
use crate::plan::testing::TWO_BONDS;

/// A scenario with this profile and these further fields.
fn folder(profile: &str, more: &str) -> Folder {
    let scenario = SCENARIO.replace("profile: simple", "profile: net");
    Folder::new(&format!("{scenario}{more}"), Some(profile))
}

fn with_fault(fault: &str) -> Folder {
    folder(TWO_BONDS, &format!("steps: [{{{fault}, on: server-1, for: 1s}}]\n"))
}

#[test]
fn wrong_bonds_and_routes() {
    let changes = [
        ("bonds:", "bond: {name: bond0, members: [eth1, eth2]}\nbonds:"),
        ("name: bond-data", "name: bond-mgmt"),
        ("name: bond-data", "name: -data"),
        ("name: bond-data", "name: flannel-wg"),
        ("bond-data", "bond-for-data"),
        ("data-b", "nic-data-a"),
        ("[data-a, data-b]", "[data-a, eth2]"),
        ("mode: 802.3ad", "miimon_ms: 5"),
        ("joined: true", "joined: false"),
        ("parent: bond-data", "parent: data-a"),
        ("default_route: management", "default_route: managment"),
    ];
    let refusals = changes.map(|(from, to)| folder(&TWO_BONDS.replace(from, to), "").refusal());
    insta::assert_snapshot!(refusals.join("\n\n"));
}

#[test]
fn unplug_and_drop_take_a_bond() {
    for fault in ["unplug: [bond-mgmt, data-a]", "drop: bond-mgmt", "drop: [bond-data, data-b], only: lacp"] {
        assert_eq!(with_fault(fault).load().err().map(|error| error.to_string()), None);
    }
    for (fault, expected) in [
        ("unplug: management", "the profile has no NIC or bond `management`"),
        ("drop: bond-mgmt, only: lacp", "the profile has no 802.3ad bond or member `bond-mgmt`"),
        ("slow: bond-mgmt, delay: 5ms", "the profile has no NIC `bond-mgmt`"),
    ] {
        let refused = with_fault(fault).refusal();
        assert!(refused.contains(expected) && refused.contains("lab.yaml:8:"), "{refused}");
    }
}

#[test]
fn a_scenario_cannot_replace_the_files_of_a_second_bond() {
    let files = "files: [{path: /etc/systemd/network/20-bond-data.netdev, content: a}]\n";
    let refused = folder(TWO_BONDS, files).refusal();
    assert!(refused.contains("is managed by the harness"), "{refused}");
}

#[test]
fn the_gateway_needs_room_in_the_network_with_the_default_route() {
    let refused = folder(&TWO_BONDS.replace("192.168.10.0/24", "192.168.10.0/30"), "internet: true\n").refusal();
    assert!(refused.contains("network `management` has no two free IPv4 addresses"), "{refused}");
}
