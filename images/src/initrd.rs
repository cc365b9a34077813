//! Builds the initrd of guests: the drivers of their disks, a static busybox, and one script that mounts the root file
//! system and unpacks the seed over it.

use std::collections::BTreeSet;

use machine::Arch;
use model::contract::{EARLY_NETWORK_PATH, ROOT_SERIAL, SEED_FAILED_MARK, SEED_ID_PATH, SEED_OK_MARK, SEED_SERIAL};

use crate::cpio::Archive;

/// Modules that every guest needs before its root is mounted, plus the network and random number drivers. Loading those
/// here saves udev from doing it.
const MODULES: &[&str] = &["virtio_pci", "virtio_blk", "ext4", "virtio_net", "virtio_rng"];

/// Modules that are loaded first if the kernel has them. ext4 requests this one by name when it mounts, which
/// `modules.dep` does not show. Kernels for real machines have both as modules.
const PRELOADED: &[&str] = &["crc32c_generic"];

/// Maximum number of modules that are loaded, including dependencies.
const MAX_MODULES: usize = 64;

/// The busybox applets that the script uses.
const APPLETS: &[&str] =
    &["sh", "mount", "insmod", "tar", "rm", "mkdir", "mknod", "ifconfig", "sleep", "sync", "switch_root", "poweroff"];

/// The kernel's modules as its own lists describe them.
#[derive(Debug)]
pub(crate) struct ModuleLists<'a> {
    /// `modules.dep`: `path: dependency paths…`, where the last dependency has to be loaded first.
    pub(crate) dep: &'a str,
    /// `modules.builtin`: paths of the modules that are built into the kernel.
    pub(crate) builtin: &'a str,
}

impl ModuleLists<'_> {
    /// The files to load, in this order, for [`MODULES`]. `Err` is the name of a module the kernel does not have.
    ///
    /// The driver that reports a panic to QEMU comes last, if the kernel has it. udev would not load it, since it is only
    /// triggered for disks and network links.
    pub(crate) fn load_order(&self, arch: Arch) -> Result<Vec<String>, String> {
        let mut order: Vec<String> = Vec::new();
        let mut seen = BTreeSet::new();
        let is_available = |wanted: &&&str| self.dep.lines().any(|line| is_module(line, wanted));
        let (before, optional) =
            (PRELOADED.iter().filter(is_available), Some(&arch.spec().panic_module).filter(is_available));
        for wanted in before.chain(MODULES).chain(optional) {
            if self.builtin.lines().any(|path| module_name(path) == *wanted) {
                continue;
            }
            let entry = self.dep.lines().find_map(|line| {
                let (path, needs) = line.split_once(':')?;
                (module_name(path) == *wanted).then_some((path, needs))
            });
            let (path, needs) = entry.ok_or_else(|| (*wanted).to_owned())?;
            // depmod lists all dependencies, including transitive ones, each before its own dependencies.
            for path in needs.split_whitespace().rev().chain(std::iter::once(path)) {
                if seen.insert(path.to_owned()) && order.len() < MAX_MODULES {
                    order.push(path.to_owned());
                }
            }
        }
        Ok(order)
    }
}

/// Whether a line of `modules.dep` is this module's.
fn is_module(line: &str, name: &str) -> bool {
    line.split_once(':').is_some_and(|(path, _)| module_name(path) == name)
}

/// A module's name is its file name without `.ko` and any compression suffix, with `-` replaced by `_`.
fn module_name(path: &str) -> String {
    let file = path.rsplit('/').next().unwrap_or(path);
    file.split(".ko").next().unwrap_or(file).replace('-', "_")
}

/// Builds the initrd. It is not compressed: an emulated CPU would lose more time by unpacking it than the smaller file
/// saves.
pub(crate) fn build(busybox: &[u8], modules: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut archive = Archive::default();
    for folder in ["bin", "dev", "proc", "sys", "root", "modules"] {
        archive.folder(folder);
    }
    archive.file("bin/busybox", 0o755, busybox);
    for applet in APPLETS {
        archive.link(&format!("bin/{applet}"), "busybox");
    }
    let mut files = Vec::new();
    for (index, (path, content)) in modules.iter().enumerate() {
        let file = format!("modules/{index:02}-{}", path.rsplit('/').next().unwrap_or(path));
        archive.file(&file, 0o644, content);
        files.push(format!("/{file}"));
    }
    archive.file("init", 0o755, script(&files).as_bytes());
    archive.finish()
}

/// The script the kernel runs first.
///
/// A guest without its seed would come up with the identity of another node. If the seed cannot be unpacked, the script
/// therefore prints the reason on the console and turns the guest off.
pub(crate) fn script(modules: &[String]) -> String {
    let (id_file, modules) = (SEED_ID_PATH.trim_start_matches('/'), modules.join(" "));
    format!(
        "#!/bin/sh\nmodules='{modules}' root_serial={ROOT_SERIAL} seed_serial={SEED_SERIAL} id_file={id_file}\n\
         early_network={EARLY_NETWORK_PATH} ok_mark='{SEED_OK_MARK}' failed_mark='{SEED_FAILED_MARK}'\n{}",
        include_str!("initrd.sh")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEP: &str = "kernel/drivers/virtio/virtio.ko: kernel/drivers/virtio/virtio_ring.ko\n\
        kernel/drivers/virtio/virtio_ring.ko:\n\
        kernel/drivers/virtio/virtio_pci.ko: kernel/drivers/virtio/virtio.ko kernel/drivers/virtio/virtio_ring.ko\n\
        kernel/drivers/char/hw_random/virtio-rng.ko: kernel/drivers/virtio/virtio.ko kernel/drivers/virtio/virtio_ring.ko\n\
        kernel/drivers/net/virtio_net.ko.xz: kernel/net/core/failover.ko kernel/drivers/virtio/virtio.ko kernel/drivers/virtio/virtio_ring.ko\n\
        kernel/drivers/block/virtio_blk.ko: kernel/drivers/virtio/virtio.ko kernel/drivers/virtio/virtio_ring.ko\n";

    #[test]
    fn dependencies_come_first_and_once() {
        let lists = ModuleLists { dep: DEP, builtin: "kernel/fs/ext4/ext4.ko\n" };
        let order = lists.load_order(Arch::Amd64).unwrap();
        let names: Vec<String> = order.iter().map(|path| module_name(path)).collect();
        assert_eq!(
            names,
            ["virtio_ring", "virtio", "virtio_pci", "virtio_blk", "failover", "virtio_net", "virtio_rng"]
        );
    }

    #[test]
    fn crc32c_is_loaded_before_ext4() {
        let dep = format!("{DEP}kernel/fs/ext4/ext4.ko: kernel/fs/jbd2/jbd2.ko\nkernel/crypto/crc32c_generic.ko:\n");
        let order = ModuleLists { dep: &dep, builtin: "" }.load_order(Arch::Amd64).unwrap();
        assert_eq!(module_name(&order[0]), "crc32c_generic", "{order:?}");
        assert!(order.iter().any(|path| module_name(path) == "ext4"));
    }

    #[test]
    fn pvpanic_is_loaded_if_available() {
        let dep = format!("{DEP}kernel/drivers/misc/pvpanic/pvpanic-mmio.ko: kernel/drivers/misc/pvpanic/pvpanic.ko\n");
        let lists = ModuleLists { dep: &dep, builtin: "kernel/fs/ext4/ext4.ko\n" };
        let order = lists.load_order(Arch::Amd64).unwrap();
        assert_eq!(order.last().map(|path| module_name(path)).as_deref(), Some("pvpanic_mmio"), "{order:?}");
    }

    #[test]
    fn a_kernel_without_a_module_is_named() {
        let lists = ModuleLists { dep: DEP, builtin: "" };
        assert_eq!(lists.load_order(Arch::Amd64), Err("ext4".to_owned()));
    }

    #[test]
    fn the_script_is_valid_shell_and_loads_in_order() {
        let script = script(&["/modules/00-a.ko".to_owned(), "/modules/01-b.ko".to_owned()]);
        assert!(script.contains("modules='/modules/00-a.ko /modules/01-b.ko'"), "{script}");
        assert!(script.contains("ok_mark='harness-seed: ok '"), "{script}");
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("init");
        std::fs::write(&path, &script).unwrap();
        let checked = std::process::Command::new("sh").arg("-n").arg(&path).output().unwrap();
        assert!(checked.status.success(), "{checked:?}");
    }
}
