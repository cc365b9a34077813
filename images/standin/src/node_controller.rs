//! The controllers of the server whose kube-controller-manager leads. They give new nodes a pod CIDR, set Ready=Unknown
//! on nodes whose heartbeat has stopped, remove leaving servers from etcd, and run [`ObjectController`] for other
//! objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::address_families::Cidr;
use crate::etcd::client::{EtcdClient, KeyValue};
use crate::objects::controllers::ObjectController;
use crate::objects::error::ApiError;
use crate::objects::{deletion, kinds, store};
use crate::{join_tokens, logfmt, node_removal, object_fields};

/// Time from the start of one round to that of the next.
const PERIOD: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct NodeController {
    etcd: Arc<EtcdClient>,
    cluster_cidrs: Vec<Cidr>,
    /// How long a node may go without a heartbeat.
    grace: Duration,
    heartbeats: BTreeMap<String, (String, Instant)>,
}

impl NodeController {
    pub(crate) fn new(etcd: Arc<EtcdClient>, cluster_cidrs: Vec<Cidr>, grace: Duration) -> Self {
        Self { etcd, cluster_cidrs, grace, heartbeats: BTreeMap::new() }
    }

    /// Runs the controllers of nodes, of `objects` and of join tokens in rounds, forever.
    pub(crate) async fn run(mut self, mut objects: ObjectController) {
        loop {
            let next = Instant::now() + PERIOD;
            if let Err(error) = self.round(&mut objects).await {
                logfmt::klog(
                    'E',
                    "node_lifecycle_controller.go:1108",
                    &format!("Error monitoring node health: {error}"),
                );
            }
            tokio::time::sleep_until(next).await;
        }
    }

    /// One round of all controllers. Their inputs are read in a single request, since usually nothing has changed.
    async fn round(&mut self, objects: &mut ObjectController) -> Result<(), ApiError> {
        let [namespaces, accounts, definitions] = objects.watched_prefixes()?;
        let (nodes, tokens) = ((kinds::core("nodes")?.prefix(None), 0), (join_tokens::PREFIX.to_owned(), 0));
        let watched_prefixes = [nodes, tokens, namespaces, accounts, definitions];
        let (found, revision) = self.etcd.changed_since(&watched_prefixes, CALL_TIMEOUT).await?;
        let [nodes, tokens, namespaces, accounts, definitions] = found;
        // An error with a node must not stop the other controllers.
        let controlled = self.control_nodes(&nodes).await;
        objects.round([namespaces, accounts, definitions], revision).await;
        join_tokens::clean(&self.etcd, &tokens).await;
        controlled
    }

    async fn control_nodes(&mut self, nodes: &[KeyValue]) -> Result<(), ApiError> {
        let nodes_kind = kinds::core("nodes")?;
        let all = nodes.iter().map(store::object).collect::<Result<Vec<Value>, _>>()?;
        let of_node = |node: &Value| node["spec"]["podCIDRs"].as_array().cloned().unwrap_or_default();
        let mut used: BTreeSet<String> =
            all.iter().flat_map(of_node).filter_map(|cidr| cidr.as_str().map(str::to_owned)).collect();
        self.heartbeats.retain(|name, _| all.iter().any(|n| object_fields::name(n) == name));
        for mut node in all {
            if deletion::is_marked(&node) {
                node_removal::release(&self.etcd, &node).await?;
                continue;
            }
            let name = object_fields::name(&node).to_owned();
            let mut changed = node_removal::leave(&self.etcd, &mut node).await?;
            if node["spec"]["podCIDR"].as_str().is_none()
                && let Some(cidrs) = free_pod_cidrs(&self.cluster_cidrs, &used)
            {
                logfmt::klog(
                    'I',
                    "range_allocator.go:433",
                    &format!("\"Set node PodCIDR\" node=\"{name}\" podCIDRs={}", json!(cidrs)),
                );
                node["spec"]["podCIDR"] = json!(cidrs.first());
                node["spec"]["podCIDRs"] = json!(cidrs);
                node_removal::add_finalizers(&mut node);
                used.extend(cidrs);
                changed = true;
            }
            if self.is_silent(&name, &node, Instant::now()) {
                logfmt::klog(
                    'I',
                    "event.go:291",
                    &format!(
                        "\"Event occurred\" object=\"{name}\" kind=\"Node\" apiVersion=\"v1\" type=\"Normal\" reason=\"NodeNotReady\" message=\"Node {name} status is now: NodeNotReady\""
                    ),
                );
                let now = object_fields::now_text();
                for kind in ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"] {
                    let heartbeat = object_fields::condition(&node, kind).map(|c| c["lastHeartbeatTime"].clone());
                    let message = "Kubelet stopped posting node status.";
                    object_fields::set_condition(&mut node, kind, "Unknown", "NodeStatusUnknown", message, &now);
                    // The kubelet sets the time of the heartbeat, so it stays as it was.
                    if let Some(slot) = node["status"]["conditions"]
                        .as_array_mut()
                        .and_then(|c| c.iter_mut().find(|c| c["type"] == kind))
                    {
                        slot["lastHeartbeatTime"] = heartbeat.unwrap_or(Value::Null);
                    }
                }
                changed = true;
            }
            if changed {
                let at = store::revision(&node).unwrap_or_default();
                // If the kubelet wrote in between, it is alive; a CIDR waits for the next round.
                store::replace(&self.etcd, &nodes_kind, node, at).await?;
            }
        }
        Ok(())
    }

    /// Whether a node not yet marked has been silent for longer than the grace period.
    fn is_silent(&mut self, name: &str, node: &Value, now: Instant) -> bool {
        let Some(ready) = object_fields::condition(node, "Ready") else { return false };
        let heartbeat = ready["lastHeartbeatTime"].as_str().unwrap_or_default().to_owned();
        let seen = self.heartbeats.entry(name.to_owned()).or_insert_with(|| (heartbeat.clone(), now));
        if seen.0 != heartbeat {
            *seen = (heartbeat, now);
        }
        ready["status"] != "Unknown" && now.duration_since(seen.1) > self.grace
    }
}

/// For each address family, the first range for a node's pods that no node has yet.
fn free_pod_cidrs(cluster: &[Cidr], used: &BTreeSet<String>) -> Option<Vec<String>> {
    let free = |family: &Cidr| family.node_ranges().map(|part| part.to_string()).find(|part| !used.contains(part));
    cluster.iter().map(free).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http_client::Endpoint;

    #[test]
    fn a_node_is_silent_after_forty_seconds_by_our_clock() {
        let tls = crate::tls::insecure_client().unwrap();
        let etcd = Arc::new(EtcdClient::new(Endpoint { host: "127.0.0.1".into(), port: 1 }, tls));
        let mut controller = NodeController::new(etcd, Vec::new(), Duration::from_secs(40));
        let mut node = json!({"metadata": {"name": "n"}});
        let start = Instant::now();
        let at = |s: u64| start + Duration::from_secs(s);
        object_fields::set_condition(&mut node, "Ready", "True", "r", "m", "t1");
        assert!(!controller.is_silent("n", &node, at(0)));
        assert!(!controller.is_silent("n", &node, at(40)));
        assert!(controller.is_silent("n", &node, at(41)));
        object_fields::set_condition(&mut node, "Ready", "True", "r", "m", "t2");
        assert!(!controller.is_silent("n", &node, at(41)), "a new heartbeat starts the time anew");
        object_fields::set_condition(&mut node, "Ready", "Unknown", "r", "m", "t2");
        assert!(!controller.is_silent("n", &node, at(200)), "marked once is enough");
    }

    #[test]
    fn pod_networks_are_handed_out_in_order() {
        let cluster = ["10.42.0.0/16", "fd00:42::/56"].map(|text| Cidr::parse(text).unwrap());
        let mut used = BTreeSet::new();
        let first = free_pod_cidrs(&cluster, &used).unwrap();
        assert_eq!(first, ["10.42.0.0/24", "fd00:42::/64"]);
        used.extend(first);
        assert_eq!(free_pod_cidrs(&cluster, &used).unwrap(), ["10.42.1.0/24", "fd00:42:0:1::/64"]);
        assert_eq!(free_pod_cidrs(&[Cidr::parse("10.42.0.0/24").unwrap()], &used), None);
    }
}
