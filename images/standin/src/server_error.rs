//! Why a server does not start, and how k3s reports each cause.
//! Source: k3s `pkg/daemons/control/server.go`, `pkg/cluster/bootstrap.go`, `pkg/etcd/etcd.go`.

use crate::bootstrap::BootstrapError;
use crate::cli::Settings;
use crate::credentials::CertsError;
use crate::etcd::join::JoinError;
use crate::etcd::process::EtcdStartError;
use crate::exit::Exit;
use crate::layout::FileError;
use crate::objects::error::ApiError;
use crate::server_trust::{AccessError, GetError};
use crate::tls::TlsError;
use crate::token::TokenError;
use crate::upstream::UpstreamError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ServerError {
    #[error("token is required to join a cluster")]
    TokenRequired,
    #[error("--server is required on a server without embedded etcd")]
    NoDatastore,
    #[error("listen tcp :{port}: bind: {source}")]
    Listen { port: u16, source: std::io::Error },
    /// Any error of the first contact, in which the token's password is not even sent.
    #[error("failed to validate token: {0}")]
    Access(#[from] AccessError),
    #[error(transparent)]
    Get(#[from] GetError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Certs(#[from] CertsError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("etcd cluster join failed: {0}")]
    Join(#[from] JoinError),
    #[error(transparent)]
    Etcd(#[from] EtcdStartError),
    #[error("failed to create the initial objects: {0}")]
    Objects(#[from] ApiError),
    #[error(transparent)]
    Upstream(#[from] UpstreamError),
}

impl ServerError {
    /// Ends the server as k3s does with this error.
    pub(crate) fn exit(self, settings: &Settings) -> Exit {
        let is_own_etcd = settings.datastore.is_none() && settings.etcd && !settings.layout.sqlite().exists();
        let context = match self {
            Self::Join(_) => return Exit::request_shutdown(&self.to_string()),
            Self::Bootstrap(BootstrapError::DifferentToken) if is_own_etcd => {
                return Exit::Fatal(format!("Failed to reconcile with temporary etcd: {self}"));
            }
            Self::TokenRequired | Self::Access(_) => {
                "preparing server: failed to bootstrap cluster data: failed to check if bootstrap data has been initialized"
            }
            Self::Get(_) | Self::Bootstrap(_) => "preparing server: failed to bootstrap cluster data",
            Self::Certs(_) | Self::Token(_) => "preparing server: failed to generate server dependencies",
            Self::Listen { .. } => "preparing server: failed to start supervisor listener",
            Self::NoDatastore | Self::File(_) | Self::Tls(_) => "preparing server",
            Self::Etcd(_) => "starting kubernetes: failed to start cluster: start managed database",
            Self::Objects(_) | Self::Upstream(_) => "starting kubernetes",
        };
        Exit::failed_start(format!("{context}: {self}"))
    }
}
