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
    Some(pod.with_warning(warnings).summary_text())
}

fn reason(status: &Value) -> Option<String> {
    reason_of_pod(&pod(status), &Objects::new())
}

#[test]
fn the_reason_of_a_pod_is_that_of_its_container() {
    let waiting = json!({"phase": "Pending", "containerStatuses": [{"name": "web", "state":
        {"waiting": {"reason": "ErrImageNeverPull", "message": "Container image \"web:1\" is not present"}}}]});
    let expected =
        "pod web-1 on agent-1: container web is waiting: ErrImageNeverPull: Container image \"web:1\" is not present";
    assert_eq!(reason(&waiting).unwrap(), expected);
    let crashing = json!({"phase": "Running", "containerStatuses": [{"name": "web",
        "state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": {"exitCode": 3}}}]});
    assert_eq!(reason(&crashing).unwrap(), "pod web-1 on agent-1: container web is in CrashLoopBackOff: it exited 3");
    let mut killed = crashing;
    killed["containerStatuses"][0]["lastState"]["terminated"] =
        json!({"exitCode": 137, "reason": "OOMKilled", "message": "no room\n"});
    assert_eq!(
        reason(&killed).unwrap(),
        "pod web-1 on agent-1: container web is in CrashLoopBackOff: it exited 137 (OOMKilled: no room)"
    );
    let init = json!({"initContainerStatuses": [{"name": "init", "state": {"terminated": {"exitCode": 1, "reason": "Error"}}}],
        "containerStatuses": [{"name": "web", "state": {"waiting": {"reason": "PodInitializing"}}}]});
    assert_eq!(reason(&init).unwrap(), "pod web-1 on agent-1: container init exited 1");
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
    assert_eq!(reason(&away).unwrap(), "pod web-1 on agent-1: not ready");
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
    let of = |pods: &[Value]| first_stuck_pod(&objects(pods)).unwrap().summary_text();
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
    let creating =
        pod(&json!({"containerStatuses": [{"name": "web", "state": {"waiting": {"reason": "ContainerCreating"}}}]}));
    let expected =
        "pod web-1 on agent-1: container web is waiting: ContainerCreating; FailedCreatePodSandBox: no network";
    assert_eq!(reason_of_pod(&creating, &warnings).unwrap(), expected);
}

#[test]
fn a_warning_is_dropped_once_the_pod_has_got_further() {
    let event = |second: u8, kind: &str, reason: &str, container: &str| {
        let path = if container.is_empty() { String::new() } else { format!("spec.containers{{{container}}}") };
        json!({"metadata": {"name": reason}, "involvedObject": {"fieldPath": path}, "type": kind, "reason": reason,
            "lastTimestamp": format!("2026-12-01T00:00:0{second}Z")})
    };
    let shown = |status: &Value, events: &[&Value]| {
        let events: Vec<Value> = events.iter().copied().cloned().collect();
        let text = reason_of_pod(&pod(status), &objects(&events)).unwrap();
        text.split_once("; ").map_or_else(String::new, |(_, event)| event.to_owned())
    };
    let in_state = |state: Value| json!({"containerStatuses": [{"name": "web", "state": state}]});
    let creating = in_state(json!({"waiting": {"reason": "ContainerCreating"}}));
    let running = in_state(json!({"running": {}}));
    let mut with_sandbox = creating.clone();
    with_sandbox["conditions"] = json!([{"type": "PodReadyToStartContainers", "status": "True"}]);

    let mount = event(2, "Warning", "FailedMount", "");
    assert_eq!(shown(&creating, &[&mount, &event(3, "Normal", "Scheduled", "")]), "FailedMount");
    assert_eq!(shown(&running, &[&mount]), "");
    assert_eq!(shown(&with_sandbox, &[&mount]), "");
    let (sandbox, pulling) = (event(2, "Warning", "FailedCreatePodSandBox", ""), event(3, "Normal", "Pulling", "web"));
    assert_eq!(shown(&creating, &[&mount, &sandbox]), "FailedCreatePodSandBox");
    assert_eq!(shown(&creating, &[&mount, &sandbox, &pulling]), "Pulling");
    assert_eq!(shown(&creating, &[&pulling]), "");
    // The node has rebooted, and the pod starts from the beginning.
    assert_eq!(shown(&creating, &[&mount, &event(1, "Normal", "Started", "web")]), "FailedMount");

    let failed = event(2, "Warning", "Failed", "web");
    assert_eq!(shown(&running, &[&failed, &pulling, &event(4, "Normal", "Started", "proxy")]), "Failed");
    let started = event(4, "Normal", "Started", "web");
    assert_eq!(shown(&running, &[&failed, &started]), "");
    assert_eq!(shown(&running, &[&event(4, "Warning", "Unhealthy", "web"), &started]), "Unhealthy");
}

#[test]
fn a_waiting_container_has_the_image_of_the_spec() {
    let mut pod = pod(&json!({"containerStatuses": [
        {"name": "web", "image": "docker.io/library/web:1", "state": {"waiting": {"reason": "ErrImagePull"}}}]}));
    pod["spec"]["containers"] = json!([{"name": "proxy", "image": "proxy:1"}, {"name": "web", "image": "web:2"}]);
    let expected = Waiting { image: "web:2".to_owned(), has_failed: true, always_pulls: false };
    assert_eq!(stuck_pod(&pod).unwrap().waiting, Some(expected));
}

#[test]
fn a_crash_is_found_at_every_point_of_its_loop() {
    let is_previous = |state: Value, policy: &str| {
        let last = json!({"terminated": {"exitCode": 0}});
        let mut pod = pod(&json!({"containerStatuses": [{"ready": false, "state": state, "lastState": last}]}));
        pod["spec"]["restartPolicy"] = policy.into();
        stuck_pod(&pod).unwrap().crash.map(|crash| crash.is_previous)
    };
    assert_eq!(is_previous(json!({"waiting": {"reason": "CrashLoopBackOff"}}), "Always"), Some(true));
    assert_eq!(is_previous(json!({"running": {}}), "Always"), Some(true));
    assert_eq!(is_previous(json!({"terminated": {"exitCode": 0}}), "Always"), Some(false));
    assert_eq!(is_previous(json!({"terminated": {"exitCode": 0}}), "OnFailure"), None);
    assert_eq!(is_previous(json!({"waiting": {"reason": "ErrImagePull"}}), "Always"), None);
}

#[test]
fn a_crash_is_only_explained_by_warnings_about_that_run() {
    let ended = json!({"terminated": {"exitCode": 137, "startedAt": "2026-12-01T00:00:05Z"}});
    let crashed = stuck_pod(&pod(&json!({"containerStatuses": [{"name": "web", "state": ended}]}))).unwrap();
    for (path, second, reason, message, explains) in [
        ("spec.containers{web}", 9, "Unhealthy", "Liveness probe failed", true),
        ("spec.containers{web}", 9, "Unhealthy", "Readiness probe failed", false),
        ("spec.containers{web}", 9, "BackOff", "Back-off restarting failed container", false),
        ("spec.containers{web}", 1, "Failed", "Failed to pull image", false),
        ("spec.containers{proxy}", 9, "Unhealthy", "Liveness probe failed", false),
        ("", 9, "MissingClusterDNS", "kubelet does not have ClusterDNS IP configured", false),
    ] {
        let event = json!({"involvedObject": {"fieldPath": path}, "reason": reason, "message": message,
            "lastTimestamp": format!("2026-12-01T00:00:0{second}Z")});
        assert_eq!(crashed.is_explained_by(&event), explains, "{event}");
    }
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
