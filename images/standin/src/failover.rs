//! Lets an agent go on through another server when the one that it has joined through is gone, as k3s's load balancer
//! does. Source: k3s `pkg/agent/loadbalancer`.

use std::convert::Infallible;
use std::time::Duration;

use serde_json::Value;

use crate::http_client::{Client, Endpoint};
use crate::object_fields::internal_addresses;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const SERVERS: &str = "/api/v1/nodes?labelSelector=node-role.kubernetes.io/control-plane";

/// Keeps the client's endpoints in sync with the servers that have an API.
pub(crate) async fn follow_servers(client: &Client) -> Infallible {
    loop {
        // If no server answers, keep the known ones: they may come back.
        if let Some(servers) = list_servers(client).await {
            client.follow(&peers(&client.endpoint, &servers));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn list_servers(client: &Client) -> Option<Vec<Value>> {
    let answer = client.get(SERVERS, CALL_TIMEOUT).await.ok()?;
    let mut list: Value = serde_json::from_slice(&answer.body).ok()?;
    serde_json::from_value(list.get_mut("items")?.take()).ok()
}

/// `joined_through`, and then the other servers. Empty if there are no others.
fn peers(joined_through: &Endpoint, servers: &[Value]) -> Vec<Endpoint> {
    let endpoint_of = |server| Some(Endpoint::of(internal_addresses(server).next()?, joined_through.port));
    let mut peers: Vec<Endpoint> = servers.iter().filter_map(endpoint_of).filter(|one| one != joined_through).collect();
    if !peers.is_empty() {
        peers.insert(0, joined_through.clone());
    }
    peers
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_other_servers_follow_the_one_that_was_joined_through() {
        let server = |address: &str| json!({"status": {"addresses": [{"type": "InternalIP", "address": address}]}});
        let own = Endpoint::parse("https://192.168.1.2:9345", 6443).unwrap();
        let peers_among = |servers: &[Value]| Vec::from_iter(peers(&own, servers).iter().map(ToString::to_string));

        assert_eq!(
            peers_among(&[server("192.168.1.1"), server("192.168.1.2"), json!({})]),
            ["192.168.1.2:9345", "192.168.1.1:9345"]
        );
        assert!(peers_among(&[server("192.168.1.2")]).is_empty());
    }
}
