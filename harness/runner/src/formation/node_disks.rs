//! Creates the files that a new VM starts with: its disks, and for the user's own image its firmware and kernel.

use camino::{Utf8Path, Utf8PathBuf};
use images::file_system::copy;
use images::ovmf::{self, Ovmf};
use lab::OwnedTools;
use model::plan::NodePlan;
use record::blocking::{blocking, run_cancellable};
use record::exit::Blame;
use record::failure::Failure;

/// Creates every file of `VmSpec::state_files`, except those of `way_in::create_disks`.
pub(super) async fn create(node: &NodePlan, tools: &OwnedTools) -> Result<(), Failure> {
    create_disks(node, tools).await?;
    let planned = node.clone();
    blocking(move || copy_boot_files(&planned)).await.map_err(|failure| failure.on(&node.name))
}

/// Creates the root disk and the extra disks.
pub(super) async fn create_disks(node: &NodePlan, tools: &OwnedTools) -> Result<(), Failure> {
    let (planned, tools) = (node.clone(), tools.clone());
    let created = run_cancellable(move || async move { create_files(&planned, &tools).await }).await;
    created.map_err(|error| {
        Failure::from_error(Blame::Environment, "failed to create the disk overlay", &error).on(&node.name)
    })
}

async fn create_files(node: &NodePlan, tools: &OwnedTools) -> Result<(), images::Error> {
    let size_mib = node.own_image.as_ref().and_then(|own| own.disk_mib).map(u64::from);
    let writable = || node.vm.disks.iter().filter(|disk| !disk.read_only);
    for (base, path) in writable().filter_map(|disk| Some((disk.backing.as_ref()?, &disk.path))) {
        images::overlay::create(base, path, size_mib, tools).await?;
    }
    for (disk, mib) in writable().filter(|disk| disk.backing.is_none()).zip(&node.extra_disks_mib) {
        images::overlay::create_empty(&disk.path, u64::from(*mib), tools).await?;
    }
    Ok(())
}

fn copy_boot_files(node: &NodePlan) -> Result<(), Failure> {
    let Some(own) = &node.own_image else { return Ok(()) };
    let copied = |from: &Utf8Path, to: &Utf8PathBuf| {
        copy(from, to)
            .map_err(|error| Failure::from_error(Blame::Environment, format!("failed to copy {from}"), &error))
    };
    if let Some(uefi) = node.vm.uefi() {
        let Ovmf { code, vars, .. } = firmware(node.vm.arch, uefi.secure_boot)?;
        copied(&code, &uefi.code)?;
        copied(&vars, &uefi.vars)?;
    }
    for (file, to) in own.kernel.iter().zip(&node.vm.kernel).chain(own.initrd.iter().zip(&node.vm.initrd)) {
        copied(&file.path, to)?;
        if support::files::sha256_file(to).ok() != file.sha256 {
            let failure = Failure::environment(format!("{} has changed since the run started", file.path));
            return Err(failure.hint("wait until the build of the file has finished"));
        }
    }
    Ok(())
}

/// Finds this host's UEFI firmware.
pub(super) fn firmware(arch: kvm::Arch, secure_boot: bool) -> Result<Ovmf, Failure> {
    ovmf::find(arch, secure_boot).map_err(|error| Failure::environment(error.to_string()).hint(error.hint()))
}
