//! The login for one repository of a registry: a password, or a bearer token that is renewed whenever it is refused
//! (Docker's token authentication).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::header::HeaderValue;
use reqwest::{Method, Url};
use serde::Deserialize;

use super::client::Shared;
use super::credentials::Secret;
use super::{Endpoint, PullFailure};
use crate::download::{Authorization, DownloadError, Login, Renewal, Request};

/// Size limit of a token server's answer.
const TOKEN_BYTES_MAX: u64 = 64 * 1024;

pub(super) struct Session {
    shared: Arc<Shared>,
    endpoint: Endpoint,
    /// The repository's name on the server.
    repository: String,
    /// A URL of the registry. Credentials are sent only to its origin, and to the token server that this names.
    registry: Url,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    authorization: Option<Authorization>,
    /// The server that has last sent challenges, and those. Not every registry repeats them when a token has expired.
    challenged: Option<(Url, Vec<String>)>,
    /// Where the credentials of the last login came from.
    from: Option<String>,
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

impl Login for Session {
    fn current(&self) -> Option<Authorization> {
        self.state().authorization.clone()
    }

    fn renew<'a>(&'a self, server: &'a Url, challenges: Vec<String>) -> Renewal<'a> {
        Box::pin(async move {
            if !challenges.is_empty() {
                self.state().challenged = Some((server.clone(), challenges));
            }
            if !self.is_registry(server) {
                return Ok(None);
            }
            let challenged = self.state().challenged.clone().filter(|(by, _)| by.origin() == server.origin());
            // If the registry redirects to another, as vanity names do, that one is asked for an anonymous token.
            let secret = if server.origin() == self.registry.origin() { self.secret().await } else { None };
            let authorization = match challenged.and_then(|(_, challenges)| token_server(&challenges)) {
                Some(tokens) => self.bearer(server, tokens, secret.as_ref()).await?,
                None => basic(server, secret.as_ref()),
            };
            self.state().authorization.clone_from(&authorization);
            Ok(authorization)
        })
    }
}

impl Session {
    pub(super) fn new(shared: Arc<Shared>, endpoint: Endpoint, repository: &str, registry: Url) -> Self {
        let repository = format!("{}{repository}", endpoint.prefix);
        Self { shared, endpoint, repository, registry, state: Mutex::default() }
    }

    /// What an error of a request with this login means for the pull.
    pub(super) fn failure(&self, error: DownloadError) -> PullFailure {
        match &error {
            // The storage that the registry redirects to has refused, or a proxy on the way there. No login helps.
            DownloadError::Status { code: 401 | 403, url, .. }
                if Url::parse(url).is_ok_and(|url| !self.is_registry(&url)) =>
            {
                PullFailure::Other(error.to_string())
            }
            _ => PullFailure::of(error, &self.endpoint.server, self.state().from.clone()),
        }
    }

    /// Whether a URL is on the registry, or on another one that it redirects to.
    fn is_registry(&self, url: &Url) -> bool {
        url.origin() == self.registry.origin()
            || self.state().challenged.as_ref().is_some_and(|(by, _)| by.origin() == url.origin())
    }

    /// Looks for credentials. The user may have logged in since the last time.
    async fn secret(&self) -> Option<Secret> {
        let Shared { credentials, tools, warn, .. } = &*self.shared;
        let found = credentials.find(&self.endpoint, &self.repository, &**tools, &**warn).await;
        self.state().from = found.as_ref().map(|found| found.from.clone());
        found.map(|found| found.secret)
    }

    /// Gets a token for `server`; `None` if the token server refuses. The request that needs the token is retried as a
    /// whole, so this one is not.
    async fn bearer(
        &self,
        server: &Url,
        TokenServer { mut realm, service, scope }: TokenServer,
        secret: Option<&Secret>,
    ) -> Result<Option<Authorization>, DownloadError> {
        let failed = |reason| DownloadError::Login { url: server.origin().ascii_serialization(), reason };
        if realm.scheme() != "https" && realm.scheme() != server.scheme() {
            return Err(failed("its token server does not use HTTPS"));
        }
        let is_redirected = server.origin() != self.registry.origin();
        let scope = scope.filter(|_| is_redirected).unwrap_or_else(|| format!("repository:{}:pull", self.repository));
        let mut fields = vec![("scope", scope.as_str())];
        fields.extend(service.as_deref().map(|service| ("service", service)));
        let request = if let Some(Secret::RefreshToken(token)) = secret {
            fields.extend([("grant_type", "refresh_token"), ("client_id", "harness"), ("refresh_token", token)]);
            let mut form = realm.clone();
            form.query_pairs_mut().clear().extend_pairs(fields);
            Request { method: Method::POST, form: form.query().map(str::to_owned), ..Request::default() }
        } else {
            realm.query_pairs_mut().extend_pairs(fields);
            Request { authorization: basic(&realm, secret), ..Request::default() }
        };
        let answer = match self.shared.http.sending(request).bytes_once(&realm, TOKEN_BYTES_MAX).await {
            Err(DownloadError::Status { code: 401 | 403, .. }) => return Ok(None),
            answer => answer?,
        };
        let token = serde_json::from_slice::<Token>(&answer).ok().and_then(|it| it.token.or(it.access_token));
        let bearer = token.and_then(|token| authorization(server, "Bearer", &token));
        bearer.map(Some).ok_or_else(|| failed("its token server sent no token"))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn basic(server: &Url, secret: Option<&Secret>) -> Option<Authorization> {
    let Secret::Password { user, password } = secret? else { return None };
    authorization(server, "Basic", &STANDARD.encode(format!("{user}:{password}")))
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
