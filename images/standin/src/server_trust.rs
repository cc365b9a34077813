//! Uses a join token to establish trust in a server: fetches its CA bundle, compares it with the hash in the token, and
//! then accepts only that CA's certificates. Source: k3s `pkg/clientaccess/token.go`.

use std::time::Duration;

use hyper::StatusCode;
use hyper::body::Bytes;

use crate::http_client::{Answer, Client, Endpoint, NetError};
use crate::logfmt;
use crate::tls::{self, TlsError};
use crate::token::{Token, TokenError};

/// k3s's client timeout.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Why a server cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AccessError {
    #[error("only https:// URLs are supported, invalid scheme: {0}")]
    Scheme(String),
    #[error("failed to get CA certs: {0}")]
    CaCerts(GetError),
    #[error("CA cert validation failed: {0}")]
    CaValidation(GetError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Net(#[from] NetError),
}

/// A GET that failed, as Go prints it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GetError {
    #[error("Get \"{url}\": {source}")]
    Net { url: String, source: NetError },
    /// Of an answer that is a Status object, k3s shows only the `message`.
    #[error("{}", message.clone().unwrap_or_else(|| format!("{url}: {status}")))]
    Status { url: String, status: StatusCode, message: Option<String> },
}

/// A server that is verified to belong to the token's cluster.
pub(crate) struct Access {
    pub(crate) endpoint: Endpoint,
    pub(crate) ca_pem: Vec<u8>,
    /// Authenticates with the token.
    pub(crate) client: Client,
}

/// One GET; anything but 2xx is an error.
pub(crate) async fn get(client: &Client, path: &str) -> Result<Bytes, GetError> {
    let url = format!("https://{}{path}", client.endpoint);
    let Answer { status, body } =
        client.get(path, TIMEOUT).await.map_err(|source| GetError::Net { url: url.clone(), source })?;
    if status.is_success() {
        return Ok(body);
    }
    let object: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = object["message"].as_str().filter(|_| object["kind"] == "Status");
    Err(GetError::Status { url, status, message: message.map(|text| text.chars().take(300).collect()) })
}

/// Makes the client send the token with every request.
pub(crate) fn with_token(client: Client, token: &Token) -> Result<Client, NetError> {
    match token.bootstrap {
        true => client.header("authorization", &format!("Bearer {}", token.password)),
        false => client.basic_auth(&token.user, &token.password),
    }
}

/// Fetches and checks the CA of `server_url`, then prepares a client for it.
pub(crate) async fn open(server_url: &str, token: &Token) -> Result<Access, AccessError> {
    if !server_url.starts_with("https://") {
        return Err(AccessError::Scheme(server_url.to_owned()));
    }
    let endpoint = Endpoint::parse(server_url, 6443)?;
    let insecure = Client::new(endpoint.clone(), tls::insecure_client()?);
    // k3s first tries the host's certificate authorities, and ignores a failure. That takes a connection and its time.
    let _ = get(&insecure, "/cacerts").await;
    let ca_pem = get(&insecure, "/cacerts").await.map_err(AccessError::CaCerts)?.to_vec();
    let trusting = Client::new(endpoint.clone(), tls::client(&ca_pem, None)?);
    get(&trusting, "/cacerts").await.map_err(AccessError::CaValidation)?;
    if token.ca_hash.is_none() {
        logfmt::warn(
            "Cluster CA certificate is not trusted by the host CA bundle, but the token does not include a CA hash. \
             Use the full token from the server's node-token file to enable Cluster CA validation.",
        );
    }
    token.check_ca(&ca_pem)?;
    let client = with_token(trusting, token)?;
    Ok(Access { endpoint, ca_pem, client })
}
