//! Starts a new pod on every node, behind one Service, and removes them again.
//!
//! They are in k3s's own namespace. Policies usually exempt that, and a new namespace takes long to delete.

use std::net::IpAddr;

use futures::future::try_join_all;
use guest::Guest;
use guest::cluster::{ClusterError, LogQuery, ObjectQuery};
use images::registry::ImageName;
use k3s::leases::COMPONENTS_NAMESPACE;
use model::plan::NodePlan;
use serde_json::{Value, json};

use super::control_plane::no_logs;
use super::{ANSWER_MAX, Check, Layer, Problem, named, policies, system};
use crate::cluster::pods::{items, reason_and_message, stuck_pod, text};
use crate::context::node_images;

/// The label of all objects of a check. Its value is the check's name.
pub(super) const LABEL: &str = "harness-check";
pub(super) const PORT: u16 = 8080;
/// The repository of k3s's BusyBox ends in this.
const BUSYBOX: &str = "library-busybox:";
const DEFAULT_IMAGE: &str = "rancher/mirrored-library-busybox:1.37.0";

/// A pod that runs.
pub(super) struct TestPod<'a> {
    pub(super) name: String,
    pub(super) node: &'a NodePlan,
    pub(super) guest: &'a Guest,
    /// At least one.
    pub(super) addresses: Vec<IpAddr>,
}

impl Check<'_> {
    /// k3s's BusyBox, if the first node has it.
    pub(super) async fn stored_image(&self) -> Option<ImageName> {
        node_images::find(self.cx, self.nodes.first()?.1, &format!("-F {BUSYBOX}")).await.ok()?
    }

    /// The BusyBox of this release of k3s, which its local storage uses.
    async fn image(&self) -> Result<String, Problem> {
        let configs = self.list(&named(system("v1", "configmaps"), "local-path-config")).await?;
        let mut words = configs.iter().flat_map(|one| text(&one["data"]["helperPod.yaml"]).split([' ', '"', '\n']));
        Ok(match words.find(|word| word.contains(BUSYBOX)) {
            Some(image) => image.to_owned(),
            None => self.stored_image().await.map_or_else(|| DEFAULT_IMAGE.to_owned(), |image| image.to_string()),
        })
    }

    /// The pods by name. A single node gets two, since not every CNI lets a pod reach itself through a Service.
    fn placement(&self) -> impl Iterator<Item = (String, &(&NodePlan, &Guest))> {
        let names = (1..=self.nodes.len().max(2)).map(|number| format!("{}-{number}", self.name));
        names.zip(self.nodes.iter().cycle())
    }

    pub(super) async fn create(&self, query: ObjectQuery, kind: &str, spec: Value) -> Result<(), Problem> {
        let metadata = json!({"name": query.name, "labels": {LABEL: self.name}});
        let object = json!({"apiVersion": query.kind.version, "kind": kind, "metadata": metadata, "spec": spec});
        self.has_objects.set(true);
        let created = self.cluster.api().apply(&query, &object).await;
        created.map_err(|error| Problem::of_write(&format!("failed to create a {kind}"), &error))
    }

    /// Returns the pods once each runs, or is known to be unable to for a reason that is no defect.
    pub(super) async fn start_pods(&self) -> Vec<TestPod<'_>> {
        let Some(image) = self.retry(Layer::Pods, async || self.image().await).await else { return Vec::new() };
        let attempt = async || {
            let (all, mut running, mut waiting) = (self.list(&ours(system("v1", "pods"))).await?, Vec::new(), None);
            let mut left_out = std::collections::BTreeMap::new();
            for (name, &(node, guest)) in self.placement() {
                let query = named(system("v1", "pods"), &name);
                let pod = all.iter().find(|pod| pod["metadata"]["name"] == name).unwrap_or(&Value::Null);
                let addresses = items(&pod["status"]["podIPs"]).filter_map(|one| text(&one["ip"]).parse().ok());
                let addresses: Vec<IpAddr> = addresses.take(2).collect();
                if pod.is_null() {
                    self.create(query.clone(), "Pod", pod_spec(node.k3s_name(), &image)).await?;
                }
                if let Some(why) = why_left_out(pod) {
                    left_out.insert(node.name.clone(), why);
                } else if pod["status"]["containerStatuses"][0]["ready"] == true && !addresses.is_empty() {
                    running.push(TestPod { name, node, guest, addresses });
                } else {
                    waiting.get_or_insert((node, query));
                }
            }
            if let Some((node, query)) = waiting {
                let what = format!("a new pod has not started on {}, although the node renews its lease", node.name);
                return Err(self.explain_pods(what, Some(query)).await);
            }
            if running.is_empty() {
                return Err(Problem::Unchecked(left_out.into_values().next().unwrap_or_default()));
            }
            self.findings.send_modify(|findings| findings.nodes_without_pod = left_out);
            Ok(running)
        };
        self.retry(Layer::Pods, attempt).await.unwrap_or_default()
    }

    pub(super) async fn read_logs(&self, pods: &[TestPod<'_>]) -> Result<(), Problem> {
        let read = pods.iter().map(async |TestPod { name, node, .. }| {
            let namespace = COMPONENTS_NAMESPACE;
            let query = LogQuery { namespace, pod: name, container: LABEL, previous: false, tail_lines: 100 };
            let log = self.cluster.api().pod_log(&query).await;
            // A kubelet that cannot read the log answers with its error in place of it.
            let log = log.map_err(|error| no_logs(node, "its kubelet answers", &error))?.tail(4096);
            let why = || format!("`kubectl logs` lacks the output of a pod on {}: found {log:?}", node.name);
            if log.contains("listening") { Ok(()) } else { Err(Problem::Broken(why())) }
        });
        try_join_all(read).await.map(drop)
    }

    /// Deletes the objects of this check and of any that was interrupted, and waits until they are gone.
    pub(super) async fn remove_pods(&self) {
        let attempt = async || match self.list(&ours(system("v1", "pods"))).await?.first() {
            Some(pod) => {
                Err(Problem::Broken(format!("a deleted pod has not ended on {}", text(&pod["spec"]["nodeName"]))))
            }
            None => Ok(self.delete_events().await?),
        };
        if self.has_objects.get() {
            self.retry(Layer::Cleanup, async || Ok(self.delete_objects(false).await?)).await;
            self.retry(Layer::Cleanup, attempt).await;
        }
    }

    /// Deletes them without waiting for the nodes, which may be unreachable.
    pub(super) async fn abandon_pods(&self) {
        let deleted = async { self.delete_objects(true).await.and(self.delete_events().await) };
        let deleted = tokio::time::timeout(self.cx.limit(3 * ANSWER_MAX), deleted);
        if self.has_objects.get() && !matches!(deleted.await, Ok(Ok(()))) {
            self.cx.sink.warn(format!("failed to delete the objects with the label {LABEL} in {COMPONENTS_NAMESPACE}"));
        }
    }

    async fn delete_objects(&self, at_once: bool) -> Result<(), ClusterError> {
        let api = self.cluster.api();
        // Before Kubernetes 1.23, Services can only be deleted one by one.
        for query in [system("v1", "services"), policies::query()] {
            for object in self.list(&ours(query.clone())).await? {
                api.delete(named(query.clone(), text(&object["metadata"]["name"]))).await?;
            }
        }
        api.delete_all(&ours(system("v1", "pods")), at_once).await
    }

    async fn delete_events(&self) -> Result<(), ClusterError> {
        for name in self.placement().map(|(name, _)| name).chain([self.name.clone()]) {
            let events = ObjectQuery { fields: Some(format!("involvedObject.name={name}")), ..system("v1", "events") };
            self.cluster.api().delete_all(&events, false).await?;
        }
        Ok(())
    }
}

fn ours(query: ObjectQuery) -> ObjectQuery {
    ObjectQuery { selector: Some(LABEL.to_owned()), ..query }
}

/// A pod that tolerates every taint, and meets the Pod Security Standard `restricted`.
fn pod_spec(node: &str, image: &str) -> Value {
    let on_node = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    json!({
        // Unlike `nodeName`, this needs the scheduler.
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [on_node]}}},
        "tolerations": [{"operator": "Exists"}],
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": 1,
        "securityContext": {"runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{
            "name": LABEL,
            "image": image,
            "imagePullPolicy": "IfNotPresent",
            "command": ["sh", "-c", include_str!("test_pod.sh"), "sh", PORT.to_string()],
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        }],
    })
}

/// Why a pod cannot run on a node that may well work: it is full or under pressure, or the image does not suit.
fn why_left_out(pod: &Value) -> Option<String> {
    let status = &pod["status"];
    let (container, image) = (&status["containerStatuses"][0], text(&pod["spec"]["containers"][0]["image"]));
    let is_full =
        |one: &&Value| ["Too many pods", "Insufficient"].iter().any(|why| text(&one["message"]).contains(why));
    if status["phase"] == "Failed" {
        Some(format!("the kubelet has rejected a new pod: {}", reason_and_message(status)))
    } else if let Some(condition) = items(&status["conditions"]).find(is_full) {
        Some(reason_and_message(condition))
    } else if stuck_pod(pod)?.has_failed_to_pull() {
        Some(format!("failed to pull {image}"))
    } else {
        (container["lastState"]["terminated"]["exitCode"] == 127).then(|| format!("{image} lacks httpd"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_node_and_a_missing_image_are_no_defects_but_a_failed_start_is() {
        let is_left_out = |status: Value| why_left_out(&json!({"status": status})).is_some();
        let waiting = |reason: &str| json!({"containerStatuses": [{"state": {"waiting": {"reason": reason}}}]});
        assert!(is_left_out(json!({"phase": "Failed", "reason": "Evicted"})));
        assert!(is_left_out(json!({"conditions": [{"message": "0/2 nodes are available: 1 Too many pods."}]})));
        assert!(is_left_out(waiting("ImagePullBackOff")));
        assert!(!is_left_out(waiting("RunContainerError")) && !is_left_out(waiting("ContainerCreating")));
        assert!(!is_left_out(Value::Null));
    }
}
