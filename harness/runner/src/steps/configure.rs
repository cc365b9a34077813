//! Changes k3s's flags: the `config` of `k3s: configure` and `k3s: upgrade`.

use model::plan::{NodePlan, is_given};
use model::scenario::K3sConfig;
use model::scenario::steps::{K3sStep, Members, starts_etcd};
use record::failure::Failure;

use super::k3s::{names, on_each_node, servers_first, start_with};
use super::{CurrentStep, Outcome};
use crate::context::PhaseResult;

pub(super) async fn configure(step: &CurrentStep<'_>, k3s: &K3sStep) -> Outcome {
    let all = arguments(&k3s.config, |_| true);
    let mut note = String::new();
    for node in step.nodes() {
        let flags = flags_for(step, &k3s.config, node);
        let missing: Vec<&str> = all.iter().filter(|flag| !flags.contains(flag)).map(String::as_str).collect();
        if !missing.is_empty() {
            note.push_str(&format!(
                "; {} did not get {} (not supported on {}s)",
                node.name,
                missing.join(" "),
                node.role
            ));
        }
    }
    on_each_node(step, async |node| restart_reconfigured(step, k3s, node).await).await?;
    if starts_etcd(k3s) {
        step.steps.cx.with_members(Members::begin_etcd);
    }
    Ok(PhaseResult::new((), format!("done on {}{note}", names(&servers_first(step)))))
}

/// Restarts k3s on a node with the step's flags.
pub(super) async fn restart_reconfigured(
    step: &CurrentStep<'_>,
    k3s: &K3sStep,
    node: &NodePlan,
) -> Result<(), Failure> {
    start_with(step, &reconfigured(step, k3s, node), None).await?;
    // Only save them now: a flag that k3s rejects must not remain when a later step corrects it.
    save_flags(step, k3s, node);
    Ok(())
}

/// Makes the step's flags those of all future starts of a node's k3s.
pub(super) fn save_flags(step: &CurrentStep<'_>, k3s: &K3sStep, node: &NodePlan) {
    step.change_k3s_args(node, reconfigured(step, k3s, node).command_line().to_vec());
    for flag in &k3s.removed_flags {
        step.steps
            .with_changes(|changes| changes.removed_flags.entry(node.name.clone()).or_default().insert(flag.clone()));
    }
}

/// A node with its current flags, as the step changes them.
pub(super) fn reconfigured(step: &CurrentStep<'_>, k3s: &K3sStep, node: &NodePlan) -> NodePlan {
    let remaining = step.configured(node).without_flags(&k3s.removed_flags);
    let added = flags_for(step, &k3s.config, node);
    remaining.with_command_line(&[remaining.command_line(), &added].concat())
}

/// Returns the step's flags for a node. If the step targets both servers and agents, each gets only the flags that its
/// command supports, as with scenario-wide flags.
fn flags_for(step: &CurrentStep<'_>, config: &K3sConfig, node: &NodePlan) -> Vec<String> {
    let is_for_both = step.nodes().iter().any(|other| other.role != node.role);
    arguments(config, |flag| !is_for_both || is_given(flag, node.role))
}

fn arguments(config: &K3sConfig, is_given: impl Fn(&str) -> bool) -> Vec<String> {
    let given = config.iter().filter(|(name, _)| is_given(name));
    given.flat_map(|(name, value)| value.all().iter().map(move |value| format!("--{name}={value}"))).collect()
}

#[cfg(test)]
mod tests {
    use model::scenario::{FlagValue, Role};

    use super::*;

    #[test]
    fn agents_get_no_flags_that_only_servers_have() {
        let one = |name: &str, value: &str| (name.to_owned(), FlagValue::One(value.to_owned()));
        let config = K3sConfig::from([one("disable", "traefik"), one("kubelet-arg", "max-pods=50"), one("new", "1")]);
        let given = |role| arguments(&config, |flag| is_given(flag, role));
        assert_eq!(given(Role::Server), ["--disable=traefik", "--kubelet-arg=max-pods=50", "--new=1"]);
        assert_eq!(given(Role::Agent), ["--kubelet-arg=max-pods=50"]);
    }
}
