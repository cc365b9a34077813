//! `harness kubectl` and `harness kubeconfig`: give local programs access to the API of a live lab.

use std::io::{IsTerminal as _, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use guest::Guest;
use guest::answers::kubeconfig::{AdminIdentity, KUBECONFIG_MAX_BYTES};
use k3s::paths::KUBECONFIG;
use lab::inventory::LivingLab;
use model::scenario::Role;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use record::error::CommandError;
use record::exit::Blame;

use crate::cli::common::in_lab::LabChoice;
use crate::cli::{Global, block_on};
use runner::ApiPort;
use runner::signals::Signals;

/// Timeout for reading the kubeconfig, before scaling for slow hosts.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness kubectl -- get pods -A
    harness kubectl --lab k7m2xq -- apply -f app.yaml

Runs the local kubectl. If it is not installed, use `harness exec server-1 -- k3s kubectl get pods -A`.")]
pub(super) struct KubectlArgs {
    #[command(flatten)]
    which: LabChoice,
    /// Arguments for kubectl
    #[arg(last = true, required = true)]
    arguments: Vec<String>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness kubeconfig > kubeconfig

The API is forwarded to a local port until you press Ctrl-C or the lab stops.
The file grants administrator access to the cluster.")]
pub(super) struct KubeconfigArgs {
    #[command(flatten)]
    which: LabChoice,
}

pub(super) fn kubectl(global: &Global, args: &KubectlArgs) -> Result<u8, CommandError> {
    let kubectl = which::which("kubectl").map_err(|_| {
        CommandError::plain(Blame::Environment, "kubectl not found in PATH")
            .hint("install it, or use `harness exec server-1 -- k3s kubectl …`")
    })?;
    let lab = args.which.lab(global)?;
    block_on(async {
        let (api, config) = forward_api(&lab).await?;
        let starting = |error: &(dyn std::error::Error + 'static)| {
            CommandError::new(Blame::Environment, "failed to run kubectl", error)
        };
        // Catch signals, so that they only terminate kubectl and this command can still remove the file.
        let mut signals = Signals::open()?;
        // The file is readable only by its owner, and is removed when this command exits.
        let mut file = tempfile::NamedTempFile::new().map_err(|error| starting(&error))?;
        file.write_all(config.as_bytes()).map_err(|error| starting(&error))?;
        let mut command = tokio::process::Command::new(kubectl);
        command.args(&args.arguments).env("KUBECONFIG", file.path()).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| starting(&error))?;
        let status = loop {
            tokio::select! {
                status = child.wait() => break status.map_err(|error| starting(&error))?,
                signal = signals.next() => {
                    // If kubectl has just exited, its exit code is picked up above.
                    let _ = child.id().and_then(|id| i32::try_from(id).ok()).map(|id| kill(Pid::from_raw(id), signal));
                }
            }
        };
        drop(api);
        let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
        Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))
    })
}

pub(super) fn kubeconfig(global: &Global, args: &KubeconfigArgs) -> Result<u8, CommandError> {
    let lab = args.which.lab(global)?;
    block_on(async {
        let (api, config) = forward_api(&lab).await?;
        // Catch signals only now, so that a signal still kills this process while it connects.
        let mut signals = Signals::open()?;
        // Not redacted: the kubeconfig is a secret, but the user has asked for it.
        let mut out = std::io::stdout();
        let written = writeln!(out, "{config}").and_then(|()| out.flush());
        written.map_err(|error| CommandError::new(Blame::Environment, "failed to write the kubeconfig", &error))?;
        if std::io::stderr().is_terminal() {
            let _ =
                writeln!(std::io::stderr(), "forwarding 127.0.0.1:{} to the cluster; press Ctrl-C to stop", api.port);
        }
        tokio::select! {
            _ = signals.next() => {}
            () = lab.ended() => {}
        }
        Ok(0)
    })
}

/// Reads the administrator's kubeconfig from a server.
async fn read_admin(server: &Guest) -> Result<AdminIdentity, CommandError> {
    let reading = |error: &(dyn std::error::Error + 'static)| {
        CommandError::new(Blame::Environment, format!("failed to read the kubeconfig from {}", server.node()), error)
    };
    let files = [(KUBECONFIG.to_owned(), KUBECONFIG_MAX_BYTES)];
    let [text] =
        server.read_texts(&files, server.target().scaled(READ_TIMEOUT)).await.map_err(|error| reading(&error))?;
    AdminIdentity::parse(&text).map_err(|refused| reading(&refused))
}

/// Forwards a local port to the API, and generates a kubeconfig for it.
async fn forward_api(lab: &LivingLab) -> Result<(ApiPort, String), CommandError> {
    let changes = runner::kept_lab::changes_of(lab).await?;
    let nodes = lab.record.nodes.iter().filter(|node| node.role == Role::Server && !node.is_without_api);
    let nodes = nodes.filter(|node| changes.may_lead_to_cluster(&node.name));
    let (off, on): (Vec<_>, Vec<_>) = nodes.partition(|node| changes.is_off(&node.name));
    let servers = runner::kept_lab::connect_any(lab, &on).await?;
    let what = if off.is_empty() { "has no server yet" } else { "has no server that is powered on" };
    let mut admin = Err(CommandError::plain(Blame::Environment, format!("lab {} {what}", lab.record.lab)));
    for server in &servers {
        admin = read_admin(server).await;
        // A server that has left the cluster has no kubeconfig any more.
        if admin.is_ok() {
            break;
        }
    }
    let admin = admin?;
    let api = ApiPort::open(servers).await?;
    let config = admin.kubeconfig(&format!("https://127.0.0.1:{}", api.port));
    Ok((api, config))
}
