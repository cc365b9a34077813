//! Parses the output of `ip neigh show to ADDRESS`: the link-layer address that a guest has cached for another machine.

use std::fmt;
use std::net::IpAddr;

use super::output::{GuestOutput, expected};
use super::refused::Refused;

/// Limits on the answer, which has a line for each interface with an entry.
const ANSWER_MAX_BYTES: usize = 2048;
const ENTRIES_MAX: usize = 8;

/// The states of an entry: see ip-neighbour(8).
const STATES: [&str; 9] =
    ["INCOMPLETE", "REACHABLE", "STALE", "DELAY", "PROBE", "FAILED", "NOARP", "PERMANENT", "NONE"];

/// The command that prints the entries for an address.
#[must_use]
pub fn command(address: IpAddr) -> String {
    format!("ip neigh show to {address}")
}

/// An entry in a guest's neighbour table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Neighbour {
    /// `None` while the address is not resolved.
    mac: Option<String>,
    state: &'static str,
}

impl Neighbour {
    /// Reads the answer to [`command`]: `192.168.200.1 dev bond0.200 lladdr 52:54:01:00:01:01 STALE`.
    pub fn read(output: &GuestOutput) -> Result<Vec<Self>, Refused> {
        let entry = |line: &str| {
            let words = || line.split_whitespace();
            let state = STATES.into_iter().find(|state| words().any(|word| word == *state))?;
            let mac = words().skip_while(|word| *word != "lladdr").nth(1);
            let is_mac = |mac: &str| mac.len() == 17 && mac.bytes().all(|b| b.is_ascii_hexdigit() || b == b':');
            mac.is_none_or(is_mac).then(|| Self { mac: mac.map(str::to_owned), state })
        };
        let lines = output.lines("the output", ANSWER_MAX_BYTES, ENTRIES_MAX)?;
        lines
            .map(|line| entry(line).ok_or_else(|| expected("the output", "a neighbour entry", line.as_bytes())))
            .collect()
    }

    /// Whether the other machine has answered a request for its address.
    #[must_use]
    pub fn has_answered(&self) -> bool {
        self.mac.is_some() && matches!(self.state, "REACHABLE" | "STALE" | "DELAY" | "PROBE")
    }
}

impl fmt::Display for Neighbour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.mac.as_deref() {
            Some(mac @ "ff:ff:ff:ff:ff:ff") => write!(f, "{mac} (broadcast) {}", self.state),
            Some(mac) => write!(f, "{mac} {}", self.state),
            None => f.write_str(self.state),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_parsed() {
        let read = |text: &str| {
            let entries = Neighbour::read(&GuestOutput::from(text.as_bytes().to_vec())).ok()?;
            Some(entries.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
        };
        for (text, entries) in [
            ("", Some("")),
            ("10.0.0.1 dev bond0.200 lladdr ff:ff:ff:ff:ff:ff STALE \n", Some("ff:ff:ff:ff:ff:ff (broadcast) STALE")),
            (
                "fd00::1 dev a lladdr 52:54:01:00:01:01 router DELAY\nfd00::1 dev b FAILED\n",
                Some("52:54:01:00:01:01 DELAY, FAILED"),
            ),
            ("10.0.0.1 dev eth1 lladdr \x1b[2J STALE\n", None),
            ("ip: not found\n", None),
        ] {
            assert_eq!(read(text).as_deref(), entries, "{text:?}");
        }
    }
}
