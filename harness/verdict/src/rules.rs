//! Evaluates the catalogue's rules: which signs together identify a failure mode, and which other signs cancel a rule.

use crate::catalogue::{Compiled, CompiledRule, Meaning, Scope, When};
use crate::moment::Moment;
use crate::sign_counts::{Sample, Sightings, SignCounts};

/// A rule that has matched.
#[derive(Debug, Clone)]
pub(crate) struct RuleMatch {
    /// Rule index.
    pub(crate) rule: usize,
    /// Node of its last sign.
    pub(crate) node: usize,
    /// The moment of the first sign of its first match.
    pub(crate) cause: Moment,
    /// The moment of its latest match.
    pub(crate) last: Moment,
    pub(crate) count: u64,
    /// The signs of its first match, as (sign, node, line).
    pub(crate) evidence: Vec<(usize, usize, Sample)>,
    /// When it started waiting for recovery.
    pub(crate) pending_since: Option<Moment>,
    /// Whether it has already ended a wait.
    pub(crate) reported: bool,
    /// Whether a step has provoked each of its matches.
    pub(crate) is_provoked: bool,
}

/// The signs that satisfy a rule, one per group: (sign, node, moment).
pub(crate) type Chain = Vec<(usize, usize, Moment)>;

/// The signs that satisfy the rule after a new line from `node`, or `None` if it does not match. Signs before `after`
/// are ignored.
pub(crate) fn find_match(rule: &CompiledRule, tally: &SignCounts, node: usize, after: Option<Moment>) -> Option<Chain> {
    if rule.rule.values_differ {
        let mut chain = chain(rule, tally, node, 0, after)?;
        let value = chain.last()?.2.address;
        let seen = rule.all.last()?.iter().flat_map(|&sign| candidates(rule, tally, node, sign));
        chain.push(seen.filter(|other| other.2.address != value).min_by_key(|other| other.2.seq)?);
        return Some(chain);
    }
    if !rule.rule.same_address {
        return chain(rule, tally, node, 0, after);
    }
    let last = rule.all.last()?.iter().flat_map(|&sign| candidates(rule, tally, node, sign));
    let mut addresses: Vec<u64> = last.map(|(_, _, moment)| moment.address).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses.into_iter().filter(|&address| address != 0).find_map(|address| chain(rule, tally, node, address, after))
}

/// The signs that satisfy the rule. Unless `address` is 0, signs that capture an address must have this one.
fn chain(rule: &CompiledRule, tally: &SignCounts, node: usize, address: u64, after: Option<Moment>) -> Option<Chain> {
    let matches_address = |moment: Moment| address == 0 || moment.address == 0 || moment.address == address;
    let counts = |moment: Moment| matches_address(moment) && after.is_none_or(|after| moment.is_after(after));
    let mut chain: Chain = Vec::with_capacity(rule.all.len());
    let mut bound: Option<Moment> = None;
    // Goes from the last group to the first. The last group gives its latest sighting, each one before it the earliest
    // sighting that is near enough and, in an ordered rule, not later than the next group's.
    for group in rule.all.iter().rev() {
        let found = group.iter().flat_map(|&sign| candidates(rule, tally, node, sign));
        let found = found.filter(|(_, _, moment)| counts(*moment));
        let found = match bound {
            None => found.reduce(|a, b| if b.2.is_later_than(a.2) { b } else { a })?,
            Some(effect) => found
                .filter(|(_, _, cause)| !rule.rule.ordered || not_later(*cause, effect))
                .filter(|(_, _, cause)| cause.near(effect, rule.rule.within_s))
                .reduce(|a, b| if a.2.is_later_than(b.2) { b } else { a })?,
        };
        bound = Some(found.2);
        chain.push(found);
    }
    chain.reverse();
    let first = chain.first()?.2;
    let last = chain.last()?.2;
    let spread_ok = chain.iter().all(|(_, _, m)| m.near(first, rule.rule.within_s) && m.near(last, rule.rule.within_s));
    if !spread_ok {
        return None;
    }
    let end = chain.iter().map(|c| c.2).reduce(latest)?;
    (!excluded(rule, tally, node, (first, end), true)).then_some(chain)
}

/// Whether `a` is not later than `b`. Compares whole seconds if the timestamps are comparable and differ, otherwise
/// reading order.
fn not_later(a: Moment, b: Moment) -> bool {
    match a.times(b) {
        Some((x, y)) if x != y => x.as_second() <= y.as_second(),
        _ => a.seq <= b.seq,
    }
}

/// The later of two moments, as far as they can be ordered.
pub(crate) fn latest(a: Moment, b: Moment) -> Moment {
    if b.is_later_than(a) { b } else { a }
}

fn candidates<'a>(
    rule: &CompiledRule,
    tally: &'a SignCounts,
    node: usize,
    sign: usize,
) -> impl Iterator<Item = (usize, usize, Moment)> + 'a {
    sightings(rule.rule.scope, tally, node, sign)
}

fn sightings(
    scope: Scope,
    tally: &SignCounts,
    node: usize,
    sign: usize,
) -> impl Iterator<Item = (usize, usize, Moment)> + '_ {
    let lab = scope == Scope::Lab;
    let nodes = if lab { tally.nodes() } else { node..node + 1 };
    nodes
        .filter_map(move |n| tally.get(n, sign).map(|seen| (n, seen)))
        .flat_map(move |(n, seen)| seen.moments().map(move |m| (sign, n, m)))
}

/// Whether a sign that cancels the rule was seen. `first` and `end` are the moments of the rule's first and last sign.
/// `so_far` is set while lines are still arriving, and skips exclusions whose time window extends past `end`.
pub(crate) fn excluded(
    rule: &CompiledRule,
    tally: &SignCounts,
    node: usize,
    (first, end): (Moment, Moment),
    so_far: bool,
) -> bool {
    rule.none.iter().any(|exclude| {
        let sign = exclude.sign;
        let when = exclude.when;
        let within_s = exclude.within_s;
        if so_far && when == When::Any && within_s.is_some() {
            // Such a sign may still arrive, so this is checked when the verdict is built.
            return false;
        }

        let has_expired = |seen: Moment| {
            let mut resets = exclude.until.iter().flat_map(|&until| sightings(exclude.scope, tally, node, until));
            resets.any(|(_, _, reset)| reset.is_after(seen) && not_later(reset, end))
        };
        sightings(exclude.scope, tally, node, sign)
            .filter(|(_, _, m)| !has_expired(*m))
            .filter(|(_, _, m)| !exclude.whole || m.near(first, within_s))
            .any(|(_, _, m)| m.near(end, within_s) && (when == When::Any || not_later(m, end)))
    })
}

/// Whether one of `signs` shows that the node recovered after the rule's latest match.
pub(crate) fn recovered(signs: &[usize], compiled: &Compiled, tally: &SignCounts, firing: &RuleMatch) -> bool {
    let rule = &compiled.rules[firing.rule];
    let recoveries: Vec<Recovery> = signs
        .iter()
        .flat_map(|&sign| candidates(rule, tally, firing.node, sign))
        .map(|(sign, _, at)| Recovery { at, is_start: compiled.signs[sign].sign.start })
        .collect();
    let failures: Vec<Moment> = rule
        .all
        .last()
        .into_iter()
        .flatten()
        .flat_map(|&sign| candidates(rule, tally, firing.node, sign))
        .map(|(_, _, m)| m)
        .collect();
    has_recovered(&recoveries, &failures, firing.last, tally.last_seen(firing.node))
}

/// A sighting of a sign of recovery.
#[derive(Clone, Copy)]
struct Recovery {
    at: Moment,
    /// Whether it only reports the start of a unit.
    is_start: bool,
}

fn earliest(moments: impl Iterator<Item = Moment>) -> Option<Moment> {
    moments.reduce(|a, b| if a.is_later_than(b) { b } else { a })
}

/// Whether a recovery came after a failure. Failed jobs also print older logs. So if the failure has no timestamp, a
/// dated recovery only counts if it is not older than the lines before the failure.
fn came_after(recovery: Moment, failure: Moment) -> bool {
    let date = recovery.at.filter(|_| failure.at.is_none() && !recovery.since_boot);
    let is_old = date.is_some_and(|at| failure.since.is_none_or(|since| at < since));
    recovery.is_later_than(failure) && !is_old
}

/// Whether the node recovered after the failure at `last`. Any later sign of recovery counts, with one exception: if
/// [`REFUTED_STARTS_MIN`] or more failures followed earlier starts of a unit, another start only counts once the unit
/// has run more than twice as long as after any of those. `end` is the time of the node's latest line.
fn has_recovered(recoveries: &[Recovery], failures: &[Moment], last: Moment, end: Option<Moment>) -> bool {
    let after = |is_start: bool| {
        let of_kind = recoveries.iter().filter(move |r| r.is_start == is_start && came_after(r.at, last));
        earliest(of_kind.map(|r| r.at))
    };
    if after(false).is_some() {
        return true;
    }
    let Some(start) = after(true) else { return false };
    let next_failure = |at: Moment| earliest(failures.iter().copied().filter(|f| f.is_later_than(at)));
    let refuted: Vec<(Moment, Moment)> = recoveries
        .iter()
        .filter(|r| r.is_start && start.is_later_than(r.at))
        .filter_map(|r| Some((r.at, next_failure(r.at)?)))
        .collect();
    let mut failed_after: Vec<u64> = refuted.iter().map(|(_, failure)| failure.seq).collect();
    failed_after.sort_unstable();
    failed_after.dedup();
    if failed_after.len() < REFUTED_STARTS_MIN {
        return true;
    }
    let held_s = end.and_then(|end| end.distance_s(start)).unwrap_or(0);
    let longest_s = refuted.iter().filter_map(|(start, failure)| failure.distance_s(*start)).max();
    longest_s.is_some_and(|longest_s| held_s > 2 * longest_s)
}

/// After this many starts that ended in failure, another start alone is not a recovery.
const REFUTED_STARTS_MIN: usize = 2;

/// Maximum delay between a deliberate stop and the messages that it causes, in seconds.
const STOP_LAG_S: u64 = 90;

/// The signs that k3s is started again. What fails after them is no effect of an earlier stop.
const NEW_STARTS: [&str; 2] = ["k3s-starts", "k3s-restart"];

/// Whether a sign of failure needs no explanation on that node: each time it was seen, a deliberate stop of the same
/// process came shortly before it, or a recovery after it.
pub(crate) fn excused(compiled: &Compiled, tally: &SignCounts, node: usize, sign: usize) -> bool {
    let moments = |of: usize| tally.get(node, of).into_iter().flat_map(Sightings::moments);
    let failures: Vec<Moment> = moments(sign).collect();
    let of = |r: usize| {
        let is_start = compiled.signs[r].sign.start;
        moments(r).map(move |at| Recovery { at, is_start })
    };
    let recoveries: Vec<Recovery> = compiled.signs[sign].recovered_by.iter().flat_map(|&r| of(r)).collect();
    let end = tally.last_seen(node);
    let recovered = |at: Moment| has_recovered(&recoveries, &failures, at, end);
    let deliberate = (0..compiled.signs.len()).filter(|&s| compiled.signs[s].sign.meaning == Meaning::Deliberate);
    let deliberate: Vec<usize> = deliberate.collect();
    let starts = NEW_STARTS.iter().filter_map(|name| compiled.shipped_sign(name));
    let starts: Vec<Moment> = starts.flat_map(moments).collect();
    let follows = |stop: Moment, at: Moment| {
        let is_restarted = starts.iter().any(|start| start.is_later_than(stop) && at.is_later_than(*start));
        not_later(stop, at) && stop.near(at, Some(STOP_LAG_S)) && !is_restarted
    };
    let stopped = |at: Moment| deliberate.iter().any(|&d| moments(d).any(|stop| follows(stop, at)));
    failures.iter().all(|&at| recovered(at) || stopped(at))
}

/// The number of attempts that matched the rule, and the total. Returns `None` for rules without `outnumbered_by`,
/// which are not about attempts.
pub(crate) fn attempts(rule: &CompiledRule, tally: &SignCounts, node: usize) -> Option<(u64, u64)> {
    if rule.outnumbered_by.is_empty() {
        return None;
    }
    let held = tally.total(node, rule.all.last()?);
    Some((held, held + tally.total(node, &rule.outnumbered_by)))
}

/// Whether the signs of `outnumbered_by` were seen, and at least as often as those of the rule's first group.
pub(crate) fn outnumbered(rule: &CompiledRule, tally: &SignCounts, node: usize) -> bool {
    let against = tally.total(node, &rule.outnumbered_by);
    against > 0 && rule.all.first().is_some_and(|group| against >= tally.total(node, group))
}
