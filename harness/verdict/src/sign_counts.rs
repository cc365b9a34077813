//! Counts how often each sign was seen on each node, and keeps some of the lines and times, in bounded memory.

use std::collections::{HashMap, VecDeque};

use crate::catalogue::Counts;
use crate::evidence::SourceKind;
use crate::moment::Moment;

/// Maximum number of distinct nodes. Lines of further nodes are attributed to the unknown node.
pub(crate) const NODES_MAX: usize = 64;
/// Sightings remembered per node and sign, besides the first.
const RECENT_MAX: usize = 32;
/// The stored latest line is updated on every sighting up to this count, and then once per this many sightings, since
/// some signs occur thousands of times.
const TEXT_EVERY: u64 = 64;
/// Durations are parsed from this many initial lines of a sign, then from one in every [`TIMES_EVERY`].
const TIMES_ALL_MAX: u64 = 512;
const TIMES_EVERY: u64 = 16;

/// The node index for lines that do not name a node.
pub(crate) const UNKNOWN_NODE: usize = 0;

/// A line kept as evidence.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    pub(crate) moment: Moment,
    /// UTC offset of the timestamp in seconds, if known.
    pub(crate) zone_s: Option<i64>,
    pub(crate) kind: SourceKind,
    /// Number of the log it was read from.
    pub(crate) log: usize,
    pub(crate) origin: String,
    pub(crate) line: Option<u64>,
    pub(crate) text: String,
}

/// When the sightings of a sign begin to count.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Threshold<'a> {
    pub(crate) counts: Counts,
    /// The signs that end a series of sightings.
    pub(crate) recoveries: &'a [usize],
}

/// One sign on one node.
#[derive(Debug, Clone)]
pub(crate) struct Sightings {
    /// All sightings, also those that did not count.
    pub(crate) count: u64,
    /// First line that counted, or the first of all until one does.
    pub(crate) first: Sample,
    /// Latest line.
    pub(crate) last: Sample,
    /// First line with another address or value than `first`.
    other: Option<Sample>,
    /// The most recent sightings, counted or not, for signs that must occur several times within a window.
    raw: VecDeque<Moment>,
    /// When the current series of sightings began. A recovery ends it, as does a pause longer than the time window.
    since: Moment,
    /// Latest sightings that counted.
    recent: VecDeque<Moment>,
    /// Whether any sighting counted.
    pub(crate) effective: bool,
    /// The shortest and the longest duration reported in its lines, in seconds.
    pub(crate) took_s: Option<(f64, f64)>,
}

impl Sightings {
    /// The kept line nearest to a moment, with the same address or value if possible.
    pub(crate) fn nearest(&self, moment: Moment) -> &Sample {
        let distance = |s: &&Sample| (s.moment.address != moment.address, s.moment.seq.abs_diff(moment.seq));
        [&self.last, &self.first].into_iter().chain(&self.other).min_by_key(distance).unwrap_or(&self.last)
    }

    /// Moments that counted, newest first; the very first one is always among them.
    pub(crate) fn moments(&self) -> impl Iterator<Item = Moment> + '_ {
        let oldest = self.recent.front().copied();
        let first = self.effective.then_some(self.first.moment).filter(|f| oldest.is_some_and(|o| f.seq < o.seq));
        self.recent.iter().rev().copied().chain(first)
    }
}

/// The sightings of all signs on all nodes.
#[derive(Debug, Clone)]
pub(crate) struct SignCounts {
    nodes: Vec<String>,
    index: HashMap<String, usize>,
    seen: Vec<Vec<Option<Box<Sightings>>>>,
    /// When each node's latest line was logged.
    last_seen: Vec<Option<Moment>>,
    signs: usize,
    /// Bytes of all lines that are kept.
    kept_bytes: usize,
    skips_repeats: bool,
}

impl SignCounts {
    pub(crate) fn new(signs: usize) -> Self {
        Self {
            nodes: vec![String::new()],
            index: HashMap::new(),
            seen: vec![vec![None; signs]],
            last_seen: vec![None],
            signs,
            kept_bytes: 0,
            skips_repeats: false,
        }
    }

    /// The index of a node, assigned on first use.
    pub(crate) fn node(&mut self, name: Option<&str>) -> usize {
        let Some(name) = name.filter(|n| !n.is_empty()) else { return UNKNOWN_NODE };
        if let Some(&index) = self.index.get(name) {
            return index;
        }
        if self.nodes.len() >= NODES_MAX {
            return UNKNOWN_NODE;
        }
        let index = self.nodes.len();
        self.nodes.push(name.to_owned());
        self.index.insert(name.to_owned(), index);
        self.seen.push(vec![None; self.signs]);
        self.last_seen.push(None);
        index
    }

    /// Records when a node logged a line. Returns the moment, with `since` set from the node's earlier lines if it has
    /// no timestamp.
    pub(crate) fn record_activity(&mut self, node: usize, mut moment: Moment) -> Moment {
        let Some(last) = self.last_seen.get_mut(node) else { return moment };
        if moment.at.is_none() {
            moment.since = last.and_then(|last| last.at.or(last.since));
        }
        if last.is_none_or(|last| moment.is_later_than(last)) {
            *last = Some(moment);
        }
        moment
    }

    /// Bytes of all lines that are kept.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// When the node's latest line was logged.
    pub(crate) fn last_seen(&self, node: usize) -> Option<Moment> {
        self.last_seen.get(node).copied().flatten()
    }

    pub(crate) fn node_name(&self, index: usize) -> Option<&str> {
        self.nodes.get(index).map(String::as_str).filter(|n| !n.is_empty())
    }

    pub(crate) fn nodes(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    pub(crate) fn get(&self, node: usize, sign: usize) -> Option<&Sightings> {
        self.seen.get(node)?.get(sign)?.as_deref()
    }

    fn get_mut(&mut self, node: usize, sign: usize) -> Option<&mut Sightings> {
        self.seen.get_mut(node)?.get_mut(sign)?.as_deref_mut()
    }

    /// How often these signs were seen on a node.
    pub(crate) fn total(&self, node: usize, signs: &[usize]) -> u64 {
        signs.iter().filter_map(|&sign| self.get(node, sign)).map(|seen| seen.count).sum()
    }

    /// From now on, a sign that a node has shown before adds nothing to its count, nor towards its threshold.
    pub(crate) fn skip_repeats(&mut self) {
        self.skips_repeats = true;
    }

    /// The nodes on which a sign counted, with its sightings.
    pub(crate) fn counted_by_node(&self, sign: usize) -> impl Iterator<Item = (usize, &Sightings)> + '_ {
        self.nodes().filter_map(move |n| self.get(n, sign).filter(|s| s.effective).map(|s| (n, s)))
    }

    /// Whether to parse the duration in the latest line of a sign. Very frequent signs are only sampled.
    pub(crate) fn should_sample_duration(&self, node: usize, sign: usize) -> bool {
        self.get(node, sign).is_some_and(|seen| seen.count < TIMES_ALL_MAX || seen.count.is_multiple_of(TIMES_EVERY))
    }

    /// Adds to the text of the line that was kept last.
    pub(crate) fn add_to_last(&mut self, node: usize, sign: usize, text: &str) {
        let Some(seen) = self.get_mut(node, sign) else { return };
        if seen.first.moment == seen.last.moment {
            seen.first.text.push_str(text);
        }
        seen.last.text.push_str(text);
    }

    /// Records the duration reported in a line of a sign.
    pub(crate) fn record_duration(&mut self, node: usize, sign: usize, text: &[u8]) {
        let Some((seen, seconds)) = self.get_mut(node, sign).zip(parse_go_duration(text)) else { return };
        let (shortest, longest) = seen.took_s.unwrap_or((seconds, seconds));
        seen.took_s = Some((shortest.min(seconds), longest.max(seconds)));
    }

    /// Whether a sighting at `moment` starts a new series: since the previous one, the time window has passed or a
    /// recovery was seen.
    fn starts_series(&self, node: usize, sign: usize, moment: Moment, threshold: Threshold<'_>) -> bool {
        let Threshold { counts, recoveries } = threshold;
        let Some(&previous) = self.get(node, sign).and_then(|seen| seen.raw.back()) else { return false };
        let mut recovered = recoveries.iter().filter_map(|&recovery| self.get(node, recovery)?.recent.back());
        previous.distance_s(moment).is_some_and(|s| s > counts.within_s)
            || recovered.any(|at| at.is_later_than(previous) && moment.is_later_than(*at))
    }

    /// Records a sighting and returns whether it counts. A sign with a threshold only counts once that is reached.
    pub(crate) fn note(
        &mut self,
        node: usize,
        sign: usize,
        moment: Moment,
        threshold: Option<Threshold<'_>>,
        sample: impl Fn() -> Sample,
    ) -> bool {
        let starts_series = threshold.is_some_and(|threshold| self.starts_series(node, sign, moment, threshold));
        let Some(slot) = self.seen.get_mut(node).and_then(|signs| signs.get_mut(sign)) else { return false };
        let seen = slot.get_or_insert_with(|| {
            let first = sample();
            self.kept_bytes += 2 * first.text.len();
            Box::new(Sightings {
                count: 0,
                last: first.clone(),
                first,
                other: None,
                raw: VecDeque::new(),
                since: moment,
                recent: VecDeque::new(),
                effective: false,
                took_s: None,
            })
        });
        let is_repeat = self.skips_repeats && seen.count > 0;
        seen.count += u64::from(!is_repeat);
        let counted = match threshold {
            None => true,
            Some(_) if is_repeat => seen.effective,
            Some(Threshold { counts, .. }) => {
                if starts_series {
                    seen.since = moment;
                }
                let at_least = usize::try_from(counts.at_least).unwrap_or(usize::MAX);
                push_bounded(&mut seen.raw, moment, at_least.max(RECENT_MAX));
                let lasted = |least_s| seen.since.distance_s(moment).is_some_and(|lasted_s| lasted_s >= least_s);
                let within = seen.raw.iter().filter(|m| moment.near(**m, Some(counts.within_s))).count();
                within >= at_least && counts.lasting_s.is_none_or(lasted)
            }
        };
        if counted {
            push_bounded(&mut seen.recent, moment, RECENT_MAX);
            if !seen.effective {
                replace(&mut seen.first, sample(), &mut self.kept_bytes);
                seen.effective = true;
            }
        }
        if seen.other.is_none() && moment.address != seen.first.moment.address {
            self.kept_bytes += seen.other.insert(sample()).text.len();
        }
        if seen.count < TEXT_EVERY || seen.count.is_multiple_of(TEXT_EVERY) {
            replace(&mut seen.last, sample(), &mut self.kept_bytes);
        }
        counted
    }
}

/// Parses a Go duration into seconds: `1m2.5s`, `2.204113s`, `712.330ms`, `15µs`.
pub(crate) fn parse_go_duration(text: &[u8]) -> Option<f64> {
    let mut rest = std::str::from_utf8(text).ok()?;
    let mut total = 0.0;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !(c.is_ascii_digit() || c == '.'))?;
        let value: f64 = rest.get(..digits)?.parse().ok()?;
        rest = &rest[digits..];
        let unit_end = rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len());
        total += value
            * match &rest[..unit_end] {
                "h" => 3600.0,
                "m" => 60.0,
                "s" => 1.0,
                "ms" => 1e-3,
                "µs" | "us" => 1e-6,
                "ns" => 1e-9,
                _ => return None,
            };
        rest = &rest[unit_end..];
    }
    Some(total)
}

/// Replaces a kept line, and corrects the number of bytes kept.
fn replace(old: &mut Sample, new: Sample, kept_bytes: &mut usize) {
    *kept_bytes = (*kept_bytes + new.text.len()).saturating_sub(old.text.len());
    *old = new;
}

fn push_bounded(ring: &mut VecDeque<Moment>, moment: Moment, max: usize) {
    if ring.len() >= max {
        ring.pop_front();
    }
    ring.push_back(moment);
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    /// The sign that is a recovery from sign 0.
    const RECOVERY: usize = 1;

    fn sample(seq: u64, second: Option<i64>) -> Sample {
        let at = second.map(|s| Timestamp::from_second(s).unwrap());
        let moment = Moment { seq, at, since: None, since_boot: false, address: 0 };
        Sample {
            moment,
            zone_s: None,
            kind: SourceKind::Unknown,
            log: 0,
            origin: String::new(),
            line: None,
            text: String::new(),
        }
    }

    fn note(tally: &mut SignCounts, seq: u64, second: i64, counts: Option<Counts>) -> bool {
        let sample = sample(seq, Some(second));
        let threshold = counts.map(|counts| Threshold { counts, recoveries: &[RECOVERY] });
        tally.note(0, 0, sample.moment, threshold, || sample.clone())
    }

    #[test]
    fn a_large_count_is_reached_only_by_its_last_line() {
        let counts = Some(Counts { at_least: 100, within_s: 10, lasting_s: None });
        let mut tally = SignCounts::new(1);
        assert_eq!((1..=200).find(|seq| note(&mut tally, *seq, 0, counts)), Some(100));
    }

    #[test]
    fn skipped_repeats_do_not_reach_a_threshold() {
        let counts = Some(Counts { at_least: 2, within_s: 10, lasting_s: None });
        for logged in 0..=2 {
            let mut tally = SignCounts::new(1);
            for seq in 0..logged {
                note(&mut tally, seq, 0, counts);
            }
            tally.skip_repeats();
            assert_eq!([5, 6].map(|seq| note(&mut tally, seq, 0, counts)), [logged == 2; 2]);
            assert_eq!(tally.total(0, &[0]), logged.max(1));
        }
    }

    #[test]
    fn a_count_needs_its_window() {
        let counts = Some(Counts { at_least: 3, within_s: 10, lasting_s: None });
        let mut tally = SignCounts::new(1);
        assert!(!note(&mut tally, 1, 0, counts));
        assert!(!note(&mut tally, 2, 5, counts));
        assert!(!note(&mut tally, 3, 20, counts));
        assert!(!note(&mut tally, 4, 22, counts));
        assert!(note(&mut tally, 5, 24, counts));
        let seen = tally.get(0, 0).unwrap();
        assert_eq!((seen.count, seen.first.moment.seq), (5, 5));
    }

    #[test]
    fn a_pause_resets_the_lasting_period() {
        let counts = Some(Counts { at_least: 2, within_s: 60, lasting_s: Some(100) });
        let mut tally = SignCounts::new(1);
        for (seq, second, want) in [(1, 0, false), (2, 50, false), (3, 120, false), (4, 170, false), (5, 225, true)] {
            assert_eq!(note(&mut tally, seq, second, counts), want, "{second}");
        }
    }

    #[test]
    fn a_recovery_resets_the_lasting_period() {
        let counts = Some(Counts { at_least: 2, within_s: 900, lasting_s: Some(100) });
        let mut tally = SignCounts::new(2);
        assert!(!note(&mut tally, 1, 0, counts));
        let recovery = sample(2, Some(110));
        tally.note(0, RECOVERY, recovery.moment, None, || recovery.clone());
        for (seq, second, want) in [(3, 120, false), (4, 170, false), (5, 225, true)] {
            assert_eq!(note(&mut tally, seq, second, counts), want, "{second}");
        }
    }

    #[test]
    fn times_are_read_as_go_prints_them() {
        let close = |text: &str, want: f64| (parse_go_duration(text.as_bytes()).unwrap() - want).abs() < 1e-9;
        assert!(close("2.204113s", 2.204_113) && close("712.330ms", 0.712_33) && close("1m2.5s", 62.5));
        for text in ["soon", "5", "1.2.3s", "3 s"] {
            assert_eq!(parse_go_duration(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn times_on_different_clocks_are_not_compared() {
        let at = |second: i64, seq: u64, since_boot: bool| Moment {
            seq,
            at: Some(Timestamp::from_second(second).unwrap()),
            since: None,
            since_boot,
            address: 0,
        };
        let (year_2026, no_year, boot) = (at(1_795_229_040, 1, false), at(946_684_900, 2, false), at(59, 3, true));
        assert!(no_year.is_later_than(year_2026), "in the order of reading");
        assert_eq!(no_year.distance_s(year_2026), None);
        assert!(boot.is_later_than(year_2026));
        assert!(at(1_795_229_050, 0, false).is_later_than(year_2026));
    }

    #[test]
    fn memory_is_bounded() {
        let mut tally = SignCounts::new(1);
        for n in 0..10_000u32 {
            let node = tally.node(Some(&format!("node-{n}")));
            let at = Some(i64::from(n));
            let sample = sample(u64::from(n), at);
            tally.note(node, 0, sample.moment, None, || sample.clone());
        }
        assert_eq!(tally.nodes().len(), NODES_MAX);
        assert!(tally.get(UNKNOWN_NODE, 0).unwrap().moments().count() <= RECENT_MAX + 1);
    }
}
