//! Connects to the guests of a lab that another process owns.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use guest::{Guest, SshEventSink, SshTarget, parse_private, parse_public};
use lab::inventory::{LivingLab, NodeEntry};
use record::blocking::blocking;
use record::error::CommandError;
use record::exit::Blame;
use tokio::time::timeout;

use crate::context::changes::Changes;

/// Connection timeout for a guest, before scaling for slow hosts. The guest may still be booting.
const CONNECT_LIMIT: Duration = Duration::from_secs(10);
/// Time allowed for the other guests to answer once one has, before scaling for slow hosts.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(2);

fn unreachable_error(lab: &LivingLab, node: &NodeEntry, error: &(dyn std::error::Error + 'static)) -> CommandError {
    CommandError::new(
        Blame::Environment,
        format!("failed to connect to {} of lab {}", node.name, lab.record.lab),
        error,
    )
}

/// Returns the SSH address and keys for a guest of a live lab.
pub(super) fn target(lab: &LivingLab, node: &NodeEntry) -> Result<SshTarget, CommandError> {
    let key = std::fs::read_to_string(lab.client_key()).map_err(|error| unreachable_error(lab, node, &error))?;
    Ok(SshTarget {
        node: node.name.clone(),
        addr: SocketAddr::from((Ipv4Addr::LOCALHOST, node.ssh_port)),
        user: node.user.clone(),
        host_key: parse_public(&node.host_key).map_err(|error| unreachable_error(lab, node, &error))?,
        identity: Arc::new(parse_private(&key).map_err(|error| unreachable_error(lab, node, &error))?),
        slowdown: lab.record.slowdown,
        events: SshEventSink::none(),
    })
}

/// Opens a new SSH connection to a guest of a live lab.
pub async fn connect(lab: &LivingLab, node: &NodeEntry) -> Result<Guest, CommandError> {
    let target = target(lab, node)?;
    let limit = target.scaled(CONNECT_LIMIT);
    tokio::select! {
        biased;
        guest = Guest::connect(target, limit) => guest.map_err(|error| unreachable_error(lab, node, &error)),
        // A refused connection does not distinguish a stopped guest from a booting one.
        () = lab.ended() => {
            let message = format!("lab {} ended while connecting to {}", lab.record.lab, node.name);
            Err(CommandError::plain(Blame::Environment, message))
        }
    }
}

/// Reads what earlier steps have changed in a lab.
pub async fn changes_of(lab: &LivingLab) -> Result<Changes, CommandError> {
    let folder = lab.dir.clone();
    let changes = blocking(move || Changes::of_lab(&folder)).await;
    changes.map_err(|error| CommandError::new(Blame::Environment, "failed to read the state of earlier steps", &error))
}

/// Connects to these nodes concurrently, and returns the guests that answer, in node order. Once one has answered, the
/// others only get a short grace period, so that a dead machine does not delay every command.
///
/// # Errors
/// Returns one node's error if no node answers.
pub async fn connect_any(lab: &LivingLab, nodes: &[&NodeEntry]) -> Result<Vec<Guest>, CommandError> {
    if nodes.is_empty() {
        return Ok(Vec::new());
    }
    let (first, others) = select_ok(nodes.iter().map(|node| Box::pin(connect(lab, node)))).await?;
    let limit = first.target().scaled(OTHERS_TIMEOUT);
    let others = join_all(others.into_iter().map(|other| timeout(limit, other))).await;
    let mut guests: Vec<Guest> = others.into_iter().flatten().flatten().chain([first]).collect();
    guests.sort_by_key(|guest| nodes.iter().position(|node| node.name == guest.node()));
    Ok(guests)
}

#[cfg(test)]
mod tests {
    use camino::Utf8Path;
    use guest::testing::{ConnectionMode, Sshd};
    use lab::inventory::Inventory;
    use model::plan::testing::plan_of;

    use super::*;

    #[tokio::test]
    async fn commands_continue_without_a_dead_machine() {
        let dead = Sshd::start();
        let alive = Sshd::start();
        let folder = tempfile::tempdir().unwrap();
        dead.set(ConnectionMode::Silent);
        let folder = Utf8Path::from_path(folder.path()).unwrap();
        let mut plan = plan_of("simple");
        plan.host.slowdown = 1.0;
        let inventory = Inventory::begin(folder, &plan, folder, &alive.identity.private_openssh).unwrap();
        for (node, sshd) in plan.nodes.iter().zip([&dead, &alive]) {
            inventory.add(node, sshd.addr.port(), &sshd.target().user, &sshd.host.public_openssh).unwrap();
        }
        let lab = LivingLab::of(folder).unwrap();
        let servers = connect_any(&lab, &lab.record.nodes.iter().collect::<Vec<_>>()).await.unwrap();
        assert_eq!(servers.iter().map(Guest::node).collect::<Vec<_>>(), ["server-2"]);
    }
}
