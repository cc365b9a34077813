//! The user that a confined child runs as if this process is root: a user id that owns nothing else on this host.

use std::fs;
use std::hash::{BuildHasher as _, Hasher as _};
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};

use camino::{Utf8Path, Utf8PathBuf};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::unistd::{Gid, Uid, geteuid};

use crate::error::Error;

/// User ids that are only allocated while a program runs, and that no account has (systemd, `docs/UIDS-GIDS.md`:
/// dynamic service users).
const IDS: RangeInclusive<u32> = 61_184..=65_519;

/// The lock file: a user id is taken while the byte at that offset is locked. The file belongs to root, in a folder
/// that only root writes to.
const LOCKS: &str = "/run/harness-users";

/// The parent of the folders that such users get, each named after the user id. Every user may pass through it, but only root can list it.
const FOLDERS: &str = "/run/harness-switches";

const KVM: &str = "/dev/kvm";

/// The capabilities that this process needs to give its children another user, and to deal with them afterwards: CHOWN,
/// DAC_OVERRIDE, KILL, SETGID and SETUID (`linux/capability.h`). Root of a container may lack them.
const CAPABILITIES: u64 = 1 << 0 | 1 << 1 | 1 << 5 | 1 << 6 | 1 << 7;

/// The group that a file appears to have if its real group is not mapped in the user namespace (user_namespaces(7)).
const UNMAPPED_GROUP: u32 = 65_534;

/// A user id that is reserved for as long as this value lives. Its group has the same number.
#[derive(Debug)]
pub(crate) struct OwnUser {
    id: u32,
    /// A folder that belongs to it; removed with it.
    folder: Option<Utf8PathBuf>,
    /// Holds the lock, which ends when this file is closed, at the latest with this process. It must outlast `folder`,
    /// since the next user with this id gets a folder of the same name.
    _lock: fs::File,
}

impl Drop for OwnUser {
    fn drop(&mut self) {
        if let Some(folder) = &self.folder {
            // A folder that cannot be removed now is removed when the next one is made.
            let _ = fs::remove_dir_all(folder);
        }
    }
}

impl OwnUser {
    /// Reserves a user id that no account, process or other lab uses. Returns `None` if children run as this process's
    /// own user: see [`can_have_users`].
    ///
    /// # Errors
    /// [`Error::NotConfined`] if no id is free, or the lock file cannot be used.
    pub(crate) fn take() -> Result<Option<Self>, Error> {
        if !can_have_users() {
            return Ok(None);
        }
        let maps = id_maps();
        let mapped = |id: &u32| maps.iter().all(|map| is_mapped(map, *id));
        Self::take_from(Utf8Path::new(LOCKS), IDS.filter(mapped)).map(Some)
    }

    fn take_from(locks: &Utf8Path, ids: impl Iterator<Item = u32>) -> Result<Self, Error> {
        let failed = |what: String| Error::NotConfined {
            what,
            remedy: "as root, the harness needs a free user id for each lab and a writable lock file to reserve it",
        };
        let lock = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags(libc::O_NOFOLLOW)
            .open(locks)
            .map_err(|error| failed(format!("failed to open {locks}: {error}")))?;
        let mut ids: Vec<u32> = ids.collect();
        // The search begins at a random id, so that two labs that start at once seldom try the same one. `RandomState`
        // is seeded by the system.
        let at = std::hash::RandomState::new().build_hasher().finish() % (ids.len() as u64).max(1);
        ids.rotate_left(usize::try_from(at).unwrap_or(0));
        let (accounts, busy) = (ids_of_accounts(), ids_of_processes());
        for id in ids {
            if accounts.contains(&id) || busy.contains(&id) {
                continue;
            }
            match fcntl(&lock, FcntlArg::F_OFD_SETLK(&one_byte(id))) {
                Ok(_) => return Ok(Self { id, folder: None, _lock: lock }),
                Err(Errno::EAGAIN | Errno::EACCES) => {}
                Err(errno) => return Err(failed(format!("failed to lock {locks}: {errno}"))),
            }
        }
        Err(failed(format!("every user id from {} to {} is taken", IDS.start(), IDS.end())))
    }

    /// Makes a folder that belongs to the user alone, and removes the folders of users whose process was killed.
    pub(crate) fn make_folder(&mut self) -> Result<Utf8PathBuf, Error> {
        self.make_folder_in(Utf8Path::new(FOLDERS), Utf8Path::new(LOCKS))
    }

    fn make_folder_in(&mut self, folders: &Utf8Path, locks: &Utf8Path) -> Result<Utf8PathBuf, Error> {
        let failed = |action, path: &Utf8Path| {
            let path = path.to_owned();
            move |source| Error::Io { action, path, source }
        };
        fs::create_dir_all(folders).map_err(failed("create", folders))?;
        // The mode is set explicitly, since this process may have any umask.
        fs::set_permissions(folders, fs::Permissions::from_mode(0o711))
            .map_err(failed("set the permissions of", folders))?;
        remove_abandoned(folders, locks);
        let folder = folders.join(self.id.to_string());
        match fs::remove_dir_all(&folder) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => return Err(failed("remove", &folder)(source)),
            _ => {}
        }
        fs::DirBuilder::new().mode(0o700).create(&folder).map_err(failed("create", &folder))?;
        std::os::unix::fs::lchown(&folder, Some(self.id), Some(self.id))
            .map_err(failed("change the owner of", &folder))?;
        self.folder = Some(folder.clone());
        Ok(folder)
    }

    pub(crate) fn uid(&self) -> Uid {
        Uid::from_raw(self.id)
    }

    pub(crate) fn gid(&self) -> Gid {
        Gid::from_raw(self.id)
    }
}

/// Removes the folders of user ids that are not locked.
fn remove_abandoned(folders: &Utf8Path, locks: &Utf8Path) {
    let Ok(entries) = folders.read_dir_utf8() else { return };
    for entry in entries.filter_map(Result::ok) {
        let Ok(id) = entry.file_name().parse() else { continue };
        // The file is reopened for each id: closing it releases the lock.
        let Ok(lock) = fs::OpenOptions::new().write(true).custom_flags(libc::O_NOFOLLOW).open(locks) else { return };
        if fcntl(&lock, FcntlArg::F_OFD_SETLK(&one_byte(id))).is_ok() {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn one_byte(id: u32) -> libc::flock {
    libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: libc::off_t::from(id),
        l_len: 1,
        l_pid: 0,
    }
}

/// The maps of user ids and of group ids of this process's user namespace.
fn id_maps() -> [String; 2] {
    ["uid_map", "gid_map"].map(|map| fs::read_to_string(format!("/proc/self/{map}")).unwrap_or_default())
}

/// Whether confined children get dedicated users on this host. They do not if this process
///
/// - is not root, or is root without root's capabilities,
/// - is root in a user namespace without further ids, and so an unprivileged user to the host,
/// - may use KVM by a group that is not in its user namespace, and that it cannot give to another user.
pub(super) fn can_have_users() -> bool {
    let maps = id_maps();
    geteuid().is_root()
        && has_capabilities(&fs::read_to_string("/proc/self/status").unwrap_or_default())
        && maps.iter().all(|map| IDS.clone().any(|id| is_mapped(map, id)))
        && !fs::metadata(KVM).is_ok_and(|kvm| needs_unmapped_group(kvm.mode(), kvm.gid(), &maps[1]))
}

/// Whether a process has all of [`CAPABILITIES`], by its `/proc/PID/status`.
fn has_capabilities(status: &str) -> bool {
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    effective.is_some_and(|mask| mask & CAPABILITIES == CAPABILITIES)
}

/// Whether only members of a group that the user namespace lacks may open a device of that mode and group.
fn needs_unmapped_group(mode: u32, gid: u32, gid_map: &str) -> bool {
    // A namespace that maps all groups, up to the last id, shows every group unchanged.
    let shows_all = is_mapped(gid_map, u32::MAX - 1);
    gid == UNMAPPED_GROUP && !shows_all && matches!(groups_for(mode, gid), Some(Some(_)))
}

/// Whether a user namespace has an id (user_namespaces(7): lines of first id inside, first id outside, length).
fn is_mapped(map: &str, id: u32) -> bool {
    map.lines().any(|line| {
        let numbers: Vec<u32> = line.split_whitespace().filter_map(|number| number.parse().ok()).collect();
        matches!(numbers[..], [first, _, length] if id.checked_sub(first).is_some_and(|at| at < length))
    })
}

/// The ids of this host's accounts and groups, and those that systemd has currently allocated to services (one file
/// each: `src/core/dynamic-user.c`).
///
/// The files are read directly because `getpwuid(3)` may load libnss-systemd, which crashes a statically linked
/// program.
fn ids_of_accounts() -> Vec<u32> {
    let tables = ["/etc/passwd", "/etc/group"].map(|table| fs::read_to_string(table).unwrap_or_default());
    // passwd(5), group(5): a name, a password, the number.
    let accounts =
        tables.iter().flat_map(|table| table.lines()).filter_map(|line| line.split(':').nth(2)?.parse().ok());
    let services = fs::read_dir("/run/systemd/dynamic-uid").into_iter().flatten().filter_map(Result::ok);
    accounts.chain(services.filter_map(|entry| entry.file_name().to_str()?.parse().ok())).collect()
}

/// The user ids of all running processes. A lab that was killed may have left some that have not ended yet.
fn ids_of_processes() -> Vec<u32> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let processes =
        entries.filter_map(Result::ok).filter(|entry| entry.file_name().as_encoded_bytes()[0].is_ascii_digit());
    let mut ids: Vec<u32> = processes.filter_map(|entry| Some(entry.metadata().ok()?.uid())).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// The groups that another user needs in order to open `/dev/kvm`.
///
/// # Errors
/// [`Error::NotConfined`] if no group other than root's grants access.
pub(crate) fn kvm_groups() -> Result<Vec<Gid>, Error> {
    let path = Utf8PathBuf::from(KVM);
    let meta = fs::metadata(&path).map_err(|source| Error::Io { action: "access", path, source })?;
    groups_for(meta.mode(), meta.gid()).map(|group| group.into_iter().collect()).ok_or(Error::NotConfined {
        what: format!(
            "/dev/kvm (mode {:o}, group {}) is accessible only to root, and QEMU does not run as root",
            meta.mode() & 0o777,
            meta.gid()
        ),
        remedy: "run `chgrp kvm /dev/kvm && chmod 0660 /dev/kvm` (as udev does), or use --accel tcg",
    })
}

/// Why QEMU cannot open `/dev/kvm` as its dedicated user; `None` if it can, or runs as this process's user.
pub(crate) fn kvm_denied_to_qemu() -> Option<String> {
    match can_have_users().then(kvm_groups)?.err()? {
        Error::NotConfined { what, .. } => Some(what),
        other => Some(other.to_string()),
    }
}

/// `Some(None)` if every user may open a device of that mode and group, `Some(group)` if only the group's members may,
/// and `None` otherwise. Root's group is never given away.
fn groups_for(mode: u32, gid: u32) -> Option<Option<Gid>> {
    match (mode & 0o006 == 0o006, mode & 0o060 == 0o060 && gid != 0) {
        (true, _) => Some(None),
        (false, true) => Some(Some(Gid::from_raw(gid))),
        (false, false) => None,
    }
}

/// Whether every user may read an open file. The kernel checks this again when the file is reopened by its descriptor (`/proc/self/fd`).
pub(crate) fn readable_by_all(file: &fs::File) -> io::Result<bool> {
    Ok(file.metadata()?.mode() & 0o004 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_ids_are_exclusive_and_reusable() {
        let dir = tempfile::tempdir().unwrap();
        let locks = Utf8PathBuf::from_path_buf(dir.path().join("locks")).unwrap();
        let taken = [ids_of_accounts(), ids_of_processes()].concat();
        let free: Vec<u32> = IDS.filter(|id| !taken.contains(id)).take(2).collect();
        let take = || OwnUser::take_from(&locks, free.iter().copied());
        let (a, b) = (take().unwrap(), take().unwrap());
        assert_ne!(a.uid(), b.uid());
        let error = take().unwrap_err().to_string();
        assert!(error.ends_with("every user id from 61184 to 65519 is taken"), "{error}");
        let had = a.uid();
        drop(a);
        assert_eq!(take().unwrap().uid(), had);
    }

    #[test]
    fn ids_of_accounts_and_processes_are_not_reserved() {
        let dir = tempfile::tempdir().unwrap();
        let locks = Utf8PathBuf::from_path_buf(dir.path().join("locks")).unwrap();
        assert!(ids_of_accounts().contains(&0));
        let own = geteuid().as_raw();
        assert!(ids_of_processes().contains(&own));
        assert!(OwnUser::take_from(&locks, [0, own].into_iter()).is_err());
    }

    #[test]
    fn user_folder_is_removed_on_drop_or_by_the_next_user() {
        assert!(geteuid().is_root(), "this test needs root");
        let dir = tempfile::tempdir().unwrap();
        let dir = Utf8Path::from_path(dir.path()).unwrap();
        let (folders, locks) = (dir.join("folders"), dir.join("locks"));
        let take = || OwnUser::take_from(&locks, IDS).unwrap();
        let (mut a, mut b) = (take(), take());
        let of_a = a.make_folder_in(&folders, &locks).unwrap();
        assert_eq!(fs::metadata(&of_a).unwrap().uid(), a.id);
        fs::write(of_a.join("file"), "").unwrap();
        // A killed process does not remove its folder, but its locks are released.
        let left = folders.join("61000");
        fs::create_dir_all(left.join("sw")).unwrap();
        let of_b = b.make_folder_in(&folders, &locks).unwrap();
        assert!(!left.exists() && of_a.join("file").exists());
        drop(a);
        assert!(!of_a.exists() && of_b.exists());
    }

    #[test]
    fn a_link_in_place_of_the_locks_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let dir = Utf8Path::from_path(dir.path()).unwrap();
        std::os::unix::fs::symlink(dir.join("elsewhere"), dir.join("locks")).unwrap();
        assert!(OwnUser::take_from(&dir.join("locks"), IDS).is_err());
        assert!(!dir.join("elsewhere").exists());
    }

    #[test]
    fn namespaces_have_the_ids_their_map_says() {
        let full_map = "         0          0 4294967295\n";
        let rootless = "         0       1000          1\n         1     100000      65536\n";
        assert!(is_mapped(full_map, *IDS.start()) && is_mapped(full_map, *IDS.end()));
        assert!(is_mapped(rootless, *IDS.end()) && !is_mapped(rootless, 65_537));
        assert!(!is_mapped("0 1000 1\n", *IDS.start()) && !is_mapped("", 0));
    }

    #[test]
    fn container_root_may_lack_the_required_capabilities() {
        let status = |mask: &str| format!("Name:\tharness\nCapPrm:\t000001ffffffffff\nCapEff:\t{mask}\nCapBnd:\t0\n");
        // All, those of `docker run`, those of `podman run`.
        for mask in ["000001ffffffffff", "00000000a80425fb", "00000000800405fb"] {
            assert!(has_capabilities(&status(mask)), "{mask}");
        }
        // None (`--cap-drop=ALL`), all but SETGID, all but KILL, no number.
        for mask in ["0000000000000000", "000001ffffffffbf", "000001ffffffffdf", "?"] {
            assert!(!has_capabilities(&status(mask)), "{mask}");
        }
        assert!(!has_capabilities(""));
    }

    /// As under `podman run --device /dev/kvm --group-add keep-groups` by a user other than root.
    #[test]
    fn a_group_of_kvm_that_the_namespace_lacks_cannot_be_given_away() {
        let (full_map, rootless) = ("0 0 4294967295\n", "0 1000 1\n1 100000 65536\n");
        assert!(needs_unmapped_group(0o20_660, 65_534, rootless));
        assert!(!needs_unmapped_group(0o20_666, 65_534, rootless), "everybody may open it");
        assert!(!needs_unmapped_group(0o20_660, 104, rootless));
        assert!(!needs_unmapped_group(0o20_660, 65_534, full_map), "it is the group nogroup");
    }

    #[test]
    fn kvm_group_is_granted_only_if_needed_and_not_root() {
        assert_eq!(groups_for(0o20_666, 0), Some(None));
        assert_eq!(groups_for(0o20_660, 104), Some(Some(Gid::from_raw(104))));
        assert_eq!(groups_for(0o20_660, 0), None);
        assert_eq!(groups_for(0o20_600, 104), None);
    }
}
