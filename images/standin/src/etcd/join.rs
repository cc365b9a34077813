//! Makes this server a member of a running cluster. It gets the members' addresses from a server's
//! `/db/info`, is added as a learner through one of them, and is promoted once it has caught up.
//! Source: k3s `pkg/etcd/etcd.go` (`pollJoin`, `join`, `manageLearners`).

use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;

use crate::etcd::client::{EtcdClient, EtcdError, Member, members};
use crate::http_client::{Client, Endpoint};
use crate::logfmt;
use crate::server_trust::{self, GetError};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const JOIN_INTERVAL: Duration = Duration::from_secs(1);
/// How often k3s's leader checks whether a learner can be promoted.
const PROMOTE_INTERVAL: Duration = Duration::from_secs(1);
/// A learner that has not caught up by then never will.
const PROMOTE_ATTEMPTS: u32 = 600;

#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error(transparent)]
    MemberList(#[from] GetError),
    #[error("failed to reach any etcd member: {0}")]
    NoMember(String),
    #[error("duplicate node name found, please use a unique name for this node")]
    DuplicateName,
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error("etcd learner was not promoted: {0}")]
    NotPromoted(String),
}

/// The members as a server of the cluster sees them.
pub(super) async fn db_info(server: &Client) -> Result<Vec<Member>, JoinError> {
    let answer = server_trust::get(server, "/db/info").await?;
    let value = serde_json::from_slice(&answer).map_err(|e| EtcdError::Answer(e.to_string()))?;
    Ok(members(&value))
}

/// Connects to a voting member other than the one with `own_peer_url`. Returns its client and the member list.
async fn connect_to_voter(
    server: &Client,
    tls: &Arc<ClientConfig>,
    own_peer_url: &str,
) -> Result<(EtcdClient, Vec<Member>), JoinError> {
    let mut last = "the cluster has no member with a client address".to_owned();
    let known = db_info(server).await?;
    let others = known.iter().filter(|m| !m.learner && !m.peer_urls.iter().any(|u| u == own_peer_url));
    for url in others.flat_map(|m| &m.client_urls) {
        let client = match Endpoint::parse(url, 2379) {
            Ok(endpoint) => EtcdClient::new(endpoint, Arc::clone(tls)),
            Err(e) => {
                last = e.to_string();
                continue;
            }
        };
        match client.member_list(CALL_TIMEOUT).await {
            Ok(list) => return Ok((client, list)),
            Err(e) => last = format!("{url}: {e}"),
        }
    }
    Err(JoinError::NoMember(last))
}

/// Adds this server to the cluster and returns the `initial-cluster` to start etcd with. Waits for as long as the
/// cluster does not answer, or cannot take another member yet.
pub(crate) async fn join(
    server: &Client,
    tls: &Arc<ClientConfig>,
    node_name: &str,
    etcd_name: &str,
    peer_url: &str,
) -> Result<String, JoinError> {
    let is_busy = |why: &str| why.contains("too many learner members") || why.contains("unhealthy cluster");
    loop {
        match try_join(server, tls, node_name, etcd_name, peer_url).await {
            Err(JoinError::Etcd(EtcdError::Refused(why))) if is_busy(&why) => {
                logfmt::info(format!("Waiting for other members to finish joining etcd cluster: {why}"));
            }
            Err(JoinError::MemberList(error)) => {
                logfmt::info(format!(
                    "Waiting to retrieve etcd cluster member list: failed to get MemberList from server: {error}"
                ));
            }
            Err(JoinError::NoMember(_) | JoinError::Etcd(EtcdError::Net(_))) => {
                logfmt::info("Retrying etcd cluster join: MemberAdd request timed out");
            }
            ended => return ended,
        }
        tokio::time::sleep(JOIN_INTERVAL).await;
    }
}

async fn try_join(
    server: &Client,
    tls: &Arc<ClientConfig>,
    node_name: &str,
    etcd_name: &str,
    peer_url: &str,
) -> Result<String, JoinError> {
    let (client, list) = connect_to_voter(server, tls, peer_url).await?;
    let mut cluster = Vec::new();
    let mut add = true;
    for member in &list {
        let ours = member.peer_urls.iter().any(|u| u == peer_url);
        if ours && (member.name.is_empty() || member.name == etcd_name) {
            // This server was added before but never started: reuse that membership.
            add = false;
            continue;
        }
        if member.name.rsplit_once('-').is_some_and(|(name, _)| name == node_name) {
            return Err(JoinError::DuplicateName);
        }
        for url in &member.peer_urls {
            cluster.push(format!("{}={url}", member.name));
        }
    }
    let own = format!("{etcd_name}={peer_url}");
    if add {
        logfmt::info(format!("Adding member {own} to etcd cluster [{}]", cluster.join(" ")));
        client.member_add_learner(peer_url, CALL_TIMEOUT).await?;
    } else {
        logfmt::info(format!("Starting etcd to join cluster with members [{} {own}]", cluster.join(" ")));
    }
    cluster.push(own);
    Ok(cluster.join(","))
}

/// Promotes this member to a voting one as soon as it has caught up with the cluster.
pub(crate) async fn promote(server: &Client, tls: &Arc<ClientConfig>, peer_url: &str) -> Result<(), JoinError> {
    let mut last = String::new();
    for _ in 0..PROMOTE_ATTEMPTS {
        match try_promote(server, tls, peer_url).await {
            Ok(()) => return Ok(()),
            Err(error) => {
                let text = error.to_string();
                if text != last {
                    logfmt::info(format!("Waiting for this etcd learner to be promoted: {text}"));
                }
                last = text;
            }
        }
        tokio::time::sleep(PROMOTE_INTERVAL).await;
    }
    Err(JoinError::NotPromoted(last))
}

async fn try_promote(server: &Client, tls: &Arc<ClientConfig>, peer_url: &str) -> Result<(), JoinError> {
    let (client, list) = connect_to_voter(server, tls, peer_url).await?;
    let own = list
        .iter()
        .find(|m| m.peer_urls.iter().any(|u| u == peer_url))
        .ok_or_else(|| JoinError::NoMember(format!("{peer_url} is not a member")))?;
    if own.learner {
        client.member_promote(&own.id, CALL_TIMEOUT).await?;
    }
    Ok(())
}
