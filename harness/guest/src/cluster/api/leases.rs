//! Leases: for leader election among k3s's components, and for node heartbeats.

use std::collections::BTreeMap;

use hyper::Method;
use hyper::body::Bytes;
use jiff::{SignedDuration, Timestamp};
use k3s::leases::{COMPONENTS_NAMESPACE, NODES_NAMESPACE};
use serde_json::json;

use super::objects::encoded;
use super::{ClusterApi, ClusterError};
use crate::answers::leases::Lease;
use crate::cluster::http::RequestSpec;

/// Maximum size of a list response. A lease takes about 1 KiB.
const LIST_MAX_BYTES: usize = 1024 * 1024;
/// Maximum size of the response to a write.
const ANSWER_MAX_BYTES: usize = 64 * 1024;
/// The time after its start by which a kubelet has written its node's status. It renews its lease earlier.
const STATUS_WRITTEN: SignedDuration = SignedDuration::from_secs(60);

impl ClusterApi {
    /// Returns the leases of `kube-system` that have a holder; empty if the API does not support leases.
    pub async fn leases(&self) -> Result<Vec<Lease>, ClusterError> {
        self.leases_in(COMPONENTS_NAMESPACE).await
    }

    /// Removes a lease of `kube-system`, so that the next component can take over at once. A lease that has changed
    /// since it was listed is kept.
    ///
    /// # Errors
    /// The API failed or refused the request. The error has its message.
    pub async fn remove_lease(&self, lease: &Lease) -> Result<(), ClusterError> {
        let path = format!("{}/{}", leases_path(COMPONENTS_NAMESPACE), encoded(&lease.name));
        let options = json!({
            "apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"resourceVersion": lease.version},
        });
        let body = Some(("application/json", Bytes::from(options.to_string())));
        match self.request_ok(&RequestSpec { method: Method::DELETE, path: &path, body }, ANSWER_MAX_BYTES).await {
            Ok(_) | Err(ClusterError::Answered { code: 404 | 409, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns each node's last heartbeat. Kubelets renew a lease every few seconds
    /// (<https://kubernetes.io/docs/concepts/architecture/nodes/#node-heartbeats>). Without such leases, this falls
    /// back to the node status, which kubelets write periodically.
    pub async fn heartbeats(&self) -> Result<BTreeMap<String, Timestamp>, ClusterError> {
        let leases = self.leases_in(NODES_NAMESPACE).await?;
        if leases.is_empty() {
            return Ok(self.list().await?.heartbeats);
        }
        let renewed = |lease: Lease| Some((lease.name, lease.renewed.parse::<Timestamp>().ok()?));
        Ok(leases.into_iter().filter_map(renewed).collect())
    }

    /// Whether a node's kubelet has reported its status since `started`, a time on the node's own clock.
    pub async fn has_reported(&self, node: &str, started: Timestamp) -> Result<bool, ClusterError> {
        // Status timestamps have one-second resolution.
        let statuses = self.list().await?.heartbeats;
        if statuses.get(node).is_some_and(|written| written.as_second() >= started.as_second()) {
            return Ok(true);
        }
        // After the clock was set, as on thawed machines, a status written after the start can look older. The next
        // status may take minutes, but the lease is renewed every few seconds.
        let leases = self.leases_in(NODES_NAMESPACE).await?;
        let renewed = leases.iter().filter(|lease| lease.name == node).filter_map(|lease| lease.renewed.parse().ok());
        Ok(renewed.max().is_some_and(|renewed: Timestamp| renewed.duration_since(started) >= STATUS_WRITTEN))
    }

    async fn leases_in(&self, namespace: &str) -> Result<Vec<Lease>, ClusterError> {
        match self.request_ok(&RequestSpec::get(&leases_path(namespace)), LIST_MAX_BYTES).await {
            Ok(body) => Lease::parse_list(&body).map_err(|refused| self.refused(&refused)),
            Err(ClusterError::Answered { code: 404, .. }) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

fn leases_path(namespace: &str) -> String {
    format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases")
}
