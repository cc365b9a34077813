//! Writes, reads and copies the large files of frozen VMs, and computes timeouts for that.

use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use futures::future::{join_all, try_join_all};
use images::file_system::{free_mib, require_free, shares_blocks};
use images::{FrozenCluster, NewCluster, Store};
use kvm::{Vm, VmSpec};
use lab::{Lab, Start};
use model::plan::Plan;
use record::blocking::{blocking, run_cancellable};
use record::error::{NO_SPACE_HINT, chain_of};
use record::exit::Blame;
use record::failure::Failure;
use support::text::{human_ms, millis};
use tokio::time::timeout;

use crate::context::ssh_keys::Keys;

/// The file with the keys.
pub(crate) const KEYS: &str = "keys.json";
/// The error message if the VMs cannot be written to disk in time.
pub(crate) const TOO_SLOW: &str = "timed out writing to disk";
/// How many MiB a slow disk reads or writes in a second.
const SLOW_DISK_MIB_PER_S: u64 = 50;
/// How long a disk may be busy with the I/O of other processes.
const BUSY_MAX: Duration = Duration::from_secs(30);

/// The name of a node's seed in the lab's folder.
pub(crate) fn seed_of(node: &str) -> String {
    format!("{node}.seed")
}

/// The files in the lab's folder that carry a VM's keys. A run writes its own; a frozen lab brings them along.
pub(crate) fn seeds_of(vm: &VmSpec) -> Vec<Utf8PathBuf> {
    let disks = vm.disks.iter().filter(|disk| disk.read_only).map(|disk| &disk.path);
    disks.chain(vm.platform.iter().map(|platform| &platform.smbios)).cloned().collect()
}

/// The name of a file of the lab's folder among frozen files.
pub(crate) fn name_of(file: &Utf8Path) -> String {
    file.file_name().unwrap_or_default().to_owned()
}

/// The names of the files that `of` lists for each node of a plan, each with its node.
pub(crate) fn files_of(plan: &Plan, of: fn(&VmSpec) -> Vec<Utf8PathBuf>) -> Vec<(&str, String)> {
    let each =
        plan.nodes.iter().flat_map(|node| of(&node.vm).into_iter().map(|file| (node.name.as_str(), name_of(&file))));
    each.collect()
}

/// Timeout for reading or writing `mib` MiB on the plan's host.
pub(crate) fn disk_max(plan: &Plan, mib: u64) -> Duration {
    (BUSY_MAX + Duration::from_secs(mib / SLOW_DISK_MIB_PER_S)).mul_f64(plan.host.slowdown)
}

/// Timeout for reading these frozen VMs on the plan's host; zero if there are none.
pub(crate) fn reading_max(plan: &Plan, frozen: Option<&FrozenCluster>) -> Duration {
    frozen.map_or(Duration::ZERO, |frozen| disk_max(plan, frozen.mib()))
}

/// Timeout for copying the frozen disks, possibly while all files are being verified. Each MiB counts twice: it is read
/// and written.
pub(crate) fn copying_max(plan: &Plan, frozen: Option<&FrozenCluster>) -> Duration {
    2 * reading_max(plan, frozen)
}

/// Upper bound in MiB on the size of the plan's VMs once frozen: all memory, plus the current size of the disks.
pub(crate) fn mib_max(plan: &Plan) -> u64 {
    let files: Vec<Utf8PathBuf> = plan.nodes.iter().flat_map(|node| node.vm.state_files()).collect();
    plan.nodes.iter().map(|node| u64::from(node.memory_mib)).sum::<u64>() + mib_of(files.iter())
}

/// The total size of these files in MiB.
fn mib_of<'a>(files: impl Iterator<Item = &'a Utf8PathBuf>) -> u64 {
    files.filter_map(|file| file.metadata().ok()).map(|meta| meta.len()).sum::<u64>().div_ceil(1024 * 1024)
}

/// Reserves a folder in the store for VMs of at most `mib_max` MiB. If another process is building or freezing
/// something there, reports that to `on_wait` and waits.
///
/// # Errors
/// The reason: there is too little disk space, or the other process is not done after `wait_max`.
pub(crate) async fn reserve(
    store: &Store,
    mib_max: u64,
    wait_max: Duration,
    on_wait: &impl Fn(&str),
) -> Result<NewCluster, String> {
    let failed = |error: images::Error| chain_of(&error).join(": ");
    let (now, later) = (store.clone(), store.clone());
    if let Some(place) = blocking(move || now.new_cluster(mib_max)).await.map_err(failed)? {
        return Ok(place);
    }
    on_wait("waiting for another run to finish building an image or freezing a cluster");
    let in_turn = run_cancellable(move || async move { later.wait_new_cluster(mib_max).await });
    match timeout(wait_max, in_turn).await {
        Ok(place) => place.map_err(failed),
        Err(_) => {
            let waited = human_ms(millis(wait_max));
            Err(format!(
                "timed out after {waited} waiting for another run to finish building an image or freezing a cluster"
            ))
        }
    }
}

/// A folder that is removed on another thread when this is dropped, however writing ends. It may hold several GiB, and
/// the VMs are paused meanwhile.
struct Unfinished(Option<NewCluster>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(place) = self.0.take() {
            drop(tokio::task::spawn_blocking(move || drop(place)));
        }
    }
}

/// Awaits `write`, which writes the VMs into `place` and returns the file names.
///
/// # Errors
/// Fails if `write` fails or exceeds `limit`.
pub(crate) async fn write_within(
    place: NewCluster,
    limit: Duration,
    write: impl Future<Output = Result<Vec<String>, String>>,
) -> Result<(NewCluster, Vec<String>), String> {
    let folder = place.dir().to_owned();
    let mut unfinished = Unfinished(Some(place));
    let explained = async {
        let why = match write.await {
            Ok(files) => return Ok(files),
            Err(why) => why,
        };
        // Newer versions of QEMU report a full disk as "Input/output error".
        let is_full = blocking(move || free_mib(&folder)).await.is_ok_and(|mib| mib == 0);
        Err(if is_full { format!("the image store's disk is full: {why}") } else { why })
    };
    let written = timeout(limit, explained).await.unwrap_or_else(|_| Err(TOO_SLOW.to_owned()));
    let place = written.map(|files| unfinished.0.take().map(|place| (place, files)))?;
    place.ok_or_else(|| "the folder for the frozen machines is missing".to_owned())
}

/// The keys that were frozen with a cluster.
pub(crate) fn keys_of(cluster: &FrozenCluster) -> Result<Keys, images::Error> {
    Keys::read(&cluster.text(KEYS)?)
        .map_err(|error| images::Error::Corrupt { path: cluster.path(KEYS), reason: error.to_string() })
}

/// How the RAM of guests is saved.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SavedRam {
    /// With the state of the devices, in one file.
    InOneFile,
    /// In a separate file that clones share, for VMs that were started for that.
    SharedIfPossible,
}

/// Saves the memory and the disks of the VMs, which are paused, and the keys into a folder. Returns the files' names.
pub(crate) async fn save(lab: &Lab, into: &Utf8Path, keys: &Keys, ram: SavedRam) -> Result<Vec<String>, String> {
    let write = lab.vms().map(async |vm| {
        let mut files = save_memory(vm, into, ram).await?;
        for from in vm.spec().state_files() {
            let name = name_of(&from);
            let to = into.join(&name);
            blocking(move || images::file_system::copy(&from, &to))
                .await
                .map_err(|error| format!("failed to copy the disk of {}: {error}", vm.name()))?;
            files.push(name);
        }
        Ok::<_, String>(files)
    });
    let mut files: Vec<String> = try_join_all(write).await?.into_iter().flatten().collect();
    let (path, text) = (into.join(KEYS), keys.text());
    blocking(move || std::fs::write(path, text))
        .await
        .map_err(|error| format!("failed to write the SSH keys: {error}"))?;
    files.push(KEYS.to_owned());
    Ok(files)
}

/// Saves the RAM and the devices of one VM. Returns the files' names.
async fn save_memory(vm: &Vm, into: &Utf8Path, ram: SavedRam) -> Result<Vec<String>, String> {
    let (node, describe) = (vm.name(), |error: kvm::Error| chain_of(&error).join(": "));
    let Some(file) = vm.ram_file().filter(|_| ram == SavedRam::SharedIfPossible) else {
        vm.save_memory(&into.join(memory_of(node))).await.map_err(describe)?;
        return Ok(vec![memory_of(node)]);
    };
    // Devices may write to the RAM until they are saved.
    vm.save_devices(&into.join(devices_of(node))).await.map_err(describe)?;
    let to = into.join(ram_of(node));
    let copied = blocking(move || images::sparse::copy(&file, &to)).await;
    copied.map_err(|error| format!("failed to copy the RAM of {node}: {error}"))?;
    Ok(vec![devices_of(node), ram_of(node)])
}

/// The file with a node's RAM and devices, if they were saved together.
fn memory_of(node: &str) -> String {
    format!("{node}.memory")
}

/// The file with a node's devices, if it was saved for clones.
fn devices_of(node: &str) -> String {
    format!("{node}.devices")
}

/// The file with a node's RAM, if it was saved for clones.
fn ram_of(node: &str) -> String {
    format!("{node}.ram")
}

/// Whether these frozen VMs resume as clones.
pub(crate) fn has_shared_ram(frozen: &FrozenCluster, plan: &Plan) -> bool {
    plan.nodes.iter().all(|node| frozen.has(&ram_of(&node.name)))
}

/// How a node's VM starts from its frozen files.
pub(crate) fn start_of(frozen: &FrozenCluster, node: &str) -> Start {
    if frozen.has(&ram_of(node)) {
        Start::Clone { devices: frozen.path(&devices_of(node)), ram: frozen.path(&ram_of(node)) }
    } else {
        Start::Resume(frozen.path(&memory_of(node)))
    }
}

/// Copies files of frozen VMs into the folder of a new lab, concurrently. `files` holds pairs of node and file name.
///
/// # Errors
/// An environment failure if there is not enough disk space, or a file cannot be copied.
pub(crate) async fn copy_into_lab(
    frozen: &FrozenCluster,
    files: Vec<(&str, String)>,
    folder: &Utf8Path,
) -> Result<(), Failure> {
    let (paths, into) = (files.iter().map(|(_, file)| frozen.path(file)).collect::<Vec<_>>(), folder.to_owned());
    let space_check = blocking(move || {
        // Copies that share blocks with the frozen files need no disk space.
        let is_shared = paths.iter().any(|path| shares_blocks(path, &into));
        if is_shared { Ok(()) } else { require_free(&into, mib_of(paths.iter())) }
    });
    space_check.await.map_err(|error| {
        Failure::from_error(Blame::Environment, "failed to copy the frozen disks", &error).hint(NO_SPACE_HINT)
    })?;
    let copies = files.into_iter().map(async |(node, file)| {
        let (from, to) = (frozen.path(&file), folder.join(&file));
        blocking(move || images::file_system::copy(&from, &to)).await.map_err(|error| {
            Failure::from_error(Blame::Environment, format!("failed to copy the frozen file {file}"), &error).on(node)
        })
    });
    // Wait for all copies: a thread that is still writing would interfere with removing the folder.
    join_all(copies).await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use images::ClusterName;
    use model::plan::testing::plan_of;

    use super::*;

    #[tokio::test]
    async fn free_space_is_checked_before_copying_disks() {
        // Here, no copy shares its blocks with the original.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let folder = Utf8Path::from_path(dir.path()).unwrap();
        let store = Store::open(&folder.join("store")).unwrap();
        let place = store.new_cluster(1).unwrap().unwrap();
        let disks = ["a", "b"].map(|node| (node, format!("{node}.qcow2")));
        for (node, file) in &disks {
            std::fs::write(place.dir().join(file), node).unwrap();
        }
        let [id, image] = ["ab", "cd"].map(|pair| pair.repeat(16));
        let name = ClusterName { id, scenario: "mine".to_owned(), k3s: "v1".to_owned(), image };
        place.register(&name, &disks.clone().map(|(_, file)| file)).unwrap();
        let frozen = store.cluster(&name.id).unwrap().unwrap();
        copy_into_lab(&frozen, disks.to_vec(), folder).await.unwrap();
        for (node, file) in &disks {
            assert_eq!(std::fs::read_to_string(folder.join(file)).unwrap(), *node);
            std::fs::remove_file(folder.join(file)).unwrap();
        }
        let large = frozen.path("b.qcow2");
        std::fs::set_permissions(&large, std::fs::Permissions::from_mode(0o600)).unwrap();
        // Other tests may free some space meanwhile.
        let too_many_mib = free_mib(folder).unwrap() + (16 << 10);
        std::fs::File::options().write(true).open(&large).unwrap().set_len(too_many_mib << 20).unwrap();
        let failure = copy_into_lab(&frozen, disks.to_vec(), folder).await.unwrap_err();
        let needed = format!("about {} MiB needed", too_many_mib + 1);
        assert!(failure.one_line().ends_with(&needed), "{failure:?}");
        assert!(!folder.join("a.qcow2").exists());
    }

    #[tokio::test]
    async fn the_wait_for_the_store_has_a_limit() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
        let waits = std::cell::Cell::new(0);
        let on_wait = |_: &str| waits.set(waits.get() + 1);
        let building = store.new_cluster(1).unwrap().unwrap();
        let why = reserve(&store, 1, Duration::from_millis(50), &on_wait).await.unwrap_err();
        assert_eq!(
            why,
            "timed out after 0.05 s waiting for another run to finish building an image or freezing a cluster"
        );
        assert_eq!(waits.get(), 1);
        drop(building);
        // The wait that timed out may still be making its last attempt, so this one may have to wait, too.
        reserve(&store, 1, Duration::from_secs(30), &on_wait).await.unwrap();
    }

    #[test]
    fn timeouts_grow_with_disk_size() {
        let dir = tempfile::tempdir().unwrap();
        let mut plan = plan_of("simple");
        plan.host.slowdown = 2.0;
        let folder = Utf8Path::from_path(dir.path()).unwrap();
        for (index, node) in plan.nodes.iter_mut().enumerate() {
            node.memory_mib = 1000;
            for disk in node.vm.disks.iter_mut().filter(|disk| !disk.read_only) {
                disk.path = folder.join(index.to_string());
                std::fs::File::create(&disk.path).unwrap().set_len(4000 << 20).unwrap();
            }
        }
        assert_eq!(mib_max(&plan), 10_000);
        assert_eq!(disk_max(&plan, mib_max(&plan)), Duration::from_secs(2 * (30 + 200)));
        assert_eq!(reading_max(&plan, None), Duration::ZERO);
    }

    #[test]
    fn timed_out_write_is_removed_on_another_thread() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().max_blocking_threads(1).build();
        runtime.unwrap().block_on(async {
            // The only blocking thread is occupied, so anything that is gone by then was removed on this thread.
            let (go, wait) = std::sync::mpsc::channel::<()>();
            drop(tokio::task::spawn_blocking(move || wait.recv()));
            let place = store.new_cluster(1).unwrap().unwrap();
            let folder = place.dir().to_owned();
            std::fs::write(folder.join("a.memory"), "half").unwrap();
            let why = write_within(place, Duration::from_millis(10), std::future::pending()).await.unwrap_err();
            assert_eq!(why, TOO_SLOW);
            assert!(folder.join("a.memory").exists());
            drop(go);
            // The single blocking thread runs this last.
            tokio::task::spawn_blocking(move || assert!(!folder.exists())).await.unwrap();
            let place = store.new_cluster(1).unwrap().unwrap();
            let (place, files) = write_within(place, Duration::from_secs(9), async { Ok(Vec::new()) }).await.unwrap();
            assert!(place.dir().exists() && files.is_empty());
            let folder = place.dir().to_owned();
            let full = async { Err("writing the memory of a: No space left on device".to_owned()) };
            assert!(
                write_within(place, Duration::from_secs(9), full)
                    .await
                    .unwrap_err()
                    .ends_with("No space left on device")
            );
            tokio::task::spawn_blocking(move || assert!(!folder.exists())).await.unwrap();
        });
    }
}
