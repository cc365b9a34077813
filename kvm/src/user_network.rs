//! A router that turns Ethernet frames into connections of this host, without root: QEMU's user-mode network (libslirp),
//! in a QEMU that has no machine.
//!
//! It connects to any address that a frame names, and to this host's loopback for an address of its own. So whoever
//! passes frames to it decides what guests can reach.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram as StdUnixDatagram;

use machine::command_line::SANDBOX;
use tokio::net::UnixDatagram;

use crate::error::Error;
use crate::process::{CommandSpec, OwnUser, Process, Supervisor};
use crate::{Arch, Mac};

const NAME: &str = "qemu gateway";

/// The addresses of a [`UserNetwork`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UserNetworkSpec {
    /// The first address of the subnet that it is on.
    pub network: Ipv4Addr,
    pub prefix: u8,
    pub gateway: Ipv4Addr,
    /// Queries to this address go to the first name server in this host's `/etc/resolv.conf`.
    pub dns: Ipv4Addr,
}

impl UserNetworkSpec {
    /// The MAC that libslirp gives one of its addresses.
    #[must_use]
    pub fn mac_of(address: Ipv4Addr) -> Mac {
        let [a, b, c, d] = address.octets();
        Mac::new([0x52, 0x55, a, b, c, d])
    }
}

/// A running user-mode network. Dropping it kills the process at once.
#[derive(Debug)]
pub struct UserNetwork {
    process: Process,
    frames: UnixDatagram,
    /// Declared after `process`, so that the user is released only once the process has been killed.
    _user: Option<OwnUser>,
}

impl UserNetwork {
    /// Starts it with the QEMU for `arch`. Its command line shows `name`. Frames that are sent before QEMU is ready
    /// wait for it.
    ///
    /// # Errors
    /// As [`Supervisor::spawn`], and [`Error::NotConfined`].
    pub async fn start(spec: UserNetworkSpec, name: &str, arch: Arch, supervisor: &Supervisor) -> Result<Self, Error> {
        let pair = || {
            let (ours, theirs) = StdUnixDatagram::pair()?;
            ours.set_nonblocking(true)?;
            Ok((UnixDatagram::from_std(ours)?, OwnedFd::from(theirs)))
        };
        let (frames, theirs) =
            pair().map_err(|source| Error::Io { action: "create a socket for", path: NAME.into(), source })?;
        let UserNetworkSpec { network, prefix, gateway, dns } = spec;
        // QEMU requires an address for its DHCP server to offer, although no request is passed to it.
        let offered = Ipv4Addr::from_bits(network.to_bits().saturating_add(1));
        let backends = [
            format!("user,id=out,net={network}/{prefix},host={gateway},dns={dns},dhcpstart={offered},ipv6=off"),
            format!("socket,id=in,fd={}", theirs.as_raw_fd()),
            "hubport,id=hub-out,hubid=0,netdev=out".to_owned(),
            "hubport,id=hub-in,hubid=0,netdev=in".to_owned(),
        ];
        let options = ["-sandbox", SANDBOX, "-nodefaults", "-no-user-config", "-display", "none", "-machine", "none"];
        let name = name.replace(',', ",,");
        let backends = backends.iter().flat_map(|backend| ["-netdev", backend]);
        let command =
            CommandSpec::new(NAME, arch.spec().qemu).args(options.into_iter().chain(["-name", &name]).chain(backends));
        let taken = tokio::task::spawn_blocking(OwnUser::take).await;
        let user = taken.map_err(|_| Error::ShuttingDown { name: NAME.to_owned() })??;
        let process = supervisor.spawn_gateway(command, theirs, user.as_ref()).await?;
        Ok(Self { process, frames, _user: user })
    }

    /// Passes a frame to it.
    pub async fn send(&self, frame: &[u8]) -> io::Result<()> {
        self.frames.send(frame).await.map(drop)
    }

    /// Waits for its next frame, and returns the length. Cancel-safe.
    pub async fn receive(&self, frame: &mut [u8]) -> io::Result<usize> {
        self.frames.recv(frame).await
    }

    #[must_use]
    pub fn process(&self) -> &Process {
        &self.process
    }
}
