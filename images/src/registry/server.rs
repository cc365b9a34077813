//! The registry API that nodes see: `GET` and `HEAD` of manifests and blobs, and nothing else. Only the checked name of
//! an image is taken from a request; no header or body of a node reaches a registry.

use std::convert::Infallible;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::{Bytes, Frame};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Response, StatusCode, Uri};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::manifest::Descriptor;
use super::mirror::finished;
use super::name::Digest;
use super::{ImageName, Mirror, PullFailure};

/// A connection has about three chunks in memory, however large the blob is.
const CHUNK_BYTES: u64 = 128 * 1024;
/// How often the partial file of a download is checked for more bytes. Another process may be writing it.
const GROWTH_POLL: Duration = Duration::from_millis(50);
/// How long a connection may be idle between requests.
const IDLE_MAX: Duration = Duration::from_secs(120);

/// The body of a response. An error ends the connection, so that the node does not take a part for the whole.
struct Body(mpsc::Receiver<Result<Bytes, PullFailure>>);

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = PullFailure;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, PullFailure>>> {
        self.0.poll_recv(cx).map(|chunk| chunk.map(|chunk| chunk.map(Frame::data)))
    }
}

type Chunks = mpsc::Sender<Result<Bytes, PullFailure>>;

impl Mirror {
    /// Serves one connection of a node until it is closed.
    pub async fn serve(self, connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
        let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
            let (mirror, method, uri) = (self.clone(), request.method().clone(), request.uri().clone());
            async move { Ok::<_, Infallible>(mirror.answer(&method, &uri).await) }
        });
        let mut server = hyper::server::conn::http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(IDLE_MAX).max_buf_size(CHUNK_BYTES as usize);
        // A broken connection concerns only its node, which tries again.
        let _ = server.serve_connection(TokioIo::new(connection), service).await;
    }

    async fn answer(&self, method: &Method, uri: &Uri) -> Response<Body> {
        if !matches!(*method, Method::GET | Method::HEAD) {
            return refusal(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", "this mirror is read-only");
        }
        if matches!(uri.path(), "/v2" | "/v2/") {
            return complete_response(StatusCode::OK, "application/json", "{}".into());
        }
        let (name, is_blob) = match self.requested(uri) {
            Ok(requested) => requested,
            Err(why) => return refusal(StatusCode::NOT_FOUND, "NAME_UNKNOWN", &why),
        };
        if !is_blob {
            return match self.manifest(&name).await {
                Ok(manifest) => with_digest(
                    complete_response(StatusCode::OK, manifest.media_type, manifest.bytes),
                    &manifest.digest,
                ),
                Err(failure @ PullFailure::Denied { .. }) => {
                    refusal(StatusCode::FORBIDDEN, "DENIED", &for_node(&failure))
                }
                Err(failure) if failure.is_configuration() => {
                    refusal(StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN", &for_node(&failure))
                }
                Err(failure) => refusal(StatusCode::BAD_GATEWAY, "UNAVAILABLE", &for_node(&failure)),
            };
        }
        let Some(blob) = self.blob(&name).await else {
            return refusal(StatusCode::NOT_FOUND, "BLOB_UNKNOWN", "this blob is not part of any requested image");
        };
        let (response, chunks) = response(StatusCode::OK, "application/octet-stream", blob.size);
        let response = with_digest(response, &blob.digest);
        if method == Method::GET {
            let mirror = self.clone();
            tokio::spawn(async move {
                if let Err(failure) = mirror.send_blob(&name, &blob, &chunks).await {
                    let _ = chunks.send(Err(failure)).await;
                }
            });
        }
        response
    }

    /// Parses `/v2/REPOSITORY/manifests/REFERENCE?ns=REGISTRY`, or the same with `blobs`, for which it returns `true`.
    fn requested(&self, uri: &Uri) -> Result<(ImageName, bool), String> {
        let parts: Vec<&str> = uri.path().strip_prefix("/v2/").unwrap_or_default().rsplitn(3, '/').collect();
        let [reference, kind @ ("manifests" | "blobs"), repository] = parts[..] else {
            return Err("this mirror serves only manifests and blobs".to_owned());
        };
        let named = uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("ns="));
        let registry = self.registry(named.map(|name| name.replace("%3A", ":")).as_deref());
        let registry = registry.ok_or("the scenario does not list this registry under `registries`")?;
        Ok((ImageName::new(registry, repository, reference).map_err(|error| error.to_string())?, kind == "blobs"))
    }

    /// Sends a blob while it is being downloaded: containerd gives up on a pull that makes no progress. The last byte
    /// is sent only when the digest has been checked.
    async fn send_blob(&self, name: &ImageName, blob: &Descriptor, chunks: &Chunks) -> Result<(), PullFailure> {
        let mut download = self.download(name, blob);
        let mut transfer = Transfer { chunks, sent: 0, unverified: Some(Sha256::new()) };
        let (part, path) = (self.cache().blob(&blob.digest, ".part"), self.cache().blob(&blob.digest, ""));
        let all_but_last = blob.size.saturating_sub(1);
        let ended = loop {
            if let Ok(ended) = tokio::time::timeout(GROWTH_POLL, finished(&mut download)).await {
                break ended;
            }
            // The file does not exist before the download has begun, nor after its end.
            if let Ok(file) = File::open(&part) {
                let _ = transfer.send_until(&file, all_but_last).await;
            }
            if chunks.is_closed() {
                return Ok(());
            }
        };
        ended?;
        let unreadable = || crate::Error::io("read", &path);
        let file = File::open(&path).map_err(unreadable())?;
        // A download starts again if its partial file was damaged, but the node may have received the damaged bytes.
        if transfer.sent > 0 {
            let mut last = [0];
            transfer.send_until(&file, all_but_last).await.map_err(unreadable())?;
            file.read_exact_at(&mut last, all_but_last).map_err(unreadable())?;
            let found = transfer.unverified.take().unwrap_or_default().chain_update(last).finalize();
            if crate::hex(&found) != blob.digest.hex() {
                return Err(PullFailure::Other(format!("the download of {} was restarted", blob.digest)));
            }
        }
        transfer.unverified = None;
        Ok(transfer.send_until(&file, blob.size).await.map_err(unreadable())?)
    }
}

/// A blob on its way to a node.
struct Transfer<'a> {
    chunks: &'a Chunks,
    /// The number of bytes sent so far.
    sent: u64,
    /// The hash of those bytes, unless they are known to be right.
    unverified: Option<Sha256>,
}

impl Transfer<'_> {
    /// Goes on to send a file up to byte `end`, or up to its end. Stops if the node has gone.
    async fn send_until(&mut self, file: &File, end: u64) -> std::io::Result<()> {
        while self.sent < end {
            let mut chunk = vec![0; (end - self.sent).min(CHUNK_BYTES) as usize];
            let read = file.read_at(&mut chunk, self.sent)?;
            chunk.truncate(read);
            self.unverified.iter_mut().for_each(|hash| hash.update(&chunk));
            if read == 0 || self.chunks.send(Ok(chunk.into())).await.is_err() {
                break;
            }
            self.sent += read as u64;
        }
        Ok(())
    }
}

/// A failure as a node gets it: without the host's paths, proxies and mirrors.
fn for_node(failure: &PullFailure) -> String {
    match failure {
        PullFailure::NotFound { .. } => "not found".to_owned(),
        PullFailure::Denied { .. } => "access denied".to_owned(),
        PullFailure::Architecture { .. } => failure.to_string(),
        _ => "the harness failed to get this image from its registry".to_owned(),
    }
}

fn response(status: StatusCode, media_type: &'static str, length: u64) -> (Response<Body>, Chunks) {
    let (chunks, body) = mpsc::channel(1);
    let mut response = Response::new(Body(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response.headers_mut().insert(CONTENT_LENGTH, length.into());
    (response, chunks)
}

fn complete_response(status: StatusCode, media_type: &'static str, content: Bytes) -> Response<Body> {
    let (response, chunks) = response(status, media_type, content.len() as u64);
    // A new channel has room for one chunk.
    let _ = chunks.try_send(Ok(content));
    response
}

fn with_digest(mut response: Response<Body>, digest: &Digest) -> Response<Body> {
    if let Ok(digest) = HeaderValue::try_from(digest.to_string()) {
        response.headers_mut().insert("docker-content-digest", digest);
    }
    response
}

fn refusal(status: StatusCode, code: &str, message: &str) -> Response<Body> {
    complete_response(
        status,
        "application/json",
        json!({"errors": [{"code": code, "message": message}]}).to_string().into(),
    )
}
