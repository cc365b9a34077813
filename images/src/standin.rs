//! Finds the binary of the k3s stand-in: from the environment, next to the harness, or embedded in it. Also finds
//! what it needs in a guest's image.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime};

use camino::{Utf8Path, Utf8PathBuf};
use machine::Arch;
use model::guest_files::GuestFile;
use sha2::Digest as _;
use support::files::FileError;
use support::files::folder::remove_tree;

use crate::error::Error;
use crate::guest_programs::{self, Place};
use crate::k3s::{K3sError, STANDIN_ENV, STANDIN_KUBERNETES_ENV, STANDIN_NAME, check_and_hash};
use crate::store::GcReport;

/// Installs the stand-in without a clone. It is linked statically, because the guests' glibc may be older than the host's.
pub(crate) const INSTALL_COMMAND: &str = "RUSTFLAGS=-Ctarget-feature=+crt-static \
                                          cargo install --locked --profile guest --target host-tuple --git URL k3s-standin";

/// The cache's folder for stand-ins that were embedded in a harness. The modification time of each is when it was last
/// used.
const FOLDER: &str = "standin";
/// How long a stand-in may still be needed after a run has requested it.
const NEEDED_FOR: Duration = Duration::from_secs(3600);

/// The stand-in's binary, which `ci/package` embeds in the harness.
#[cfg(feature = "embedded-standin")]
const EMBEDDED: Option<&[u8]> = Some(include_bytes!(env!("HARNESS_EMBEDDED_STANDIN")));
#[cfg(not(feature = "embedded-standin"))]
const EMBEDDED: Option<&[u8]> = None;

/// Where the stand-in looks for Kubernetes's programs in a guest.
const KUBERNETES_FOLDER: &str = "/usr/local/libexec/kubernetes";
const KUBERNETES_PROGRAMS: [&str; 6] =
    ["kube-apiserver", "kube-controller-manager", "kube-proxy", "kube-scheduler", "kubectl", "kubelet"];
/// The unit of Debian's containerd. Like k3s, the stand-in starts a containerd of its own.
pub(crate) const CONTAINERD_UNIT: &str = "containerd.service";

fn kubernetes_folder() -> Option<Utf8PathBuf> {
    std::env::var(STANDIN_KUBERNETES_ENV).ok().filter(|folder| !folder.is_empty()).map(Utf8PathBuf::from)
}

/// The Debian packages that the stand-in needs in the image.
pub(crate) fn packages() -> Vec<String> {
    let for_pods = kubernetes_folder().map(|_| ["containerd", "containernetworking-plugins", "runc", "zstd"]);
    ["etcd-server"].into_iter().chain(for_pods.into_iter().flatten()).map(str::to_owned).collect()
}

/// The programs in the folder that [`STANDIN_KUBERNETES_ENV`] names; none if it is not set. Those for the other
/// architecture are in a subfolder with its name.
///
/// # Errors
/// Fails if one is missing, or is not a program for the guests.
pub(crate) fn kubernetes_programs(arch: Arch) -> Result<Vec<GuestFile>, K3sError> {
    let Some(folder) = kubernetes_folder() else { return Ok(Vec::new()) };
    let folder = if arch.is_foreign() { folder.join(arch.spec().name) } else { folder };
    let file = |program| {
        let path = folder.join(program);
        if !path.exists() {
            return Err(K3sError::KubernetesMissing { folder: folder.clone(), program });
        }
        let (sha256, guest_path) = (check_and_hash(&path, arch)?, format!("{KUBERNETES_FOLDER}/{program}"));
        Ok(GuestFile { path, sha256, guest_path, mode: 0o755 })
    };
    KUBERNETES_PROGRAMS.into_iter().map(file).collect()
}

/// Looks for the stand-in for guests of an architecture. Nothing is read or written.
pub fn find(arch: Arch) -> Result<Place, K3sError> {
    if arch.is_foreign() {
        return Ok(Place::File(guest_programs::find(STANDIN_NAME, arch)?));
    }
    find_in(std::env::var(STANDIN_ENV).ok(), std::env::current_exe().ok(), EMBEDDED.is_some())
}

fn find_in(env: Option<String>, exe: Option<std::path::PathBuf>, has_embedded: bool) -> Result<Place, K3sError> {
    // A path from the environment is not checked here, and no other place is tried if it is wrong: reading it will
    // report the error.
    if let Some(path) = env.filter(|path| !path.is_empty()) {
        return Ok(Place::File(path.into()));
    }
    let beside = exe
        .and_then(|exe| Utf8PathBuf::from_path_buf(exe).ok())
        .and_then(|exe| exe.parent().map(|folder| folder.join(STANDIN_NAME)));
    match beside {
        Some(path) if path.is_file() => Ok(Place::File(path)),
        _ if has_embedded => Ok(Place::Embedded),
        Some(path) => Err(K3sError::StandinMissing { looked: path.into_string() }),
        None => Err(K3sError::StandinMissing { looked: format!("{STANDIN_NAME} beside the harness") }),
    }
}

/// The path of the stand-in's binary. An embedded one is first written below `cache`.
///
/// # Errors
/// Fails if there is no stand-in, or the cache cannot be written.
pub(crate) fn file(arch: Arch, cache: &Utf8Path) -> Result<Utf8PathBuf, K3sError> {
    match find(arch)? {
        Place::File(path) => Ok(path),
        Place::Embedded => write_to_cache(EMBEDDED.unwrap_or_default(), cache),
    }
}

/// Writes the program into the cache, in a folder that is named by its digest. A file that is there already is used
/// only if its content is the same.
fn write_to_cache(program: &[u8], cache: &Utf8Path) -> Result<Utf8PathBuf, K3sError> {
    let folder = cache.join(FOLDER).join(crate::hex(&sha2::Sha256::digest(program)));
    let path = folder.join(STANDIN_NAME);
    if fs::read(&path).is_ok_and(|cached| cached == program) {
        // If the time cannot be set, the file is at worst removed too early and written again.
        let _ = fs::File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
        return Ok(path);
    }
    let write = || {
        fs::create_dir_all(&folder)?;
        let mut staged = tempfile::NamedTempFile::new_in(&folder)?;
        staged.write_all(program)?;
        staged.as_file().set_permissions(fs::Permissions::from_mode(0o755))?;
        staged.persist(&path).map_err(|failed| failed.error)?;
        Ok(())
    };
    write().map_err(FileError::of::<K3sError>("write the k3s stand-in to", path.as_path()))?;
    Ok(path)
}

/// Removes cached stand-ins that have been unused for at least `unused_for`. Each version of the harness has its own.
pub(crate) fn gc(cache: &Utf8Path, unused_for: Duration, report: &mut GcReport) -> Result<(), Error> {
    let folder = cache.join(FOLDER);
    // The harness creates no symlinks in its cache, so the target of one does not belong to it.
    if !folder.symlink_metadata().is_ok_and(|meta| meta.is_dir()) {
        return Ok(());
    }
    for entry in folder.read_dir_utf8().map_err(Error::io("read folder", &folder))? {
        let entry = entry.map_err(Error::io("read folder", &folder))?;
        let version_dir = entry.path();
        if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }
        // A harness that was killed while writing the program leaves a folder without it.
        let used = version_dir.join(STANDIN_NAME).symlink_metadata().or_else(|_| version_dir.symlink_metadata());
        let used = used.and_then(|meta| meta.modified()).ok();
        let unused = used.and_then(|used| used.elapsed().ok()).unwrap_or_default();
        if unused >= unused_for.max(NEEDED_FOR) {
            let bytes = crate::file_system::disk_bytes(version_dir);
            let removed = remove_tree(version_dir).map_err(Error::io("remove", version_dir));
            report.note(format!("{FOLDER}/{}", entry.file_name()), bytes, removed);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn stand_ins_that_were_not_used_for_a_while_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Utf8Path::from_path(dir.path()).unwrap();
        let [old, used] =
            [b"of an earlier version", b"of this very version."].map(|text| write_to_cache(text, cache).unwrap());
        for path in [&old, &used] {
            let long_ago = SystemTime::now() - 3 * NEEDED_FOR;
            fs::File::open(path).unwrap().set_modified(long_ago).unwrap();
        }
        write_to_cache(b"of this very version.", cache).unwrap();
        // The leftover of a harness that was killed while writing.
        fs::write(old.with_file_name(".tmpXXXXXX"), "of an ear").unwrap();
        let mut report = GcReport::default();
        gc(cache, Duration::ZERO, &mut report).unwrap();
        assert_eq!((old.parent().unwrap().exists(), used.exists(), report.removed.len()), (false, true, 1));
        assert!(report.freed_bytes > 0);
    }

    #[test]
    fn the_stand_in_is_looked_for_in_three_places_only() {
        let named = find_in(Some("/named/standin".to_owned()), None, true).unwrap();
        assert_eq!(named, Place::File("/named/standin".into()));

        let dir = tempfile::tempdir().unwrap();
        let exe = dir.path().join("harness");
        let error = find_in(Some(String::new()), Some(exe.clone()), false).unwrap_err().to_string();
        assert!(error.contains("ci/build") && error.contains("+crt-static cargo install --locked "), "{error}");
        assert_eq!(find_in(None, Some(exe.clone()), true).unwrap(), Place::Embedded);

        fs::write(dir.path().join(STANDIN_NAME), "x").unwrap();
        let beside = find_in(None, Some(exe), true).unwrap();
        assert!(matches!(beside, Place::File(path) if path.ends_with(STANDIN_NAME)));
    }

    #[test]
    fn embedded_program_is_written_once_and_again_if_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Utf8Path::from_path(dir.path()).unwrap();
        let path = write_to_cache(b"program", cache).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"program");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o755);
        let made = fs::metadata(&path).unwrap().ino();
        assert_eq!(write_to_cache(b"program", cache).unwrap(), path);
        assert_eq!(fs::metadata(&path).unwrap().ino(), made);
        fs::write(&path, "damaged").unwrap();
        assert_eq!(fs::read(write_to_cache(b"program", cache).unwrap()).unwrap(), b"program");
        assert_ne!(write_to_cache(b"another", cache).unwrap(), path);
    }
}
