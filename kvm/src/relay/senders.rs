//! Learns which NIC sends from which MAC address. Guests choose their addresses themselves, and may use any number.

use std::collections::{HashMap, VecDeque};

use super::frame::Address;

/// How many addresses are remembered for each NIC. An address is needed only while its frame crosses the switches.
pub(super) const PER_NIC_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Senders {
    nics: HashMap<Address, usize>,
    /// By NIC, oldest first. So a guest that invents addresses displaces only its own.
    learned: HashMap<usize, VecDeque<Address>>,
}

impl Senders {
    pub(super) fn learn(&mut self, address: Address, nic: usize) {
        if self.nics.insert(address, nic) == Some(nic) {
            return;
        }
        let own = self.learned.entry(nic).or_default();
        // The members of a bond send from the same address by turns.
        if own.contains(&address) {
            return;
        }
        own.push_back(address);
        if own.len() > PER_NIC_MAX
            && let Some(oldest) = own.pop_front()
            && self.nics.get(&oldest) == Some(&nic)
        {
            self.nics.remove(&oldest);
        }
    }

    /// The NIC that has last sent from this address.
    pub(super) fn of(&self, address: Address) -> Option<usize> {
        self.nics.get(&address).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_that_invents_addresses_displaces_only_its_own() {
        let address = |number: u16| [2, 0, 0, 0, (number >> 8) as u8, number as u8];
        let mut senders = Senders::default();
        senders.learn(address(0), 1);
        senders.learn(address(0), 0);
        (1..5000).for_each(|number| senders.learn(address(number), 1));
        assert_eq!([0, 1, 4999].map(|number| senders.of(address(number))), [Some(0), None, Some(1)]);
        assert_eq!(senders.nics.len(), 1 + PER_NIC_MAX);
    }
}
