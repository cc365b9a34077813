//! Human-readable durations, percentages and counts.

use std::time::Duration;

/// Whole milliseconds of a duration.
#[must_use]
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats milliseconds for display: `0.42 s`, `12.3 s`, `3 min 05 s`, `4 h 55 min`.
#[must_use]
pub fn human_ms(ms: u64) -> String {
    let s = ms / 1000;
    match ms {
        0..10_000 => format!("{}.{:02} s", s, ms % 1000 / 10),
        10_000..100_000 => format!("{}.{} s", s, ms % 1000 / 100),
        100_000..7_200_000 => format!("{} min {:02} s", s / 60, s % 60),
        _ => format!("{} h {:02} min", s / 3600, s / 60 % 60),
    }
}

/// Formats a fraction from 0 to 1 as a percentage: `20 %`, `0.5 %`.
#[must_use]
pub fn percent(share: f64) -> String {
    let percent = share * 100.0;
    if percent > 0.0 && percent < 10.0 && (percent - percent.round()).abs() > 0.05 {
        format!("{percent:.1} %")
    } else {
        format!("{percent:.0} %")
    }
}

/// A number of things: `1 run`, `12 runs`.
#[must_use]
pub fn count_of<N: std::fmt::Display + PartialEq + From<u8>>(number: N, noun: &str) -> String {
    format!("{number} {noun}{}", if number == N::from(1) { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_well() {
        assert_eq!(human_ms(42), "0.04 s");
        assert_eq!(human_ms(9_990), "9.99 s");
        assert_eq!(human_ms(12_345), "12.3 s");
        assert_eq!(human_ms(185_000), "3 min 05 s");
        assert_eq!(human_ms(17_737_000), "4 h 55 min");
    }

    #[test]
    fn things_are_counted() {
        assert_eq!([0_u64, 1, 2].map(|n| count_of(n, "run")), ["0 runs", "1 run", "2 runs"]);
    }

    #[test]
    fn shares_read_well() {
        assert_eq!(
            [0.0, 0.005, 0.06, 0.0612, 0.2, 1.0].map(percent),
            ["0 %", "0.5 %", "6 %", "6.1 %", "20 %", "100 %"]
        );
    }
}
