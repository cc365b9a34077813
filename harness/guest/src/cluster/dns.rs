//! Asks the cluster's name server for an address, over a TCP connection that a guest opens. The guest needs no resolver.

use std::net::IpAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::answers::Refused;
use crate::answers::dns::{HEADER_BYTES, check_answered};
use crate::{Guest, GuestError};

/// Why a name was not resolved.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    #[error(transparent)]
    Guest(#[from] GuestError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Response(#[from] Refused),
    #[error("no response within {:.0} s", .0.as_secs_f64())]
    TimedOut(Duration),
}

/// Checks that `server` knows an address of its own family for `name`, which must be a valid domain name.
pub async fn resolve(guest: &Guest, server: IpAddr, name: &str, limit: Duration) -> Result<(), ResolveError> {
    let asked = async {
        let mut stream = guest.direct_tcpip(&server.to_string(), 53).await?;
        stream.write_all(&query(name, server.is_ipv6())).await?;
        let mut header = [0; HEADER_BYTES];
        // Over TCP, a message follows its length.
        stream.read_u16().await?;
        stream.read_exact(&mut header).await?;
        Ok(check_answered(&header)?)
    };
    tokio::time::timeout(limit, asked).await.unwrap_or(Err(ResolveError::TimedOut(limit)))
}

/// A query for an A or AAAA record, with its length (RFC 1035, 4.1 and 4.2.2).
fn query(name: &str, is_ipv6: bool) -> Vec<u8> {
    // An identifier, "recursion desired", and one question.
    let mut message = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        message.push(label.len() as u8);
        message.extend(label.bytes());
    }
    message.extend([0, 0, if is_ipv6 { 28 } else { 1 }, 0, 1]);
    [&(message.len() as u16).to_be_bytes()[..], &message].concat()
}
