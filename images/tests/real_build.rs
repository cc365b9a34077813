//! A complete build with the real tools. It installs packages, so it runs only by `ci/test images`, or:
//!
//! `IMAGES_STORE=/tmp/store IMAGES_K3S=/bin/busybox cargo test -p images --test real_build -- --ignored --nocapture`

use std::sync::Mutex;
use std::time::Instant;

use camino::{Utf8Path, Utf8PathBuf};
use images::k3s::resolve_local;
use images::tool::{ToolCommand, ToolFuture, ToolRunner};
use images::{BuildEvent, Recipes, Store};
use k3s::K3sSource;
use machine::Arch;

mod common;

#[tokio::test]
#[ignore = "installs packages from a Debian mirror; takes a minute"]
async fn the_shipped_recipe_builds_and_is_then_a_hit() {
    let temporary = tempfile::tempdir().unwrap();
    let dir =
        std::env::var("IMAGES_STORE").map_or_else(|_| temporary.path().to_str().unwrap().into(), Utf8PathBuf::from);
    let k3s = std::env::var("IMAGES_K3S").unwrap_or_else(|_| "/proc/self/exe".to_owned());
    let binary = resolve_local(&K3sSource::File(k3s.into()), Arch::HOST, &dir).unwrap().guest_binary();
    let recipe = Recipes::default().load("debian-k3s", Arch::HOST).unwrap();
    let store = Store::open(&dir).unwrap();

    let start = Instant::now();
    let on_event = |event| println!("{:7.2} s {event:?}", start.elapsed().as_secs_f64());
    let image = store.ensure(&recipe, std::slice::from_ref(&binary), &common::Runner, &on_event).await.unwrap();
    println!("{image:#?}");
    assert!(image.files.root.is_file() && image.files.kernel.is_file() && image.files.initrd.is_file());

    let events = Mutex::new(Vec::new());
    let on_event = |event| events.lock().unwrap().push(event);
    let hit = store.ensure(&recipe, &[binary], &common::Runner, &on_event).await.unwrap();
    assert_eq!(hit.id, image.id);
    assert_eq!(events.into_inner().unwrap(), [BuildEvent::Hit { id: image.id.clone() }]);
    for found in store.verify().await.unwrap() {
        assert!(found.faults.is_empty(), "{found:?}");
    }
}

/// Runs tools as on a machine with another apt configuration and without gpg.
struct ForeignAptRunner {
    apt_config: Utf8PathBuf,
    path: String,
}

impl ToolRunner for ForeignAptRunner {
    fn run<'a>(&'a self, mut command: ToolCommand) -> ToolFuture<'a> {
        command.env.push(("APT_CONFIG".to_owned(), self.apt_config.to_string()));
        command.env.push(("PATH".to_owned(), self.path.clone()));
        common::Runner.run(command)
    }
}

/// Ubuntu's apt trusts only Ubuntu's keys, and has no Debian sources.
#[tokio::test]
#[ignore = "installs packages from a Debian mirror; takes a minute"]
async fn a_machine_whose_apt_trusts_no_key_of_debians_builds_too() {
    use std::os::unix::fs::PermissionsExt as _;
    let temporary = tempfile::tempdir().unwrap();
    let dir = Utf8Path::from_path(temporary.path()).unwrap();
    let write = |path: &str, text: String| {
        let path = dir.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    };
    write("apt/sources.list", "deb http://archive.ubuntu.com/ubuntu noble main universe\n".to_owned());
    for folder in ["trusted.gpg.d", "apt.conf.d", "preferences.d"] {
        std::fs::create_dir(dir.join("apt").join(folder)).unwrap();
    }
    let gpg = write("bin/gpg", "#!/bin/sh\nexit 127\n".to_owned());
    std::fs::set_permissions(gpg, std::fs::Permissions::from_mode(0o755)).unwrap();
    let apt_config = write("apt.conf", format!("Dir::Etc \"{dir}/apt\";\nAcquire::Check-Valid-Until \"false\";\n"));
    let tools = ForeignAptRunner { apt_config, path: format!("{dir}/bin:{}", std::env::var("PATH").unwrap()) };

    let recipe = Recipes::default().load("debian-k3s", Arch::HOST).unwrap();
    let binary = resolve_local(&K3sSource::File("/proc/self/exe".into()), Arch::HOST, dir).unwrap().guest_binary();
    let store = Store::open(&dir.join("store")).unwrap();
    let image = store.ensure(&recipe, &[binary], &tools, &|event| println!("{event:?}")).await.unwrap();
    assert!(image.files.root.is_file());
}
