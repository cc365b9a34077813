//! Finds the states that matter among those of raw writes. An update writes a slot in thousands of states that are much
//! alike, and switches to it in a few.

use std::cmp::Reverse;

use record::recording::{ChangeKind, DiskState};

/// Of sequential writes in a row, about this many are not put off.
const SAMPLES: usize = 8;

/// A state that a raw write has led to.
struct RawWrite<'a> {
    at: usize,
    partition: &'a str,
    is_sequential: bool,
}

/// Where a state lies at a move of the writes from one partition to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Side {
    /// It has the last write to the one.
    Before,
    /// It has the first write to the other.
    After,
    /// It lacks only the last write to the one.
    Unfinished,
}

/// A state at such a move. The names are empty before the first write, and after the last.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Move<'a> {
    pub(super) at: usize,
    pub(super) side: Side,
    pub(super) partitions: [&'a str; 2],
    /// How many writes in a row the busier of the two gets.
    writes: usize,
}

fn raw_writes(states: &[DiskState]) -> Vec<RawWrite<'_>> {
    let changes = states.iter().enumerate().flat_map(|(at, state)| state.changes.iter().map(move |one| (at, one)));
    let raw = changes.filter_map(|(at, change)| match change.kind {
        ChangeKind::Raw { is_sequential } => Some(RawWrite { at, partition: &change.path, is_sequential }),
        _ => None,
    });
    raw.collect()
}

/// The states at which the writes move to another partition. Those at the slot come first, since a mere mount of a small
/// partition writes to it too. Writes to files that are compared may come in between, and do not count.
pub(super) fn moves(states: &[DiskState]) -> Vec<Move<'_>> {
    let writes = raw_writes(states);
    let mut stretches: Vec<&[RawWrite<'_>]> = vec![&[]];
    stretches.extend(writes.chunk_by(|one, next| one.partition == next.partition));
    stretches.push(&[]);

    let mut moves = Vec::new();
    for (&from, &to) in stretches.iter().zip(&stretches[1..]) {
        let partitions = [from, to].map(|stretch| stretch.first().map_or("", |write| write.partition));
        let writes = from.len().max(to.len());
        let mut add = |at, side| moves.push(Move { at, side, partitions, writes });
        if let Some(last) = from.last() {
            add(last.at, Side::Before);
            add(last.at.saturating_sub(1), Side::Unfinished);
        }
        if let Some(first) = to.first() {
            add(first.at, Side::After);
        }
    }
    moves.sort_by_key(|one| (Reverse(one.writes), one.side));
    moves
}

/// The states within long rows of sequential writes to one partition, except for a few that are spread over each row.
pub(super) fn put_off(states: &[DiskState]) -> Vec<usize> {
    let writes = raw_writes(states);
    let mut put_off = Vec::new();
    for stretch in writes.chunk_by(|one, next| one.partition == next.partition) {
        let sequential: Vec<usize> = stretch.iter().filter(|write| write.is_sequential).map(|write| write.at).collect();
        let parts = sequential.chunks((sequential.len() / SAMPLES).max(1));
        put_off.extend(parts.flat_map(|part| &part[..part.len() - 1]));
    }
    put_off
}
