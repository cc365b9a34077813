//! Limits how much of a node's journal is kept, so that a program that floods it neither fills the disk nor displaces
//! the output of other programs.
//!
//! Each origin has a quota in the file. Once it is used up, the origin's most recent lines are buffered in memory and
//! appended to the file at the end of the run.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;

use guest::answers::journal::Origin;
use k3s::units;

/// Quota for the first lines of one unit, systemd or the kernel on a node. Real k3s logs a few MiB per hour, and a
/// goroutine dump is 2 MiB.
pub(super) const ORIGIN_MAX_BYTES: u64 = 32 * 1024 * 1024;
/// Combined quota for the first lines of all units that are not under test. Together with the quotas of systemd, the
/// kernel and k3s and all buffered lines, this stays below the journal's size limit.
const UNITS_MAX_BYTES: u64 = 96 * 1024 * 1024;
/// Size of the in-memory buffer for the last lines of systemd, the kernel or a unit under test, and (below) of any
/// other unit.
const LAST_MAX_BYTES: usize = 4 * 1024 * 1024;
const LAST_OF_UNIT_MAX_BYTES: usize = 256 * 1024;
/// Maximum number of separately counted origins. Further ones count as one, since root in a guest can create any number
/// of units.
const ORIGINS_MAX: usize = 32;
/// How many origins are named in the message about missing lines.
const NAMED_MAX: usize = 4;

/// What to do with a line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Keep {
    /// Write the line to the file now.
    Now(String),
    /// The line is buffered for the end of the file, and is the first of its origin to exceed the quota.
    FirstHeld,
    /// The line is buffered.
    Held,
}

/// The quota accounting for one node's journal.
#[derive(Debug, Default)]
pub(super) struct Budget {
    usage: BTreeMap<Origin, Usage>,
    units_bytes: u64,
    /// Number of lines buffered so far.
    held: u64,
    /// Number of journalctl output lines that were not valid entries.
    pub(super) malformed: u64,
}

#[derive(Debug, Default)]
struct Usage {
    bytes: u64,
    is_full: bool,
    /// The most recent lines over the quota, with a sequence number shared by all origins, and their total size.
    last: VecDeque<(u64, String)>,
    last_bytes: usize,
    lost: u64,
}

impl Usage {
    /// Buffers a line, and drops the oldest lines that no longer fit.
    fn hold(&mut self, number: u64, line: String, max_bytes: usize) {
        self.last_bytes += line.len();
        self.last.push_back((number, line));
        while self.last_bytes > max_bytes
            && let Some((_, dropped)) = self.last.pop_front()
        {
            self.last_bytes -= dropped.len();
            self.lost = self.lost.saturating_add(1);
        }
    }
}

impl Budget {
    /// Decides what to do with a line. Once a line is buffered, so are all later lines of its origin, so that the first
    /// part has no gaps.
    pub(super) fn take(&mut self, origin: &Origin, line: String) -> Keep {
        let has_own_quota = match origin {
            Origin::Systemd | Origin::Kernel => true,
            Origin::Unit(unit) => units::IN_IMAGE.contains(&unit.as_str()),
            Origin::Other => false,
        };
        let has_own_entry = has_own_quota || self.usage.contains_key(origin) || self.usage.len() < ORIGINS_MAX;
        let origin = if has_own_entry { origin } else { &Origin::Other };
        let usage = match self.usage.get_mut(origin) {
            Some(usage) => usage,
            None => self.usage.entry(origin.clone()).or_default(),
        };
        let bytes = line.len() as u64;
        let fits =
            usage.bytes + bytes <= ORIGIN_MAX_BYTES && (has_own_quota || self.units_bytes + bytes <= UNITS_MAX_BYTES);
        if !usage.is_full && fits {
            usage.bytes += bytes;
            self.units_bytes += if has_own_quota { 0 } else { bytes };
            return Keep::Now(line);
        }
        self.held += 1;
        usage.hold(self.held, line, if has_own_quota { LAST_MAX_BYTES } else { LAST_OF_UNIT_MAX_BYTES });
        if std::mem::replace(&mut usage.is_full, true) { Keep::Held } else { Keep::FirstHeld }
    }

    /// Removes and returns the buffered lines, in order of arrival.
    pub(super) fn take_held(&mut self) -> Vec<String> {
        let mut held: Vec<_> = self.usage.values_mut().flat_map(|usage| std::mem::take(&mut usage.last)).collect();
        held.sort_unstable_by_key(|(number, _)| *number);
        held.into_iter().map(|(_, line)| line).collect()
    }

    /// A message about the lines that were lost, or `None` if there are none.
    pub(super) fn loss_message(&self) -> Option<String> {
        let mut lossy: Vec<_> = self.usage.iter().filter(|(_, usage)| usage.lost > 0).collect();
        lossy.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.lost));
        let all: u64 = lossy.iter().map(|(_, usage)| usage.lost).sum();
        let mut message = String::new();
        if all > 0 {
            let named = lossy.iter().take(NAMED_MAX).map(|(origin, usage)| format!("{origin} {}", usage.lost));
            let named = named.collect::<Vec<_>>().join(", ");
            let more =
                if lossy.len() > NAMED_MAX { format!(" and {} more", lossy.len() - NAMED_MAX) } else { String::new() };
            write!(message, "{all} journal lines were dropped from journal.log ({named}{more})").ok()?;
        }
        if self.malformed > 0 {
            let and = if message.is_empty() { "" } else { "; " };
            write!(message, "{and}{} lines of journalctl output could not be parsed", self.malformed).ok()?;
        }
        (!message.is_empty()).then_some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(name: &str) -> Origin {
        Origin::Unit(name.to_owned())
    }

    fn mib(n: usize) -> String {
        "x".repeat(n << 20)
    }

    #[test]
    fn flood_only_affects_its_origin() {
        let mut budget = Budget::default();
        assert!(matches!(budget.take(&unit("liar"), mib(32)), Keep::Now(_)));
        assert_eq!(budget.take(&unit("liar"), mib(1)), Keep::FirstHeld);
        assert_eq!(budget.take(&unit("liar"), "last".to_owned()), Keep::Held);
        for origin in [unit("k3s"), Origin::Systemd, Origin::Kernel] {
            assert_eq!(budget.take(&origin, "said".to_owned()), Keep::Now("said".to_owned()), "{origin}");
        }
        assert_eq!(budget.loss_message().unwrap(), "1 journal lines were dropped from journal.log (liar 1)");
        assert_eq!(budget.take_held(), ["last"]);
    }

    /// The end of a long run is what explains its failure.
    #[test]
    fn long_run_keeps_its_first_and_last_lines() {
        let (mut budget, k3s) = (Budget::default(), unit("k3s-server.service"));
        let line = |n: usize| format!("{n} {}", "x".repeat(1000));
        let kept_now = (0..100_000).filter(|&n| matches!(budget.take(&k3s, line(n)), Keep::Now(_))).count();
        budget.take(&Origin::Systemd, mib(32));
        budget.take(&Origin::Systemd, "systemd's word".to_owned());
        budget.take(&k3s, "the last word".to_owned());
        let held = budget.take_held();
        assert!((33_000..34_000).contains(&kept_now) && (4_000..4_300).contains(&held.len()), "{kept_now}");
        assert_eq!(held[held.len() - 3..], [line(99_999), "systemd's word".to_owned(), "the last word".to_owned()]);
        let lost = 100_002 - kept_now - held.len();
        assert!(
            budget.loss_message().unwrap().starts_with(&format!("{lost} journal lines ")),
            "{:?}",
            budget.loss_message()
        );
    }

    #[test]
    fn any_number_of_units_share_one_quota() {
        let mut budget = Budget::default();
        let kept = (0..1_000).filter(|n| matches!(budget.take(&unit(&format!("u{n}")), mib(1)), Keep::Now(_))).count();
        assert!(kept as u64 * (1 << 20) <= UNITS_MAX_BYTES, "{kept} MiB");
        assert_eq!(budget.usage.len(), ORIGINS_MAX + 1);
        for origin in [Origin::Systemd, unit("k3s-server.service")] {
            assert!(matches!(budget.take(&origin, mib(1)), Keep::Now(_)), "what counts has a share of its own");
        }
        assert!(budget.loss_message().unwrap().ends_with("(other sources 936)"), "{:?}", budget.loss_message());
    }

    #[test]
    fn loss_is_only_reported_if_there_is_any() {
        let mut budget = Budget::default();
        budget.take(&unit("k3s"), "said".to_owned());
        assert_eq!(budget.loss_message(), None);
        budget.malformed = 3;
        assert_eq!(budget.loss_message().unwrap(), "3 lines of journalctl output could not be parsed");
    }
}
