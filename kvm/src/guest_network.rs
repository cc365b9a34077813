//! A guest's network as QEMU sees it: the forwarded SSH port, the connections to it, and which interfaces are up.

use serde_json::{Value, json};
use tokio::sync::broadcast;

use crate::error::Error;
use crate::vm::{Vm, VmEvent};
use machine::command_line::device_id;

impl Vm {
    /// The port on the host's 127.0.0.1 that is forwarded to the guest's SSH server. QEMU chose and bound it at
    /// startup.
    ///
    /// # Errors
    /// [`Error::Qmp`]; [`Error::NoSshForward`] if no NIC of the spec has one; [`Error::VmExited`] if QEMU has exited.
    pub async fn ssh_port(&self) -> Result<u16, Error> {
        self.host_port_of(22).await
    }

    /// Forwards another port on the host's 127.0.0.1, chosen by QEMU, to a port of the guest, and returns it.
    ///
    /// # Errors
    /// As [`Vm::ssh_port`].
    pub async fn forward_port(&self, nic: &str, guest_port: u16) -> Result<u16, Error> {
        self.monitor(&format!("hostfwd_add {nic} tcp:127.0.0.1:0-:{guest_port}")).await?;
        self.host_port_of(guest_port).await
    }

    async fn host_port_of(&self, guest_port: u16) -> Result<u16, Error> {
        let text = self.monitor("info usernet").await?;
        forwarded_port(&text, guest_port)
            .ok_or_else(|| Error::NoSshForward { vm: self.name().to_owned(), answer: text.chars().take(400).collect() })
    }

    /// How many connections to one of its ports the guest itself has accepted. QEMU's user-mode network accepts
    /// every connection at once, so only QEMU's own table shows whether the guest has answered.
    pub async fn connections_accepted(&self, guest_port: u16) -> Result<usize, Error> {
        Ok(taken_connections(&self.monitor("info usernet").await?, guest_port))
    }

    /// Waits until the guest has brought the interface of a NIC up, as its driver's list of multicast groups shows:
    /// every interface that comes up joins the all-hosts group (RFC 1112, 4). After each query of that list, QEMU
    /// reports only the next change (QAPI `NIC_RX_FILTER_CHANGED`, `query-rx-filter`). Cancel-safe.
    ///
    /// # Errors
    /// As [`Vm::execute`]; QEMU has such a list only for virtio devices.
    pub async fn interface_up(&self, nic: &str) -> Result<(), Error> {
        let mut events = self.events.subscribe();
        loop {
            if in_all_hosts(&self.execute("query-rx-filter", json!({ "name": device_id(nic) })).await?) {
                return Ok(());
            }
            let changed = async {
                loop {
                    match events.recv().await {
                        Ok(VmEvent::Other { name, .. }) if name == "NIC_RX_FILTER_CHANGED" => break,
                        // The event may be among those that were lost.
                        Err(broadcast::error::RecvError::Lagged(_)) => break,
                        // QEMU has ended, and the next query returns that as its error.
                        Ok(VmEvent::Exited(_)) | Err(broadcast::error::RecvError::Closed) => break,
                        Ok(_) => {}
                    }
                }
            };
            changed.await;
        }
    }
}

/// The host port that leads to `guest_port`, from `info usernet`: `TCP[HOST_FORWARD]  12  127.0.0.1 44673  10.0.2.15  22  0  0`.
fn forwarded_port(usernet: &str, guest_port: u16) -> Option<u16> {
    usernet.lines().find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            ["TCP[HOST_FORWARD]", _fd, _source, port, _dest, to, ..] if to.parse() == Ok(guest_port) => {
                port.parse().ok()
            }
            _ => None,
        }
    })
}

/// The connections to `guest_port` in `info usernet` whose handshake the guest has answered. `slirp_connection_info` of
/// libslirp names the states of RFC 793; a connection that the guest has not answered is in `SYN_SENT`.
fn taken_connections(usernet: &str, guest_port: u16) -> usize {
    let taken = |line: &&str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        matches!(words.as_slice(), ["TCP[ESTABLISHED]", _fd, _source, _port, _dest, to, ..] if to.parse() == Ok(guest_port))
    };
    usernet.lines().filter(taken).count()
}

/// Whether a NIC in the answer to `query-rx-filter` has joined the all-hosts group, 224.0.0.1.
fn in_all_hosts(filters: &Value) -> bool {
    let nics = filters.as_array().into_iter().flatten();
    let mut groups = nics.flat_map(|nic| nic["multicast-table"].as_array().into_iter().flatten());
    groups.any(|group| group == "01:00:5e:00:00:01")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interface_that_is_up_is_in_the_all_hosts_group() {
        let down = json!([{ "name": "nic-eth0", "promiscuous": true, "multicast-table": [] }]);
        let up = json!([{ "name": "nic-eth0", "promiscuous": false, "multicast-table": ["33:33:00:00:00:01", "01:00:5e:00:00:01"] }]);
        assert!(!in_all_hosts(&down) && in_all_hosts(&up) && !in_all_hosts(&Value::Null));
    }

    #[test]
    fn connections_accepted_by_the_guest_are_counted() {
        let usernet = "Hub -1 (mgmt):\r\n  Protocol[State]    FD  Source Address  Port   Dest. Address  Port RecvQ SendQ\r\n  TCP[ESTABLISHED]    9   10.0.2.2 40000   10.0.2.15 22 0 0\r\n  TCP[SYN_SENT]    9   10.0.2.2 40002   10.0.2.15 22 0 0\r\n  TCP[ESTABLISHED]    9   10.0.2.2 40004   10.0.2.15 6443 0 0\r\n  TCP[HOST_FORWARD]  11       127.0.0.1 44673       10.0.2.15    22     0     0\r\n";
        assert_eq!(taken_connections(usernet, 22), 1);
        assert_eq!(taken_connections("", 22), 0);
    }

    #[test]
    fn the_forwarded_port_is_read_from_info_usernet() {
        let usernet = "Hub -1 (mgmt):\r\n  Protocol[State]    FD  Source Address  Port   Dest. Address  Port RecvQ SendQ\r\n  TCP[ESTABLISHED]    9   127.0.0.1 22   10.0.2.15 22 0 0\r\n  TCP[HOST_FORWARD]  10       127.0.0.1 40000       10.0.2.15    80     0     0\r\n  TCP[HOST_FORWARD]  11       127.0.0.1 44673       10.0.2.15    22     0     0\r\n";
        assert_eq!(forwarded_port(usernet, 22), Some(44673));
        assert_eq!(forwarded_port(usernet, 6443), None);
        assert_eq!(forwarded_port("", 22), None);
    }
}
