//! Passes requests for the Kubernetes API from the stand-in's port to kube-apiserver. k3s serves both its own paths and
//! the API on one port, so the stand-in terminates TLS, and names the client as an authenticating proxy does.

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{HeaderName, HeaderValue};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;

use super::{UpstreamError, control_plane};
use crate::api::{Body, respond};
use crate::cli::Settings;
use crate::http_client::Client;
use crate::objects::error::ApiError;
use crate::x509::Subject;

/// Above kube-apiserver's own limit, so that its message reaches the client.
const BODY_BYTES_MAX: usize = 16 << 20;

/// The connections to this server's kube-apiserver.
pub(crate) struct Proxy {
    /// For clients with a certificate.
    trusted: Client,
    /// For all others: kube-apiserver checks their token itself.
    anonymous: Client,
}

impl Proxy {
    pub(crate) fn new(settings: &Settings) -> Result<Self, UpstreamError> {
        let client = |name| control_plane::client(settings, name);
        Ok(Self { trusted: client(Some("client-auth-proxy"))?, anonymous: client(None)? })
    }

    /// Forwards a request. `subject` is that of the client's verified certificate.
    pub(crate) async fn forward(&self, request: Request<Incoming>, subject: Option<Subject>) -> Response<Body> {
        self.try_forward(request, subject).await.unwrap_or_else(|reason| {
            respond::refusal(&ApiError::new(503, "ServiceUnavailable", format!("apiserver not ready: {reason}")))
        })
    }

    async fn try_forward(
        &self,
        mut request: Request<Incoming>,
        subject: Option<Subject>,
    ) -> Result<Response<Body>, String> {
        let client_side = hyper::upgrade::on(&mut request);
        let (mut parts, body) = request.into_parts();
        let claimed: Vec<HeaderName> =
            parts.headers.keys().filter(|name| name.as_str().starts_with("x-remote-")).cloned().collect();
        for name in claimed {
            parts.headers.remove(name);
        }
        if let Some(Subject { cn, orgs }) = &subject {
            for (name, value) in
                [("x-remote-user", cn)].into_iter().chain(orgs.iter().map(|org| ("x-remote-group", org)))
            {
                parts.headers.append(name, HeaderValue::try_from(value).map_err(|error| error.to_string())?);
            }
        }
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(|error| error.to_string())?.to_bytes();
        let client = if subject.is_some() { &self.trusted } else { &self.anonymous };
        let request = Request::from_parts(parts, Full::new(body));
        let mut response = client.forward(request).await.map_err(|error| error.to_string())?;
        // `kubectl exec` and `port-forward` switch to another protocol.
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let server_side = hyper::upgrade::on(&mut response);
            tokio::spawn(async move {
                if let (Ok(client), Ok(server)) = tokio::join!(client_side, server_side) {
                    // An error only means that one side has gone.
                    let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(server)).await;
                }
            });
        }
        Ok(response.map(Body::Forwarded))
    }
}
