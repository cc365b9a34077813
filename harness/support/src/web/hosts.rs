//! Resolves host names with `getent(1)`.
//!
//! `getaddrinfo(3)` loads modules of the C library (nsswitch.conf(5)), and a statically linked program may crash in those
//! of another version. `getent(1)` comes with the host's C library and gives the same answers.

use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::process::Command;

/// Maximum number of addresses tried per host.
const ADDRESSES_MAX: usize = 16;

/// Resolves names as this host does: by `/etc/hosts`, DNS and whatever else nsswitch.conf(5) names.
pub(crate) struct GetentResolver;

impl Resolve for GetentResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move { Ok(Box::new(look_up(name.as_str()).await?.into_iter()) as Addrs) })
    }
}

/// Looks a name up. `getent` ends within the time limits of resolv.conf(5), and is killed if the future is dropped.
async fn look_up(name: &str) -> Result<Vec<SocketAddr>, String> {
    // RFC 1123, 2.1. `getent` would treat a name that starts with a dash as an option.
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_') {
        return Err(format!("{name} is not a valid host name"));
    }
    let mut command = Command::new("getent");
    command.args(["ahosts", name]).stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    let output =
        command.output().await.map_err(|error| format!("failed to run getent to resolve host names: {error}"))?;
    let found = addresses(&String::from_utf8_lossy(&output.stdout));
    if found.is_empty() { Err(format!("failed to resolve {name} (getent ahosts {name})")) } else { Ok(found) }
}

/// Parses the output of `getent`, one line per address and socket type: `192.0.2.1 STREAM host.example`. The port is 0,
/// since it comes from the URL.
fn addresses(text: &str) -> Vec<SocketAddr> {
    let mut found: Vec<SocketAddr> = Vec::new();
    let all = text.lines().filter_map(|line| line.split_whitespace().next()?.parse::<IpAddr>().ok());
    for address in all.map(|ip| SocketAddr::new(ip, 0)) {
        if found.len() < ADDRESSES_MAX && !found.contains(&address) {
            found.push(address);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_comes_once_and_in_order() {
        let text = "2001:db8::1     STREAM a.example\n2001:db8::1     DGRAM  \n192.0.2.1       STREAM \n192.0.2.1       RAW    \nfe80::1%eth0 STREAM\n";
        let found: Vec<String> = addresses(text).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["[2001:db8::1]:0", "192.0.2.1:0"]);
    }

    #[tokio::test]
    async fn localhost_resolves_and_options_are_rejected() {
        assert!(look_up("localhost").await.unwrap().iter().all(|address| address.ip().is_loopback()));
        assert!(look_up("--help").await.unwrap_err().contains("not a valid host name"));
        assert!(look_up("a..b").await.unwrap_err().contains("failed to resolve a..b"));
    }
}
