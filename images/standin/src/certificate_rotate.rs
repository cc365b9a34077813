//! `k3s certificate rotate`: backs up the certificates and removes all that an authority has signed. The next start
//! issues new ones; the authorities stay, so that nodes and tokens remain trusted. Source: k3s `pkg/cli/cert`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cli::Local;
use crate::credentials;
use crate::exit::Exit;
use crate::layout::{self, FileError};
use crate::logfmt;

#[derive(Debug, thiserror::Error)]
enum RotateError {
    #[error("{}: {source}", path.display())]
    Copy { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    File(#[from] FileError),
}

/// Removes the certificates of a server, or of an agent.
pub(crate) fn run(local: &Local) -> Exit {
    match rotate(local) {
        Ok(backup) => {
            logfmt::info(format!(
                "Successfully backed up certificates to {}, please restart k3s server or agent to rotate certificates",
                backup.display()
            ));
            Exit::Clean
        }
        Err(error) => Exit::Fatal(error.to_string()),
    }
}

fn rotate(local: &Local) -> Result<PathBuf, RotateError> {
    let layout = &local.layout;
    let name = format!("tls-{}", jiff::Timestamp::now().as_second());
    let server = layout.tls("").exists();
    let backup = if server {
        logfmt::info("Server detected, rotating agent and server certificates");
        let backup = layout.server(&name);
        copy(&layout.tls(""), &backup)?;
        backup
    } else {
        logfmt::info("Agent detected, rotating agent certificates");
        layout.agent(&name)
    };
    layout::make_dir(&backup, 0o700)?;
    for file in credentials::AGENT_FILES {
        let path = layout.agent(file);
        if path.exists() {
            copy_file(&path, &backup.join(file))?;
            layout::remove(&path)?;
        }
    }
    if server {
        for (crt, key) in credentials::signed() {
            logfmt::info(format!("Rotating certificates for {crt}"));
            layout::remove(&layout.tls(&crt))?;
            layout::remove(&layout.tls(&key))?;
        }
    }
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
