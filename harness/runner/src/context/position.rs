//! Chooses a time from a range.

use model::plan::RangePlace;
use model::scenario::TimeRange;
use record::sweep::END_PPM;

use super::Context;

/// Steps of this size around a circle leave no large gap, however many there are.
const GOLDEN_RATIO: f64 = 0.618_033_988_749_895;

impl Context {
    /// The time that this run takes from a range in a round, in milliseconds.
    pub(crate) fn choose_ms(&self, range: TimeRange, place: &RangePlace, round: Option<u32>) -> u64 {
        range.ms_at(position(self.position_ppm, self.seed, round.unwrap_or(1), self.plan.range_number(place)))
    }
}

/// The position in the range with this number, from 0 to 1.
///
/// For range 0, the first round's position is given, or else follows from the seed. The seed shifts the other ranges
/// against it, and each range moves on from round to round by its own stride. Seed 0 chooses the middle, and shifts nothing.
fn position(given_ppm: Option<u32>, seed: u64, round: u32, number: usize) -> f64 {
    let seed = (seed % 1_000_003) as f64;
    let first = given_ppm.map_or((0.5 + seed * GOLDEN_RATIO).fract(), |ppm| f64::from(ppm) / f64::from(END_PPM));
    let strides = f64::from(round - 1) + if number == 0 { 0.0 } else { seed };
    if strides == 0.0 { first } else { (first + strides * stride(number)).fract() }
}

/// The roots of primes have no rational relation to each other, so two ranges go through all combinations.
fn stride(number: usize) -> f64 {
    let Some(index) = number.checked_sub(1) else { return GOLDEN_RATIO };
    // The golden ratio is made of the root of 5.
    let mut primes = (2..u32::MAX).filter(|n| *n != 5 && (2..*n).all(|divisor| n % divisor != 0));
    f64::from(primes.nth(index).unwrap_or_default()).sqrt().fract()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use record::sweep::position_of;

    use super::*;

    #[test]
    fn rounds_cover_the_range_from_any_start() {
        assert_eq!(position(Some(1_000_000), 7, 1, 0), 1.0);
        assert_ne!(position(None, 7, 1, 0), position(None, 8, 1, 0));
        for seed in [0, 7, u64::MAX] {
            let tenths = (1..=20).map(|round| (position(None, seed, round, 0) * 10.0) as u8);
            assert_eq!(tenths.collect::<BTreeSet<_>>(), (0..10).collect());
        }
    }

    #[test]
    fn without_a_seed_all_ranges_begin_at_the_same_position() {
        assert_eq!([0, 1, 2].map(|number| position(None, 0, 1, number)), [0.5; 3]);
        assert_eq!([0, 1, 2].map(|number| position(Some(250_000), 0, 1, number)), [0.25; 3]);
    }

    #[test]
    fn two_ranges_go_through_all_combinations_in_rounds_seeds_and_attempts() {
        let in_rounds = |n: u32, number| position(None, 0, n, number);
        let in_seeds = |n: u32, number| position(None, n.into(), 1, number);
        let in_attempts = |n: u32, number| position(Some(position_of(n, 50)), n.into(), 1, number);
        for choose in [in_rounds, in_seeds, in_attempts] {
            for pair in [[0, 1], [0, 2], [1, 2]] {
                let thirds = (1..=50).map(|n| pair.map(|number| (choose(n, number) * 3.0) as u8));
                assert_eq!(thirds.collect::<BTreeSet<_>>().len(), 9, "{pair:?}");
            }
        }
    }
}
