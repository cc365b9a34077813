//! Explains why an object's pods are not running. The object's status at best counts them; the reason is in the pods'
//! status and in the API's events.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use cluster::{ClusterApi, ClusterError, ObjectKey, ObjectQuery, ResourceKind};
use serde_json::Value;
use tokio::sync::watch;

type Objects = BTreeMap<ObjectKey, Value>;

/// Returns a query for an object's pods; `None` if it creates no pods.
pub(super) fn pods_of(query: &ObjectQuery, object: &Value) -> Option<ObjectQuery> {
    if query.kind.kind == "Pod" {
        return Some(query.clone());
    }
    // Objects without a pod template may use labels to select something else.
    object["spec"]["template"].as_object()?;
    let labels = object["spec"]["selector"]["matchLabels"].as_object().filter(|labels| !labels.is_empty())?;
    let terms = labels.iter().filter_map(|(name, value)| Some(format!("{name}={}", value.as_str()?)));
    let selector = Some(terms.collect::<Vec<_>>().join(","));
    let (kind, namespace) = (ResourceKind::core("Pod", "pods", true), query.namespace.clone());
    Some(ObjectQuery { kind, namespace, name: None, fields: None, selector })
}

/// A pod that is not running.
#[derive(Debug, Clone, PartialEq)]
struct StuckPod {
    namespace: String,
    name: String,
    uid: String,
    /// The node that it is scheduled on; empty if there is none yet.
    node: String,
    reason: String,
}

/// Watches the pods that `which` selects. Calls `on_change` with the reason why the first stuck pod is not running, or
/// with `None`. Runs until dropped.
pub(super) async fn follow(
    api: &ClusterApi,
    which: watch::Receiver<Option<ObjectQuery>>,
    on_change: impl Fn(Option<String>) + Sync,
) -> Infallible {
    let (stuck_sender, stuck) = watch::channel(None);
    let watch_pods = with_latest(which, async |pods: Option<ObjectQuery>| {
        let Some(pods) = pods else {
            stuck_sender.send_replace(None);
            return;
        };
        let mut on_update = |pods: &Objects| {
            let now = stuck_pod_or_previous(pods, stuck_sender.borrow().as_ref());
            if *stuck_sender.borrow() != now {
                stuck_sender.send_replace(now);
            }
            false
        };
        watch_on(api, &pods, &mut on_update).await;
    });
    let watch_warnings = with_latest(stuck, async |pod: Option<StuckPod>| {
        on_change(pod.as_ref().map(|pod| pod.summary_text(None)));
        let Some(pod) = pod else { return };
        let mut on_update = |events: &Objects| {
            on_change(Some(pod.summary_text(newest(events, &pod.uid))));
            false
        };
        watch_on(api, &pod.warnings(), &mut on_update).await;
    });
    tokio::select! {
        never = watch_pods => never,
        never = watch_warnings => never,
    }
}

/// Calls `work` with the current value, and again on every change. Work on the previous value is cancelled.
async fn with_latest<T: Clone>(mut values: watch::Receiver<Option<T>>, work: impl AsyncFn(Option<T>)) -> Infallible {
    loop {
        let now = values.borrow_and_update().clone();
        let worked = async {
            work(now).await;
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            never = worked => return never,
            Ok(()) = values.changed() => {}
        }
    }
}

/// Watches objects. API errors are ignored here: the wait for the step's own object reports them.
async fn watch_on(api: &ClusterApi, query: &ObjectQuery, on_update: &mut (dyn FnMut(&Objects) -> bool + Send)) {
    api.wait_objects(query, Duration::ZERO, on_update, &mut |_: &ClusterError| ()).await;
}

impl StuckPod {
    fn summary_text(&self, warning: Option<String>) -> String {
        let Self { name, node, reason, .. } = self;
        let place = if node.is_empty() { String::new() } else { format!(" on {node}") };
        let warning = warning.filter(|warning| !reason.contains(warning.as_str()));
        let warning = warning.map_or_else(String::new, |warning| format!("; {warning}"));
        format!("pod {name}{place}: {reason}{warning}")
    }

    /// Selects the API's warnings about this pod, and about earlier ones with its name.
    fn warnings(&self) -> ObjectQuery {
        let fields = format!("type=Warning,involvedObject.kind=Pod,involvedObject.name={}", self.name);
        let (kind, namespace) = (ResourceKind::core("Event", "events", true), self.namespace.clone());
        ObjectQuery { kind, namespace, name: None, fields: Some(fields), selector: None }
    }
}

/// Returns the first stuck pod. If all pods are being deleted or gone, returns the previous one: a Job deletes its pods
/// before it reports its failure.
fn stuck_pod_or_previous(pods: &Objects, before: Option<&StuckPod>) -> Option<StuckPod> {
    let all_terminating = pods.values().all(|pod| pod["metadata"]["deletionTimestamp"].is_string());
    first_stuck_pod(pods).or_else(|| before.filter(|_| all_terminating).cloned())
}

/// Returns the first stuck pod. Failed pods only count if there are no others; otherwise they have been replaced.
fn first_stuck_pod(pods: &Objects) -> Option<StuckPod> {
    let (failed, others): (Vec<_>, Vec<_>) = pods.values().partition(|pod| pod["status"]["phase"] == "Failed");
    let present = if others.is_empty() { failed } else { others };
    present.into_iter().find_map(|pod| {
        let metadata = |field: &str| text(&pod["metadata"][field]).to_owned();
        let (namespace, name, uid) = (metadata("namespace"), metadata("name"), metadata("uid"));
        Some(StuckPod { namespace, name, uid, node: text(&pod["spec"]["nodeName"]).to_owned(), reason: reason(pod)? })
    })
}

/// Explains why a pod is not running or not ready. `None` if it is ready, completed or being deleted.
fn reason(pod: &Value) -> Option<String> {
    let status = &pod["status"];
    if pod["metadata"]["deletionTimestamp"].is_string() || status["phase"] == "Succeeded" {
        return None;
    }
    let condition = |kind: &str| status["conditions"].as_array()?.iter().find(|one| one["type"] == kind);
    if condition("Ready").is_some_and(|ready| ready["status"] == "True") {
        return None;
    }
    let containers =
        ["initContainerStatuses", "containerStatuses"].into_iter().filter_map(|kind| status[kind].as_array());
    // While an init container runs, the others wait for it.
    let stuck =
        containers.flatten().find_map(|one| container_reason(one).filter(|why| !why.ends_with("PodInitializing")));
    let unmet = |kind: &str| {
        condition(kind).filter(|one| one["status"] == "False").map(reason_and_message).filter(|why| !why.is_empty())
    };
    let evicted = || status["reason"].is_string().then(|| reason_and_message(status));
    let unmet = || ["PodScheduled", "Initialized", "Ready"].into_iter().find_map(unmet);
    let unknown = || if status["conditions"].is_array() { "it is not ready" } else { "it has no status yet" };
    stuck.or_else(evicted).or_else(unmet).or_else(|| Some(unknown().to_owned()))
}

/// Explains why a container is not running.
fn container_reason(status: &Value) -> Option<String> {
    let (name, state) = (text(&status["name"]), &status["state"]);
    let exit = |ended: &Value| ended["exitCode"].as_i64().filter(|code| *code != 0);
    if state["waiting"].is_object() {
        let last = &status["lastState"]["terminated"];
        let before = exit(last).map_or_else(String::new, |code| match reason_and_message(last) {
            cause if cause.is_empty() => format!(" (it exited {code} before)"),
            cause => format!(" (it exited {code} before: {cause})"),
        });
        return Some(format!("container {name} waits{before}: {}", reason_and_message(&state["waiting"])));
    }
    exit(&state["terminated"])
        .map(|code| format!("container {name} exited {code}: {}", reason_and_message(&state["terminated"])))
}

/// The newest of these warnings about the pod with this uid.
fn newest(warnings: &Objects, uid: &str) -> Option<String> {
    let about =
        warnings.values().filter(|event| event["involvedObject"]["uid"].as_str().is_none_or(|about| about == uid));
    // The API's timestamps sort as text. A repeated event has `lastTimestamp`; others only have `eventTime`.
    about.max_by_key(|event| text(&event["lastTimestamp"]).max(text(&event["eventTime"]))).map(reason_and_message)
}

/// Formats `REASON: MESSAGE`, omitting missing parts.
pub(super) fn reason_and_message(value: &Value) -> String {
    let parts = [text(&value["reason"]), text(&value["message"]).trim()];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": ")
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn objects(all: &[Value]) -> Objects {
        let key = |object: &Value| (String::new(), text(&object["metadata"]["name"]).to_owned());
        all.iter().map(|object| (key(object), object.clone())).collect()
    }

    fn pod(status: &Value) -> Value {
        json!({"metadata": {"name": "web-1", "uid": "1"}, "spec": {"nodeName": "agent-1"}, "status": status})
    }

    fn reason_of_pod(pod: &Value, warnings: &Objects) -> Option<String> {
        let pod = first_stuck_pod(&objects(std::slice::from_ref(pod)))?;
        Some(pod.summary_text(newest(warnings, &pod.uid)))
    }

    fn reason(status: &Value) -> Option<String> {
        reason_of_pod(&pod(status), &Objects::new())
    }

    #[test]
    fn the_reason_of_a_pod_is_that_of_its_container() {
        let waiting = json!({"phase": "Pending", "containerStatuses": [{"name": "web", "state":
            {"waiting": {"reason": "ErrImageNeverPull", "message": "Container image \"web:1\" is not present"}}}]});
        let expected =
            "pod web-1 on agent-1: container web waits: ErrImageNeverPull: Container image \"web:1\" is not present";
        assert_eq!(reason(&waiting).unwrap(), expected);
        let crashing = json!({"phase": "Running", "containerStatuses": [{"name": "web",
            "state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": {"exitCode": 3}}}]});
        assert_eq!(
            reason(&crashing).unwrap(),
            "pod web-1 on agent-1: container web waits (it exited 3 before): CrashLoopBackOff"
        );
        let mut killed = crashing;
        killed["containerStatuses"][0]["lastState"]["terminated"] =
            json!({"exitCode": 137, "reason": "OOMKilled", "message": "no room\n"});
        assert_eq!(
            reason(&killed).unwrap(),
            "pod web-1 on agent-1: container web waits (it exited 137 before: OOMKilled: no room): CrashLoopBackOff"
        );
        let init = json!({"initContainerStatuses": [{"name": "init", "state": {"terminated": {"exitCode": 1, "reason": "Error"}}}],
            "containerStatuses": [{"name": "web", "state": {"waiting": {"reason": "PodInitializing"}}}]});
        assert_eq!(reason(&init).unwrap(), "pod web-1 on agent-1: container init exited 1: Error");
    }

    #[test]
    fn running_and_completed_pods_are_not_stuck() {
        assert_eq!(reason(&json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]})), None);
        assert_eq!(reason(&json!({"phase": "Succeeded"})), None);
        let mut ending = pod(&json!({"phase": "Running"}));
        ending["metadata"]["deletionTimestamp"] = "2026-12-01T00:00:00Z".into();
        assert_eq!(reason_of_pod(&ending, &Objects::new()), None);
        let stuck = first_stuck_pod(&objects(&[pod(&json!({"phase": "Pending"}))]));
        assert_eq!(stuck_pod_or_previous(&objects(&[ending]), stuck.as_ref()), stuck);
        let running = pod(&json!({"conditions": [{"type": "Ready", "status": "True"}]}));
        assert_eq!(stuck_pod_or_previous(&objects(&[running]), stuck.as_ref()), None);
        // This is how the API marks pods whose node is unreachable.
        let away = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "False"}]});
        assert_eq!(reason(&away).unwrap(), "pod web-1 on agent-1: it is not ready");
        let unready = json!({"phase": "Running", "containerStatuses": [{"name": "web", "state": {"running": {}}}],
            "conditions": [{"type": "Ready", "status": "False", "reason": "ContainersNotReady"}]});
        assert_eq!(reason(&unready).unwrap(), "pod web-1 on agent-1: ContainersNotReady");
    }

    #[test]
    fn a_failed_pod_does_not_hide_its_replacement() {
        let named = |name: &str, status: Value| json!({"metadata": {"name": name}, "status": status});
        let failed = named("a", json!({"phase": "Failed", "reason": "Evicted", "message": "no memory"}));
        let initializing = json!({"phase": "Pending", "containerStatuses": [
            {"name": "web", "state": {"waiting": {"reason": "PodInitializing"}}}],
            "conditions": [{"type": "Ready", "status": "False", "reason": "ContainersNotReady"},
                {"type": "Initialized", "status": "False", "reason": "ContainersNotInitialized", "message": "[init]"}]});
        let of = |pods: &[Value]| first_stuck_pod(&objects(pods)).unwrap().summary_text(None);
        assert_eq!(of(&[failed.clone(), named("b", initializing)]), "pod b: ContainersNotInitialized: [init]");
        assert_eq!(of(&[failed]), "pod a: Evicted: no memory");
    }

    #[test]
    fn an_unscheduled_pod_is_reported_without_a_node() {
        let status = json!({"phase": "Pending", "conditions": [
            {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/2 nodes are available"}]});
        let pod = json!({"metadata": {"name": "web-1"}, "status": status});
        let expected = "pod web-1: Unschedulable: 0/2 nodes are available";
        assert_eq!(reason_of_pod(&pod, &Objects::new()).unwrap(), expected);
    }

    #[test]
    fn the_newest_warning_explains_a_pending_container() {
        let event = |name: &str, uid: &str, at: &str, message: &str| {
            json!({"metadata": {"name": name}, "involvedObject": {"name": "web-1", "uid": uid}, "lastTimestamp": at,
                "reason": "FailedCreatePodSandBox", "message": message})
        };
        let warnings = objects(&[
            event("a", "1", "2026-12-01T00:00:09Z", "no network"),
            event("b", "1", "2026-12-01T00:00:01Z", "old"),
            event("c", "0", "2026-12-01T00:00:10Z", "an earlier pod with this name"),
        ]);
        let creating = pod(
            &json!({"containerStatuses": [{"name": "web", "state": {"waiting": {"reason": "ContainerCreating"}}}]}),
        );
        let expected =
            "pod web-1 on agent-1: container web waits: ContainerCreating; FailedCreatePodSandBox: no network";
        assert_eq!(reason_of_pod(&creating, &warnings).unwrap(), expected);
    }

    #[test]
    fn the_pods_of_an_object_are_found_by_its_selector() {
        let kind = |kind: &str, plural: &str| ObjectQuery {
            kind: ResourceKind::core(kind, plural, true),
            namespace: "shop".to_owned(),
            name: Some("web".to_owned()),
            fields: None,
            selector: None,
        };
        let selector = json!({"matchLabels": {"app": "web", "tier": "front"}});
        let deployment = json!({"spec": {"selector": selector, "template": {}}});
        let pods = pods_of(&kind("Deployment", "deployments"), &deployment).unwrap();
        assert_eq!((pods.kind.plural.as_str(), pods.namespace.as_str()), ("pods", "shop"));
        assert_eq!((pods.name, pods.selector.as_deref()), (None, Some("app=web,tier=front")));
        assert_eq!(pods_of(&kind("Pod", "pods"), &json!({})).unwrap().name.as_deref(), Some("web"));
        // A claim's selector matches volumes.
        let claim = json!({"spec": {"selector": selector}});
        assert_eq!(pods_of(&kind("PersistentVolumeClaim", "persistentvolumeclaims"), &claim), None);
    }
}
