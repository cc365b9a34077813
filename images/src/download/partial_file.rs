//! Downloads one file: resumes a partial download if possible, and compares the final digest with the published one.
//!
//! A note next to the partial file identifies the file that it is a part of. A download is resumed only if its note
//! names the wanted digest and the server confirms (by `If-Range`, entity tag and length) that it still serves the same
//! file. If a resumed download has the wrong digest, the file is downloaded once more from the start.

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use nix::fcntl::OFlag;
use reqwest::Url;
use serde::{Deserialize, Serialize};
use support::retry::Class;

use super::client::{Answer, Client, Resume, public_url};
use super::{DownloadError, DownloadEvent, OnEvent};
use crate::lock::Held;

/// Size of the write buffer in bytes. A killed download loses at most this much.
const WRITE_BYTES: usize = 256 * 1024;

/// An attempt has made progress if the partial file has become longer than ever before by this many bytes.
const PROGRESS_BYTES_MIN: u64 = 64 * 1024;

/// A file to be downloaded.
pub(crate) struct DownloadTarget {
    pub(crate) url: Url,
    /// Its digest, lowercase hexadecimal.
    pub(crate) sha256: String,
    /// Path of the partial file.
    pub(crate) part: Utf8PathBuf,
    /// Upper limit of its length in bytes; a longer file is refused.
    pub(crate) max_bytes: u64,
    /// The download's lock. Every write holds it, too, so it stays locked if the download is dropped during a write.
    pub(crate) lock: Arc<Held>,
}

/// The note next to a partial file, which identifies the file that it is a part of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Note {
    sha256: String,
    validator: Option<String>,
    total: Option<u64>,
}

impl DownloadTarget {
    fn note_path(&self) -> Utf8PathBuf {
        Utf8PathBuf::from(format!("{}.json", self.part))
    }

    /// The length of the partial file in bytes.
    fn length(&self) -> u64 {
        std::fs::symlink_metadata(&self.part).map_or(0, |meta| meta.len())
    }

    /// Returns the length and note of a partial file that can be resumed. Removes one that cannot.
    fn load(&self) -> Result<Option<(u64, Note)>, DownloadError> {
        let note: Option<Note> =
            std::fs::read(self.note_path()).ok().and_then(|text| serde_json::from_slice(&text).ok());
        // The harness never creates a symlink here. If there is one, it is removed and its target is left alone.
        let length =
            std::fs::symlink_metadata(&self.part).ok().filter(std::fs::Metadata::is_file).map(|meta| meta.len());
        match (note, length) {
            (Some(note), Some(offset))
                if note.sha256 == self.sha256
                    && offset > 0
                    && offset <= self.max_bytes
                    && note.total.is_none_or(|total| offset <= total) =>
            {
                Ok(Some((offset, note)))
            }
            _ => self.discard().map(|()| None),
        }
    }

    /// Removes the partial file and its note.
    pub(crate) fn discard(&self) -> Result<(), DownloadError> {
        for path in [&self.part, &self.note_path()] {
            match std::fs::remove_file(path) {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(DownloadError::io("remove", path.as_path())(error)),
            }
        }
        Ok(())
    }

    /// Removes the note once the download is complete.
    pub(crate) fn forget(&self) {
        // A note without a part is overwritten by the next download.
        let _ = std::fs::remove_file(self.note_path());
    }

    fn write_note(&self, note: &Note) -> Result<(), DownloadError> {
        let path = self.note_path();
        let text =
            serde_json::to_vec(note).map_err(|error| DownloadError::io("write", path.as_path())(error.into()))?;
        std::fs::write(&path, text).map_err(DownloadError::io("write", path.as_path()))
    }
}

/// Downloads what is missing. Afterwards, the partial file is complete, has the wanted digest and is synced to disk.
/// Returns its length in bytes.
pub(crate) async fn fetch(
    client: &Client,
    wanted: &DownloadTarget,
    on_event: OnEvent<'_>,
) -> Result<u64, DownloadError> {
    let mut is_restarted = false;
    loop {
        let resumed = complete(client, wanted, on_event).await?;
        let (found, bytes, note) = sync_and_hash(&wanted.part, Arc::clone(&wanted.lock)).await?;
        if found == wanted.sha256 {
            return Ok(bytes);
        }
        wanted.discard()?;
        let url = public_url(&wanted.url);
        // If the file came in one piece, the server serves a wrong one. If it was put together from parts, it is
        // downloaded once more.
        if !resumed || is_restarted {
            return Err(DownloadError::Digest { url, found, expected: wanted.sha256.clone(), note });
        }
        is_restarted = true;
        on_event(DownloadEvent::Restarted { url });
    }
}

/// Makes requests until the partial file is complete. The retry policy starts again whenever one has made progress, so the
/// file's size limit also limits their number. Returns whether the last one resumed a partial file.
async fn complete(client: &Client, wanted: &DownloadTarget, on_event: OnEvent<'_>) -> Result<bool, DownloadError> {
    let mut longest = wanted.length();
    loop {
        let has_grown = || wanted.length() >= longest.saturating_add(PROGRESS_BYTES_MIN);
        let until_progress = client.retried(&wanted.url, on_event, || async {
            match attempt(client, wanted, on_event).await {
                Err(error) if error.class() == Class::Transient && has_grown() => Ok(Err(error)),
                ended => ended.map(Ok),
            }
        });
        let error = match until_progress.await? {
            Ok(resumed) => return Ok(resumed),
            Err(error) => error.to_string(),
        };
        longest = wanted.length();
        on_event(DownloadEvent::Retrying { url: public_url(&wanted.url), attempt: 1, error, pause: Duration::ZERO });
    }
}

/// Makes one request. Returns whether it resumed a partial file.
async fn attempt(client: &Client, wanted: &DownloadTarget, on_event: OnEvent<'_>) -> Result<bool, DownloadError> {
    let partial = wanted.load()?;
    let resume = partial.as_ref().map(|(offset, note)| Resume { offset: *offset, validator: note.validator.clone() });
    if let Some((offset, Note { total: Some(total), .. })) = &partial
        && offset == total
    {
        return Ok(true);
    }
    let mut answer = client.open(&wanted.url, resume.as_ref()).await?;
    answer.expect_unencoded()?;
    let start = match body_offset(&answer, partial.as_ref()) {
        Ok(start) => start,
        Err(error) => {
            wanted.discard()?;
            return Err(error);
        }
    };
    // A server may send less than the missing rest; `Content-Range` states the length of the whole file.
    let in_range = answer.content_range().and_then(|(_, total)| total);
    let total = in_range.or_else(|| answer.length().map(|length| start.saturating_add(length)));
    let too_large = || DownloadError::TooLarge { url: public_url(&wanted.url), limit: wanted.max_bytes };
    if total.is_some_and(|total| total > wanted.max_bytes) {
        return Err(too_large());
    }
    let mut writer = Writer::open(wanted, start)?;
    if start == 0 {
        wanted.write_note(&Note { sha256: wanted.sha256.clone(), validator: answer.validator(), total })?;
    }
    on_event(DownloadEvent::Started { url: answer.url().to_owned(), resumed_from: start, total });
    let mut received = start;
    loop {
        let chunk = match answer.chunk().await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => break,
            Err(error) => {
                // Keep the received bytes for the next attempt.
                writer.flush().await?;
                return Err(error);
            }
        };
        received += chunk.len() as u64;
        if received > wanted.max_bytes {
            drop(writer);
            wanted.discard()?;
            return Err(too_large());
        }
        writer.push(&chunk).await?;
        on_event(DownloadEvent::Progress { received, total });
    }
    writer.flush().await?;
    match total {
        Some(total) if received != total => {
            let reason = format!("received {received} of {total} bytes");
            Err(DownloadError::Broken { url: answer.url().to_owned(), reason })
        }
        _ => Ok(start > 0),
    }
}

/// The file offset at which the response body starts.
fn body_offset(answer: &Answer, partial: Option<&(u64, Note)>) -> Result<u64, DownloadError> {
    let url = || answer.url().to_owned();
    let differs = |reason: String| Err(DownloadError::NotResumable { url: url(), reason });
    match (answer.code(), partial) {
        // The server sends the whole file, because it has changed or because the server does not support ranges.
        (200, _) => Ok(0),
        (206, Some((offset, note))) => {
            let Some((start, total)) = answer.content_range() else {
                return differs("the response has no valid Content-Range".to_owned());
            };
            if start != *offset {
                return differs(format!("expected the response to start at byte {offset}, found {start}"));
            }
            if let (Some(before), Some(now)) = (note.total, total)
                && before != now
            {
                return differs(format!("the file size changed from {before} to {now} bytes"));
            }
            match (&note.validator, answer.validator()) {
                (Some(before), Some(now)) if *before != now => {
                    differs(format!("the file changed on the server (from {before} to {now})"))
                }
                _ => Ok(start),
            }
        }
        (416, Some((offset, _))) => differs(format!("offset {offset} is past the end of the file")),
        (_, None) | (_, Some(_)) => {
            Err(DownloadError::Protocol { url: url(), reason: answer.describe_unexpected_range() })
        }
    }
}

/// Appends to a partial file in large pieces, on blocking threads.
struct Writer {
    /// `None` only while a write is under way.
    file: Option<File>,
    path: Utf8PathBuf,
    buffer: Vec<u8>,
    lock: Arc<Held>,
}

impl Writer {
    fn open(wanted: &DownloadTarget, start: u64) -> Result<Self, DownloadError> {
        let path = wanted.part.clone();
        let file = (|| {
            let mut file = OpenOptions::new()
                .create(true)
                .truncate(false)
                .write(true)
                .custom_flags(OFlag::O_NOFOLLOW.bits())
                .open(&path)?;
            file.set_len(start)?;
            file.seek(SeekFrom::Start(start))?;
            Ok(file)
        })();
        let file = file.map_err(DownloadError::io("write", path.as_path()))?;
        let buffer = Vec::with_capacity(WRITE_BYTES);
        Ok(Self { file: Some(file), path, buffer, lock: Arc::clone(&wanted.lock) })
    }

    async fn push(&mut self, bytes: &[u8]) -> Result<(), DownloadError> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= WRITE_BYTES { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<(), DownloadError> {
        let Some(mut file) = self.file.take() else { return Err(DownloadError::Interrupted) };
        let buffer = std::mem::take(&mut self.buffer);
        let lock = Arc::clone(&self.lock);
        let (file, mut buffer, written) = tokio::task::spawn_blocking(move || {
            let written = file.write_all(&buffer);
            drop(lock);
            (file, buffer, written)
        })
        .await
        .map_err(|_| DownloadError::Interrupted)?;
        buffer.clear();
        (self.file, self.buffer) = (Some(file), buffer);
        written.map_err(DownloadError::io("write", self.path.as_path()))
    }
}

/// Syncs a file to disk. Returns its digest, its length, and a remark if it is empty or looks like a web page.
async fn sync_and_hash(path: &Utf8Path, lock: Arc<Held>) -> Result<(String, u64, &'static str), DownloadError> {
    let path = path.to_owned();
    let work = move || {
        let _lock = lock;
        let mut file = File::open(&path).map_err(DownloadError::io("read", path.as_path()))?;
        file.sync_all().map_err(DownloadError::io("sync", path.as_path()))?;
        let bytes = file.metadata().map_err(DownloadError::io("read", path.as_path()))?.len();
        let mut head = Vec::with_capacity(16);
        (&mut file).take(16).read_to_end(&mut head).map_err(DownloadError::io("read", path.as_path()))?;
        let digest = support::files::sha256_file(&path).map_err(DownloadError::io("read", path.as_path()))?;
        Ok((digest, bytes, content_remark(&head)))
    };
    tokio::task::spawn_blocking(work).await.map_err(|_| DownloadError::Interrupted)?
}

fn content_remark(head: &[u8]) -> &'static str {
    match head.iter().find(|byte| !byte.is_ascii_whitespace()) {
        None => " (the file is empty)",
        Some(b'<') => " (the file looks like a web page)",
        Some(_) => "",
    }
}
