//! `k3s server`: from the command line to a running member of the cluster, in k3s's order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use crate::address_families::{self, url_host};
use crate::api::{self, App, NodePassword, Paths};
use crate::bootstrap::{self, BootstrapError};
use crate::cli::Settings;
use crate::credentials::{self, Authorities};
use crate::etcd::client::EtcdClient;
use crate::etcd::join::{self, JoinError};
use crate::etcd::process::{EtcdProcess, EtcdSpec, Purpose, peer_url};
use crate::etcd::remote;
use crate::exit::{Exit, Stop};
use crate::http_client::Endpoint;
use crate::kubelet::{Kubelet, NodeApi};
use crate::layout::{self, Layout};
use crate::leader_election::Elections;
use crate::node_controller::NodeController;
use crate::objects::controllers::{self, ObjectController};
use crate::objects::error::ApiError;
use crate::server_error::ServerError;
use crate::server_trust::{self, Access, AccessError};
use crate::tls::{self, TlsError};
use crate::token::{self, Token};
use crate::upstream::proxy::Proxy;
use crate::version::version_line;
use crate::{cluster_reset, host, logfmt, sd_notify, upstream};

const WAIT_REPORT: Duration = Duration::from_secs(30);
const SAVE_RETRY: Duration = Duration::from_secs(2);
const SAVE_ATTEMPTS: u32 = 30;
const PASSWORD_RETRY: Duration = Duration::from_secs(5);

/// Everything that is prepared before etcd starts.
struct Prepared {
    app: Arc<App>,
    /// `None` if the server has no embedded etcd.
    etcd_name: Option<String>,
    /// `initial-cluster` and whether that cluster already exists; `None` if a datastore exists.
    initial: Option<(String, bool)>,
    /// The server that was joined, for a learner's promotion.
    joined: Option<Access>,
}

/// Runs a server until it is stopped or fails.
pub(crate) async fn run(settings: Arc<Settings>, stop: &mut Stop) -> Exit {
    if let Some(reset) = &settings.reset {
        return cluster_reset::run(&settings, reset, stop).await;
    }
    logfmt::info(format!("Starting k3s {}", version_line()));
    for flag in &settings.without_effect {
        logfmt::warn(format!("flag --{flag} has no effect in the stand-in"));
    }
    let prepared = tokio::select! {
        prepared = prepare(&settings) => prepared,
        () = stop.wait() => return Exit::Clean,
    };
    let started = prepared.and_then(|p| {
        let Some(name) = &p.etcd_name else { return Ok((None, p)) };
        let spec = EtcdSpec {
            layout: &settings.layout,
            name,
            node_ip: settings.node_ip,
            loopback: settings.loopback,
            initial: p.initial.clone(),
            purpose: Purpose::Serve,
            timing: &settings.timing,
            fsync: !settings.keep_host,
        };
        Ok((Some(EtcdProcess::start(&spec)?), p))
    });
    let (mut etcd, prepared) = match started {
        Ok(started) => started,
        Err(error) => return error.exit(&settings),
    };
    let exit = tokio::select! {
        exit = serve(&settings, prepared, &mut etcd) => exit,
        () = stop.wait() => Exit::Clean,
    };
    match etcd {
        None => {}
        Some(etcd) if matches!(exit, Exit::Clean) => etcd.stop().await,
        // When real k3s fails, its embedded etcd dies without a shutdown.
        Some(etcd) => etcd.kill().await,
    }
    exit
}

/// The token's password: the one that was given, else that of the last start, else a new one.
pub(crate) fn password(settings: &Settings) -> Result<String, ServerError> {
    if let Some(text) = &settings.token {
        return Ok(Token::parse(text, "server")?.password);
    }
    match credentials::stored_password(&settings.layout)? {
        Some(password) => Ok(password),
        None => Ok(token::random_hex(16)?),
    }
}

async fn prepare(settings: &Arc<Settings>) -> Result<Prepared, ServerError> {
    if let Some(endpoint) = &settings.datastore {
        return prepare_external(settings, endpoint).await;
    }
    if let Some(text) = &settings.token {
        let token = Token::parse(text, "server").map_err(|error| match settings.server_url {
            Some(_) => ServerError::Access(AccessError::Token(error)),
            None => ServerError::Token(error),
        })?;
        token.require_server_token()?;
    }
    if !settings.etcd {
        return prepare_without_etcd(settings).await;
    }
    let layout = &settings.layout;
    let initialised = layout.datastore_exists();
    layout.make_server_dirs()?;
    let (mut ca_replaced, mut joined) = (false, None);
    match (&settings.server_url, initialised) {
        (_, true) if settings.cluster_init && layout.sqlite().exists() => {
            logfmt::info("Migrating content from sqlite to etcd");
            layout::remove(&layout.sqlite())?;
        }
        (_, true) => logfmt::info("Managed etcd cluster bootstrap already complete and initialized"),
        (Some(url), false) => {
            let text = settings.token.as_ref().ok_or(ServerError::TokenRequired)?;
            let access = server_trust::open(url, &Token::parse(text, "server")?).await?;
            logfmt::info("Managed etcd cluster not yet initialized");
            ca_replaced = fetch_bootstrap(&access, layout).await?;
            joined = Some(access);
        }
        (None, false) if settings.cluster_init => logfmt::info("Managed etcd cluster initializing"),
        (None, false) => layout::write(&layout.sqlite(), 0o600, b"")?,
    }
    let password = password(settings)?;
    let authorities = credentials::ensure(settings, ca_replaced)?;
    credentials::write_secrets(layout, &password, initialised)?;
    credentials::serving(settings, &authorities)?;
    let etcd_name = etcd_name(settings)?;
    let initial = match &joined {
        _ if initialised => None,
        None => Some((format!("{etcd_name}={}", peer_url(settings.node_ip)), false)),
        Some(access) => {
            let tls = etcd_tls(&settings.layout)?;
            let url = peer_url(settings.node_ip);
            Some((join::join(&access.client, &tls, &settings.node_name, &etcd_name, &url).await?, true))
        }
    };
    let etcd = EtcdClient::new(Endpoint::of(settings.loopback, 2379), etcd_tls(layout)?);
    Ok(Prepared { app: app(settings, authorities, password, etcd)?, etcd_name: Some(etcd_name), initial, joined })
}

/// Writes the bootstrap data of the server that this one joins to disk. Returns whether an authority was replaced.
async fn fetch_bootstrap(access: &Access, layout: &Layout) -> Result<bool, ServerError> {
    if let Err(error) = server_trust::get(&access.client, "/v1-k3s/config").await {
        logfmt::warn(format!("Skipping cluster configuration validation: {error}"));
    }
    let data = server_trust::get(&access.client, "/v1-k3s/server-bootstrap").await?;
    logfmt::info("Reconciling bootstrap data between datastore and disk");
    Ok(bootstrap::write(layout, &data)?)
}

/// Prepares a server that uses the etcd of the servers that it joins.
async fn prepare_without_etcd(settings: &Arc<Settings>) -> Result<Prepared, ServerError> {
    let layout = &settings.layout;
    layout.make_server_dirs()?;
    let url = settings.server_url.as_ref().ok_or(ServerError::NoDatastore)?;
    let text = settings.token.as_ref().ok_or(ServerError::TokenRequired)?;
    let access = server_trust::open(url, &Token::parse(text, "server")?).await?;
    logfmt::info("Managed etcd disabled on this node");
    let ca_replaced = fetch_bootstrap(&access, layout).await?;
    let password = password(settings)?;
    let authorities = credentials::ensure(settings, ca_replaced)?;
    credentials::write_secrets(layout, &password, false)?;
    credentials::serving(settings, &authorities)?;
    let etcd = remote::open(&access.client, etcd_tls(layout)?).await;
    Ok(Prepared { app: app(settings, authorities, password, etcd)?, etcd_name: None, initial: None, joined: None })
}

/// Prepares a server whose datastore is outside of the cluster. The first server stores its authorities there, and the
/// others load them. Source: k3s `pkg/cluster/storage.go` (`storageBootstrap`).
async fn prepare_external(settings: &Arc<Settings>, endpoint: &Endpoint) -> Result<Prepared, ServerError> {
    let layout = &settings.layout;
    layout.make_server_dirs()?;
    let password = password(settings)?;
    let etcd = EtcdClient::plain(endpoint.clone());
    let ca_replaced = match bootstrap::load(&etcd, layout, &password).await {
        // Nothing is stored under this token. Data under another token is noticed when this server stores its own.
        Err(BootstrapError::DifferentToken) => false,
        loaded => loaded?,
    };
    let authorities = credentials::ensure(settings, ca_replaced)?;
    credentials::write_secrets(layout, &password, false)?;
    credentials::serving(settings, &authorities)?;
    Ok(Prepared { app: app(settings, authorities, password, etcd)?, etcd_name: None, initial: None, joined: None })
}

/// The name of this server's etcd member, `NODE-<8 hex>`, kept in `db/etcd/name`.
fn etcd_name(settings: &Settings) -> Result<String, ServerError> {
    let path = settings.layout.etcd("name");
    if let Some(name) = layout::read_if_exists(&path)?.filter(|n| !n.trim().is_empty()) {
        return Ok(name.trim().to_owned());
    }
    let name = format!("{}-{}", settings.node_name, token::random_hex(4)?);
    layout::write(&path, 0o600, name.as_bytes())?;
    Ok(name)
}

/// The TLS configuration of etcd's clients, with their certificate.
pub(crate) fn etcd_tls(layout: &Layout) -> Result<Arc<rustls::ClientConfig>, TlsError> {
    let identity = tls::identity(&layout.tls("etcd/client.crt"), &layout.tls("etcd/client.key"))?;
    tls::client(layout::read(&layout.tls("etcd/server-ca.crt"))?.as_bytes(), Some(identity))
}

fn app(
    settings: &Arc<Settings>,
    authorities: Authorities,
    password: String,
    etcd: EtcdClient,
) -> Result<Arc<App>, ServerError> {
    let proxy = settings.upstream.as_ref().map(|_| Proxy::new(settings)).transpose()?;
    let (settings, up) = (Arc::clone(settings), AtomicBool::new(false));
    Ok(Arc::new(App { settings, authorities, password, etcd: Arc::new(etcd), up, proxy }))
}

/// Completes when the server's embedded etcd exits, if it has one.
async fn etcd_exited(etcd: &mut Option<EtcdProcess>) -> String {
    match etcd {
        Some(etcd) => etcd.exited().await,
        None => std::future::pending().await,
    }
}

/// Everything after etcd's start. Its future may be dropped at any time.
async fn serve(settings: &Arc<Settings>, prepared: Prepared, etcd: &mut Option<EtcdProcess>) -> Exit {
    let Prepared { app, etcd_name, joined, .. } = prepared;
    let ended = async {
        bring_up(&app, joined, etcd).await?;
        let etcd_name = etcd_name.filter(|_| !settings.layout.sqlite().exists());
        tokio::select! {
            exit = run_kubernetes(&app, etcd_name) => exit,
            status = etcd_exited(etcd) => Ok(Exit::Fatal(format!("etcd exited: {status}"))),
        }
    };
    ended.await.unwrap_or_else(|error: ServerError| error.exit(settings))
}

/// Opens the server's ports, waits for the datastore, and writes the token and the kubeconfig.
async fn bring_up(app: &Arc<App>, joined: Option<Access>, etcd: &mut Option<EtcdProcess>) -> Result<(), ServerError> {
    let (settings, layout) = (&app.settings, &app.settings.layout);
    let (port, join_port) = (settings.https_port, settings.supervisor_port);
    let listener = api::listen(settings.bind, join_port).await;
    let listener = listener.map_err(|source| ServerError::Listen { port: join_port, source })?;
    let identity = tls::identity(&layout.tls("serving-kube-apiserver.crt"), &layout.tls("serving-kube-apiserver.key"))?;
    let server_tls = tls::server(identity, Some(app.authorities.client.pem.as_bytes()))?;
    tokio::spawn(api::serve(listener, Arc::clone(&server_tls), Arc::clone(app), Paths::All));
    let is_taken = |port| app.proxy.is_some() && port == upstream::API_PORT;
    if let Some(address) = settings.own_api.filter(|address| settings.control_plane && !is_taken(address.port())) {
        let port = address.port();
        let listener = api::listen(Some(address.ip()), port).await;
        let listener = listener.map_err(|source| ServerError::Listen { port, source })?;
        tokio::spawn(api::serve(listener, server_tls, Arc::clone(app), Paths::ApiOnly));
    }

    if let Some(etcd) = etcd {
        wait_for_etcd(etcd).await?;
    }
    if !settings.etcd {
        tokio::spawn(remote::follow_members(Arc::clone(&app.etcd)));
    }
    save_bootstrap(settings, app, joined).await?;
    logfmt::info("Connection to etcd is ready");
    if settings.etcd {
        logfmt::info("ETCD server is now running");
    }
    if settings.upstream.is_none() {
        // The API's own service has the first family only.
        let service_ip = settings.service_cidrs.first().map(|services| services.address(1).to_string());
        create_initial_objects(&app.etcd, service_ip, port).await?;
    }
    clean_up_after_reset(settings, &app.etcd).await?;

    let token = format!("{}\n", token::format(app.authorities.server.pem.as_bytes(), "server", &app.password));
    layout::write(&layout.server("token"), 0o600, token.as_bytes())?;
    layout::symlink(&layout.server("token"), &layout.server("node-token"))?;
    layout::symlink(&layout.server("token"), &layout.server("agent-token"))?;
    credentials::write_admin_kubeconfig(settings)?;
    if settings.control_plane && settings.upstream.is_none() {
        logfmt::info(format!(
            "Running kube-apiserver --advertise-address={} --anonymous-auth=false --etcd-servers=https://{}:2379 --secure-port={port}",
            settings.advertise,
            url_host(settings.loopback)
        ));
    }
    app.up.store(true, Ordering::Release);
    let url = format!("https://{}:{join_port}", url_host(settings.advertise));
    for (title, role, file) in [("Server", "server", "token"), ("Agent", "agent", "agent-token")] {
        logfmt::info(format!("{title} node token is available at {}", layout.server(file).display()));
        let variable = format!("{}_NODE_TOKEN", role.to_uppercase());
        logfmt::info(format!("To join {role} node to cluster: k3s {role} -s {url} -t ${{{variable}}}"));
    }
    logfmt::info(format!("Wrote kubeconfig {}", settings.kubeconfig.display()));
    logfmt::info("Run: k3s kubectl");
    Ok(credentials::issue_to_own_node(settings, &app.authorities)?)
}

/// Runs the controllers and this server's node until one of them fails: upstream's programs if the guest has them,
/// otherwise the stand-in's own.
async fn run_kubernetes(app: &Arc<App>, etcd_name: Option<String>) -> Result<Exit, ServerError> {
    let (settings, etcd) = (&app.settings, &app.etcd);
    let node_password = credentials::node_password(&settings.layout)?;
    let [of_k3s, of_kubernetes] = [(); 2].map(|()| Elections::new(settings, etcd));
    if let Some(upstream) = &settings.upstream {
        authenticate_node(etcd, &settings.node_name, &node_password).await;
        let api_ready = Notify::new();
        let up = || {
            announce_up();
            api_ready.notify_one();
        };
        return Ok(tokio::select! {
            error = upstream.run_server(app, etcd_name, up) => error.exit(),
            lost = async { api_ready.notified().await; of_k3s.run_k3s().await } => lost,
        });
    }
    if settings.control_plane {
        logfmt::info("Kube API server is now running");
    }
    start_kubelet_port(settings).await?;
    let identity = format!("{}_{}", settings.node_name, token::random_hex(16)?);
    let objects = ObjectController::new(Arc::clone(etcd), app.authorities.server.pem.clone());
    let (cidrs, grace) = (settings.cluster_cidrs.clone(), settings.timing.node_grace);
    let controllers = NodeController::new(Arc::clone(etcd), cidrs, grace).run(objects);

    let (registered_sender, registered) = oneshot::channel();
    let kubelet =
        Kubelet::new(Arc::clone(settings), settings.control_plane, etcd_name, NodeApi::Local(Arc::clone(etcd)));
    let node = async {
        if !settings.keep_host {
            host::prepare(settings.has_ipv6()).await;
        }
        authenticate_node(etcd, &settings.node_name, &node_password).await;
        tokio::join!(kubelet.run(registered_sender), async { registered.await.map(|()| announce_up()) })
    };
    tokio::select! {
        lost = of_kubernetes.run_kubernetes(&identity, controllers), if settings.control_plane => Ok(lost),
        lost = of_k3s.run_k3s(), if settings.control_plane => Ok(lost),
        _ = node => Ok(Exit::request_shutdown("kubelet exited")),
    }
}

fn announce_up() {
    logfmt::info("k3s is up and running");
    sd_notify::notify("READY=1");
}

pub(crate) async fn wait_for_etcd(etcd: &mut EtcdProcess) -> Result<(), ServerError> {
    let mut report = tokio::time::interval(WAIT_REPORT);
    report.tick().await;
    loop {
        tokio::select! {
            ready = etcd.ready() => return Ok(ready?),
            _ = report.tick() => logfmt::info("Failed to test etcd connection: failed to get etcd status: context deadline exceeded"),
        }
    }
}

/// Stores or checks the bootstrap data; a learner is promoted first.
async fn save_bootstrap(settings: &Settings, app: &App, mut joined: Option<Access>) -> Result<(), ServerError> {
    let mut last = None;
    for _ in 0..SAVE_ATTEMPTS {
        match bootstrap::save(&app.etcd, &settings.layout, &app.password).await {
            Ok(()) => return Ok(()),
            Err(BootstrapError::Etcd(error)) if error.is_learner() => {
                if joined.is_none() {
                    let url = settings.server_url.as_ref().ok_or(ServerError::NoDatastore)?;
                    let text = settings.token.clone().unwrap_or_else(|| app.password.clone());
                    joined = Some(server_trust::open(url, &Token::parse(&text, "server")?).await?);
                }
                if let Some(access) = &joined {
                    join::promote(&access.client, &etcd_tls(&settings.layout)?, &peer_url(settings.node_ip)).await?;
                }
            }
            // etcd may have no leader right now, or a slow disk: like k3s, this tests the datastore until it answers.
            Err(BootstrapError::Etcd(error)) => {
                logfmt::info(format!("Failed to test etcd connection: {error}"));
                last = Some(error);
                tokio::time::sleep(SAVE_RETRY).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(match last {
        Some(error) => BootstrapError::Etcd(error).into(),
        None => JoinError::NotPromoted("still a learner".to_owned()).into(),
    })
}

/// Removes this node's password from the datastore after a reset: the node itself may have another one by then.
async fn clean_up_after_reset(settings: &Settings, etcd: &EtcdClient) -> Result<(), ServerError> {
    let flag = settings.layout.reset_flag();
    if flag.exists() {
        api::forget_node_password(etcd, &settings.node_name).await.map_err(ApiError::from)?;
        layout::remove(&flag)?;
    }
    Ok(())
}

/// Stores the objects that every cluster has. Retries if the datastore does not answer.
async fn create_initial_objects(etcd: &EtcdClient, service_ip: Option<String>, port: u16) -> Result<(), ServerError> {
    for _ in 1..SAVE_ATTEMPTS {
        match controllers::create_initial_objects(etcd, service_ip.clone(), port).await {
            Ok(()) => return Ok(()),
            Err(error) => logfmt::info(format!("Failed to test etcd connection: {error}")),
        }
        tokio::time::sleep(SAVE_RETRY).await;
    }
    Ok(controllers::create_initial_objects(etcd, service_ip, port).await?)
}

/// Serves a kubelet's port 10250 with the node's certificate from `agent/`.
pub(crate) async fn start_kubelet_port(settings: &Settings) -> Result<(), ServerError> {
    let layout = &settings.layout;
    let identity = tls::identity(&layout.agent("serving-kubelet.crt"), &layout.agent("serving-kubelet.key"))?;
    let tls = tls::server(identity, None)?;
    let port = 10250;
    let is_test = settings.loopback != address_families::loopback(&settings.service_cidrs);
    let bind = settings.bind.or(is_test.then_some(settings.node_ip));
    let listener = api::listen(bind, port).await.map_err(|source| ServerError::Listen { port, source })?;
    tokio::spawn(api::serve_kubelet(listener, tls));
    Ok(())
}

/// Presents the node's password until it is accepted. A rejected node keeps waiting, as in k3s.
async fn authenticate_node(etcd: &EtcdClient, name: &str, password: &str) {
    loop {
        let why = match api::check_node_password(etcd, name, password).await {
            Ok(NodePassword::Accepted) => return,
            Ok(NodePassword::Rejected) => NodePassword::REJECTION.to_owned(),
            Err(error) => error.to_string(),
        };
        logfmt::info(format!("Waiting to retrieve agent configuration; server is not ready: {why}"));
        tokio::time::sleep(PASSWORD_RETRY).await;
    }
}
