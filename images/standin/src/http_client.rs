//! hyper-util's pooling HTTP/1.1 client, with errors that read like those of Go's `net/http`, because that is what k3s
//! prints and what log readers look for.

use std::error::Error as _;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HOST, HeaderMap, HeaderValue};
use hyper::http::Extensions;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::client::legacy::{self, connect};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::host;

const MAX_BODY_BYTES: usize = 16 << 20;
/// Maximum number of idle connections. A server's leases, controllers and kubelet alone use five at once, and clients
/// of its API use more.
const MAX_IDLE: usize = 16;
/// How long one of several peers may take to accept a connection before the next one is tried.
const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a request failed, with Go's error messages.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum NetError {
    #[error("dial tcp {addr}: {cause}")]
    Dial { addr: SocketAddr, cause: String },
    #[error("dial tcp: lookup {0}: no such host")]
    Lookup(String),
    #[error("context deadline exceeded (Client.Timeout exceeded while awaiting headers)")]
    Timeout,
    #[error("{0}")]
    Tls(String),
    #[error("EOF")]
    Eof,
    #[error("read tcp {addr}: {cause}")]
    Io { addr: SocketAddr, cause: String },
    #[error("http: response body too large")]
    TooLarge,
    #[error("net/http: invalid request: {0}")]
    Invalid(String),
    #[error("invalid URL \"{0}\"")]
    Url(String),
}

/// Go's wording of the system's connection errors.
fn go_errno(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::HostUnreachable => "no route to host".to_owned(),
        io::ErrorKind::NetworkUnreachable => "network is unreachable".to_owned(),
        io::ErrorKind::ConnectionReset => "connection reset by peer".to_owned(),
        io::ErrorKind::BrokenPipe => "broken pipe".to_owned(),
        io::ErrorKind::TimedOut => "connection timed out".to_owned(),
        _ => error.to_string().to_lowercase(),
    }
}

/// The host and port that requests go to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Endpoint {
    /// Parses an `https://` URL. A path is ignored, as by k3s.
    pub(crate) fn parse(url: &str, default_port: u16) -> Result<Self, NetError> {
        Self::of_url(url, "https://", default_port)
    }

    /// Parses a URL that begins with `scheme`.
    pub(crate) fn of_url(url: &str, scheme: &str, default_port: u16) -> Result<Self, NetError> {
        let error = || NetError::Url(url.to_owned());
        let rest = url.strip_prefix(scheme).ok_or_else(error)?;
        let authority = rest.split('/').next().unwrap_or_default();
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => (host, port.parse().map_err(|_| error())?),
            _ => (authority, default_port),
        };
        let host = host.trim_matches(['[', ']']);
        if host.is_empty() {
            return Err(error());
        }
        Ok(Self { host: host.to_owned(), port })
    }

    pub(crate) fn of(ip: IpAddr, port: u16) -> Self {
        Self { host: ip.to_string(), port }
    }

    fn address(&self) -> Result<SocketAddr, NetError> {
        host::resolve(&self.host)
            .map(|ip| SocketAddr::new(ip, self.port))
            .ok_or_else(|| NetError::Lookup(self.host.clone()))
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

type Pool = Arc<legacy::Client<Connector, Full<Bytes>>>;

/// A client of one endpoint.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) endpoint: Endpoint,
    connector: Connector,
    pool: Mutex<Pool>,
    headers: HeaderMap,
}

/// A complete response.
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
}

impl Client {
    /// Without `tls`, it speaks plain HTTP.
    pub(crate) fn new(endpoint: Endpoint, tls: impl Into<Option<Arc<ClientConfig>>>) -> Self {
        let connector = Connector { endpoint: endpoint.clone(), peers: Arc::default(), tls: tls.into() };
        let pool = Mutex::new(connector.pool(MAX_IDLE));
        Self { endpoint, connector, pool, headers: HeaderMap::new() }.content_type("application/json")
    }

    /// Sets the endpoints that new connections may use. The one that last accepted a connection is tried first.
    pub(crate) fn follow(&self, peers: &[Endpoint]) {
        let mut known = lock(&self.connector.peers);
        known.retain(|peer| peers.contains(peer));
        let new: Vec<Endpoint> = peers.iter().filter(|peer| !known.contains(peer)).cloned().collect();
        known.extend(new);
    }

    /// Sets the type of its requests' bodies, which is JSON otherwise.
    pub(crate) fn content_type(mut self, content_type: &'static str) -> Self {
        self.headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        self
    }

    /// Adds HTTP basic authentication to every request.
    pub(crate) fn basic_auth(self, user: &str, password: &str) -> Result<Self, NetError> {
        use base64::Engine as _;
        let text = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
        self.header("authorization", &format!("Basic {text}"))
    }

    /// Adds a header to every request. `Debug` hides its value, which may be a secret.
    pub(crate) fn header(mut self, name: &'static str, value: &str) -> Result<Self, NetError> {
        let mut value = HeaderValue::try_from(value).map_err(|e| NetError::Invalid(e.to_string()))?;
        value.set_sensitive(true);
        self.headers.append(name, value);
        Ok(self)
    }

    /// Sends one request and reads the complete response within `timeout`.
    pub(crate) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Answer, NetError> {
        tokio::time::timeout(timeout, self.exchange(method, path, body)).await.unwrap_or_else(|_| {
            // A peer's machine may be off, in which case all idle connections to it are dead.
            if !lock(&self.connector.peers).is_empty() {
                *lock(&self.pool) = self.connector.pool(MAX_IDLE);
            }
            Err(NetError::Timeout)
        })
    }

    pub(crate) async fn get(&self, path: &str, timeout: Duration) -> Result<Answer, NetError> {
        self.request(Method::GET, path, Vec::new(), timeout).await
    }

    async fn exchange(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Answer, NetError> {
        let (head, body) = self.forward(self.build(method, path, body)?).await?.into_parts();
        let body = Limited::new(body, MAX_BODY_BYTES).collect().await;
        let body = body.map_err(|e| e.downcast_ref().map_or(NetError::TooLarge, |e| self.hyper_error(e)))?;
        // A task returns the connection to the pool. Let it run, or the next request starts another TLS handshake.
        tokio::task::yield_now().await;
        Ok(Answer { status: head.status, body: body.to_bytes() })
    }

    /// Sends a request on a dedicated connection, for a streamed response. Dropping that closes the connection.
    pub(crate) async fn open(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Response<Incoming>, NetError> {
        self.send(self.connector.pool(0), self.build(method, path, body)?).await
    }

    /// Sends a request as it is, for a streamed response. The connection is reused once that has ended.
    pub(crate) async fn forward(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, NetError> {
        let pool = lock(&self.pool).clone();
        self.send(pool, request).await
    }

    async fn send(&self, pool: Pool, mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>, NetError> {
        // The pool needs an absolute URL as its key. Only the path is sent, and the connector chooses the address.
        let path = request.uri().path_and_query().ok_or_else(|| NetError::Url(request.uri().to_string()))?;
        let url = Uri::builder().scheme("http").authority("pool").path_and_query(path.clone()).build();
        *request.uri_mut() = url.map_err(|e| NetError::Invalid(e.to_string()))?;
        for _ in 0..=MAX_IDLE {
            let error = match pool.request(request.clone()).await {
                Ok(response) => {
                    response.extensions().get().inspect(|Used(used)| used.store(true, Ordering::Relaxed));
                    return Ok(response);
                }
                Err(error) => error,
            };
            let Some(cause) = error.source().and_then(|e| e.downcast_ref::<hyper::Error>()) else {
                return Err(error.source().and_then(|e| e.downcast_ref()).cloned().unwrap_or(NetError::Eof));
            };
            // The server may have closed an idle connection. The pool repeats only requests that were not sent, while Go
            // also repeats a GET.
            let mut extras = Extensions::new();
            error.connect_info().inspect(|connection| connection.get_extras(&mut extras));
            let reused = extras.get().is_some_and(|Used(used)| used.load(Ordering::Relaxed));
            if !(reused && request.method() == Method::GET && cause.is_incomplete_message()) {
                return Err(self.hyper_error(cause));
            }
        }
        Err(NetError::Eof)
    }

    fn build(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Request<Full<Bytes>>, NetError> {
        let request = Request::builder().method(method).uri(path).header(HOST, self.endpoint.to_string());
        let mut request = request.body(Full::from(body)).map_err(|e| NetError::Invalid(e.to_string()))?;
        request.headers_mut().extend(self.headers.clone());
        Ok(request)
    }

    fn hyper_error(&self, error: &hyper::Error) -> NetError {
        if error.is_incomplete_message() || error.is_canceled() || error.is_closed() {
            return NetError::Eof;
        }
        let io = error.source().and_then(|s| s.downcast_ref::<io::Error>());
        match (io, self.endpoint.address()) {
            (Some(io), Ok(addr)) => tls_error(addr, io),
            _ => NetError::Tls(error.to_string()),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether a connection has carried a response.
#[derive(Clone, Default)]
struct Used(Arc<AtomicBool>);

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

impl connect::Connection for Box<dyn Stream> {
    fn connected(&self) -> connect::Connected {
        connect::Connected::new().extra(Used::default())
    }
}

/// Opens connections without the C library's resolver, which may crash a statically linked program.
#[derive(Debug, Clone)]
struct Connector {
    endpoint: Endpoint,
    /// If there are several equivalent endpoints: all of them, in the order in which they are tried. Otherwise empty.
    peers: Arc<Mutex<Vec<Endpoint>>>,
    tls: Option<Arc<ClientConfig>>,
}

impl Connector {
    fn pool(&self, max_idle: usize) -> Pool {
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        Arc::new(builder.pool_max_idle_per_host(max_idle).pool_idle_timeout(None).set_host(false).build(self.clone()))
    }

    /// Connects to its endpoint, or to the first of its peers that accepts.
    async fn dial(&self) -> Result<(Endpoint, SocketAddr, TcpStream), NetError> {
        let peers = lock(&self.peers).clone();
        let mut last = None;
        for peer in peers {
            match tokio::time::timeout(PEER_CONNECT_TIMEOUT, dial(&peer)).await.unwrap_or(Err(NetError::Timeout)) {
                Ok((addr, tcp)) => {
                    lock(&self.peers).sort_by_key(|other| *other != peer);
                    return Ok((peer, addr, tcp));
                }
                Err(error) => last = Some(error),
            }
        }
        match last {
            Some(error) => Err(error),
            None => dial(&self.endpoint).await.map(|(addr, tcp)| (self.endpoint.clone(), addr, tcp)),
        }
    }

    async fn connect(self) -> Result<TokioIo<Box<dyn Stream>>, NetError> {
        let (endpoint, addr, tcp) = self.dial().await?;
        let _ = tcp.set_nodelay(true);
        let Some(tls) = self.tls else { return Ok(TokioIo::new(Box::new(tcp))) };
        let name = ServerName::try_from(endpoint.host.clone()).map_err(|_| NetError::Url(endpoint.host))?;
        let stream = TlsConnector::from(tls).connect(name, tcp).await.map_err(|e| tls_error(addr, &e))?;
        Ok(TokioIo::new(Box::new(stream)))
    }
}

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = NetError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, NetError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), NetError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        Box::pin(self.clone().connect())
    }
}

async fn dial(endpoint: &Endpoint) -> Result<(SocketAddr, TcpStream), NetError> {
    let addr = endpoint.address()?;
    let tcp = TcpStream::connect(addr).await;
    tcp.map(|tcp| (addr, tcp)).map_err(|e| NetError::Dial { addr, cause: format!("connect: {}", go_errno(&e)) })
}

fn tls_error(addr: SocketAddr, error: &io::Error) -> NetError {
    let inner = error.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::InvalidCertificate(
            rustls::CertificateError::UnknownIssuer | rustls::CertificateError::BadSignature,
        )) => NetError::Tls("x509: certificate signed by unknown authority".to_owned()),
        Some(rustls::Error::InvalidCertificate(e)) => NetError::Tls(format!("x509: {e}")),
        Some(rustls::Error::AlertReceived(alert)) => NetError::Tls(format!("remote error: tls: {alert:?}")),
        Some(e) => NetError::Tls(format!("tls: {e}")),
        None if error.kind() == io::ErrorKind::UnexpectedEof => NetError::Eof,
        None => NetError::Io { addr, cause: format!("read: {}", go_errno(error)) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_into_endpoints() {
        let parse = |u: &str| Endpoint::parse(u, 6443).map(|e| e.to_string());
        assert_eq!(parse("https://192.168.1.1:6443").unwrap(), "192.168.1.1:6443");
        assert_eq!(parse("https://server-1/").unwrap(), "server-1:6443");
        assert_eq!(parse("https://[fd00::1]:7443").unwrap(), "[fd00::1]:7443");
        assert!(parse("http://x").is_err());
        assert!(parse("https://x:y").is_err());
    }

    #[test]
    fn system_errors_read_like_go() {
        let message = |kind: io::ErrorKind| go_errno(&io::Error::from(kind));
        assert_eq!(message(io::ErrorKind::ConnectionRefused), "connection refused");
        assert_eq!(message(io::ErrorKind::HostUnreachable), "no route to host");
        assert_eq!(message(io::ErrorKind::NetworkUnreachable), "network is unreachable");
    }

    #[tokio::test]
    async fn refused_connection_has_the_go_message() {
        // A socket that does not listen: no other program gets its port.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let port = closed.local_addr().unwrap().port();
        let client = Client::new(Endpoint { host: "127.0.0.1".into(), port }, crate::tls::insecure_client().unwrap());
        let error = client.get("/cacerts", Duration::from_secs(5)).await.err().unwrap();
        assert_eq!(error.to_string(), format!("dial tcp 127.0.0.1:{port}: connect: connection refused"));
    }

    #[tokio::test]
    async fn silent_server_has_the_go_timeout_message() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = Endpoint { host: "127.0.0.1".into(), port: silent.local_addr().unwrap().port() };
        let client = Client::new(endpoint, crate::tls::insecure_client().unwrap());
        let error = client.get("/cacerts", Duration::from_millis(50)).await.err().unwrap();
        assert_eq!(error.to_string(), "context deadline exceeded (Client.Timeout exceeded while awaiting headers)");
    }

    /// Accepts one connection per script, and answers each request with the script's next reply.
    fn scripted(scripts: &'static [&[&str]]) -> (Client, tokio::task::JoinHandle<()>) {
        use std::io::{BufRead as _, Write as _};
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = Endpoint { host: "127.0.0.1".into(), port: listener.local_addr().unwrap().port() };
        let server = tokio::task::spawn_blocking(move || {
            for script in scripts {
                let (tcp, _) = listener.accept().unwrap();
                tcp.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
                let mut lines = io::BufReader::new(&tcp).lines();
                for reply in *script {
                    lines.find(|line| line.as_ref().unwrap().is_empty());
                    (&tcp).write_all(reply.as_bytes()).unwrap();
                }
            }
        });
        (Client::new(endpoint, None), server)
    }

    #[tokio::test]
    async fn only_a_get_on_a_reused_connection_is_repeated() {
        const OK: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n";
        let (client, server) = scripted(&[&[""], &[OK, OK, ""], &[OK, ""]]);
        let (get, post) = (Method::GET, Method::POST);
        for (method, expected) in [(&get, "EOF"), (&get, "200"), (&post, "200"), (&get, "200"), (&post, "EOF")] {
            let answer = client.request(method.clone(), "/", Vec::new(), Duration::from_secs(20)).await;
            assert_eq!(answer.map_or_else(|e| e.to_string(), |a| a.status.as_str().to_owned()), expected);
        }
        server.await.unwrap();
    }

    #[tokio::test]
    async fn a_forwarded_request_can_switch_protocols() {
        let (client, _server) = scripted(&[&["HTTP/1.1 101 Switching Protocols\r\nupgrade: SPDY/3.1\r\n\r\nhello"]]);
        let request = Request::post("/exec").header("upgrade", "SPDY/3.1").body(Full::default()).unwrap();
        let stream = hyper::upgrade::on(client.forward(request).await.unwrap()).await.unwrap();
        let mut received = Vec::new();
        tokio::io::copy(&mut TokioIo::new(stream), &mut received).await.unwrap();
        assert_eq!(received, b"hello");
    }

    #[tokio::test]
    async fn dropping_a_streamed_response_closes_its_connection() {
        let (client, server) = scripted(&[&["HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n", ""]]);
        drop(client.open(Method::GET, "/", Vec::new()).await.unwrap());
        server.await.unwrap();
    }
}
