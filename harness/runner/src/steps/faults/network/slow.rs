//! The `slow` step on NICs: adds delay, packet loss or a rate limit to what nodes send.

use kvm::relay::{Direction, Effect, Frames, Shaping};
use model::plan::{AddressPlan, NodePlan};
use model::scenario::steps::Slow;
use record::failure::Failure;

use super::relayed::Relayed;
use super::traffic::Traffic;
use crate::steps::CurrentStep;

pub(in crate::steps) async fn run(step: &CurrentStep<'_>, slow: &Slow) -> Result<(), Failure> {
    step.plan.nodes.iter().try_for_each(|node| step.check_is_on(node))?;
    let subject = format!("{} on {}", slow.nics.join(", "), step.plan.nodes.join(", "));
    let frames = |node: &String| Frames { nics: slow.nics.clone(), direction: Direction::Sent, ..Frames::of(node) };
    let is_affected = |node: &NodePlan, own: &AddressPlan| {
        slow.nics.iter().any(|nic| node.nics_under(&own.parent).contains(&nic.as_str()))
    };
    let slowing = Relayed {
        subject,
        applied: "slowed".to_owned(),
        lifted: "restored".to_owned(),
        frames: step.plan.nodes.iter().map(frames).collect(),
        effect: Effect::Slow(Shaping {
            delay: slow.delay.unwrap_or_default(),
            jitter: slow.jitter.unwrap_or_default(),
            loss: slow.loss_share(),
            bits_per_s: slow.bits_per_s(),
        }),
        traffic: Traffic::sent_by(&step.nodes(), is_affected),
    };
    Box::pin(slowing.inject(step)).await
}
