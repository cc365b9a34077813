//! Chooses the points of a recording whose states are worth trying.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use record::recording::{Damage, DiskState, FileAtRisk, key_of};

use crate::Error;
use crate::damage::DamagedVersion;

/// How many states without a damaged file are tried besides the last one, as a test of the choice.
const UNHARMED: usize = 2;
/// How many states are spread over the flushes if some files could not be compared.
const UNEXAMINED: usize = 16;
const STATES_MAX: usize = 2000;
const DAMAGED_FILES_MAX: usize = 50_000;

/// A path without its random parts, and what has happened to the file.
type Key = (String, Damage);

/// `count` of the items, evenly apart. The last item is not among them.
fn spread(items: &[usize], count: usize) -> impl Iterator<Item = usize> {
    (1..=count).filter_map(move |number| items.get(number * items.len() / (count + 1)).copied())
}

/// For each point, a digest of the set of files that are damaged at it; `None` if there are none.
fn damage_by_point(points: usize, damaged: &[(String, DamagedVersion)]) -> Vec<Option<u64>> {
    let mut changes: BTreeMap<usize, Vec<(Key, i32)>> = BTreeMap::new();
    for (path, version) in damaged {
        let key = (key_of(path), version.damage);
        changes.entry(version.points.start).or_default().push((key.clone(), 1));
        changes.entry(version.points.end).or_default().push((key, -1));
    }

    let mut counts: BTreeMap<Key, i32> = BTreeMap::new();
    let mut digest = None;
    let at_point = |point| {
        let Some(changes) = changes.remove(&point) else { return digest };
        for (key, change) in changes {
            *counts.entry(key).or_default() += change;
        }
        counts.retain(|_, count| *count > 0);
        let mut hasher = DefaultHasher::new();
        counts.keys().for_each(|key| key.hash(&mut hasher));
        digest = (!counts.is_empty()).then(|| hasher.finish());
        digest
    };
    (0..points).map(at_point).collect()
}

/// Returns one state for each set of damaged files, a few without any, and the last. `points` is not empty.
pub(crate) fn choose(
    points: &[DiskState],
    damaged: Vec<(String, DamagedVersion)>,
    is_all_examined: bool,
) -> Result<(Vec<DiskState>, Vec<FileAtRisk>), Error> {
    let digests = damage_by_point(points.len(), &damaged);
    // Of equal states, the latest is kept: it has the most that was built on the damaged files.
    let latest: HashMap<u64, usize> =
        digests.iter().zip(0..).filter_map(|(digest, at)| Some(((*digest)?, at))).collect();
    let unharmed: Vec<usize> = (0..points.len()).filter(|at| digests[*at].is_none()).collect();

    let mut chosen: BTreeSet<usize> = latest.into_values().collect();
    chosen.extend(spread(&unharmed, UNHARMED));
    chosen.insert(points.len() - 1);
    if !is_all_examined {
        chosen.extend(spread(&Vec::from_iter(0..points.len()), UNEXAMINED));
    }
    if chosen.len() > STATES_MAX {
        return Err(Error::TooMany { what: "states", max: STATES_MAX });
    }

    let chosen = Vec::from_iter(chosen);
    let time_of = |point: usize| points[point.min(points.len() - 1)].at_ms;
    let at_risk = |(path, version): (String, DamagedVersion)| {
        let DamagedVersion { points, damage, size, is_program, .. } = version;
        let [before, until] = [points.start, points.end].map(|point| chosen.partition_point(|at| *at < point) as u32);
        let from_ms = time_of(points.start);
        let to_ms = time_of(points.end);
        let states = [before + 1, until];
        (before < until).then_some(FileAtRisk { path, damage, size_bytes: size, is_program, from_ms, to_ms, states })
    };
    let files: Vec<FileAtRisk> = damaged.into_iter().filter_map(at_risk).collect();
    if files.len() > DAMAGED_FILES_MAX {
        return Err(Error::TooMany { what: "damaged files", max: DAMAGED_FILES_MAX });
    }
    Ok((chosen.into_iter().map(|at| points[at].clone()).collect(), files))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// The points that are chosen of 100, and the states of each file.
    fn chosen(files: &[(&str, Range<usize>)], is_all_examined: bool) -> (Vec<u64>, Vec<[u32; 2]>) {
        let points: Vec<_> = (0..100).map(|at_ms| DiskState { at_ms, log_bytes: Vec::new() }).collect();
        let damaged = files.iter().cloned().map(|(path, points)| {
            (path.to_owned(), DamagedVersion { points, damage: Damage::Empty, size: 0, inode: 0, is_program: false })
        });
        let (states, files) = choose(&points, damaged.collect(), is_all_examined).unwrap();
        (states.iter().map(|state| state.at_ms).collect(), files.iter().map(|file| file.states).collect())
    }

    #[test]
    fn each_set_of_damaged_files_gets_one_state() {
        let files = [("/a", 0..20), ("/b", 10..30), ("/tmp/x12345", 30..35), ("/tmp/x67890", 35..40)];
        assert_eq!(chosen(&files, true), (vec![9, 19, 29, 39, 60, 80, 99], vec![[1, 2], [2, 3], [4, 4]]));
    }

    #[test]
    fn states_are_spread_evenly_if_files_cannot_be_compared() {
        assert_eq!(chosen(&[], true).0, [33, 66, 99]);
        let spread = chosen(&[], false).0;
        assert!(spread.len() > UNEXAMINED && spread.windows(2).all(|pair| pair[1] - pair[0] <= 6), "{spread:?}");
    }
}
