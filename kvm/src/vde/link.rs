//! A cable between two switches: a relay that has nothing but a port on each.

use super::{LinkEnd, Switch};
use crate::error::Error;
use crate::relay::Relay;

/// A running link. Dropping it unplugs it.
#[derive(Debug)]
pub struct Link {
    name: String,
    relay: Relay,
}

impl Link {
    /// Joins port `a.1` of switch `a.0` with port `b.1` of switch `b.0`. Both switches have given their port when this returns.
    ///
    /// # Errors
    /// As [`Relay::start`].
    pub async fn connect(a: (&Switch, u16), b: (&Switch, u16)) -> Result<Self, Error> {
        let name = format!("{}:{}-{}:{}", a.0.name(), a.1, b.0.name(), b.1);
        let ends = [a, b].map(|(switch, port)| (switch.name().to_owned(), port));
        Ok(Self { name, relay: Relay::start(&[a.0, b.0], &[], &[ends], 0).await? })
    }

    /// Its name: `SWITCH:PORT-SWITCH:PORT`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Waits until the link has ended, which it also does when one of its switches ends. Cancel-safe; any number of callers may wait.
    pub async fn ended(&self) -> LinkEnd {
        LinkEnd { name: self.name.clone(), why: self.relay.ended().await }
    }

    /// Unplugs it and waits until both ports are free.
    pub async fn unplug(&self) {
        self.relay.stop().await;
    }
}
