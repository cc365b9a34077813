//! Reacts to what k3s logs on the nodes, whoever has started it: the harness, an installer, a script or a reboot.

use std::collections::BTreeMap;

use guest::Guest;
use tokio::task::JoinSet;

use super::containerd_log;
use super::fresh_heartbeat::HeartbeatWait;
use crate::context::Context;

/// Watches the nodes until the result is dropped.
#[must_use]
pub(crate) fn watch(cx: &Context, guests: &BTreeMap<String, Guest>) -> JoinSet<()> {
    let nodes = || {
        let in_cluster = cx.plan.nodes.iter().filter(|node| node.role.in_cluster());
        in_cluster.filter_map(|node| Some((node, guests.get(&node.name)?.clone())))
    };
    let servers: Vec<Guest> = nodes().filter(|(node, _)| node.parts().control_plane).map(|(_, guest)| guest).collect();
    let mut tasks = JoinSet::new();
    for (node, guest) in nodes() {
        let wait = HeartbeatWait { node: node.clone(), servers: servers.clone(), sink: cx.sink.clone() };
        tasks.spawn(wait.shorten(cx.recorder.subscribe()));
        let path = node.data_path(k3s::paths::CONTAINERD_LOG);
        tasks.spawn(containerd_log::show_after_exit(guest, path, cx.sink.clone(), cx.recorder.subscribe()));
    }
    tasks
}
