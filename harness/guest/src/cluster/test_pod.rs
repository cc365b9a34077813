//! Sends a request to a pod, over a connection that a guest opens.

use std::net::SocketAddr;
use std::time::Duration;

use crate::Guest;
use crate::answers::test_pod::PodAnswer;

/// Gets `path` from the web server of a test pod.
///
/// # Errors
/// Why there was no successful response.
pub async fn ask_pod(guest: &Guest, pod: SocketAddr, path: &str, limit: Duration) -> Result<PodAnswer, String> {
    let asked = async {
        let stream = guest.direct_tcpip(&pod.ip().to_string(), pod.port()).await.map_err(|error| error.to_string())?;
        let (status, body) = super::http::get(stream, &pod.to_string(), path).await?;
        if status.is_success() { Ok(PodAnswer::parse(&body)) } else { Err(format!("{pod} returned {status}")) }
    };
    tokio::time::timeout(limit, asked).await.unwrap_or_else(|_| Err(format!("no response from {pod}")))
}
