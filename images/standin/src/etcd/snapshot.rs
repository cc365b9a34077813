//! Saves and restores snapshots of the datastore in etcd's own format: its database, followed by the SHA-256 of that.
//! `etcdctl` can read these snapshots, and those of a real k3s can be restored here.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN, digest};
use serde_json::Value;

use crate::etcd::bolt::{self, BoltError};
use crate::etcd::client::{EtcdClient, EtcdError};
use crate::http_client::NetError;
use crate::json_lines::Lines;

/// How long etcd may send nothing.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest database that can be restored; etcd's own limit is 2 GiB.
const MAX_DATABASE_BYTES: u64 = 512 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error("{path}: {source}", path = path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error("{path}: {source}", path = path.display())]
    Database { path: PathBuf, source: BoltError },
    #[error("{path}: the snapshot is damaged: integrity check failed", path = .0.display())]
    Damaged(PathBuf),
    #[error("{path}: the snapshot is larger than {MAX_DATABASE_BYTES} bytes", path = .0.display())]
    TooLarge(PathBuf),
}

fn file_error(path: &Path) -> impl Fn(std::io::Error) -> SnapshotError + '_ {
    |source| SnapshotError::File { path: path.to_owned(), source }
}

/// Writes the current content of the datastore to `path`. The file appears only when it is complete.
pub(crate) async fn save(etcd: &EtcdClient, path: &Path) -> Result<(), SnapshotError> {
    let part = path.with_extension("part");
    let result = receive(etcd, &part).await;
    if result.is_err() {
        // An incomplete file is of no use. Removing it fails if it was never created.
        let _ = fs::remove_file(&part);
    }
    result?;
    fs::rename(&part, path).map_err(file_error(path))
}

async fn receive(etcd: &EtcdClient, path: &Path) -> Result<(), SnapshotError> {
    let error = file_error(path);
    let mut options = fs::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(path).map_err(&error)?;
    let response =
        etcd.http.open(Method::POST, "/v3/maintenance/snapshot", b"{}".to_vec()).await.map_err(EtcdError::from)?;
    if !response.status().is_success() {
        return Err(EtcdError::Refused(format!("snapshot: {}", response.status())).into());
    }
    let mut lines = Lines::new(response.into_body());
    // The digest at the end does not cover itself.
    let (mut digest, mut tail) = (Context::new(&SHA256), Vec::new());
    loop {
        let line = tokio::time::timeout(CHUNK_TIMEOUT, lines.next()).await.unwrap_or(Err(NetError::Timeout));
        let Some(line) = line.map_err(EtcdError::from)? else { break };
        let chunk = blob(&line)?;
        file.write_all(&chunk).map_err(&error)?;
        tail.extend(chunk);
        let done = tail.len().saturating_sub(SHA256_OUTPUT_LEN);
        digest.update(&tail[..done]);
        tail.drain(..done);
    }
    if digest.finish().as_ref() != tail {
        return Err(SnapshotError::Damaged(path.to_owned()));
    }
    file.sync_all().map_err(&error)
}

fn blob(line: &[u8]) -> Result<Vec<u8>, EtcdError> {
    let answer = |e: &dyn std::fmt::Display| EtcdError::Answer(e.to_string());
    let value: Value = serde_json::from_slice(line).map_err(|e| answer(&e))?;
    if let Some(error) = value.get("error") {
        return Err(EtcdError::Refused(error["message"].as_str().unwrap_or("snapshot failed").to_owned()));
    }
    STANDARD.decode(value["result"]["blob"].as_str().unwrap_or_default()).map_err(|e| answer(&e))
}

/// Makes `data_dir` the data directory of a new etcd member with the content of the snapshot at `path`.
pub(crate) fn restore(path: &Path, data_dir: &Path) -> Result<(), SnapshotError> {
    if fs::metadata(path).map_err(file_error(path))?.len() > MAX_DATABASE_BYTES {
        return Err(SnapshotError::TooLarge(path.to_owned()));
    }
    let mut bytes = fs::read(path).map_err(file_error(path))?;
    // Databases consist of whole pages, so the file's length shows whether a digest follows.
    let split = bytes.len().checked_sub(SHA256_OUTPUT_LEN).filter(|at| at % 512 == 0);
    let content = split.ok_or_else(|| SnapshotError::Damaged(path.to_owned()))?;
    if digest(&SHA256, &bytes[..content]).as_ref() != &bytes[content..] {
        return Err(SnapshotError::Damaged(path.to_owned()));
    }
    bytes.truncate(content);
    bolt::forget_cluster(&mut bytes).map_err(|source| SnapshotError::Database { path: path.to_owned(), source })?;
    let folder = data_dir.join("member/snap");
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder);
    made.map_err(file_error(&folder))?;
    let database = folder.join("db");
    let mut options = fs::OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(&database);
    let written = file.and_then(|mut file| file.write_all(&bytes).and_then(|()| file.sync_all()));
    written.map_err(file_error(&database))
}
