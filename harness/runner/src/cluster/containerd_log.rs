//! Shows the end of containerd's log when k3s exits because of containerd. k3s itself only logs the exit status.

use std::time::Duration;

use guest::Guest;
use k3s::log_lines::CONTAINERD_EXITED;
use record::event::EventSink;
use support::text::shorten;
use verdict::dialect::goroutine_dump::starts_dump;

use super::unit_watch::{Entries, next_entry};

/// How long reading the log may take, on hardware.
const READ_MAX: Duration = Duration::from_secs(10);
/// Enough to reach the message above a dump of several hundred goroutines.
const READ_BYTES: usize = 512 << 10;
const SHOWN_LINES: usize = 3;
const LINE_CHARS_MAX: usize = 500;
/// For how many exits of a node's containerd its log is read.
const EXITS_MAX: usize = 5;

pub(super) async fn show_after_exit(guest: Guest, path: String, sink: EventSink, mut entries: Entries) {
    let node = guest.node();
    let mut shown = None;
    for _ in 0..EXITS_MAX {
        next_entry(&mut entries, node, |entry| entry.k3s_says(CONTAINERD_EXITED)).await;
        let end = match guest.read_tail(&path, READ_BYTES, guest.target().scaled(READ_MAX)).await {
            Ok(end) => end,
            Err(error) => return sink.warn(format!("failed to read the log of containerd: {error}")),
        };
        let lines = last_messages(&end);
        if shown.as_ref() != Some(&lines) {
            sink.warn(format!("{node}: containerd exited; the end of {path}:"));
            lines.iter().for_each(|line| sink.warn(format!("{node}: containerd.log: {line}")));
            shown = Some(lines);
        }
    }
}

/// The last lines of a log, without the stack trace if it ends in a panic.
fn last_messages(log: &str) -> Vec<String> {
    let mut lines: Vec<&str> = log.lines().collect();
    let ends_in_trace = lines.last().is_some_and(|line| line.contains(".go:") && line.contains(" +0x"));
    let panic = lines.iter().rposition(|line| starts_dump(line.as_bytes()));
    if let Some(panic) = panic.filter(|_| ends_in_trace) {
        lines.truncate(panic + 1);
    }
    let shown = &lines[lines.len().saturating_sub(SHOWN_LINES)..];
    shown.iter().map(|line| shorten(&verdict::plain_message(line), LINE_CHARS_MAX)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_shown_instead_of_its_trace_unless_the_log_goes_on() {
        let log = "loading\npanic: registered twice\n\ngoroutine 291 [running]:\nmain.run()\n\tmain.go:204 +0x8c5\n";
        assert_eq!(last_messages(log), ["loading", "panic: registered twice"]);
        assert_eq!(last_messages(&format!("{log}starting\nloading\nbad TOML\n")), ["starting", "loading", "bad TOML"]);
    }
}
