//! `wait`: waits until a condition holds for objects in the Kubernetes API, or until the whole cluster is as planned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cluster::{ClusterApi, ClusterError, Deleted, ObjectKey, ObjectQuery, is_built_in};
use futures::future::select_all;
use record::failure::Failure;
use scenario::steps::{Condition, Object, ObjectWait, WaitTarget, resembles_built_in_kind};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use super::condition::{Check, Unmet};
use super::pods::{self, pods_of};
use super::{CurrentStep, Outcome, Steps, part};
use crate::formation::context::PhaseResult;
use crate::formation::wait_cluster::wait_healthy;

/// Delay before retrying an API that did not respond.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum length of a message about what blocks the wait.
const MESSAGE_CHARS_MAX: usize = 1000;

/// Waits until the step's condition holds.
pub(super) async fn wait(step: &CurrentStep<'_>, waited: &WaitTarget) -> Result<(), Failure> {
    match waited {
        WaitTarget::Cluster => {
            step.steps.cx.members().iter().try_for_each(|node| step.check_is_on(&node.name))?;
            let waits_for =
                "all nodes Ready, etcd members as planned, /readyz good on every server, and the cluster quiet";
            step.part(None, waits_for.to_owned(), wait_for_healthy_cluster(step)).await
        }
        WaitTarget::Object(wait) => {
            let waits_for = format!("{} to be {}{}", describe_target(wait), wait.condition, hold_suffix(step, wait));
            step.part(None, waits_for, object(step, wait)).await
        }
    }
}

/// Waits until the cluster passes the checks of the verify and settle phases.
pub(super) async fn wait_for_healthy_cluster(step: &CurrentStep<'_>) -> Outcome {
    let Steps { cx, guests, .. } = step.steps;
    let note = wait_healthy(cx, guests, step.steps.access()?, &part(step.plan, None)).await?;
    Ok(PhaseResult::new((), note))
}

fn describe_target(wait: &ObjectWait) -> String {
    match &wait.selector {
        Some(all) if all.is_empty() => format!("all {}", wait.object),
        Some(selector) => format!("{} with {selector}", wait.object),
        None => wait.object.to_string(),
    }
}

/// How long the condition has to hold on this host.
fn hold_time(step: &CurrentStep<'_>, wait: &ObjectWait) -> Duration {
    step.steps.cx.plan.timing.held(wait)
}

fn hold_suffix(step: &CurrentStep<'_>, wait: &ObjectWait) -> String {
    let hold = hold_time(step, wait);
    if hold.is_zero() { String::new() } else { format!(" for {} s", hold.as_secs()) }
}

/// Queries the APIs of all servers, and uses the first result: an earlier step may have switched a server off.
async fn object(step: &CurrentStep<'_>, wait: &ObjectWait) -> Outcome {
    let mut check = Check::new(&wait.condition)?;
    check.has_selector = wait.selector.is_some();
    let apis = step.apis()?;
    let messages = Messages::new(step);
    let each = apis.iter().map(|api| Box::pin(wait_on_api(wait, &check, api, &messages)));
    let (done, _, _) = select_all(each).await;
    done
}

async fn wait_on_api(wait: &ObjectWait, check: &Check, api: &ClusterApi, messages: &Messages<'_>) -> Outcome {
    let hold = hold_time(messages.step, wait);
    let done = || Ok(PhaseResult::new((), format!("{}{}", wait.condition, hold_suffix(messages.step, wait))));
    let mut lacking_since: Option<Instant> = None;
    // A definition applied earlier may still create the kind. The step's deadline bounds this loop.
    let query = loop {
        let error = match query_for(api, &wait.object, wait.selector.clone()).await {
            Ok(query) => break query,
            Err(error) => error,
        };
        if can_lack_kind(wait) && api.lacks_kind(&wait.object.resource).await.unwrap_or(false) {
            if lacking_since.get_or_insert_with(Instant::now).elapsed() >= hold {
                return done();
            }
        } else {
            lacking_since = None;
            messages.silent(api.node(), retry_message(&error));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    until_met(&query, hold, check, api, messages).await?;
    done()
}

/// Whether the condition holds if the objects' kind is undefined. Built-in kinds need no definition: if the API does
/// not know one, it has just started, or the name is mistyped.
fn can_lack_kind(wait: &ObjectWait) -> bool {
    let resource = wait.object.resource.as_str();
    let (word, group) = resource.split_once('.').unwrap_or((resource, ""));
    wait.condition == Condition::Absent && !(is_built_in(&format!("{group}/")) && resembles_built_in_kind(word))
}

/// Waits until a deleted object is gone. Like [`object`], it uses the first result.
pub(super) async fn wait_until_gone(
    step: &CurrentStep<'_>,
    apis: &[ClusterApi],
    deleted: &Deleted,
) -> Result<(), Failure> {
    let (check, messages) = (Check::is_gone(deleted.uid.clone()), Messages::new(step));
    let each = apis.iter().map(|api| Box::pin(until_met(&deleted.query, Duration::ZERO, &check, api, &messages)));
    let (gone, _, _) = select_all(each).await;
    gone
}

/// Waits until the condition has held for `hold` according to one API, and reports what blocks it.
///
/// # Errors
/// Fails if a Job that should complete has failed.
async fn until_met(
    query: &ObjectQuery,
    hold: Duration,
    check: &Check,
    api: &ClusterApi,
    messages: &Messages<'_>,
) -> Result<(), Failure> {
    let (stuck, pods) = watch::channel(None);
    let is_job_query = query.kind.kind == "Job" && query.kind.version.starts_with("batch/");
    let mut failed_job = None;
    let mut is_done = |objects: &BTreeMap<ObjectKey, Value>| {
        let unmet = check.first_unmet(objects.values());
        let of = unmet.as_ref().and_then(|unmet| pods_of(query, unmet.object?));
        if *stuck.borrow() != of {
            stuck.send_replace(of);
        }
        failed_job = if is_job_query { check.failed_job(objects.values()) } else { None };
        let done = unmet.is_none() || failed_job.is_some();
        // A forgotten `namespace` only matters if nothing is found.
        let place = if objects.is_empty() { in_namespace(query) } else { String::new() };
        messages.answered(api.node(), |now| now.object = unmet.map(|Unmet { reason, .. }| reason + &place));
        done
    };
    let mut on_error = |error: &ClusterError| messages.silent(api.node(), retry_message(error));
    tokio::select! {
        () = api.wait_objects(query, hold, &mut is_done, &mut on_error) => {}
        never = pods::follow(api, pods, |reason| messages.answered(api.node(), |now| now.pods = reason)) => match never {},
    }
    failed_job.map_or(Ok(()), |why| Err(messages.job_failure(why)))
}

/// What keeps the condition from holding.
#[derive(Debug, Clone, Default, PartialEq)]
struct Blockers {
    /// The problem with the object itself; `None` if the condition holds.
    object: Option<String>,
    /// Why one of its pods does not run.
    pods: Option<String>,
}

/// Reports what blocks the wait whenever any of the APIs shows a change.
struct Messages<'a> {
    step: &'a CurrentStep<'a>,
    seen: Mutex<WaitState>,
}

#[derive(Default)]
struct WaitState {
    blockers: Blockers,
    /// The servers whose APIs answer.
    answering: BTreeSet<String>,
}

impl<'a> Messages<'a> {
    fn new(step: &'a CurrentStep<'a>) -> Self {
        Self { step, seen: Mutex::default() }
    }

    /// Records a response from a server's API.
    fn answered(&self, server: &str, change: impl FnOnce(&mut Blockers)) {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        // If so, the last report was that no API responds.
        let was_silent = seen.answering.is_empty();
        seen.answering.insert(server.to_owned());
        let before = seen.blockers.clone();
        change(&mut seen.blockers);
        if seen.blockers == before && !was_silent {
            return;
        }
        let Blockers { object: Some(object), pods } = &seen.blockers else { return };
        // Why a pod is not running is more useful than the pod count.
        let all: Vec<&str> = pods.iter().chain([object]).map(String::as_str).collect();
        self.step.progress(None, self.format_line(&all.join("; ")));
    }

    /// Formats an API message as a single line of bounded length.
    fn format_line(&self, text: &str) -> String {
        // Redact before truncating: the redactor would not recognize a partial secret.
        let clean = self.step.steps.cx.record.redactor().clean(text).into_owned();
        let one_line = clean.split_whitespace().collect::<Vec<_>>().join(" ");
        one_line.chars().take(MESSAGE_CHARS_MAX).collect()
    }

    /// Builds the failure of a Job, with its pod's problem if one was seen. The Job's own reason only counts the
    /// attempts.
    fn job_failure(&self, why: String) -> Failure {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let failure = Failure::product(why);
        match &seen.blockers.pods {
            Some(pod) => failure.because(self.format_line(pod)),
            None => failure,
        }
    }

    /// Reports why a server's API does not respond, unless another server's does.
    fn silent(&self, server: &str, why: String) {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.answering.remove(server);
        if seen.answering.is_empty() {
            self.step.progress(None, why);
        }
    }
}

/// Resolves an object as the user named it into an API query.
pub(super) async fn query_for(
    api: &ClusterApi,
    object: &Object,
    selector: Option<String>,
) -> Result<ObjectQuery, ClusterError> {
    let kind = api.kind_named(&object.resource).await?;
    let namespace = object.namespace.clone().unwrap_or_else(|| "default".to_owned());
    Ok(ObjectQuery { kind, namespace, name: object.name.clone(), fields: None, selector })
}

/// Returns a message suffix that names the query's namespace; empty for a cluster-scoped kind.
pub(super) fn in_namespace(query: &ObjectQuery) -> String {
    if query.kind.namespaced { format!(" in namespace {}", query.namespace) } else { String::new() }
}

/// Returns the progress message for a transient API error.
pub(super) fn retry_message(error: &ClusterError) -> String {
    format!("the API is asked again: {error}")
}

#[cfg(test)]
mod tests {
    use scenario::Step;
    use scenario::steps::Action;
    use serde_json::json;

    use super::*;
    use crate::steps::tests::Bench;

    #[tokio::test]
    async fn a_failed_job_is_reported_with_its_pods_reason() {
        let bench = Bench::new(json!([{"wait": "job/migrate", "for": "Complete"}])).await;
        let steps = bench.steps();
        let step = CurrentStep::new(&steps, &bench.cx.plan.steps[0], bench.cx.guard.clone());
        let messages = Messages::new(&step);
        let chain_now = || messages.job_failure("migrate has failed".to_owned()).chain;
        assert_eq!(chain_now(), ["migrate has failed"]);
        messages
            .answered("server-1", |now| now.pods = Some("container main exited 3: Error:\n no database".to_owned()));
        assert_eq!(chain_now(), ["migrate has failed", "container main exited 3: Error: no database"]);
    }

    #[test]
    fn only_a_kind_that_needs_a_definition_can_be_lacking() {
        let can_lack_kind = |what: &str, condition: &str| {
            let step: Step = serde_json::from_value(json!({"wait": what, "for": condition})).unwrap();
            let Action::Wait(WaitTarget::Object(wait)) = step.action else { panic!("another action") };
            can_lack_kind(&wait)
        };
        for what in ["widget/web", "widgets.example.com/web", "services.serving.knative.dev/web"] {
            assert!(can_lack_kind(what, "Absent") && !can_lack_kind(what, "Ready"), "{what}");
        }
        for what in ["deployment/web", "deploymnt/web", "deploymnts.apps/web"] {
            assert!(!can_lack_kind(what, "Absent"), "{what}");
        }
    }
}
