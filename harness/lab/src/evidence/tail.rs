//! Follows the files that QEMU writes: the console of a guest, and QEMU's standard error. They are removed with the
//! lab, so their lines are copied to the run folder. They are read on a blocking thread, since their disk may stall.

use std::fs;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::sync::Arc;
use std::time::Duration;

use camino::Utf8PathBuf;
use verdict::dialect::ansi;
use verdict::{Evidence, Source};

use super::moments::ConsoleText;
use super::{Shared, lock};
use crate::alarm::Alarm;
use record::RecordLog;
use record::blocking::blocking;
use record::run_clock;

/// How often the files are polled. This costs one `read` on the host and nothing in the guest.
const POLL: Duration = Duration::from_millis(100);
/// Maximum number of bytes per read.
const CHUNK_BYTES: usize = 64 * 1024;
/// Longest line kept; a console that never ends its line is cut here.
const LINE_BYTES: usize = 8 * 1024;
/// Maximum number of chunks per poll. A guest that floods its console is read at a few MiB per second, without blocking
/// the rest of the harness.
const CHUNKS_PER_POLL: usize = 8;
/// Maximum number of chunks in the final poll.
const LAST_CHUNKS: usize = 256;

/// A file that QEMU writes, and how its lines are used.
pub(super) struct Followed {
    pub(super) node: String,
    /// The file that QEMU writes, in the lab's folder. It exists once QEMU has started.
    pub(super) raw: Utf8PathBuf,
    pub(super) source: Source,
    /// A line with this mark means that the guest could not unpack its seed.
    pub(super) seed_failed_mark: Option<&'static str>,
}

/// Follows a file until the evidence is closed, and copies its lines to `log`. If the file cannot be read, this warns
/// once and keeps trying.
pub(super) async fn follow(followed: Followed, log: RecordLog, shared: Arc<Shared>) {
    let mut tail = Tail::new(followed.raw.clone());
    let mut tick = tokio::time::interval(POLL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut warned = false;
    let mut closing = shared.closing.subscribe();
    let mut was_growing = false;
    loop {
        let offset = tail.offset;
        let last = tokio::select! {
            _ = tick.tick() => false,
            _ = closing.wait_for(|closing| *closing) => true,
        };
        for _ in 0..if last { LAST_CHUNKS } else { CHUNKS_PER_POLL } {
            let (advanced, lines) = blocking(move || {
                let lines = tail.next_lines();
                (tail, lines)
            })
            .await;
            tail = advanced;
            let lines = lines.unwrap_or_else(|error| {
                if !warned {
                    let origin = &followed.source.origin;
                    shared.sink.warn(format!("failed to read the {origin} log {}: {error}", tail.path));
                }
                warned = true;
                None
            });
            let Some(lines) = lines else { break };
            record_lines(&followed, &shared, &log, lines);
            tokio::task::yield_now().await;
        }
        let is_growing = tail.offset != offset;
        if was_growing && !is_growing && !tail.partial.is_empty() {
            // A boot loader's prompt or countdown has no newline.
            let text = String::from_utf8_lossy(&ansi::strip(&tail.partial)).into_owned();
            let text = &shared.record.redactor().clean(&text);
            pass_to_faults(&followed, &shared, ConsoleText { text, is_complete: false, delay: 2 * POLL });
        }
        was_growing = is_growing;
        if last {
            // The last line may lack a newline, and is often the one that explains the failure.
            let rest = std::mem::take(&mut tail.partial);
            if !rest.is_empty() {
                let rest = String::from_utf8_lossy(&rest).into_owned();
                record_lines(&followed, &shared, &log, vec![rest]);
            }
            let unread = blocking(move || tail.unread_bytes()).await;
            if unread > 0 {
                log.line(format!("(the remaining {unread} bytes arrived too fast and were dropped)"));
            }
            return;
        }
    }
}

fn record_lines(followed: &Followed, shared: &Shared, log: &RecordLog, lines: Vec<String>) {
    let node = &followed.node;
    for line in lines {
        if let Some(why) = followed.seed_failed_mark.and_then(|mark| guest::answers::console::from_mark(&line, mark)) {
            shared.bell.ring(Alarm::seed_failed(node, &why));
        }
        let line = shared.record.redactor().clean(&line).into_owned();
        // As for journals: strip colours as the classifier does, so that a later diagnosis of the file sees the same
        // text.
        let plain = String::from_utf8_lossy(&ansi::strip(line.as_bytes())).into_owned();
        pass_to_faults(followed, shared, ConsoleText { text: &plain, is_complete: true, delay: POLL });
        log.line(plain);
        shared.observe(&Evidence::new(Some(node), followed.source.clone(), Some(run_clock::now()), line));
    }
}

/// Lets the faults that wait for a line see what a console has printed.
fn pass_to_faults(followed: &Followed, shared: &Shared, text: ConsoleText<'_>) {
    if followed.source == Source::console() {
        lock(&shared.moments).take_console(&followed.node, text);
    }
}

/// Reads the lines appended to a file.
struct Tail {
    path: Utf8PathBuf,
    offset: u64,
    partial: Vec<u8>,
}

impl Tail {
    fn new(path: Utf8PathBuf) -> Self {
        Self { path, offset: 0, partial: Vec::new() }
    }

    /// Returns the lines of the next chunk; `None` at the end of the file, or if the file does not exist yet.
    fn next_lines(&mut self) -> io::Result<Option<Vec<String>>> {
        let mut file = match fs::File::open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut chunk = Vec::new();
        file.seek(SeekFrom::Start(self.offset))?;
        self.offset += file.take(CHUNK_BYTES as u64).read_to_end(&mut chunk)? as u64;
        if chunk.is_empty() {
            return Ok(None);
        }
        let mut lines = Vec::new();
        for byte in chunk {
            if byte != b'\n' && self.partial.len() < LINE_BYTES {
                self.partial.push(byte);
                continue;
            }
            let line = String::from_utf8_lossy(&self.partial).trim_end_matches('\r').to_owned();
            if !line.is_empty() {
                lines.push(line);
            }
            self.partial.clear();
            if byte != b'\n' {
                self.partial.push(byte);
            }
        }
        Ok(Some(lines))
    }

    fn unread_bytes(&self) -> u64 {
        fs::metadata(&self.path).map_or(0, |meta| meta.len().saturating_sub(self.offset))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use camino::Utf8Path;

    use super::*;

    #[test]
    fn a_file_is_read_as_it_grows_and_endless_lines_are_cut() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("console.log");
        let mut tail = Tail::new(path.clone());
        assert_eq!(tail.next_lines().unwrap(), None, "QEMU has not been started yet");
        fs::write(&path, "one\r\ntw").unwrap();
        assert_eq!(tail.next_lines().unwrap().unwrap(), ["one"]);
        assert_eq!(tail.next_lines().unwrap(), None);
        let mut file = fs::OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(b"o\n\xff\xfe\n").unwrap();
        assert_eq!(tail.next_lines().unwrap().unwrap(), ["two", "\u{fffd}\u{fffd}"]);
        file.write_all(&vec![b'x'; LINE_BYTES + 10]).unwrap();
        file.write_all(b"\n").unwrap();
        assert_eq!(tail.unread_bytes(), LINE_BYTES as u64 + 11);
        let lines = tail.next_lines().unwrap().unwrap();
        assert_eq!(tail.unread_bytes(), 0);
        assert_eq!(lines.iter().map(String::len).collect::<Vec<_>>(), [LINE_BYTES, 10]);
    }
}
