//! The ways into a machine. Each ends with root's login over SSH, with the harness's key and a known host key.
//!
//! | file | concern |
//! |---|---|
//! | `seed` | the harness's own image, whose initrd unpacks a seed |
//! | `scripts` | the installer that all other ways run |
//! | `offers` | the ways that an image takes by itself: systemd credentials and cloud-init |
//! | `logins` | the ways that the harness tries: two consoles, and the image's SSH server |
//! | `search` | the boot of a user's own image: races these ways against stalls |

mod logins;
mod offers;
mod scripts;
mod search;
mod seed;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::time::Duration;

use camino::Utf8Path;
use guest::{BootSignals, Guest, GuestError, KeyPair, SshTarget};
use kvm::Vm;
use model::guest_files::SeedFile;
use model::plan::{NodePlan, Phase};
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;
use tokio::time::MissedTickBehavior;

use self::scripts::Installer;
use crate::context::Context;

/// The port of an image's own SSH server.
const SSH_PORT: u16 = 22;
/// How often QEMU is asked whether the guest has accepted a connection. This is cheap: QEMU reads a table on the host.
const CONNECTIONS_POLL: Duration = Duration::from_millis(100);

/// How the harness's keys have got into a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Seed,
    Credentials,
    CloudInit,
    VirtioConsole,
    SerialConsole,
    Ssh,
}

impl Way {
    /// The ways that run the installer.
    const INSTALLING: [Self; 5] =
        [Self::Credentials, Self::CloudInit, Self::VirtioConsole, Self::SerialConsole, Self::Ssh];

    /// Its name in the installer's report.
    fn id(self) -> &'static str {
        match self {
            Self::Seed => "seed",
            Self::Credentials => "credentials",
            Self::CloudInit => "cloud-init",
            Self::VirtioConsole => "hvc0",
            Self::SerialConsole => "serial",
            Self::Ssh => "ssh",
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Seed => "the seed",
            Self::Credentials => "systemd credentials",
            Self::CloudInit => "cloud-init",
            Self::VirtioConsole => "the console hvc0",
            Self::SerialConsole => "the serial console",
            Self::Ssh => "the image's SSH server",
        }
    }

    /// The note of phase `boot`.
    pub(super) fn note(self) -> String {
        match self {
            Self::Seed => "reachable over SSH".to_owned(),
            other => format!("reachable over SSH; got in through {}", other.name()),
        }
    }
}

/// What a node is to get, whichever way it takes.
#[derive(Clone, Copy)]
pub(super) struct Delivery<'a> {
    pub(super) host_key: &'a KeyPair,
    /// The harness's public key.
    pub(super) authorized: &'a str,
    /// The files of the seed, and its id.
    pub(super) seed: (&'a [SeedFile], &'a str),
}

impl Delivery<'_> {
    fn installer(&self, node: &NodePlan) -> Result<Installer, Failure> {
        Installer::new(&node.mgmt, self.host_key, self.authorized)
            .map_err(|error| Failure::from_error(Blame::Harness, "failed to read an SSH key", &error))
    }
}

/// Writes what a node may read at boot: its seed disk `volume`, and for a user's own image its credentials.
pub(super) async fn write_offers(node: &NodePlan, delivery: Delivery<'_>, volume: &Utf8Path) -> Result<(), Failure> {
    let (name, volume) = (node.name.clone(), volume.to_owned());
    let written = if let Some(platform) = &node.vm.platform {
        let (installer, smbios) = (delivery.installer(node)?, platform.smbios.clone());
        blocking(move || offers::write(&name, &installer, &smbios, &volume)).await
    } else {
        let (files, id) = (delivery.seed.0.to_vec(), delivery.seed.1.to_owned());
        let written = blocking(move || images::seed::write(&files, &id, &volume)).await;
        written.map_err(|error| Failure::from_error(Blame::Environment, "failed to write the seed", &error))
    };
    written.map_err(|failure| failure.on(&node.name))
}

/// The guest's port on which the harness logs in.
fn guest_port(node: &NodePlan) -> u16 {
    if node.own_image.is_some() { scripts::PORT } else { SSH_PORT }
}

/// The host's port that leads there.
pub(super) async fn host_port(node: &NodePlan, vm: &Vm) -> Result<u16, kvm::Error> {
    match guest_port(node) {
        SSH_PORT => vm.ssh_port().await,
        port => vm.forward_port(&node.mgmt.interface, port).await,
    }
}

/// A running machine that the harness wants to log in to.
pub(super) struct Entrance<'a> {
    pub(super) cx: &'a Context,
    pub(super) node: &'a NodePlan,
    pub(super) vm: &'a Vm,
    pub(super) target: SshTarget,
    pub(super) delivery: Delivery<'a>,
}

/// Why the harness has not logged in.
pub(super) enum NotEntered {
    /// The SSH server that should have the harness's keys did not answer, or has other keys.
    Ssh(GuestError),
    Other(Failure),
}

impl From<Failure> for NotEntered {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

impl Entrance<'_> {
    /// Logs in to a machine that boots.
    pub(super) async fn booting(&self) -> Result<(Guest, Way), NotEntered> {
        match &self.node.own_image {
            Some(image) => Box::pin(search::enter(self, image)).await,
            None => seed::enter(self).await.map(|guest| (guest, Way::Seed)),
        }
    }

    /// Logs in to a machine that was frozen, and so has the harness's keys.
    pub(super) async fn resumed(&self) -> Result<Guest, NotEntered> {
        let guest = self.connect(self.limit()).await?;
        if self.node.own_image.is_some() {
            search::record_changes(self, &guest).await;
        }
        Ok(guest)
    }

    /// Ends just before the phase's deadline, so that the failure can say what was tried.
    fn limit(&self) -> Duration {
        self.cx.deadline(Phase::Boot).mul_f64(0.99)
    }

    /// Logs in as soon as the server with the harness's keys answers.
    async fn connect(&self, limit: Duration) -> Result<Guest, NotEntered> {
        let seen = BootSignals::default();
        tokio::select! {
            connected = Guest::connect_with_signals(self.target.clone(), limit, &seen) => connected.map_err(NotEntered::Ssh),
            never = self.watch_from_outside(&seen) => match never {},
        }
    }

    /// Notifies the connection attempts, through `seen`, when QEMU shows that the guest's network is up and that it has
    /// accepted a connection. Never returns.
    async fn watch_from_outside(&self, seen: &BootSignals) -> Infallible {
        match self.vm.interface_up(&self.node.mgmt.interface).await {
            Ok(()) => seen.up(),
            Err(error) => {
                tracing::debug!(%error, "failed to query QEMU for the guest's network state");
                seen.connect_now();
            }
        }
        let mut tick = tokio::time::interval(CONNECTIONS_POLL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            match self.vm.connections_accepted(guest_port(self.node)).await {
                Ok(0) => {}
                Ok(_) => break seen.accepted(),
                // The connection attempts continue without this signal, one at a time. If QEMU has exited, the alarm
                // aborts them.
                Err(error) => {
                    tracing::debug!(%error, "failed to query QEMU for connections");
                    break seen.accepted();
                }
            }
        }
        std::future::pending().await
    }
}
