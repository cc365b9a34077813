//! Lets a phase or step wait for a text to appear in the journals.

use std::sync::{Arc, Weak};

use tokio::sync::watch;

/// A text that is awaited in the journals, and whether it has been logged since the wait began.
#[derive(Debug)]
pub struct AwaitedMessage {
    /// The node that has to log it; `None` for any node.
    node: Option<String>,
    text: String,
    logged: watch::Sender<bool>,
}

impl AwaitedMessage {
    /// Whether the text has been logged by now.
    #[must_use]
    pub fn was_logged(&self) -> bool {
        *self.logged.borrow()
    }

    /// Waits until the text is logged.
    pub async fn until_logged(&self) {
        // `self` holds the sender, so the channel stays open.
        let _ = self.logged.subscribe().wait_for(|logged| *logged).await;
    }
}

/// All awaited texts. An entry is removed once its [`AwaitedMessage`] has been dropped.
#[derive(Debug, Default)]
pub(super) struct Listeners(Vec<Weak<AwaitedMessage>>);

impl Listeners {
    pub(super) fn add(&mut self, node: Option<&str>, text: &str) -> Arc<AwaitedMessage> {
        let logged = watch::Sender::new(false);
        let message = Arc::new(AwaitedMessage { node: node.map(str::to_owned), text: text.to_owned(), logged });
        self.0.push(Arc::downgrade(&message));
        message
    }

    /// Matches a line of a node's journal against the awaited texts.
    pub(super) fn match_line(&mut self, node: &str, line: &str) {
        self.0.retain(|message| {
            let Some(message) = message.upgrade() else { return false };
            if message.node.as_deref().is_none_or(|wanted| wanted == node) && line.contains(&message.text) {
                message.logged.send_replace(true);
            }
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn message_matches_only_on_the_requested_node() {
        let mut listeners = Listeners::default();
        let (of_any, of_one) = (listeners.add(None, "no such flag"), listeners.add(Some("a"), "no such flag"));
        listeners.match_line("a", "something else");
        assert!(!of_any.was_logged() && !of_one.was_logged());
        listeners.match_line("b", "k3s: no such flag: x");
        assert!(of_any.was_logged() && !of_one.was_logged());
        listeners.match_line("a", "k3s: no such flag: x");
        of_one.until_logged().await;
        drop(of_one);
        listeners.match_line("a", "x");
        assert_eq!(listeners.0.len(), 1, "who does not listen any more is forgotten");
    }
}
