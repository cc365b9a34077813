//! A machine that has only a BusyBox, a fake systemctl and the harness's agent. It is a set of namespaces on this host.

use std::fs;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use guest::{AgentGateway, ExecOutput, Guest, SshEventSink, SshTarget, generate_ed25519, quote};
use model::plan::testing::{inputs, shipped};
use model::plan::{NodePlan, plan};
use serde_json::{Value, json};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

use crate::context::Context;
use crate::steps::tests::Bench;

pub(super) const LIMIT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BusyBox {
    Docker,
    Yocto,
    Buildroot,
    Debian,
}

impl BusyBox {
    const ALL: [Self; 4] = [Self::Docker, Self::Yocto, Self::Buildroot, Self::Debian];

    fn program(self) -> PathBuf {
        if self == Self::Debian {
            return which::which("busybox").expect("busybox is missing: apt-get install busybox-static");
        }
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../ci/tools");
        let output = std::process::Command::new(script).arg("busybox").stderr(Stdio::inherit()).output().unwrap();
        assert!(output.status.success(), "`ci/tools busybox` failed");
        Path::new(str::from_utf8(&output.stdout).unwrap().trim()).join(format!("{self:?}").to_lowercase())
    }

    /// Fills an empty folder with what a machine needs, and returns the command that runs its arguments in that machine.
    pub(super) fn enter(self, folder: &Path) -> Command {
        fs::copy(self.program(), folder.join("busybox")).unwrap();
        let agent = images::agent_disk::read_agent(kvm::Arch::HOST).unwrap();
        for (name, content) in [("agent", agent.as_slice()), ("systemctl", include_bytes!("systemctl.sh"))] {
            fs::write(folder.join(name), content).unwrap();
            fs::set_permissions(folder.join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }

        let mut command = Command::new("unshare");
        command.args(["--user", "--map-root-user", "--mount", "--net", "--uts", "--pid", "--kill-child"]);
        command.args(["sh", "-c", include_str!("enter.sh"), "enter.sh"]).arg(folder);
        command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").kill_on_drop(true);
        command
    }
}

/// Runs a test with each BusyBox, even after a failure.
pub(super) async fn with_each_busybox(test: impl AsyncFn(BusyBox)) {
    let mut failed = Vec::new();
    for busybox in BusyBox::ALL {
        if AssertUnwindSafe(Box::pin(test(busybox))).catch_unwind().await.is_err() {
            eprintln!("that was with the BusyBox of {busybox:?}");
            failed.push(busybox);
        }
    }
    assert!(failed.is_empty(), "failed with the BusyBox of {failed:?}");
}

/// Runs a test on a new machine with each BusyBox.
pub(super) async fn on_each_machine(test: impl AsyncFn(&mut Machine)) {
    with_each_busybox(async |busybox| test(&mut Machine::start(busybox).await).await).await;
}

/// It is `server-1` of the scenario `simple`, with an own image.
pub(super) struct Machine {
    pub(super) busybox: BusyBox,
    pub(super) guest: Guest,
    pub(super) bench: Bench,
    _gateway: AgentGateway,
    _agent: Child,
    _folder: tempfile::TempDir,
}

impl Machine {
    async fn start(busybox: BusyBox) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (ours, theirs) = std::os::unix::net::UnixStream::pair().unwrap();
        let mut command = busybox.enter(folder.path());
        command.args([k3s::own_image::AGENT, "-"]);
        command.stdin(OwnedFd::from(theirs.try_clone().unwrap())).stdout(OwnedFd::from(theirs));
        let agent = command.spawn().unwrap();

        ours.set_nonblocking(true).unwrap();
        let port = UnixStream::from_std(ours).unwrap();
        let [host, identity] = ["host", "identity"].map(|name| generate_ed25519(name).unwrap());
        let slowdown = 4.0;
        let gateway = AgentGateway::start(port, host.private().unwrap(), identity.public().unwrap(), slowdown);
        let gateway = gateway.await.unwrap();
        tokio::time::timeout(LIMIT, gateway.answers()).await.expect("the agent has not started");
        let target = SshTarget {
            node: "server-1".to_owned(),
            addr: (Ipv4Addr::LOCALHOST, gateway.port()).into(),
            user: "root".to_owned(),
            host_key: host.public().unwrap(),
            identity: Arc::new(identity.private().unwrap()),
            slowdown,
            events: SshEventSink::none(),
        };
        let guest = Guest::connect(target, LIMIT).await.unwrap();

        let bench = Bench::new(json!([])).await;
        let mut machine = Self { busybox, guest, bench, _gateway: gateway, _agent: agent, _folder: folder };
        machine.plan_steps(json!([]));
        machine
    }

    /// Gives the scenario these steps.
    pub(super) fn plan_steps(&mut self, steps: Value) {
        let mut loaded = shipped("simple");
        loaded.replace_image(&"disk:disk.wic".parse().unwrap());
        loaded.scenario.k3s = k3s::K3sSource::Image;
        loaded.scenario.steps = serde_json::from_value(steps).unwrap();
        self.bench.cx.plan = plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap();
    }

    pub(super) fn cx(&self) -> &Context {
        &self.bench.cx
    }

    pub(super) fn node(&self) -> &NodePlan {
        &self.cx().plan.nodes[0]
    }

    pub(super) async fn exec(&self, script: &str) -> ExecOutput {
        self.guest.exec(script, LIMIT).await.unwrap()
    }

    /// Runs a script that must succeed without any error message, and returns its output.
    pub(super) async fn sh(&self, script: &str) -> String {
        let output = self.exec(script).await;
        assert!(output.success() && output.stderr.is_empty(), "{script}\n{output:?}");
        output.text()
    }

    /// Runs a script until it succeeds.
    pub(super) async fn wait_until(&self, script: &str) {
        self.sh(&format!("until {{ {script}; }} >/dev/null 2>&1; do sleep 0.05; done")).await;
    }

    /// Writes a file and its folder. It may be a program.
    pub(super) async fn write(&self, path: &str, text: &str) {
        let (folder, _) = path.rsplit_once('/').unwrap();
        self.sh(&format!("mkdir -p {}/", quote(folder))).await;
        self.guest.write_file(path, 0o755, text.as_bytes(), LIMIT).await.unwrap();
    }

    pub(super) async fn read(&self, path: &str) -> String {
        self.guest.read_file(path, LIMIT).await.unwrap().text()
    }

    /// Adds a k3s that runs this script, and its active unit.
    pub(super) async fn add_k3s(&self, unit: &str, script: &str) {
        let version = "[ \"$1\" != --version ] || exec echo 'k3s version v1.35.0+k3s1 (0a1b2c3d)'";
        self.write("/bin/k3s", &format!("#!/bin/sh\n{version}\n{script}\n")).await;

        let (file, command) = (format!("/usr/lib/systemd/system/{unit}"), "/bin/k3s server --token baked --debug");
        self.write(&file, &format!("[Service]\nExecStart={command}\n")).await;
        self.write("/etc/default/k3s", "K3S_TOKEN=baked\nGOGC=50\n").await;
        let properties = format!(
            "Id={unit}\nLoadState=loaded\nActiveState=active\nJob=\nMainPID=1\nFragmentPath={file}\nEnvironment=A=b\n\
             EnvironmentFiles=/etc/default/k3s (ignore_errors=yes)\nExecStart={{ path=/bin/k3s ; argv[]={command} ; }}\n\
             ExecMainStartTimestampMonotonic=1\nActiveEnterTimestampMonotonic=2\n"
        );
        self.write(&format!("/fake/units/{unit}"), &properties).await;
    }

    /// Adds a link that has a carrier. Its peer is the next free one of `veth0`, `veth1` and so on.
    pub(super) async fn add_link(&self, name: &str) {
        self.sh(&format!(
            "ip link add name {name} type veth && ip link set dev {name} up && \
             for peer in $(ip -o link show | sed -n 's/^[0-9]*: \\(veth[0-9]*\\).*/\\1/p'); do ip link set dev $peer up; done"
        ))
        .await;
    }
}
