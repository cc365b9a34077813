//! Checks that every network of the profile still connects the cluster's nodes.

use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use guest::Guest;
use guest::answers::neighbour::{self, Neighbour};
use k3s::ports::QUIET_PORT;
use model::plan::{AddressPlan, NodePlan};
use tokio::time::timeout;

use super::{ANSWER_MAX, Check, Layer, Problem};

/// How long another node may take to answer, on hardware.
const CONNECT_MAX: Duration = Duration::from_millis(200);

/// The addresses of a node that belong to a layer.
fn addresses(node: &NodePlan, layer: Layer) -> impl Iterator<Item = &AddressPlan> {
    let is_for_cluster = |own: &AddressPlan| node.cluster_ips().any(|ip| ip == own.address);
    node.addresses.iter().filter(move |own| is_for_cluster(own) == (layer == Layer::ClusterNetwork))
}

/// The first problem that is not merely [`Problem::Unchecked`], or else the first.
fn worst(results: Vec<Result<(), Problem>>) -> Result<(), Problem> {
    let problems = results.into_iter().filter_map(Result::err);
    problems.min_by_key(|problem| matches!(problem, Problem::Unchecked(_))).map_or(Ok(()), Err)
}

impl Check<'_> {
    pub(super) async fn network(&self, layer: Layer) {
        if self.nodes.iter().any(|(node, _)| addresses(node, layer).next().is_some()) {
            self.retry(layer, async || self.paths(layer).await).await;
        }
    }

    pub(super) async fn paths(&self, layer: Layer) -> Result<(), Problem> {
        // Without its address, a node would reach the others by its default route.
        worst(join_all(self.nodes.iter().map(|(node, guest)| self.has_addresses(node, guest, layer))).await)?;
        worst(join_all(self.nodes.iter().map(|(node, guest)| self.paths_from(node, guest, layer))).await)
    }

    async fn has_addresses(&self, node: &NodePlan, guest: &Guest, layer: Layer) -> Result<(), Problem> {
        for AddressPlan { address, interface, network, .. } in addresses(node, layer) {
            let command = format!("ip -o addr show up to {address}");
            if guest.exec_ok(&command, self.cx.limit(ANSWER_MAX)).await?.stdout.is_empty() {
                let why = format!("{} is not on network {network}: {interface} is down or lacks {address}", node.name);
                return Err(Problem::Broken(why));
            }
        }
        Ok(())
    }

    /// One path after the other: sshd's answers to concurrent requests could be mixed up.
    async fn paths_from(&self, from: &NodePlan, guest: &Guest, layer: Layer) -> Result<(), Problem> {
        let mut result = Ok(());
        for (to, _) in self.nodes.iter().filter(|(to, _)| to.name != from.name) {
            for AddressPlan { address, interface, network, .. } in addresses(to, layer) {
                let path = format!("{} on network {network} ({address} via {interface})", to.name);
                let although = match layer {
                    Layer::ClusterNetwork => "both have their addresses".to_owned(),
                    _ => format!("they reach each other on {}", from.flannel_iface),
                };
                match self.answers(guest, *address).await? {
                    Some(true) => {}
                    Some(false) => {
                        return Err(Problem::Broken(format!(
                            "{} does not reach {path}, although {although}",
                            from.name
                        )));
                    }
                    None => {
                        let why = format!("a firewall or a route on {} lets nothing out to {path}", from.name);
                        result = Err(Problem::Unchecked(why));
                    }
                }
            }
        }
        result
    }

    /// Whether an address answers TCP or, behind a firewall, a new ARP request. `None` if no request was sent.
    async fn answers(&self, guest: &Guest, address: IpAddr) -> Result<Option<bool>, Problem> {
        let (host, limit) = (address.to_string(), self.cx.limit(ANSWER_MAX));
        let connects = async || {
            matches!(timeout(self.cx.limit(CONNECT_MAX), guest.tcp_answered(&host, QUIET_PORT)).await, Ok(Ok(())))
        };
        if connects().await {
            return Ok(Some(true));
        }
        guest.exec_ok(&format!("ip neigh flush to {address}"), limit).await?;
        if connects().await {
            return Ok(Some(true));
        }
        let output = guest.exec_ok(&neighbour::command(address), limit).await?;
        let entries = Neighbour::read(&output.stdout).map_err(|refused| Problem::Unchecked(refused.to_string()))?;
        Ok((!entries.is_empty()).then(|| entries.iter().any(Neighbour::has_answered)))
    }
}
