//! Responses: bodies, JSON, Kubernetes' Status objects.

use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::body::{Bytes, Frame, Incoming};
use hyper::header::CONTENT_TYPE;
use hyper::{Response, StatusCode};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::objects::error::ApiError;

/// A response body: complete, a stream of chunks, or another server's.
pub(crate) enum Body {
    Whole(Option<Bytes>),
    Stream(mpsc::Receiver<Bytes>),
    Forwarded(Incoming),
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match self.get_mut() {
            Self::Whole(bytes) => Poll::Ready(bytes.take().map(|b| Ok(Frame::data(b)))),
            Self::Stream(receiver) => receiver.poll_recv(cx).map(|b| b.map(|b| Ok(Frame::data(b)))),
            Self::Forwarded(body) => Pin::new(body).poll_frame(cx),
        }
    }

    fn size_hint(&self) -> hyper::body::SizeHint {
        match self {
            Self::Whole(bytes) => {
                let len = bytes.as_ref().map_or(0, Bytes::len);
                hyper::body::SizeHint::with_exact(u64::try_from(len).unwrap_or(u64::MAX))
            }
            Self::Stream(_) => hyper::body::SizeHint::default(),
            Self::Forwarded(body) => body.size_hint(),
        }
    }
}

fn build_response(status: u16, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(CONTENT_TYPE, hyper::header::HeaderValue::from_static(content_type));
    response
}

pub(super) fn text(status: u16, body: &str) -> Response<Body> {
    build_response(status, "text/plain; charset=utf-8", Body::Whole(Some(Bytes::copy_from_slice(body.as_bytes()))))
}

pub(super) fn bytes(body: Vec<u8>) -> Response<Body> {
    build_response(200, "application/octet-stream", Body::Whole(Some(Bytes::from(body))))
}

pub(super) fn json(status: u16, body: &Value) -> Response<Body> {
    build_response(status, "application/json", Body::Whole(Some(Bytes::from(body.to_string()))))
}

pub(super) fn stream(receiver: mpsc::Receiver<Bytes>) -> Response<Body> {
    build_response(200, "application/json", Body::Stream(receiver))
}

pub(crate) fn refusal(error: &ApiError) -> Response<Body> {
    json(error.code, &error.status())
}

/// An OpenAPI document in gnostic's protobuf format.
pub(super) fn protobuf(body: &'static [u8]) -> Response<Body> {
    let content_type = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
    build_response(200, content_type, Body::Whole(Some(Bytes::from_static(body))))
}

/// An API server's 401 response, byte for byte as observed.
pub(super) fn unauthorized() -> Response<Body> {
    let body = "{\n  \"kind\": \"Status\",\n  \"apiVersion\": \"v1\",\n  \"metadata\": {\n    \n  },\n  \"status\": \"Failure\",\n  \"message\": \"Unauthorized\",\n  \"reason\": \"Unauthorized\",\n  \"code\": 401\n}";
    build_response(401, "application/json", Body::Whole(Some(Bytes::from_static(body.as_bytes()))))
}
