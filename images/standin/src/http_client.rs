//! A client for HTTPS and HTTP (HTTP/1.1, connections kept and reused) whose errors read like Go's
//! `net/http`, because that is what k3s prints and what log readers look for.

use std::collections::VecDeque;
use std::error::Error as _;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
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
#[derive(Debug, thiserror::Error)]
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

type Sender = SendRequest<Full<Bytes>>;

/// A client of one endpoint.
pub(crate) struct Client {
    pub(crate) endpoint: Endpoint,
    /// If there are several equivalent endpoints: all of them, in the order in which they are tried. Otherwise empty.
    peers: Mutex<Vec<Endpoint>>,
    /// None for plain HTTP.
    tls: Option<Arc<ClientConfig>>,
    headers: Vec<(HeaderName, HeaderValue)>,
    content_type: &'static str,
    idle: Arc<Mutex<VecDeque<Sender>>>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Client({})", self.endpoint)
    }
}

/// A complete response.
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
}

impl Client {
    pub(crate) fn new(endpoint: Endpoint, tls: Arc<ClientConfig>) -> Self {
        Self { tls: Some(tls), ..Self::plain(endpoint) }
    }

    /// A client that speaks HTTP without TLS.
    pub(crate) fn plain(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            peers: Mutex::default(),
            tls: None,
            headers: Vec::new(),
            content_type: "application/json",
            idle: Arc::default(),
        }
    }

    /// Sets the endpoints that new connections may use. The one that last accepted a connection is tried first.
    pub(crate) fn follow(&self, peers: &[Endpoint]) {
        let mut known = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|peer| peers.contains(peer));
        let new: Vec<Endpoint> = peers.iter().filter(|peer| !known.contains(peer)).cloned().collect();
        known.extend(new);
    }

    /// Sets the type of its requests' bodies, which is JSON otherwise.
    pub(crate) fn content_type(mut self, content_type: &'static str) -> Self {
        self.content_type = content_type;
        self
    }

    /// Adds HTTP basic authentication to every request.
    pub(crate) fn basic_auth(mut self, user: &str, password: &str) -> Result<Self, NetError> {
        use base64::Engine as _;
        let text = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
        let mut value = HeaderValue::try_from(format!("Basic {text}")).map_err(|e| NetError::Invalid(e.to_string()))?;
        value.set_sensitive(true);
        self.headers.push((AUTHORIZATION, value));
        Ok(self)
    }

    /// Adds a header to every request.
    pub(crate) fn header(mut self, name: &'static str, value: &str) -> Result<Self, NetError> {
        let value = HeaderValue::try_from(value).map_err(|e| NetError::Invalid(e.to_string()))?;
        self.headers.push((HeaderName::from_static(name), value));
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
        let answer = tokio::time::timeout(timeout, self.exchange(method, path, Bytes::from(body))).await;
        answer.unwrap_or_else(|_| {
            // A peer's machine may be off, in which case all idle connections to it are dead.
            if !self.peers.lock().unwrap_or_else(PoisonError::into_inner).is_empty() {
                self.idle.lock().unwrap_or_else(PoisonError::into_inner).clear();
            }
            Err(NetError::Timeout)
        })
    }

    pub(crate) async fn get(&self, path: &str, timeout: Duration) -> Result<Answer, NetError> {
        self.request(Method::GET, path, Vec::new(), timeout).await
    }

    async fn exchange(&self, method: Method, path: &str, body: Bytes) -> Result<Answer, NetError> {
        let (response, sender) = self.send(self.build(&method, path, &body)?).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_BODY_BYTES)
            .collect()
            .await
            .map_err(|e| match e.downcast::<hyper::Error>() {
                Ok(e) => self.hyper_error(&e),
                Err(_) => NetError::TooLarge,
            })?
            .to_bytes();
        keep(&self.idle, sender);
        Ok(Answer { status, body })
    }

    /// Sends a request on a dedicated connection, for a streamed response. The connection closes when the returned
    /// sender is dropped.
    pub(crate) async fn open(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<(Response<Incoming>, Sender), NetError> {
        let mut sender = self.connect().await?;
        let request = self.build(&method, path, &Bytes::from(body))?;
        let response = sender.send_request(request).await.map_err(|e| self.hyper_error(&e))?;
        Ok((response, sender))
    }

    /// Sends another client's request as it is, for a streamed response. The connection is reused once that has ended.
    pub(crate) async fn forward(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, NetError> {
        let (response, mut sender) = self.send(request).await?;
        let idle = Arc::clone(&self.idle);
        tokio::spawn(async move {
            if sender.ready().await.is_ok() {
                keep(&idle, sender);
            }
        });
        Ok(response)
    }

    async fn send(&self, request: Request<Full<Bytes>>) -> Result<(Response<Incoming>, Sender), NetError> {
        // The server may have closed a kept connection. The request is then repeated on another
        // one, but only if it was not sent or if it is a GET.
        for _ in 0..=MAX_IDLE {
            let kept = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
            let Some(mut sender) = kept else { break };
            if sender.is_closed() || sender.ready().await.is_err() {
                continue;
            }
            match sender.send_request(request.clone()).await {
                Ok(response) => return Ok((response, sender)),
                Err(e) if e.is_canceled() || (request.method() == Method::GET && e.is_incomplete_message()) => {}
                Err(e) => return Err(self.hyper_error(&e)),
            }
        }
        let mut sender = self.connect().await?;
        let response = sender.send_request(request).await.map_err(|e| self.hyper_error(&e))?;
        Ok((response, sender))
    }

    fn build(&self, method: &Method, path: &str, body: &Bytes) -> Result<Request<Full<Bytes>>, NetError> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, self.endpoint.to_string())
            .header(CONTENT_TYPE, self.content_type);
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        request.body(Full::new(body.clone())).map_err(|e| NetError::Invalid(e.to_string()))
    }

    /// Connects to its endpoint, or to the first of its peers that accepts.
    async fn dial(&self) -> Result<(Endpoint, SocketAddr, TcpStream), NetError> {
        let peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut last = None;
        for peer in peers {
            match tokio::time::timeout(PEER_CONNECT_TIMEOUT, dial(&peer)).await.unwrap_or(Err(NetError::Timeout)) {
                Ok((addr, tcp)) => {
                    let mut known = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
                    known.sort_by_key(|other| *other != peer);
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

    async fn connect(&self) -> Result<Sender, NetError> {
        let (endpoint, addr, tcp) = self.dial().await?;
        let _ = tcp.set_nodelay(true);
        let Some(tls) = &self.tls else { return self.start_http(tcp).await };
        let name = ServerName::try_from(endpoint.host.clone()).map_err(|_| NetError::Url(endpoint.host))?;
        let stream = TlsConnector::from(Arc::clone(tls)).connect(name, tcp).await.map_err(|e| tls_error(addr, &e))?;
        self.start_http(stream).await
    }

    /// Starts HTTP on a connection.
    async fn start_http(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Sender, NetError> {
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(|e| self.hyper_error(&e))?;
        tokio::spawn(async move {
            // The request that waits for an answer gets the error.
            let _ = connection.with_upgrades().await;
        });
        Ok(sender)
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

/// Keeps a connection for a later request.
fn keep(idle: &Mutex<VecDeque<Sender>>, sender: Sender) {
    let mut idle = idle.lock().unwrap_or_else(PoisonError::into_inner);
    if !sender.is_closed() && idle.len() < MAX_IDLE {
        idle.push_back(sender);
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
}
