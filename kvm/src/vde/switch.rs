//! One running `vde_switch`: started as a child process in the foreground, given its ports and VLANs over the
//! management socket, and checked.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::SwitchExit;
use super::folder::{self, SocketFolder};
use super::mgmt::{Answer, COMMAND_TIMEOUT, Mgmt};
use super::table::{NO_VLAN, expected_ports, expected_vlans, parse_endpoints, parse_ports, parse_vlans};
use crate::error::Error;
use crate::process::{CommandSpec, NewOutput, OutputPosition, Process, Stdin, Supervisor};
use crate::{PortSpec, SwitchSpec};

/// How long a switch may take to answer after its start. A busy host needs seconds; a switch that fails exits, which is noticed at once.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for the switch's exit after its management socket failed. If it is still running then, the socket's
/// failure is reported.
const EXIT_AFTER_CLOSE: Duration = Duration::from_secs(2);

/// A running switch. Dropping it kills the process at once, as a backstop to [`Switch::stop`].
///
/// It reads what guests send, so it is confined (see [`crate::process`]): it can access its own socket folder, and has
/// a dedicated user if this process is root.
#[derive(Debug)]
pub struct Switch {
    spec: SwitchSpec,
    process: Process,
    /// Declared after `process`, so that the folder is removed only once the process has been killed.
    folder: SocketFolder,
    /// The management connection. Each command takes it out, and puts it back only after a whole answer: one that
    /// failed or was cancelled leaves `None`.
    mgmt: Mutex<Option<Mgmt>>,
}

impl Switch {
    /// Starts a switch, sets up its ports and VLANs, and checks that it shows them as they were asked for.
    ///
    /// # Errors
    /// [`Error::SwitchSpec`]; [`Error::Io`] if the management socket is already in use; [`Error::ProgramNotFound`];
    /// [`Error::SwitchExited`] if it exits during setup; [`Error::SwitchRefused`], [`Error::SwitchProtocol`],
    /// [`Error::SwitchMismatch`].
    pub async fn start(spec: SwitchSpec, sup: &Supervisor) -> Result<Self, Error> {
        spec.validate()?;
        // A second switch on the same path would exit, but only after this process had already talked to the first one.
        folder::claim(&spec).await?;
        let folder_of = spec.clone();
        let made = tokio::task::spawn_blocking(move || SocketFolder::make(&folder_of)).await;
        let folder = made.map_err(|_| Error::ShuttingDown { name: spec.name.clone() })??;
        // Ports are numbered from 1, and the table has a slot 0 as well.
        let numports = (visitor_port(&spec).port + 1).to_string();
        let mut command = CommandSpec::new(format!("vde_switch {}", spec.name), "vde_switch").args([
            // Else it would run commands from /etc/vde2/vde_switch.rc or ~/.vderc.
            "-f",
            "/dev/null",
            "-n",
            &numports,
            "-s",
            folder.path.as_str(),
            "-m",
            "0600",
            "--dirmode",
            "0700",
            "-M",
            folder.mgmt().as_str(),
            "--mgmtmode",
            "0600",
        ]);
        // In the foreground, `vde_switch` exits at the end of its standard input.
        command.stdin = Stdin::HeldOpen;
        let process = sup.spawn_switch(command, folder.path.clone(), folder.user.as_ref()).await?;
        let switch = Self { spec, process, folder, mgmt: Mutex::new(None) };
        tokio::select! {
            biased;
            exit = switch.died() => Err(exit.into()),
            done = switch.set_up() => done,
        }?;
        Ok(switch)
    }

    async fn set_up(&self) -> Result<(), Error> {
        let connected = Mgmt::connect(&self.folder.mgmt(), Instant::now() + START_TIMEOUT).await;
        *self.mgmt.lock().await = Some(self.or_exit(connected).await?);
        // By default, a MAC address stays bound to its port for three seconds after its last frame, so a bond would
        // receive nothing for that long after a failover. Real switches follow the newest frame.
        self.command("hash/setminper -1").await?;
        let ports = &self.ports();
        let vlans: BTreeSet<u16> = ports
            .iter()
            .flat_map(|port| port.tagged_vlans.iter().copied().chain(port.native_vlan))
            .filter(|&vlan| vlan != 0)
            .collect();
        for vlan in vlans {
            self.command(&format!("vlan/create {vlan}")).await?;
        }
        for PortSpec { port, native_vlan, tagged_vlans, .. } in ports {
            self.command(&format!("port/create {port}")).await?;
            self.command(&format!("port/setvlan {port} {}", native_vlan.unwrap_or(NO_VLAN))).await?;
            for vlan in tagged_vlans {
                self.command(&format!("vlan/addport {vlan} {port}")).await?;
            }
        }
        self.verify().await
    }

    fn ports(&self) -> Vec<PortSpec> {
        self.spec.ports.iter().cloned().chain([visitor_port(&self.spec)]).collect()
    }

    /// Checks that the VLANs and ports that the switch lists are those of its specification.
    ///
    /// # Errors
    /// [`Error::SwitchMismatch`], and what [`Switch::command`] fails with.
    pub async fn verify(&self) -> Result<(), Error> {
        let mismatch = |what: &str, expected: String, found: String| {
            Err(Error::SwitchMismatch { switch: self.spec.name.clone(), what: what.to_owned(), expected, found })
        };
        let listing = self.command("vlan/allprint").await?;
        let (expected, found) = (expected_vlans(&self.ports()), parse_vlans(&listing));
        if found.as_ref() != Some(&expected) {
            return mismatch(
                "VLAN members (VLAN: port, tagged)",
                format!("{expected:?}"),
                found.map_or_else(|| format!("{listing:?}"), |table| format!("{table:?}")),
            );
        }
        let (expected, found) = (expected_ports(&self.ports()), parse_ports(&self.command("port/allprint").await?));
        // Other ports are ignored: a client that asks for no port number gets one that carries only untagged frames of VLAN 0.
        if expected.iter().any(|(port, vlan)| found.get(port) != Some(vlan)) {
            return mismatch("untagged VLANs (port: VLAN)", format!("{expected:?}"), format!("{found:?}"));
        }
        Ok(())
    }

    /// Runs a management command and returns its data lines.
    ///
    /// # Errors
    /// [`Error::SwitchRefused`] with the switch's answer; [`Error::SwitchProtocol`] without one;
    /// [`Error::SwitchExited`] if it has exited.
    pub async fn command(&self, command: &str) -> Result<Vec<String>, Error> {
        let mut slot = self.mgmt.lock().await;
        let mut mgmt = match slot.take() {
            Some(mgmt) => mgmt,
            None => {
                let connected = Mgmt::connect(&self.folder.mgmt(), Instant::now() + COMMAND_TIMEOUT).await;
                self.or_exit(connected).await?
            }
        };
        let answered = mgmt.command(command).await;
        let answer = self.or_exit(answered).await?;
        *slot = Some(mgmt);
        match answer {
            Answer::Success(lines) => Ok(lines),
            Answer::Refused(answer) => {
                Err(Error::SwitchRefused { switch: self.spec.name.clone(), command: command.to_owned(), answer })
            }
        }
    }

    /// The ids of the processes that are plugged into a port.
    pub async fn plugged(&self, port: u16) -> Result<Vec<u32>, Error> {
        Ok(parse_endpoints(&self.command(&format!("port/allprint {port}")).await?))
    }

    /// Turns a failure of the management connection into an error: [`Error::SwitchExited`] if the switch has ended,
    /// else [`Error::SwitchProtocol`].
    pub(super) async fn or_exit<T>(&self, result: Result<T, String>) -> Result<T, Error> {
        match result {
            Ok(value) => Ok(value),
            Err(what) => Err(match timeout(EXIT_AFTER_CLOSE, self.died()).await {
                Ok(exit) => exit.into(),
                Err(_) => Error::SwitchProtocol { switch: self.spec.name.clone(), what },
            }),
        }
    }

    /// The output that the switch has written since `position`, which is advanced past it.
    pub fn new_output(&self, position: &mut OutputPosition) -> NewOutput {
        self.process.new_output(position)
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.spec.name
    }

    #[must_use]
    pub fn spec(&self) -> &SwitchSpec {
        &self.spec
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Waits for it to exit. Cancel-safe; any number of callers may wait.
    pub async fn died(&self) -> SwitchExit {
        let exit = self.process.exited().await;
        SwitchExit { name: self.spec.name.clone(), exit, output_tail: output_tail(&self.process) }
    }

    /// Stops the switch with SIGTERM, on which it removes its sockets, and after `grace` with SIGKILL. If it has
    /// already exited, this only returns how.
    pub async fn stop(&self, grace: Duration) -> Result<SwitchExit, Error> {
        self.process.terminate(grace).await?;
        Ok(self.died().await)
    }
}

/// The port for [`super::Port::visit`], which every switch has after those of its specification. It carries all VLANs.
pub(super) fn visitor_port(spec: &SwitchSpec) -> PortSpec {
    let vlans = spec.ports.iter().flat_map(|port| port.tagged_vlans.iter().copied().chain(port.native_vlan));
    let tagged: BTreeSet<u16> = vlans.filter(|&vlan| vlan != 0).collect();
    PortSpec {
        port: spec.ports.iter().map(|port| port.port).max().unwrap_or(0) + 1,
        label: "visitors".to_owned(),
        native_vlan: Some(0),
        tagged_vlans: tagged.into_iter().collect(),
    }
}

impl From<SwitchExit> for Error {
    fn from(exit: SwitchExit) -> Self {
        Self::SwitchExited(Box::new(exit))
    }
}

pub(super) fn output_tail(process: &Process) -> String {
    format!("{}{}", process.stdout_tail(), process.stderr_tail())
}
