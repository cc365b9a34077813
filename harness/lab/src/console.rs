//! A guest's serial console: reads its log, quotes its last lines, and bounds the size of its log.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use camino::Utf8Path;
use guest::answers::screen::{SCREEN_BYTES, Screen};
use kvm::Vm;
use record::blocking::blocking;
use record::event::EventSink;
use verdict::boot_console::QUOTE_HEADING;

/// Size limit of a console log. A boot prints tens of KiB, a very verbose kernel a few MiB.
const CONSOLE_MAX_BYTES: u64 = 64 * 1024 * 1024;
/// How often the log's size is checked on the host. An emulated serial port transfers at most a few MiB in that time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for reading the last lines.
const READ_TIMEOUT: Duration = Duration::from_millis(250);
/// How many lines a failure quotes.
pub(crate) const QUOTED_LINES: usize = 8;

/// Quotes the last lines of a console log, or those up to a kernel panic, for an error message. Returns `None` if it has
/// none or its disk stalls, since they only accompany a more important message.
pub async fn quote(log: &Utf8Path) -> Option<String> {
    let read = async { last_screen(log, 0..log_bytes(log).await).await };
    let lines = tokio::time::timeout(READ_TIMEOUT, read).await.ok()?.last_lines(QUOTED_LINES);
    (!lines.is_empty()).then(|| format!("{QUOTE_HEADING}\n{}", lines.join("\n")))
}

/// The screen at the end of this part of a log.
pub(crate) async fn last_screen(log: &Utf8Path, part: Range<u64>) -> Screen {
    let bytes = part.end.saturating_sub(part.start).min(SCREEN_BYTES as u64);
    let mut screen = Screen::default();
    screen.add(&read_at(log, part.end - bytes, bytes as usize).await);
    screen
}

pub(crate) async fn log_bytes(log: &Utf8Path) -> u64 {
    tokio::fs::metadata(log).await.map_or(0, |meta| meta.len())
}

/// A part of the log. If it cannot be read, the follower that copies it to the run folder warns.
pub(crate) async fn read_at(log: &Utf8Path, offset: u64, max_bytes: usize) -> Vec<u8> {
    let log = log.to_owned();
    blocking(move || {
        let mut chunk = Vec::new();
        let _ = File::open(log).and_then(|mut file| {
            file.seek(SeekFrom::Start(offset))?;
            file.take(max_bytes as u64).read_to_end(&mut chunk)
        });
        chunk
    })
    .await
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
    async fn a_quote_is_limited_and_redacted_and_has_no_escape_codes() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("console.log");
        assert_eq!(quote(&path).await, None);

        let endless = "x".repeat(100_000);
        let text = format!("{endless}\r\n\x1b[2J\x1b[01;01Hone\r\n\r\n\x1b[31mtwo\x1b[0m\r\n\0three K3S_TOKEN=secret");
        std::fs::write(&path, text).unwrap();
        let cut = "x".repeat(200);
        assert_eq!(
            quote(&path).await.unwrap(),
            format!("{QUOTE_HEADING}\n{cut}…\none\ntwo\nthree K3S_TOKEN=[redacted]")
        );

        std::fs::write(&path, b"\xff\xfe binary \xf0").unwrap();
        assert_eq!(quote(&path).await.unwrap(), format!("{QUOTE_HEADING}\n\u{fffd}\u{fffd} binary \u{fffd}"));
    }
}
