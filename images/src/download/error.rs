//! Download errors, and which of them are worth retrying.

use std::io::ErrorKind;
use std::time::Duration;

use camino::Utf8PathBuf;
use support::files::FileError;

use crate::elf::ElfError;
use crate::file_system::FolderError;
use support::retry::Class;
use support::text::causes;

/// Why a file could not be downloaded. URLs are shown without the password they may carry.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error(transparent)]
    Url(#[from] k3s::release::UrlError),
    /// The file is not in the cache, and nothing may be downloaded: see
    /// [`Options::only_cached`](super::Options::only_cached).
    #[error("{reason}")]
    OnlyCached {
        /// Why downloads are disabled.
        reason: String,
    },
    /// The value of a proxy variable cannot be used.
    #[error("{variable} names no usable proxy: {reason}")]
    Proxy {
        /// The variable.
        variable: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// The HTTP client could not be created.
    #[error("the http client cannot be set up: {reason}")]
    Client {
        /// The reason.
        reason: String,
    },
    /// There is no certificate authority to trust.
    #[error("{url} cannot be trusted: this host has no certificate authorities (apt-get install ca-certificates)")]
    NoAuthorities {
        /// The URL.
        url: String,
    },
    /// No connection could be made.
    #[error("no connection to the server of {url}{}: {reason}", via(.proxy.as_deref()))]
    Connect {
        /// The URL.
        url: String,
        /// The proxy that was to be used, if any.
        proxy: Option<String>,
        /// The innermost error message.
        reason: String,
        /// Whether another attempt may succeed.
        class: Class,
    },
    /// The server did not respond, or the response stalled.
    #[error("{url} stalled: {} within {} s", if *.began { "next to nothing came" } else { "no answer came" }, .after.as_secs_f64())]
    Stalled {
        /// The URL.
        url: String,
        /// Whether the body had begun.
        began: bool,
        /// How long the client waited.
        after: Duration,
    },
    /// The connection closed before the response was complete.
    #[error("the connection broke while {url} was read: {reason}")]
    Broken {
        /// The URL.
        url: String,
        /// How the response ended.
        reason: String,
    },
    /// The partial file cannot be resumed; the next attempt starts from the beginning.
    #[error("{url} cannot be continued: {reason}")]
    NotResumable {
        /// The URL.
        url: String,
        /// What the server now sends differently.
        reason: String,
    },
    /// The response violates the HTTP protocol.
    #[error("{url} gave a wrong answer: {reason}")]
    Protocol {
        /// The URL.
        url: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The server returned an error status.
    #[error("{url} answered {status}{}", wait(.retry_after.as_ref()))]
    Status {
        /// The URL.
        url: String,
        /// The status line's code and reason.
        status: String,
        /// The code.
        code: u16,
        /// How long the server asks to wait (RFC 9110, 10.2.3).
        retry_after: Option<Duration>,
        /// Whether another attempt may succeed.
        class: Class,
    },
    /// The server redirects too often, or to an address that is not followed.
    #[error("{url} redirects {reason}")]
    Redirect {
        /// The URL that was asked for.
        url: String,
        /// Where to, and why that is not followed.
        reason: String,
    },
    /// The file exceeds the size limit for its kind.
    #[error("{url} exceeds the limit of {limit} bytes")]
    TooLarge {
        /// The URL.
        url: String,
        /// The limit.
        limit: u64,
    },
    /// The release's list of digests cannot be parsed.
    #[error("{url} is no list of sha256 sums: {reason}")]
    Sums {
        /// The URL.
        url: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The list of digests does not name the file.
    #[error("{url} does not list {name}")]
    NotListed {
        /// The list's URL.
        url: String,
        /// The file, or several of which one would be enough.
        name: String,
    },
    /// The content is not the one that was published.
    #[error("{url} is not what was published: its sha256 is {found}, the release's list says {expected}{note}")]
    Digest {
        /// The URL.
        url: String,
        /// The digest of the downloaded content.
        found: String,
        /// The digest in the list.
        expected: String,
        /// A remark if the content is empty or looks like a web page; otherwise empty.
        note: &'static str,
    },
    /// The content is what was published, but it is not a program for the guests.
    #[error("what {url} serves is no program for the guests: {source}")]
    Elf {
        /// The URL.
        url: String,
        /// What is wrong with it.
        source: ElfError,
    },
    /// A file operation failed.
    #[error("{0}")]
    Io(#[from] FileError),
    /// The cache's folder cannot hold downloads.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The download's lock file could not be locked.
    #[error("could not lock the download: {reason}")]
    Lock {
        /// The error message.
        reason: String,
    },
    /// A registry's way to log in does not work.
    #[error("failed to log in to {url}: {reason}")]
    Login {
        /// The registry.
        url: String,
        /// What is wrong.
        reason: &'static str,
    },
    /// The program is shutting down.
    #[error("interrupted")]
    Interrupted,
}

fn via(proxy: Option<&str>) -> String {
    proxy.map_or_else(String::new, |proxy| format!(" through the proxy {proxy}"))
}

fn wait(retry_after: Option<&Duration>) -> String {
    retry_after.map_or_else(String::new, |wait| format!(" and asks to wait {} s", wait.as_secs()))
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
    reasons.last().cloned().unwrap_or_else(|| "no reason was given".to_owned()).to_lowercase()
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
