//! Why an image cannot be pulled.

use serde::{Deserialize, Serialize};
use support::files::FileError;

use crate::download::DownloadError;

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
    /// The registry cannot be reached, fails, or limits the rate.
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
            Self::Unavailable(why) if why.contains("certificate") => {
                "if the registry has a private certificate authority, set SSL_CERT_FILE to a bundle that contains it"
                    .to_owned()
            }
            Self::Unavailable(_) => "to pull from your own mirror, pass `--registry-mirror REGISTRY=URL`".to_owned(),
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
            DownloadError::Status { code: 429 | 500.., .. }
            | DownloadError::Connect { .. }
            | DownloadError::Stalled { .. }
            | DownloadError::Broken { .. } => Self::Unavailable(error.to_string()),
            error => Self::Other(error.to_string()),
        }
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
