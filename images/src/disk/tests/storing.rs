//! Unpacking into the store, and finding a disk there again.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::time::Duration;

use support::files::sha256_file;

use super::*;
use crate::{ClusterName, lock};

#[tokio::test]
async fn every_format_gives_the_same_base() {
    let (bench, disk) = (Bench::new(), disk());
    let qcow2 = |options: &[&str]| bench.convert(&disk, &[&["-O", "qcow2"], options].concat());
    let mut files = vec![disk.clone(), qcow2(&[]), qcow2(&["-c"]), qcow2(&["-c", "-o", "compression_type=zstd"])];
    for options in ["compat=0.10", "cluster_size=512", "cluster_size=2M", "extended_l2=on", "preallocation=metadata"] {
        files.push(qcow2(&["-o", options]));
    }
    for tool in COMPRESSORS {
        let streams = disk.chunks(MIB / 2 + 1).flat_map(|part| compress(tool, part)).collect();
        files.extend([compress(tool, &disk), streams, compress(tool, &qcow2(&[]))]);
    }
    // As pzstd writes it.
    files.push([b"\x50\x2a\x4d\x18\x04\0\0\0abcd".to_vec(), compress("zstd", &disk)].concat());
    for (number, bytes) in files.iter().enumerate() {
        let path = bench.file(&format!("{number}.img"), bytes);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o444)).unwrap();
        let found = bench.ensure(&path).await.unwrap();
        assert!(std::fs::read(&found.base).unwrap() == disk, "file {number}");
        assert_eq!((found.sha256, found.bytes), (Some(sha256_file(&path).unwrap()), disk.len() as u64));
        assert!(std::fs::read(&path).unwrap() == *bytes, "file {number}");
        let meta = found.base.metadata().unwrap();
        assert!(meta.permissions().readonly() && meta.blocks() * 512 < found.bytes / 2);
    }
    assert_eq!(bench.store.disks().unwrap().len(), 1);
}

#[tokio::test]
async fn a_known_file_is_not_read_again_and_a_copy_is_not_unpacked() {
    let bench = Bench::new();
    let path = bench.file("a.wic", &disk());
    let first = bench.ensure(&path).await.unwrap();
    assert_eq!(bench.steps(), ["computing the sha256 of a.wic", "unpacking a.wic", "storing a.wic"]);
    // Reading needs this lock.
    let building = lock::exclusive_now(&bench.store.dir().join("build.lock")).unwrap().unwrap();
    let second = tokio::time::timeout(Duration::from_secs(30), bench.ensure(&path)).await.unwrap().unwrap();
    assert_eq!((second.base, second.sha256, bench.steps()), (first.base, first.sha256, Vec::new()));
    drop(building);
    bench.ensure(&bench.file("b.wic", &disk())).await.unwrap();
    assert_eq!(bench.steps(), ["computing the sha256 of b.wic"]);
}

#[tokio::test]
async fn a_rebuild_with_the_same_size_and_time_is_noticed_and_leaves_the_old_base_alone() {
    let (bench, old) = (Bench::new(), disk());
    let path = bench.file("disk", &old);
    let modified = path.metadata().unwrap().modified().unwrap();
    let first = bench.ensure(&path).await.unwrap();
    let file = File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"new", 30_000).unwrap();
    file.set_modified(modified).unwrap();
    let second = bench.ensure(&path).await.unwrap();
    assert_ne!(first.content_sha256, second.content_sha256);
    assert!(std::fs::read(&first.base).unwrap() == old);
}

#[tokio::test]
async fn a_file_may_be_replaced_while_it_is_read_but_not_written_to() {
    let bench = Bench::new();
    let path = bench.file("disk", &disk());
    // The second branch runs once the first has opened the file.
    let (written, _) = tokio::join!(biased; bench.ensure(&path), async { bench.file("disk", &disk()[..9999]) });
    assert!(matches!(*written.unwrap_err().fault, Fault::Changed));
    bench.assert_empty();
    bench.file("disk", &disk());
    let replace = async { std::fs::rename(bench.file("new", b"half"), &path).unwrap() };
    let (replaced, ()) = tokio::join!(biased; bench.ensure(&path), replace);
    assert!(std::fs::read(replaced.unwrap().base).unwrap() == disk());
}

#[tokio::test]
async fn a_wrong_digest_is_reported_with_both_whether_the_file_is_known_or_not() {
    let bench = Bench::new();
    let path = bench.file("disk", &disk());
    // It ends in a hole.
    File::options().write(true).open(&path).unwrap().set_len(3 * MIB as u64 + 5).unwrap();
    let (right, wrong) = (sha256_file(&path).unwrap(), "0".repeat(64));
    for _ in 0..2 {
        let error = bench.store.ensure_disk(&path, Some(&wrong), &|_| ()).await.unwrap_err();
        assert_eq!(error.to_string(), format!("cannot use {path}: wrong sha256: expected {wrong}, found {right}"));
        bench.store.ensure_disk(&path, Some(&right.to_uppercase()), &|_| ()).await.unwrap();
    }
}

/// If holes were read or hashed, this would take many minutes.
#[tokio::test]
async fn holes_cost_nothing() {
    let bench = Bench::new();
    let (raw, qcow2) = (bench.file("huge", &disk()), bench.dir.join("huge.qcow2"));
    File::options().write(true).open(&raw).unwrap().write_all_at(&[1; 512], (200 << 30) - 512).unwrap();
    run("qemu-img", &["convert", "-f", "raw", "-O", "qcow2", raw.as_str(), qcow2.as_str()]);
    let both = async { (bench.ensure(&raw).await.unwrap(), bench.ensure(&qcow2).await.unwrap()) };
    let (raw, qcow2) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
    assert_eq!((raw.bytes, raw.sha256, raw.content_sha256), (200 << 30, None, qcow2.content_sha256));
    assert!(bench.store.disks().unwrap()[0].disk_bytes < 2 << 20);
}

#[tokio::test]
async fn cancelling_frees_the_store_and_leaves_nothing() {
    let mut bench = Bench::new();
    bench.limits.unpacked_bytes = u64::MAX;
    let endless = [compress("bzip2", &disk()), compress("bzip2", &vec![0; 16 * MIB]).repeat(1 << 16)].concat();
    let (path, unpacking) = (bench.file("disk", &endless), tokio::sync::Notify::new());
    let on_event = |event| {
        if matches!(event, BuildEvent::Step { what } if what == "unpacking disk") {
            unpacking.notify_one();
        }
    };
    tokio::select! {
        ended = bench.store.ensure_disk_within(&path, None, bench.limits, &on_event) => panic!("{ended:?}"),
        () = unpacking.notified() => {}
    }
    let path = bench.store.dir().join("build.lock");
    tokio::time::timeout(Duration::from_secs(60), lock::exclusive(&path, || ())).await.unwrap().unwrap();
    bench.assert_empty();
}

#[tokio::test]
async fn verify_finds_a_damaged_base_and_the_next_use_replaces_it() {
    let bench = Bench::new();
    let path = bench.file("disk", &disk());
    let base = bench.ensure(&path).await.unwrap().base;
    let faults = async || bench.store.verify().await.unwrap().remove(0).faults.len();
    assert_eq!(faults().await, 0);
    std::fs::remove_file(&base).unwrap();
    std::fs::write(&base, vec![1; disk().len()]).unwrap();
    File::open(&base).unwrap().set_modified(std::time::SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!(faults().await, 1);
    assert!(std::fs::read(bench.ensure(&path).await.unwrap().base).unwrap() == disk());
}

#[tokio::test]
async fn gc_keeps_a_disk_while_a_run_or_a_frozen_cluster_needs_it() {
    let bench = Bench::new();
    let (store, disk) = (&bench.store, bench.ensure(&bench.file("a.wic", &disk())).await.unwrap());
    let (digest, entry) = (disk.content_sha256.clone(), format!("disks/{}", disk.id()));
    assert_eq!(store.gc(Duration::ZERO, None).await.unwrap().in_use, [entry]);
    let name = ClusterName { id: "a".repeat(32), scenario: "mine".into(), k3s: String::new(), image: String::new() };
    store.new_cluster(1).unwrap().unwrap().based_on([disk.id().to_owned()]).register(&name, &[]).unwrap();
    drop(disk);
    let cluster = store.cluster(&name.id).unwrap().unwrap();
    assert!(store.gc(Duration::ZERO, None).await.unwrap().removed.is_empty());
    assert_eq!(store.disk(&digest).unwrap().unwrap().path, "a.wic");
    drop(cluster);
    assert_eq!(store.gc(Duration::ZERO, None).await.unwrap().removed.len(), 2);
    assert!(store.disk(&digest).unwrap().is_none() && store.disk("../images").unwrap().is_none());
}
