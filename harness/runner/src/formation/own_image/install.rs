//! Copies files into a running machine: a k3s with its container images, and the scenario's files.

use std::time::Duration;

use camino::Utf8Path;
use guest::answers::machine::Inspection;
use guest::{Guest, GuestError, quote};
use model::guest_files::GuestFile;
use model::plan::{FilePlan, NodePlan};
use record::exit::Blame;
use record::failure::Failure;

use super::script::{SCRIPT_MAX, TOO_SMALL_HINT, with_hint};
use crate::context::machines::keep;
use crate::context::{Context, DependsOn, guest_failure};
use crate::steps::copy_to_guest;

const MIB: u64 = 1024 * 1024;
/// The space that a release of k3s needs for the programs that it unpacks at its first start.
const UNPACKED_K3S_MIB: u64 = 250;
/// How long copying one MiB may take, on hardware.
const COPY_MAX_PER_MIB: Duration = Duration::from_millis(200);

/// The total size of files on this host, in MiB.
pub(super) async fn size_mib(files: impl Iterator<Item = &GuestFile>) -> Result<u64, Failure> {
    let mut bytes = 0;
    for GuestFile { path, .. } in files {
        let unreadable = |error| Failure::from_error(Blame::Environment, format!("failed to read {path}"), &error);
        bytes += tokio::fs::metadata(path).await.map_err(unreadable)?.len();
    }
    Ok(bytes.div_ceil(MIB))
}

/// How long copying so many MiB may take, on hardware.
pub(super) fn copying_max(mib: u64) -> Duration {
    COPY_MAX_PER_MIB.saturating_mul(u32::try_from(mib).unwrap_or(u32::MAX))
}

/// Checks that a machine has space for `copied_mib`, and for a k3s that `unpacks` its programs.
pub(super) fn check_space(node: &str, machine: &Inspection, copied_mib: u64, unpacks: bool) -> Result<(), Failure> {
    let needed = copied_mib + if unpacks { UNPACKED_K3S_MIB } else { 0 };
    match machine.free_mib {
        Some(free) if free < needed => {
            let message = format!(
                "the file system of /var/lib/rancher on {node} is too small: {free} MiB are free, and k3s needs at \
                 least {needed} MiB"
            );
            Err(Failure::new(Blame::Configuration, message).hint(TOO_SMALL_HINT))
        }
        _ => Ok(()),
    }
}

fn not_written(path: &str, error: &GuestError) -> Failure {
    with_hint(guest_failure(DependsOn::Scenario, format!("failed to write {path}"), error))
}

async fn make_folder_of(cx: &Context, guest: &Guest, path: &str) -> Result<(), Failure> {
    let folder = Utf8Path::new(path).parent().map_or("/", Utf8Path::as_str);
    let made = guest.exec_ok(&format!("umask 022; mkdir -p {}", quote(folder)), cx.limit(SCRIPT_MAX)).await;
    made.map(drop).map_err(|error| not_written(path, &error))
}

/// Copies files of this host.
pub(super) async fn copy(cx: &Context, guest: &Guest, files: &[GuestFile]) -> Result<(), Failure> {
    for GuestFile { path, guest_path, mode, sha256 } in files {
        make_folder_of(cx, guest, guest_path).await?;
        copy_to_guest(guest, path, guest_path, *mode).await.map_err(|error| not_written(guest_path, &error))?;
        cx.changed(guest.node(), format!("installed {guest_path} (sha256 {})", sha256.get(..12).unwrap_or_default()));
    }
    Ok(())
}

/// Writes one of the scenario's files.
pub(super) async fn write(cx: &Context, guest: &Guest, node: &NodePlan, file: &FilePlan) -> Result<(), Failure> {
    make_folder_of(cx, guest, &file.path).await?;
    let mode = u32::from_str_radix(&file.mode, 8).unwrap_or(0o644);
    let limit = cx.limit(SCRIPT_MAX + copying_max(file.bytes / MIB));
    let written = guest.write_file_then(&file.path, mode, &file.content, &keep(node, &file.path), limit).await;
    written.map_err(|error| not_written(&file.path, &error))?;
    cx.changed(guest.node(), format!("wrote the scenario's file {}", file.path));
    Ok(())
}
