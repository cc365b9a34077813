//! Why an image cannot be pulled.

use serde::{Deserialize, Serialize};
use support::files::FileError;
use support::web::TlsFailure;

use crate::download::DownloadError;

const OWN_MIRROR: &str = "to pull from your own mirror, pass `--registry-mirror REGISTRY=URL`";

/// Why an image cannot be pulled. The message follows `failed to pull IMAGE: `.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PullFailure {
    #[error("not found on {server}")]
    NotFound { server: String },
    #[error("access denied by {server} ({})", .login.as_ref().map_or("no credentials were found".to_owned(), |from| format!("with the credentials from {from}")))]
    Denied {
        server: String,
        /// Where the credentials came from, if there were any.
        login: Option<String>,
    },
    #[error("wrong architecture: expected {expected}, found {found}")]
    Architecture { expected: String, found: String },
    #[error("wrong digest from {server}: expected {expected}, found {found}")]
    Digest { server: String, expected: String, found: String },
    #[error("{why}")]
    RateLimited {
        why: String,
        server: String,
        /// Where the credentials came from, if there were any.
        login: Option<String>,
    },
    /// No TLS connection to the registry can be made.
    #[error("{why}")]
    Tls { why: String, hint: String },
    /// The registry cannot be reached, or fails.
    #[error("{0}")]
    Unavailable(String),
    /// The registry's answer is not usable, or this machine's cache is not.
    #[error("{0}")]
    Other(String),
}

impl PullFailure {
    /// Whether the scenario or the user's settings are at fault, rather than the registry or this machine.
    #[must_use]
    pub fn is_configuration(&self) -> bool {
        matches!(self, Self::NotFound { .. } | Self::Denied { .. } | Self::Architecture { .. })
    }

    /// Whether the registry has said nothing about the image.
    pub(super) fn is_unavailable(&self) -> bool {
        matches!(self, Self::RateLimited { .. } | Self::Tls { .. } | Self::Unavailable(_))
    }

    /// What to do about it.
    #[must_use]
    pub fn hint(&self) -> Option<String> {
        Some(match self {
            Self::NotFound { .. } => {
                "check the image's name and tag; to use a locally built image, load it with an `images` step".to_owned()
            }
            Self::Denied { server, .. } => format!(
                "run `docker login {server}` or `podman login {server}`, and check the image's name: many registries also deny access to images that do not exist"
            ),
            Self::Architecture { expected, .. } => format!("build the image with `--platform {expected}`"),
            Self::Digest { .. } => {
                "the registry's copy is damaged, or a proxy modified it; try to push the image again".to_owned()
            }
            Self::RateLimited { server, login: None, .. } => {
                format!("most registries allow more pulls after `docker login {server}`; {OWN_MIRROR}")
            }
            Self::RateLimited { login: Some(from), .. } => {
                format!("the account from {from} has reached its limit, so try again later; {OWN_MIRROR}")
            }
            Self::Tls { hint, .. } => hint.clone(),
            Self::Unavailable(_) => OWN_MIRROR.to_owned(),
            Self::Other(_) => return None,
        })
    }

    /// The failure of a request to `server`, which was made with the credentials from `login`.
    pub(super) fn of(error: DownloadError, server: &str, login: Option<String>) -> Self {
        let server = server.to_owned();
        match error {
            DownloadError::Status { code: 404, .. } => Self::NotFound { server },
            DownloadError::Status { code: 401 | 403, .. } => Self::Denied { server, login },
            DownloadError::Digest { found, expected, .. } => {
                Self::Digest { server, expected: format!("sha256:{expected}"), found: format!("sha256:{found}") }
            }
            DownloadError::Status { code: 429, .. } => Self::RateLimited { why: error.to_string(), server, login },
            DownloadError::Tls { failure, .. } => {
                Self::Tls { why: error.to_string(), hint: tls_hint(failure, &server) }
            }
            DownloadError::Status { code: 500.., .. }
            | DownloadError::Connect { .. }
            | DownloadError::Stalled { .. }
            | DownloadError::Broken { .. } => Self::Unavailable(error.to_string()),
            error => Self::Other(error.to_string()),
        }
    }
}

fn tls_hint(failure: TlsFailure, server: &str) -> String {
    match failure {
        TlsFailure::NotTls => format!("to use plain HTTP, pass `--registry-mirror REGISTRY=http://{server}`"),
        TlsFailure::UnknownAuthority => {
            let trusted = match std::env::var("SSL_CERT_FILE") {
                Ok(file) if !file.is_empty() => format!("{file}, which SSL_CERT_FILE names"),
                _ => "this machine's CA certificates, or to a file that SSL_CERT_FILE names".to_owned(),
            };
            format!("add the server's certificate, or that of its authority, to {trusted}")
        }
        TlsFailure::WrongName => {
            "the certificate needs the host as a subject alternative name, as from `openssl req -addext subjectAltName=DNS:HOST`"
                .to_owned()
        }
        TlsFailure::Expired => "check this machine's clock, or renew the certificate".to_owned(),
    }
}

impl From<FileError> for PullFailure {
    fn from(error: FileError) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<crate::Error> for PullFailure {
    fn from(error: crate::Error) -> Self {
        Self::Other(error.to_string())
    }
}
