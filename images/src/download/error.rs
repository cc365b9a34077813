//! Download errors, and which of them are worth retrying.

use std::io::ErrorKind;
use std::time::Duration;

use camino::Utf8PathBuf;
use support::files::FileError;

use crate::elf::ElfError;
use crate::file_system::FolderError;
use support::retry::Class;
use support::text::causes;
use support::web::TlsFailure;

/// Why a file could not be downloaded. URLs are shown without the password they may carry.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error(transparent)]
    Url(#[from] k3s::release::UrlError),
    /// The file is not in the cache, and nothing may be downloaded: see
    /// [`Options::only_cached`](super::Options::only_cached).
    #[error("{reason}")]
    OnlyCached { reason: String },
    #[error("invalid proxy in {variable}: {reason}")]
    Proxy { variable: &'static str, reason: String },
    #[error("failed to set up the HTTP client: {reason}")]
    Client { reason: String },
    #[error("failed to verify {url}: this host has no CA certificates; try `apt-get install ca-certificates`")]
    NoAuthorities { url: String },
    #[error("failed to connect to {url}{}: {reason}", via(.proxy.as_deref()))]
    Connect {
        url: String,
        /// The proxy that was to be used, if any.
        proxy: Option<String>,
        /// The innermost error message.
        reason: String,
        /// Whether another attempt may succeed.
        class: Class,
    },
    #[error("failed to connect to {url}: {failure}")]
    Tls { url: String, failure: TlsFailure },
    #[error("{url} stalled: {} within {} s", if *.began { "almost no data received" } else { "no response" }, .after.as_secs_f64())]
    Stalled {
        url: String,
        /// Whether the body had begun.
        began: bool,
        after: Duration,
    },
    #[error("connection lost while reading {url}: {reason}")]
    Broken { url: String, reason: String },
    /// The partial file cannot be resumed; the next attempt starts from the beginning.
    #[error("failed to resume the download of {url}: {reason}")]
    NotResumable { url: String, reason: String },
    #[error("invalid response from {url}: {reason}")]
    Protocol { url: String, reason: String },
    #[error("{url} returned {status}{}", wait(.retry_after.as_ref()))]
    Status {
        url: String,
        status: String,
        code: u16,
        /// How long the server asks to wait (RFC 9110, 10.2.3).
        retry_after: Option<Duration>,
        /// Whether another attempt may succeed.
        class: Class,
    },
    #[error("{url} redirects {reason}")]
    Redirect {
        url: String,
        /// Where to, and why that is not followed.
        reason: String,
    },
    #[error("{url} exceeds the limit of {limit} bytes")]
    TooLarge { url: String, limit: u64 },
    #[error("invalid sha256 checksum file {url}: {reason}")]
    Sums { url: String, reason: String },
    #[error("{url} does not list {name}")]
    NotListed {
        url: String,
        /// The file, or several of which one would be enough.
        name: String,
    },
    #[error("checksum mismatch for {url}: expected sha256 {expected}, found {found}{note}")]
    Digest {
        url: String,
        found: String,
        expected: String,
        /// A remark if the content is empty or looks like a web page; otherwise empty.
        note: &'static str,
    },
    #[error("the file at {url} cannot run in the guests: {source}")]
    Elf { url: String, source: ElfError },
    #[error("{0}")]
    Io(#[from] FileError),
    /// The cache's folder cannot hold downloads.
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error("failed to lock the download: {reason}")]
    Lock { reason: String },
    #[error("failed to log in to {url}: {reason}")]
    Login { url: String, reason: &'static str },
    #[error("interrupted")]
    Interrupted,
}

fn via(proxy: Option<&str>) -> String {
    proxy.map_or_else(String::new, |proxy| format!(" through the proxy {proxy}"))
}

fn wait(retry_after: Option<&Duration>) -> String {
    retry_after.map_or_else(String::new, |wait| format!(" (retry after {} s)", wait.as_secs()))
}

impl DownloadError {
    /// An adapter for `map_err` on file operations.
    pub(crate) fn io(doing: &'static str, path: impl Into<Utf8PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        FileError::of(doing, path)
    }

    /// Whether another attempt may succeed.
    #[must_use]
    pub fn class(&self) -> Class {
        match self {
            Self::Connect { class, .. } | Self::Status { class, .. } => *class,
            Self::Stalled { .. } | Self::Broken { .. } | Self::NotResumable { .. } => Class::Transient,
            _ => Class::Permanent,
        }
    }
}

/// Converts an error of the HTTP library, from before or during a response, into a [`DownloadError`].
pub(super) fn classify(url: &str, proxy: Option<&str>, error: &reqwest::Error) -> DownloadError {
    let reason = innermost_message(error);
    let url = url.to_owned();
    let io = causes(error).find_map(|cause| cause.downcast_ref::<std::io::Error>()).map(std::io::Error::kind);
    let hyper = causes(error).find_map(|cause| cause.downcast_ref::<hyper::Error>());
    if let Some(failure) = TlsFailure::of(error) {
        return DownloadError::Tls { url, failure };
    }
    if error.is_connect() {
        let class =
            if is_transient_connect_error(io, error.is_timeout()) { Class::Transient } else { Class::Permanent };
        return DownloadError::Connect { url, proxy: proxy.map(str::to_owned), reason, class };
    }
    if error.is_builder() {
        return DownloadError::Client { reason };
    }
    // A message that cannot be parsed is from a server that does not speak HTTP; one that ends early is a broken
    // connection.
    match hyper {
        Some(hyper) if hyper.is_parse() || hyper.is_parse_too_large() => DownloadError::Protocol { url, reason },
        _ => DownloadError::Broken { url, reason },
    }
}

/// Whether a failed connection may succeed later: yes if it was lost or timed out, no if the port is closed, the name
/// is unknown or the certificate is not trusted.
fn is_transient_connect_error(io: Option<ErrorKind>, timed_out: bool) -> bool {
    timed_out
        || matches!(
            io,
            Some(
                ErrorKind::ConnectionReset
                    | ErrorKind::ConnectionAborted
                    | ErrorKind::BrokenPipe
                    | ErrorKind::UnexpectedEof
                    | ErrorKind::TimedOut
            )
        )
}

fn innermost_message(error: &reqwest::Error) -> String {
    let reasons: Vec<String> = causes(error).skip(1).map(ToString::to_string).collect();
    reasons.last().cloned().unwrap_or_else(|| "unknown error".to_owned()).to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_connections_are_retried_and_refused_ones_are_not() {
        assert!(is_transient_connect_error(Some(ErrorKind::ConnectionReset), false));
        assert!(is_transient_connect_error(None, true));
        assert!(!is_transient_connect_error(Some(ErrorKind::ConnectionRefused), false));
        assert!(!is_transient_connect_error(Some(ErrorKind::InvalidData), false), "a certificate that is not trusted");
        assert!(!is_transient_connect_error(None, false), "a name that is not known");
    }
}
