//! HTTP/1.1 over an open stream. Headers and bodies are limited in size, and redirects are not followed.

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;

/// Maximum size of a response from etcd or to a probe.
const ANSWER_MAX_BYTES: usize = 256 * 1024;
/// Maximum size of a response head. This also limits how much of a body is read ahead.
const HEAD_MAX_BYTES: usize = 64 * 1024;
/// Maximum number of response headers.
const HEADERS_MAX: usize = 64;

/// A connection, driven by a task that is aborted on drop.
pub(super) struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    driver: JoinSet<Result<(), hyper::Error>>,
}

impl Connection {
    pub(super) async fn open<S>(stream: S) -> Result<Self, hyper::Error>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (sender, connection) = http1::Builder::new()
            .max_buf_size(HEAD_MAX_BYTES)
            .max_headers(HEADERS_MAX)
            .handshake(TokioIo::new(stream))
            .await?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        Ok(Self { sender, driver })
    }

    /// Sends one request. The response body has not been read yet.
    pub(super) async fn send(
        &mut self,
        host: &str,
        spec: &RequestSpec<'_>,
        connection: &'static str,
    ) -> Result<Response<Incoming>, SendError> {
        let mut request = Request::builder().method(&spec.method).uri(spec.path);
        request = request.header("host", host).header("connection", connection);
        if let Some((kind, _)) = &spec.body {
            request = request.header("content-type", *kind);
        }
        let body = spec.body.as_ref().map_or_else(Bytes::new, |(_, body)| body.clone());
        let request = request.body(Full::new(body))?;
        let answered = match self.sender.ready().await {
            Ok(()) => self.sender.send_request(request).await,
            Err(error) => Err(error),
        };
        match answered {
            Ok(response) => Ok(response),
            // The connection has closed, and its task has the reason.
            Err(error) if error.is_closed() || error.is_canceled() => match self.driver.join_next().await {
                Some(Ok(Err(ended))) => Err(ended.into()),
                _ => Err(error.into()),
            },
            Err(error) => Err(error.into()),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct RequestSpec<'a> {
    pub(super) method: Method,
    /// The path with its query.
    pub(super) path: &'a str,
    /// The content type and the body.
    pub(super) body: Option<(&'static str, Bytes)>,
}

impl<'a> RequestSpec<'a> {
    pub(super) fn get(path: &'a str) -> Self {
        Self { method: Method::GET, path, body: None }
    }
}

/// A request that got no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error(transparent)]
    Address(#[from] hyper::http::Error),
    #[error(transparent)]
    Connection(#[from] hyper::Error),
}

/// Sends one `GET` over a dedicated stream.
pub(super) async fn get<S>(stream: S, host: &str, path: &str) -> Result<(StatusCode, Vec<u8>), String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    send_one(stream, host, &RequestSpec::get(path)).await
}

/// Sends one request over a dedicated stream.
pub(super) async fn send_one<S>(stream: S, host: &str, spec: &RequestSpec<'_>) -> Result<(StatusCode, Vec<u8>), String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    send_one_up_to(stream, host, spec, ANSWER_MAX_BYTES).await
}

/// Like [`send_one`], with another limit for the response.
pub(super) async fn send_one_up_to<S>(
    stream: S,
    host: &str,
    spec: &RequestSpec<'_>,
    limit_bytes: usize,
) -> Result<(StatusCode, Vec<u8>), String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut connection = Connection::open(stream).await.map_err(|e| chain(&e))?;
    let response = connection.send(host, spec, "close").await.map_err(|e| chain(&e))?;
    let status = response.status();
    Ok((status, read_body(response.into_body(), limit_bytes).await?))
}

/// Reads a complete body of at most `limit_bytes`.
pub(super) async fn read_body(mut body: Incoming, limit_bytes: usize) -> Result<Vec<u8>, String> {
    let mut read = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|e| chain(&e))?;
        let Some(data) = frame.data_ref() else { continue };
        if data.len() > limit_bytes - read.len() {
            return Err(format!("the response is longer than {limit_bytes} bytes"));
        }
        read.extend_from_slice(data);
    }
    Ok(read)
}

/// Formats an error with its causes, omitting causes that the text already contains.
pub(super) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    for _ in 0..8 {
        let Some(next) = cause else { break };
        let more = next.to_string();
        if !text.contains(&more) {
            text.push_str(": ");
            text.push_str(&more);
        }
        cause = next.source();
    }
    text
}
