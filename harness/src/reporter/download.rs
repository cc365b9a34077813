//! The progress of downloads, as plain lines on standard error.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use images::download::DownloadEvent;

/// Minimum interval between two lines of download progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct DownloadLines {
    last_progress: Mutex<Option<Instant>>,
}

impl DownloadLines {
    /// The line for an event, if it is to be shown now.
    pub(crate) fn line(&self, event: &DownloadEvent) -> Option<String> {
        let mut last = self.last_progress.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(event, DownloadEvent::Finished { .. }) {
            *last = None;
        }
        if matches!(event, DownloadEvent::Progress { .. }) {
            // The first line is printed after a second, so short downloads print none.
            let since = last.get_or_insert_with(Instant::now);
            if since.elapsed() < PROGRESS_INTERVAL {
                return None;
            }
            *last = Some(Instant::now());
        }
        describe_event(event)
    }
}

/// Formats an event as one line. Returns `None` for events that are not shown.
fn describe_event(event: &DownloadEvent) -> Option<String> {
    use DownloadEvent as E;
    Some(match event {
        E::Cached { .. } => return None,
        E::Waiting { lock } => format!("waiting for another process to finish the download ({lock})"),
        E::Damaged { path, reason } => format!("ignoring {path}: {reason}"),
        E::Started { url, resumed_from: 0, total } => format!("downloading {url}{}", size(*total)),
        E::Started { url, resumed_from, total } => {
            format!("downloading {url}{}, resuming at {}", size(*total), mib(*resumed_from))
        }
        E::Progress { received, total: Some(total) } => {
            let percent = received.saturating_mul(100).checked_div(*total).unwrap_or(100);
            format!("{} of {} ({percent} %)", mib(*received), mib(*total))
        }
        E::Progress { received, total: None } => mib(*received),
        E::Retrying { attempt, error, pause, .. } => {
            format!("attempt {attempt} failed: {error}; retrying in {:.1} s", pause.as_secs_f64())
        }
        E::Restarted { url } => {
            format!("the resumed download of {url} does not match the published file; starting over")
        }
        E::Finished { path, bytes } => format!("{} downloaded and verified: {path}", mib(*bytes)),
    })
}

fn size(total: Option<u64>) -> String {
    total.map_or_else(String::new, |total| format!(", {}", mib(total)))
}

#[expect(clippy::cast_precision_loss, reason = "shown with one decimal")]
fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / (1024.0 * 1024.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn download_events_are_formatted() {
        let total = Some(73_400_320);
        let url = "https://mirror/k3s".to_owned();
        let describe = |event| describe_event(&event).unwrap();
        assert_eq!(
            describe(DownloadEvent::Started { url: url.clone(), resumed_from: 0, total }),
            "downloading https://mirror/k3s, 70.0 MiB"
        );
        assert_eq!(
            describe(DownloadEvent::Started { url: url.clone(), resumed_from: 36_700_160, total: None }),
            "downloading https://mirror/k3s, resuming at 35.0 MiB"
        );
        assert_eq!(describe(DownloadEvent::Progress { received: 36_700_160, total }), "35.0 MiB of 70.0 MiB (50 %)");
        assert_eq!(describe(DownloadEvent::Progress { received: 0, total: Some(0) }), "0.0 MiB of 0.0 MiB (100 %)");
        let error = "https://mirror/k3s answered 503 Service Unavailable".to_owned();
        assert_eq!(
            describe(DownloadEvent::Retrying { url, attempt: 1, error, pause: Duration::from_millis(1_500) }),
            "attempt 1 failed: https://mirror/k3s answered 503 Service Unavailable; retrying in 1.5 s"
        );
        assert_eq!(describe_event(&DownloadEvent::Cached { path: "/cache/k3s".into() }), None);
    }
}
