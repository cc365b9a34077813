//! Finds the failure message of a guest's initrd on the serial console.

use super::output::quoted;

/// The part of a line from `mark` on, quoted for a message; `None` if the line does not contain the mark.
pub fn from_mark(line: &str, mark: &str) -> Option<String> {
    line.find(mark).map(|at| quoted(&line[at..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_and_what_follows_it() {
        assert_eq!(from_mark("[ 1.0] \x1b[31mseed: FAILED \x1b[2J", "seed: FAILED").unwrap(), "seed: FAILED \\x1b[2J");
        assert_eq!(from_mark("all is well", "seed: FAILED"), None);
        let long = from_mark(&format!("seed: FAILED {}", "x".repeat(100_000)), "seed: FAILED").unwrap();
        assert!(long.len() < 1_000);
    }
}
