//! The layers that need no pod: the nodes' leases, writes, etcd's data, and the way from the API to the kubelets.

use futures::future::{join_all, try_join_all};
use guest::Guest;
use guest::cluster::ClusterError;
use k3s::ports::API_PORT;
use model::plan::NodePlan;
use serde_json::json;
use tokio::time::timeout;

use super::{ANSWER_MAX, Check, Layer, Occasion, Problem, named, system, test_pods};
use crate::cluster::access::Server;
use crate::cluster::node_leases::{Heartbeats, RENEWAL_PERIOD, Renewals};

impl Check<'_> {
    pub(super) fn api_servers(&self) -> impl Iterator<Item = &Server<'_>> {
        self.cluster.servers.iter().filter(|server| server.node.parts().control_plane)
    }

    pub(super) async fn leases(&self) {
        let mut renewals = match &self.occasion {
            Occasion::Formed(before) => before.clone().map(Renewals::since),
            Occasion::Resumed => Some(Renewals::since(Heartbeats::new())),
            Occasion::Step(_) => None,
        };
        let attempt = async || {
            let now = self.cluster.api().heartbeats().await?;
            let renewals = renewals.get_or_insert_with(|| Renewals::since(now.clone()));
            renewals.note(now);
            let silent = self.nodes.iter().find(|(node, _)| !renewals.has_renewed(node.k3s_name()));
            let Some((node, guest)) = silent else { return Ok(()) };
            let is_late = renewals.silence(node.k3s_name()) > RENEWAL_PERIOD * 3 / 2;
            let detail = if is_late { self.way_to_api(node, guest).await } else { " yet".to_owned() };
            Err(Problem::Broken(format!("{} has not renewed its lease{detail}", node.name)))
        };
        self.retry(Layer::Leases, attempt).await;
    }

    /// Says whether a node can connect to an API server.
    async fn way_to_api(&self, node: &NodePlan, guest: &Guest) -> String {
        if node.parts().control_plane {
            return ", although its own API server commits writes".to_owned();
        }
        let tried = self.api_servers().map(async |server| {
            let address = server.node.k3s_ip().to_string();
            let opened = timeout(self.cx.limit(ANSWER_MAX / 2), guest.direct_tcpip(&address, API_PORT)).await;
            matches!(opened, Ok(Ok(_))).then_some(&server.node.name)
        });
        match join_all(tried).await.into_iter().flatten().next() {
            Some(server) => format!(", although it reaches port {API_PORT} of {server}"),
            None => format!(": it reaches port {API_PORT} of no server, although {} is connected", node.flannel_iface),
        }
    }

    pub(super) async fn etcd_data(&self) {
        if self.cx.etcd_members().len() > 1 {
            self.retry(Layer::EtcdData, async || self.compare_etcd().await).await;
        }
    }

    /// Creates and deletes a lease through each API server. Few policies or controllers care about leases.
    pub(super) async fn write(&self) -> Result<(), Problem> {
        let (version, name) = ("coordination.k8s.io/v1", test_pods::LABEL);
        let query = named(system(version, "leases"), name);
        let lease = json!({"apiVersion": version, "kind": "Lease", "metadata": {"name": name}, "spec": {}});
        for Server { node, api, .. } in self.api_servers() {
            let what = format!("the API server of {} commits no write, although its /readyz has passed", node.name);
            api.apply(&query, &lease).await.map_err(|error| Problem::of_write(&what, &error))?;
            api.delete(query.clone()).await.map_err(|error| Problem::of_write(&what, &error))?;
        }
        Ok(())
    }

    /// Compares the hashes of the members' data at one revision, as etcd's own corruption check does.
    async fn compare_etcd(&self) -> Result<(), Problem> {
        let members = self.cluster.servers.iter().filter_map(|server| Some((server.node, server.etcd.as_ref()?)));
        let mut first: Option<(&str, guest::cluster::EtcdHash)> = None;
        for (node, etcd) in members {
            let (name, at) = (&node.name, first.map(|(_, hash)| hash.revision));
            let hash = etcd.hash(node.k3s_ip(), at, self.cx.limit(ANSWER_MAX)).await;
            let hash = hash.map_err(|error| Problem::Broken(format!("failed to compare etcd's data: {error}")))?;
            let (other, expected) = *first.get_or_insert((name, hash));
            if hash.compacted != expected.compacted {
                let why = format!("{name} and {other} have compacted it to different revisions");
                return Err(Problem::MaybeIntended(why));
            }
            if hash.hash != expected.hash {
                let why = format!("etcd has different data on {name} and {other}, although both commit writes");
                return Err(Problem::Broken(why));
            }
        }
        Ok(())
    }

    /// Asks each kubelet through each API server, since every server has its own tunnels.
    pub(super) async fn kubelets(&self) -> Result<(), Problem> {
        let asked = self.api_servers().map(async |server| {
            for (node, _) in &self.nodes {
                // If the kubelet's port drops packets, the API server waits for minutes.
                let answer = timeout(self.cx.limit(2 * ANSWER_MAX), server.api.ask_kubelet(node.k3s_name())).await;
                let answer = answer.map_err(|_| {
                    let what = format!("`kubectl logs` fails for pods on {}", node.name);
                    Problem::Broken(format!("{what}, although the node renews its lease: its kubelet does not answer"))
                })?;
                answer.map_err(|error| no_logs(node, "the node renews its lease", &error))?;
            }
            Ok(())
        });
        try_join_all(asked).await.map(drop)
    }
}

pub(super) fn no_logs(node: &NodePlan, although: &str, error: &ClusterError) -> Problem {
    match error {
        ClusterError::Answered { code: 405, .. } => {
            Problem::Unchecked(format!("the kubelet of {} has its debugging handlers disabled", node.name))
        }
        _ => Problem::Broken(format!("`kubectl logs` fails for pods on {}, although {although}: {error}", node.name)),
    }
}
