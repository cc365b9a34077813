//! HTTP over TLS to one API server, as the administrator.

use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::Mutex;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::CONNECTION;
use hyper::{Response, Version};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::cluster::http::{Connection, RequestSpec, chain, read_body};

/// Maximum line length in a line-delimited response. An object may take 1.5 MiB in etcd, and more as JSON.
const LINE_MAX_BYTES: usize = 4 * 1024 * 1024;

/// How many idle connections are kept. The cluster check sends about this many requests at once.
const IDLE_MAX: usize = 8;

/// Where an API server listens in its guest. Its certificate is valid for this address.
pub(super) const ADDRESS: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, k3s::ports::API_PORT);

/// Any bidirectional byte stream.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// A future that yields a new stream to the API server, or an error message.
pub(crate) type Dialled = Pin<Box<dyn Future<Output = Result<Box<dyn Stream>, String>> + Send>>;

/// Opens a new stream to the API server.
pub(crate) type Dial = Box<dyn Fn() -> Dialled + Send + Sync>;

/// A client for one API server.
pub(super) struct Transport {
    connector: TlsConnector,
    dial: Dial,
    /// The idle connections. Reusing one saves a handshake, which costs an emulated guest more than the request itself.
    idle: Mutex<Vec<Connection>>,
}

/// A response with its complete body.
pub(super) struct RawResponse {
    pub(super) code: u16,
    pub(super) body: Vec<u8>,
}

impl Transport {
    pub(super) fn new(connector: TlsConnector, dial: Dial) -> Self {
        Self { connector, dial, idle: Mutex::default() }
    }

    /// Sends an idempotent request, and reads a response of at most `limit_bytes`.
    pub(super) async fn request(&self, spec: &RequestSpec<'_>, limit_bytes: usize) -> Result<RawResponse, String> {
        let (response, connection) = self.send(spec).await?;
        let code = response.status().as_u16();
        let closes = response.version() != Version::HTTP_11 || response.headers().contains_key(CONNECTION);
        let body = read_body(response.into_body(), limit_bytes).await?;
        let mut idle = self.idle();
        if !closes && idle.len() < IDLE_MAX {
            idle.push(connection);
        }
        Ok(RawResponse { code, body })
    }

    /// Sends a `GET` with a line-delimited response. If the status is not 200, reads the complete response, up to
    /// `limit_bytes`.
    pub(super) async fn lines(&self, path: &str, limit_bytes: usize) -> Result<Result<Lines, RawResponse>, String> {
        let (response, connection) = self.send(&RequestSpec::get(path)).await?;
        let code = response.status().as_u16();
        let body = response.into_body();
        if code != 200 {
            return Ok(Err(RawResponse { code, body: read_body(body, limit_bytes).await? }));
        }
        Ok(Ok(Lines { body, buffer: Vec::new(), consumed: 0, _connection: connection }))
    }

    pub(super) fn is_connected(&self) -> bool {
        !self.idle().is_empty()
    }

    async fn send(&self, spec: &RequestSpec<'_>) -> Result<(Response<Incoming>, Connection), String> {
        let host = format!("{}:{}", ADDRESS.0, ADDRESS.1);
        let idle = self.idle().pop();
        // The idle connection may have been closed, so a failure on it is inconclusive: retry once on a new connection.
        if let Some(mut connection) = idle {
            if let Ok(response) = connection.send(&host, spec, "keep-alive").await {
                return Ok((response, connection));
            }
            // The others have been idle for longer.
            self.idle().clear();
        }
        let mut connection = self.connect().await?;
        let response = connection.send(&host, spec, "keep-alive").await.map_err(|e| chain(&e))?;
        Ok((response, connection))
    }

    async fn connect(&self) -> Result<Connection, String> {
        Connection::open(self.open_stream().await?).await.map_err(|e| chain(&e))
    }

    /// Opens a new TLS connection.
    pub(super) async fn open_stream(&self) -> Result<impl Stream + use<>, String> {
        let name = ServerName::IpAddress(ADDRESS.0.into());
        self.connector.connect(name, (self.dial)().await?).await.map_err(|e| format!("tls: {e}"))
    }

    fn idle(&self) -> std::sync::MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// A line-delimited response.
pub(super) struct Lines {
    body: Incoming,
    /// Holds at most one line, plus the data that arrived with its end.
    buffer: Vec<u8>,
    /// How much of the buffer has been consumed.
    consumed: usize,
    _connection: Connection,
}

impl Lines {
    /// Returns the next line without its newline, or `None` at the end. An unterminated last line is dropped.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        let mut searched = self.consumed;
        loop {
            if let Some(length) = self.buffer[searched..].iter().position(|&b| b == b'\n') {
                let line = self.buffer[self.consumed..searched + length].to_vec();
                self.consumed = searched + length + 1;
                return Ok(Some(line));
            }
            self.buffer.drain(..self.consumed);
            self.consumed = 0;
            searched = self.buffer.len();
            if searched > LINE_MAX_BYTES {
                return Err(format!("a line of the response is longer than {LINE_MAX_BYTES} bytes"));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.buffer.extend_from_slice(frame.data_ref().map_or(&[], |data| data)),
                // A server that shuts down ends its watches like this.
                Some(Err(error)) if ended_early(&error) => return Ok(None),
                Some(Err(error)) => return Err(chain(&error)),
                None => return Ok(None),
            }
        }
    }
}

/// Whether the peer closed the connection before the end of its response.
fn ended_early(error: &hyper::Error) -> bool {
    let mut cause: Option<&dyn std::error::Error> = std::error::Error::source(error);
    for _ in 0..8 {
        let Some(next) = cause else { break };
        if next.downcast_ref::<std::io::Error>().is_some_and(|e| e.kind() == std::io::ErrorKind::UnexpectedEof) {
            return true;
        }
        cause = next.source();
    }
    error.is_incomplete_message()
}
