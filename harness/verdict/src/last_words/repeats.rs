//! Tells the errors that go on from those that stopped by themselves, and folds lines that repeat.

use std::collections::HashMap;

use super::phrases::{Phrases, phrases};
use super::weight::{ROUTINE, STARTING};
use super::{LoggedLine, Weight, cause};
use crate::fold;
use crate::moment::{STARTUP_S, persists};

/// Errors that all fall within this many seconds are one burst.
const BURST_S: u64 = 30;
/// A line that was last logged this many seconds before the end is still repeating.
const STILL_S: u64 = 60;

static CLUSTER_UNITS: Phrases = phrases!("k3s|rke2|k0s|kube|etcd|containerd");

/// Groups the indexes of the lines by a key, in the order of their first lines.
pub(super) fn grouped<K: Eq + std::hash::Hash>(
    lines: &[LoggedLine],
    key: impl Fn(&LoggedLine) -> K,
) -> Vec<Vec<usize>> {
    let mut groups: HashMap<K, Vec<usize>> = HashMap::new();
    for (index, line) in lines.iter().enumerate() {
        groups.entry(key(line)).or_default().push(index);
    }
    let mut groups: Vec<Vec<usize>> = groups.into_values().collect();
    groups.sort_unstable();
    groups
}

/// The wait that k3s has logged several times, and again from the line `near_end` on.
pub(super) fn last_wait(lines: &[LoggedLine], near_end: Option<u64>) -> Option<LoggedLine> {
    static WAITS: Phrases = phrases!(r#"^level=\w+ msg="Waiting (for|to) "#);
    let waits = lines.iter().filter(|line| WAITS.is_in(&line.text));
    let last = waits.clone().next_back().filter(|line| Some(line.line) >= near_end)?;
    let shape = fold::shape(&last.text);
    let count = waits.filter(|line| fold::shape(&line.text) == shape).count() as u64;
    persists(count, None).then(|| LoggedLine { count, ..last.clone() })
}

/// Finds the errors that stopped by themselves, drops those of a healthy start, and folds repeats. The output of
/// different commands stays apart, since they may have run on different machines.
pub(super) fn fold_repeats(mut lines: Vec<LoggedLine>, commands: &[(u64, String)]) -> Vec<LoggedLine> {
    // A bad state outlasts an error that was not repeated for minutes.
    let log_end_s = lines.iter().filter_map(|l| l.at_s).max();
    let end_s = log_end_s.filter(|_| lines.iter().any(|l| l.bad_state.is_some()));
    for group in grouped(&lines, |line| fold::shape(&line.text)) {
        let times = group.iter().filter_map(|&n| lines[n].at_s);
        let (first_s, last_s, similar) = (times.clone().min(), times.max(), group.len() as u64);
        let span_s = |from: Option<i64>, to: Option<i64>| Some(from?.abs_diff(to?));
        let (lasts, is_over) = (persists(similar, span_s(first_s, last_s)), span_s(last_s, end_s) > Some(STARTUP_S));
        let is_recent = span_s(last_s, log_end_s).is_some_and(|ago| ago <= STILL_S);
        let is_ongoing = lasts && is_recent;
        for n in group {
            lines[n].similar = similar;
            lines[n].is_blocked = is_ongoing
                && lines[n].unit.as_ref().is_none_or(|unit| CLUSTER_UNITS.is_in(unit))
                && lines[n].weight.is_own_failure()
                && cause::is_failing_wait(&lines[n].text);
            lines[n].repeats = persists(similar, None) && span_s(first_s, last_s).is_none_or(|span| span > BURST_S);
            lines[n].stops_pods = lines[n].repeats && is_recent && cause::is_failed_pod_start(&lines[n].text);
            lines[n].is_passing = !lasts && lines[n].weight < Weight::Fatal && (lines[n].is_passing || is_over);
            if !lasts && lines[n].weight < Weight::Fatal && STARTING.is_in(&lines[n].text) {
                lines[n].weight = Weight::Noise;
            }
        }
    }
    lines.retain(|line| line.weight > Weight::Plain || (line.weight == Weight::Plain && !ROUTINE.is_in(&line.text)));
    let command = |line: u64| commands[..commands.partition_point(|(at, _)| *at <= line)].last().map(|(_, text)| text);
    let fold = |group: Vec<usize>| {
        let text = fold::folded(&group.iter().map(|&n| lines[n].text.as_str()).collect::<Vec<_>>());
        let weight = group.iter().map(|&n| lines[n].weight).max()?;
        Some(LoggedLine { text, count: group.len() as u64, weight, ..lines[*group.last()?].clone() })
    };
    let key = |line: &LoggedLine| (line.node.clone(), line.unit.clone(), command(line.line), fold::key(&line.text));
    grouped(&lines, key).into_iter().filter_map(fold).collect()
}
