//! A frozen cluster is either complete or absent, however freezing ends.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::*;
use crate::manifest::MANIFEST;
use crate::store::TMP;

fn name() -> ClusterName {
    let [id, image] = ["ab", "cd"].map(|pair| pair.repeat(16));
    ClusterName { id, scenario: "mine".to_owned(), k3s: "v1".to_owned(), image }
}

fn freeze(store: &Store) {
    let place = store.new_cluster(1).unwrap().unwrap();
    std::fs::write(place.dir().join("a.memory"), "all of it").unwrap();
    place.register(&name(), &["a.memory".to_owned()]).unwrap();
}

#[tokio::test]
async fn freezing_again_stores_the_current_state() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
    freeze(&store);
    let place = store.new_cluster(1).unwrap().unwrap();
    std::fs::write(place.dir().join("lab.json"), "later").unwrap();
    let starting = store.cluster(&name().id).unwrap().unwrap();
    let (name_, files) = (name(), ["lab.json".to_owned()]);
    let mut replaced = std::pin::pin!(place.replace(&name_, &files));
    assert!(tokio::time::timeout(Duration::from_millis(50), &mut replaced).await.is_err(), "it is being read");
    starting.check().unwrap();
    drop(starting);
    replaced.await.unwrap();
    assert_eq!(left_in_tmp(&store), 0);
    let cluster = store.cluster(&name().id).unwrap().unwrap();
    cluster.check().unwrap();
    assert_eq!(cluster.text("lab.json").unwrap(), "later");
    assert!(!cluster.path("a.memory").exists());
}

#[test]
fn a_cluster_is_replaced_unless_it_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
    freeze(&store);
    let register = || {
        let place = store.new_cluster(1).unwrap().unwrap();
        std::fs::write(place.dir().join("a.memory"), "newer").unwrap();
        place.register(&name(), &["a.memory".to_owned()])
    };
    let in_use = store.cluster(&name().id).unwrap().unwrap();
    assert!(register().is_err());
    in_use.check().unwrap();
    drop(in_use);
    register().unwrap();
    assert_eq!(store.cluster(&name().id).unwrap().unwrap().text("a.memory").unwrap(), "newer");
}

fn left_in_tmp(store: &Store) -> usize {
    store.dir().join(TMP).read_dir().unwrap().count()
}

#[test]
fn a_cluster_that_others_use_is_not_removed() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
    freeze(&store);
    let id = name().id;
    let [own, other] = [(), ()].map(|()| store.cluster(&id).unwrap().unwrap());
    assert!(!store.discard_cluster(&id, Some(&own)).unwrap());
    assert!(!store.discard_cluster(&id, None).unwrap());
    own.check().unwrap();
    drop(other);
    let other = store.cluster(&id).unwrap().expect("the failed removal has left a shared lease");
    assert!(!store.discard_cluster(&id, Some(&own)).unwrap());
    drop(other);
    assert!(store.discard_cluster(&id, Some(&own)).unwrap());
    assert!(store.cluster(&id).unwrap().is_none());
    assert!(store.discard_cluster(&id, Some(&own)).unwrap(), "it is gone already");
    assert!(store.discard_cluster(&id, None).unwrap());
}

#[tokio::test]
async fn leftovers_of_a_killed_process_are_removed_and_a_live_one_is_awaited() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
    let half = store.dir().join(TMP).join("x");
    std::fs::create_dir(&half).unwrap();
    std::fs::write(half.join("a.memory"), "half").unwrap();
    let first = store.new_cluster(1).unwrap().unwrap();
    assert!(!half.exists());
    let mut second = std::pin::pin!(store.wait_new_cluster(1));
    assert!(tokio::time::timeout(Duration::from_millis(50), &mut second).await.is_err(), "one at a time");
    drop(first);
    drop(second.await.unwrap());
    assert_eq!(left_in_tmp(&store), 0);
}

#[test]
fn clusters_are_found_by_their_name() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
    freeze(&store);
    let texts = |name: &str, file: &str| {
        let named = store.clusters_named(name, file).unwrap();
        named.into_iter().map(|(_, text)| text).collect::<Vec<_>>()
    };
    assert_eq!(texts("mine", "a.memory"), [Some("all of it".to_owned())]);
    assert_eq!(texts("mine", "fit.json"), [None]);
    assert_eq!(texts("yours", "a.memory"), []);
}

#[tokio::test]
async fn cluster_is_either_complete_or_absent() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
    let place = store.new_cluster(1).unwrap().unwrap();
    std::fs::write(place.dir().join("a.memory"), "half").unwrap();
    assert!(store.new_cluster(1).unwrap().is_none(), "one at a time");
    drop(place);
    assert!(store.cluster(&name().id).unwrap().is_none());
    assert!(store.new_cluster(u64::MAX).is_err(), "there is no room for it");

    freeze(&store);
    freeze(&store);
    let cluster = store.cluster(&name().id).unwrap().unwrap();
    cluster.check().unwrap();
    assert_eq!(cluster.mib(), 1, "it has some bytes");
    assert_eq!(cluster.path("").metadata().unwrap().permissions().mode() & 0o777, 0o700, "it has keys in it");
    assert_eq!(store.gc(Duration::ZERO, None).await.unwrap().in_use, [format!("clusters/{}", name().id)]);

    let memory = cluster.path("a.memory");
    let kept = memory.metadata().unwrap().modified().unwrap();
    std::fs::set_permissions(&memory, std::fs::Permissions::from_mode(0o600)).unwrap();
    std::fs::write(&memory, "all 0f it").unwrap();
    std::fs::File::options().write(true).open(&memory).unwrap().set_modified(kept).unwrap();
    let error = cluster.check().unwrap_err().to_string();
    assert!(error.contains("wrong checksum for a.memory"), "{error}");
    drop(cluster);
    assert!(store.discard_cluster(&name().id, None).unwrap());
    assert!(store.cluster(&name().id).unwrap().is_none());
    assert!(store.clusters().unwrap().is_empty());
}

/// The old cluster is deleted only once the new one is in place, so the process can safely be killed at any moment.
#[tokio::test]
async fn replacing_a_cluster_is_atomic() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
    freeze(&store);
    let manifest = store.dir().join(CLUSTERS).join(name().id).join(MANIFEST);
    let over = std::sync::Arc::new(AtomicBool::new(false));
    let until = std::sync::Arc::clone(&over);
    let watch = std::thread::spawn(move || {
        let (mut looks, mut missing) = (0_u64, 0_u64);
        while !until.load(Ordering::Relaxed) {
            looks += 1;
            missing += u64::from(!manifest.exists());
        }
        (looks, missing)
    });
    for _ in 0..100 {
        let place = store.new_cluster(1).unwrap().unwrap();
        std::fs::write(place.dir().join("lab.json"), "later").unwrap();
        place.replace(&name(), &["lab.json".to_owned()]).await.unwrap();
    }
    over.store(true, Ordering::Relaxed);
    let (looks, missing) = watch.join().unwrap();
    assert!(looks > 100, "{looks}");
    assert_eq!(missing, 0, "of {looks} looks");
    assert_eq!(left_in_tmp(&store), 0);
}

/// Simulates a kill after each file of a frozen cluster, in the order in which they are written.
#[test]
fn a_process_that_is_killed_while_it_freezes_leaves_nothing_that_is_used() {
    let source = tempfile::tempdir().unwrap();
    let source = Store::open(Utf8Path::from_path(source.path()).unwrap()).unwrap();
    freeze(&source);
    let frozen = source.dir().join(CLUSTERS).join(name().id);
    let files = ["a.memory", LEASE, MANIFEST].map(|file| (file, std::fs::read(frozen.join(file)).unwrap()));
    for written in 0..files.len() {
        for half in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
            let leave = |folder: &Utf8Path| {
                std::fs::create_dir(folder).unwrap();
                for (file, content) in &files[..written] {
                    std::fs::write(folder.join(file), content).unwrap();
                }
                let (file, content) = &files[written];
                if half {
                    std::fs::write(folder.join(file), &content[..content.len() / 2]).unwrap();
                }
            };
            // It writes into a temporary folder.
            leave(&store.dir().join(TMP).join("x"));
            let is_used = || store.cluster(&name().id).is_ok_and(|found| found.is_some());
            assert!(!is_used() && store.clusters().unwrap().is_empty(), "{written} {half}");
            // After a power loss, the folder may be in place with incomplete content.
            leave(&store.dir().join(CLUSTERS).join(name().id));
            assert!(!is_used(), "{written} {half}");
            freeze(&store);
            store.cluster(&name().id).unwrap().unwrap().check().unwrap();
            assert_eq!(left_in_tmp(&store), 0, "{written} {half}");
        }
    }
}

/// Only the informational fields of a manifest can change unnoticed.
#[test]
fn a_damaged_byte_is_found_wherever_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
    freeze(&store);
    let intact = store.cluster(&name().id).unwrap().unwrap().manifest;
    for file in ["a.memory", MANIFEST] {
        let path = store.dir().join(CLUSTERS).join(name().id).join(file);
        let (content, modified) = (std::fs::read(&path).unwrap(), path.metadata().unwrap().modified().unwrap());
        let write = |content: &[u8]| {
            std::fs::remove_file(&path).unwrap();
            std::fs::write(&path, content).unwrap();
            std::fs::File::options().write(true).open(&path).unwrap().set_modified(modified).unwrap();
        };
        for at in 0..content.len() {
            let mut damaged = content.clone();
            damaged[at] ^= 1;
            write(&damaged);
            let Ok(Some(cluster)) = store.cluster(&name().id) else { continue };
            if cluster.check().is_ok() {
                let Manifest { name, k3s, made_from, created, .. } = cluster.manifest.clone();
                let expected = Manifest { name, k3s, made_from, created, ..intact.clone() };
                assert_eq!((file, cluster.manifest), (MANIFEST, expected), "byte {at}");
            }
        }
        write(&content);
        store.cluster(&name().id).unwrap().unwrap().check().unwrap();
    }
}

#[tokio::test]
async fn a_disk_that_fills_up_keeps_what_was_frozen_before() {
    let dir = tempfile::tempdir().unwrap();
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=4m", "none"]).arg(dir.path()).status();
    assert!(mounted.unwrap().success(), "this test needs the right to mount");
    let store = Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
    freeze(&store);
    let place = store.new_cluster(1).unwrap().unwrap();
    let full = std::fs::write(place.dir().join("a.memory"), vec![1; 5 << 20]).unwrap_err();
    let replaced = place.replace(&name(), &["a.memory".to_owned()]).await;
    let (before, left) = (store.cluster(&name().id), left_in_tmp(&store));
    let kept = before.map(|found| found.map(|cluster| cluster.text("a.memory")));
    assert!(Command::new("umount").arg(dir.path()).status().unwrap().success());
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    assert!(replaced.unwrap_err().to_string().contains("manifest.json"));
    assert_eq!((kept.unwrap().unwrap().unwrap(), left), ("all of it".to_owned(), 0));
}
