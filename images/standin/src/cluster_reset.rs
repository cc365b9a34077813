//! `k3s server --cluster-reset`: makes this server the only member of its cluster, with its current datastore or one
//! from a snapshot, and exits. Source: k3s `pkg/etcd/etcd.go` (`Reset`, `Restore`), `pkg/cluster/managed.go`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::bootstrap::{self, BootstrapError};
use crate::certificate_rotate::{self, RotateError};
use crate::cli::{Reset, Settings};
use crate::credentials::{self, CertsError};
use crate::etcd::client::{EtcdClient, EtcdError};
use crate::etcd::process::{EtcdProcess, EtcdSpec, EtcdStartError, Purpose, peer_url};
use crate::etcd::snapshot::{self, SnapshotError};
use crate::exit::{Exit, Stop};
use crate::http_client::Endpoint;
use crate::layout::{self, FileError};
use crate::logfmt;
use crate::server;
use crate::server_error::ServerError;
use crate::tls::TlsError;
use crate::token::{self, TokenError};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(200);
/// Maximum number of writes while waiting for etcd's first snapshot. Two are enough, but a slow disk takes a while.
const FIRST_WRITES: u32 = 600;
const ADDRESSES: &str = "k3s/apiaddresses";

#[derive(Debug, thiserror::Error)]
enum ResetError {
    #[error(
        "Managed etcd cluster membership was previously reset, please remove the cluster-reset flag and start k3s normally. If you need to perform another cluster reset, you must first manually delete the file at {}", .0.display()
    )]
    Again(PathBuf),
    #[error("etcd: snapshot path does not exist: {}", .0.display())]
    NoSnapshot(PathBuf),
    #[error("etcd: snapshot path must be a file, not a directory: {}", .0.display())]
    Directory(PathBuf),
    #[error("cluster-reset was requested, but there is no datastore to reset")]
    NoDatastore,
    #[error("etcd failed to take a snapshot of the restored datastore")]
    NoLog,
    #[error("{}: {source}", path.display())]
    Move { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error("cluster reset failed to back up server TLS dir: {0}")]
    Backup(#[from] RotateError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Certs(#[from] CertsError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Start(#[from] EtcdStartError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Etcd(#[from] EtcdError),
}

pub(crate) async fn run(settings: &Arc<Settings>, reset: &Reset, stop: &mut Stop) -> Exit {
    let mut etcd = None;
    let exit = tokio::select! {
        result = work(settings, reset, &mut etcd) => match result {
            Ok(()) => Exit::request_shutdown(
                "Managed etcd cluster membership has been reset, restart without --cluster-reset flag now. \
                 Backup and delete ${datadir}/server/db on each peer etcd server and rejoin the nodes",
            ),
            Err(error) => {
                Exit::failed_start(format!("starting kubernetes: failed to start cluster: start managed database: {error}"))
            }
        },
        () = stop.wait() => Exit::Clean,
    };
    if let Some(etcd) = etcd {
        etcd.stop().await;
    }
    exit
}

async fn work(settings: &Arc<Settings>, reset: &Reset, running: &mut Option<EtcdProcess>) -> Result<(), ResetError> {
    let layout = &settings.layout;
    let flag = layout.reset_flag();
    match &reset.snapshot {
        Some(path) if !path.exists() => return Err(ResetError::NoSnapshot(path.clone())),
        Some(path) if path.is_dir() => return Err(ResetError::Directory(path.clone())),
        None if flag.exists() => return Err(ResetError::Again(flag)),
        None if !layout.datastore_exists() => return Err(ResetError::NoDatastore),
        _ => {}
    }
    layout.make_server_dirs()?;
    let password = server::password(settings)?;
    credentials::ensure(settings, false)?;
    if let Some(path) = &reset.snapshot {
        restore(settings, path)?;
    }
    // Use a new name: otherwise a former member could mistake this member for itself.
    let name = format!("{}-{}", settings.node_name, token::random_hex(4)?);
    layout::write(&layout.etcd("name"), 0o600, name.as_bytes())?;
    layout::write(&flag, 0o600, b"")?;
    let spec = EtcdSpec {
        layout,
        name: &name,
        node_ip: settings.node_ip,
        loopback: settings.loopback,
        initial: reset.snapshot.is_some().then(|| (format!("{name}={}", peer_url(settings.node_ip)), false)),
        purpose: if reset.snapshot.is_some() { Purpose::Restore } else { Purpose::Reset },
        timing: &settings.timing,
        fsync: !settings.keep_host,
    };
    let etcd = running.insert(EtcdProcess::start(&spec)?);
    server::wait_for_etcd(etcd).await?;
    let client = EtcdClient::new(Endpoint::of(settings.loopback, 2379), server::etcd_tls(layout)?);
    // etcd publishes the new name in the cluster a moment after the start.
    while !matches!(client.member_list(CALL_TIMEOUT).await?.as_slice(), [only] if only.name == name) {
        tokio::time::sleep(RETRY).await;
    }
    if reset.snapshot.is_some() {
        force_first_snapshot(&client, &layout.etcd("member/snap")).await?;
    }
    let backup = certificate_rotate::back_up_server(layout)?;
    logfmt::info(format!("Cluster reset: backing up certificates directory to {}", backup.display()));
    // A snapshot may come from another server. Its authorities are then those of this cluster.
    if bootstrap::load(&client, layout, &password).await? {
        credentials::ensure(settings, true)?;
    }
    Ok(credentials::write_secrets(layout, &password, false)?)
}

/// Writes until etcd has taken its own snapshot: see [`Purpose::Restore`].
async fn force_first_snapshot(etcd: &EtcdClient, folder: &Path) -> Result<(), ResetError> {
    let has_snapshot = || {
        let mut entries = fs::read_dir(folder).into_iter().flatten().flatten();
        entries.any(|entry| entry.path().extension().is_some_and(|e| e == "snap"))
    };
    for _ in 0..FIRST_WRITES {
        // Like k3s, this clears the list of the servers' addresses.
        etcd.put(ADDRESSES, b"", CALL_TIMEOUT).await?;
        if has_snapshot() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(ResetError::NoLog)
}

/// Builds a datastore from the snapshot and replaces the existing one with it. An unusable snapshot changes nothing.
fn restore(settings: &Settings, snapshot: &Path) -> Result<(), ResetError> {
    let (data, new) = (settings.layout.server("db/etcd"), settings.layout.server("db/etcd-new"));
    let error = |path: &Path| {
        let path = path.to_owned();
        move |source| ResetError::Move { path, source }
    };
    // Left by a restore that was interrupted.
    if new.exists() {
        fs::remove_dir_all(&new).map_err(error(&new))?;
    }
    layout::make_dir(&new, 0o700)?;
    snapshot::restore(snapshot, &new)?;
    let old = settings.layout.server(&format!("db/etcd-old-{}", jiff::Timestamp::now().as_second()));
    fs::rename(&data, &old).map_err(error(&data))?;
    logfmt::info(format!("Pre-restore etcd database moved to {}", old.display()));
    fs::rename(&new, &data).map_err(error(&new))
}
