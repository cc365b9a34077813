//! A pod that is started as an app's would be.
//!
//! The other pods of the check are in k3s's namespace, which webhooks usually exempt. They also choose their nodes,
//! tolerate every taint, and mount no token. This pod has none of these advantages.

use serde_json::Value;

use super::objects::{APP_NAMESPACE, APP_POD, everywhere};
use super::policies::is_refusal;
use super::system_pods::has_own_taint;
use super::test_pods::{ordinary_spec, why_unsuitable};
use super::{Check, Layer, Problem};
use crate::cluster::pods::{items, reason_and_message, stuck_pod, text};

impl Check<'_> {
    /// Starts the pod, and deletes it again.
    pub(super) async fn app_pod(&self, image: &str) {
        let name = format!("{}-app", self.name);
        if self.prepare(Layer::AppPod, async || self.create_app_pod(&name, image).await).await.is_none() {
            return;
        }
        self.until(|findings| findings.may_start(Layer::AppPod)).await;
        if self.prepare(Layer::AppPod, async || self.require_ready(&name, image).await).await.is_none() {
            return;
        }
        self.verify(Layer::AppPod, async || self.delete_app_pod(&name).await).await;
    }

    async fn create_app_pod(&self, name: &str, image: &str) -> Result<(), Problem> {
        match self.create(Layer::AppPod, APP_POD, name, ordinary_spec(image, "app")).await {
            // Many clusters have such a policy, and waiting would prolong each of their checks.
            Err(Problem::MaybeIntended(why)) if is_refusal(&why) => Err(Problem::Unchecked(why)),
            Err(Problem::Broken(why)) => Err(Problem::Broken(format!("{}: {why}", not_started()))),
            other => other,
        }
    }

    async fn require_ready(&self, name: &str, image: &str) -> Result<(), Problem> {
        let query = APP_POD.named(name);
        let pod = self.get(&query).await?;
        if pod.is_null() {
            self.create_app_pod(name, image).await?;
            return Err(Problem::Broken(not_started()));
        }
        if is_ready(&pod) {
            return Ok(());
        }

        let nodes = match why_unscheduled(&pod) {
            Some(_) => self.list(&everywhere("v1", "nodes")).await?,
            None => Vec::new(),
        };
        let node = self.member(text(&pod["spec"]["nodeName"]));
        let left_out = node.and_then(|member| self.why_no_pod_on(&member.node.name));
        if let Some(why) = left_out.or_else(|| excuse(&pod, &nodes)) {
            return Err(Problem::Unchecked(why));
        }
        Err(match self.explain_pods(not_started(), Some(query)).await {
            // A webhook may have added a container, whose image k3s's tarball cannot have.
            Problem::Hopeless(failure) => Problem::Unchecked(failure.one_line()),
            problem => problem,
        })
    }

    /// Does not wait for the kubelet, which the layer `pod-deletion` tests.
    async fn delete_app_pod(&self, name: &str) -> Result<(), Problem> {
        let deleted = self.cluster.api().delete_all(&APP_POD.of_layer(Layer::AppPod), true).await;
        deleted.map_err(|error| Problem::of_write(&format!("failed to delete pod {APP_NAMESPACE}/{name}"), &error))
    }
}

fn not_started() -> String {
    format!("a new pod in the namespace {APP_NAMESPACE} has not started")
}

/// A pod that has ended or is being deleted is not stuck either.
fn is_ready(pod: &Value) -> bool {
    pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null() && stuck_pod(pod).is_none()
}

/// The condition in which the scheduler says why a pod has no node.
fn why_unscheduled(pod: &Value) -> Option<&Value> {
    items(&pod["status"]["conditions"]).find(|one| one["type"] == "PodScheduled" && one["status"] == "False")
}

/// Why it is no defect that the pod does not run: the user keeps it from the nodes, or they are full.
fn excuse(pod: &Value, nodes: &[Value]) -> Option<String> {
    let Some(condition) = why_unscheduled(pod) else { return why_unsuitable(pod) };
    if is_refusal(text(&condition["message"])) {
        return Some(reason_and_message(condition));
    }
    let is_closed = |node: &Value| node["spec"]["unschedulable"] == true || has_own_taint(node);
    if condition["reason"] == "Unschedulable" && nodes.iter().all(is_closed) {
        return Some("all nodes are tainted or cordoned".to_owned());
    }
    why_unsuitable(pod)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn unscheduled(reason: &str, message: &str) -> Value {
        let condition = json!({"type": "PodScheduled", "status": "False", "reason": reason, "message": message});
        json!({"status": {"phase": "Pending", "conditions": [condition]}})
    }

    #[test]
    fn a_policy_that_refuses_the_pod_is_no_defect_but_a_webhook_that_does_not_answer_is() {
        let is_excused = |message| excuse(&unscheduled("SchedulerError", message), &[json!({})]).is_some();
        assert!(is_excused(r#"running Bind plugin: admission webhook "a.example.com" denied the request: no"#));
        assert!(!is_excused(r#"running Bind plugin: failed calling webhook "a.example.com": connection refused"#));
    }

    #[test]
    fn only_the_user_may_close_all_nodes() {
        let pod = unscheduled("Unschedulable", "0/2 nodes are available: 2 node(s) had untolerated taint(s)");
        let tainted = |key: &str| json!({"spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}});
        let cordoned = json!({"spec": {"unschedulable": true}});
        assert!(excuse(&pod, &[tainted("CriticalAddonsOnly"), cordoned.clone()]).is_some());
        assert_eq!(excuse(&pod, &[tainted("node.cloudprovider.kubernetes.io/uninitialized"), cordoned]), None);
    }

    #[test]
    fn a_pod_is_ready_only_while_it_runs() {
        let pod = |phase: &str, ready: &str| json!({"status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]}});
        assert!(is_ready(&pod("Running", "True")));
        assert!(!is_ready(&pod("Running", "False")));
        assert!(!is_ready(&pod("Succeeded", "False")));
    }

    #[test]
    fn the_pod_leaves_its_node_and_its_token_to_the_cluster() {
        let spec = ordinary_spec("busybox", "app");
        for field in ["nodeName", "affinity", "tolerations", "serviceAccountName", "automountServiceAccountToken"] {
            assert!(spec[field].is_null(), "{field}");
        }
        assert_eq!(APP_POD.all().namespace, "default");
    }
}
