//! Shortens bursts of similar lines in the evidence: the first lines of each kind are kept, the others only counted.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::Instant;

use record::run_clock;

/// How many lines of one kind are logged individually within a window; the rest are only counted.
const BURST_LINES: u32 = 10;
/// Length of that window.
const BURST_WINDOW: Duration = Duration::from_secs(10);
/// The most kinds that are counted separately.
const KINDS_MAX: usize = 256;

/// Counts lines of one kind that come in bursts.
#[derive(Debug, Default)]
pub(super) struct Bursts {
    kinds: BTreeMap<String, Burst>,
}

#[derive(Debug)]
struct Burst {
    began: Instant,
    began_at: Timestamp,
    passed: u32,
    suppressed: u64,
    last: String,
}

impl Bursts {
    /// Returns whether the line should be logged. If not, it is counted.
    pub(super) fn admit(&mut self, kind: &str, text: &str) -> bool {
        let kind = if self.kinds.len() >= KINDS_MAX && !self.kinds.contains_key(kind) { "" } else { kind };
        let burst = self.kinds.entry(kind.to_owned()).or_insert_with(|| Burst {
            began: Instant::now(),
            began_at: run_clock::now(),
            passed: 0,
            suppressed: 0,
            last: String::new(),
        });
        if burst.passed < BURST_LINES {
            burst.passed += 1;
            return true;
        }
        burst.suppressed += 1;
        text.clone_into(&mut burst.last);
        false
    }

    /// Returns a summary line for each kind whose window has expired and that had suppressed lines. With `all`,
    /// unexpired windows are included.
    pub(super) fn due(&mut self, all: bool) -> Vec<String> {
        let mut lines = Vec::new();
        self.kinds.retain(|kind, burst| {
            if !all && burst.began.elapsed() < BURST_WINDOW {
                return true;
            }
            if burst.suppressed > 0 {
                let kind = if kind.is_empty() { "other lines" } else { kind };
                lines.push(format!(
                    "{kind}: {} more since {}, most recently: {}",
                    burst.suppressed,
                    burst.began_at.strftime("%H:%M:%S"),
                    burst.last
                ));
            }
            false
        });
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_is_ten_lines_and_a_count() {
        let mut bursts = Bursts::default();
        let passed = (0..1000).filter(|n| bursts.admit("BLOCK_IO_ERROR", &format!("error {n}"))).count();
        assert_eq!(passed, 10);
        assert!(bursts.admit("RESET", "reset"), "another kind is not held up");
        assert!(bursts.due(false).is_empty());
        tokio::time::advance(BURST_WINDOW).await;
        let due = bursts.due(false);
        assert_eq!(due.len(), 1);
        assert!(due[0].starts_with("BLOCK_IO_ERROR: 990 more since "), "{due:?}");
        assert!(due[0].ends_with(", most recently: error 999"), "{due:?}");
        assert!(bursts.admit("BLOCK_IO_ERROR", "again"));
        assert!(bursts.due(true).is_empty());
    }
}
