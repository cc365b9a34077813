//! Reaches the cluster's etcd from a server that has none of its own (`--disable-etcd`), and follows its members as
//! they change. Source: k3s `pkg/cluster/cluster.go` (`Start`), `pkg/cluster/managed.go` (`setupEtcdProxy`).

use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;

use crate::etcd::client::{EtcdClient, Member};
use crate::etcd::join::db_info;
use crate::http_client::{Client, Endpoint};
use crate::logfmt;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The addresses at which voting members serve clients.
fn endpoints(members: &[Member]) -> Vec<Endpoint> {
    let voting = members.iter().filter(|member| !member.learner);
    voting.flat_map(|member| &member.client_urls).filter_map(|url| Endpoint::parse(url, 2379).ok()).collect()
}

/// A client of all members that a server of the cluster knows. Waits until the server knows one.
pub(crate) async fn open(server: &Client, tls: Arc<ClientConfig>) -> EtcdClient {
    loop {
        match db_info(server).await.map(|members| endpoints(&members)) {
            Ok(members) if !members.is_empty() => {
                let etcd = EtcdClient::new(members[0].clone(), tls);
                etcd.http.follow(&members);
                return etcd;
            }
            Ok(_) => logfmt::warn("Failed to get etcd ClientURLs: <nil>"),
            Err(error) => logfmt::warn(format!("Failed to get etcd ClientURLs: {error}")),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Keeps the client's endpoints in sync with the current members, forever.
pub(crate) async fn follow_members(etcd: Arc<EtcdClient>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // If no member answers, keep the known ones: they may come back.
        let members = etcd.member_list(CALL_TIMEOUT).await.map(|members| endpoints(&members)).unwrap_or_default();
        if !members.is_empty() {
            etcd.http.follow(&members);
        }
    }
}
