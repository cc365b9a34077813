//! A guest's serial console: quotes its last lines, and bounds the size of its log.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::sync::Arc;
use std::time::Duration;

use camino::Utf8Path;
use kvm::Vm;

use record::blocking::blocking;
use record::event::EventSink;
use support::text::printable::printable;
use support::text::redact::redact;
use verdict::boot_console::{QUOTE_HEADING, up_to_panic};

/// Size limit of a console log. A boot prints tens of KiB, a very verbose kernel a few MiB.
const CONSOLE_MAX_BYTES: u64 = 64 * 1024 * 1024;
/// How often the log's size is checked on the host. An emulated serial port transfers at most a few MiB in that time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How much of the log's end is searched for the last lines.
const TAIL_BYTES: u64 = 16 * 1024;
/// Timeout for reading the last lines.
const READ_TIMEOUT: Duration = Duration::from_millis(250);
/// The longest line that is quoted, in characters.
const LINE_CHARS: usize = 200;

/// Quotes the last lines of a console log for an error message, if it has any.
pub async fn quote(path: &Utf8Path, lines: usize) -> Option<String> {
    let lines = last_lines(path, lines).await;
    (!lines.is_empty()).then(|| format!("{QUOTE_HEADING}\n{}", lines.join("\n")))
}

/// Returns the last non-empty lines of a console log, or those up to a kernel panic, made safe to print. Returns no
/// lines if the log is missing or its disk stalls, since they only accompany a more important message.
async fn last_lines(path: &Utf8Path, lines: usize) -> Vec<String> {
    let path = path.to_owned();
    tokio::time::timeout(READ_TIMEOUT, blocking(move || read_last_lines(&path, lines))).await.unwrap_or_default()
}

fn read_last_lines(path: &Utf8Path, lines: usize) -> Vec<String> {
    let mut tail = Vec::new();
    let read = File::open(path).and_then(|mut file| {
        let from = file.metadata()?.len().saturating_sub(TAIL_BYTES);
        file.seek(SeekFrom::Start(from))?;
        file.take(TAIL_BYTES).read_to_end(&mut tail)
    });
    if read.is_err() {
        return Vec::new();
    }
    let text = String::from_utf8_lossy(&tail);
    let log_lines = text.lines().map(str::trim_end).filter(|line| !line.is_empty()).map(quotable);
    let log_lines = up_to_panic(log_lines.collect());
    log_lines[log_lines.len().saturating_sub(lines)..].to_vec()
}

fn quotable(line: &str) -> String {
    let line = redact(line);
    let line = printable(&line);
    match line.char_indices().nth(LINE_CHARS) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line.into_owned(),
    }
}

/// Disconnects the console when its log grows too large. QEMU appends everything that the guest prints, and a guest
/// must not fill the host's disk.
pub(super) async fn bound(vm: Arc<Vm>, sink: EventSink) {
    let path = &vm.spec().console_log;
    let mut tick = tokio::time::interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        if tokio::fs::metadata(path).await.is_ok_and(|meta| meta.len() > CONSOLE_MAX_BYTES) {
            break;
        }
    }
    let name = vm.name();
    let mib = CONSOLE_MAX_BYTES / (1024 * 1024);
    match vm.unplug_console().await {
        Ok(()) => sink.warn(format!("{name} is flooding its console; output after the first {mib} MiB is discarded")),
        Err(error) => {
            sink.warn(format!("{name} is flooding its console, and disconnecting the console failed: {error}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn last_lines_are_limited_truncated_and_escaped() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("console.log");
        assert!(last_lines(&path, 3).await.is_empty());
        let endless = "x".repeat(100_000);
        let text = format!(
            "{endless}\r\n[ 1.0] one\r\n\r\n\x1b[31m[ 2.0] two\x1b[0m\r\n\0\u{9b}2Jthree K3S_TOKEN=secret \u{fffd}"
        );
        std::fs::write(&path, text.as_bytes()).unwrap();
        assert_eq!(
            last_lines(&path, 3).await,
            ["[ 1.0] one", "\\x1b[31m[ 2.0] two\\x1b[0m", "\\x00\\x9b2Jthree K3S_TOKEN=[redacted] \u{fffd}"]
        );
        let all = last_lines(&path, 10).await;
        assert_eq!((all.len(), all[0].chars().count()), (4, LINE_CHARS + 1));
        std::fs::write(&path, b"\xff\xfe binary \xf0").unwrap();
        assert_eq!(last_lines(&path, 3).await, ["\u{fffd}\u{fffd} binary \u{fffd}"]);
    }
}
