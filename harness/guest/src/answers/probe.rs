//! The lines of the shell that starts the attempts of a probe. Each attempt that is running has a numbered slot.

use std::collections::BTreeSet;

use super::clock::digits;
use super::output::GuestOutput;
use super::output::expected;
use super::refused::Refused;

/// How much of the end of an attempt's output the shell reports.
pub const OUTPUT_MAX_BYTES: usize = 2000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeLine {
    /// The attempt that was asked for has started.
    Started {
        slot: u8,
    },
    /// It was not started, because too many processes are waiting for a CPU.
    Busy,
    /// A line that a failed attempt has printed, neither redacted nor escaped.
    Output {
        slot: u8,
        text: String,
    },
    Exited {
        slot: u8,
        status: u8,
    },
}

impl ProbeLine {
    /// Reads `started 3`, `busy`, `output 3 TEXT` or `exited 3 28`.
    ///
    /// # Errors
    /// The line is none of these.
    pub fn read(line: &[u8]) -> Result<Self, Refused> {
        let number = |word: &[u8]| digits(std::str::from_utf8(word).ok()?)?.parse::<u8>().ok();
        let words: Vec<&[u8]> = line.splitn(3, |byte| *byte == b' ').collect();
        let read = || match words[..] {
            [b"started", slot] => Some(Self::Started { slot: number(slot)? }),
            [b"busy"] => Some(Self::Busy),
            [b"output", slot, text] if text.len() <= OUTPUT_MAX_BYTES => {
                Some(Self::Output { slot: number(slot)?, text: String::from_utf8_lossy(text).into_owned() })
            }
            [b"exited", slot, status] => Some(Self::Exited { slot: number(slot)?, status: number(status)? }),
            _ => None,
        };
        read().ok_or_else(|| expected("the probe's answer", "the start, output or end of an attempt", line))
    }
}

/// Reads the numbers that a `read_back` script has printed.
pub fn numbers(output: &GuestOutput) -> Result<BTreeSet<u64>, Refused> {
    let number = |word: &[u8]| {
        let parsed = std::str::from_utf8(word).ok().and_then(|word| word.parse().ok());
        parsed.ok_or_else(|| expected("the output", "numbers", word))
    };
    output.bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).map(number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anything_but_numbers_is_refused() {
        let read = |text: &str| numbers(&text.as_bytes().to_vec().into()).ok();
        assert_eq!(read("3 1\r\n\n2\n"), Some([1, 2, 3].into()));
        assert_eq!(read("1\nError: 2"), None);
    }

    #[test]
    fn only_the_four_kinds_of_line_are_read() {
        let read = |line: &str| ProbeLine::read(line.as_bytes()).ok();
        assert_eq!(read("started 3"), Some(ProbeLine::Started { slot: 3 }));
        assert_eq!(read("busy"), Some(ProbeLine::Busy));
        assert_eq!(read("exited 0 28"), Some(ProbeLine::Exited { slot: 0, status: 28 }));
        assert_eq!(read("output 1 exited 1 0"), Some(ProbeLine::Output { slot: 1, text: "exited 1 0".to_owned() }));
        let long = format!("output 1 {}", "x".repeat(OUTPUT_MAX_BYTES + 1));
        for bad in
            ["", "started", "started 256", "started +1", "busy 1", "exited 1", "exited 1 0 0", "output x y", &long]
        {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
