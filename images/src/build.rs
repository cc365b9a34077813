//! Builds guest images in two stages: first packages are installed into a root file system, then an image is created
//! from it.
//!
//! The store keeps the results of both stages by digest. The first (mmdebstrap) depends only on the suite and the
//! packages and takes most of the time. The second adds files and binaries and takes seconds, so trying another k3s
//! binary costs seconds.

use std::fs::File;
use std::io::{BufWriter, Read, Write};
use std::path::Path;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use model::contract::IMAGE_ID_PATH;
use serde::Serialize;
use sha2::{Digest, Sha256};
use tar::EntryType;

use crate::emulation::BuildEnvironment;
use crate::error::Error;
use crate::frozen_clusters::only_for_its_owner;
use crate::initrd::{self, ModuleLists};
use crate::manifest::{DigestKind, FileEntry};
use crate::namespaces::{Builder, Scratch};
use crate::payload::GuestBinary;
use crate::recipe::Recipe;
use crate::rootfs::{self, AptSetup, RootfsSpec, apt_folder, apt_options, apt_sources};
use crate::rootfs_tar::Tree;
use crate::shared_libraries::{Missing, Needs};
use crate::store::ID_LEN;
use crate::tool::{ToolCommand, ToolRunner};
use crate::{elf, hex, k3s_data, units};

/// Version of the image build steps. Increase it when the same recipe produces a different image and no other part of
/// the key changes.
const BUILD_VERSION: u32 = 3;

/// The file name of a stored root file system.
pub(crate) const ROOTFS_TAR: &str = "rootfs.tar";
/// File of an image: the root file system.
pub(crate) const ROOT: &str = "root.raw";
/// File of an image: the kernel.
pub(crate) const KERNEL: &str = "vmlinuz";
/// File of an image: the initrd.
pub(crate) const INITRD: &str = "initrd.img";

/// Timeout for mmdebstrap. It takes 40 s on an idle 2-core machine with a nearby mirror.
const ROOTFS_DEADLINE: Duration = Duration::from_secs(1200);
/// The same for the other architecture, whose programs are emulated.
const EMULATED_ROOTFS_DEADLINE: Duration = Duration::from_secs(3600);
/// How often the progress of such a build is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// Timeout for unpacking and `mkfs.ext4`. They take 3 s on an idle 2-core machine.
const IMAGE_DEADLINE: Duration = Duration::from_secs(300);
/// How long `apt-config dump` may take.
const APT_CONFIG_DEADLINE: Duration = Duration::from_secs(20);

/// Disk space that the first stage needs: for the shipped recipe, a tree of 450 MiB and a tar of 290 MiB.
pub(crate) const ROOTFS_MIB: u64 = 768;
/// Disk space that the second stage needs, without the binaries: a tree and an image of 450 MiB each.
const IMAGE_MIB: u64 = 1024;

/// Unpacks a root file system, applies the overlay and creates an ext4 image from the tree. Device nodes are left out:
/// an unprivileged user cannot create them, and the guest has devtmpfs. The inode tables are zeroed here, where it
/// costs nothing, so that no guest does it in the background.
///
/// The tree's own `tar` unpacks the overlay in a chroot. The tree has symlinks with absolute targets (`/var/run`),
/// through which a recipe's file could otherwise end up on the host.
const IMAGE_SCRIPT: &str = r#"mkdir "$1/root"
tar --extract --file "$2" --directory "$1/root" --numeric-owner --same-permissions --exclude './dev/*'
chroot "$1/root" tar --extract --file - --numeric-owner --same-permissions --no-overwrite-dir < "$3"
exec mkfs.ext4 -q -F -t ext4 -L root -m 0 -i 32768 -J size=64 -E lazy_itable_init=0,lazy_journal_init=0,root_owner=0:0 -d "$1/root" "$4" "$5"m"#;

/// An event that a build reports while it runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum BuildEvent {
    /// The image is already in the store; nothing is built.
    Hit { id: String },
    /// A stored image, or its root file system, is damaged and is rebuilt.
    Discarded {
        id: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Another process has locked the store to build or remove something; this build waits for it.
    Waiting,
    /// A step of the build begins.
    Step {
        /// What it does, such as `computing checksums`.
        what: String,
    },
    /// The image has been built and registered.
    Built {
        id: String,
        /// How long it took, in milliseconds.
        elapsed_ms: u64,
    },
}

/// The callback that receives a build's events.
pub(crate) type OnEvent<'a> = &'a (dyn Fn(BuildEvent) + Send + Sync);

/// An image to be built: its inputs and its key.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) id: String,
    pub(crate) rootfs: RootfsSpec,
    pub(crate) rootfs_key: String,
    pub(crate) recipe: Recipe,
    pub(crate) binaries: Vec<(String, GuestBinary)>,
}

impl Plan {
    pub(crate) fn new(recipe: &Recipe, binaries: &[GuestBinary]) -> Result<Self, Error> {
        let binaries: Vec<(String, GuestBinary)> =
            recipe.place(binaries)?.into_iter().map(|(path, binary)| (path, binary.clone())).collect();
        let more = binaries.iter().flat_map(|(_, binary)| binary.extra_packages.iter().cloned());
        let rootfs = RootfsSpec::of(recipe, more);
        let mut recipe = recipe.clone();
        recipe.units.mask.extend(binaries.iter().flat_map(|(_, binary)| binary.masked_units.iter().cloned()));
        let rootfs_key = rootfs.key();
        let mut hash = Sha256::new();
        hash.update(format!("image {BUILD_VERSION} {rootfs_key}\n{IMAGE_SCRIPT}\n{}\n", initrd::script(&[])));
        // The recipe's fields have a fixed order and its maps are sorted, so equal recipes serialize identically.
        let text = serde_json::to_vec(&recipe)
            .map_err(|error| Error::Corrupt { path: recipe.name.clone().into(), reason: error.to_string() })?;
        hash.update((text.len() as u64).to_le_bytes());
        hash.update(text);
        for (path, binary) in &binaries {
            hash.update(format!("{path}\n{}\n", binary.sha256));
            if binary.unpack {
                hash.update("unpacked\n");
            }
            for file in &binary.files {
                hash.update(format!("file {} {:o}\n{}\n", file.guest_path, file.mode, file.sha256));
            }
        }
        let mut id = hex(&hash.finalize());
        id.truncate(ID_LEN);
        Ok(Self { id, rootfs, rootfs_key, recipe, binaries })
    }

    /// The label of the image's k3s binary, or `none` if it has no such binary.
    pub(crate) fn k3s(&self) -> String {
        self.binaries
            .iter()
            .find(|(_, binary)| binary.name == "k3s")
            .map_or_else(|| "none".to_owned(), |(_, binary)| binary.label.clone())
    }

    /// Rejects programs that could not start in the root file system `tar`, because it lacks their loader, a library or
    /// a symbol version. Does not read `tar` if all programs are linked statically, and passes if `tar` no longer
    /// exists.
    pub(crate) fn check_start(&self, tar: &Utf8Path) -> Result<(), Error> {
        let mut dynamic = Vec::new();
        for (_, binary) in &self.binaries {
            let needs = Needs::of(&binary.path).map_err(Error::io("read", &binary.path))?;
            if !needs.is_static() {
                dynamic.push((binary, needs));
            }
        }
        if dynamic.is_empty() || !tar.exists() {
            return Ok(());
        }
        let tree = Tree::open(tar)?;
        let binary_files = self.binaries.iter().flat_map(|(_, binary)| &binary.files).map(|file| &file.guest_path);
        let added_paths: Vec<&str> = self.recipe.files.keys().chain(binary_files).map(String::as_str).collect();
        for (binary, needs) in dynamic {
            if let Some(Missing { what, remedy }) = needs.missing(&tree, &added_paths)? {
                let (program, recipe) = (binary.label.clone(), self.recipe.name.clone());
                return Err(Error::CannotStart { program, recipe, what, remedy });
            }
        }
        Ok(())
    }

    /// Estimated peak disk usage of the build.
    pub(crate) fn wanted_mib(&self, has_rootfs: bool) -> u64 {
        let base = if has_rootfs { IMAGE_MIB } else { ROOTFS_MIB + IMAGE_MIB };
        // Each file exists three times: in the overlay's tar, in the tree and in the image.
        let files = self
            .binaries
            .iter()
            .flat_map(|(_, binary)| std::iter::once(&binary.path).chain(binary.files.iter().map(|file| &file.path)));
        let sizes = files.filter_map(|path| std::fs::metadata(path).ok()).map(|meta| meta.len() >> 20);
        let unpacked = self.binaries.iter().filter(|(_, binary)| binary.unpack).map(|_| k3s_data::USUAL_MIB);
        base + 3 * sizes.chain(unpacked).sum::<u64>()
    }

    /// Builds the image in `work` from the root file system `tar`. Returns the manifest entries for its files.
    pub(crate) async fn build_image(
        &self,
        tar: &Utf8Path,
        work: &Utf8Path,
        (environment, runner): (&BuildEnvironment, &dyn ToolRunner),
        on_event: OnEvent<'_>,
    ) -> Result<Vec<FileEntry>, Error> {
        let unpacks = self.binaries.iter().any(|(_, binary)| binary.unpack);
        on_event(step(format!("adding files and binaries{}", if unpacks { ", and unpacking k3s" } else { "" })));
        let overlay = work.join("overlay.tar");
        let (plan, tar_path, folder, overlay_path) = (self.clone(), tar.to_owned(), work.to_owned(), overlay.clone());
        blocking(move || plan.prepare(&tar_path, &folder, &overlay_path)).await?;

        on_event(step("creating the file system".to_owned()));
        let tree_mib = file_size_mib(tar)? + file_size_mib(&overlay)?;
        environment.builder.require_scratch_memory(tree_mib)?;
        let scratch = make_scratch(work)?;
        let root = work.join(ROOT);
        let args = [tar.to_string(), overlay.to_string(), root.to_string(), self.recipe.disk_mib.to_string()];
        let command = environment.command("image", &Scratch::at(&scratch).holding(tree_mib), IMAGE_SCRIPT, &args);
        let command = command.log(work.join("image.log"));
        run(runner, "create the file system", "mkfs.ext4", command.deadline(IMAGE_DEADLINE)).await?;

        on_event(step("computing checksums".to_owned()));
        std::fs::remove_file(&overlay).map_err(Error::io("remove", &overlay))?;
        let work = work.to_owned();
        blocking(move || {
            [(ROOT, DigestKind::Sparse), (KERNEL, DigestKind::Full), (INITRD, DigestKind::Full)]
                .into_iter()
                .map(|(name, digest)| FileEntry::seal(&work, name, digest))
                .collect()
        })
        .await
    }

    /// Writes kernel, initrd and the overlay's tar.
    fn prepare(&self, tar: &Utf8Path, folder: &Utf8Path, overlay: &Utf8Path) -> Result<(), Error> {
        let lacks =
            |what: &str, hint| Error::RootfsLacks { recipe: self.recipe.name.clone(), what: what.to_owned(), hint };
        const KERNEL_HINT: &str = "add a kernel to `packages`, such as linux-image-cloud-{arch}";
        self.check_start(tar)?;
        let tree = Tree::open(tar)?;

        // The shipped recipes have a cloud kernel. A recipe that adds another kernel needs its drivers, so prefer that
        // one. Among several, take the newest.
        let kernels = tree.below("boot").filter(|path| path.starts_with("boot/vmlinuz-"));
        let kernel = kernels.max_by_key(|path| (!path.contains("-cloud-"), version_numbers(path), *path));
        let kernel = kernel.ok_or_else(|| lacks("kernel", KERNEL_HINT))?;
        let version = kernel.trim_start_matches("boot/vmlinuz-");
        let image = tree.read(kernel)?.ok_or_else(|| lacks("kernel", KERNEL_HINT))?;
        write_file(&folder.join(KERNEL), &image)?;

        // If /lib is a symlink, as in Debian since bookworm, the tar has its files below usr/lib.
        let modules = ["usr/lib/modules", "lib/modules"].map(|folder| format!("{folder}/{version}"));
        let home = modules.iter().find(|home| tree.below(home).next().is_some());
        let home = home.ok_or_else(|| lacks("kernel modules", KERNEL_HINT))?;
        let text = |name: &str| -> Result<String, Error> {
            let content = tree.read(&format!("{home}/{name}"))?.ok_or_else(|| lacks(name, KERNEL_HINT))?;
            Ok(String::from_utf8_lossy(&content).into_owned())
        };
        let (dep, builtin) = (text("modules.dep")?, text("modules.builtin")?);
        let order = ModuleLists { dep: &dep, builtin: &builtin }
            .load_order(self.recipe.arch)
            .map_err(|module| lacks(&format!("kernel module {module}"), KERNEL_HINT))?;
        let mut modules = Vec::with_capacity(order.len());
        for path in order {
            let content = tree
                .read(&format!("{home}/{path}"))?
                .ok_or_else(|| lacks(&path, "the kernel's modules.dep lists this file"))?;
            modules.push((path, content));
        }
        let (_, busybox) = tree
            .read_any(&["usr/bin/busybox", "bin/busybox"])?
            .ok_or_else(|| lacks("static busybox", "add busybox-static to `packages`"))?;
        write_file(&folder.join(INITRD), &initrd::build(&busybox, &modules))?;

        self.write_overlay(&tree, overlay)
    }

    fn write_overlay(&self, tree: &Tree, path: &Utf8Path) -> Result<(), Error> {
        let wrap = || Error::io("write", path);
        let mut tar = tar::Builder::new(BufWriter::new(File::create_new(path).map_err(wrap())?));
        // These come first, so that a recipe can replace a CNI plugin, as k3s allows.
        for (_, binary) in self.binaries.iter().filter(|(_, binary)| binary.unpack) {
            let content = std::fs::read(&binary.path).map_err(Error::io("read", &binary.path))?;
            k3s_data::append_programs(&mut tar, &content).map_err(Error::io("unpack", &binary.path))?;
        }
        for (name, file) in &self.recipe.files {
            append(&mut tar, name, file.mode, file.content.len() as u64, file.content.as_slice()).map_err(wrap())?;
        }
        let id = format!("{}\n", self.id);
        append(&mut tar, IMAGE_ID_PATH, 0o644, id.len() as u64, id.as_bytes()).map_err(wrap())?;
        for (name, binary) in &self.binaries {
            elf::check(&binary.path, self.recipe.arch)?;
            let given = std::iter::once((binary.path.as_path(), name.as_str(), 0o755, &binary.sha256));
            let files = binary.files.iter();
            let files = files.map(|file| (file.path.as_path(), file.guest_path.as_str(), file.mode, &file.sha256));
            for (from, to, mode, sha256) in given.chain(files) {
                let read = || Error::io("read", from);
                let file = File::open(from).map_err(read())?;
                let size = file.metadata().map_err(read())?.len();
                let mut reader = Hashing { inner: file, hash: Sha256::new() };
                append(&mut tar, to, mode, size, &mut reader).map_err(wrap())?;
                let found = hex(&reader.hash.finalize());
                if found != *sha256 {
                    let reason = format!("the file changed during the build: expected digest {sha256}, found {found}");
                    return Err(Error::Corrupt { path: from.to_owned(), reason });
                }
            }
        }
        let links = units::links(&self.recipe, |unit| self.unit_file(tree, unit))?;
        for (name, target) in &links {
            append_link(&mut tar, name, target).map_err(wrap())?;
        }
        tar.into_inner().and_then(|mut out| out.flush()).map_err(wrap())
    }

    /// A unit's path in the guest and its text.
    fn unit_file(&self, tree: &Tree, unit: &str) -> Result<Option<(String, String)>, Error> {
        for folder in ["/etc/systemd/system", "/lib/systemd/system", "/usr/lib/systemd/system"] {
            let path = format!("{folder}/{unit}");
            let own = self.recipe.files.get(&path).map(|file| file.content.clone());
            let content = match own {
                Some(content) => Some(content),
                None => tree.read(&path)?,
            };
            if let Some(content) = content {
                return Ok(Some((path, String::from_utf8_lossy(&content).into_owned())));
            }
        }
        Ok(None)
    }
}

impl RootfsSpec {
    /// Builds the root file system in `work`. Returns the manifest entries for its files.
    pub(crate) async fn build(
        &self,
        work: &Utf8Path,
        (environment, runner): (&BuildEnvironment, &dyn ToolRunner),
        on_event: OnEvent<'_>,
    ) -> Result<Vec<FileEntry>, Error> {
        let (arch, log) = (self.arch, work.join("rootfs.log"));
        let emulated = format!(" for {arch}; their scripts are emulated, so this takes about ten minutes, once");
        let emulated = if arch.is_foreign() { emulated.as_str() } else { "" };
        on_event(step(format!("installing {} packages from {}{emulated}", self.packages.len(), self.suite)));
        let apt_files = work.join("apt");
        std::fs::create_dir(&apt_files).map_err(Error::io("create folder", &apt_files))?;
        only_for_its_owner(&apt_files)?;
        let apt = apt_setup(&self.suite, &apt_files, runner).await?;
        apt.write(&apt_files)?;
        // Without namespaces, the tree is built on disk and contains what apt needs, so keep it in the private folder.
        let scratch_parent = if environment.builder == Builder::RootOfContainer { apt_files.as_path() } else { work };
        let scratch = make_scratch(scratch_parent)?;
        let args = self.argv(&apt, &apt_files, &work.join(ROOTFS_TAR));
        let command = environment.command("rootfs", &Scratch::at(&scratch), rootfs::SCRIPT, &args);
        let deadline = if arch.is_foreign() { EMULATED_ROOTFS_DEADLINE } else { ROOTFS_DEADLINE };
        tokio::select! {
            installed = run(runner, "install packages", "mmdebstrap", command.log(&log).deadline(deadline)) => installed?,
            () = report_progress(&log, on_event), if arch.is_foreign() => {}
        }
        let work = work.to_owned();
        blocking(move || Ok(vec![FileEntry::seal(&work, ROOTFS_TAR, DigestKind::Full)?])).await
    }
}

/// Reports how far dpkg has come, by mmdebstrap's log. Never returns.
async fn report_progress(log: &Utf8Path, on_event: OnEvent<'_>) {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let text = tokio::fs::read_to_string(log).await.unwrap_or_default();
        let count = |start: &str| text.lines().filter(|line| line.starts_with(start)).count();
        on_event(step(format!("packages: {} unpacked, {} set up", count("Unpacking "), count("Setting up "))));
    }
}

fn step(what: String) -> BuildEvent {
    BuildEvent::Step { what }
}

/// Reads the sources and options that this machine's apt uses for the suite. `work` is a folder for the log.
async fn apt_setup(suite: &str, work: &Utf8Path, runner: &dyn ToolRunner) -> Result<AptSetup, Error> {
    let doing = "read apt's configuration";
    // The output is read from the log: the tail that the runner returns may lack its beginning.
    let log = work.join("apt-config.log");
    let command = ToolCommand::new("apt-config", "apt-config").args(["dump"]).deadline(APT_CONFIG_DEADLINE).log(&log);
    let exit = runner.run(command).await.map_err(|source| Error::Tool { doing: doing.to_owned(), source })?;
    if !exit.success() {
        return Err(Error::ToolFailed { doing: doing.to_owned(), program: "apt-config".to_owned(), exit });
    }
    let dump = std::fs::read_to_string(&log).map_err(Error::io("read", &log))?;
    let folder = apt_folder(&dump);
    let mut files: Vec<(Utf8PathBuf, String)> = Vec::new();
    let entries = folder.join("sources.list.d").read_dir_utf8().into_iter().flatten().flatten();
    let parts = entries.map(|entry| entry.into_path()).filter(|p| matches!(p.extension(), Some("list" | "sources")));
    for path in std::iter::once(folder.join("sources.list")).chain(parts) {
        // A machine without apt source lists builds from the archive's default mirrors.
        if let Ok(text) = std::fs::read_to_string(&path) {
            files.push((path, text));
        }
    }
    let mut options = apt_options(&dump);
    // Credentials for mirrors and proxies (apt_auth.conf(5)), if this user can read them.
    for (option, name) in [("netrc", "auth.conf"), ("netrcparts", "auth.conf.d")] {
        let path = folder.join(name);
        if path.exists() {
            options.push(format!("Dir::Etc::{option} \"{path}\""));
        }
    }
    Ok(AptSetup { sources: apt_sources(&files, suite), options })
}

/// The size of a file in MiB.
fn file_size_mib(path: &Utf8Path) -> Result<u64, Error> {
    Ok(std::fs::metadata(path).map_err(Error::io("stat", path))?.len() >> 20)
}

/// Creates the folder for the tools' temporary files, if it does not exist yet.
fn make_scratch(work: &Utf8Path) -> Result<Utf8PathBuf, Error> {
    let scratch = work.join("scratch");
    match std::fs::create_dir(&scratch) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
            Err(Error::io("create folder", scratch)(error))
        }
        _ => Ok(scratch),
    }
}

async fn run(runner: &dyn ToolRunner, doing: &str, program: &str, command: ToolCommand) -> Result<(), Error> {
    let doing = doing.to_owned();
    let exit = runner.run(command).await.map_err(|source| Error::Tool { doing: doing.clone(), source })?;
    if exit.success() { Ok(()) } else { Err(Error::ToolFailed { doing, program: program.to_owned(), exit }) }
}

/// Runs slow file operations on a blocking thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(Error::Interrupted),
        },
    }
}

fn write_file(path: &Utf8Path, content: &[u8]) -> Result<(), Error> {
    File::create_new(path).and_then(|mut file| file.write_all(content)).map_err(Error::io("write", path))
}

pub(crate) fn header(kind: EntryType, mode: u32, size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

/// Adds a root-owned file to a tar. Its mtime is 0, so that the same files produce the same bytes.
pub(crate) fn append<W: Write>(
    tar: &mut tar::Builder<W>,
    path: &str,
    mode: u32,
    size: u64,
    content: impl Read,
) -> std::io::Result<()> {
    tar.append_data(&mut header(EntryType::Regular, mode, size), path.trim_start_matches('/'), content)
}

/// Adds a symbolic link to a tar.
pub(crate) fn append_link<W: Write>(
    tar: &mut tar::Builder<W>,
    path: &str,
    target: impl AsRef<Path>,
) -> std::io::Result<()> {
    tar.append_link(&mut header(EntryType::Symlink, 0o777, 0), path.trim_start_matches('/'), target)
}

/// The numbers in a kernel's name, by which `6.1.0-10` sorts after `6.1.0-9`.
fn version_numbers(name: &str) -> Vec<u64> {
    name.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok()).collect()
}

/// A reader that hashes the bytes it passes on.
struct Hashing<R> {
    inner: R,
    hash: Sha256,
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.hash.update(&buffer[..read]);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_are_ordered_by_their_numbers() {
        let names = ["6.1.0-9-amd64", "6.1.0-10-amd64", "6.9.7+bpo-amd64", "6.12.1+bpo-amd64"];
        assert!(names.map(version_numbers).is_sorted());
    }
}
