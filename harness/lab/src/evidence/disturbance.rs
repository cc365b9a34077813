//! Deliberate disturbances of the cluster. Evidence is still recorded during one, but failures that the disturbance can
//! cause raise no alarm. The catalogue marks these failures with `deliberate_cause`.

use std::sync::Arc;

use model::scenario::Role;

use super::{Recorder, Shared, lock};
use record::run_clock;

/// A deliberate disturbance that lasts until this value is dropped: for one step, or longer, as for a node that stays
/// off. Several may be active at once.
#[must_use = "the disturbance is over as soon as this value is dropped"]
pub struct Disturbance {
    shared: Arc<Shared>,
    of: Disturbed,
    /// Its number among the effects of steps.
    period: Option<usize>,
}

impl Disturbance {
    /// Names what the scenario has done, such as `step 3 partition`. What follows is reported as its effect.
    pub fn by(mut self, cause: String) -> Self {
        self.period = Some(lock(&self.shared.step_effects).begin(cause, self.of.clone()));
        self
    }
}

/// What is disturbed on purpose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Disturbed {
    Cluster,
    Node(String, Role),
}

impl Disturbed {
    /// The node; `None` is the whole cluster.
    pub(super) fn node(&self) -> Option<&str> {
        match self {
            Self::Cluster => None,
            Self::Node(name, _) => Some(name),
        }
    }

    /// Whether this disturbance can make the k3s on `node` exit. A server needs the other servers for quorum, and
    /// possibly a helper that hosts the datastore. No other node depends on an agent.
    pub(super) fn can_end_k3s_of(&self, node: &str) -> bool {
        match self {
            Self::Cluster => true,
            Self::Node(name, role) => name == node || *role != Role::Agent,
        }
    }
}

impl Recorder {
    /// Announces that the whole cluster is about to be disturbed on purpose. Only failures that no disturbance causes,
    /// such as a guest kernel panic, still raise the alarm.
    pub fn announce_disturbance(&self) -> Disturbance {
        self.disturb(Disturbed::Cluster)
    }

    /// Announces that a node is about to be disturbed on purpose. On other nodes, the alarm is suppressed only for
    /// failures that this can cause, such as the loss of the etcd leader.
    pub fn announce_disturbance_of(&self, node: &str, role: Role) -> Disturbance {
        self.disturb(Disturbed::Node(node.to_owned(), role))
    }

    fn disturb(&self, of: Disturbed) -> Disturbance {
        self.shared.begin_disturbance(&of);
        Disturbance { shared: Arc::clone(&self.shared), of, period: None }
    }
}

impl Drop for Disturbance {
    fn drop(&mut self) {
        self.shared.end_disturbance(&self.of);
        if let Some(period) = self.period {
            lock(&self.shared.step_effects).end(period);
        }
    }
}

impl Shared {
    pub(super) fn begin_disturbance(&self, of: &Disturbed) {
        lock(&self.classifier).begin_disturbance(of.node());
        lock(&self.disturbed).push(of.clone());
    }

    pub(super) fn end_disturbance(&self, of: &Disturbed) {
        lock(&self.classifier).end_disturbance(of.node(), run_clock::now());
        let mut active = lock(&self.disturbed);
        if let Some(at) = active.iter().position(|other| other == of) {
            active.swap_remove(at);
        }
        let rest = active.clone();
        drop(active);
        let is_over = |node: &str| of.can_end_k3s_of(node) && !rest.iter().any(|other| other.can_end_k3s_of(node));
        lock(&self.starts).forget_ends(is_over);
    }

    /// Whether an active disturbance can make the k3s on `node` exit.
    pub(super) fn is_disturbed(&self, node: &str) -> bool {
        lock(&self.disturbed).iter().any(|disturbed| disturbed.can_end_k3s_of(node))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use verdict::{Evidence, Source};

    use super::super::crash_loop::StuckK3s;
    use super::super::testing::Bench;
    use super::*;
    use crate::Alarm;

    const REJECTED: &str =
        "level=fatal msg=\"preparing server: failed to validate token: https://10.0.0.1:6443/v1-k3s: 401\"";

    fn log_line(bench: &Bench, node: &str, text: &str) {
        bench.pump.observe(&Evidence::new(Some(node), Source::journal(), Some(run_clock::now()), text));
    }

    /// The node for which the alarm was raised, if any.
    fn alarmed_node(bench: &Bench) -> Option<String> {
        match bench.guard.alarm()? {
            Alarm::Fatal { node, .. } => node,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn expected_failure_does_not_abort_a_later_step_but_a_new_one_does() {
        let bench = Bench::new().await;
        tokio::time::pause();
        let step = bench.pump.recorder().announce_disturbance();
        log_line(&bench, "server-2", REJECTED);
        drop(step);
        tokio::time::advance(Duration::from_secs(300)).await;
        bench.pump.shared.poll();
        assert_eq!(alarmed_node(&bench), None);
        log_line(&bench, "server-2", REJECTED);
        tokio::time::advance(Duration::from_secs(59)).await;
        bench.pump.shared.poll();
        assert_eq!(alarmed_node(&bench), None, "it has a minute to recover");
        // Only monotonic time counts, not the host's wall clock, which has hardly moved in this test.
        tokio::time::advance(Duration::from_secs(2)).await;
        bench.pump.shared.poll();
        assert_eq!(alarmed_node(&bench).as_deref(), Some("server-2"));
    }

    #[tokio::test]
    async fn stuck_k3s_raises_the_alarm_unless_an_outage_explains_it() {
        for (off, role, alarms) in [
            ("agent-1", Role::Agent, true),
            ("server-2", Role::Server, false),
            ("db", Role::Helper, false),
            ("server-1", Role::Server, false),
        ] {
            let bench = Bench::new().await;
            let outage = bench.pump.recorder().announce_disturbance_of(off, role);
            let stuck = StuckK3s { ends: 3, same: true, fatal_message: "level=fatal msg=no".to_owned() };
            let mark_stuck =
                || bench.pump.shared.mark_stuck("server-1", "k3s-server.service", run_clock::now(), &stuck);
            mark_stuck();
            assert_eq!(alarmed_node(&bench).is_some(), alarms, "{off} is off");
            drop(outage);
            mark_stuck();
            assert_eq!(alarmed_node(&bench).as_deref(), Some("server-1"), "{off} is on again");
        }
    }

    #[tokio::test]
    async fn kernel_panic_raises_the_alarm_while_another_node_is_off() {
        let bench = Bench::new().await;
        let _off = bench.pump.recorder().announce_disturbance_of("server-2", Role::Server);
        let _step = bench.pump.recorder().announce_disturbance();
        log_line(&bench, "server-1", "panic: bootstrap data already found and encrypted with different token");
        assert_eq!(alarmed_node(&bench), None, "the step's own doing");
        log_line(&bench, "server-1", "Kernel panic - not syncing: Fatal exception");
        assert_eq!(alarmed_node(&bench).as_deref(), Some("server-1"));
    }
}
