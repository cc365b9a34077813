//! Requests to one registry, or to the user's mirror of it, and the login that they need (OCI distribution specification;
//! Docker's token authentication).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use camino::Utf8PathBuf;
use model::registry::Registry;
use reqwest::header::{self, HeaderMap, HeaderValue};
use reqwest::{Method, Url};
use serde::Deserialize;

use super::credentials::{self, Secret};
use super::manifest::{self, Manifest};
use super::name::{Digest, Reference};
use super::{PullFailure, RegistryMirror};
use crate::download::{Authorization, Client, DownloadError, DownloadTarget, Request, fetch};
use crate::lock::Held;
use crate::tool::ToolRunner;

/// Size limit of a token server's answer.
const TOKEN_BYTES_MAX: u64 = 64 * 1024;

/// What the clients of all registries share.
pub(super) struct Shared {
    pub(super) http: Client,
    pub(super) auth_files: Vec<Utf8PathBuf>,
    pub(super) tools: Box<dyn ToolRunner>,
    pub(super) warn: Box<dyn Fn(String) + Send + Sync>,
}

/// The client of one registry.
pub(super) struct RegistryClient {
    shared: Arc<Shared>,
    /// The scheme, host and port of the API.
    origin: String,
    /// What comes before every repository: empty, or a path that ends with `/`.
    prefix: String,
    /// The server's name in messages and in Docker's configuration.
    server: String,
    /// The `Authorization` header for each repository that needs one.
    authorizations: Mutex<BTreeMap<String, Authorization>>,
}

/// Where a registry wants its clients to get a token.
struct TokenServer {
    realm: Url,
    service: Option<String>,
    scope: Option<String>,
}

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

impl RegistryClient {
    pub(super) fn new(shared: Arc<Shared>, registry: &Registry, mirror: Option<&RegistryMirror>) -> Self {
        let (origin, prefix, server) = match mirror {
            None => (format!("https://{}", registry.authority()), String::new(), registry.to_string()),
            Some(RegistryMirror { url, .. }) => {
                let parts = url.path().split('/').filter(|part| !part.is_empty()).skip_while(|part| *part == "v2");
                (
                    url.origin().ascii_serialization(),
                    parts.map(|part| format!("{part}/")).collect(),
                    url.authority().to_owned(),
                )
            }
        };
        Self { shared, origin, prefix, server, authorizations: Mutex::default() }
    }

    /// Where the images come from. What one source has said about a tag is never used for another.
    pub(super) fn source(&self) -> String {
        format!("{}/{}", self.origin, self.prefix)
    }

    /// The digest that a tag has now; `None` if the registry does not say. Docker Hub does not count this as a pull.
    pub(super) async fn digest_of(&self, repository: &str, tag: &Reference) -> Result<Option<Digest>, PullFailure> {
        let url = &self.url(repository, "manifests", tag)?;
        let request = Request { method: Method::HEAD, ..manifest_request() };
        let header =
            self.send(repository, url, request, |http| async move { http.header(url, "docker-content-digest").await });
        Ok(header.await?.and_then(|digest| digest.parse().ok()))
    }

    /// Downloads a manifest. If it is requested by its digest, that is checked.
    pub(super) async fn manifest(&self, repository: &str, reference: &Reference) -> Result<Manifest, PullFailure> {
        let url = &self.url(repository, "manifests", reference)?;
        let get = |http: Client| async move { http.bytes(url, manifest::BYTES_MAX, &drop).await };
        let bytes = self.send(repository, url, manifest_request(), get).await?;
        match (reference, Digest::of(&bytes)) {
            (Reference::Digest(expected), found) if *expected != found => Err(PullFailure::Digest {
                server: self.server.clone(),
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
        let url = self.url(repository, "blobs", digest)?;
        let target = &DownloadTarget { url, sha256: digest.hex().to_owned(), part, max_bytes: size, lock };
        let get = |http: Client| async move { fetch(&http, target, &drop).await };
        let bytes =
            self.send(repository, &target.url, Request::default(), get).await.map_err(|failure| match failure {
                // The image exists, so its name is not at fault.
                PullFailure::NotFound { server } => PullFailure::Other(format!("blob {digest} is missing on {server}")),
                failure => failure,
            })?;
        target.forget();
        Ok(bytes)
    }

    fn url(&self, repository: &str, kind: &str, name: &impl std::fmt::Display) -> Result<Url, PullFailure> {
        let text = format!("{}/v2/{}{repository}/{kind}/{name}", self.origin, self.prefix);
        Url::parse(&text).map_err(|error| PullFailure::Other(format!("invalid URL {text}: {error}")))
    }

    /// Runs `exchange` with a client that sends `request`. If the registry wants a login, or a new one, logs in and runs
    /// it once more.
    async fn send<T, F: Future<Output = Result<T, DownloadError>>>(
        &self,
        repository: &str,
        url: &Url,
        request: Request,
        exchange: impl Fn(Client) -> F,
    ) -> Result<T, PullFailure> {
        let authorizations = || self.authorizations.lock().unwrap_or_else(PoisonError::into_inner);
        let http = |authorization| self.shared.http.sending(Request { authorization, ..request.clone() });
        let known = authorizations().get(repository).cloned();
        match exchange(http(known)).await {
            Err(DownloadError::Status { code: 401 | 403, .. }) => {}
            done => return done.map_err(|error| PullFailure::of(error, &self.server, None)),
        }
        let Shared { auth_files, tools, warn, .. } = &*self.shared;
        let full_name = format!("{}{repository}", self.prefix);
        let login = credentials::find(auth_files, (&self.server, &full_name), &**tools, &**warn).await;
        let from = || login.as_ref().map(|login| login.from.clone());
        let authorization = self.log_in(url, &full_name, login.as_ref().map(|login| &login.secret)).await;
        let authorization = authorization.map_err(|error| PullFailure::of(error, &self.server, from()))?;
        authorizations().extend(authorization.clone().map(|header| (repository.to_owned(), header)));
        let registry = authorization.as_ref().map_or(url, |it| &it.server).origin();
        exchange(http(authorization)).await.map_err(|error| match &error {
            // The storage that the registry redirects to has refused, or a proxy on the way there. No login helps.
            DownloadError::Status { code: 401 | 403, url, .. }
                if Url::parse(url).is_ok_and(|url| url.origin() != registry) =>
            {
                PullFailure::Other(error.to_string())
            }
            _ => PullFailure::of(error, &self.server, from()),
        })
    }

    /// The authorization for `url`; `None` if the registry takes none that can be given. If it redirects to another
    /// registry, as vanity names do, that one is asked for an anonymous token.
    async fn log_in(
        &self,
        url: &Url,
        repository: &str,
        secret: Option<&Secret>,
    ) -> Result<Option<Authorization>, DownloadError> {
        let (server, challenges) = self.shared.http.challenges(url).await?;
        let is_redirected = server.origin() != url.origin();
        let secret = secret.filter(|_| !is_redirected);
        let basic = |server: &Url| match secret? {
            Secret::Password { user, password } => {
                authorization(server, "Basic", &STANDARD.encode(format!("{user}:{password}")))
            }
            Secret::RefreshToken(_) => None,
        };
        let Some(TokenServer { mut realm, service, scope }) = token_server(&challenges) else {
            return Ok(basic(&server));
        };
        let failed = |reason| DownloadError::Login { url: self.origin.clone(), reason };
        if realm.scheme() != "https" && realm.scheme() != server.scheme() {
            return Err(failed("its token server does not use HTTPS"));
        }
        let scope = scope.filter(|_| is_redirected).unwrap_or_else(|| format!("repository:{repository}:pull"));
        let mut fields = vec![("scope", scope.as_str())];
        fields.extend(service.as_deref().map(|service| ("service", service)));
        let request = if let Some(Secret::RefreshToken(token)) = secret {
            fields.extend([("grant_type", "refresh_token"), ("client_id", "harness"), ("refresh_token", token)]);
            let mut form = realm.clone();
            form.query_pairs_mut().clear().extend_pairs(fields);
            Request { method: Method::POST, form: form.query().map(str::to_owned), ..Request::default() }
        } else {
            realm.query_pairs_mut().extend_pairs(fields);
            Request { authorization: basic(&realm), ..Request::default() }
        };
        let answer = self.shared.http.sending(request).bytes(&realm, TOKEN_BYTES_MAX, &drop).await?;
        let token = serde_json::from_slice::<Token>(&answer).ok().and_then(|it| it.token.or(it.access_token));
        let bearer = token.and_then(|token| authorization(&server, "Bearer", &token));
        bearer.map(Some).ok_or_else(|| failed("its token server sent no token"))
    }
}

fn manifest_request() -> Request {
    let accepted = manifest::MEDIA_TYPES.map(|media_type| (header::ACCEPT, HeaderValue::from_static(media_type)));
    Request { headers: HeaderMap::from_iter(accepted), ..Request::default() }
}

fn authorization(server: &Url, scheme: &str, credentials: &str) -> Option<Authorization> {
    let mut value = HeaderValue::try_from(format!("{scheme} {credentials}")).ok()?;
    value.set_sensitive(true);
    Some(Authorization { server: server.clone(), value })
}

/// The first `Bearer` challenge in the values of `WWW-Authenticate`.
fn token_server(challenges: &[String]) -> Option<TokenServer> {
    let offered = challenges.iter().flat_map(|header| http_auth::ChallengeParser::new(header).flatten());
    offered.filter(|offer| offer.scheme.eq_ignore_ascii_case("bearer")).find_map(|offer| {
        let parameter = |name: &str| {
            offer.params.iter().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value.to_unescaped())
        };
        Some(TokenServer {
            realm: parameter("realm")?.parse().ok()?,
            service: parameter("service"),
            scope: parameter("scope"),
        })
    })
}
