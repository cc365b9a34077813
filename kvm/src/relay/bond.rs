//! The switches' side of one 802.3ad bond.
//!
//! A VDE switch knows one port per MAC address. So all traffic of the bond uses one switch port, its uplink: that of the
//! first member on which LACP is alive. The ports of the other members stay idle.

use std::collections::VecDeque;

use super::frame::{Address, Frame, announcement};
use super::lacp::Negotiation;

/// How many addresses of a machine are announced when its uplink changes. Switches find others with their next frame.
pub(super) const ADDRESSES_MAX: usize = 64;

/// A member of an 802.3ad bond, as the relay sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub nic: String,
    pub has_carrier: bool,
    /// Whether LACP frames arrive, and both ends send and receive on it.
    pub is_aggregated: bool,
    /// The frames that the guest has sent on it, without LACP.
    pub sent: u64,
    /// The frames that were sent to the guest on it, without LACP.
    pub received: u64,
}

#[derive(Debug)]
pub(super) struct Leg {
    pub(super) nic: usize,
    pub(super) lacp: Negotiation,
}

#[derive(Debug, Default)]
pub(super) struct Bond {
    pub(super) legs: Vec<Leg>,
    /// The NICs on which LACP was alive at the last [`Bond::choose_uplink`].
    alive: Vec<usize>,
    /// The source addresses of the machine, each with its VLAN, oldest first.
    addresses: VecDeque<(Address, Option<u16>)>,
}

impl Bond {
    /// The NIC whose switch port carries the bond's traffic.
    pub(super) fn uplink(&self) -> Option<usize> {
        self.alive.first().copied()
    }

    /// Updates the uplink. Returns the frames to send on it, so that all switches know where the machine is.
    ///
    /// They are sent after any change, since the switch of a member that returns has missed earlier ones.
    pub(super) fn choose_uplink(&mut self) -> Vec<Vec<u8>> {
        let alive = self.legs.iter().filter(|leg| leg.lacp.is_collecting()).map(|leg| leg.nic);
        if alive.clone().eq(self.alive.iter().copied()) {
            return Vec::new();
        }
        self.alive = alive.collect();
        self.addresses.iter().map(|&(address, vlan)| announcement(address, vlan)).collect()
    }

    /// Notes the source of a frame that the machine sends.
    pub(super) fn learn(&mut self, frame: &Frame<'_>) {
        let source = (frame.source(), frame.vlan);
        if !self.addresses.contains(&source) {
            if self.addresses.len() == ADDRESSES_MAX {
                self.addresses.pop_front();
            }
            self.addresses.push_back(source);
        }
    }

    /// The NIC on which the machine gets this frame, which has arrived on the uplink.
    pub(super) fn distribute(&mut self, frame: &Frame<'_>) -> Option<usize> {
        if frame.is_for_group() {
            // An address that has moved to another machine must not be announced here any more.
            self.addresses.retain(|own| *own != (frame.source(), frame.vlan));
        }
        let mut usable = self.legs.iter().filter(|leg| leg.lacp.is_distributing());
        let chosen = frame.flow().checked_rem(usable.clone().count() as u64)?;
        usable.nth(chosen as usize).map(|leg| leg.nic)
    }
}
