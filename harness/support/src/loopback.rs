//! Finds out who has opened a connection on loopback, which every user of the host can do.

use std::net::{IpAddr, SocketAddr};

/// How often the kernel's list of sockets is read. It can skip entries while other sockets are being closed.
const LIST_ATTEMPTS: usize = 3;

/// Whether the client's end of a connection belongs to this user or to root. Blocks.
#[must_use]
pub fn is_from_this_user(client: SocketAddr, server: SocketAddr) -> bool {
    let owner = (0..LIST_ATTEMPTS).find_map(|_| owner_of(client, server));
    owner.is_some_and(|uid| uid == 0 || uid == nix::unistd::geteuid().as_raw())
}

/// The user that owns the client's end of a connection on loopback.
fn owner_of(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().filter_map(|path| std::fs::read_to_string(path).ok());
    tables.into_iter().find_map(|table| owner_in(&table, client, server))
}

/// Finds a socket in `/proc/net/tcp` (proc_net(5)). In `tcp6`, an IPv4 address is the end of a longer one.
fn owner_in(table: &str, client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let is = |field: &str, end: SocketAddr| {
        let IpAddr::V4(ip) = end.ip() else { return false };
        let hex = |octets| format!("{:08X}", u32::from_ne_bytes(octets));
        let prefix = field.strip_suffix(&format!("{}:{:04X}", hex(ip.octets()), end.port()));
        prefix.is_some_and(|prefix| prefix.is_empty() || prefix == "0".repeat(16) + &hex([0, 0, 0xff, 0xff]))
    };
    table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        // A socket that its process has closed has no inode, and shows as root's.
        [_, own, peer, _, _, _, _, uid, _, inode, ..] if is(own, client) && is(peer, server) && inode != "0" => {
            uid.parse().ok()
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_found_by_both_ends_as_long_as_a_process_has_it() {
        let owner = |own: &str, rest: &str| {
            let prefix = &own[..own.len() - 13];
            let table = format!("  sl  local_address\n   0: {own} {prefix}0100007F:0050 01 0:0 00:0 0 {rest} 1 0\n");
            owner_in(&table, "127.0.0.1:4096".parse().unwrap(), "127.0.0.1:80".parse().unwrap())
        };
        assert_eq!(owner("0100007F:1000", "1000 0 77"), Some(1000));
        assert_eq!(owner("0000000000000000FFFF00000100007F:1000", "1000 0 77"), Some(1000));
        assert_eq!(owner("000000FD00000000000000000100007F:1000", "0 0 77"), None);
        assert_eq!(owner("0100007F:1001", "1000 0 77"), None);
        assert_eq!(owner("0100007F:1000", "0 0 0"), None);
    }
}
