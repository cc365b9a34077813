//! Tests of profiles with several bonds, or with the default route outside the cluster network.

use serde_json::{Value, json};

use crate::plan::seedfiles::lab_network_files;
use crate::plan::seedfiles::tests::page_of;
use crate::plan::testing::{TWO_BONDS, inputs, plan_of, plan_with_profile, shipped, with_profile};
use crate::plan::{GuestCheck, NodePlan, Plan, plan};

/// The names of the node's network files that have a default route to `all`.
fn files_with_route(node: &NodePlan, all: &str) -> Vec<String> {
    let route = format!("Destination={all}\n");
    let mut files = lab_network_files(node);
    files.retain(|file| String::from_utf8_lossy(&file.content).contains(&route));
    files.iter().map(|file| file.path.replace("/etc/systemd/network/", "")).collect()
}

/// The plan of a profile with this fault on `server-1`.
fn plan_with_fault(profile: &str, mut fault: Value) -> Plan {
    let mut loaded = with_profile(profile);
    fault["on"] = json!("server-1");
    fault["for"] = json!("1s");
    loaded.scenario.steps = serde_json::from_value(json!([fault])).unwrap();
    plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap()
}

#[test]
fn one_bond_and_the_usual_route_give_the_same_plan_however_they_are_written() {
    let mut loaded = shipped("lacp-vlans");
    loaded.profile.bonds.extend(loaded.profile.bond.take());
    loaded.profile.default_route = Some("cluster".to_owned());
    let planned = plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap();
    let json = serde_json::to_value(&planned).unwrap();
    assert_eq!(json, serde_json::to_value(plan_of("lacp-vlans")).unwrap());
    assert_eq!(json["nodes"][0]["bond"]["name"], "bond0");
    assert_eq!(json["nodes"][0].get("other_bonds"), None);
    assert_eq!(json["nodes"][0].get("default_route"), None);
    assert_eq!(json["relay"][0].get("bond"), None);
}

#[test]
fn each_bond_is_configured_checked_and_shown() {
    let plan = plan_with_profile(TWO_BONDS);
    let node = &plan.nodes[0];
    insta::assert_snapshot!("seed_two_bonds", page_of(&plan, node));
    assert_eq!(node.checks.iter().filter(|check| matches!(check, GuestCheck::Bond { .. })).count(), 2);
    let has_speed: Vec<bool> = node.vm.nics.iter().map(|nic| nic.speed_mbit.is_some()).collect();
    assert_eq!(has_speed, [false, false, false, true, true]);
    let text = plan.render_text();
    for expected in [
        "member of bond-data\n",
        "active-backup over eth1 eth2",
        "802.3ad over data-a data-b",
        "192.168.10.1/24, network management, default route\n",
        "192.168.200.1/24, network cluster, cluster address\n",
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
    let read: Plan = serde_json::from_value(serde_json::to_value(&plan).unwrap()).unwrap();
    assert_eq!(read.nodes[0].other_bonds, node.other_bonds);
}

#[test]
fn the_relay_can_tell_two_lacp_bonds_apart() {
    let plan = plan_with_profile(&TWO_BONDS.replace("[eth1, eth2]", "[eth1, eth2], mode: 802.3ad"));
    let bonds: Vec<usize> = plan.relay.iter().map(|nic| nic.bond).collect();
    assert_eq!(bonds, [0, 0, 1, 1, 0, 0, 1, 1]);
}

#[test]
fn an_address_family_that_the_named_network_lacks_is_routed_on_the_cluster_network() {
    let (named, cluster) = (&["20-bond-mgmt.network"][..], &["30-bond-data.200.network"][..]);
    let none = &[][..];
    for (named_subnet, cluster_subnet, ipv4, ipv6) in [
        ("192.168.10.0/24", "192.168.200.0/24", named, none),
        ("192.168.10.0/24", "[192.168.200.0/24, 'fd00:200::/64']", named, cluster),
        ("192.168.10.0/24", "'fd00:200::/64'", named, cluster),
        ("'fd00:10::/64'", "192.168.200.0/24", cluster, named),
        ("'fd00:10::/64'", "'fd00:200::/64'", none, named),
    ] {
        let profile = TWO_BONDS.replace("192.168.10.0/24", named_subnet).replace("192.168.200.0/24", cluster_subnet);
        let node = plan_with_profile(&profile).nodes.remove(0);
        assert_eq!(files_with_route(&node, "0.0.0.0/0"), ipv4, "{profile}");
        assert_eq!(files_with_route(&node, "::/0"), ipv6, "{profile}");
        assert_eq!(node.routes_ipv4_to_management(), ipv4.is_empty(), "{profile}");
    }
}

#[test]
fn the_gateway_to_the_internet_is_where_the_ipv4_default_route_is() {
    for (named_subnet, gateway, switch) in
        [("192.168.10.0/24", "192.168.10.254", "left"), ("'fd00:10::/64'", "192.168.200.254", "right")]
    {
        let mut loaded = with_profile(&TWO_BONDS.replace("192.168.10.0/24", named_subnet));
        loaded.scenario.internet = true;
        let internet = plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap().internet.unwrap();
        assert_eq!(internet.gateway.address.to_string(), gateway);
        assert_eq!(internet.switch, switch);
    }
}

#[test]
fn in_a_fault_a_bond_stands_for_its_members() {
    let plan = plan_with_fault(TWO_BONDS, json!({"drop": "bond-mgmt"}));
    let for_fault = plan.relay.iter().filter(|nic| !nic.lacp);
    let relayed: Vec<String> = for_fault.map(|nic| format!("{} {}", nic.node, nic.nic)).collect();
    assert_eq!(relayed, ["server-1 eth1", "server-1 eth2"]);
    let names = ["bond-data", "data-a", "eth2"].map(String::from);
    assert_eq!(plan.nodes[0].unplugged_nics(&names), ["eth2", "data-a", "data-b"]);
}

#[test]
fn drop_prefers_a_network_to_a_bond_of_the_same_name_except_for_lacp() {
    let node = plan_with_profile(&TWO_BONDS.replace("bond-data", "cluster")).nodes.remove(0);
    let names = ["cluster".to_owned()];
    assert_eq!(node.dropped_links(&names, None), ["cluster"]);
    assert_eq!(node.dropped_links(&names, Some(crate::scenario::steps::FrameKind::Lacp)), ["data-a", "data-b"]);
}
