//! Formation in a scenario with `any` for a moment: records the first start of k3s, or continues from a recorded state.

use std::collections::BTreeMap;
use std::sync::Arc;

use guest::Guest;
use lab::Lab;
use model::plan::Phase;
use model::scenario::Moment;
use record::failure::Failure;

use super::form::{settle_and_verify, start_in_turn};
use super::new_node::NewNode;
use super::primary;
use crate::cluster::access::Access;
use crate::cluster::health::{Check, Occasion};
use crate::cluster::power_cuts::first_start;
use crate::context::Context;
use crate::context::recorded::StateToBoot;

/// Whether the scenario has `cut_first_start: any`.
pub(super) fn is_wanted(cx: &Context) -> bool {
    cx.plan.first_start_cuts.values().any(|moment| *moment == Moment::Any)
}

/// Forms the cluster, and logs the writes of its server meanwhile.
pub(super) async fn record(cx: &Context, lab: &Lab, guests: &BTreeMap<String, Guest>) -> Result<Arc<Access>, Failure> {
    let start = async {
        let joined = Box::pin(start_in_turn(cx, lab, guests)).await?;
        // k3s's own pods belong to its first start. Those of the check do not.
        Box::pin(Check::new(cx, guests, &joined.cluster, Occasion::Formed(None)).wait_for_own_pods()).await?;
        Ok(joined)
    };
    let server = NewNode::of(cx, lab, guests, cx.first_server()?)?;
    let joined = first_start::record(server.machine()?, start).await?;
    settle_and_verify(cx, guests, joined).await
}

/// Waits for the k3s that a machine starts by itself after it has booted a state.
pub(super) async fn recover(
    cx: &Context,
    lab: &Lab,
    guests: &BTreeMap<String, Guest>,
    state: &StateToBoot,
) -> Result<Arc<Access>, Failure> {
    if cx.plan.recorded_step().is_none() {
        let joined = Box::pin(start_in_turn(cx, lab, guests)).await?;
        state.note_recovered();
        return settle_and_verify(cx, guests, joined).await;
    }

    // The scenario's steps decide what the cluster has to do after the cut.
    let cluster = primary::begin(NewNode::of(cx, lab, guests, cx.first_server()?)?, None).await?;
    for phase in [Phase::Prewarm, Phase::Join, Phase::Settle, Phase::Verify] {
        cx.skip(phase, "the cluster has formed in the recording");
    }
    Ok(cluster.access)
}
