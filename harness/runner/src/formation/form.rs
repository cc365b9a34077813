//! Forms the cluster: starts k3s on one node after the other, from the first server to the last that joins.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use guest::Guest;
use lab::Lab;
use model::plan::{NodePlan, Phase};
use record::exit::Blame;
use record::failure::Failure;

use crate::cluster::access::{Access, Cluster};
use crate::cluster::health::Occasion;
use crate::cluster::k3s_unit;
use crate::cluster::node_leases::FirstLeases;
use crate::cluster::prewarm;
use crate::cluster::settle::{QuietFor, settle};
use crate::cluster::unit_watch::UnitWatch;
use crate::cluster::verify;
use crate::context::Context;
use crate::formation::join;
use crate::formation::new_node::NewNode;
use crate::formation::primary;

/// Forms the cluster, from the first start of k3s to the verify phase.
pub(crate) async fn form(cx: &Context, lab: &Lab, guests: &BTreeMap<String, Guest>) -> Result<Arc<Access>, Failure> {
    let joined = Box::pin(start_in_turn(cx, lab, guests)).await?;
    settle_and_verify(cx, guests, joined).await
}

/// A cluster whose nodes have all joined.
pub(super) struct Joined<'a> {
    pub(super) cluster: Cluster<'a>,
    last: &'a NodePlan,
    leases: FirstLeases,
}

pub(super) async fn settle_and_verify(
    cx: &Context,
    guests: &BTreeMap<String, Guest>,
    Joined { cluster, last, leases }: Joined<'_>,
) -> Result<Arc<Access>, Failure> {
    let settled = settle(cx, &cluster, &last.name, QuietFor::LastPeriod);
    let settle_ms = if cx.plan.without.contains(&Phase::Settle) { 0 } else { cx.plan.settle_ms };
    let occasion = Occasion::Formed(leases.due_within(Duration::from_millis(settle_ms)));
    Box::pin(verify::verify(cx, guests, &cluster, occasion, settled)).await?;
    Ok(cluster.access)
}

pub(super) async fn start_in_turn<'a>(
    cx: &'a Context,
    lab: &'a Lab,
    guests: &'a BTreeMap<String, Guest>,
) -> Result<Joined<'a>, Failure> {
    let first = cx.first_server()?;
    let checks =
        cx.plan.members().map(async |node| k3s_unit::check_named_files(cx, guest_of(guests, node)?, node).await);
    let checked = cx.guard.race("the files that k3s needs", cx.deadline(Phase::Primary), try_join_all(checks)).await;
    checked.map_err(|failure| failure.in_phase(Phase::Primary))?;
    let mut started = start_first(cx, guests).await?;
    let new_node = |node| NewNode::of(cx, lab, guests, node);
    let (mut cluster, newest) = if first.parts().control_plane {
        (primary::begin(new_node(first)?, None).await?, first)
    } else {
        let etcd = primary::begin_etcd(new_node(first)?).await?;
        let api = new_node(cx.first_api()?)?;
        if !cx.skip_if_left_out(Phase::Prewarm) {
            prewarm::prewarm(cx, api.guest, api.node).await?;
        }
        (primary::begin(api, Some(etcd)).await?, api.node)
    };
    if cx.plan.joiners().next().is_none() {
        cx.skip(Phase::Prewarm, "single-node cluster");
        cx.skip(Phase::Join, "single-node cluster");
    }
    let mut last = newest;
    let mut leases = FirstLeases::new();
    leases.note_ready(newest.k3s_name());
    for node in cx.plan.joiners().filter(|node| node.name != newest.name) {
        // After a join, staying quiet is part of the test.
        let until = if last.name == first.name { QuietFor::Idle } else { QuietFor::WholePeriod };
        settle(cx, &cluster, &last.name, until).await?;
        let joiner = new_node(node)?;
        if !cx.skip_if_left_out(Phase::Prewarm) {
            prewarm::prewarm(cx, joiner.guest, node).await?;
        }
        let start = async {
            leases.note_start(cluster.api().heartbeats().await.ok());
            match started.remove(node.name.as_str()) {
                Some(watch) => Ok(watch),
                None => joiner.start(Some(&cluster.access.token)).await,
            }
        };
        let server = join::join(joiner, &cluster, start).await?;
        leases.note_ready(node.k3s_name());
        cluster.servers.extend(server);
        last = node;
    }
    Ok(Joined { cluster, last, leases })
}

pub(super) fn guest_of<'a>(guests: &'a BTreeMap<String, Guest>, node: &NodePlan) -> Result<&'a Guest, Failure> {
    guests.get(&node.name).ok_or_else(|| Failure::new(Blame::Harness, format!("no connection to {}", node.name)))
}

/// Starts k3s on the agents that must start before the first server.
async fn start_first<'a>(
    cx: &'a Context,
    guests: &'a BTreeMap<String, Guest>,
) -> Result<BTreeMap<&'a str, UnitWatch<'a>>, Failure> {
    let mut started = BTreeMap::new();
    for node in cx.plan.started_first() {
        let watch = primary::start_first(cx, guest_of(guests, node)?, node, cx.recorder.subscribe()).await?;
        started.insert(node.name.as_str(), watch);
    }
    Ok(started)
}
