//! The pod network: a bridge on each node, and a route to the pods of every other node. This is what flannel's
//! `host-gw` backend sets up. It works because all nodes of a lab share one network.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;

use serde_json::{Value, json};
use tokio::process::Command;

use super::{containerd, node_objects, process};
use crate::address_families::Cidr;
use crate::cli::Settings;
use crate::http_client::Client;
use crate::object_fields::internal_addresses;
use crate::{layout, object_fields};

/// A node's pod ranges, each with the node's address of the same family.
type Routes = Vec<(Cidr, IpAddr)>;

/// Keeps the CNI configuration and the routes in line with the cluster's nodes.
pub(super) async fn maintain(settings: &Settings, cluster: &[Cidr], api: &Client) -> Infallible {
    let mut applied: BTreeMap<String, Routes> = BTreeMap::new();
    node_objects::watch(api, async |node, is_deleted| {
        let (name, routes) = (object_fields::name(&node), routes(&node));
        // The route to a deleted node does no harm. It is replaced when another node gets the range.
        if is_deleted {
            applied.remove(name);
        } else if !routes.is_empty() && applied.get(name) != Some(&routes) {
            if name == settings.node_name {
                configure_own(settings, cluster, &routes).await?;
            } else {
                for (pods, node) in &routes {
                    let route = ["route", "replace", &pods.to_string(), "via", &node.to_string()];
                    process::run(Command::new("ip").args(route)).await?;
                }
            }
            applied.insert(name.to_owned(), routes);
        }
        Ok(())
    })
    .await
}

fn routes(node: &Value) -> Routes {
    let internal: Vec<IpAddr> = internal_addresses(node).collect();
    let ranges =
        node["spec"]["podCIDRs"].as_array().into_iter().flatten().filter_map(|range| Cidr::parse(range.as_str()?));
    ranges.filter_map(|range| Some((range, *internal.iter().find(|ip| ip.is_ipv6() == range.is_ipv6())?))).collect()
}

/// Sets up this node's pods. Its kubelet reports Ready once the CNI configuration exists.
async fn configure_own(settings: &Settings, cluster: &[Cidr], routes: &Routes) -> Result<(), String> {
    // Machines outside the cluster have no route to pods.
    for cluster in cluster {
        let (program, cluster) = (if cluster.is_ipv6() { "ip6tables" } else { "iptables" }, cluster.to_string());
        let rule = ["POSTROUTING", "-s", &cluster, "!", "-d", &cluster, "-j", "MASQUERADE"];
        let iptables =
            async |verb| process::run(Command::new(program).args(["-w", "-t", "nat", verb]).args(rule)).await;
        if iptables("-C").await.is_err() {
            iptables("-A").await?;
        }
    }
    let ranges: Vec<Value> = routes.iter().map(|(pods, _)| json!([{"subnet": pods.to_string()}])).collect();
    let config = json!({"cniVersion": "1.0.0", "name": "cbr0", "plugins": [
        {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true, "forceAddress": true,
            "ipam": {"type": "host-local", "ranges": ranges}},
        {"type": "portmap", "capabilities": {"portMappings": true}},
    ]});
    let path = containerd::cni_folder(&settings.layout).join("10-bridge.conflist");
    layout::write(&path, 0o644, config.to_string().as_bytes()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pod_range_is_routed_to_the_nodes_address_of_its_family() {
        let addresses = json!([{"type": "Hostname", "address": "a"}, {"type": "InternalIP", "address": "fd00::2"},
            {"type": "InternalIP", "address": "192.168.1.2"}]);
        let mut node = json!({"status": {"addresses": addresses}});
        assert_eq!(routes(&node), []);
        node["spec"]["podCIDRs"] = json!(["10.42.1.0/24", "fd00:42:0:1::/64"]);
        let found: Vec<String> = routes(&node).iter().map(|(pods, via)| format!("{pods} {via}")).collect();
        assert_eq!(found, ["10.42.1.0/24 192.168.1.2", "fd00:42:0:1::/64 fd00::2"]);
    }
}
