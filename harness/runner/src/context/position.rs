//! Chooses where in its range a moment lies.

use record::sweep::END_PPM;

use super::Context;

/// Steps of this size around a circle leave no large gap, however many there are.
const GOLDEN_RATIO: f64 = 0.618_033_988_749_895;

impl Context {
    /// The position of a round's moments, from 0 to 1.
    pub(crate) fn position_in_range(&self, round: u32) -> f64 {
        position(self.position_ppm, self.seed, round)
    }
}

/// The first round's position is given, or else follows from the seed. Seed 0 chooses the middle.
fn position(first_ppm: Option<u32>, seed: u64, round: u32) -> f64 {
    let from_seed = (0.5 + (seed % 1_000_003) as f64 * GOLDEN_RATIO).fract();
    let first = first_ppm.map_or(from_seed, |ppm| f64::from(ppm) / f64::from(END_PPM));
    if round == 1 { first } else { (first + f64::from(round - 1) * GOLDEN_RATIO).fract() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_cover_the_range_from_any_start() {
        assert_eq!(position(Some(1_000_000), 7, 1), 1.0);
        assert_ne!(position(None, 7, 1), position(None, 8, 1));
        for seed in [0, 7, u64::MAX] {
            let tenths = (1..=20).map(|round| (position(None, seed, round) * 10.0) as u8);
            assert_eq!(tenths.collect::<std::collections::BTreeSet<_>>(), (0..10).collect());
        }
    }
}
