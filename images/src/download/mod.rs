//! Downloads files whose digest is known. Interrupted downloads are resumed, and a file is used only once it is
//! complete.
//!
//! [`DownloadError::class`] decides what is retried: the HTTP statuses 429, 500, 502, 503 and 504, timeouts and lost
//! connections. A refusal, a missing file and a wrong digest are not retried. After an attempt that made progress, the
//! count of attempts starts again. Dropping the future of a download cancels it at once and leaves a partial file that
//! the next download resumes.

mod client;
mod error;
mod partial_file;
mod proxy;
mod sums;

use std::time::Duration;

use camino::Utf8PathBuf;
use k3s::release::{BASE_URL_ENV, RELEASE_BASE_URL, file_url};
use reqwest::Url;

use support::retry::Policy;

pub(crate) use client::{Authorization, Client, Login, Renewal, Request, public_url};
pub use error::DownloadError;
pub(crate) use partial_file::{DownloadTarget, fetch};
pub use proxy::ProxyVars;
pub(crate) use sums::Sums;

/// Size limit of a list of digests.
const MAX_SUMS_BYTES: u64 = 256 * 1024;

/// The server from which files are downloaded, with time limits, retries and proxies.
#[derive(Debug, Clone, PartialEq)]
pub struct Options {
    /// The http or https URL below which every release has its folder. Defaults to [`RELEASE_BASE_URL`].
    pub base_url: Option<String>,
    /// If set, downloads are disabled and this is the reason. Cached files are still used.
    pub only_cached: Option<String>,
    /// Timeout for connecting.
    pub connect_timeout: Duration,
    /// How long a server may send nothing, or almost nothing.
    pub stall_timeout: Duration,
    /// The longest pause a server may ask for. If it asks for a longer one, the download fails.
    pub max_retry_after: Duration,
    /// Maximum number of redirects per request.
    pub max_redirects: u32,
    /// How often and after which pauses transient errors are retried.
    pub policy: Policy,
    pub proxies: ProxyVars,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            base_url: None,
            only_cached: None,
            connect_timeout: Duration::from_secs(15),
            stall_timeout: Duration::from_secs(30),
            max_retry_after: Duration::from_secs(60),
            max_redirects: 5,
            // Elapsed time counts from the first attempt, so the limit is high: a slow download that breaks late must
            // still be retried.
            policy: Policy::Exponential {
                initial: Duration::from_millis(500),
                max_interval: Duration::from_secs(10),
                max_elapsed: Duration::from_secs(3_600),
                max_attempts: 6,
            },
            proxies: ProxyVars::default(),
        }
    }
}

impl Options {
    /// The defaults, changed by the environment variable [`BASE_URL_ENV`] and the proxy variables.
    #[must_use]
    pub fn from_env() -> Self {
        let base_url = std::env::var(BASE_URL_ENV).ok().filter(|url| !url.is_empty());
        Self { base_url, proxies: ProxyVars::from_env(), ..Self::default() }
    }

    /// Overrides `base_url` if one is given: an explicit URL takes precedence over the environment.
    #[must_use]
    pub fn with_base_url(mut self, base_url: Option<&str>) -> Self {
        self.base_url = base_url.map(str::to_owned).or(self.base_url);
        self
    }

    /// The URL of a release's file.
    pub(crate) fn url(&self, version: &str, name: &str) -> Result<Url, DownloadError> {
        Ok(file_url(self.base_url.as_deref().unwrap_or(RELEASE_BASE_URL), version, name)?)
    }
}

/// An event that a download reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DownloadEvent {
    /// The file is in the cache.
    Cached { path: Utf8PathBuf },
    /// Another process is downloading the same file.
    Waiting { lock: Utf8PathBuf },
    /// A file in the cache differs from its record and is downloaded again.
    Damaged {
        path: Utf8PathBuf,
        /// What differs.
        reason: String,
    },
    /// The server has started sending.
    Started {
        url: String,
        /// Bytes that were already on disk.
        resumed_from: u64,
        /// The total length in bytes, if the server reports it.
        total: Option<u64>,
    },
    /// More data has arrived.
    Progress {
        /// Bytes received so far, those of earlier attempts included.
        received: u64,
        /// The total length in bytes, if the server reports it.
        total: Option<u64>,
    },
    /// An attempt failed and another follows.
    Retrying {
        url: String,
        /// The number of the attempt that failed, from 1.
        attempt: u32,
        /// Why it failed.
        error: String,
        /// The pause before the next attempt.
        pause: Duration,
    },
    /// A resumed download has the wrong digest; the file is downloaded again from the start.
    Restarted { url: String },
    /// The file is complete, has the published digest, and is in the cache.
    Finished { path: Utf8PathBuf, bytes: u64 },
}

/// The callback that receives a download's events. It is called often and must not block.
pub type OnEvent<'a> = &'a (dyn Fn(DownloadEvent) + Send + Sync);

/// Fetches the list of digests at `url`.
pub(crate) async fn fetch_sums(client: &Client, url: &Url, on_event: OnEvent<'_>) -> Result<Sums, DownloadError> {
    let text = client.text(url, MAX_SUMS_BYTES, on_event).await?;
    Sums::parse(&text).map_err(|reason| DownloadError::Sums { url: public_url(url), reason })
}
