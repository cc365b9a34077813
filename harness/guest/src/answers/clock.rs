//! A guest's clocks: its time since boot, and its time of day.

use std::time::Duration;

use jiff::Timestamp;

use super::output::{GuestOutput, expected};
use super::refused::Refused;

/// Maximum accepted uptime: thirty years. A guest may return any number.
const UPTIME_MAX_S: u64 = 1_000_000_000;
/// Maximum size of the answer, which is two numbers.
const ANSWER_MAX_BYTES: usize = 128;

/// Reads an uptime and a time of day, in seconds: `12.34 1795228350.123456`. Some locales write the latter with a
/// comma.
pub fn reading(line: &[u8]) -> Result<(Duration, Timestamp), Refused> {
    let refused = || expected("the clock reading", "an uptime and a timestamp", line);
    let text = std::str::from_utf8(line).ok().filter(|text| text.len() <= ANSWER_MAX_BYTES).ok_or_else(refused)?;
    let (uptime, realtime) = text.trim().split_once(' ').ok_or_else(refused)?;
    let uptime = seconds(uptime).ok_or_else(refused)?;
    let at = time_of_day(realtime).ok_or_else(refused)?;
    Ok((uptime, at))
}

/// Reads the exit status of a script that has run in the shell of the clock.
pub(crate) fn status(line: &[u8]) -> Result<u32, Refused> {
    let status = std::str::from_utf8(line).ok().and_then(digits).and_then(|digits| digits.parse::<u8>().ok());
    status.map(u32::from).ok_or_else(|| expected("the script's result", "an exit status", line))
}

/// The first field of `/proc/uptime`: `12.34`.
///
/// # Errors
/// The text does not begin with a number of seconds.
pub fn uptime(output: &GuestOutput) -> Result<Duration, Refused> {
    let refused = || expected("/proc/uptime", "seconds since boot", output.bytes());
    let mut lines = output.lines("/proc/uptime", ANSWER_MAX_BYTES, 1)?;
    let first = lines.next().and_then(|line| line.split_whitespace().next()).ok_or_else(refused)?;
    seconds(first).ok_or_else(refused)
}

/// Reads `12.34`. Digits beyond microseconds are dropped.
fn seconds(text: &str) -> Option<Duration> {
    let (whole_seconds, part) = text.split_once('.').unwrap_or((text, "0"));
    let whole_seconds = digits(whole_seconds)?.parse().ok().filter(|&seconds: &u64| seconds < UPTIME_MAX_S)?;
    Some(Duration::from_secs(whole_seconds) + Duration::from_micros(micros(part)?))
}

/// Reads seconds since the epoch: `1795228350.123456`.
fn time_of_day(text: &str) -> Option<Timestamp> {
    let (seconds, part) = text.split_once(['.', ','])?;
    let whole_seconds = digits(seconds.strip_prefix('-').unwrap_or(seconds))?.parse::<i64>().ok()?;
    let whole_seconds = if seconds.starts_with('-') { -whole_seconds } else { whole_seconds };
    let all = whole_seconds.checked_mul(1_000_000)?.checked_add(i64::try_from(micros(part)?).ok()?)?;
    Timestamp::from_microsecond(all).ok()
}

/// Reads the digits after a decimal point as microseconds.
fn micros(part: &str) -> Option<u64> {
    let part = digits(part)?;
    format!("{:0<6}", &part[..part.len().min(6)]).parse().ok()
}

/// Returns the text if it consists only of digits.
pub(super) fn digits(text: &str) -> Option<&str> {
    (!text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(answer: &str) -> Option<(Duration, Timestamp)> {
        reading(answer.as_bytes()).ok()
    }

    #[test]
    fn answers_are_read_in_either_spelling() {
        let (uptime, at) = parse("12.34 1795228350.123456\n").unwrap();
        assert_eq!((uptime, at.as_microsecond()), (Duration::from_millis(12_340), 1_795_228_350_123_456));
        assert_eq!(parse("1.00 1795228350,5").unwrap().1.as_microsecond(), 1_795_228_350_500_000);
        assert_eq!(parse("1.00 1795228350.1234567").unwrap().1.as_microsecond(), 1_795_228_350_123_456);
        for bad in
            ["", "x", "1.0", "1.0 y", "1.0 12", "nan 1.0", "1e15 1.0", "-1 1.0", "1.0 1.\u{e4}\u{e4}\u{e4}\u{e4}"]
        {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn out_of_range_times_are_rejected() {
        let nines = "9".repeat(40);
        for bad in [
            "1000000000.0 1.0",
            "1.0 9223372036854775807.0",
            "1.0 -9223372036854775808.0",
            "1.+5 1.0",
            "1.0 1.+5",
            "inf 1.0",
            "0x1 1.0",
            "1.0 1.0 1.0",
            &format!("{nines}.0 1.0"),
            &format!("1.0 {nines}.0"),
            &format!("1.0{} 1.0", "0".repeat(200)),
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
        assert!(reading(b"1.0 \xff.0").is_err());
    }

    #[test]
    fn uptime_is_read_to_the_hundredth() {
        let uptime = |text: &str| uptime(&GuestOutput::from(text.as_bytes().to_vec()));
        assert_eq!(uptime("12.34 45.67\n").unwrap().as_micros(), 12_340_000);
        for bad in ["garbage", "", "\n", "-1.0", "1.0\nrm -rf", "1.x", "999999999999.0"] {
            assert_eq!(uptime(bad).unwrap_err().field, "/proc/uptime", "{bad}");
        }
    }
}
