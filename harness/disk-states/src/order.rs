//! Puts the entries of several logs in one order. Logs have no times, so their sizes were sampled while they grew.

use crate::log::Entry;

/// The sizes of all logs at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// In the time of hardware.
    pub at_ms: u64,
    pub log_bytes: Vec<u64>,
    /// Whether the harness was writing files of its own.
    pub is_preparing: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OrderedEntry {
    pub(crate) disk: usize,
    pub(crate) entry: Entry,
    pub(crate) at_ms: u64,
    pub(crate) cut: Cut,
}

/// Whether the operation's power can be cut after an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    Possible,
    /// Entries of another log may have come before it or after it.
    OrderUnknown,
    /// The harness is writing files of its own.
    Preparing,
}

/// If several logs have grown between two samples, the order of those entries is not known. The power can then be cut
/// only after all of them.
pub(crate) fn order(logs: &[&[Entry]], samples: &[Sample]) -> Vec<OrderedEntry> {
    let mut rest = logs.to_vec();
    let mut ordered = Vec::new();
    for sample in samples {
        let mut grown = Vec::new();
        for (disk, (rest, size)) in rest.iter_mut().zip(&sample.log_bytes).enumerate() {
            let (new, later) = rest.split_at(rest.partition_point(|entry| entry.end <= *size));
            *rest = later;
            if !new.is_empty() {
                grown.push((disk, new));
            }
        }

        let after_all = if sample.is_preparing { Cut::Preparing } else { Cut::Possible };
        let cut = if grown.len() > 1 && !sample.is_preparing { Cut::OrderUnknown } else { after_all };
        for (disk, entries) in &grown {
            let at_ms = sample.at_ms;
            ordered.extend(entries.iter().map(|entry| OrderedEntry { disk: *disk, entry: *entry, at_ms, cut }));
        }
        if let Some(last) = ordered.last_mut().filter(|_| !grown.is_empty()) {
            last.cut = after_all;
        }
    }
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_power_is_cut_only_where_the_order_is_known_and_the_harness_does_not_write() {
        let entries = [1, 2, 3, 4].map(|end| Entry { end, offset: 0, bytes: 0 });
        let sample = |sizes: [u64; 2], is_preparing| Sample { at_ms: 0, log_bytes: sizes.into(), is_preparing };
        let samples = [sample([2, 0], false), sample([3, 2], false), sample([4, 2], true), sample([4, 2], false)];

        let ordered = order(&[&entries, &entries[..2]], &samples);

        let seen: Vec<_> = ordered.iter().map(|one| (one.disk, one.entry.end, one.cut == Cut::Possible)).collect();
        assert_eq!(seen, [(0, 1, true), (0, 2, true), (0, 3, false), (1, 1, false), (1, 2, true), (0, 4, false)]);
    }
}
