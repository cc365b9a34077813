//! The start of a cluster: k3s on the first server, which initialises it, until there is an API and the server's node is Ready.

use std::sync::Arc;

use super::new_node::NewNode;
use crate::cluster::abandoned_leases;
use crate::cluster::access::{Cluster, Server, read_access, read_token};
use crate::cluster::k3s_unit;
use crate::cluster::ready_nodes::{describe, expected, wait_ready};
use crate::cluster::unit_watch::{Entries, UnitWatch, with_progress};
use crate::context::{Context, PhaseResult};
use guest::Guest;
use guest::answers::token::JoinToken;
use model::plan::{NodePlan, Phase};
use record::event::Part;
use record::failure::Failure;

/// A first server that runs etcd only. Its node registers when another server has brought the API.
pub(crate) struct EtcdServer<'a> {
    guest: &'a Guest,
    node: &'a NodePlan,
    token: JoinToken,
    watch: UnitWatch<'a>,
}

/// Starts the first server with the control plane, and waits until its node is Ready with its roles. This is normally
/// the primary phase. If an etcd-only server has initialised the cluster, this server joins it, and both nodes have to
/// become Ready.
pub(crate) async fn begin<'a>(new: NewNode<'a>, etcd: Option<EtcdServer<'a>>) -> Result<Cluster<'a>, Failure> {
    let NewNode { cx, node, guest, .. } = new;
    let phase = if etcd.is_some() { Phase::Join } else { Phase::Primary };
    let waits_for = format!("{} to start and the node to be Ready", node.k3s_unit);
    let part = Part::of(phase, Some(&node.name));
    let start = async {
        let mut watch = new.start(etcd.as_ref().map(|etcd| &etcd.token)).await?;
        watch.started().await?;
        cx.progress(phase, Some(&node.name), "k3s is up; waiting for the node to be Ready");
        let ended_before = watch.has_ended_before().then_some(watch.last_end());
        let (first, first_watch) = etcd.map(|etcd| ((etcd.guest, etcd.node), etcd.watch)).unzip();
        let ready = async {
            let access = Arc::new(read_access(cx, guest).await?);
            let mut servers = Vec::new();
            let mut wanted = Vec::new();
            for (guest, node) in first.into_iter().chain([(guest, node)]) {
                servers.push(Server::open(cx, guest, node, &access).await?);
                wanted.push(expected(cx, node, false));
            }
            let cluster = Cluster { access, servers };
            if let Some(ended) = ended_before {
                abandoned_leases::remove_abandoned(cx, cluster.api(), &node.name, ended).await;
            }
            let nodes = wait_ready(cx, &part, cluster.api(), &wanted).await;
            Ok::<_, Failure>((cluster, nodes))
        };
        let (cluster, nodes) = tokio::select! {
            ready = ready => ready?,
            failure = watch.failed_for_good() => return Err(failure),
            failure = failed_for_good(first_watch) => return Err(failure),
        };
        Ok(PhaseResult::new(cluster, format!("{}{}", describe(&nodes), watch.note())).after(watch.starts()))
    };
    cx.phase(phase, Some(&node.name), waits_for, with_progress(cx, &part, &node.name, new.supervise(Box::pin(start))))
        .await
}

async fn failed_for_good(watch: Option<UnitWatch<'_>>) -> Failure {
    match watch {
        Some(mut watch) => watch.failed_for_good().await,
        None => std::future::pending().await,
    }
}

/// Starts a first server that has etcd only.
pub(crate) async fn begin_etcd(new: NewNode<'_>) -> Result<EtcdServer<'_>, Failure> {
    let NewNode { cx, node, guest, .. } = new;
    let start = async {
        let mut watch = new.start(None).await?;
        with_progress(cx, &Part::of(Phase::Primary, Some(&node.name)), &node.name, watch.started()).await?;
        let token = read_token(cx, guest).await?;
        let note = format!("etcd is up; the next server will provide the API{}", watch.note());
        let starts = watch.starts();
        Ok(PhaseResult::new(EtcdServer { guest, node, token, watch }, note).after(starts))
    };
    let waits_for = format!("{} to start (etcd only)", node.k3s_unit);
    cx.phase(Phase::Primary, Some(&node.name), waits_for, new.supervise(Box::pin(start))).await
}

/// Starts the k3s of an agent before there is a cluster that it could join.
pub(crate) async fn start_first<'a>(
    cx: &'a Context,
    guest: &'a Guest,
    node: &'a NodePlan,
    entries: Entries,
) -> Result<UnitWatch<'a>, Failure> {
    cx.phase(Phase::Primary, Some(&node.name), format!("{} to start ahead of the first server", node.k3s_unit), async {
        let watch = k3s_unit::start(cx, guest, node, None, entries).await?;
        Ok(PhaseResult::new(watch, "started; it will retry until the cluster is up"))
    })
    .await
}
