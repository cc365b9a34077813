//! Sends messages to services over HTTP, retrying when that is safe.
//!
//! A request is retried if the connection failed, after 429 and 5xx, and after a 403 that indicates a rate limit. A
//! request that was sent but not answered may have arrived. It is retried only if the server closed the connection and
//! the request is idempotent.

use std::cell::Cell;
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::{RequestBuilder, Response, StatusCode, Url};
use serde_json::Value;
use support::retry::{Class, Policy};
use tokio::time::Instant;

use crate::notify::protobuf;

/// Maximum bytes read from an error response.
const REFUSAL_BYTES_MAX: usize = 4096;
/// Maximum characters shown from an error response.
const REFUSAL_SHOWN: usize = 200;
/// Longer pauses are logged, because a person may be waiting.
const UNLOGGED_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The minimum pause that GitHub requires after a rate limit, if it does not say when the limit ends.
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(60);

/// The timeout and retry policy for a service.
#[derive(Debug, Clone, PartialEq)]
pub struct RetryConfig {
    /// The timeout from starting to connect until the response is read.
    pub answer_timeout: Duration,
    /// The longest pause that a service may request. If it requests more, there is no retry.
    pub retry_after_max: Duration,
    /// When to try again.
    pub policy: Policy,
}

impl Default for RetryConfig {
    fn default() -> Self {
        Self {
            answer_timeout: Duration::from_secs(10),
            retry_after_max: Duration::from_secs(30),
            policy: Policy::Exponential {
                initial: Duration::from_millis(500),
                max_interval: Duration::from_secs(5),
                max_elapsed: Duration::from_secs(60),
                max_attempts: 4,
            },
        }
    }
}

/// Where a message goes. Its URL is a secret: only the host is ever shown.
#[derive(Clone)]
pub struct Target {
    pub(crate) url: Url,
    host: String,
    certificates: support::web::Certificates,
}

impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Target({})", self.host)
    }
}

impl Target {
    /// Parses a service URL. It must be https, or http on a loopback address.
    pub fn parse(url: &str) -> Result<Self, SendError> {
        Self::of(url, false)
    }

    /// Like [`Target::parse`], for requests with no secret in the URL or a header. These may use http with any host.
    pub(crate) fn without_secret(url: &str) -> Result<Self, SendError> {
        Self::of(url, true)
    }

    fn of(url: &str, has_no_secret: bool) -> Result<Self, SendError> {
        let url = Url::parse(url.trim()).map_err(|error| SendError::Url { reason: error.to_string() })?;
        let Some(name) = url.host_str() else {
            return Err(SendError::Url { reason: "the host is missing".to_owned() });
        };
        let allows_http = is_loopback(name) || (has_no_secret && url.username().is_empty() && url.password().is_none());
        if url.scheme() != "https" && !(url.scheme() == "http" && allows_http) {
            return Err(SendError::Url { reason: "expected https (http is only allowed for localhost)".to_owned() });
        }
        let host = url.port().map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"));
        Ok(Self { url, host, certificates: support::web::Certificates::default() })
    }

    /// Sets custom TLS certificates.
    pub(crate) fn with_certificates(self, certificates: support::web::Certificates) -> Self {
        Self { certificates, ..self }
    }
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// Why a message was not sent.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The URL cannot be used. It may be secret, so it is not in the error.
    #[error("invalid URL: {reason}")]
    Url { reason: String },
    #[error("failed to set up the HTTP client: {reason}")]
    Client { reason: String },
    #[error("failed to connect to {host}: {reason}")]
    Connect { host: String, reason: String },
    /// The message was sent, and the connection broke before the answer.
    #[error("{host} closed the connection without responding: {reason}; the message may have arrived")]
    Broken { host: String, reason: String },
    #[error("request to {host} timed out after {} s; the message may have arrived", .after.as_secs_f64())]
    Silent {
        host: String,
        /// How long the harness has waited.
        after: Duration,
    },
    /// The response is unusable.
    #[error("unexpected response from {host}: {reason}")]
    Answer { host: String, reason: String },
    /// The service responded with an error.
    #[error("{host} returned {status}{}", if .reason.is_empty() { String::new() } else { format!(": {}", .reason) })]
    Status {
        host: String,
        /// The code and its meaning.
        status: String,
        /// The beginning of the response body.
        reason: String,
        /// The pause that the service requests (RFC 9110, 10.2.3).
        retry_after: Option<Duration>,
        /// Whether a retry may succeed.
        class: Class,
    },
}

impl SendError {
    /// Whether a retry may succeed without delivering the message twice.
    #[must_use]
    pub fn class(&self) -> Class {
        match self {
            Self::Connect { .. } => Class::Transient,
            Self::Status { class, .. } => *class,
            Self::Url { .. }
            | Self::Client { .. }
            | Self::Broken { .. }
            | Self::Silent { .. }
            | Self::Answer { .. } => Class::Permanent,
        }
    }
}

/// Sends a message that is already in the service's format.
///
/// # Errors
/// [`SendError`] of the last attempt.
pub async fn send(to: &Target, body: &Value, retry_config: &RetryConfig) -> Result<(), SendError> {
    let client = Client::new(to, retry_config)?;
    client
        .with_retries(|| async {
            client.send_request(client.post(to.url.clone(), body.to_string()), 0).await.map(drop)
        })
        .await
}

/// An HTTP client for one service.
pub(crate) struct Client<'a> {
    http: reqwest::Client,
    host: &'a str,
    retry_config: &'a RetryConfig,
    is_repeatable: bool,
}

/// A successful response.
pub(crate) struct Answer {
    pub(crate) bytes: Vec<u8>,
    /// The pause that the service requests before the next request.
    pub(crate) retry_after: Option<Duration>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(to: &'a Target, retry_config: &'a RetryConfig) -> Result<Self, SendError> {
        Ok(Self { http: http_client(to)?, host: &to.host, retry_config, is_repeatable: false })
    }

    /// Marks this client's requests as idempotent, so that they may be sent twice.
    pub(crate) fn repeatable(self) -> Self {
        Self { is_repeatable: true, ..self }
    }

    pub(crate) fn get(&self, url: Url) -> RequestBuilder {
        self.http.get(url)
    }

    /// A POST request with a JSON document.
    pub(crate) fn post(&self, url: Url, body: String) -> RequestBuilder {
        self.post_as(url, "application/json", body.into_bytes())
    }

    /// A POST request with a body of this type.
    pub(crate) fn post_as(&self, url: Url, content_type: &'static str, body: Vec<u8>) -> RequestBuilder {
        self.http.post(url).header(CONTENT_TYPE, content_type).body(body)
    }

    /// A PUT request with a JSON document.
    pub(crate) fn put(&self, url: Url, body: String) -> RequestBuilder {
        self.http.put(url).header(CONTENT_TYPE, "application/json").body(body)
    }

    /// Builds the error for an unusable response.
    pub(crate) fn invalid_response(&self, reason: &str) -> SendError {
        SendError::Answer { host: self.host.to_owned(), reason: one_line(reason) }
    }

    /// Builds the error for a rejected request. It is transient only if `is_retryable` is set and the requested pause
    /// is short enough.
    pub(crate) fn status_error(
        &self,
        status: StatusCode,
        reason: &str,
        retry_after: Option<Duration>,
        is_retryable: bool,
    ) -> SendError {
        let is_pause_acceptable = retry_after.is_none_or(|wait| wait <= self.retry_config.retry_after_max);
        let class = if is_retryable && is_pause_acceptable { Class::Transient } else { Class::Permanent };
        let (host, status, reason) = (self.host.to_owned(), status.to_string(), one_line(reason));
        SendError::Status { host, status, reason, retry_after, class }
    }

    /// Runs `attempt` with the retry policy, honouring any pause that the service requests.
    pub(crate) async fn with_retries<F, Fut, T>(&self, mut attempt: F) -> Result<T, SendError>
    where
        F: FnMut() -> Fut,
        Fut: Future<Output = Result<T, SendError>>,
    {
        let wait_until: Cell<Option<Instant>> = Cell::new(None);
        let on_retry = |_, error: &SendError, _| {
            if let SendError::Status { retry_after: Some(wait), .. } = error {
                wait_until.set(Some(Instant::now() + *wait));
                if *wait > UNLOGGED_PAUSE_MAX {
                    tracing::warn!("{error}; retrying in {} s", wait.as_secs());
                }
            }
        };
        let class = |error: &SendError| match error {
            SendError::Broken { .. } if self.is_repeatable => Class::Transient,
            _ => error.class(),
        };
        let done = support::retry::retry(&self.retry_config.policy, class, on_retry, |_| {
            let (until, attempt) = (wait_until.take(), attempt());
            async move {
                if let Some(until) = until {
                    tokio::time::sleep_until(until).await;
                }
                attempt.await
            }
        });
        done.await.map(|done| done.value).map_err(|failed| failed.error)
    }

    /// Sends one request and reads a response of at most `bytes_max` bytes. A longer one is an error; with 0, the body
    /// is not read.
    pub(crate) async fn send_request(&self, request: RequestBuilder, bytes_max: usize) -> Result<Answer, SendError> {
        let after = self.retry_config.answer_timeout;
        let answered = tokio::time::timeout(after, self.send_without_timeout(request, bytes_max)).await;
        answered.map_err(|_| SendError::Silent { host: self.host.to_owned(), after })?
    }

    async fn send_without_timeout(&self, request: RequestBuilder, bytes_max: usize) -> Result<Answer, SendError> {
        let broken = |error: reqwest::Error| {
            let (host, is_connect) = (self.host.to_owned(), error.is_connect());
            let reason = root_cause(error);
            if is_connect { SendError::Connect { host, reason } } else { SendError::Broken { host, reason } }
        };
        let mut answer = request.send().await.map_err(broken)?;
        let status = answer.status();
        let retry_after = support::web::retry_after(answer.headers(), jiff::Timestamp::now());
        if status.is_success() {
            let mut bytes = Vec::new();
            while bytes_max > 0
                && let Some(chunk) = answer.chunk().await.map_err(broken)?
            {
                if bytes.len() + chunk.len() > bytes_max {
                    return Err(self.invalid_response(&format!("the body is larger than {bytes_max} bytes")));
                }
                bytes.extend_from_slice(&chunk);
            }
            return Ok(Answer { bytes, retry_after });
        }
        let reason = read_error_body(answer).await;
        if status == StatusCode::FORBIDDEN {
            let retry_after = retry_after.or_else(|| rate_limit_pause(&reason));
            return Err(self.status_error(status, &reason, retry_after, retry_after.is_some()));
        }
        let is_retryable = status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error();
        Err(self.status_error(status, &reason, retry_after, is_retryable))
    }
}

/// Returns the minimum pause if `reason` reports a GitHub rate limit.
pub(crate) fn rate_limit_pause(reason: &str) -> Option<Duration> {
    reason.to_lowercase().contains("rate limit").then_some(RATE_LIMIT_PAUSE)
}

fn http_client(to: &Target) -> Result<reqwest::Client, SendError> {
    let fail = |reason: String| SendError::Client { reason };
    let support::web::Client { builder, has_authorities } =
        support::web::client(&to.certificates).map_err(|error| fail(error.to_string()))?;
    if to.url.scheme() == "https" && !has_authorities {
        return Err(fail("no CA certificates found on this host (try `apt-get install ca-certificates`)".to_owned()));
    }
    // A proxy could read what is sent over http.
    let builder = if to.url.scheme() == "http" { builder.no_proxy() } else { builder };
    // A retry must not reuse a connection that the server is closing: a request that is lost that way is not sent again.
    builder.pool_max_idle_per_host(0).build().map_err(|error| fail(root_cause(error)))
}

/// Reads the beginning of an error response.
async fn read_error_body(mut answer: Response) -> String {
    let mut bytes = Vec::new();
    // If the response is cut off, use the part that has arrived.
    while let Ok(Some(chunk)) = answer.chunk().await {
        bytes.extend_from_slice(&chunk[..chunk.len().min(REFUSAL_BYTES_MAX - bytes.len())]);
        if bytes.len() == REFUSAL_BYTES_MAX {
            break;
        }
    }
    let is_protobuf = answer.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == protobuf::CONTENT_TYPE);
    if is_protobuf { protobuf::reason(&bytes) } else { String::from_utf8_lossy(&bytes).into_owned() }
}

/// Truncates a service's text to one short line.
fn one_line(text: &str) -> String {
    text.trim().chars().take(REFUSAL_SHOWN).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Returns the root cause of an error. The outer errors may quote the URL.
fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    support::text::causes(&error).last().map(ToString::to_string).unwrap_or_default().to_lowercase()
}
