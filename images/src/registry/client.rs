//! Requests to one registry, or to the user's mirror of it (OCI distribution specification).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use camino::Utf8PathBuf;
use reqwest::header::{self, HeaderMap, HeaderValue};
use reqwest::{Method, Url};
use support::web::TlsFailure;

use super::endpoint::Scheme;
use super::manifest::{self, Manifest};
use super::name::{Digest, Reference};
use super::session::Session;
use super::{Credentials, Endpoint, PullFailure};
use crate::download::{Client, DownloadError, DownloadTarget, OnEvent, Request, fetch};
use crate::lock::Held;
use crate::tool::ToolRunner;

/// What the clients of all registries share.
pub(super) struct Shared {
    pub(super) http: Client,
    pub(super) credentials: Credentials,
    pub(super) tools: Box<dyn ToolRunner>,
    pub(super) warn: Box<dyn Fn(String) + Send + Sync>,
}

/// The client of one registry.
pub(super) struct RegistryClient {
    shared: Arc<Shared>,
    endpoint: Endpoint,
    /// Whether the server is known to use plain HTTP.
    is_plain: AtomicBool,
    /// The login for each repository, over HTTPS (`false`) or plain HTTP.
    sessions: Mutex<BTreeMap<(String, bool), Arc<Session>>>,
}

impl RegistryClient {
    pub(super) fn new(shared: Arc<Shared>, endpoint: Endpoint) -> Self {
        Self { shared, is_plain: (endpoint.scheme == Scheme::Http).into(), endpoint, sessions: Mutex::default() }
    }

    /// Where the images come from.
    pub(super) fn source(&self) -> String {
        self.endpoint.source()
    }

    /// The digest that a tag has now; `None` if the registry does not say. Docker Hub does not count this as a pull.
    pub(super) async fn digest_of(
        &self,
        repository: &str,
        tag: &Reference,
        on_event: OnEvent<'_>,
    ) -> Result<Option<Digest>, PullFailure> {
        let request = Request { method: Method::HEAD, ..manifest_request() };
        let head = |http: Client, url| async move { http.header(&url, "docker-content-digest", on_event).await };
        let header = self.send(repository, &format!("manifests/{tag}"), request, head).await?;
        Ok(header.and_then(|digest| digest.parse().ok()))
    }

    /// Downloads a manifest. If it is requested by its digest, that is checked.
    pub(super) async fn manifest(
        &self,
        repository: &str,
        reference: &Reference,
        on_event: OnEvent<'_>,
    ) -> Result<Manifest, PullFailure> {
        let get = |http: Client, url| async move { http.bytes(&url, manifest::BYTES_MAX, on_event).await };
        let bytes = self.send(repository, &format!("manifests/{reference}"), manifest_request(), get).await?;
        match (reference, Digest::of(&bytes)) {
            (Reference::Digest(expected), found) if *expected != found => Err(PullFailure::Digest {
                server: self.endpoint.server.clone(),
                expected: expected.to_string(),
                found: found.to_string(),
            }),
            _ => Manifest::parse(bytes),
        }
    }

    /// Downloads a blob of at most `size` bytes into `part`, or what is missing of it, and checks its digest.
    pub(super) async fn blob(
        &self,
        repository: &str,
        (digest, size): (&Digest, u64),
        part: Utf8PathBuf,
        lock: Arc<Held>,
    ) -> Result<u64, PullFailure> {
        let get = |http: Client, url| {
            let (sha256, part, lock) = (digest.hex().to_owned(), part.clone(), Arc::clone(&lock));
            let target = DownloadTarget { url, sha256, part, max_bytes: size, lock };
            async move { fetch(&http, &target, &drop).await.inspect(|_| target.forget()) }
        };
        let fetched = self.send(repository, &format!("blobs/{digest}"), Request::default(), get).await;
        fetched.map_err(|failure| match failure {
            // The image exists, so its name is not at fault.
            PullFailure::NotFound { server } => PullFailure::Other(format!("blob {digest} is missing on {server}")),
            failure => failure,
        })
    }

    /// Runs `exchange` with the URL of a path in a repository, and a client that sends `request` and logs in as needed.
    async fn send<T, F: Future<Output = Result<T, DownloadError>>>(
        &self,
        repository: &str,
        path: &str,
        request: Request,
        exchange: impl Fn(Client, Url) -> F,
    ) -> Result<T, PullFailure> {
        loop {
            let is_plain = self.is_plain.load(Ordering::Relaxed);
            let text = self.endpoint.url(is_plain, &format!("{repository}/{path}"));
            let url = Url::parse(&text).map_err(|error| PullFailure::Other(format!("invalid URL {text}: {error}")))?;
            let session = self.session(repository, is_plain, &url);
            let http = self.shared.http.sending(Request { login: Some(session.clone()), ..request.clone() });
            match exchange(http, url.clone()).await {
                Err(DownloadError::Tls { failure: TlsFailure::NotTls, url: failed })
                    if self.endpoint.scheme == Scheme::Either && !is_plain && failed == url.as_str() =>
                {
                    self.is_plain.store(true, Ordering::Relaxed);
                }
                ended => return ended.map_err(|error| session.failure(error)),
            }
        }
    }

    fn session(&self, repository: &str, is_plain: bool, url: &Url) -> Arc<Session> {
        let new = || Arc::new(Session::new(Arc::clone(&self.shared), self.endpoint.clone(), repository, url.clone()));
        let mut sessions = self.sessions.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(sessions.entry((repository.to_owned(), is_plain)).or_insert_with(new))
    }
}

fn manifest_request() -> Request {
    let accepted = manifest::MEDIA_TYPES.map(|media_type| (header::ACCEPT, HeaderValue::from_static(media_type)));
    Request { headers: HeaderMap::from_iter(accepted), ..Request::default() }
}
