//! Checks that the objects which meet a wait's condition do so now, and not only according to an earlier status.

use guest::cluster::{ClusterApi, ObjectQuery};
use serde_json::Value;

use super::condition::Check;
use super::{ClusterIdentity, CurrentStep, last_outage};
use crate::cluster::freshness::{Freshness, Inspector, Subject};

pub(super) async fn judge(
    step: &CurrentStep<'_>,
    (api, query): (&ClusterApi, &ObjectQuery),
    check: &Check,
    objects: &[Value],
) -> Freshness {
    let steps = step.steps;
    let Some(claim) = check.claim() else { return Freshness::Fresh };
    let Some(subject) = Subject::of(&query.kind) else {
        let outage = steps.with_changes(|changes| changes.last_outage.clone());
        let unchanged = outage.and_then(|outage| last_outage::first_unchanged(&outage, objects));
        return unchanged.map_or(Freshness::Fresh, Freshness::Unknown);
    };

    let machines = || steps.cx.plan.nodes.iter().map(|node| node.name.as_str());
    let inspector = Inspector {
        paused: machines().filter(|name| steps.is_paused(name)).collect(),
        off: machines().filter(|name| steps.is_off(name)).collect(),
        units_may_differ: steps.identity == ClusterIdentity::LookedUp,
        ..Inspector::new(steps.cx, api, steps.guests)
    };
    inspector.judge(subject, objects, claim).await
}
