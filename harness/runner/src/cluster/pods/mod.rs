//! Explains why an object's pods are not running. The object's status at best counts them; the reason is in the pods'
//! status and in the API's events.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use guest::cluster::{ClusterApi, ClusterError, ObjectKey, ObjectQuery, ResourceKind};
use images::registry::ImageName;
use k3s::error_chain::root_cause;
use serde_json::Value;
use tokio::sync::watch;

type Objects = BTreeMap<ObjectKey, Value>;

/// How many of a pod's events are compared with each other.
const EVENTS_MAX: usize = 100;
/// The reason of the kubelet's event for a sandbox that it could not create.
const SANDBOX_FAILED: &str = "FailedCreatePodSandBox";

/// What a pod goes through when it starts, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Scheduling,
    /// The node gets its network and the pod's volumes ready.
    Node,
    Sandbox,
    Containers,
}

impl Stage {
    /// The stage that an event belongs to, if any.
    fn of(event: &Value) -> Option<Self> {
        match text(&event["reason"]) {
            "FailedScheduling" => Some(Self::Scheduling),
            "NetworkNotReady" | "FailedAttachVolume" | "FailedMount" | "FailedMapVolume" => Some(Self::Node),
            SANDBOX_FAILED => Some(Self::Sandbox),
            _ => (!container_of(event).is_empty()).then_some(Self::Containers),
        }
    }
}

/// Returns a query for an object's pods; `None` if it creates no pods.
pub(crate) fn pods_of(query: &ObjectQuery, object: &Value) -> Option<ObjectQuery> {
    if query.kind.kind == "Pod" {
        return Some(query.clone());
    }
    // Objects without a pod template may use labels to select something else.
    object["spec"]["template"].as_object()?;
    let selector = Some(label_selector(object)?);
    let kind = ResourceKind::core("Pod", "pods", true);
    let namespace = query.namespace.clone();
    Some(ObjectQuery { kind, namespace, name: None, fields: None, selector })
}

/// The labels that all pods of a workload have, as a selector.
pub(super) fn label_selector(workload: &Value) -> Option<String> {
    let labels = workload["spec"]["selector"]["matchLabels"].as_object().filter(|labels| !labels.is_empty())?;
    let terms = labels.iter().filter_map(|(name, value)| Some(format!("{name}={}", value.as_str()?)));
    Some(terms.collect::<Vec<_>>().join(","))
}

/// A pod that is not running, or not ready.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct StuckPod {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    /// The node that it is scheduled on; empty if there is none yet.
    pub(crate) node: String,
    /// Why it is stuck, according to its status.
    reason: String,
    /// The container that may be waiting for its image.
    pub(crate) waiting: Option<Waiting>,
    /// The container that blocks it, if that has run and exited.
    pub(crate) crash: Option<Crash>,
    /// The newest warning event that is related to the reason, as `REASON: MESSAGE`.
    pub(crate) warning: Option<String>,
    /// The event that has superseded the last warning, while the containers are being created.
    recovery: Option<String>,
    /// Whether its node has begun to pull its image, and has not finished or failed yet.
    pub(crate) is_pulling: bool,
    /// The stage that it has reached at least, according to its status.
    stage: Stage,
}

/// A container that is waiting to start.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Waiting {
    /// Its image, as the pod's spec names it.
    pub(crate) image: String,
    /// Whether a pull of that image has failed. Otherwise, the pod may still be waiting for its sandbox.
    pub(crate) has_failed: bool,
    /// Whether the image is pulled even if the node has it.
    pub(crate) always_pulls: bool,
}

/// A run of a container that ended when it should not have.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Crash {
    pub(crate) container: String,
    /// When the run started; empty if the status does not say.
    pub(crate) started_at: String,
    /// Whether the container has been restarted since, or is waiting for that.
    pub(crate) is_previous: bool,
}

/// Watches the pods that `which` selects, and keeps the first stuck one in `stuck`. Runs until dropped.
pub(crate) async fn follow(
    api: &ClusterApi,
    which: watch::Receiver<Option<ObjectQuery>>,
    stuck: &watch::Sender<Option<StuckPod>>,
) -> Infallible {
    let (by_status, to_explain) = watch::channel(None);
    let watch_pods = with_latest(which, async |pods: Option<ObjectQuery>| {
        let Some(pods) = pods else { return send_if_changed(&by_status, None) };
        let mut on_update = |pods: &Objects| {
            let now = stuck_pod_or_previous(pods, by_status.borrow().as_ref());
            send_if_changed(&by_status, now);
            false
        };
        watch_on(api, &pods, &mut on_update).await;
    });
    let watch_events = with_latest(to_explain, async |pod: Option<StuckPod>| {
        send_if_changed(stuck, pod.clone());
        let Some(pod) = pod else { return };
        let mut on_update = |events: &Objects| {
            send_if_changed(stuck, Some(pod.with_warning(events)));
            false
        };
        watch_on(api, &pod.events(), &mut on_update).await;
    });
    tokio::select! {
        never = watch_pods => never,
        never = watch_events => never,
    }
}

/// Lists the pods once, and returns the first stuck one.
pub(crate) async fn find_stuck(api: &ClusterApi, pods: &ObjectQuery) -> Result<Option<StuckPod>, ClusterError> {
    let Some(pod) = first_stuck_pod(&api.list_objects(pods).await?) else { return Ok(None) };
    Ok(Some(pod.with_warning(&api.list_objects(&pod.events()).await?)))
}

/// Sends a value, unless it equals the current one.
pub(crate) fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    if *sender.borrow() != value {
        sender.send_replace(value);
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
    /// Names the pod, and says why it is stuck.
    pub(crate) fn summary_text(&self) -> String {
        let Self { reason, warning, recovery, .. } = self;
        let event = warning.as_ref().or(recovery.as_ref()).filter(|event| !reason.contains(event.as_str()));
        let event = event.map_or_else(String::new, |event| format!("; {event}"));
        format!("{}: {reason}{event}", self.title())
    }

    /// Says why it is stuck, beginning with the cause.
    pub(crate) fn cause_text(&self) -> String {
        let is_pull = self.waiting.as_ref().is_some_and(|waiting| waiting.has_failed);
        let cause = match (&self.warning, self.awaited_image()) {
            (_, Some(image)) if self.is_pulling => format!("still pulling {image}"),
            (_, Some(image)) if is_pull => format!("failed to pull {image}: {}", root_cause(&self.reason)),
            (Some(warning), Some(image)) if self.has_failed_to_pull() => {
                format!("failed to pull {image}: {}", root_cause(warning))
            }
            (Some(warning), _) => root_cause(warning).to_owned(),
            (None, _) => root_cause(&self.reason).to_owned(),
        };
        format!("{cause} ({})", self.title())
    }

    /// Whether a pull of its image or of its sandbox's has failed.
    pub(crate) fn has_failed_to_pull(&self) -> bool {
        let is_of_sandbox =
            |warning: &String| warning.starts_with(SANDBOX_FAILED) && warning.contains("failed to pull");
        self.waiting.as_ref().is_some_and(|waiting| waiting.has_failed) || self.warning.iter().any(is_of_sandbox)
    }

    /// The image that it is waiting for: that of its sandbox, or else its container's.
    pub(crate) fn awaited_image(&self) -> Option<ImageName> {
        let waiting = self.waiting.as_ref()?;
        let warning = self.warning.as_deref().filter(|_| !waiting.has_failed);
        warning.and_then(sandbox_image).or_else(|| waiting.image.parse().ok())
    }

    /// `pod web-1 on agent-1`.
    pub(crate) fn title(&self) -> String {
        let Self { name, node, .. } = self;
        if node.is_empty() { format!("pod {name}") } else { format!("pod {name} on {node}") }
    }

    /// Adds the newest warning among these events that is related to the pod's reason, and has not been overcome.
    fn with_warning(&self, events: &Objects) -> Self {
        let is_own = |event: &&Value| event["involvedObject"]["uid"].as_str().is_none_or(|uid| uid == self.uid);
        let mut events: Vec<&Value> = events.values().filter(is_own).collect();
        events.sort_by_key(|event| Reverse((time_of(event), Stage::of(event))));
        events.truncate(EVENTS_MAX);
        let warnings = events.iter().filter(|event| event["type"] != "Normal" && self.is_explained_by(event));
        let (overcome, current): (Vec<&Value>, Vec<&Value>) =
            warnings.partition(|warning| self.has_overcome(warning, &events));
        let is_creating = self.waiting.as_ref().is_some_and(|waiting| !waiting.has_failed);
        let recovery = overcome.first().filter(|_| is_creating).and_then(|warning| superseding(warning, &events));
        Self {
            warning: current.first().copied().map(reason_and_message),
            recovery: recovery.map(reason_and_message),
            is_pulling: self.waiting.is_some() && is_pulling(&events),
            ..self.clone()
        }
    }

    /// Whether the pod has got past what a warning reports. Warnings outlive their problems.
    fn has_overcome(&self, warning: &Value, events: &[&Value]) -> bool {
        // What ended a container's last run stays of interest after its restart.
        self.crash.is_none()
            && (Stage::of(warning).is_some_and(|stage| stage < self.stage) || superseding(warning, events).is_some())
    }

    /// Whether a warning may explain the pod's state.
    fn is_explained_by(&self, event: &Value) -> bool {
        let Some(crash) = &self.crash else { return true };
        // A liveness probe or a hook may have ended the run. Back-off and failed readiness probes only follow from it.
        container_of(event).ends_with(&format!("{{{}}}", crash.container))
            && time_of(event) >= crash.started_at.as_str()
            && event["reason"] != "BackOff"
            && !text(&event["message"]).starts_with("Readiness probe")
    }

    /// Selects the API's events about this pod, and about earlier ones with its name.
    fn events(&self) -> ObjectQuery {
        let fields = format!("involvedObject.kind=Pod,involvedObject.name={}", self.name);
        let kind = ResourceKind::core("Event", "events", true);
        let namespace = self.namespace.clone();
        ObjectQuery { kind, namespace, name: None, fields: Some(fields), selector: None }
    }
}

/// Whether the last pull among a pod's events has no result yet.
fn is_pulling(events: &[&Value]) -> bool {
    let last = |reason: &str| events.iter().filter(|event| event["reason"] == reason).map(|event| time_of(event)).max();
    last("Pulling") > last("Pulled").max(last("Failed"))
}

/// The image in a warning that a sandbox could not be created. The wording depends on containerd's version, but a
/// sandbox needs only one image, and a failed pull quotes it with its repository and its tag or digest.
fn sandbox_image(warning: &str) -> Option<ImageName> {
    let is_full_name = |text: &&str| text.rsplit_once('/').is_some_and(|(_, name)| name.contains(':'));
    let quoted = warning.strip_prefix(SANDBOX_FAILED)?.split('"').skip(1).step_by(2);
    quoted.filter(is_full_name).find_map(|name| name.parse().ok())
}

/// The first of these events that shows a warning to be over: one of a later stage, or the start of its container.
fn superseding<'a>(warning: &Value, events: &[&'a Value]) -> Option<&'a Value> {
    let stage = Stage::of(warning)?;
    let time = time_of(warning);
    events.iter().copied().find(|event| {
        let is_start = event["reason"] == "Started" && container_of(event) == container_of(warning);
        // Times are in whole seconds, and a probe may fail in the second in which its container starts.
        (Stage::of(event) > Some(stage) && time_of(event) >= time) || (is_start && time_of(event) > time)
    })
}

/// The container that an event is about, as `spec.containers{web}`. Empty if it is about the whole pod.
fn container_of(event: &Value) -> &str {
    text(&event["involvedObject"]["fieldPath"])
}

/// Returns the first stuck pod. If all pods are being deleted or gone, returns the previous one: a Job deletes its pods
/// before it reports its failure.
fn stuck_pod_or_previous(pods: &Objects, before: Option<&StuckPod>) -> Option<StuckPod> {
    let all_terminating = pods.values().all(|pod| pod["metadata"]["deletionTimestamp"].is_string());
    first_stuck_pod(pods).or_else(|| before.filter(|_| all_terminating).cloned())
}

/// Returns the first stuck pod. Failed pods have been replaced, so only the newest counts, and only if there are no
/// others.
fn first_stuck_pod(pods: &Objects) -> Option<StuckPod> {
    let (mut failed, others): (Vec<_>, Vec<_>) = pods.values().partition(|pod| pod["status"]["phase"] == "Failed");
    failed.sort_by_key(|pod| Reverse(text(&pod["metadata"]["creationTimestamp"])));
    if others.is_empty() { failed } else { others }.into_iter().find_map(stuck_pod)
}

/// Explains why a pod is not running or not ready. `None` if it is ready, completed or being deleted.
pub(crate) fn stuck_pod(pod: &Value) -> Option<StuckPod> {
    let status = &pod["status"];
    if pod["metadata"]["deletionTimestamp"].is_string() || status["phase"] == "Succeeded" {
        return None;
    }
    let condition = |kind: &str| items(&status["conditions"]).find(|one| one["type"] == kind);
    if condition("Ready").is_some_and(|ready| ready["status"] == "True") {
        return None;
    }
    let unmet = |kind: &str| {
        condition(kind).filter(|one| one["status"] == "False").map(reason_and_message).filter(|why| !why.is_empty())
    };
    let evicted = status["reason"].is_string().then(|| reason_and_message(status));
    let unmet = || ["PodScheduled", "Initialized", "Ready"].into_iter().find_map(unmet);
    let unknown = if status["conditions"].is_array() { "not ready" } else { "no status yet" };
    let metadata = |field: &str| text(&pod["metadata"][field]).to_owned();
    let waiting = waiting_for_image(pod);
    let mut statuses = items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    // Older kubelets do not set the condition.
    let has_sandbox = condition("PodReadyToStartContainers").is_some_and(|ready| ready["status"] == "True")
        || waiting.as_ref().is_some_and(|waiting| waiting.has_failed)
        || statuses.any(|one| one["state"]["running"].is_object());
    let stage = match text(&pod["spec"]["nodeName"]) {
        "" => Stage::Scheduling,
        _ if has_sandbox => Stage::Containers,
        _ => Stage::Node,
    };
    let stuck = StuckPod {
        namespace: metadata("namespace"),
        name: metadata("name"),
        uid: metadata("uid"),
        node: text(&pod["spec"]["nodeName"]).to_owned(),
        reason: evicted.or_else(unmet).unwrap_or_else(|| unknown.to_owned()),
        waiting,
        crash: None,
        warning: None,
        recovery: None,
        is_pulling: false,
        stage,
    };
    let always_restarts = pod["spec"]["restartPolicy"] == "Always";
    let init = items(&status["initContainerStatuses"]).map(|one| (one, false));
    let mut containers = init.chain(items(&status["containerStatuses"]).map(|one| (one, always_restarts)));
    Some(match containers.find_map(|(one, must_run)| stuck_container(one, must_run)) {
        Some((reason, crash)) => StuckPod { reason, crash, ..stuck },
        None => stuck,
    })
}

/// The first container whose pull has failed, or else the first that has not been created yet.
fn waiting_for_image(pod: &Value) -> Option<Waiting> {
    let with_reason = |reasons: [&str; 2]| {
        let mut all = items(&pod["status"]["initContainerStatuses"]).chain(items(&pod["status"]["containerStatuses"]));
        all.find(|one| reasons.contains(&text(&one["state"]["waiting"]["reason"])))
    };
    let failed = with_reason(["ErrImagePull", "ImagePullBackOff"]);
    let status = failed.or_else(|| with_reason(["ContainerCreating", "PodInitializing"]))?;
    let mut declared = items(&pod["spec"]["initContainers"]).chain(items(&pod["spec"]["containers"]));
    let declared = declared.find(|one| one["name"] == status["name"]).unwrap_or(status);
    let always_pulls = declared["imagePullPolicy"] == "Always";
    Some(Waiting { image: text(&declared["image"]).to_owned(), has_failed: failed.is_some(), always_pulls })
}

/// Explains why a container blocks its pod. If it `must_run`, exiting with code 0 is a crash, too.
fn stuck_container(status: &Value, must_run: bool) -> Option<(String, Option<Crash>)> {
    let name = text(&status["name"]);
    let state = &status["state"];
    let last = &status["lastState"]["terminated"];
    let crash = |run: &Value, is_previous| {
        run.is_object().then(|| Crash {
            container: name.to_owned(),
            started_at: text(&run["startedAt"]).to_owned(),
            is_previous,
        })
    };
    if state["waiting"].is_object() {
        let reason = text(&state["waiting"]["reason"]);
        // While an init container runs, the others wait for it.
        if reason == "PodInitializing" {
            return None;
        }
        let crash = crash(last, true).filter(|_| reason == "CrashLoopBackOff");
        let why = match crash {
            // The kubelet's message only repeats the names of the pod and the container.
            Some(_) => format!("container {name} is in CrashLoopBackOff: it {}", describe_exit(last)),
            None => format!("container {name} is waiting: {}", reason_and_message(&state["waiting"])),
        };
        return Some((why, crash));
    }
    let ended = &state["terminated"];
    if ended.is_object() {
        let why = format!("container {name} {}", describe_exit(ended));
        return (must_run || ended["exitCode"] != 0).then(|| (why, crash(ended, false)));
    }
    (last.is_object() && status["ready"] == false)
        .then(|| (format!("container {name} was restarted: it {}", describe_exit(last)), crash(last, true)))
}

/// Formats how a run of a container ended: `exited 137 (OOMKilled)`.
fn describe_exit(run: &Value) -> String {
    let code = run["exitCode"].as_i64().unwrap_or_default();
    match reason_and_message(run).as_str() {
        // These only repeat the exit code.
        "" | "Error" | "Completed" => format!("exited {code}"),
        cause => format!("exited {code} ({cause})"),
    }
}

/// When an event last happened. The API's timestamps sort as text.
pub(super) fn time_of(event: &Value) -> &str {
    // A repeated event has `lastTimestamp`; others only have `eventTime`.
    text(&event["lastTimestamp"]).max(text(&event["eventTime"]))
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Formats `REASON: MESSAGE`, omitting missing parts.
pub(crate) fn reason_and_message(value: &Value) -> String {
    let parts = [text(&value["reason"]), text(&value["message"]).trim()];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": ")
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests;
