//! What a guest's kernel says of its NICs: their carrier, and the counters of tc-netem(8).

use super::clock::digits;
use super::output::{GuestOutput, expected};
use super::refused::Refused;

/// Maximum size of an answer. tc prints three lines for each queue, and a NIC may have one for each CPU.
const ANSWER_MAX_BYTES: usize = 64 * 1024;
const LINES_MAX: usize = 1024;

/// The carrier of a NIC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Carrier {
    /// `None` if the guest has disabled the interface.
    pub is_up: Option<bool>,
    /// How often it has come and gone since boot.
    pub changes: u64,
}

/// The counters of a netem queue, in packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Netem {
    pub sent: u64,
    pub dropped: u64,
}

/// Reads a line for each of `count` NICs: `1`, `0` or `-` for the carrier and then the number of its changes, or
/// `missing` if the guest has no such interface.
///
/// # Errors
/// The output has other lines, or another number of them.
pub fn carriers(output: &GuestOutput, count: usize) -> Result<Vec<Option<Carrier>>, Refused> {
    const FIELD: &str = "the carriers";
    let carrier = |line: &str| {
        let (is_up, changes) = match line.split_once(' ') {
            Some(("1", changes)) => (Some(true), changes),
            Some(("0", changes)) => (Some(false), changes),
            Some(("-", changes)) => (None, changes),
            _ => return (line == "missing").then_some(None),
        };
        Some(Some(Carrier { is_up, changes: number(changes)? }))
    };
    let all: Option<Vec<_>> = output.lines(FIELD, ANSWER_MAX_BYTES, count)?.map(carrier).collect();
    all.filter(|all| all.len() == count)
        .ok_or_else(|| expected(FIELD, "a state and a count for each NIC", output.bytes()))
}

/// Reads the netem queues in the output of `tc -s qdisc show`. The line after each queue has its counters:
/// ` Sent 980 bytes 10 pkt (dropped 2, overlimits 0 requeues 0)`.
///
/// # Errors
/// A netem queue has no such line.
pub fn netem_queues(output: &GuestOutput) -> Result<Vec<Netem>, Refused> {
    const FIELD: &str = "tc's counters";
    let counters = |line: &str| match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        ["Sent", _, "bytes", sent, "pkt", "(dropped", dropped, ..] => {
            Some(Netem { sent: number(sent)?, dropped: number(dropped.strip_suffix(',')?)? })
        }
        _ => None,
    };
    let mut lines = output.lines(FIELD, ANSWER_MAX_BYTES, LINES_MAX)?;
    let mut queues = Vec::new();
    while lines.any(|line| line.starts_with("qdisc netem ")) {
        let line = lines.next().unwrap_or_default();
        queues.push(counters(line).ok_or_else(|| expected(FIELD, "the packets sent and dropped", line.as_bytes()))?);
    }
    Ok(queues)
}

fn number(text: &str) -> Option<u64> {
    digits(text)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(text: &str) -> GuestOutput {
        text.as_bytes().to_vec().into()
    }

    #[test]
    fn each_nic_has_exactly_one_line() {
        let read = carriers(&output("1 2\nmissing\n"), 2).unwrap();
        assert_eq!(read, [Some(Carrier { is_up: Some(true), changes: 2 }), None]);
        for bad in ["", "1 2\n1 2", "2 2", "1", "1 -2", "1 2 3", "1 99999999999999999999"] {
            assert!(carriers(&output(bad), 1).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_netem_queues_are_counted() {
        let shown = "qdisc fq_codel 0: root refcnt 2 limit 10240p\n Sent 70 bytes 1 pkt (dropped 0, overlimits 0 requeues 0) \n\
             qdisc netem 8001: root refcnt 2 limit 100000 delay 300ms\n Sent 980 bytes 10 pkt (dropped 2, overlimits 0 requeues 0) \n \
             backlog 0b 0p requeues 0\n";
        assert_eq!(netem_queues(&output(shown)).unwrap(), [Netem { sent: 10, dropped: 2 }]);
        assert!(netem_queues(&output("qdisc netem 8001: root\n")).is_err());
    }
}
