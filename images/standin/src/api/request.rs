//! Reads a request's body, with a size limit.

use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::objects::error::ApiError;

/// The limit of a real API server.
const MAX_BODY_BYTES: usize = 3 << 20;
/// A body that is longer than this is not read to its end.
const MAX_DROPPED_BYTES: usize = 32 << 20;
/// Limits the number of concurrent writes, and thus the memory that their bodies use in a guest. Further writes wait.
static WRITES: Semaphore = Semaphore::const_new(8);

/// A request's body. While it exists, it counts as one of the writes in `WRITES`.
pub(super) struct RequestBody {
    pub(super) bytes: Vec<u8>,
    _permit: SemaphorePermit<'static>,
}

pub(super) async fn read(mut body: Incoming) -> Result<RequestBody, ApiError> {
    let permit = WRITES.acquire().await.map_err(|e| ApiError::new(500, "InternalError", e.to_string()))?;
    let unreadable = |_| ApiError::bad_request("failed to read the request body");
    let (mut bytes, mut length) = (Vec::new(), 0);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(unreadable)?;
        let data = frame.data_ref().map(AsRef::as_ref).unwrap_or_default();
        length += data.len();
        // The rest is read and discarded: most clients read the response only after they have sent everything.
        if length <= MAX_BODY_BYTES {
            bytes.extend_from_slice(data);
        } else if length > MAX_DROPPED_BYTES {
            break;
        }
    }
    if length > MAX_BODY_BYTES {
        let message = format!("Request entity too large: limit is {MAX_BODY_BYTES}");
        return Err(ApiError::new(413, "RequestEntityTooLarge", message));
    }
    Ok(RequestBody { bytes, _permit: permit })
}

/// The body's type without its parameters.
pub(super) fn content_type(parts: &Parts) -> &str {
    let value = parts.headers.get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    value.split(';').next().unwrap_or_default().trim()
}

/// The error for a body whose type is none of `accepted`.
pub(super) fn unsupported(accepted: &str) -> ApiError {
    let message = format!(
        "the body of the request was in an unknown format - accepted media types include: {accepted} (this is the k3s \
         stand-in, which needs upstream Kubernetes for Helm and for other formats: set HARNESS_STANDIN_KUBERNETES)"
    );
    ApiError::new(415, "UnsupportedMediaType", message)
}

/// An object in JSON or YAML.
pub(super) fn object(parts: &Parts, sent: &RequestBody) -> Result<Value, ApiError> {
    match content_type(parts) {
        "" | "application/json" => json(sent),
        "application/yaml" => yaml(sent),
        _ => Err(unsupported("application/json, application/yaml")),
    }
}

pub(super) fn json(sent: &RequestBody) -> Result<Value, ApiError> {
    serde_json::from_slice(&sent.bytes)
        .map_err(|e| ApiError::bad_request(format!("couldn't get version/kind; json parse error: {e}")))
}

/// Parses YAML, or JSON, which is a subset of YAML.
pub(super) fn yaml(sent: &RequestBody) -> Result<Value, ApiError> {
    if sent.bytes.iter().find(|b| !b.is_ascii_whitespace()) == Some(&b'{') {
        return json(sent);
    }
    crate::yaml::value(&sent.bytes).map_err(|e| ApiError::bad_request(format!("error decoding YAML: {e}")))
}
