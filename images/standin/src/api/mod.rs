//! The HTTPS API, on port 6443 by default: k3s's supervisor paths, health checks, and the Kubernetes object API.

pub(crate) mod auth;
mod discovery;
mod health;
mod kube;
mod request;
pub(crate) mod respond;
pub(crate) mod scale;
mod selector;
mod supervisor;
mod table;
mod verbs;
mod watch;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

use crate::cli::Settings;
use crate::credentials::Authorities;
use crate::etcd::client::EtcdClient;
use crate::logfmt;
use crate::objects::error::ApiError;
use crate::upstream::proxy::Proxy;
use crate::x509;

pub(crate) use respond::Body;
pub(crate) use supervisor::{NodePassword, check_node_password, forget_node_password};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may be idle between requests, as on a real API server.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
const MAX_CONNECTIONS: usize = 256;

/// The state that all request handlers share.
pub(crate) struct App {
    pub(crate) settings: Arc<Settings>,
    pub(crate) authorities: Authorities,
    pub(crate) password: String,
    pub(crate) etcd: Arc<EtcdClient>,
    /// Whether the datastore is up. Until then, only the requests that do not need it are answered.
    pub(crate) up: AtomicBool,
    /// The way to a real kube-apiserver, which then replaces the stand-in's own object API.
    pub(crate) proxy: Option<Proxy>,
}

/// Listens on `bind`, or on all addresses (IPv6 sockets also accept IPv4).
pub(crate) async fn listen(bind: Option<IpAddr>, port: u16) -> std::io::Result<TcpListener> {
    match bind {
        Some(ip) => TcpListener::bind(SocketAddr::new(ip, port)).await,
        None => match TcpListener::bind(SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))).await {
            Ok(listener) => Ok(listener),
            // A kernel without IPv6.
            Err(e) if e.kind() != std::io::ErrorKind::AddrInUse => {
                TcpListener::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))).await
            }
            Err(e) => Err(e),
        },
    }
}

/// What a port serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Paths {
    /// The paths by which nodes join, and the API.
    All,
    /// The API alone.
    ApiOnly,
}

/// Serves the API forever.
pub(crate) async fn serve(listener: TcpListener, tls: Arc<ServerConfig>, app: Arc<App>, paths: Paths) {
    accept_loop(listener, tls, move |request, subject, peer| {
        let app = Arc::clone(&app);
        async move { route(&app, request, subject, peer, paths).await }
    })
    .await;
}

/// Serves the kubelet's port 10250. It answers every request with 401, as a real kubelet answers
/// clients without a certificate.
pub(crate) async fn serve_kubelet(listener: TcpListener, tls: Arc<ServerConfig>) {
    accept_loop(listener, tls, |_, _, _| async { respond::text(401, "Unauthorized") }).await;
}

async fn accept_loop<H, F>(listener: TcpListener, tls: Arc<ServerConfig>, handler: H)
where
    H: Fn(Request<Incoming>, Option<x509::Subject>, SocketAddr) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let acceptor = TlsAcceptor::from(tls);
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
        let (tcp, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                logfmt::error(format!("accept: {error}"));
                // Out of descriptors: accepting again at once would spin.
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let _ = tcp.set_nodelay(true);
        let (acceptor, handler) = (acceptor.clone(), handler.clone());
        tokio::spawn(async move {
            let _slot = slot;
            // Like k3s, this does not log failed handshakes.
            let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(tcp)).await else { return };
            let chain = stream.get_ref().1.peer_certificates();
            let subject = chain.and_then(|c| c.first()).and_then(|c| x509::subject(c));
            let service = service_fn(move |request| {
                let answer = handler(request, subject.clone(), peer);
                async move { Ok::<_, std::convert::Infallible>(answer.await) }
            });
            // A connection error only affects its client.
            let _ = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(IDLE_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service)
                .with_upgrades()
                .await;
        });
    }
}

async fn route(
    app: &Arc<App>,
    request: Request<Incoming>,
    subject: Option<x509::Subject>,
    peer: SocketAddr,
    paths: Paths,
) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let path = parts.uri.path().to_owned();
    let query = selector::Query::parse(parts.uri.query().unwrap_or_default());
    let get = parts.method == Method::GET || parts.method == Method::HEAD;
    match path.as_str() {
        _ if paths == Paths::ApiOnly => {}
        "/ping" if get => return respond::text(200, "pong"),
        "/cacerts" if get => return respond::text(200, &app.authorities.server.pem),
        _ => {}
    }
    if paths == Paths::All && (path.starts_with("/v1-k3s/") || path.starts_with("/db/")) {
        let identity = auth::identify(app, &parts.headers, subject).await;
        return supervisor::route(app, &identity, peer, &path, &parts.headers).await;
    }
    if !app.settings.control_plane {
        return respond::refusal(&ApiError::new(503, "ServiceUnavailable", "apiserver disabled"));
    }
    if !app.up.load(Ordering::Acquire) {
        return respond::refusal(&ApiError::new(503, "ServiceUnavailable", "apiserver not ready"));
    }
    if let Some(proxy) = &app.proxy {
        return proxy.forward(Request::from_parts(parts, body), subject).await;
    }
    let identity = auth::identify(app, &parts.headers, subject).await;
    if !identity.authenticated() {
        return respond::unauthorized();
    }
    if let Some(kind) = health::Kind::of(&path) {
        return health::route(app, kind, &path, &query).await;
    }
    kube::route(app, &parts, &path, &query, body).await
}
