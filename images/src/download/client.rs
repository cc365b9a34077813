//! The HTTP client for downloads: sends requests, follows redirects, applies timeouts and retries.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use reqwest::header::{self, HeaderMap, HeaderValue};
use reqwest::{Method, Response, Url};
use tokio::time::Instant;

use super::error::classify;
use super::{DownloadError, DownloadEvent, OnEvent, Options};
use support::retry::{Class, retry};

/// A download that receives fewer bytes than this within `stall_timeout` has stalled: a server that trickles a few
/// bytes delays a run as much as a silent one.
const MIN_BYTES_PER_STALL: u64 = 1024;

/// An HTTP client with its limits.
pub(crate) struct Client {
    http: reqwest::Client,
    has_authorities: bool,
    pub(super) options: Options,
    request: Request,
}

/// What a client sends besides the URL. The default is a plain `GET`.
#[derive(Clone, Default)]
pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) headers: HeaderMap,
    pub(crate) authorization: Option<Authorization>,
    /// Provides the authorization instead, and renews it.
    pub(crate) login: Option<Arc<dyn Login>>,
    /// A URL-encoded body. It is not sent to another server that a redirect names.
    pub(crate) form: Option<String>,
}

/// An `Authorization` header, which is sent only to the scheme, host and port of `server`.
#[derive(Clone)]
pub(crate) struct Authorization {
    pub(crate) server: Url,
    pub(crate) value: HeaderValue,
}

/// A source of authorizations that may expire at any time, even between two attempts of one download.
pub(crate) trait Login: Send + Sync {
    /// The latest authorization.
    fn current(&self) -> Option<Authorization>;

    /// Gets a new authorization, after `server` has refused a request with these `WWW-Authenticate` challenges. `None`
    /// if there is none to be had.
    fn renew<'a>(&'a self, server: &'a Url, challenges: Vec<String>) -> Renewal<'a>;
}

pub(crate) type Renewal<'a> = Pin<Box<dyn Future<Output = Result<Option<Authorization>, DownloadError>> + Send + 'a>>;

/// Where to continue a partial download.
pub(super) struct Resume {
    /// Number of bytes that are on disk already.
    pub(super) offset: u64,
    /// Entity tag or modification time of the file that these bytes are from. It changes with the file on the server.
    pub(super) validator: Option<String>,
}

/// A response whose body has not been read.
pub(super) struct Answer {
    response: Response,
    url: String,
    stall_timeout: Duration,
    /// End of the current stall window, and the number of bytes received in it.
    window: (Instant, u64),
}

impl Client {
    pub(crate) fn new(options: Options) -> Result<Self, DownloadError> {
        let fail = |reason: String| DownloadError::Client { reason };
        let support::web::Client { builder, has_authorities } =
            support::web::client(&support::web::Certificates::default()).map_err(|error| fail(error.to_string()))?;
        let mut builder = builder.connect_timeout(options.connect_timeout).pool_max_idle_per_host(0).no_proxy();
        for proxy in options.proxies.proxies()? {
            builder = builder.proxy(proxy);
        }
        let http = builder.build().map_err(|error| fail(error.without_url().to_string()))?;
        Ok(Self { http, has_authorities, options, request: Request::default() })
    }

    /// The same client for another kind of request.
    pub(crate) fn sending(&self, request: Request) -> Self {
        Self { http: self.http.clone(), has_authorities: self.has_authorities, options: self.options.clone(), request }
    }

    /// A header of the response for `url`.
    pub(crate) async fn header(
        &self,
        url: &Url,
        name: &'static str,
        on_event: OnEvent<'_>,
    ) -> Result<Option<String>, DownloadError> {
        let answer = self.retried(url, on_event, || self.open(url, None)).await?;
        Ok(answer.header_text(header::HeaderName::from_static(name)).map(str::to_owned))
    }

    /// Requests `url`, and expects status 200, 206 or 416.
    pub(super) async fn open(&self, url: &Url, resume: Option<&Resume>) -> Result<Answer, DownloadError> {
        let (target, response) = self.follow_logged_in(url, resume).await?;
        let (url, status) = (public_url(&target), response.status());
        let code = status.as_u16();
        if matches!(code, 200 | 206 | 416) {
            let stall_timeout = self.options.stall_timeout;
            return Ok(Answer { response, url, stall_timeout, window: (Instant::now() + stall_timeout, 0) });
        }
        // `Retry-After` requests a pause only with these two codes; with others it means something else (RFC 9110,
        // 10.2.3).
        let asked_to_wait = support::web::retry_after(response.headers(), jiff::Timestamp::now());
        let retry_after = asked_to_wait.filter(|_| matches!(code, 429 | 503));
        let is_wait_acceptable = retry_after.is_none_or(|wait| wait <= self.options.max_retry_after);
        let is_transient = matches!(code, 429 | 500 | 502 | 503 | 504);
        let class = if is_transient && is_wait_acceptable { Class::Transient } else { Class::Permanent };
        Err(DownloadError::Status { url, status: status.to_string(), code, retry_after, class })
    }

    /// Like [`Self::follow`], but if the request is refused, renews the login and repeats it once.
    async fn follow_logged_in(&self, url: &Url, resume: Option<&Resume>) -> Result<(Url, Response), DownloadError> {
        let Some(login) = &self.request.login else {
            return self.follow(url, resume, self.request.authorization.as_ref()).await;
        };
        let (target, response) = self.follow(url, resume, login.current().as_ref()).await?;
        if matches!(response.status().as_u16(), 401 | 403) {
            let values = response.headers().get_all(header::WWW_AUTHENTICATE).into_iter();
            let challenges = values.filter_map(|value| value.to_str().ok()).map(str::to_owned).collect();
            if let Some(renewed) = login.renew(&target, challenges).await? {
                return self.follow(url, resume, Some(&renewed)).await;
            }
        }
        Ok((target, response))
    }

    /// Requests `url` and follows redirects. Returns the last URL and its response.
    async fn follow(
        &self,
        url: &Url,
        resume: Option<&Resume>,
        authorization: Option<&Authorization>,
    ) -> Result<(Url, Response), DownloadError> {
        let asked = public_url(url);
        let mut target = url.clone();
        for _ in 0..=self.options.max_redirects {
            let response = self.send(&target, resume, authorization, target.origin() == url.origin()).await?;
            if !matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308) {
                return Ok((target, response));
            }
            target = next_hop(&asked, &target, response.headers())?;
        }
        let reason =
            format!("more than {} times, most recently to {}", self.options.max_redirects, public_url(&target));
        Err(DownloadError::Redirect { url: asked, reason })
    }

    async fn send(
        &self,
        url: &Url,
        resume: Option<&Resume>,
        authorization: Option<&Authorization>,
        with_form: bool,
    ) -> Result<Response, DownloadError> {
        if url.scheme() == "https" && !self.has_authorities {
            return Err(DownloadError::NoAuthorities { url: public_url(url) });
        }
        self.options.proxies.check(url)?;
        let Request { method, headers, form, .. } = self.request.clone();
        // The published digest is that of the file itself, not of a compressed form of it.
        let mut request =
            self.http.request(method, url.clone()).headers(headers).header(header::ACCEPT_ENCODING, "identity");
        if let Some(authorization) = authorization.filter(|it| it.server.origin() == url.origin()) {
            request = request.header(header::AUTHORIZATION, authorization.value.clone());
        }
        if let Some(form) = form.filter(|_| with_form) {
            request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded").body(form);
        }
        if let Some(resume) = resume {
            request = request.header(header::RANGE, format!("bytes={}-", resume.offset));
            if let Some(validator) = &resume.validator {
                request = request.header(header::IF_RANGE, validator);
            }
        }
        let after = self.options.connect_timeout + self.options.stall_timeout;
        match tokio::time::timeout(after, request.send()).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                Err(classify(&public_url(url), self.options.proxies.host_and_port(url.scheme()).as_deref(), &error))
            }
            Err(_) => Err(DownloadError::Stalled { url: public_url(url), began: false, after }),
        }
    }

    /// Runs `attempt` with the retry policy. If the server requests a longer pause than the policy's, the server's is
    /// used.
    pub(super) async fn retried<T, F, Fut>(
        &self,
        url: &Url,
        on_event: OnEvent<'_>,
        mut attempt: F,
    ) -> Result<T, DownloadError>
    where
        F: FnMut() -> Fut,
        Fut: Future<Output = Result<T, DownloadError>>,
    {
        let not_before: Mutex<Option<Instant>> = Mutex::new(None);
        let lock_not_before = || not_before.lock().unwrap_or_else(PoisonError::into_inner);
        let on_retry = |attempt: u32, error: &DownloadError, pause: Duration| {
            let asked = match error {
                DownloadError::Status { retry_after: Some(wait), .. } => *wait,
                _ => Duration::ZERO,
            };
            *lock_not_before() = Some(Instant::now() + asked);
            let (url, error) = (public_url(url), error.to_string());
            on_event(DownloadEvent::Retrying { url, attempt, error, pause: pause.max(asked) });
        };
        let result = retry(&self.options.policy, DownloadError::class, on_retry, |_| {
            let until = lock_not_before().take();
            let run = attempt();
            async move {
                if let Some(until) = until {
                    tokio::time::sleep_until(until).await;
                }
                run.await
            }
        });
        result.await.map(|done| done.value).map_err(|failed| failed.error)
    }

    /// Downloads a text of at most `max_bytes` into memory.
    pub(super) async fn text(&self, url: &Url, max_bytes: u64, on_event: OnEvent<'_>) -> Result<String, DownloadError> {
        String::from_utf8(self.bytes(url, max_bytes, on_event).await?)
            .map_err(|_| DownloadError::Sums { url: public_url(url), reason: "the file is not UTF-8 text".to_owned() })
    }

    /// Downloads at most `max_bytes` into memory.
    pub(crate) async fn bytes(
        &self,
        url: &Url,
        max_bytes: u64,
        on_event: OnEvent<'_>,
    ) -> Result<Vec<u8>, DownloadError> {
        self.retried(url, on_event, || self.bytes_once(url, max_bytes)).await
    }

    /// Like [`Self::bytes`], without retries.
    pub(crate) async fn bytes_once(&self, url: &Url, max_bytes: u64) -> Result<Vec<u8>, DownloadError> {
        let mut answer = self.open(url, None).await?;
        answer.expect_unencoded()?;
        if answer.code() != 200 {
            return Err(DownloadError::Protocol { url: public_url(url), reason: answer.describe_unexpected_range() });
        }
        let mut body = Vec::new();
        while let Some(chunk) = answer.chunk().await? {
            if body.len() as u64 + chunk.len() as u64 > max_bytes {
                return Err(DownloadError::TooLarge { url: public_url(url), limit: max_bytes });
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}

impl Answer {
    pub(super) fn code(&self) -> u16 {
        self.response.status().as_u16()
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    /// Describes a 206 or 416 response to a request for the entire file, for an error message.
    pub(super) fn describe_unexpected_range(&self) -> String {
        format!("expected the whole file, found status {}", self.response.status())
    }

    /// The length of the body in bytes, if the server states it.
    pub(super) fn length(&self) -> Option<u64> {
        self.response.content_length()
    }

    /// First byte and total length of a part (RFC 9110, 14.4); the total may be unknown.
    pub(super) fn content_range(&self) -> Option<(u64, Option<u64>)> {
        content_range(self.header_text(header::CONTENT_RANGE)?)
    }

    /// The `If-Range` value for this response: a strong entity tag, or else the modification time (RFC 9110, 13.1.5).
    pub(super) fn validator(&self) -> Option<String> {
        let tag = self.header_text(header::ETAG).filter(|tag| tag.starts_with('"'));
        tag.or_else(|| self.header_text(header::LAST_MODIFIED)).map(str::to_owned)
    }

    /// Rejects a compressed body, since none was requested.
    pub(super) fn expect_unencoded(&self) -> Result<(), DownloadError> {
        match self.header_text(header::CONTENT_ENCODING) {
            None => Ok(()),
            Some(coding) if coding.eq_ignore_ascii_case("identity") => Ok(()),
            Some(coding) => Err(DownloadError::Protocol {
                url: self.url.clone(),
                reason: format!("unexpected content encoding {coding:?}"),
            }),
        }
    }

    fn header_text(&self, name: header::HeaderName) -> Option<&str> {
        self.response.headers().get(name)?.to_str().ok()
    }

    /// The next bytes of the body.
    pub(super) async fn chunk(&mut self) -> Result<Option<impl std::ops::Deref<Target = [u8]> + use<>>, DownloadError> {
        loop {
            let (end, received) = self.window;
            if received >= MIN_BYTES_PER_STALL {
                self.window = (Instant::now() + self.stall_timeout, 0);
                continue;
            }
            return match tokio::time::timeout_at(end, self.response.chunk()).await {
                Ok(Ok(chunk)) => {
                    self.window.1 += chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
                    Ok(chunk)
                }
                Ok(Err(error)) => Err(classify(&self.url, None, &error)),
                Err(_) => {
                    let (url, after) = (self.url.clone(), self.stall_timeout);
                    Err(DownloadError::Stalled { url, began: true, after })
                }
            };
        }
    }
}

/// Formats a URL for messages: without credentials, and without the query, which may hold the signature of a release's
/// storage URL.
pub(crate) fn public_url(url: &Url) -> String {
    let mut url = url.clone();
    // Both fail only for URLs without a host, and http and https URLs always have one.
    let _ = url.set_password(None);
    let _ = url.set_username("");
    url.set_query(None);
    url.set_fragment(None);
    url.into()
}

/// The target of a redirect. Refuses a change from https to http, and schemes other than these.
fn next_hop(asked: &str, from: &Url, headers: &HeaderMap) -> Result<Url, DownloadError> {
    let fail = |reason: String| DownloadError::Redirect { url: asked.to_owned(), reason };
    let location = headers.get(header::LOCATION).ok_or_else(|| fail("without a Location header".to_owned()))?;
    let location = location.to_str().map_err(|_| fail("to a URL with invalid characters".to_owned()))?;
    let to = from.join(location).map_err(|error| fail(format!("to an invalid URL: {error}")))?;
    match (from.scheme(), to.scheme()) {
        ("https", "http") => Err(fail(format!("from https to http ({}), which is not allowed", public_url(&to)))),
        (_, "http" | "https") if to.has_host() => Ok(to),
        (_, scheme) => Err(fail(format!("to a URL with the unsupported scheme {scheme}"))),
    }
}

fn content_range(text: &str) -> Option<(u64, Option<u64>)> {
    let (range, total) = text.strip_prefix("bytes ")?.split_once('/')?;
    let (start, end) = range.split_once('-')?;
    let (start, end): (u64, u64) = (start.parse().ok()?, end.parse().ok()?);
    let total: Option<u64> = if total == "*" { None } else { Some(total.parse().ok()?) };
    (start <= end && total.is_none_or(|total| end < total)).then_some((start, total))
}

#[cfg(test)]
mod tests {
    use reqwest::header::HeaderValue;

    use super::*;

    fn hop(from: &str, to: &str) -> Result<String, String> {
        let mut headers = HeaderMap::new();
        headers.insert(header::LOCATION, HeaderValue::from_str(to).unwrap());
        let from = Url::parse(from).unwrap();
        next_hop(&public_url(&from), &from, &headers).map(Into::into).map_err(|error| error.to_string())
    }

    #[test]
    fn redirects_are_followed_but_never_downgraded() {
        assert_eq!(hop("https://a/x/k3s", "/y").unwrap(), "https://a/y");
        assert_eq!(hop("https://a/x/k3s", "//b/y?sig=1").unwrap(), "https://b/y?sig=1");
        assert_eq!(hop("http://a/x", "https://b/").unwrap(), "https://b/");
        let error = hop("https://a/x", "http://b/y?sig=1").unwrap_err();
        assert_eq!(error, "https://a/x redirects from https to http (http://b/y), which is not allowed");
        assert!(hop("https://a/x", "file:///etc/passwd").unwrap_err().contains("unsupported scheme file"));
        assert!(hop("https://a/x", "https://[").unwrap_err().contains("an invalid URL"));
    }

    #[test]
    fn secrets_are_not_shown() {
        let url = Url::parse("https://me:secret@mirror.example/k3s?X-Amz-Signature=abc#f").unwrap();
        assert_eq!(public_url(&url), "https://mirror.example/k3s");
    }

    #[test]
    fn contradictory_content_range_is_rejected() {
        assert_eq!(content_range("bytes 5-9/10"), Some((5, Some(10))));
        assert_eq!(content_range("bytes 5-9/*"), Some((5, None)));
        for text in ["bytes 5-9/9", "bytes 9-5/10", "bytes */10", "items 5-9/10", "bytes 5-9", "bytes x-9/10"] {
            assert_eq!(content_range(text), None, "{text}");
        }
    }
}
