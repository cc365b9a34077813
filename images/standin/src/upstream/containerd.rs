//! containerd, at k3s's paths, and the import of air-gap tarballs. Source: k3s `pkg/agent/containerd`.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde_json::json;
use tokio::net::UnixStream;
use tokio::process::Command;

use super::{Forever, Upstream, UpstreamError, process, registries};
use crate::cli::Settings;
use crate::layout::{self, Layout};
use crate::logfmt;

pub(super) const SOCKET: &str = "/run/k3s/containerd/containerd.sock";
/// What `ctr` needs to see the kubelet's images and containers.
pub(super) const CTR_ENVIRONMENT: [(&str, &str); 2] =
    [("CONTAINERD_ADDRESS", SOCKET), ("CONTAINERD_NAMESPACE", "k8s.io")];
/// The image of every pod's sandbox, as in k3s.
const PAUSE_IMAGE: &str = "rancher/mirrored-pause:3.6";
/// Where Debian has the CNI plugins.
const CNI_PLUGINS: &str = "/usr/lib/cni";
const READY_POLL: Duration = Duration::from_millis(200);

/// The folder from which containerd reads the pod network's configuration.
pub(super) fn cni_folder(layout: &Layout) -> PathBuf {
    layout.agent("etc/cni/net.d")
}

impl Upstream {
    pub(super) async fn run_containerd(&self, settings: &Settings) -> Forever {
        let layout = &settings.layout;
        let hosts = layout.agent("etc/containerd/certs.d");
        let file =
            self.flags.last("private-registry").map_or_else(|| layout.etc.join("k3s/registries.yaml"), PathBuf::from);
        let credentials = registries::configure(&file, &hosts)?;
        // Without flannel, k3s leaves containerd's defaults.
        let (plugins, cni) = if self.has_flannel {
            (CNI_PLUGINS, cni_folder(layout))
        } else {
            ("/opt/cni/bin", "/etc/cni/net.d".into())
        };
        // JSON's strings are also TOML's.
        let text = format!(
            "version = 2\nroot = {root}\nstate = \"/run/k3s/containerd\"\n\
             [grpc]\naddress = \"{SOCKET}\"\n\
             [plugins.\"io.containerd.grpc.v1.cri\"]\nsandbox_image = {pause}\n\
             [plugins.\"io.containerd.grpc.v1.cri\".cni]\nbin_dir = \"{plugins}\"\nconf_dir = {cni}\n\
             [plugins.\"io.containerd.grpc.v1.cri\".registry]\nconfig_path = {hosts}\n{credentials}",
            root = json!(layout.agent("containerd")),
            pause = json!(self.flags.last("pause-image").unwrap_or(PAUSE_IMAGE)),
            cni = json!(cni),
            hosts = json!(hosts),
        );
        let config = layout.agent("etc/containerd/config.toml");
        layout::write(&config, 0o600, text.as_bytes())?;
        layout::make_dir(&cni_folder(layout), 0o755)?;
        layout::make_dir(&layout.agent("containerd"), 0o711)?;

        let program = "containerd";
        let log = layout.agent("containerd/containerd.log");
        logfmt::info(format!("Logging containerd to {}", log.display()));
        let log = OpenOptions::new().create(true).append(true).open(log);
        let log = log.map_err(|source| UpstreamError::Spawn { program, source })?;
        logfmt::info(format!("Running containerd -c {}", config.display()));
        process::until_exit(program, process::command(program).arg("-c").arg(config).stderr(log)).await
    }
}

/// Waits until containerd accepts connections.
pub(super) async fn wait_until_ready() {
    while UnixStream::connect(SOCKET).await.is_err() {
        tokio::time::sleep(READY_POLL).await;
    }
    logfmt::info("containerd is now running");
}

/// Imports the tarballs in `agent/images`. As in k3s, a failure is logged and does not stop the start.
pub(super) async fn import_images(layout: &Layout) {
    let entries = fs::read_dir(layout.agent("images")).into_iter().flatten().flatten();
    let mut tarballs: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    tarballs.sort();
    for tarball in tarballs {
        logfmt::info(format!("Importing images from {}", tarball.display()));
        match import(&tarball).await {
            Ok(()) => logfmt::info(format!("Imported images from {}", tarball.display())),
            Err(error) => logfmt::error(format!("Error encountered while importing {}: {error}", tarball.display())),
        }
    }
}

async fn import(tarball: &Path) -> Result<(), String> {
    // zstd also reads gzip and lz4, and passes a plain tarball through.
    let script = r#"zstd --decompress --stdout --force -- "$1" | ctr images import -"#;
    let mut command = Command::new("sh");
    process::run(command.args(["-c", script, "sh"]).arg(tarball).envs(CTR_ENVIRONMENT).stdin(Stdio::null())).await
}
