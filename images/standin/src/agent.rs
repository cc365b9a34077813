//! `k3s agent`: joins through a server with a token, fetches its certificates there, and maintains its node object
//! through the server's API. Waits and retries forever, as k3s's agent does.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use tokio::sync::oneshot;

use crate::address_families::joined;
use crate::api::NodePassword;
use crate::cli::Settings;
use crate::credentials::{self, CertsError};
use crate::exit::{Exit, Stop};
use crate::http_client::{Client, NetError};
use crate::kubelet::{Kubelet, NodeApi};
use crate::layout::{self, FileError};
use crate::server_trust::{self, Access, GetError};
use crate::tls::{self, TlsError};
use crate::token::Token;
use crate::version::version_line;
use crate::{failover, host, logfmt, sd_notify, server};

const RETRY: Duration = Duration::from_secs(2);
const CONFIG_RETRY: Duration = Duration::from_secs(5);
/// In k3s, the kubelet races the network policy controller. With this variable it wins, and the agent is only up after
/// the kubelet's next report: when it corrects its node's status, or after [`STATUS_REPORT`] (k3s `pkg/agent/netpol`).
const KUBELET_FIRST: &str = "STANDIN_KUBELET_FIRST";
const STATUS_REPORT: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error)]
enum AgentError {
    #[error("failed to retrieve configuration from server: {0}")]
    Config(GetError),
    #[error("{}: {why}", file.display())]
    Certificate { file: PathBuf, why: String },
    #[error(transparent)]
    Get(#[from] GetError),
    #[error(transparent)]
    Certs(#[from] CertsError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Net(#[from] NetError),
}

/// Runs an agent until it is stopped or cannot start.
pub(crate) async fn run(settings: Arc<Settings>, stop: &mut Stop) -> Exit {
    tokio::select! {
        exit = work(settings) => exit,
        () = stop.wait() => Exit::Clean,
    }
}

async fn work(settings: Arc<Settings>) -> Exit {
    let Some(url) = settings.server_url.clone() else {
        return Exit::failed_start("--server is required".to_owned());
    };
    let Some(text) = settings.token.clone() else {
        return Exit::failed_start("--token is required".to_owned());
    };
    let token = match Token::parse(&text, "node") {
        Ok(token) => Token { user: "node".to_owned(), ..token },
        Err(error) => return Exit::failed_start(error.to_string()),
    };
    logfmt::info(format!("Starting k3s agent {}", version_line()));
    for flag in &settings.without_effect {
        logfmt::warn(format!("flag --{flag} has no effect in the stand-in"));
    }
    if !settings.keep_host {
        host::prepare(settings.has_ipv6()).await;
    }
    let access = loop {
        match server_trust::open(&url, &token).await {
            Ok(access) => break access,
            Err(error) => logfmt::error(format!("Failed to validate connection to cluster at {url}: {error}")),
        }
        tokio::time::sleep(RETRY).await;
    };
    let (client, config) = loop {
        match configure(&settings, &access, &token).await {
            Ok(configured) => break configured,
            Err(error) => {
                logfmt::info(format!("Waiting to retrieve agent configuration; server is not ready: {error}"));
            }
        }
        tokio::time::sleep(CONFIG_RETRY).await;
    };
    if let Some(upstream) = &settings.upstream {
        announce_up();
        return upstream.run_agent(&settings, &access.endpoint, &config).await.exit();
    }
    if let Err(error) = server::start_kubelet_port(&settings).await {
        return Exit::Fatal(error.to_string());
    }
    let (registered_sender, registered) = oneshot::channel();
    let name = settings.node_name.clone();
    let client = Arc::new(client);
    let kubelet = Kubelet::new(settings, false, None, NodeApi::Remote(Arc::clone(&client)));
    let corrected = kubelet.corrected();
    let ready = async {
        if registered.await.is_ok() {
            logfmt::info(format!("Annotations and labels have been set successfully on node: {name}"));
            if std::env::var_os(KUBELET_FIRST).is_some() {
                let _ = tokio::time::timeout(STATUS_REPORT, corrected.notified()).await;
            }
            announce_up();
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = kubelet.run(registered_sender) => Exit::request_shutdown("kubelet exited"),
        () = ready => Exit::Clean,
        never = failover::follow_servers(&client) => match never {},
    }
}

fn announce_up() {
    logfmt::info("k3s agent is up and running");
    sd_notify::notify("READY=1");
}

/// Fetches the node's certificates into `agent/`, and returns a client of the API with the node's identity, and
/// the cluster's settings.
async fn configure(
    settings: &Settings,
    access: &Access,
    token: &Token,
) -> Result<(Client, serde_json::Value), AgentError> {
    let layout = &settings.layout;
    layout::make_dir(&layout.agent(""), 0o755)?;
    let node_password = credentials::node_password(layout)?;
    let client = Client::new(access.endpoint.clone(), tls::client(&access.ca_pem, None)?);
    let client = server_trust::with_token(client, token)?
        .header("k3s-node-name", &settings.node_name)?
        .header("k3s-node-password", &node_password)?
        .header("k3s-node-ip", &joined(&settings.node_ips, ","))?;
    let config = server_trust::get(&client, "/v1-k3s/config").await.map_err(AgentError::Config)?;
    let config = serde_json::from_slice(&config).unwrap_or_default();
    for name in ["serving-kubelet", "client-kubelet"].into_iter().chain(credentials::SHARED_BY_NODES) {
        let pem = server_trust::get(&client, &format!("/v1-k3s/{name}.crt")).await.map_err(|error| {
            let why = match error {
                GetError::Status { status: StatusCode::FORBIDDEN, .. } => NodePassword::REJECTION.to_owned(),
                GetError::Status { url, status, .. } => format!("{url}: {status}"),
                GetError::Net { .. } => error.to_string(),
            };
            AgentError::Certificate { file: layout.agent(&format!("{name}.crt")), why }
        })?;
        credentials::store_agent_pair(layout, name, &String::from_utf8_lossy(&pem))?;
    }
    let client_ca = server_trust::get(&client, "/v1-k3s/client-ca.crt").await?;
    layout::write(&layout.agent("server-ca.crt"), 0o644, &access.ca_pem)?;
    layout::write(&layout.agent("client-ca.crt"), 0o644, &client_ca)?;
    let identity = tls::identity(&layout.agent("client-kubelet.crt"), &layout.agent("client-kubelet.key"))?;
    Ok((Client::new(access.endpoint.clone(), tls::client(&access.ca_pem, Some(identity))?), config))
}
