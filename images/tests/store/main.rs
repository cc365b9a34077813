//! The store with fake tools: what it does when they work, and when they fail or hang.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod tools;

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::sync::Mutex;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use images::{BuildEvent, Error, GuestBinary, Image, Recipe, Recipes, Store};
use machine::Arch;

use tools::{Behaviour, Tools};

struct Bench {
    dir: tempfile::TempDir,
    store: Store,
    recipe: Recipe,
    events: Mutex<Vec<BuildEvent>>,
}

impl Bench {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let recipe = dir.path().join("tiny.yaml");
        std::fs::write(
            &recipe,
            "name: tiny\nsuite: bookworm\npackages: [systemd]\nbinaries:\n  k3s: /usr/local/bin/k3s\n\
             units:\n  enable: [a.service]\nfiles:\n  - path: /etc/x\n    content: x\n",
        )
        .unwrap();
        let recipe = Recipes::default().load(recipe.to_str().unwrap(), Arch::HOST).unwrap();
        let store = Store::open(&Utf8Path::from_path(dir.path()).unwrap().join("store")).unwrap();
        Self { dir, store, recipe, events: Mutex::new(Vec::new()) }
    }

    /// A program for this host. A different `salt` gives a different program.
    fn k3s(&self, salt: &str) -> GuestBinary {
        let path = Utf8Path::from_path(self.dir.path()).unwrap().join(format!("k3s{salt}"));
        let mut header = vec![0x7f, b'E', b'L', b'F', 2, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0];
        header.extend(if cfg!(target_arch = "aarch64") { [183, 0] } else { [62, 0] });
        header.extend(salt.bytes());
        std::fs::write(&path, header).unwrap();
        let sha256 = support::files::sha256_file(&path).unwrap();
        let (name, label) = ("k3s".to_owned(), format!("k3s{salt}"));
        GuestBinary {
            name,
            path,
            sha256,
            label,
            extra_packages: Vec::new(),
            masked_units: Vec::new(),
            files: Vec::new(),
            unpack: false,
        }
    }

    async fn ensure(&self, tools: &Tools, salt: &str) -> Result<Image, Error> {
        let binary = self.k3s(salt);
        self.store.ensure(&self.recipe, &[binary], tools, &|event| self.events.lock().unwrap().push(event)).await
    }

    fn events(&self) -> Vec<BuildEvent> {
        std::mem::take(&mut self.events.lock().unwrap())
    }

    /// Everything below the store but its lock.
    fn leftovers(&self) -> Vec<String> {
        let mut found = Vec::new();
        for part in ["images", "rootfs", "tmp"] {
            for entry in self.store.dir().join(part).read_dir_utf8().unwrap() {
                found.push(format!("{part}/{}", entry.unwrap().file_name()));
            }
        }
        found
    }
}

fn damage(path: &Utf8Path, by: impl FnOnce(&Utf8Path)) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o644)).unwrap();
    by(path);
}

#[tokio::test]
async fn a_second_build_is_a_hit() {
    let bench = Bench::new();
    let tools = Tools::new(Behaviour::Fine);
    let image = bench.ensure(&tools, "").await.unwrap();
    assert_eq!((image.name.as_str(), image.k3s.as_str()), ("tiny", "k3s"));
    assert_eq!(std::fs::read_to_string(&image.files.kernel).unwrap(), "a kernel");
    assert!(std::fs::read(&image.files.initrd).unwrap().starts_with(b"070701"));
    assert_eq!(std::fs::metadata(&image.files.root).unwrap().mode() & 0o777, 0o444);
    assert!(matches!(bench.events().last(), Some(BuildEvent::Built { .. })));

    let again = bench.ensure(&tools, "").await.unwrap();
    assert_eq!((again.id, again.root_sha256), (image.id.clone(), image.root_sha256));
    assert_eq!(bench.events(), [BuildEvent::Hit { id: image.id }]);
    assert_eq!(tools.runs(), (1, 1));
    // Logs, scratch folders and the overlay's tar are not part of what is registered.
    assert_eq!(bench.leftovers().len(), 2, "{:?}", bench.leftovers());
    let names: Vec<String> = image
        .files
        .root
        .parent()
        .unwrap()
        .read_dir_utf8()
        .unwrap()
        .map(|e| e.unwrap().file_name().to_owned())
        .collect();
    assert_eq!(names.len(), 5, "{names:?}");
}

#[tokio::test]
async fn root_of_a_container_builds_without_namespaces_and_says_so() {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
    let bench = Bench::new();
    let tools = Tools::new(Behaviour::WithoutNamespaces);
    bench.ensure(&tools, "").await.unwrap();
    assert_eq!(tools.runs(), (1, 1));
    assert!(matches!(&bench.events()[0], BuildEvent::Step { what } if what.contains("without namespaces")));
}

/// Container image layers store times in whole seconds only (containerd, `pkg/archive/tar.go`).
#[tokio::test]
async fn rootfs_with_truncated_mtimes_is_reused() {
    let bench = Bench::new();
    let tools = Tools::new(Behaviour::Fine);
    let on_event = |event| bench.events.lock().unwrap().push(event);
    bench.store.ensure_packages(&bench.recipe, &[], &tools, &on_event).await.unwrap();
    assert_eq!(tools.runs(), (1, 0));
    let root = bench.store.dir().join("rootfs");
    let key = root.read_dir_utf8().unwrap().next().unwrap().unwrap().into_path();
    for file in key.read_dir_utf8().unwrap() {
        let file = std::fs::File::open(file.unwrap().path()).unwrap();
        let seconds = file.metadata().unwrap().mtime().unsigned_abs();
        file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
    }
    bench.ensure(&tools, "").await.unwrap();
    assert_eq!(tools.runs(), (1, 1), "{:?}", bench.events());
}

#[tokio::test]
async fn another_binary_is_another_image_of_the_same_packages() {
    let bench = Bench::new();
    let tools = Tools::new(Behaviour::Fine);
    let first = bench.ensure(&tools, "").await.unwrap();
    let second = bench.ensure(&tools, "-other").await.unwrap();
    assert_ne!(first.id, second.id);
    assert_eq!(second.k3s, "k3s-other");
    assert_eq!(tools.runs(), (1, 2));
    let listed = bench.store.list().unwrap();
    assert_eq!(listed.len(), 2);
    assert!(listed.iter().all(|info| info.fault.is_none() && info.disk_bytes > 0 && info.name == "tiny"), "{listed:?}");
}

#[tokio::test]
async fn extra_files_are_added_to_the_image_and_its_key() {
    let bench = Bench::new();
    let tools = Tools::new(Behaviour::Fine);
    let without = bench.ensure(&tools, "").await.unwrap();
    let with = |content: &[u8]| {
        let path = Utf8Path::from_path(bench.dir.path()).unwrap().join("images.tar.zst");
        std::fs::write(&path, content).unwrap();
        let sha256 = support::files::sha256_file(&path).unwrap();
        let guest_path = "/var/lib/rancher/k3s/agent/images/images.tar.zst".to_owned();
        let file = model::guest_files::GuestFile { path, sha256, guest_path, mode: 0o644 };
        GuestBinary { files: vec![file], ..bench.k3s("") }
    };
    let ensure = async |binary: &GuestBinary| {
        bench.store.ensure(&bench.recipe, std::slice::from_ref(binary), &tools, &|_| {}).await
    };
    let one = ensure(&with(b"images")).await.unwrap();
    let expected = ("var/lib/rancher/k3s/agent/images/images.tar.zst".to_owned(), 0o644, 6);
    assert!(tools.overlay_entries.lock().unwrap().contains(&expected), "{:?}", tools.overlay_entries);
    let mut other = with(b"others");
    let two = ensure(&other).await.unwrap();
    assert!(without.id != one.id && one.id != two.id && two.id != without.id);
    assert_eq!(tools.runs(), (1, 3), "the packages are the same");

    // The file has changed since its digest was taken.
    std::fs::write(&other.files[0].path, b"neither").unwrap();
    other.label.push_str(" again");
    other.files[0].guest_path.push_str(".tar");
    let error = ensure(&other).await.unwrap_err().to_string();
    assert!(error.contains("images.tar.zst") && error.contains("the file changed during the build"), "{error}");
}

#[tokio::test]
async fn concurrent_callers_share_one_build() {
    let bench = Bench::new();
    let tools = Tools::new(Behaviour::Fine);
    let (a, b, c) = tokio::join!(bench.ensure(&tools, ""), bench.ensure(&tools, ""), bench.ensure(&tools, ""));
    let (a, b, c) = (a.unwrap(), b.unwrap(), c.unwrap());
    assert!(a.id == b.id && b.id == c.id);
    assert_eq!(tools.runs(), (1, 1));
    let events = bench.events();
    assert_eq!(events.iter().filter(|event| matches!(event, BuildEvent::Waiting)).count(), 2, "{events:?}");
    assert_eq!(events.iter().filter(|event| matches!(event, BuildEvent::Hit { .. })).count(), 2, "{events:?}");
}

#[tokio::test]
async fn failed_build_leaves_nothing_and_shows_the_tool_output() {
    for (tool, program) in [("rootfs", "mmdebstrap"), ("image", "mkfs.ext4")] {
        let bench = Bench::new();
        let error = bench.ensure(&Tools::new(Behaviour::FailsHalfway(tool)), "").await.unwrap_err().to_string();
        assert!(error.contains(&format!("{program} exited with status 25\n  | E: {tool} said this last")), "{error}");
        let left = bench.leftovers();
        assert!(left.iter().all(|name| name.starts_with("rootfs/") && tool == "image"), "{left:?}");
        // The next build is not disturbed.
        bench.ensure(&Tools::new(Behaviour::Fine), "").await.unwrap();
    }
    let bench = Bench::new();
    let error = bench.ensure(&Tools::new(Behaviour::OutOfTime("rootfs")), "").await.unwrap_err().to_string();
    assert!(error.contains("timed out after") && error.contains("E: rootfs said this last"), "{error}");
    assert!(bench.leftovers().is_empty(), "{:?}", bench.leftovers());
}

#[tokio::test]
async fn cancelled_build_leaves_nothing() {
    for tool in ["rootfs", "image"] {
        let bench = Bench::new();
        let tools = Tools::new(Behaviour::Hangs(tool));
        tokio::select! {
            result = bench.ensure(&tools, "") => panic!("the tool hangs: {result:?}"),
            () = tools.hanging.notified() => {}
        }
        let left = bench.leftovers();
        assert!(!left.iter().any(|name| name.starts_with("tmp/") || name.starts_with("images/")), "{left:?}");
        // The lock is free again.
        bench.ensure(&Tools::new(Behaviour::Fine), "").await.unwrap();
    }
}

#[tokio::test]
async fn cancelled_waiter_does_not_keep_the_lock() {
    let bench = Bench::new();
    let hanging = Tools::new(Behaviour::Hangs("rootfs"));
    let fine = Tools::new(Behaviour::Fine);
    {
        let builder = bench.ensure(&hanging, "");
        tokio::pin!(builder);
        tokio::select! {
            result = &mut builder => panic!("the tool hangs: {result:?}"),
            () = hanging.hanging.notified() => {}
        }
        let waiter = tokio::time::timeout(Duration::from_millis(50), bench.ensure(&fine, ""));
        assert!(waiter.await.is_err(), "the lock is held");
        assert!(bench.events().contains(&BuildEvent::Waiting));
    }
    let image = tokio::time::timeout(Duration::from_secs(10), bench.ensure(&fine, "")).await;
    image.expect("the lock is free again").unwrap();
}

#[tokio::test]
async fn leftovers_of_a_killed_build_are_removed_by_the_next() {
    let bench = Bench::new();
    let left = bench.store.dir().join("tmp/abandoned/scratch");
    std::fs::create_dir_all(&left).unwrap();
    std::fs::write(left.join("rootfs.tar"), "half").unwrap();
    bench.ensure(&Tools::new(Behaviour::Fine), "").await.unwrap();
    assert!(!left.exists());
}

#[tokio::test]
async fn a_damaged_image_is_never_used() {
    type Damage = fn(&Utf8Path);
    // The flag is whether the damage can be detected without reading the file.
    let damages: [(&str, bool, Damage); 5] = [
        ("root.raw", true, |path| std::fs::File::options().write(true).open(path).unwrap().set_len(7).unwrap()),
        ("root.raw", false, |path| {
            let len = std::fs::metadata(path).unwrap().len() as usize;
            std::fs::write(path, vec![b'x'; len]).unwrap();
        }),
        ("vmlinuz", true, |path| std::fs::remove_file(path).unwrap()),
        ("manifest.json", true, |path| std::fs::write(path, "{").unwrap()),
        ("manifest.json", true, |path| std::fs::remove_file(path).unwrap()),
    ];
    for (name, shows, by) in damages {
        let bench = Bench::new();
        let tools = Tools::new(Behaviour::Fine);
        let image = bench.ensure(&tools, "").await.unwrap();
        let folder = image.files.root.parent().unwrap().to_owned();
        let id = image.id.clone();
        drop(image);
        bench.events();
        damage(&folder.join(name), by);
        assert!(matches!(bench.store.image(&id), Err(Error::Corrupt { .. })), "{name}");
        assert_eq!(bench.store.list().unwrap()[0].fault.is_some(), shows, "{name}");

        let again = bench.ensure(&tools, "").await.unwrap();
        assert_eq!(again.id, id);
        assert_eq!(tools.runs(), (1, 2), "{name}");
        let events = bench.events();
        assert!(events.iter().any(|event| matches!(event, BuildEvent::Discarded { .. })), "{events:?}");
        assert!(bench.store.verify().await.unwrap().iter().all(|found| found.faults.is_empty()));
    }
}

#[tokio::test]
async fn a_damaged_root_file_system_is_made_again() {
    let bench = Bench::new();
    let tools = Tools::new(Behaviour::Fine);
    bench.ensure(&tools, "").await.unwrap();
    let part = bench.store.dir().join("rootfs");
    let key = part.read_dir_utf8().unwrap().next().unwrap().unwrap().into_path();
    damage(&key.join("rootfs.tar"), |path| {
        std::fs::File::options().write(true).open(path).unwrap().set_len(7).unwrap();
    });
    bench.ensure(&tools, "-other").await.unwrap();
    assert_eq!(tools.runs(), (2, 2));
}

#[tokio::test]
async fn verify_finds_a_changed_byte_despite_an_unchanged_mtime() {
    let bench = Bench::new();
    let image = bench.ensure(&Tools::new(Behaviour::Fine), "").await.unwrap();
    let modified = std::fs::metadata(&image.files.root).unwrap().modified().unwrap();
    damage(&image.files.root, |path| {
        let mut content = std::fs::read(path).unwrap();
        content[100] ^= 1;
        std::fs::write(path, content).unwrap();
        std::fs::File::options().write(true).open(path).unwrap().set_modified(modified).unwrap();
    });
    let found = bench.store.verify().await.unwrap();
    let faults: Vec<&String> = found.iter().flat_map(|found| &found.faults).collect();
    assert_eq!(faults.len(), 1, "{found:?}");
    assert!(faults[0].starts_with("wrong checksum for root.raw: "), "{faults:?}");
}

#[tokio::test]
async fn gc_spares_what_is_in_use_or_recent() {
    let bench = Bench::new();
    let tools = Tools::new(Behaviour::Fine);
    let image = bench.ensure(&tools, "").await.unwrap();
    let clone = image.clone();
    drop(image);
    std::fs::create_dir(bench.store.dir().join("tmp/abandoned")).unwrap();

    let report = bench.store.gc(Duration::ZERO, None).await.unwrap();
    assert_eq!(report.removed, ["tmp/abandoned"]);
    assert_eq!(report.in_use, [format!("images/{}", clone.id)]);
    let id = clone.id.clone();
    drop(clone);

    let report = bench.store.gc(Duration::from_secs(3600), Some(1 << 40)).await.unwrap();
    assert!(report.removed.is_empty() && report.in_use.is_empty(), "{report:?}");

    let report = bench.store.gc(Duration::from_secs(3600), Some(0)).await.unwrap();
    assert_eq!(report.removed.len(), 2, "{report:?}");
    assert_eq!(report.removed[0], format!("images/{id}"));
    assert!(report.removed[1].starts_with("rootfs/") && report.freed_bytes > 0, "{report:?}");
    assert!(bench.leftovers().is_empty(), "{:?}", bench.leftovers());
}

#[tokio::test]
async fn a_tree_that_lacks_something_says_what_to_add() {
    for (lacks, expected) in [
        ("vmlinuz", "has no kernel: add a kernel to `packages`"),
        ("virtio_blk", "has no kernel/virtio_blk.ko"),
        ("busybox", "has no static busybox: add busybox-static"),
        ("a.service", "has no unit a.service"),
    ] {
        let bench = Bench::new();
        let error = bench.ensure(&Tools::new(Behaviour::Lacks(lacks)), "").await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn changed_or_foreign_binary_is_rejected() {
    let bench = Bench::new();
    let tools = Tools::new(Behaviour::Fine);
    let mut binary = bench.k3s("");
    binary.sha256 = "0".repeat(64);
    let error = bench.store.ensure(&bench.recipe, &[binary.clone()], &tools, &|_| {}).await.unwrap_err();
    assert!(error.to_string().contains("the file changed during the build"), "{error}");

    let mut foreign = std::fs::read(&binary.path).unwrap();
    foreign[18] = 22;
    foreign[19] = 0;
    std::fs::write(&binary.path, foreign).unwrap();
    let error = bench.store.ensure(&bench.recipe, &[binary], &tools, &|_| {}).await.unwrap_err();
    assert!(matches!(error, Error::Elf(_)), "{error}");
}

/// This test program is such a program: Rust links it dynamically.
#[tokio::test]
#[cfg(target_env = "gnu")]
async fn a_program_whose_libraries_the_image_lacks_is_refused_before_anything_starts() {
    let bench = Bench::new();
    let tools = Tools::new(Behaviour::Fine);
    let mut binary = bench.k3s("");
    bench.store.ensure(&bench.recipe, &[binary.clone()], &tools, &|_| {}).await.unwrap();
    binary.path = "/proc/self/exe".into();
    // With the digest of the former binary, the image is in the store already.
    for sha256 in [binary.sha256.clone(), support::files::sha256_file(&binary.path).unwrap()] {
        let binary = GuestBinary { sha256, ..binary.clone() };
        let error = bench.store.ensure(&bench.recipe, &[binary], &tools, &|_| {}).await.unwrap_err();
        assert!(matches!(&error, Error::CannotStart { what, .. } if what.starts_with("the loader ")), "{error}");
    }
    assert_eq!(tools.runs(), (1, 1));
}

#[tokio::test]
async fn overlay_never_overwrites_a_file() {
    let bench = Bench::new();
    let path: Utf8PathBuf = bench.store.dir().join("node.qcow2");
    std::fs::write(&path, "kept").unwrap();
    let image = bench.ensure(&Tools::new(Behaviour::Fine), "").await.unwrap();
    let error =
        images::overlay::create(&image.files.root, &path, None, &Tools::new(Behaviour::Fine)).await.unwrap_err();
    assert!(error.to_string().contains("could not create overlay"), "{error}");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "kept");
}
