//! Checks the disks of a frozen lab, and finds the images that they are overlays on.

use std::collections::BTreeMap;
use std::io::Read as _;

use camino::Utf8Path;
use images::{FrozenCluster, Store};
use kvm::{DiskFormat, VmSpec};
use model::plan::Plan;
use record::error::CommandError;
use record::exit::Blame;

use super::LabFile;
use crate::warm_start::frozen_files::name_of;
use crate::warm_start::lab_images::LabImages;

/// Validates the names and disks of a plan. A lab may come from another host, and must only access its own files.
pub(super) fn check_plan(plan: &Plan, cluster: &FrozenCluster) -> Result<(), CommandError> {
    let refused = |what: String| Err(CommandError::plain(Blame::Configuration, format!("invalid frozen lab: {what}")));
    for node in &plan.nodes {
        let is_consistent = node.vm.name == node.name && node.vm.platform.is_some() == node.own_image.is_some();
        if !model::scenario::is_name(&node.name) || !is_consistent {
            return refused(format!("machine {:?} has an invalid name or disk", node.name));
        }
        if let Some(file) = foreign_file(&node.vm) {
            return refused(format!("machine {:?} may not use a file named {file:?}", node.name));
        }
        for disk in node.vm.disks.iter().filter(|disk| disk.format == DiskFormat::Qcow2) {
            let file = cluster.path(&name_of(&disk.path));
            // The command line sets the backing file of an overlay, which overrides the one in its header.
            if disk.backing.is_none() && names_backing_file(&file).unwrap_or(true) {
                return refused(format!("machine {:?} has an invalid name or disk", node.name));
            }
            if images::overlay::has_external_data_file(&file).unwrap_or(true) {
                return refused(format!("{file} is not a disk created by the harness"));
            }
        }
    }
    Ok(())
}

/// The first file of a VM whose name is not one that a plan gives to such a file. The lab's folder also holds the
/// harness's own files, which a guest must not get as a disk or a console.
fn foreign_file(vm: &VmSpec) -> Option<String> {
    let disks = vm.disks.iter().map(|disk| (&disk.path, if disk.format == DiskFormat::Raw { "seed" } else { "qcow2" }));
    let mut files: Vec<_> = disks.chain([(&vm.console_log, "console"), (&vm.stderr_log, "stderr")]).collect();
    if let Some(platform) = &vm.platform {
        files.push((&platform.smbios, "smbios"));
        files.extend(platform.uefi.iter().flat_map(|uefi| [(&uefi.code, "uefi-code"), (&uefi.vars, "uefi-vars")]));
        files.extend(vm.kernel.iter().map(|kernel| (kernel, "kernel")));
        files.extend(vm.initrd.iter().map(|initrd| (initrd, "initrd")));
    }
    files.into_iter().find(|(path, kind)| path.extension() != Some(kind)).map(|(path, _)| name_of(path))
}

/// Whether a qcow2 file names a backing file: bytes 8 to 15 are the offset of that name (QEMU, `docs/interop/qcow2.txt`).
fn names_backing_file(disk: &Utf8Path) -> std::io::Result<bool> {
    let mut header = [0; 16];
    std::fs::File::open(disk)?.read_exact(&mut header)?;
    Ok(header[8..] != [0; 8])
}

/// Finds the recipe's image and the user's own disks in the store.
pub(super) fn find(store: &Store, lab: &LabFile) -> Result<LabImages, CommandError> {
    let failed = |error: images::Error| CommandError::new(Blame::Environment, "failed to read the frozen lab", &error);
    let missing = || CommandError::plain(Blame::Environment, "the base image of the lab's disks is missing");
    let mut images = LabImages { recipe: None, others: BTreeMap::new(), disks: BTreeMap::new(), installed: Vec::new() };
    if lab.plan.nodes.iter().any(|node| node.own_image.is_none()) {
        let (id, root_sha256) = lab.image.as_ref().zip(lab.root_sha256.as_ref()).ok_or_else(missing)?;
        images.recipe = Some(store.image_with_content(id, root_sha256).map_err(failed)?.ok_or_else(missing)?);
    }
    for recipe in lab.plan.nodes.iter().filter_map(|node| node.recipe.as_ref()) {
        let (id, root_sha256) = lab.other_images.get(recipe).ok_or_else(missing)?;
        images
            .others
            .insert(recipe.clone(), store.image_with_content(id, root_sha256).map_err(failed)?.ok_or_else(missing)?);
    }
    for (node, own) in lab.plan.own_images() {
        let disk = store.disk(own.content.as_ref().ok_or_else(missing)?).map_err(failed)?;
        images.disks.insert(node.name.clone(), disk.ok_or_else(missing)?);
    }
    Ok(images)
}

#[cfg(test)]
mod tests {
    use images::ClusterName;
    use kvm::DiskSpec;

    use super::*;

    #[test]
    fn a_machine_may_not_use_the_files_of_the_harness() {
        let vm = model::plan::testing::plan_with_own_image("smoke").nodes.remove(0).vm;
        assert_eq!(
            (foreign_file(&vm), foreign_file(&model::plan::testing::plan_of("smoke").nodes[0].vm)),
            (None, None)
        );
        let changes: [fn(&mut VmSpec) -> &mut camino::Utf8PathBuf; 4] = [
            |vm| &mut vm.disks[0].path,
            |vm| &mut vm.console_log,
            |vm| &mut vm.stderr_log,
            |vm| &mut vm.platform.as_mut().unwrap().smbios,
        ];
        for file_of in changes {
            let mut vm = vm.clone();
            *file_of(&mut vm) = "/labs/x/lab.json.part".into();
            assert_eq!(foreign_file(&vm).as_deref(), Some("lab.json.part"));
        }
    }

    #[test]
    fn an_extra_disk_may_not_name_a_file_of_the_host() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
        let place = store.new_cluster(1).unwrap().unwrap();
        let files = [("server-1.qcow2", 1), ("server-1.agent.qcow2", 0), ("empty.qcow2", 0), ("overlay.qcow2", 1)];
        let files = files.map(|(file, offset)| {
            std::fs::write(place.dir().join(file), [b"QFI\xfb".as_slice(), &[0; 11], &[offset], &[0; 64]].concat())
                .unwrap();
            file.to_owned()
        });
        let [id, image] = ["ab", "cd"].map(|pair| pair.repeat(16));
        let name = ClusterName { id, scenario: "mine".to_owned(), k3s: "v1".to_owned(), image };
        place.register(&name, &files).unwrap();
        let cluster = store.cluster(&name.id).unwrap().unwrap();
        let is_accepted = |file: &str| {
            let mut plan = model::plan::testing::plan_with_own_image("smoke");
            let disks = &mut plan.nodes[0].vm.disks;
            disks.push(DiskSpec { path: file.into(), backing: None, ..disks[0].clone() });
            check_plan(&plan, &cluster).is_ok()
        };
        assert_eq!(["empty.qcow2", "overlay.qcow2", "missing.qcow2"].map(is_accepted), [true, false, false]);
    }
}
