//! `k3s certificate rotate`: backs up the certificates and removes all that an authority has signed. The next start
//! issues new ones; the authorities stay, so that nodes and tokens remain trusted. Source: k3s `pkg/cli/cert`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cli::Local;
use crate::exit::Exit;
use crate::layout::{self, FileError, Layout};
use crate::logfmt;

/// A service, and the names of its certificates and keys in `server/tls` and in `agent`.
type Service = (&'static str, &'static [&'static str], &'static [&'static str]);

/// The service whose certificate is that of the port through which nodes join.
const LISTENER: &str = "k3s-server";
/// Those with files in `agent` are the services of an agent.
const SERVICES: [Service; 12] = [
    ("api-server", &["client-kube-apiserver", "serving-kube-apiserver"], &[]),
    ("admin", &["client-admin"], &[]),
    ("auth-proxy", &["client-auth-proxy"], &[]),
    ("cloud-controller", &["client-k3s-cloud-controller"], &[]),
    ("controller-manager", &["client-controller"], &[]),
    ("etcd", &["etcd/client", "etcd/server-client", "etcd/peer-server-client"], &[]),
    ("scheduler", &["client-scheduler"], &[]),
    ("supervisor", &["client-supervisor"], &[]),
    (LISTENER, &[], &[]),
    ("kube-proxy", &["client-kube-proxy"], &["client-kube-proxy"]),
    ("kubelet", &["client-kubelet", "serving-kubelet"], &["client-kubelet", "serving-kubelet"]),
    ("k3s-controller", &["client-k3s-controller"], &["client-k3s-controller"]),
];

#[derive(Debug, thiserror::Error)]
pub(crate) enum RotateError {
    #[error("service {0} is not recognized")]
    Service(String),
    #[error("{}: {source}", path.display())]
    Copy { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    File(#[from] FileError),
}

/// Removes the certificates of these services, or else all of a server or of an agent.
pub(crate) fn run(services: &[String], local: &Local) -> Exit {
    match select(services, &local.layout).and_then(|services| rotate(&services, &local.layout)) {
        Ok(backup) => {
            logfmt::info(format!(
                "Successfully backed up certificates to {}, please restart k3s server or agent to rotate certificates",
                backup.display()
            ));
            Exit::Clean
        }
        Err(error) => Exit::Error(error.to_string()),
    }
}

fn select(names: &[String], layout: &Layout) -> Result<Vec<Service>, RotateError> {
    if !names.is_empty() {
        let find = |name: &String| SERVICES.into_iter().find(|(known, ..)| known == name);
        return names.iter().map(|name| find(name).ok_or_else(|| RotateError::Service(name.clone()))).collect();
    }
    if layout.server("").exists() {
        logfmt::info("Server detected, rotating agent and server certificates");
        return Ok(SERVICES.to_vec());
    }
    logfmt::info("Agent detected, rotating agent certificates");
    Ok(SERVICES.into_iter().filter(|(.., in_agent)| !in_agent.is_empty()).collect())
}

/// Returns the folder of the backup.
fn rotate(services: &[Service], layout: &Layout) -> Result<PathBuf, RotateError> {
    let files =
        |names: &'static [&str]| names.iter().flat_map(|name| ["crt", "key"].map(|end| format!("{name}.{end}")));
    let backup = match layout.tls("").exists() {
        true => back_up_server(layout)?,
        false => layout.agent(&backup_name()),
    };
    for file in services.iter().flat_map(|(.., in_agent)| files(in_agent)).filter(|file| layout.agent(file).exists()) {
        layout::make_dir(&backup, 0o700)?;
        copy_file(&layout.agent(&file), &backup.join(&file))?;
    }
    if services.iter().any(|(name, ..)| *name == LISTENER) {
        layout::write(&layout.regenerate_flag(), 0o600, b"")?;
        logfmt::info("Rotating dynamic listener certificate");
    }
    for (name, in_server, in_agent) in services.iter().filter(|(name, ..)| *name != LISTENER) {
        logfmt::info(format!("Rotating certificates for {name}"));
        files(in_server).try_for_each(|file| layout::remove(&layout.tls(&file)))?;
        files(in_agent).try_for_each(|file| layout::remove(&layout.agent(&file)))?;
    }
    Ok(backup)
}

fn backup_name() -> String {
    format!("tls-{}", jiff::Timestamp::now().as_second())
}

/// Copies `server/tls`, with the keys of the authorities, to `server/tls-<time>`, and returns that folder.
pub(crate) fn back_up_server(layout: &Layout) -> Result<PathBuf, RotateError> {
    let backup = layout.server(&backup_name());
    copy(&layout.tls(""), &backup)?;
    Ok(backup)
}

fn copy_file(from: &Path, to: &Path) -> Result<(), RotateError> {
    fs::copy(from, to).map(drop).map_err(|source| RotateError::Copy { path: from.to_owned(), source })
}

/// Copies a folder of certificates, which is two levels deep.
fn copy(from: &Path, to: &Path) -> Result<(), RotateError> {
    let error = |source| RotateError::Copy { path: from.to_owned(), source };
    layout::make_dir(to, 0o700)?;
    for entry in fs::read_dir(from).map_err(error)? {
        let entry = entry.map_err(error)?;
        let target = to.join(entry.file_name());
        if entry.file_type().map_err(error)?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            copy_file(&entry.path(), &target)?;
        }
    }
    Ok(())
}
