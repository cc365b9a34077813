//! Checks that a cluster works by using it. The phase verify and `wait: cluster` share this check.
//!
//! A status in the API can be a minute old, so each [`Layer`] is tried until it works. What is still broken when the time
//! is up fails the run if the scenario has `verify_pods`, and is a warning otherwise.

mod control_plane;
mod degraded;
mod findings;
mod networks;
mod policies;
pub(crate) mod system_pods;
mod test_pods;
mod traffic;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{FusedFuture, OptionFuture};
use guest::Guest;
use guest::cluster::{ObjectQuery, ResourceKind};
use k3s::leases::COMPONENTS_NAMESPACE;
use model::plan::NodePlan;
use record::event::Part;
use record::failure::Failure;
use serde_json::Value;
use support::text::{human_ms, millis};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::access::Cluster;
use super::node_leases::{Heartbeats, RENEWAL_PERIOD};
use crate::context::{Context, PhaseResult};
use findings::{Findings, Layer, Problem};

/// How long a short command in a guest, or a request, may take on hardware.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// How long the nodes may take to import their tarballs, on hardware.
const IMPORTS_MAX: Duration = Duration::from_secs(300);
/// The shortest and the longest pause between two attempts, on hardware.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// When a cluster is checked.
pub(crate) enum Occasion {
    /// It has just formed. Holds the heartbeats from before its last node was started, if the harness has started it.
    Formed(Option<Heartbeats>),
    /// It was checked before it was frozen, and all nodes have renewed their leases since.
    Resumed,
    Step(ActiveFaults),
}

/// The faults that enclose a step.
#[derive(Default)]
pub(crate) struct ActiveFaults {
    pub(crate) any: bool,
    /// The name of one under which no cluster can be expected to work fully.
    pub(crate) disabling: Option<String>,
}

/// One check of a cluster. [`Check::run`] does the work, beside other waits, and [`Check::conclude`] limits its time.
pub(crate) struct Check<'a> {
    cx: &'a Context,
    cluster: &'a Cluster<'a>,
    nodes: Vec<(&'a NodePlan, &'a Guest)>,
    occasion: Occasion,
    /// The name of the objects that it creates. A new name shows that the cluster's DNS is up to date.
    name: String,
    has_objects: Cell<bool>,
    findings: watch::Sender<Findings>,
}

/// How long a problem is given to go away if it cannot fail the run.
fn patience(cx: &Context) -> Duration {
    2 * RENEWAL_PERIOD + cx.limit(2 * ANSWER_MAX)
}

/// By how much [`Check::conclude`] may exceed its deadline.
pub(crate) fn overtime(cx: &Context) -> Duration {
    patience(cx) + cx.limit(IMPORTS_MAX + 6 * ANSWER_MAX)
}

impl<'a> Check<'a> {
    pub(crate) fn new(
        cx: &'a Context,
        guests: &'a BTreeMap<String, Guest>,
        cluster: &'a Cluster<'a>,
        occasion: Occasion,
    ) -> Self {
        let nodes = cx.members().into_iter().filter_map(|node| Some((node, guests.get(&node.name)?))).collect();
        let name = format!("{}-{:06x}", test_pods::LABEL, record::run_clock::now().as_millisecond() & 0xff_ffff);
        Self { cx, cluster, nodes, occasion, name, has_objects: Cell::default(), findings: watch::Sender::default() }
    }

    /// Completes when every layer has worked, or has turned out not to be checkable.
    pub(crate) async fn run(&self) {
        // Pods are not sent to nodes that may be lost. A node that has just joined is there, but its lease can take 10 s.
        let is_new = matches!(self.occasion, Occasion::Formed(_));
        let [leases, late_leases] =
            [!is_new, is_new].map(|now| OptionFuture::from(now.then(|| Box::pin(self.leases()))));
        let networks = self.network(Layer::ClusterNetwork);
        tokio::join!(networks, leases, self.retry(Layer::Writes, async || self.write().await));
        tokio::join!(late_leases, self.network(Layer::OtherNetworks), self.etcd_data(), Box::pin(self.containers()));
    }

    /// Waits for the end of `run` if the cluster is as `planned`, and adds to that note what has worked. Progress
    /// is reported for `part`.
    ///
    /// # Errors
    /// What is still broken `until` then. The time that nodes need to import their images is added.
    pub(crate) async fn conclude(
        &self,
        planned: Result<String, Failure>,
        mut run: impl FusedFuture + Unpin,
        part: &Part,
        until: Instant,
    ) -> Result<PhaseResult<()>, Failure> {
        let planned = match planned {
            Ok(note) => note,
            Err(failure) => {
                drop(run);
                self.abandon_pods().await;
                return Err(self.explain(failure).await);
            }
        };
        let (cx, began) = (self.cx, Instant::now());
        let excuse = self.faults().and_then(|faults| faults.disabling.as_deref());
        let can_fail = cx.plan.verifies_strictly && excuse.is_none();
        if !run.is_terminated() {
            // The deadline may be too short for a renewal of a lease.
            let time = if can_fail { (until - began).max(3 * RENEWAL_PERIOD) } else { patience(cx) };
            let is_complete = tokio::select! {
                biased;
                _ = &mut run => true,
                () = self.report_progress(part, time) => false,
            };
            drop(run);
            if !is_complete {
                self.abandon_pods().await;
            }
        }
        let findings = self.findings.borrow().clone();
        if let Some(failure) = findings.hopeless() {
            return Err(failure);
        }
        let place = part.step.as_ref().map_or_else(|| "in phase verify".to_owned(), |step| format!("in step {step}"));
        self.report_degraded(&place).await;
        let mut causes: Vec<String> = findings.causes().map(|cause| cx.one_line(cause)).collect();
        if can_fail && !causes.is_empty() {
            let first = Failure::product(causes.remove(0));
            let first = first.because(format!("gave up after {}", human_ms(millis(began.elapsed()))));
            return Err(causes.iter().fold(first, |failure, other| failure.because(format!("also: {other}"))));
        }
        for cause in &causes {
            match excuse {
                Some(fault) => cx.add_caveat(&format!("cluster not fully checked during `{fault}`: {cause}")),
                None => cx.add_warning(&format!("{place}: {cause}")),
            }
        }
        if cx.plan.verifies_strictly {
            findings.unchecked().for_each(|caveat| cx.add_caveat(&caveat));
        }
        Ok(PhaseResult::new((), format!("{planned}; {findings}")))
    }

    /// Reports what is broken, until the nodes have had `time` after their imports, or waiting is of no use.
    async fn report_progress(&self, part: &Part, time: Duration) {
        let (mut findings, began) = (self.findings.subscribe(), Instant::now());
        let (imports_until, mut until) = (began + self.cx.limit(IMPORTS_MAX), began + time);
        let (mut layer, mut since) = (None, began);
        loop {
            let now = findings.borrow_and_update().clone();
            if now.hopeless().is_some() {
                return;
            }
            if now.is_importing() {
                until = Instant::now().min(imports_until) + time;
            }
            // In a healthy cluster too, each layer takes a moment.
            if layer != now.lowest_broken() {
                (layer, since) = (now.lowest_broken(), Instant::now());
            } else if since.elapsed() > RENEWAL_PERIOD + self.cx.limit(ANSWER_MAX) {
                now.causes().take(1).for_each(|cause| self.cx.part_progress(part, self.cx.one_line(cause)));
            }
            tokio::select! {
                () = sleep_until(until) => return,
                _ = findings.changed() => {}
            }
        }
    }

    /// Adds a broken cluster network to a wait for the nodes that has timed out.
    async fn explain(&self, failure: Failure) -> Failure {
        if !failure.timed_out {
            return failure;
        }
        match timeout(self.cx.limit(2 * ANSWER_MAX), self.paths(Layer::ClusterNetwork)).await {
            Ok(Err(Problem::Broken(why))) => failure.because(self.cx.one_line(&why)),
            _ => failure,
        }
    }

    /// Tries a layer until it works. `None` if it cannot be checked.
    async fn retry<T>(&self, layer: Layer, mut attempt: impl AsyncFnMut() -> Result<T, Problem>) -> Option<T> {
        let began = Instant::now();
        self.findings.send_modify(|findings| findings.begin(layer));
        loop {
            let asked = Instant::now();
            let why = match attempt().await {
                Ok(value) => {
                    self.findings.send_modify(|findings| findings.pass(layer));
                    return Some(value);
                }
                Err(Problem::Unchecked(why)) => why,
                Err(Problem::MaybeIntended(why)) if began.elapsed() > patience(self.cx) => why,
                Err(problem) => {
                    self.findings.send_modify(|findings| findings.set(layer, problem));
                    // The attempts must leave a slow guest time for its own work.
                    sleep((asked.elapsed() * 4).clamp(self.cx.limit(PAUSE_MIN), self.cx.limit(PAUSE_MAX))).await;
                    continue;
                }
            };
            self.skip(layer, why);
            return None;
        }
    }

    fn skip(&self, layer: Layer, why: impl Into<String>) {
        self.findings.send_modify(|findings| findings.set(layer, Problem::Unchecked(why.into())));
    }

    fn faults(&self) -> Option<&ActiveFaults> {
        if let Occasion::Step(faults) = &self.occasion { Some(faults) } else { None }
    }

    async fn list(&self, query: &ObjectQuery) -> Result<Vec<Value>, guest::cluster::ClusterError> {
        Ok(self.cluster.api().list_objects(query).await?.into_values().collect())
    }
}

/// Selects the objects of a kind in k3s's own namespace.
fn system(version: &str, plural: &str) -> ObjectQuery {
    let kind = ResourceKind { version: version.to_owned(), ..ResourceKind::core("", plural, true) };
    ObjectQuery { kind, namespace: COMPONENTS_NAMESPACE.to_owned(), name: None, fields: None, selector: None }
}

/// Selects all objects of a kind.
fn everywhere(version: &str, plural: &str) -> ObjectQuery {
    let mut query = system(version, plural);
    query.kind.namespaced = false;
    query
}

fn named(query: ObjectQuery, name: &str) -> ObjectQuery {
    ObjectQuery { name: Some(name.to_owned()), ..query }
}
