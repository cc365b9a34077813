//! Follows the leases of nodes. A lost node stops renewing its lease at once, but stays Ready for a minute or more.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
pub(crate) use k3s::leases::RENEWAL_PERIOD;
use tokio::time::Instant;

/// When each node has last renewed its lease, by its own clock.
pub(crate) type Heartbeats = BTreeMap<String, Timestamp>;

/// When each node's lease was last seen to change. Only the host's clock counts, since those of guests may be wrong.
pub(crate) struct Renewals {
    last: Heartbeats,
    began: Instant,
    changed: BTreeMap<String, Instant>,
}

impl Renewals {
    pub(crate) fn since(last: Heartbeats) -> Self {
        Self { last, began: Instant::now(), changed: BTreeMap::new() }
    }

    pub(crate) fn note(&mut self, now: Heartbeats) {
        for (node, _) in now.iter().filter(|(node, time)| self.last.get(*node) != Some(time)) {
            self.changed.insert(node.clone(), Instant::now());
        }
        self.changed.retain(|node, _| now.contains_key(node));
        self.last = now;
    }

    pub(crate) fn has_renewed(&self, node: &str) -> bool {
        self.changed.contains_key(node)
    }

    pub(crate) fn silence(&self, node: &str) -> Duration {
        self.changed.get(node).unwrap_or(&self.began).elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn any_change_is_a_renewal_even_if_the_clock_was_set_back() {
        let at = |node: &str, second| (node.to_owned(), Timestamp::from_second(second).unwrap());
        let mut renewals = Renewals::since([at("lost", 900), at("behind", 900)].into());
        tokio::time::advance(RENEWAL_PERIOD).await;
        renewals.note([at("lost", 900), at("behind", 5), at("new", 1)].into());
        assert_eq!(
            ["lost", "behind", "new", "none"].map(|node| renewals.has_renewed(node)),
            [false, true, true, false]
        );
        assert_eq!(["lost", "behind"].map(|node| renewals.silence(node)), [RENEWAL_PERIOD, Duration::ZERO]);
    }
}
