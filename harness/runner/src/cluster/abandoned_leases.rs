//! Removes the leases that a k3s process leaves behind when it exits.
//!
//! The controllers of the next k3s only work while they hold these leases. However old a lease is, they take it over
//! only after watching it for its full duration (client-go, `tools/leaderelection`). With extended timeouts, that takes
//! minutes.

use guest::cluster::{ClusterApi, Lease};
use jiff::{SignedDuration, Timestamp};

use crate::context::Context;

/// Removes leases without a live holder: expired ones, and those of the k3s that had exited on this node by `ended`.
/// Does nothing if k3s uses its default timeouts, since its controllers then wait only briefly.
pub(crate) async fn remove_abandoned(cx: &Context, api: &ClusterApi, node: &str, ended: Timestamp) {
    if cx.plan.timing.factor <= 1 {
        return;
    }
    let removed = async {
        let now = Timestamp::now();
        for lease in api.leases().await?.iter().filter(|lease| is_abandoned(lease, node, ended, now)) {
            api.remove_lease(lease).await?;
        }
        Ok::<_, guest::cluster::ClusterError>(())
    };
    if let Err(error) = removed.await {
        cx.sink.warn(format!("failed to remove stale leases, so k3s's controllers may take minutes to start: {error}"));
    }
}

/// Whether the holder of a lease is gone. A holder's name is its hostname plus a random suffix.
fn is_abandoned(lease: &Lease, node: &str, ended: Timestamp, now: Timestamp) -> bool {
    let Ok(renewed) = lease.renewed.parse::<Timestamp>() else { return false };
    let was_here = lease.holder.strip_prefix(node).is_some_and(|rest| rest.starts_with('_'));
    was_here && renewed < ended || now.duration_since(renewed) > SignedDuration::from_secs(lease.duration_s.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_leases_whose_holder_has_ended_are_abandoned() {
        let at = |second: u32| format!("2026-12-21T10:00:{second:02}.000000Z");
        let time = |second: u32| at(second).parse::<Timestamp>().unwrap();
        let is_abandoned = |holder: &str, renewed: String| {
            let lease = Lease {
                name: "kube-scheduler".to_owned(),
                holder: holder.to_owned(),
                duration_s: 30,
                renewed,
                version: "7".to_owned(),
            };
            is_abandoned(&lease, "server-1", time(20), time(40))
        };
        assert!(is_abandoned("server-1_ab", at(19)), "the k3s before held it");
        assert!(!is_abandoned("server-1_ab", at(21)), "the k3s of now holds it");
        assert!(!is_abandoned("server-10_ab", at(19)), "another server holds it");
        assert!(!is_abandoned("server-2_ab", at(11)), "another server holds it, and is late");
        assert!(is_abandoned("server-2_ab", at(9)), "it has run out");
        // A component whose holder name is just the hostname takes its own lease over at once.
        assert!(!is_abandoned("server-1", at(19)));
        assert!(!is_abandoned("server-1_ab", "yesterday".to_owned()));
    }
}
