//! Real Kubernetes in place of the stand-in's own API and kubelet, in guests that have upstream's programs.
//!
//! k3s runs these components inside its process. Here they are child processes that log to the same standard error, and
//! the stand-in exits when one of them does. They use the etcd, tokens and certificates that the stand-in manages anyway.

mod containerd;
mod control_plane;
mod node;
mod node_objects;
mod pod_network;
mod process;
pub(crate) mod proxy;
mod registries;

use std::convert::Infallible;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::address_families::Cidr;
use crate::api::App;
use crate::cli::Settings;
use crate::credentials::CertsError;
use crate::exit::Exit;
use crate::flags::Values;
use crate::http_client::{Endpoint, NetError};
use crate::layout::FileError;
use crate::tls::TlsError;

/// Where the image has upstream's programs. The harness's `images::standin` puts them there.
const PROGRAMS: &str = "/usr/local/libexec/kubernetes";
/// kube-apiserver's own port, as in k3s. Clients reach it through the stand-in's port: see [`proxy`].
pub(crate) const API_PORT: u16 = 6444;

/// The flags that have an effect only with upstream's programs.
const EFFECTIVE: [&str; 10] = [
    "cluster-dns",
    "cluster-domain",
    "disable-controller-manager",
    "disable-scheduler",
    "flannel-backend",
    "kube-apiserver-arg",
    "kube-proxy-arg",
    "pause-image",
    "private-registry",
    "protect-kernel-defaults",
];

/// Why Kubernetes did not start, or has stopped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpstreamError {
    #[error("failed to start {program}: {source}")]
    Spawn { program: &'static str, source: std::io::Error },
    #[error("{program} exited: {status}")]
    Exited { program: &'static str, status: String },
    #[error("failed to parse {}: {reason}", path.display())]
    Registries { path: PathBuf, reason: String },
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Certs(#[from] CertsError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Net(#[from] NetError),
}

impl UpstreamError {
    /// Ends the program as k3s ends when this happens to a component of its own.
    pub(crate) fn exit(self) -> Exit {
        match self {
            Self::Exited { program: "kube-proxy", .. } => Exit::request_shutdown(&self.to_string()),
            Self::Exited { .. } => Exit::request_shutdown(self.to_string().trim_start_matches("kube-")),
            _ => Exit::failed_start(self.to_string()),
        }
    }
}

/// The settings that only upstream's programs use.
#[derive(Debug, Clone)]
pub(crate) struct Upstream {
    /// All of k3s's flags, for those that are passed on.
    flags: Values,
    /// Whether the cluster runs these. Agents learn it from their server.
    pub(crate) has_flannel: bool,
    pub(crate) has_proxy: bool,
}

impl Upstream {
    /// `None` if this machine does not have upstream's programs.
    pub(crate) fn of(flags: &Values) -> Option<Self> {
        let (has_flannel, has_proxy) =
            (flags.last("flannel-backend") != Some("none"), !flags.is_set("disable-kube-proxy"));
        is_installed().then(|| Self { flags: flags.clone(), has_flannel, has_proxy })
    }

    /// Whether a flag, or `flag=argument` of a component, is passed on to upstream's programs.
    pub(crate) fn uses(flag: &str) -> bool {
        let components = ["kube-controller-manager-arg=", "kube-scheduler-arg=", "kubelet-arg="];
        EFFECTIVE.contains(&flag) || components.iter().any(|component| flag.starts_with(component))
    }

    /// The user's arguments for a component, from a flag such as `--kubelet-arg`. They come last, so they win.
    fn arguments(&self, flag: &str) -> impl Iterator<Item = String> {
        self.flags.all(flag).iter().map(|argument| format!("--{}", argument.trim_start_matches('-')))
    }

    /// Runs a server's components until one of them exits. Calls `up` once the API answers.
    pub(crate) async fn run_server(&self, app: &App, etcd_name: Option<String>, up: impl FnOnce()) -> UpstreamError {
        let settings = &app.settings;
        let rest = async {
            let admin = control_plane::admin_client(settings)?;
            control_plane::wait_until_ready(&admin).await;
            up();
            let api = control_plane::endpoint(settings);
            let controllers = self.run_controllers(settings);
            let nodes = node_objects::manage(app, &admin, etcd_name);
            let node = self.run_node(settings, &api, &settings.cluster_cidrs);
            tokio::select! {
                exited = controllers => exited,
                exited = node => exited,
                never = nodes => match never {},
            }
        };
        let ended = tokio::select! {
            exited = self.run_api_server(app) => exited,
            exited = self.run_containerd(settings) => exited,
            exited = rest => exited,
        };
        let Err(error) = ended;
        error
    }

    /// Runs an agent's components until one of them exits. `server` is the server that it has joined, and `config`
    /// what that says about the cluster.
    pub(crate) async fn run_agent(&self, settings: &Settings, server: &Endpoint, config: &Value) -> UpstreamError {
        let (has_flannel, has_proxy) = (config["FlannelBackend"] != "none", config["DisableKubeProxy"] != true);
        let own = Self { has_flannel, has_proxy, ..self.clone() };
        let pods = config["ClusterIPRange"].as_str().unwrap_or_default().split(',').filter_map(Cidr::parse);
        let pods: Vec<Cidr> = pods.collect();
        let ended = tokio::select! {
            exited = own.run_containerd(settings) => exited,
            exited = own.run_node(settings, server, &pods) => exited,
        };
        let Err(error) = ended;
        error
    }
}

/// The result of something that runs until it fails.
type Forever = Result<Infallible, UpstreamError>;

fn is_installed() -> bool {
    program("kubelet").exists()
}

fn program(name: &str) -> PathBuf {
    Path::new(PROGRAMS).join(name)
}

/// Replaces this process by the real program for `k3s kubectl` and `k3s ctr`. Returns `None` for other commands and on
/// machines without upstream's programs, and the error if the program does not start.
pub(crate) fn exec_tool(args: &[String]) -> Option<UpstreamError> {
    let (tool, args) = args.split_first().filter(|_| is_installed())?;
    let (name, mut command, defaults) = match tool.as_str() {
        "kubectl" => ("kubectl", Command::new(program("kubectl")), &[("KUBECONFIG", "/etc/rancher/k3s/k3s.yaml")][..]),
        "ctr" => ("ctr", Command::new("ctr"), &containerd::CTR_ENVIRONMENT[..]),
        _ => return None,
    };
    command.args(args).envs(defaults.iter().copied().filter(|(variable, _)| std::env::var_os(variable).is_none()));
    Some(UpstreamError::Spawn { program: name, source: command.exec() })
}
