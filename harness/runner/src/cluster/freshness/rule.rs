//! Decides whether the status of a pod or a workload agrees with what was seen on the nodes. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use guest::answers::containers::Containers;
use guest::answers::readiness_probes::ReadinessProbes;
use serde_json::Value;

use super::{Claim, Freshness, Needs};
use crate::cluster::pods::{items, text};

/// How long a container without a readiness probe must have run, on hardware. A kubelet reports it as ready as soon as
/// it starts, even if it exits at once.
const RUN_MIN: Duration = Duration::from_secs(1);
/// How long after its start a kubelet may be out of the API's reach, on hardware. After that, its probes are not awaited.
const KUBELET_ANSWERS_WITHIN: Duration = Duration::from_secs(20);
/// The longest period of a readiness probe whose next run is awaited.
const PROBE_PERIOD_MAX_S: u64 = 30;

/// What is known of a node now.
pub(super) type NodeView = Result<Running, NoAnswer>;

/// Why a node has not said what runs on it.
pub(super) enum NoAnswer {
    /// Nothing on it counts, for this reason.
    Down(String),
    /// It cannot be asked, for this reason, and the API's status stands.
    Unknown(String),
}

impl NoAnswer {
    pub(super) fn freshness(&self) -> Freshness {
        match self {
            Self::Down(why) => Freshness::Stale(why.clone()),
            Self::Unknown(why) => Freshness::Unknown(why.clone()),
        }
    }
}

/// What runs on a node.
pub(super) struct Running {
    pub(super) containers: Containers,
    /// `None` if no container has a readiness probe that an earlier kubelet may have run.
    pub(super) kubelet: Option<Kubelet>,
}

pub(super) struct Kubelet {
    /// How long its k3s has been up; `None` if it is not.
    pub(super) up_for: Option<Duration>,
    /// Its probes, or why it did not answer.
    pub(super) probes: Result<ReadinessProbes, String>,
}

/// A container that its pod's status shows as running.
pub(super) struct Container<'a> {
    name: &'a str,
    pub(super) id: &'a str,
    is_ready: bool,
    readiness_probe: &'a Value,
}

impl Container<'_> {
    pub(super) fn is_ready_by_probe(&self) -> bool {
        self.is_ready && self.readiness_probe.is_object()
    }
}

pub(super) fn running_containers(pod: &Value) -> impl Iterator<Item = Container<'_>> {
    let both = |object: &'static str, [first, second]: [&'static str; 2]| {
        items(&pod[object][first]).chain(items(&pod[object][second]))
    };
    let statuses = both("status", ["initContainerStatuses", "containerStatuses"]);
    statuses.filter(|status| status["state"]["running"].is_object()).map(move |status| {
        let spec = both("spec", ["initContainers", "containers"]).find(|spec| spec["name"] == status["name"]);
        Container {
            name: text(&status["name"]),
            id: text(&status["containerID"]).rsplit('/').next().unwrap_or_default(),
            is_ready: status["ready"] == true,
            readiness_probe: spec.map_or(&Value::Null, |spec| &spec["readinessProbe"]),
        }
    })
}

pub(super) fn is_ready(pod: &Value) -> bool {
    items(&pod["status"]["conditions"]).any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

pub(super) fn node_of(pod: &Value) -> &str {
    text(&pod["spec"]["nodeName"])
}

/// The uid by which its kubelet knows a pod. The API has only a mirror of a static pod, with a uid of its own.
fn uid_on_node(pod: &Value) -> &str {
    let metadata = &pod["metadata"];
    metadata["annotations"]["kubernetes.io/config.mirror"].as_str().unwrap_or_else(|| text(&metadata["uid"]))
}

/// What was seen of the nodes, by their names in the API.
pub(super) struct Observed {
    pub(super) nodes: BTreeMap<String, NodeView>,
    /// How many times slower than hardware the guests are.
    pub(super) slowdown: f64,
}

impl Observed {
    /// Judges a pod, whose ready containers must have run for `min_ready`.
    pub(super) fn pod(&self, pod: &Value, min_ready: Duration) -> Freshness {
        let of_container = |container: Container<'_>| match self.nodes.get(node_of(pod)) {
            Some(Ok(running)) => self.container(pod, &container, running, min_ready),
            Some(Err(no_answer)) => no_answer.freshness(),
            None => Freshness::Unknown("its node was not asked".to_owned()),
        };
        let worst = Freshness::worst(running_containers(pod).map(of_container));
        worst.about(&format!("pod {} on {}", text(&pod["metadata"]["name"]), node_of(pod)))
    }

    fn container(&self, pod: &Value, container: &Container<'_>, running: &Running, min_ready: Duration) -> Freshness {
        let name = container.name;
        let Some(&age) = running.containers.ages.get(container.id) else {
            // gVisor and Kata run all of a pod's containers within one process of the node.
            let has_process = running.containers.pods.contains(uid_on_node(pod));
            return match pod["spec"]["runtimeClassName"].as_str().filter(|_| has_process) {
                Some(class) => Freshness::Unknown(format!("runtime class {class} does not show container {name}")),
                None => Freshness::Stale(format!("container {name} is no longer running")),
            };
        };
        if !container.is_ready {
            return Freshness::Fresh;
        }

        let may_be_crashing = !container.is_ready_by_probe() && pod["spec"]["restartPolicy"] == "Always";
        if age < min_ready || (may_be_crashing && age < RUN_MIN.mul_f64(self.slowdown)) {
            return Freshness::Stale(format!("container {name} has only just started"));
        }
        match &running.kubelet {
            Some(kubelet) if container.is_ready_by_probe() && is_older_than_k3s(age, kubelet.up_for) => {
                self.probe(pod, container, kubelet)
            }
            _ => Freshness::Fresh,
        }
    }

    /// Judges a container that has outlived a kubelet. The next one keeps it ready until several probes have failed.
    fn probe(&self, pod: &Value, container: &Container<'_>, kubelet: &Kubelet) -> Freshness {
        let name = container.name;
        let probes = match (&kubelet.probes, kubelet.up_for) {
            (Ok(probes), _) => probes,
            (Err(_), None) => return Freshness::Stale("k3s is not running".to_owned()),
            (Err(error), Some(up_for)) => {
                let why = format!("failed to ask the kubelet for its probes: {error}");
                let is_starting = up_for < KUBELET_ANSWERS_WITHIN.mul_f64(self.slowdown);
                return if is_starting { Freshness::Stale(why) } else { Freshness::Unknown(why) };
            }
        };
        let is_rare = container.readiness_probe["periodSeconds"].as_u64() > Some(PROBE_PERIOD_MAX_S);
        let not_passed = format!("container {name} has not passed its readiness probe since k3s started");
        match probes.get(&(uid_on_node(pod).to_owned(), name.to_owned())) {
            Some(true) => Freshness::Fresh,
            None if is_rare => Freshness::Unknown(not_passed),
            _ => Freshness::Stale(not_passed),
        }
    }

    /// Judges a workload by its pods. Its controller may not have run since they changed.
    pub(super) fn workload(&self, workload: &Value, pods: &[Value], claim: Claim) -> Freshness {
        let min_ready_s = workload["spec"]["minReadySeconds"].as_u64().filter(|_| claim == Claim::Available);
        let min_ready = Duration::from_secs(min_ready_s.unwrap_or(0));
        let mut judged: Vec<Freshness> = ready_pods(workload, pods).map(|pod| self.pod(pod, min_ready)).collect();
        judged.sort();

        let needed = pods_needed(workload, claim);
        let ready = judged.iter().filter(|pod| !matches!(pod, Freshness::Stale(_))).count();
        if ready >= needed {
            return Freshness::worst(judged.into_iter().take(needed));
        }
        let count = format!("{ready} of {needed} required pods are ready");
        Freshness::Stale(match judged.pop() {
            Some(Freshness::Stale(why)) => format!("{count}; {why}"),
            _ => count,
        })
    }

    /// Judges a custom resource by the pods that it owns. Those that have ended may stay beside their successors.
    pub(super) fn owner(&self, pods: &[Value], needs: Needs) -> Freshness {
        let has_ended = |pod: &Value| {
            pod["metadata"]["deletionTimestamp"].is_string()
                || matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
        };
        let judge = |pod: &Value| match is_ready(pod) {
            true => self.pod(pod, Duration::ZERO),
            false => Freshness::Stale(format!("pod {} is not ready", text(&pod["metadata"]["name"]))),
        };
        let judged: Vec<Freshness> = pods.iter().filter(|pod| !has_ended(pod)).map(judge).collect();
        let ready = judged.iter().filter(|pod| !matches!(pod, Freshness::Stale(_))).count();
        let count = format!("{ready} of its {} pods are ready", judged.len());
        match judged.into_iter().max() {
            None => Freshness::Stale("all of its pods have ended".to_owned()),
            Some(Freshness::Stale(why)) if needs == Needs::One && ready > 0 => {
                Freshness::Unknown(format!("{count}; {why}"))
            }
            Some(Freshness::Stale(why)) => Freshness::Stale(format!("{count}; {why}")),
            Some(worst) => worst,
        }
    }
}

/// Whether a container of this age may have been started by an earlier kubelet.
pub(super) fn is_older_than_k3s(age: Duration, k3s_up_for: Option<Duration>) -> bool {
    k3s_up_for.is_none_or(|up_for| age >= up_for)
}

/// Those of the pods that belong to a workload, and that the API shows as ready.
pub(super) fn ready_pods<'a>(workload: &Value, pods: &'a [Value]) -> impl Iterator<Item = &'a Value> {
    let is_own = move |pod: &Value| {
        let hash = text(&pod["metadata"]["labels"]["pod-template-hash"]);
        let replica_set = format!("{}-{hash}", text(&workload["metadata"]["name"]));
        items(&pod["metadata"]["ownerReferences"]).any(|owner| {
            owner["uid"] == workload["metadata"]["uid"] || (is_deployment(workload) && owner["name"] == *replica_set)
        })
    };
    pods.iter().filter(move |pod| is_own(pod) && is_ready(pod) && pod["metadata"]["deletionTimestamp"].is_null())
}

fn is_deployment(workload: &Value) -> bool {
    workload["spec"]["strategy"].is_object()
}

/// How many pods must be ready: as many as the status counts, or as a Deployment needs to be available.
fn pods_needed(workload: &Value, claim: Claim) -> usize {
    let (spec, status) = (&workload["spec"], &workload["status"]);
    let counted = status["readyReplicas"].as_u64().or(status["numberReady"].as_u64()).unwrap_or(0);
    let wanted = spec["replicas"].as_u64().unwrap_or(counted);
    let spare = if claim == Claim::Available { max_unavailable(&spec["strategy"]["rollingUpdate"], wanted) } else { 0 };
    let needed = wanted.saturating_sub(spare).max(1).min(wanted).min(counted);
    usize::try_from(needed).unwrap_or(usize::MAX)
}

/// How many of a Deployment's pods may be unavailable. Its controller rounds down, but lets an update make progress.
fn max_unavailable(rolling_update: &Value, replicas: u64) -> u64 {
    let in_hundredths = |limit: &Value| match limit.as_u64() {
        Some(pods) => Some(pods.saturating_mul(100)),
        None => Some(text(limit).strip_suffix('%')?.parse::<u64>().ok()?.saturating_mul(replicas)),
    };
    let unavailable = in_hundredths(&rolling_update["maxUnavailable"]).unwrap_or(0) / 100;
    if in_hundredths(&rolling_update["maxSurge"]) == Some(0) { unavailable.max(1) } else { unavailable }
}
