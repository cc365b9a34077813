//! `k3s etcd-snapshot`: takes, lists and deletes snapshots of this server's datastore.
//! Names and lines are those of k3s `pkg/cli/etcdsnapshot` and `pkg/etcd`.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use crate::cli::{Local, SnapshotCommand};
use crate::etcd::client::EtcdClient;
use crate::etcd::process::client_endpoint;
use crate::etcd::snapshot::{self, SnapshotError};
use crate::exit::Exit;
use crate::layout::{self, FileError};
use crate::server;
use crate::tls::TlsError;
use crate::{host, logfmt};

#[derive(Debug, thiserror::Error)]
enum SnapshotsError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("{}: {source}", path.display())]
    Folder { path: PathBuf, source: std::io::Error },
    #[error("no client URL found in the etcd configuration")]
    NoEndpoint,
    #[error("invalid snapshot name {0:?}")]
    Name(String),
}

pub(crate) async fn run(command: &SnapshotCommand, local: &Local) -> Exit {
    let result = match command {
        SnapshotCommand::Save(prefix) => save(local, prefix).await,
        SnapshotCommand::List => list(&local.snapshots).map(|text| crate::print(&text)),
        SnapshotCommand::Delete(names) => delete(&local.snapshots, names),
    };
    result.map_or_else(|error| Exit::Error(error.to_string()), |()| Exit::Clean)
}

/// The node's name as the server uses it, which may differ from the host name.
fn node_name(local: &Local) -> Result<String, FileError> {
    let member = layout::read_if_exists(&local.layout.etcd("name"))?;
    let name = member.as_deref().and_then(|m| m.trim().rsplit_once('-')).map(|(name, _)| name.to_owned());
    Ok(name.or_else(host::hostname).unwrap_or_default())
}

async fn save(local: &Local, prefix: &str) -> Result<(), SnapshotsError> {
    let name = format!("{prefix}-{}-{}", node_name(local)?, Timestamp::now().as_second());
    if prefix.is_empty() || prefix.contains('/') {
        return Err(SnapshotsError::Name(prefix.to_owned()));
    }
    let folder = &local.snapshots;
    // Like k3s, it creates only the default folder.
    let created = match *folder == local.layout.server("db/snapshots") {
        true => fs::DirBuilder::new().recursive(true).mode(0o700).create(folder),
        false => fs::metadata(folder).map(drop),
    };
    created.map_err(|source| SnapshotsError::Folder { path: folder.clone(), source })?;
    let path = folder.join(&name);
    let endpoint = client_endpoint(&local.layout)?.ok_or(SnapshotsError::NoEndpoint)?;
    let etcd = EtcdClient::new(endpoint, server::etcd_tls(&local.layout)?);
    snapshot::save(&etcd, &path).await?;
    logfmt::info(format!("Snapshot {name} saved."));
    Ok(())
}

fn list(folder: &Path) -> Result<String, SnapshotsError> {
    let error = |source| SnapshotsError::Folder { path: folder.to_owned(), source };
    let mut rows = Vec::new();
    match fs::read_dir(folder) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
        Err(source) => return Err(error(source)),
        Ok(entries) => {
            for entry in entries {
                let entry = entry.map_err(error)?;
                let metadata = entry.metadata().map_err(error)?;
                let modified = metadata.modified().ok().and_then(|m| Timestamp::try_from(m).ok()).unwrap_or_default();
                let location = format!("file://{}", entry.path().display());
                let name = entry.file_name().to_string_lossy().into_owned();
                rows.push((
                    modified.as_second(),
                    [name, location, metadata.len().to_string(), format!("{modified:.0}")],
                ));
            }
        }
    }
    rows.sort();
    let head = ["Name", "Location", "Size", "Created"].map(str::to_owned);
    let rows: Vec<_> = std::iter::once(head).chain(rows.into_iter().map(|(_, row)| row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let widths = [width(0), width(1), width(2)];
    let line = |[name, location, size, created]: &[String; 4]| {
        format!("{name:0$} {location:1$} {size:2$} {created}\n", widths[0], widths[1], widths[2])
    };
    Ok(rows.iter().map(line).collect())
}

fn delete(folder: &Path, names: &[String]) -> Result<(), SnapshotsError> {
    for name in names {
        if name.contains('/') || name.starts_with('.') {
            return Err(SnapshotsError::Name(name.clone()));
        }
        let path = folder.join(name);
        match fs::remove_file(&path) {
            Ok(()) => logfmt::info(format!("Snapshot {name} deleted.")),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => logfmt::warn(format!("Snapshot {name} not found.")),
            Err(source) => return Err(SnapshotsError::Folder { path, source }),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_are_listed_as_k3s_lists_them_and_deleted_by_name() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("on-demand-a-1"), "12345").unwrap();
        let text = list(dir.path()).unwrap();
        let lines: Vec<Vec<&str>> = text.lines().map(|l| l.split_whitespace().collect()).collect();
        assert_eq!(lines[0], ["Name", "Location", "Size", "Created"]);
        assert_eq!((lines[1][0], lines[1][2]), ("on-demand-a-1", "5"));
        assert!(lines[1][1].starts_with("file:///") && lines[1][3].ends_with('Z'), "{text}");

        assert!(delete(dir.path(), &["../x".to_owned()]).is_err());
        delete(dir.path(), &["on-demand-a-1".to_owned(), "nothing".to_owned()]).unwrap();
        assert_eq!(list(dir.path()).unwrap().lines().count(), 1);
        assert_eq!(list(&dir.path().join("none")).unwrap().lines().count(), 1);
    }
}
