//! Limits the time of a check, and reports its outcome.

use std::time::Duration;

use futures::future::{FusedFuture, join_all};
use model::plan::CheckPlan;
use record::cluster_check::{CheckRecord, LayerRecord};
use record::event::Part;
use record::exit::Blame;
use record::failure::Failure;
use support::text::{human_ms, millis};
use tokio::time::{Instant, sleep_until, timeout};

use super::cpu_waits::CpuWaits;
use super::findings::CHECK_FAILED;
use super::layers::needs_cpu_time;
use super::outcome::Outcome;
use super::{ANSWER_MAX, Check, Layer, Problem, RENEWAL_PERIOD, patience};
use crate::context::{Context, DependsOn, PhaseResult, guest_failure};

/// How long the nodes may take to import or pull their images, on hardware.
const IMAGES_MAX: Duration = Duration::from_secs(300);

/// By how much [`Check::conclude`] may exceed its deadline.
pub(crate) fn overtime(cx: &Context) -> Duration {
    2 * patience(cx) + cx.limit(IMAGES_MAX + 8 * ANSWER_MAX)
}

impl Check<'_> {
    /// Waits for the end of `run` if the cluster is as `planned`, and adds to that note what has worked. Progress
    /// is reported for `part`.
    ///
    /// # Errors
    /// What is still broken `until` then. The time that nodes need to get their images is added.
    pub(crate) async fn conclude(
        &self,
        planned: Result<String, Failure>,
        mut run: impl FusedFuture + Unpin,
        part: &Part,
        until: Instant,
    ) -> Result<PhaseResult<()>, Failure> {
        let began = Instant::now();
        if planned.is_ok() && !run.is_terminated() {
            tokio::select! {
                biased;
                _ = &mut run => {}
                () = self.wait_for_deadline(part, self.time_limit(until)) => {}
            }
        }
        drop(run);
        self.abandon_objects().await;
        self.is_ending.send_replace(true);

        let outcome = Outcome::of(&self.findings.borrow(), self.occasion.disabling_fault());
        self.record(&outcome, part);
        let planned = match planned {
            Ok(note) => note,
            Err(failure) => return Err(self.explain(failure).await),
        };
        if let Some(failure) = self.findings.borrow().hopeless() {
            return Err(failure.clone());
        }

        self.report(&outcome, part).await;
        match self.failure(&outcome, began.elapsed()) {
            Some(failure) => Err(self.lost_connection(&failure).await.unwrap_or(failure)),
            None => Ok(PhaseResult::new((), format!("{planned}; {}", outcome.summary()))),
        }
    }

    fn time_limit(&self, until: Instant) -> Duration {
        let can_fail = self.occasion.disabling_fault().is_none();
        // The deadline may be too short for a renewal of a lease.
        if can_fail { (until - Instant::now()).max(3 * RENEWAL_PERIOD) } else { patience(self.cx) }
    }

    /// Reports what is broken, until the nodes have had `time` with their images, or waiting is of no use.
    async fn wait_for_deadline(&self, part: &Part, time: Duration) {
        let began = Instant::now();
        let images_until = began + self.cx.limit(IMAGES_MAX);
        let mut until = began + time;
        let mut deletion_began = None;
        let mut lowest_broken = None;
        let mut broken_since = began;

        let mut changes = self.findings.subscribe();
        loop {
            let findings = changes.borrow_and_update().clone();
            if findings.hopeless().is_some() {
                return;
            }
            if findings.is_awaiting_image() {
                until = Instant::now().min(images_until) + time;
            }
            // The tests may have used up the time.
            if !findings.is_settled(Layer::PodDeletion) {
                until = until.max(*deletion_began.get_or_insert_with(Instant::now) + patience(self.cx));
            }

            // In a healthy cluster too, each layer takes a moment.
            let (layer, cause) = findings.causes().next().unzip();
            if layer != lowest_broken {
                lowest_broken = layer;
                broken_since = Instant::now();
            } else if let Some(cause) = cause
                && broken_since.elapsed() > RENEWAL_PERIOD + self.cx.limit(ANSWER_MAX)
            {
                self.cx.part_progress(part, self.cx.one_line(cause));
            }

            tokio::select! {
                () = sleep_until(until) => return,
                _ = changes.changed() => {}
            }
        }
    }

    /// The failure to report in place of `seen` if a node no longer answers over SSH. All requests of the check go through
    /// SSH, also those to the API and to pods, so a lost connection looks like a defect of any layer.
    async fn lost_connection(&self, seen: &Failure) -> Option<Failure> {
        // Such a fault may have stopped a node on purpose.
        if self.occasion.disabling_fault().is_some() {
            return None;
        }
        let limit = self.cx.limit(2 * ANSWER_MAX);
        let answers = join_all(self.members.iter().map(|member| member.guest.exec_ok("true", limit))).await;
        let (member, error) =
            self.members.iter().zip(answers).find_map(|(member, answer)| Some((member, answer.err()?)))?;
        let name = &member.node.name;
        let doing = format!("{CHECK_FAILED}: {name} does not answer over SSH");
        let failure = guest_failure(DependsOn::Nothing, doing, &error).on(name);
        Some(failure.because(format!("also: {}", seen.one_line())))
    }

    /// Adds a lost connection or a broken cluster network to a wait for the nodes that has timed out.
    async fn explain(&self, failure: Failure) -> Failure {
        if !failure.timed_out {
            return failure;
        }
        if let Some(lost) = self.lost_connection(&failure).await {
            return lost;
        }
        match timeout(self.cx.limit(2 * ANSWER_MAX), self.paths(Layer::ClusterNetwork)).await {
            Ok(Err(Problem::Broken(why))) => failure.because(self.cx.one_line(&why)),
            _ => failure,
        }
    }

    /// The layers as the run's records have them.
    pub(super) fn records(&self, outcome: &Outcome) -> Vec<LayerRecord> {
        let mut layers = outcome.layers.clone();
        for reason in layers.iter_mut().filter_map(|layer| layer.reason.as_mut()) {
            *reason = self.cx.one_line(reason);
        }
        layers
    }

    fn record(&self, outcome: &Outcome, part: &Part) {
        self.cx.remarks().has_tested_pods |= matches!(self.findings.borrow().result(Layer::Pods), Some(Ok(())));
        self.cx.add_cluster_check(CheckRecord { step: part.step.clone(), layers: self.records(outcome) });
    }

    /// Adds to the summary what does not fail the run.
    async fn report(&self, outcome: &Outcome, part: &Part) {
        let place = part.step.as_ref().map_or_else(|| "in phase verify".to_owned(), |step| format!("in step {step}"));
        self.report_degraded(&place).await;
        if let Some(warning) = &outcome.warning {
            self.cx.add_warning(&format!("{place}: {warning}"));
        }
        for caveat in outcome.excused.iter().chain(&outcome.unchecked) {
            self.cx.add_caveat(caveat);
        }
    }

    pub(super) fn failure(&self, outcome: &Outcome, waited: Duration) -> Option<Failure> {
        let ((layer, first), others) = outcome.errors.split_first()?;
        let blame = self.findings.borrow().blame(*layer);
        let mut failure = Failure::new(blame, self.cx.one_line(first))
            .because(format!("gave up on layer {layer} after {}", human_ms(millis(waited))));
        for (_, other) in others {
            failure = failure.because(format!("also: {}", self.cx.one_line(other)));
        }
        if blame != Blame::Product {
            return Some(failure);
        }

        let broken: Vec<Layer> = outcome.errors.iter().map(|(layer, _)| *layer).collect();
        let shortage = self.cpu_waits.until(&CpuWaits::now(self.cx));
        Some(blamed(failure, &broken, shortage, &self.cx.plan.check))
    }
}

/// Blames the host if a `shortage` of its CPUs explains all `broken` layers. Otherwise says how to leave them out.
fn blamed(failure: Failure, broken: &[Layer], shortage: Option<String>, plan: &CheckPlan) -> Failure {
    if let Some(shortage) = shortage.filter(|_| broken.iter().copied().all(needs_cpu_time)) {
        let failure = Failure { blame: Blame::Environment, ..failure };
        return failure.because(shortage).hint("stop other work on this host, or use a host with more cores");
    }
    let except: Vec<String> = plan.left_out().chain(broken.iter().copied()).map(|layer| layer.to_string()).collect();
    failure.hint(format!("if this is intended, set `verify_cluster: {{except: [{}]}}`", except.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_leaves_out_the_broken_layers_and_keeps_those_of_the_scenario() {
        let plan = serde_json::from_str(r#"{"verify_cluster": {"except": ["node-ports"]}}"#).unwrap();
        let failure = blamed(Failure::product("a"), &[Layer::OtherNetworks, Layer::Dns], None, &plan);
        let expected = "if this is intended, set `verify_cluster: {except: [node-ports, other-networks, dns]}`";
        assert_eq!(failure.hint.as_deref(), Some(expected));
    }

    #[test]
    fn a_starved_host_explains_a_late_pod_but_not_a_broken_path() {
        let blame = |broken: &[Layer], shortage: Option<&str>| {
            blamed(Failure::product("a"), broken, shortage.map(str::to_owned), &CheckPlan::default()).blame
        };
        assert_eq!(blame(&[Layer::Pods], Some("starved")), Blame::Environment);
        assert_eq!(blame(&[Layer::Pods], None), Blame::Product);
        assert_eq!(blame(&[Layer::PodNetwork, Layer::Logs], Some("starved")), Blame::Product);
    }
}
