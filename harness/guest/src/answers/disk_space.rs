//! The free space of a file system, and whether a write to it has failed for lack of space.

use super::clock::digits;
use super::output::{GuestOutput, expected};
use super::refused::Refused;

/// Maximum size of the answer: two numbers and a word.
const ANSWER_MAX_BYTES: usize = 64;

/// The state of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// What df(1) shows as available, which leaves out root's reserve.
    pub free_bytes: u64,
    /// Whether a write by root has failed with `ENOSPC`.
    pub is_full: bool,
}

/// Reads the available blocks, their size, and the result of a write: `2048 4096 written`, `0 4096 full`.
pub fn read(output: &GuestOutput) -> Result<DiskSpace, Refused> {
    let refused = || expected("the disk space", "two numbers, and `written` or `full`", output.bytes());
    let line = output.lines("the disk space", ANSWER_MAX_BYTES, 1)?.next().unwrap_or_default();
    let number = |text: &str| digits(text)?.parse::<u64>().ok();
    let [blocks, block_bytes, write @ ("written" | "full")] = line.split(' ').collect::<Vec<_>>()[..] else {
        return Err(refused());
    };
    let free_bytes = number(blocks).zip(number(block_bytes)).and_then(|(blocks, bytes)| blocks.checked_mul(bytes));
    Ok(DiskSpace { free_bytes: free_bytes.ok_or_else(refused)?, is_full: write == "full" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_space_is_parsed_and_anything_else_is_rejected() {
        let parse = |text: &str| read(&GuestOutput::from(text.as_bytes().to_vec()));
        assert_eq!(parse("2 4096 written\n"), Ok(DiskSpace { free_bytes: 8192, is_full: false }));
        assert_eq!(parse("0 4096 full\n"), Ok(DiskSpace { free_bytes: 0, is_full: true }));
        for bad in ["", "0 4096", "-1 4096 full", "0 4096 empty", "0 4096 full\nmore", "9999999999999 9999999999 full"]
        {
            assert_eq!(parse(bad).unwrap_err().field, "the disk space", "{bad}");
        }
    }
}
