use serde_json::json;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// A ready pod of the Deployment `app`, whose container has the pod's name as its id.
fn pod(name: &str, node: &str) -> Value {
    let container =
        json!({"name": "main", "containerID": format!("containerd://{name}"), "ready": true, "state": {"running": {}}});
    json!({
        "metadata": {"name": name, "uid": name, "labels": {"pod-template-hash": "5d"}, "ownerReferences": [{"name": "app-5d", "uid": "r"}]},
        "spec": {"nodeName": node, "restartPolicy": "Always", "containers": [{"name": "main"}]},
        "status": {"conditions": [{"type": "Ready", "status": "True"}], "containerStatuses": [container]},
    })
}

fn probed(period_s: u64) -> Value {
    let mut pod = pod("web", "a");
    pod["spec"]["containers"][0]["readinessProbe"] = json!({"periodSeconds": period_s});
    pod
}

fn running(ages: &[(&str, Duration)], kubelet: Option<Kubelet>) -> NodeView {
    let ages: BTreeMap<_, _> = ages.iter().map(|(id, age)| ((*id).to_owned(), *age)).collect();
    Ok(Running { containers: Containers { ages, pods: ["web".to_owned()].into() }, kubelet })
}

/// Node `a` as given, `off` that is switched off, and `paused`.
fn observed(a: NodeView) -> Observed {
    let off = Err(NoAnswer::Down("it is off".to_owned()));
    let paused = Err(NoAnswer::Unknown("it is paused".to_owned()));
    let nodes = [("a", a), ("off", off), ("paused", paused)].map(|(name, view)| (name.to_owned(), view));
    Observed { nodes: nodes.into(), slowdown: 2.0 }
}

fn judge(pod: &Value, node: NodeView) -> Freshness {
    observed(node).pod(pod, Duration::ZERO)
}

fn stale(why: &str) -> Freshness {
    Freshness::Stale(why.to_owned())
}

#[test]
fn a_pod_counts_only_with_the_containers_that_its_status_names() {
    let web = pod("web", "a");
    assert_eq!(judge(&web, running(&[("web", MINUTE)], None)), Freshness::Fresh);
    let gone = stale("pod web on a: container main is no longer running");
    assert_eq!(judge(&web, running(&[("its-successor", MINUTE)], None)), gone);

    let mut with_sidecar = web.clone();
    with_sidecar["status"]["initContainerStatuses"] =
        json!([{"name": "proxy", "containerID": "docker://proxy", "state": {"running": {}}}]);
    let gone = stale("pod web on a: container proxy is no longer running");
    assert_eq!(judge(&with_sidecar, running(&[("web", MINUTE)], None)), gone);
}

#[test]
fn a_container_without_a_probe_must_outlive_its_start() {
    let for_ms = |pod: &Value, ms| judge(pod, running(&[("web", Duration::from_millis(ms))], None));
    let mut web = pod("web", "a");
    assert_eq!(for_ms(&web, 1990), stale("pod web on a: container main has only just started"));
    assert_eq!(for_ms(&web, 2000), Freshness::Fresh);
    assert_eq!(for_ms(&probed(10), 10), Freshness::Fresh);
    web["spec"]["restartPolicy"] = json!("Never");
    assert_eq!(for_ms(&web, 10), Freshness::Fresh);
}

#[test]
fn a_container_that_has_outlived_k3s_must_pass_its_probe_again() {
    let after_restart = |period_s, age, has_passed: Option<bool>| {
        let probes = has_passed.map(|has_passed| (("web".to_owned(), "main".to_owned()), has_passed));
        let kubelet = Kubelet { up_for: Some(MINUTE), probes: Ok(probes.into_iter().collect()) };
        judge(&probed(period_s), running(&[("web", age)], Some(kubelet)))
    };
    let why = "pod web on a: container main has not passed its readiness probe since k3s started";
    assert_eq!(after_restart(10, 2 * MINUTE, Some(true)), Freshness::Fresh);
    assert_eq!(after_restart(10, 2 * MINUTE, Some(false)), stale(why));
    assert_eq!(after_restart(10, 2 * MINUTE, None), stale(why));
    assert_eq!(after_restart(10, MINUTE / 2, None), Freshness::Fresh, "this kubelet has started it");
    assert_eq!(after_restart(300, 2 * MINUTE, None), Freshness::Unknown(why.to_owned()));
    assert_eq!(after_restart(300, 2 * MINUTE, Some(false)), stale(why));
}

#[test]
fn a_static_pod_has_another_uid_on_its_node() {
    let mut mirror = probed(10);
    mirror["metadata"]["uid"] = json!("of-the-mirror");
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "web"});
    let after_restart = |has_passed| {
        let probes = Ok([(("web".to_owned(), "main".to_owned()), has_passed)].into());
        judge(&mirror, running(&[("web", 2 * MINUTE)], Some(Kubelet { up_for: Some(MINUTE), probes })))
    };
    assert_eq!(after_restart(true), Freshness::Fresh);
    assert!(matches!(after_restart(false), Freshness::Stale(_)));

    mirror["spec"]["runtimeClassName"] = json!("gvisor");
    assert!(matches!(judge(&mirror, running(&[], None)), Freshness::Unknown(_)));
}

#[test]
fn a_kubelet_that_does_not_answer_is_awaited_only_after_its_start() {
    let judge = |up_for| {
        let kubelet = Kubelet { up_for, probes: Err("refused".to_owned()) };
        judge(&probed(10), running(&[("web", 2 * MINUTE)], Some(kubelet)))
    };
    let why = "pod web on a: failed to ask the kubelet for its probes: refused";
    assert_eq!(judge(None), stale("pod web on a: k3s is not running"));
    assert_eq!(judge(Some(MINUTE / 2)), stale(why));
    assert_eq!(judge(Some(MINUTE)), Freshness::Unknown(why.to_owned()));
}

#[test]
fn what_cannot_be_seen_is_said() {
    let judge = |pod: &Value| judge(pod, running(&[], None));
    assert_eq!(judge(&pod("web", "off")), stale("pod web on off: it is off"));
    assert_eq!(judge(&pod("web", "paused")), Freshness::Unknown("pod web on paused: it is paused".to_owned()));

    let sandboxed = |name| {
        let mut pod = pod(name, "a");
        pod["spec"]["runtimeClassName"] = json!("gvisor");
        judge(&pod)
    };
    assert!(matches!(sandboxed("web"), Freshness::Unknown(_)));
    assert!(matches!(sandboxed("without-a-process"), Freshness::Stale(_)));

    let mut completed = pod("web", "off");
    completed["status"]["containerStatuses"][0]["state"] = json!({"terminated": {}});
    assert_eq!(judge(&completed), Freshness::Fresh);
}

fn deployment(replicas: u64, rolling_update: &Value) -> Value {
    let spec = json!({"replicas": replicas, "strategy": {"rollingUpdate": rolling_update}});
    json!({"metadata": {"name": "app", "uid": "d"}, "spec": spec, "status": {"readyReplicas": replicas}})
}

#[test]
fn a_deployment_is_available_with_its_minimum_of_pods() {
    let observed = observed(running(&[("1", MINUTE), ("2", MINUTE), ("3", MINUTE)], None));
    let pods = [pod("0", "off"), pod("1", "a"), pod("2", "a"), pod("3", "a")];
    let one_lost = stale("3 of 4 required pods are ready; pod 0 on off: it is off");
    for (rolling_update, expected) in [
        (json!({"maxUnavailable": "25%", "maxSurge": "25%"}), &Freshness::Fresh),
        (json!({"maxUnavailable": 1, "maxSurge": 1}), &Freshness::Fresh),
        (json!({"maxUnavailable": "24%", "maxSurge": 0}), &Freshness::Fresh),
        (json!({"maxUnavailable": "24%", "maxSurge": "1%"}), &one_lost),
        (Value::Null, &one_lost),
    ] {
        let app = deployment(4, &rolling_update);
        assert_eq!(&observed.workload(&app, &pods, Claim::Available), expected, "{rolling_update}");
        assert_eq!(observed.workload(&app, &pods, Claim::Running), one_lost);
    }

    let mut app = deployment(1, &json!({"maxUnavailable": "100%"}));
    assert_eq!(observed.workload(&app, &[], Claim::Available), stale("0 of 1 required pods are ready"));
    app["spec"]["minReadySeconds"] = json!(61);
    assert!(matches!(observed.workload(&app, &pods, Claim::Available), Freshness::Stale(_)));
    assert_eq!(observed.workload(&deployment(0, &Value::Null), &[], Claim::Available), Freshness::Fresh);
}

#[test]
fn a_set_needs_as_many_of_its_own_ready_pods_as_its_status_counts() {
    let observed = observed(running(&[("web", MINUTE)], None));
    let daemon_set = |ready: u64| json!({"metadata": {"name": "app", "uid": "r"}, "status": {"numberReady": ready}});
    let stateful_set = json!({"metadata": {"uid": "r"}, "spec": {"replicas": 1}, "status": {"readyReplicas": 1}});
    let changed = |change: fn(&mut Value)| {
        let mut pod = pod("web", "a");
        change(&mut pod);
        [pod]
    };
    for set in [daemon_set(1), stateful_set] {
        assert_eq!(observed.workload(&set, &[pod("web", "a"), pod("2", "paused")], Claim::Running), Freshness::Fresh);
        assert!(matches!(observed.workload(&set, &[pod("2", "paused")], Claim::Running), Freshness::Unknown(_)));
        for pods in [
            changed(|pod| pod["status"]["conditions"][0]["status"] = json!("False")),
            changed(|pod| pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z")),
            changed(|pod| pod["metadata"]["ownerReferences"][0]["uid"] = json!("another")),
        ] {
            assert_eq!(observed.workload(&set, &pods, Claim::Running), stale("0 of 1 required pods are ready"));
        }
    }
    assert_eq!(observed.workload(&daemon_set(0), &[], Claim::Other), Freshness::Fresh);
}

#[test]
fn a_custom_resource_needs_all_its_pods_unless_a_node_is_down() {
    let observed = observed(running(&[("1", MINUTE)], None));
    let (ready, lost) = (pod("1", "a"), pod("2", "off"));
    let (mut starting, mut evicted) = (pod("3", "a"), pod("4", "a"));
    starting["status"] = json!({"phase": "Pending"});
    evicted["status"] = json!({"phase": "Failed"});

    assert_eq!(observed.owner(&[ready.clone(), evicted.clone()], Needs::All), Freshness::Fresh);
    for (other, why) in [(lost, "pod 2 on off: it is off"), (starting, "pod 3 is not ready")] {
        let (both, why) = ([ready.clone(), other], format!("1 of its 2 pods are ready; {why}"));
        assert_eq!(observed.owner(&both, Needs::All), stale(&why));
        assert_eq!(observed.owner(&both, Needs::One), Freshness::Unknown(why));
        assert!(matches!(observed.owner(&both[1..], Needs::One), Freshness::Stale(_)));
    }
    assert_eq!(observed.owner(&[evicted], Needs::One), stale("all of its pods have ended"));
}
