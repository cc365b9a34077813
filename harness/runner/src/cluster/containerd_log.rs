//! Shows the end of containerd's log when k3s exits because of containerd. k3s itself only logs the exit status.

use std::time::Duration;

use guest::{Guest, quote};
use k3s::log_lines::CONTAINERD_EXITED;
use record::event::EventSink;

use super::k3s_unit::{Entries, next_entry};

/// How long reading the log may take, on hardware.
const READ_MAX: Duration = Duration::from_secs(10);
const SHOWN_LINES: usize = 3;
const SHOWN_BYTES: usize = 1024;
/// For how many exits of a node's containerd its log is read.
const EXITS_MAX: usize = 5;

pub(super) async fn show_after_exit(guest: Guest, path: String, sink: EventSink, mut entries: Entries) {
    let (node, command) = (guest.node(), format!("tail -n {SHOWN_LINES} {}", quote(&path)));
    let mut shown = None;
    for _ in 0..EXITS_MAX {
        next_entry(&mut entries, node, |entry| entry.k3s_says(CONTAINERD_EXITED)).await;
        let end = match guest.exec_ok(&command, guest.target().scaled(READ_MAX)).await {
            Ok(output) => output.stdout.tail(SHOWN_BYTES),
            Err(error) => return sink.warn(format!("failed to read the log of containerd: {error}")),
        };
        let lines: Vec<String> = end.lines().map(verdict::plain_message).collect();
        if shown.as_ref() != Some(&lines) {
            sink.warn(format!("{node}: containerd exited; the end of {path}:"));
            lines.iter().for_each(|line| sink.warn(format!("{node}: containerd.log: {line}")));
            shown = Some(lines);
        }
    }
}
