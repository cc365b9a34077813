//! Reaches into a pod as `kubectl exec`, `port-forward` and `proxy` do.
//!
//! The first two use a WebSocket, for which the API server opens a new connection to the kubelet. The first byte of
//! each message is the number of a channel. Source: `k8s.io/kubelet/pkg/cri/streaming`.

use std::collections::BTreeMap;

use futures::{SinkExt as _, StreamExt as _};
use hyper::header::{HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::objects::encoded;
use super::{ADDRESS, ClusterApi, ClusterError};
use crate::answers::nodes::ApiStatus;
use crate::answers::pod_stream;
use crate::cluster::http::RequestSpec;

const PROTOCOL: &str = "v4.channel.k8s.io";
/// Maximum size of all that a pod sends in answer to one request.
const ANSWER_MAX_BYTES: usize = 64 * 1024;

/// A pod, by its namespace and its name.
#[derive(Debug, Clone, Copy)]
pub struct PodName<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
}

impl PodName<'_> {
    fn path(&self) -> String {
        format!("/api/v1/namespaces/{}/pods/{}", encoded(self.namespace), encoded(self.name))
    }
}

impl ClusterApi {
    /// Runs a program without arguments in a container, and requires that it succeeds.
    pub async fn exec(&self, pod: PodName<'_>, container: &str, program: &str) -> Result<(), ClusterError> {
        let query = format!("container={}&command={}&stdout=true", encoded(container), encoded(program));
        let path = format!("{}/exec?{query}", pod.path());
        self.within(self.read_limit, self.exchange(&path, None, pod_stream::exec_result)).await
    }

    /// Forwards a port of a pod, and requires that its web server answers a request for `file`.
    pub async fn get_by_port_forward(&self, pod: PodName<'_>, port: u16, file: &str) -> Result<(), ClusterError> {
        let path = format!("{}/portforward?ports={port}", pod.path());
        let request = Message::binary(format!("\0GET {file} HTTP/1.0\r\n\r\n"));
        self.within(self.read_limit, self.exchange(&path, Some(request), pod_stream::forward_result)).await
    }

    /// Has the API server itself request `file` from a pod, on the path that it takes to a webhook.
    pub async fn get_by_proxy(&self, pod: PodName<'_>, port: u16, file: &str) -> Result<(), ClusterError> {
        let path = format!("{}:{port}/proxy{file}", pod.path());
        self.request_ok(&RequestSpec::get(&path), ANSWER_MAX_BYTES).await.map(drop)
    }

    /// Opens a WebSocket, sends `request`, and reads until `result` can tell the outcome.
    async fn exchange(
        &self,
        path: &str,
        request: Option<Message>,
        result: fn(&pod_stream::Channels) -> Option<Result<(), String>>,
    ) -> Result<(), ClusterError> {
        let failed = |error: Error| match error {
            Error::Http(response) => {
                let body = response.body().as_deref().unwrap_or_default();
                self.answered(ApiStatus::parse(response.status().as_u16(), body))
            }
            other => self.unavailable(other.to_string()),
        };

        let mut upgrade = format!("wss://{}:{}{path}", ADDRESS.0, ADDRESS.1).into_client_request().map_err(failed)?;
        upgrade.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL));
        let limit = Some(ANSWER_MAX_BYTES);
        let config = WebSocketConfig::default().max_message_size(limit).max_frame_size(limit);
        let stream = self.transport.open_stream().await.map_err(|reason| self.unavailable(reason))?;
        let opened = tokio_tungstenite::client_async_with_config(upgrade, stream, Some(config)).await;
        let (mut socket, _) = opened.map_err(failed)?;
        if let Some(request) = request {
            socket.send(request).await.map_err(failed)?;
        }

        let mut channels: pod_stream::Channels = BTreeMap::new();
        let mut read_bytes = 0;
        while let Some(message) = socket.next().await {
            // An API that streams nonstop must not keep the deadline from being checked.
            tokio::task::coop::consume_budget().await;
            let Message::Binary(message) = message.map_err(failed)? else { continue };
            let Some((channel, data)) = message.split_first() else { continue };
            read_bytes += message.len();
            if read_bytes > ANSWER_MAX_BYTES {
                return Err(self.unavailable(format!("the response is longer than {ANSWER_MAX_BYTES} bytes")));
            }
            channels.entry(*channel).or_default().extend_from_slice(data);
            if let Some(result) = result(&channels) {
                return result.map_err(|reason| self.unavailable(reason));
            }
        }
        Err(self.unavailable("the connection was closed without a result".to_owned()))
    }
}
