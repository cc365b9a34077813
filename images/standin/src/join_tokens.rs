//! `k3s token`: manages bootstrap tokens, which agents can join with besides the servers' token. They are Secrets of
//! the cluster and can expire.
//! Source: k3s `pkg/cli/token`, kubeadm's bootstrap tokens.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::bootstrap::{self, BootstrapError};
use crate::cli::Local;
use crate::etcd::client::{EtcdClient, EtcdError, KeyValue};
use crate::etcd::process::client_endpoint;
use crate::exit::Exit;
use crate::layout::{self, FileError};
use crate::objects::{prepare::new_uid, store};
use crate::tls::TlsError;
use crate::token::{self, Token, TokenError};
use crate::{logfmt, object_fields, server};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Start of the Secrets' keys in etcd.
pub(crate) const PREFIX: &str = "/registry/secrets/kube-system/bootstrap-token-";

/// A `k3s token` subcommand.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TokenCommand {
    /// Create a token that expires after `ttl`, or never.
    Create {
        ttl: Option<Duration>,
        description: String,
    },
    List,
    Delete(Vec<String>),
    /// Give the servers another token.
    Rotate {
        old: Option<String>,
        new: String,
    },
}

#[derive(Debug, thiserror::Error)]
enum TokensError {
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error("no client URL found in the etcd configuration")]
    NoEndpoint,
    #[error("failed to delete bootstrap token {0:?}: not found")]
    Unknown(String),
}

pub(crate) async fn run(command: &TokenCommand, local: &Local) -> Exit {
    let done = match command {
        TokenCommand::Create { ttl, description } => create(local, *ttl, description).await,
        TokenCommand::List => list(local).await,
        TokenCommand::Delete(ids) => delete(local, ids).await,
        TokenCommand::Rotate { old, new } => rotate(local, old.as_deref(), new).await,
    };
    done.map_or_else(|error| Exit::Error(error.to_string()), |()| Exit::Clean)
}

fn etcd(local: &Local) -> Result<EtcdClient, TokensError> {
    let endpoint = client_endpoint(&local.layout)?.ok_or(TokensError::NoEndpoint)?;
    Ok(EtcdClient::new(endpoint, server::etcd_tls(&local.layout)?))
}

async fn create(local: &Local, ttl: Option<Duration>, description: &str) -> Result<(), TokensError> {
    let (id, secret) = (token::random_hex(3)?, token::random_hex(8)?);
    let mut data = json!({
        "token-id": STANDARD.encode(&id), "token-secret": STANDARD.encode(&secret), "description": STANDARD.encode(description),
        "usage-bootstrap-authentication": STANDARD.encode("true"),
    });
    if let Some(ttl) = ttl {
        let until = Timestamp::now().checked_add(ttl).unwrap_or(Timestamp::MAX);
        data["expiration"] = json!(STANDARD.encode(format!("{until:.0}")));
    }
    let object = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token", "data": data,
        "metadata": {
            "name": format!("bootstrap-token-{id}"), "namespace": "kube-system",
            "uid": new_uid(), "creationTimestamp": object_fields::now_text(),
        },
    });
    etcd(local)?.put(&format!("{PREFIX}{id}"), object.to_string().as_bytes(), CALL_TIMEOUT).await?;
    let ca = layout::read(&local.layout.tls("server-ca.crt"))?;
    crate::print(&format!("K10{}::{id}.{secret}\n", token::ca_hash(ca.as_bytes())));
    Ok(())
}

async fn list(local: &Local) -> Result<(), TokensError> {
    let (found, _) = etcd(local)?.list(PREFIX, CALL_TIMEOUT).await?;
    let mut text = format!("{:<8}{:<12}{:<22}{}\n", "TOKEN", "TTL", "EXPIRES", "DESCRIPTION");
    for secret in found.iter().map(store::object) {
        let secret = secret?;
        let (ttl, expires) = match expiration(&secret) {
            None => ("<forever>".to_owned(), "<never>".to_owned()),
            Some(at) => (format!("{}s", (at.as_second() - Timestamp::now().as_second()).max(0)), at.to_string()),
        };
        let line = format!("{:<8}{ttl:<12}{expires:<22}{}", field(&secret, "token-id"), field(&secret, "description"));
        text.push_str(line.trim_end());
        text.push('\n');
    }
    crate::print(&text);
    Ok(())
}

async fn delete(local: &Local, ids: &[String]) -> Result<(), TokensError> {
    let etcd = etcd(local)?;
    for id in ids {
        let id = id.split('.').next().unwrap_or_default();
        let key = format!("{PREFIX}{id}");
        if etcd.get(&key, CALL_TIMEOUT).await?.is_none() {
            return Err(TokensError::Unknown(id.to_owned()));
        }
        etcd.delete(&key, CALL_TIMEOUT).await?;
        crate::print(&format!("bootstrap token \"{id}\" deleted\n"));
    }
    Ok(())
}

/// Encrypts the bootstrap data with the new token. Servers keep using the old one until they are restarted with the new
/// one.
async fn rotate(local: &Local, old: Option<&str>, new: &str) -> Result<(), TokensError> {
    let old = match old {
        Some(old) => old.to_owned(),
        None => layout::read(&local.layout.server("token"))?,
    };
    let (old, new) = (Token::parse(&old, "server")?, Token::parse(new, "server")?.require_server_token()?);
    bootstrap::rotate(&etcd(local)?, &old.password, &new.password).await?;
    crate::print("Token rotated, restart k3s nodes with new token\n");
    Ok(())
}

fn field(secret: &Value, name: &str) -> String {
    let bytes = secret["data"][name].as_str().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// When a token expires; `None` if it never does.
fn expiration(secret: &Value) -> Option<Timestamp> {
    field(secret, "expiration").parse().ok()
}

/// Whether `id.secret` is a token of this cluster that has not expired.
pub(crate) async fn is_known(etcd: &EtcdClient, token: &str) -> bool {
    let Some((id, secret)) = token.split_once('.') else { return false };
    let found = etcd.get(&format!("{PREFIX}{id}"), CALL_TIMEOUT).await;
    let found = found.ok().flatten().and_then(|kv| store::object(&kv).ok());
    found.is_some_and(|known| field(&known, "token-secret") == secret && !is_expired(&known))
}

fn is_expired(secret: &Value) -> bool {
    expiration(secret).is_some_and(|at| at <= Timestamp::now())
}

/// Removes the expired tokens among `tokens`. Called by the server whose kube-controller-manager is the leader.
pub(crate) async fn clean(etcd: &EtcdClient, tokens: &[KeyValue]) {
    let removed = async {
        for kv in tokens {
            if is_expired(&store::object(kv)?) {
                etcd.delete(&kv.key, CALL_TIMEOUT).await?;
            }
        }
        Ok::<_, EtcdError>(())
    };
    if let Err(error) = removed.await {
        logfmt::klog('E', "tokencleaner.go:187", &format!("failed to remove expired tokens: {error}"));
    }
}
