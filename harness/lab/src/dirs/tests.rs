use super::*;

fn folders(base: &tempfile::TempDir) -> Folders {
    let base = Utf8Path::from_path(base.path()).unwrap();
    Folders { state: base.join("state"), cache: base.join("cache"), runtime: base.join("run") }
}

#[test]
fn two_labs_share_nothing_and_leave_nothing() {
    let base = tempfile::tempdir().unwrap();
    let folders = folders(&base);
    let (a, b) = (LabDirs::claim(&folders).unwrap(), LabDirs::claim(&folders).unwrap());
    assert_ne!(a.id(), b.id());
    assert_ne!(a.sockets(), b.sockets());
    let paths = [a.disks().to_owned(), a.sockets().to_owned()];
    a.remove().unwrap();
    assert!(paths.iter().all(|path| !path.exists()));
    drop(b);
    assert_eq!(fs::read_dir(folders.state.join("labs")).unwrap().count(), 0);
}

#[test]
fn concurrent_claims_and_reaping_do_not_interfere() {
    let base = tempfile::tempdir().unwrap();
    let folders = folders(&base);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..100 {
                    let lab = LabDirs::claim(&folders).unwrap();
                    let _ = reap(&folders);
                    assert!(lab.disks().join("lock").exists() && lab.sockets().exists());
                    lab.remove().unwrap();
                }
            });
        }
    });
    assert_eq!(fs::read_dir(folders.state.join("labs")).unwrap().count(), 0);
}

#[test]
fn reaping_spares_running_labs() {
    let base = tempfile::tempdir().unwrap();
    let folders = folders(&base);
    let living = LabDirs::claim(&folders).unwrap();
    let dead = folders.state.join("labs/zzzzzz");
    fs::create_dir(&dead).unwrap();
    fs::write(dead.join("lock"), "").unwrap();
    drop(create_linked_sockets_folder(&dead, &folders.runtime.join("zzzzzz")).unwrap());
    let reaped = reap(&folders);
    assert!(matches!(&reaped[..], [(id, Ok(()))] if id == "zzzzzz"), "{reaped:?}");
    assert!(living.disks().exists());
    assert!(!dead.exists() && !folders.runtime.join("zzzzzz").exists());
}

/// Any user can create `/tmp/harness-UID` first.
#[test]
fn foreign_runtime_folder_falls_back_to_tmp() {
    let base = tempfile::tempdir().unwrap();
    let folders = folders(&base);
    let runtime = folders.runtime.clone();
    let elsewhere = folders.state.with_file_name("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    let squat: [(&str, &dyn Fn()); 3] = [
        ("a file", &|| fs::write(&runtime, "").unwrap()),
        ("a link", &|| std::os::unix::fs::symlink(&elsewhere, &runtime).unwrap()),
        ("a folder for everybody", &|| {
            use std::os::unix::fs::PermissionsExt as _;
            fs::create_dir(&runtime).unwrap();
            fs::set_permissions(&runtime, fs::Permissions::from_mode(0o777)).unwrap();
        }),
    ];
    for (what, squat) in squat {
        squat();
        let mut lab = LabDirs::claim(&folders).unwrap();
        let sockets = lab.sockets().to_owned();
        assert_eq!(sockets, tmp_sockets_path(lab.id()), "{what}");
        assert!(sockets.as_str().len() <= 40 && is_own_folder(&sockets), "{what}: {sockets}");
        assert_eq!(lab.disks().join(SOCKETS).read_link_utf8().unwrap(), sockets, "{what}");
        // Simulate a killed run: the next run must find both folders.
        let disks = lab.disks().to_owned();
        assert!(reap(&folders).is_empty(), "{what}: its lock is held");
        drop(lab.locks.take().unwrap());
        assert!(matches!(&reap(&folders)[..], [(_, Ok(()))]), "{what}");
        assert!(!sockets.exists() && !disks.exists(), "{what}");
        let _ = fs::remove_file(&runtime).or_else(|_| fs::remove_dir(&runtime));
    }
    assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0, "nothing follows a link");
}

/// A lab folder as a killed run leaves it, and a folder of the user's beside the state folder.
fn dead_lab(folders: &Folders, id: &str) -> (Utf8PathBuf, Utf8PathBuf) {
    let dead = folders.state.join("labs").join(id);
    fs::create_dir_all(&dead).unwrap();
    fs::write(dead.join(LOCK), "").unwrap();
    let unrelated = folders.state.with_file_name("theirs");
    fs::create_dir_all(unrelated.join("images")).unwrap();
    fs::write(unrelated.join("images/one"), "").unwrap();
    (dead, unrelated)
}

/// NFS keeps a removed file in its folder while it is open, and then the folder cannot be removed.
#[test]
fn lab_folder_is_removed_after_its_lock_is_released() {
    let base = tempfile::tempdir().unwrap();
    let folders = folders(&base);
    let (dead, _) = dead_lab(&folders, "zzzzzz");
    let labs = Folder::open(&folders.state.join("labs")).unwrap();
    let mut is_released = false;
    let release = || {
        assert!(dead.exists() && fs::read_dir(&dead).unwrap().next().is_none(), "only the folder is left");
        is_released = true;
    };
    remove_lab(&labs, "zzzzzz", release).unwrap();
    assert!(is_released && !dead.exists());
}

#[test]
fn a_link_named_sockets_is_not_followed() {
    let base = tempfile::tempdir().unwrap();
    let folders = folders(&base);
    let (dead, unrelated) = dead_lab(&folders, "zzzzzz");
    std::os::unix::fs::symlink(&unrelated, dead.join(SOCKETS)).unwrap();
    let reaped = reap(&folders);
    assert!(
        matches!(&reaped[..], [(_, Err(error))] if record::error::chain_of(error).join(": ").contains("only a symlink"))
    );
    assert!(unrelated.join("images/one").exists());
    assert!(!dead.exists() && reap(&folders).is_empty(), "it is said once");
}

#[test]
fn nothing_is_reaped_through_a_link_to_other_folders() {
    let base = tempfile::tempdir().unwrap();
    let folders = folders(&base);
    let (_, unrelated) = dead_lab(&folders, "zzzzzz");
    // This folder looks like a lab's: it has such a name and a lock file.
    fs::write(unrelated.join("images/lock"), "").unwrap();
    let labs = folders.state.join("labs");
    fs::rename(&labs, folders.state.join("moved")).unwrap();
    std::os::unix::fs::symlink(&unrelated, &labs).unwrap();
    assert!(reap(&folders).is_empty());
    assert!(unrelated.join("images/one").exists());
    // A lab can still be created there, and removes only its own folder.
    let lab = LabDirs::claim(&folders).unwrap();
    assert!(lab.disks().exists());
    lab.remove().unwrap();
    assert_eq!(fs::read_dir(&unrelated).unwrap().count(), 1);
}

#[test]
fn non_lab_folders_are_kept() {
    let base = tempfile::tempdir().unwrap();
    let folders = folders(&base);
    let labs = folders.state.join("labs");
    let long_ago = std::time::SystemTime::now() - 2 * CREATION_MAX;
    for (name, content) in [("images", Some("one")), ("empty2", None), ("elsewhere", Some(LOCK))] {
        fs::create_dir_all(labs.join(name)).unwrap();
        if let Some(file) = content {
            fs::write(labs.join(name).join(file), "").unwrap();
        }
        fs::File::open(labs.join(name)).unwrap().set_modified(long_ago).unwrap();
    }
    let reaped = reap(&folders);
    assert!(matches!(&reaped[..], [(a, Ok(())), (b, Err(_))] if a == "empty2" && b == "images"), "{reaped:?}");
    assert!(labs.join("images/one").exists() && labs.join("elsewhere/lock").exists());
}

/// The copy may be a backup of the state folder, or a restored one.
#[test]
fn reaping_a_copy_keeps_the_sockets_of_the_running_lab() {
    let base = tempfile::tempdir().unwrap();
    let folders = folders(&base);
    let living = LabDirs::claim(&folders).unwrap();
    let copy = Folders { state: folders.state.with_file_name("copy"), ..folders.clone() };
    let (dead, _) = dead_lab(&copy, living.id());
    std::os::unix::fs::symlink(living.sockets(), dead.join(SOCKETS)).unwrap();
    assert!(matches!(&reap(&copy)[..], [(_, Ok(()))]));
    assert!(!dead.exists() && living.sockets().exists());
}
