//! The join phase: starts k3s on one further node, and waits until the node is Ready. Nodes join one after the other.

use super::new_node::NewNode;
use crate::cluster::access::{Cluster, Server};
use crate::cluster::ready_nodes::{describe, expected, wait_ready};
use crate::cluster::unit_watch::{UnitWatch, with_progress};
use crate::context::PhaseResult;
use model::plan::Phase;
use model::scenario::Role;
use record::event::Part;
use record::failure::Failure;

/// Starts k3s on a joining node by awaiting `start`, and waits until the first server sees the node Ready with its
/// roles. Returns `None` for an agent.
pub(crate) async fn join<'a>(
    new: NewNode<'a>,
    cluster: &Cluster<'_>,
    start: impl Future<Output = Result<UnitWatch<'_>, Failure>>,
) -> Result<Option<Server<'a>>, Failure> {
    let NewNode { cx, node, guest, .. } = new;
    let part = Part::of(Phase::Join, Some(&node.name));
    let joined = async {
        let mut watch = start.await?;
        watch.started().await?;
        cx.progress(Phase::Join, Some(&node.name), "k3s is up; waiting for the node to be Ready");
        let wanted = [expected(cx, node, false)];
        let ready = async { Ok(wait_ready(cx, &part, cluster.api(), &wanted).await) };
        // The connections that settle and verify need are opened while the node's kubelet gets ready.
        let opened = async {
            match node.role {
                Role::Server => Server::open(cx, guest, node, &cluster.access).await.map(Some),
                Role::Agent | Role::Helper => Ok(None),
            }
        };
        let (nodes, server) = tokio::select! {
            both = async { tokio::try_join!(ready, opened) } => both?,
            failure = watch.failed_for_good() => return Err(failure),
        };
        Ok(PhaseResult::new(server, format!("{}{}", describe(&nodes), watch.note())).after(watch.starts()))
    };
    let waits_for = format!("{} to start and the node to be Ready", node.k3s_unit);
    cx.phase(
        Phase::Join,
        Some(&node.name),
        waits_for,
        with_progress(cx, &part, &node.name, new.supervise(Box::pin(joined))),
    )
    .await
}
