//! The paths of k3s's files below its data directory and `/etc/rancher`, and file operations.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// A file operation that failed, with its path.
#[derive(Debug, thiserror::Error)]
#[error("{action} {}: {source}", path.display())]
pub(crate) struct FileError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// The directories of one installation.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    /// `/var/lib/rancher/k3s`
    pub(crate) data: PathBuf,
    /// `/etc/rancher`
    pub(crate) etc: PathBuf,
}

impl Layout {
    pub(crate) fn server(&self, rest: &str) -> PathBuf {
        self.data.join("server").join(rest)
    }
    pub(crate) fn tls(&self, file: &str) -> PathBuf {
        self.data.join("server/tls").join(file)
    }
    pub(crate) fn cred(&self, file: &str) -> PathBuf {
        self.data.join("server/cred").join(file)
    }
    pub(crate) fn etcd(&self, file: &str) -> PathBuf {
        self.data.join("server/db/etcd").join(file)
    }
    pub(crate) fn agent(&self, file: &str) -> PathBuf {
        self.data.join("agent").join(file)
    }
    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.etc.join("k3s/k3s.yaml")
    }
    pub(crate) fn node_password(&self) -> PathBuf {
        self.etc.join("node/password")
    }

    /// The file that exists after a reset of the cluster until a server starts.
    pub(crate) fn reset_flag(&self) -> PathBuf {
        self.server("db/reset-flag")
    }

    /// The file that exists after a rotation of the certificates until a server starts.
    pub(crate) fn regenerate_flag(&self) -> PathBuf {
        self.tls("dynamic-cert-regenerate")
    }

    /// The path of k3s's SQLite file. The stand-in leaves it empty, as a marker that the data in `db/etcd` stands in
    /// for SQLite's.
    pub(crate) fn sqlite(&self) -> PathBuf {
        self.server("db/state.db")
    }

    /// Whether a datastore already exists. Like k3s, this checks for the write-ahead log.
    pub(crate) fn datastore_exists(&self) -> bool {
        self.etcd("member/wal").is_dir()
    }

    /// Creates the server's directories with the modes observed on real k3s.
    pub(crate) fn make_server_dirs(&self) -> Result<(), FileError> {
        for dir in ["cred", "db/etcd", "db/snapshots", "etc", "manifests", "static/charts", "tls/temporary-certs"] {
            make_dir(&self.server(dir), 0o700)?;
        }
        make_dir(&self.tls("etcd"), 0o755)
    }
}

/// `mkdir -p` with a mode for what is created.
pub(crate) fn make_dir(path: &Path, mode: u32) -> Result<(), FileError> {
    fs::DirBuilder::new().recursive(true).mode(mode).create(path).map_err(|source| FileError {
        action: "mkdir",
        path: path.to_owned(),
        source,
    })
}

/// Writes a file atomically: a reader sees either the old or the new content.
pub(crate) fn write(path: &Path, mode: u32, content: &[u8]) -> Result<(), FileError> {
    let error = |action| move |source| FileError { action, path: path.to_owned(), source };
    if let Some(parent) = path.parent() {
        make_dir(parent, 0o755)?;
    }
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    let new = PathBuf::from(name);
    match fs::remove_file(&new) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(error("unlink")(e)),
        _ => {}
    }
    fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&new)
        .and_then(|mut file| {
            file.write_all(content)?;
            file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode))
        })
        .map_err(error("write"))?;
    fs::rename(&new, path).map_err(error("rename"))
}

pub(crate) fn read(path: &Path) -> Result<String, FileError> {
    fs::read_to_string(path).map_err(|source| FileError { action: "open", path: path.to_owned(), source })
}

/// A file's text, or `None` if it does not exist.
pub(crate) fn read_if_exists(path: &Path) -> Result<Option<String>, FileError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(FileError { action: "open", path: path.to_owned(), source }),
    }
}

/// Removes a file if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), FileError> {
    match fs::remove_file(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(FileError { action: "unlink", path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}

/// Points `link` at `target`, replacing what was there.
pub(crate) fn symlink(target: &Path, link: &Path) -> Result<(), FileError> {
    remove(link)?;
    std::os::unix::fs::symlink(target, link).map_err(|source| FileError {
        action: "symlink",
        path: link.to_owned(),
        source,
    })
}
