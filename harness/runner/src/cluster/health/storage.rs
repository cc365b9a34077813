//! A second pod on every node, with a new volume and a host port.
//!
//! Either can keep a pod from starting, and Pod Security may forbid the port, so the pods of the other layers have neither.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use guest::cluster::{ClusterError, ObjectQuery};
use k3s::error_chain::root_cause;
use serde_json::{Value, json};

use super::objects::{CLAIM, POD, events_of, everywhere, named};
use super::policies::is_refusal;
use super::system_pods::{Components, LOCAL_STORAGE};
use super::test_pods::{TestPod, why_unsuitable};
use super::{Check, Layer, Problem, client_of};
use crate::cluster::pods::{find_stuck, text, time_of};

const STORAGE_CLASS: &str = "local-path";
const MOUNT_PATH: &str = "/volume";
/// What the provisioner says about a node that its configuration excludes.
const SIGNS_OF_EXCLUSION: [&str; 2] = ["no local path available on node", "config doesn't contain node"];

impl<'a> Check<'a> {
    pub(super) async fn volumes_and_host_ports(&self, image: &str, components: &Components) {
        let pods = self.place_pods("extra", self.members.len());
        let has_volumes = self.prepare(Layer::Storage, async || self.create_claims(&pods, components).await).await;
        // The layer that is broken if these pods do not start.
        let layer = if has_volumes.is_some() { Layer::Storage } else { Layer::HostPorts };
        self.prepare(layer, async || self.create_extra_pods(&pods, image, layer).await).await;

        self.until(|findings| findings.may_start(layer)).await;
        let Some(pods) = self.prepare(layer, async || self.running_extra_pods(&pods, layer).await).await else {
            return self.skip(&[Layer::HostPorts], "it needs layer storage");
        };

        let write = async || try_join_all(pods.iter().map(|pod| self.write_to_volume(pod))).await.map(drop);
        self.verify(Layer::Storage, write).await;
        self.verify_each(Layer::HostPorts, &pods, async |pod| self.host_port(pod).await).await;

        // Deleting a volume takes long, so it begins now, and does not wait until the kubelets have ended the pods. If it
        // fails, the end of the check tries again.
        for kind in [POD, CLAIM] {
            let _ = self.cluster.api().delete_all(&kind.of_layer(layer), true).await;
        }
    }

    async fn create_claims(&self, pods: &[TestPod<'_>], components: &Components) -> Result<(), Problem> {
        if !components.has(LOCAL_STORAGE) {
            return Err(Problem::not_applicable("local storage is disabled"));
        }
        self.require_available(LOCAL_STORAGE).await?;
        let class = self.get(&named(everywhere("storage.k8s.io/v1", "storageclasses"), STORAGE_CLASS)).await?;
        if class.is_null() {
            return Err(Problem::Broken(format!("the storage class {STORAGE_CLASS} does not exist")));
        }
        if class["reclaimPolicy"] != "Delete" {
            return Err(Problem::Unchecked(format!("the storage class {STORAGE_CLASS} would keep the volumes")));
        }

        let resources = json!({"requests": {"storage": "1Mi"}});
        let spec = json!({"storageClassName": STORAGE_CLASS, "accessModes": ["ReadWriteOnce"], "resources": resources});
        for pod in pods {
            self.create(Layer::Storage, CLAIM, &pod.name, spec.clone()).await?;
        }
        let claims = self.list(&CLAIM.of_layer(Layer::Storage)).await?;
        self.name_parts.borrow_mut().extend(pods.iter().filter_map(|pod| volume_name(pod.object(&claims))));
        Ok(())
    }

    async fn create_extra_pods(&self, pods: &[TestPod<'_>], image: &str, layer: Layer) -> Result<(), Problem> {
        for pod in pods {
            let mut spec = pod.spec(image);
            if layer == Layer::Storage {
                // With `fsGroup`, the kubelet would repair the volume's permissions.
                spec["volumes"] = json!([{"name": "volume", "persistentVolumeClaim": {"claimName": pod.name}}]);
                spec["containers"][0]["volumeMounts"] = json!([{"name": "volume", "mountPath": MOUNT_PATH}]);
            }
            if self.is_open(Layer::HostPorts) {
                let mut with_port = spec.clone();
                with_port["containers"][0]["ports"][0]["hostPort"] = json!(self.host_port);
                match self.create(layer, POD, &pod.name, with_port).await {
                    Ok(()) => continue,
                    Err(Problem::MaybeIntended(why)) if layer == Layer::HostPorts => {
                        return Err(Problem::Unchecked(why));
                    }
                    Err(Problem::MaybeIntended(why)) => self.note(Layer::HostPorts, Err(Problem::Unchecked(why))),
                    Err(problem) => return Err(problem),
                }
            }
            self.create(layer, POD, &pod.name, spec).await?;
        }
        Ok(())
    }

    /// Returns the pods that run, if each of the others is unable to for a reason that is no defect.
    async fn running_extra_pods(&self, pods: &[TestPod<'a>], layer: Layer) -> Result<Vec<TestPod<'a>>, Problem> {
        let objects = self.list(&POD.of_layer(layer)).await?;
        let mut running = Vec::new();
        let mut left_out = BTreeMap::new();
        for pod in pods {
            let object = pod.object(&objects);
            if let Some(pod) = pod.running(object) {
                running.push(pod);
            } else if let Some(why) = self.why_no_pod_on(pod.node()).or_else(|| why_unsuitable(object)) {
                left_out.insert(pod.node().to_owned(), why);
            } else if layer == Layer::Storage && object["spec"]["nodeName"].is_null() {
                left_out.insert(pod.node().to_owned(), self.excuse_claim(pod).await?);
            } else if layer == Layer::Storage {
                return Err(self.explain_volume_pod(pod).await);
            } else {
                let what = format!("a pod with a host port has not started on {}", pod.node());
                return Err(self.explain_pods(what, Some(POD.named(&pod.name))).await);
            }
        }
        self.unless_all_left_out(layer, running, left_out)
    }

    /// Why the layer `pods` has left a node out, if it has.
    pub(super) fn why_no_pod_on(&self, node: &str) -> Option<String> {
        let findings = self.findings.borrow();
        if let Some(Err(Problem::Unchecked(why))) = findings.result(Layer::Pods) {
            return Some(why.clone());
        }
        let gap = findings.gaps(Layer::Pods).find(|(what, _)| what.rsplit(' ').next() == Some(node));
        gap.map(|(_, why)| why.to_owned())
    }

    /// Why it is no defect that a pod's claim has no volume.
    ///
    /// # Errors
    /// It is one, or the volume may still come.
    async fn excuse_claim(&self, pod: &TestPod<'_>) -> Result<String, Problem> {
        let what = format!("local storage has not provided a volume on {}", pod.node());
        let warning = self.last_warning(&events_of(&pod.name)).await?;
        if let Some(why) = warning.as_deref().filter(|why| is_intended(why)) {
            return Ok(root_cause(why).to_owned());
        }

        let claim = self.get(&CLAIM.named(&pod.name)).await?;
        let helper = POD.named(&format!("helper-pod-create-{}", volume_name(&claim).unwrap_or_default()));
        // If its helper pod fails, the provisioner only reports a timeout.
        let why = match (find_stuck(self.cluster.api(), &helper).await?, warning) {
            (Some(helper), _) if helper.crash.is_some() => self.why_stuck(&helper).await,
            (_, Some(warning)) => root_cause(&warning).to_owned(),
            (Some(helper), None) => self.why_stuck(&helper).await,
            (None, None) if claim["status"]["phase"] == "Bound" => return Err(self.explain_volume_pod(pod).await),
            (None, None) => return Err(Problem::Broken(self.with_error_of_provisioner(what).await)),
        };
        Err(Problem::Broken(format!("{what}: {why}")))
    }

    async fn explain_volume_pod(&self, pod: &TestPod<'_>) -> Problem {
        let what = format!("a pod with a new volume has not started on {}", pod.node());
        self.explain_pods(what, Some(POD.named(&pod.name))).await
    }

    /// Adds the provisioner's last error to `what`. One that lacks permissions cannot report that in an event.
    async fn with_error_of_provisioner(&self, what: String) -> String {
        match self.last_error_of(LOCAL_STORAGE).await {
            Some(error) => format!("{what}; the provisioner's last error was: {error}"),
            None => what,
        }
    }

    /// The message of the newest warning among these events.
    pub(super) async fn last_warning(&self, events: &ObjectQuery) -> Result<Option<String>, ClusterError> {
        let events = self.list(events).await?;
        let newest = events.iter().filter(|event| event["type"] == "Warning").max_by_key(|event| time_of(event));
        Ok(newest.map(|event| text(&event["message"]).to_owned()))
    }

    async fn write_to_volume(&self, pod: &TestPod<'_>) -> Result<(), Problem> {
        self.ask(pod, "write", MOUNT_PATH).await?.succeeded().map_err(|why| {
            Problem::Broken(format!("an unprivileged pod cannot write to a new volume on {}: {why}", pod.node()))
        })
    }

    async fn host_port(&self, pod: &TestPod<'_>) -> Result<(), Problem> {
        let client = client_of(&self.members, pod.host);
        let reached = self.port_of_node(client, pod.host, pod, self.host_port, "the host port of a pod").await;
        if reached.is_err() && !self.has_default_cni(pod.host).await? {
            return Err(Problem::not_applicable("the cluster's CNI provides no host ports"));
        }
        reached
    }
}

/// Whether the provisioner's warning says that a policy or its own configuration forbids a volume.
fn is_intended(warning: &str) -> bool {
    is_refusal(warning) || SIGNS_OF_EXCLUSION.iter().any(|sign| warning.contains(sign))
}

/// The name that a claim's volume gets. It is part of the names of the provisioner's pods, too.
fn volume_name(claim: &Value) -> Option<String> {
    Some(format!("pvc-{}", claim["metadata"]["uid"].as_str()?))
}
