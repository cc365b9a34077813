//! What a plan says beside a step's name: where the step does more than that name, and the options that change it.

use super::StepPlan;
use crate::scenario::steps::{Action, DiskRequests, EtcdRole, Fault, K3sAction, K3sStep, NodeAction, OnNodes};

const SCRIPT_CHARS_MAX: usize = 60;

/// The remark in parentheses after a space, or nothing.
pub(super) fn remark(planned: &StepPlan) -> String {
    let text = planned.step.text();
    let first_line =
        |script: &str| support::text::shorten(script.trim().lines().next().unwrap_or_default(), SCRIPT_CHARS_MAX);
    let options = [
        text.read_back.as_deref().map(|script| format!("read_back: {}", first_line(script))),
        text.disks.as_ref().map(|disks| format!("disks: {}", disks.0.join(", "))),
        text.loss_max.map(|time| format!("loss_max: {time}")),
        text.hardware_clock.map(|clock| format!("hardware_clock: {}", String::from(clock))),
    ];

    let mut remarks = match &planned.step.action {
        Action::K3s(k3s) => of_k3s(planned, k3s),
        Action::Node(NodeAction::Off) => vec!["cuts the power, without a shutdown".to_owned()],
        Action::Node(_) if planned.step.replaces_root() => vec!["removes nothing from the cluster".to_owned()],
        Action::Fault(Fault::DiskErrors(DiskRequests::Writes)) => vec!["writes fail, reads succeed".to_owned()],
        _ => Vec::new(),
    };
    remarks.extend(options.into_iter().flatten());
    if remarks.is_empty() { String::new() } else { format!(" ({})", remarks.join("; ")) }
}

fn of_k3s(planned: &StepPlan, k3s: &K3sStep) -> Vec<String> {
    let may_be_several = planned.nodes.len() != 1 && planned.step.on != OnNodes::Etcd(EtcdRole::Leader);
    let order = match k3s.action {
        K3sAction::Snapshot | K3sAction::Restore => None,
        _ if !may_be_several => None,
        K3sAction::Start => Some("at once"),
        _ if k3s.at_once => Some("at once"),
        _ => Some("one by one"),
    };
    let removed = k3s.removed_flags.iter().map(|flag| format!("removes {flag}"));
    order.into_iter().chain(side_effect(k3s)).map(str::to_owned).chain(removed).collect()
}

/// What the action does that an operator's command of the same name would not.
fn side_effect(k3s: &K3sStep) -> Option<&'static str> {
    match k3s.action {
        K3sAction::Stop if k3s.keep_containers => Some("keeps the containers"),
        K3sAction::Stop => Some("also stops the containers"),
        K3sAction::Configure | K3sAction::RotateCertificates => Some("also restarts k3s"),
        K3sAction::Join if k3s.refusal.is_some() || k3s.at_once => Some("wipes k3s's data first"),
        K3sAction::Join => Some("wipes k3s's data first, and waits for the cluster to settle"),
        K3sAction::Leave | K3sAction::Rejoin => Some("also deletes the Node object, and wipes k3s's data"),
        K3sAction::Restore => Some("also wipes the other servers, which join again"),
        K3sAction::Restart | K3sAction::Start | K3sAction::Snapshot | K3sAction::Upgrade => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::plan;
    use crate::plan::testing::{inputs, shipped};

    #[test]
    fn a_plan_says_where_a_step_does_more_than_its_name() {
        let remark_on = |step: &Value| {
            let mut loaded = shipped("simple");
            loaded.scenario.steps = serde_json::from_value(json!([step])).unwrap();
            remark(&plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap().steps[0])
        };
        for (step, expected) in [
            (json!({"k3s": "stop"}), " (one by one; also stops the containers)"),
            (json!({"k3s": "stop", "on": "leader", "keep_containers": true}), " (keeps the containers)"),
            (json!({"k3s": "restart", "on": "followers"}), " (one by one)"),
            (json!({"k3s": "restart", "at_once": true}), " (at once)"),
            (json!({"k3s": "restart", "on": "server-1"}), ""),
            (
                json!({"k3s": "configure", "on": "server-1", "config": {"debug": null, "node-label": [], "v": ""}}),
                " (also restarts k3s; removes debug; removes node-label)",
            ),
            (json!({"node": "off", "on": "server-1"}), " (cuts the power, without a shutdown)"),
        ] {
            assert_eq!(remark_on(&step), expected, "{step}");
        }
    }
}
