use std::fs;
use std::os::unix::fs::{chown, symlink};
use std::process::Command;

use super::*;

/// A folder `tree` to be removed, and `theirs` beside it, with a file that has to stay.
struct Fixture {
    _dir: tempfile::TempDir,
    base: Utf8PathBuf,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let base = Utf8PathBuf::from_path_buf(dir.path().canonicalize().unwrap()).unwrap();
        fs::create_dir_all(base.join("tree/deep/er")).unwrap();
        fs::write(base.join("tree/deep/er/file"), "ours").unwrap();
        fs::create_dir(base.join("theirs")).unwrap();
        fs::write(base.join("theirs/file"), "theirs").unwrap();
        Self { _dir: dir, base }
    }

    fn theirs_is_intact(&self) -> bool {
        fs::read_to_string(self.base.join("theirs/file")).is_ok_and(|text| text == "theirs")
    }
}

#[test]
fn removing_a_tree_keeps_symlink_targets() {
    let fixture = Fixture::new();
    let tree = fixture.base.join("tree");
    symlink(fixture.base.join("theirs"), tree.join("deep/link")).unwrap();
    symlink(fixture.base.join("theirs/file"), tree.join("link")).unwrap();
    remove_tree(&tree).unwrap();
    assert!(!tree.exists() && fixture.theirs_is_intact());
    remove_tree(&tree).expect("it is gone already");
    // If a link has taken the tree's place, only the link is removed.
    symlink(fixture.base.join("theirs"), &tree).unwrap();
    remove_tree(&tree).unwrap();
    assert!(tree.symlink_metadata().is_err() && fixture.theirs_is_intact());
}

#[test]
fn symlinks_are_not_opened() {
    let fixture = Fixture::new();
    symlink("theirs", fixture.base.join("link")).unwrap();
    let base = Folder::open(&fixture.base).unwrap();
    let refused = base.folder("link").unwrap_err();
    assert!(refused.to_string().contains("it is a link"), "{refused}");
    assert!(base.folder("theirs").unwrap().file("file").is_ok());
    symlink("file", fixture.base.join("theirs/link")).unwrap();
    assert!(base.folder("theirs").unwrap().file("link").is_err());
}

#[test]
fn names_that_leave_the_folder_are_rejected() {
    let fixture = Fixture::new();
    let tree = Folder::open(&fixture.base).unwrap().folder("tree").unwrap();
    for name in ["", ".", "..", "../theirs", "/", "deep/er", "a\0b"] {
        assert!(tree.remove(name).is_err() && tree.folder(name).is_err(), "{name:?}");
        assert!(tree.rename("deep", &tree, name).is_err() && !tree.remove_empty(name), "{name:?}");
    }
    assert!(fixture.theirs_is_intact() && fixture.base.join("tree/deep/er/file").exists());
}

#[test]
fn removal_continues_after_an_error() {
    let fixture = Fixture::new();
    let mut deep = fixture.base.join("tree/deep");
    // Deeper than the removal limit, but within the maximum path length.
    for _ in 0..=DEPTH_MAX {
        deep.push("d");
    }
    fs::create_dir_all(&deep).unwrap();
    let error = remove_tree(&fixture.base.join("tree")).unwrap_err();
    assert!(error.to_string().contains("folders deep"), "{error}");
    assert!(!fixture.base.join("tree/deep/er").exists());
}

/// A tree owned by root may contain other users' files, such as a confined QEMU's. A tree that itself belongs to
/// another user is not removed.
#[test]
fn another_users_folder_stays() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("SKIPPED another_users_folder_stays: only root can give a folder to another user");
        return;
    }
    let fixture = Fixture::new();
    let tree = fixture.base.join("tree");
    chown(tree.join("deep"), Some(12345), None).unwrap();
    chown(fixture.base.join("theirs"), Some(12345), None).unwrap();
    let refused = remove_tree(&fixture.base.join("theirs")).unwrap_err();
    assert!(refused.to_string().contains("user 12345"), "{refused}");
    assert!(fixture.theirs_is_intact());
    remove_tree(&tree).unwrap();
    assert!(!tree.exists());
    // If the parent belongs to the same user, root may remove the tree: it is cleaning up on that user's behalf.
    chown(&fixture.base, Some(12345), None).unwrap();
    remove_tree(&fixture.base.join("theirs")).unwrap();
}

/// Set in the environment when this test starts itself again, in a namespace where it can mount.
const MAY_MOUNT: &str = "HARNESS_TEST_MAY_MOUNT";

#[test]
fn what_is_mounted_stays() {
    let name = "folder::tests::what_is_mounted_stays";
    if std::env::var_os(MAY_MOUNT).is_none() {
        let namespace = ["--user", "--map-root-user", "--mount"];
        let may = Command::new("unshare").args(namespace).arg("true").output().is_ok_and(|done| done.status.success());
        if !may {
            eprintln!("SKIPPED {name}: this kernel gives no user its own mounts");
            return;
        }
        let this = std::env::current_exe().unwrap();
        let mut again = Command::new("unshare");
        again.args(namespace).arg(this).args(["--exact", name, "--nocapture"]).env(MAY_MOUNT, "1");
        let done = again.output().unwrap();
        let output = String::from_utf8_lossy(&done.stdout) + String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success() && output.contains("1 passed"), "{output}");
        return;
    }
    let fixture = Fixture::new();
    let mount = |from: &str, to: &str| {
        let (from, to) = (fixture.base.join(from), fixture.base.join(to));
        assert!(Command::new("mount").args(["--bind", from.as_str(), to.as_str()]).status().unwrap().success());
    };
    fs::create_dir(fixture.base.join("tree/mounted")).unwrap();
    mount("theirs", "tree/mounted");
    let refused = remove_tree(&fixture.base.join("tree")).unwrap_err();
    assert!(refused.to_string().contains("tree/mounted: something is mounted there"), "{refused}");
    assert!(fixture.theirs_is_intact() && !fixture.base.join("tree/deep").exists());
    // The same holds if the tree itself is a mount point, and if that is a file.
    fs::create_dir(fixture.base.join("place")).unwrap();
    mount("theirs", "place");
    assert!(remove_tree(&fixture.base.join("place")).is_err());
    fs::write(fixture.base.join("file"), "").unwrap();
    mount("theirs/file", "file");
    assert!(remove_tree(&fixture.base.join("file")).is_err());
    assert!(fixture.theirs_is_intact());
    // Otherwise the test's temporary folder could not be removed.
    for place in ["tree/mounted", "place", "file"] {
        assert!(Command::new("umount").arg(fixture.base.join(place)).status().unwrap().success());
    }
}
