//! Tests with real file systems. Their logs are made from the differences between images that debugfs has changed.

use std::process::Command;

use camino::{Utf8Path, Utf8PathBuf};
use record::recording::{ChangeKind, Recording};

use crate::log::testing::{entry, flush, log};
use crate::{Input, RecordedDisk, Sample, find_states};

const BLOCK: usize = 1024;
/// Where the partition starts, in a disk that has one.
const PARTITION_START: usize = 1 << 20;
/// What the kernel does to the superblock of a file system without a journal when it mounts it, and when it unmounts it.
const MOUNT: &str = "set_super_value state 0";
const UNMOUNT: &str = "set_super_value state 1";

fn run(program: &str, args: &[&str]) {
    let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap());
    let output = Command::new(program).env("PATH", path).args(args).output().unwrap();
    assert!(output.status.success(), "{program}: {output:?}");
}

struct Bench {
    _folder: tempfile::TempDir,
    path: Utf8PathBuf,
    /// The bytes before the file system.
    head: Vec<u8>,
    entries: Vec<Vec<u8>>,
    /// The size of the log after each change.
    ends: Vec<u64>,
}

impl Bench {
    /// A disk with a mounted file system that has the file `/old`.
    fn new(head: Vec<u8>) -> Self {
        Self::with_features(head, "^has_journal")
    }

    fn with_features(head: Vec<u8>, features: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(folder.path()).unwrap().to_owned();
        std::fs::create_dir_all(path.join("tree")).unwrap();
        std::fs::write(path.join("tree/old"), "old").unwrap();
        std::fs::write(path.join("content"), "new").unwrap();
        let bench = Self { _folder: folder, path, head, entries: Vec::new(), ends: Vec::new() };

        let options = ["-q", "-b", "1024", "-g", "1024", "-O", features, "-M", "/data", "-d", &bench.file("tree")];
        run("mkfs.ext4", &[&options[..], &[&bench.file("fs"), "4M"]].concat());
        run("debugfs", &["-w", "-R", MOUNT, &bench.file("fs")]);
        std::fs::write(bench.file("base"), bench.disk()).unwrap();
        run("qemu-img", &["create", "-f", "qcow2", "-F", "raw", "-b", &bench.file("base"), &bench.file("overlay")]);
        bench
    }

    fn file(&self, name: &str) -> String {
        self.path.join(name).into()
    }

    fn disk(&self) -> Vec<u8> {
        [self.head.clone(), std::fs::read(self.file("fs")).unwrap()].concat()
    }

    /// Changes the file system, and logs the blocks that differ and a flush.
    fn change(&mut self, commands: &[&str]) {
        let before = self.disk();
        std::fs::write(self.file("commands"), commands.join("\n").replace("HERE", self.path.as_str())).unwrap();
        run("debugfs", &["-w", "-f", &self.file("commands"), &self.file("fs")]);
        for (index, (old, new)) in before.chunks(BLOCK).zip(self.disk().chunks(BLOCK)).enumerate() {
            if old != new {
                self.entries.push(entry((index * BLOCK) as u64, new));
            }
        }
        self.entries.push(flush());
        self.ends.push(log(&self.entries).len() as u64);
    }

    /// Like [`Self::change`], but the blocks go only to the journal, in a transaction with these options.
    fn change_through_journal(&mut self, commands: &[&str], journal_options: &str) -> Vec<String> {
        std::fs::copy(self.file("fs"), self.file("changed")).unwrap();
        std::fs::write(self.file("commands"), commands.join("\n").replace("HERE", self.path.as_str())).unwrap();
        run("debugfs", &["-w", "-f", &self.file("commands"), &self.file("changed")]);

        let [old, new] = ["fs", "changed"].map(|name| std::fs::read(self.file(name)).unwrap());
        let is_of_journal = |block: &[u8]| block.starts_with(&[0xc0, 0x3b, 0x39, 0x98]);
        let blocks = old.chunks(BLOCK).zip(new.chunks(BLOCK)).enumerate().skip(2);
        let differing: Vec<_> = blocks.filter(|(_, (old, new))| old != new && !is_of_journal(new)).collect();
        let data: Vec<&[u8]> = differing.iter().map(|(_, (_, new))| *new).collect();
        std::fs::write(self.file("blocks"), data.concat()).unwrap();

        let numbers: Vec<String> = differing.iter().map(|(number, _)| number.to_string()).collect();
        self.change(&[&format!("jo {journal_options}"), &format!("jw -b {} HERE/blocks", numbers.join(",")), "jc"]);
        numbers
    }

    fn recorded(&self) -> RecordedDisk {
        std::fs::write(self.file("log"), log(&self.entries)).unwrap();
        let [overlay, base, log] = ["overlay", "base", "log"].map(|name| self.path.join(name));
        RecordedDisk {
            name: "the disk".to_owned(),
            overlay,
            base: Some(base),
            log,
            is_own: false,
            logs_all_flushes: true,
        }
    }

    /// The states after whole changes. The order of the blocks within one is not that of a kernel.
    async fn states(&self) -> Recording {
        let mut samples = Vec::new();
        for (end, at_ms) in self.ends.iter().zip(1..) {
            let sample = |size, is_preparing| Sample { at_ms, log_bytes: vec![size], is_preparing };
            samples.extend([sample(end - 1, true), sample(*end, false)]);
        }
        find_states(&Input { disks: vec![self.recorded()], samples }).await.unwrap()
    }

    /// The states after any write.
    async fn all_states(&self) -> Result<Recording, crate::Error> {
        let samples = vec![Sample { at_ms: 0, log_bytes: vec![u64::MAX], is_preparing: false }];
        find_states(&Input { disks: vec![self.recorded()], samples }).await
    }
}

/// For each state but the first, what has led to it.
fn changes(recording: &Recording) -> Vec<String> {
    (2..=recording.states.len() as u32).map(|number| recording.booted(number, None).changes.join("; ")).collect()
}

/// A master boot record with one partition of 4 MiB.
fn partition_table() -> Vec<u8> {
    let mut head = vec![0; PARTITION_START];
    head[450] = 0x83;
    head[454..462].copy_from_slice(&[2048_u32, 8192].map(u32::to_le_bytes).concat());
    head[510..512].copy_from_slice(&[0x55, 0xaa]);
    head
}

#[tokio::test]
async fn damaged_files_are_found_on_a_bare_disk_and_in_a_partition() {
    for head in [Vec::new(), partition_table()] {
        let mut bench = Bench::new(head);
        bench.change(&["mkdir /new", "write /dev/null /new/key"]);
        bench.change(&["rm /old"]);
        bench.change(&["rm /new/key", "write HERE/content /new/key", "write HERE/content /old"]);

        let recording = bench.states().await;

        let damage_in = |number| recording.damaged_in(number).map(|file| file.damage.of(&file.path)).collect();
        let found: Vec<Vec<String>> = (1..=4).map(damage_in).collect();
        let [empty, missing] = ["/data/new/key is empty", "/data/old is missing"];
        assert_eq!(found, [vec![], vec![empty], vec![empty, missing], vec![]]);
        assert_eq!((recording.states.len(), recording.flushes, recording.not_examined.len()), (4, 3, 0));
    }
}

#[tokio::test]
async fn each_change_of_names_links_or_content_is_a_state_and_so_is_the_time_of_a_stamp() {
    for features in ["^has_journal", "^has_journal,^extent,^64bit,^flex_bg", "meta_bg,^resize_inode"] {
        let mut bench = Bench::with_features(Vec::new(), features);
        // With blocks of 1 KiB and without extents, this needs two levels of pointers.
        std::fs::write(bench.file("large"), [7; 400_000]).unwrap();
        bench.change(&["mkdir /wal.tmp", "write HERE/large /wal.tmp/0"]);
        bench.change(&["ln /wal.tmp /wal", "unlink /wal.tmp"]);
        bench.change(&["set_inode_field /wal/0 mtime 20200101"]);
        bench.change(&["set_inode_field /old mtime 20200101"]);
        bench.change(&["zap_block -f /wal/0 -o 5 -l 1 -p 8 380"]);
        bench.change(&["zap_block -f /old -o 3 -l 1 -p 8 0"]);
        bench.change(&["set_inode_field /old mode 0100600"]);
        bench.change(&["symlink /current wal"]);
        bench.change(&["rm /old"]);

        assert_eq!(
            changes(&bench.states().await),
            [
                "/data/wal.tmp was created",
                "/data/wal.tmp became wal",
                "/data/old was touched",
                "/data/wal/0 was written to",
                "the attributes of /data/old were changed",
                "/data/current was created",
                "/data/old was removed"
            ],
            "{features}"
        );
    }
}

#[tokio::test]
async fn a_change_counts_once_the_journal_has_committed_it() {
    for (features, options) in [("^64bit,^metadata_csum", ""), ("64bit", "-c -v 2"), ("64bit", "-c -v 3")] {
        let mut bench = Bench::with_features(Vec::new(), &format!("has_journal,{features}"));
        let blocks = bench.change_through_journal(&["write HERE/content /new"], options);
        let committed = bench.entries.len();
        assert_eq!(changes(&bench.all_states().await.unwrap()), ["/data/new was created"], "{options}");

        // The commit block is the last write.
        let rest = bench.entries.split_off(committed - 2);
        assert_eq!(changes(&bench.all_states().await.unwrap()), [""; 0], "{options}");
        bench.entries.extend(rest);

        bench.change(&["jo", &format!("jw -r {}", blocks.join(",")), "jc"]);
        assert_eq!(changes(&bench.states().await), ["/data/new was created", "/data/new was removed"], "{options}");
    }
}

#[tokio::test]
async fn a_journal_that_is_written_back_changes_nothing() {
    let mut bench = Bench::with_features(Vec::new(), "has_journal");
    bench.change_through_journal(&["mkdir /new"], "");
    bench.change(&["jr"]);

    let recording = bench.states().await;

    assert_eq!(changes(&recording), ["/data/new was created"]);
    assert_eq!(recording.states[1].log_bytes, [bench.ends[1]], "the last state has all writes");
}

#[tokio::test]
async fn without_a_journal_a_file_can_have_its_size_before_its_data() {
    let mut bench = Bench::new(Vec::new());
    bench.change(&["write HERE/content /new", "zap_block -f /new 0"]);
    bench.change(&["zap_block -f /new -l 3 -p 65 0"]);

    let files = bench.states().await.files;

    assert_eq!(Vec::from_iter(files.iter().map(|file| file.damage.of(&file.path))), ["/data/new is all zeros"]);
}

#[tokio::test]
async fn each_write_is_a_state_where_files_cannot_be_compared() {
    let mut bench = Bench::new(partition_table());
    bench.entries = vec![entry(4096, &[1; BLOCK]), entry(4096, &[2; BLOCK]), flush()];
    let recording = bench.all_states().await.unwrap();
    assert_eq!(recording.not_examined, ["the disk"]);
    assert_eq!(recording.states.len(), 3);

    let mut bench = Bench::with_features(Vec::new(), "has_journal,fast_commit");
    bench.change(&["write HERE/content /new"]);
    let recording = bench.all_states().await.unwrap();
    assert_eq!(recording.not_examined, ["a file system on the disk (it has the feature fast_commit)"]);
    assert_eq!(recording.states.len() as u64, recording.writes + 1);

    let mut bench = Bench::new(Vec::new());
    bench.change(&["set_super_value uuid random"]);
    let not_examined = bench.all_states().await.unwrap().not_examined;
    assert_eq!(not_examined, ["a file system on the disk, from some point on (it was resized or created anew)"]);
}

#[tokio::test]
async fn a_file_system_that_is_not_mounted_is_a_slot_with_raw_writes() {
    let mut bench = Bench::new(partition_table());
    bench.change(&[UNMOUNT]);
    std::fs::write(bench.file("base"), bench.disk()).unwrap();
    let old_image = std::fs::read(bench.file("fs")).unwrap();
    let write = |block: usize, data: &[u8]| entry((PARTITION_START + block * BLOCK) as u64, data);
    let new = [9; 4 * BLOCK];
    bench.entries = vec![write(0, &old_image[..4 * BLOCK]), write(4, &new), write(8, &new), write(100, &new)];

    let recording = bench.all_states().await.unwrap();

    let slot = "partition 1 of the disk";
    assert_eq!(recording.not_examined, [slot]);
    let kinds = recording.states.iter().flat_map(|state| &state.changes).map(|change| change.kind.clone());
    assert_eq!(Vec::from_iter(kinds), [true, true, false].map(|is_sequential| ChangeKind::Raw { is_sequential }));
    assert_eq!(changes(&recording)[0], format!("{slot} was written to"));
    let lost = recording.cache_states.iter().map(|state| state.lost_write.as_ref().unwrap().target.as_str());
    assert_eq!(Vec::from_iter(lost), [slot, slot]);

    bench.entries.clear();
    bench.ends.clear();
    bench.change(&[MOUNT]);
    bench.change(&["rm /old"]);
    assert_eq!(changes(&bench.states().await), ["/data/old was removed"], "the operation has mounted it");
}

#[tokio::test]
async fn a_guest_that_writes_nonsense_gets_states_all_the_same() {
    let mut bench = Bench::with_features(Vec::new(), "has_journal");
    bench.change(&["mkdir /a", "mkdir /a/b", "ln /a /a/b/loop", "write HERE/content /a/b/c", "symlink /d a"]);
    bench.change_through_journal(&["write HERE/content /new"], "");
    let (disk, honest) = (bench.disk(), bench.entries.clone());
    let used: Vec<_> = disk.chunks(BLOCK).zip(0..).filter(|(block, _)| block.iter().any(|byte| *byte != 0)).collect();

    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..100 {
        bench.entries.clone_from(&honest);
        for _ in 0..20 {
            let (block, number) = used[random.usize(..used.len())];
            let mut block = block.to_vec();
            (0..8).for_each(|_| block[random.usize(..BLOCK / 4)] = random.choice([0, 1, 0x80, 0xff]).unwrap());
            bench.entries.push(entry(number * BLOCK as u64, &block));
        }
        assert!(bench.all_states().await.unwrap().states.len() > 2);
    }
}

#[tokio::test]
async fn states_with_equal_files_have_equal_digests_in_any_recording() {
    let digests = async |changes: &[&str]| {
        let mut bench = Bench::new(Vec::new());
        changes.iter().for_each(|change| bench.change(&[change]));
        Vec::from_iter(bench.states().await.states.iter().map(|state| state.digest.unwrap()))
    };
    let (create, other) = ("write HERE/content /new", "write HERE/content /other");

    let direct = digests(&[create, "zap_block -f /new -l 1 -p 8 0", "set_inode_field /new uid 7", "rm /old"]).await;
    let with_detour = digests(&[other, create, "rm /other", "rm /new"]).await;

    assert_eq!(std::collections::HashSet::<&u64>::from_iter(&direct).len(), 5, "{direct:?}");
    assert_eq!((with_detour[3], with_detour[4]), (direct[1], direct[0]));
    assert!(!direct.contains(&with_detour[1]));
}

/// A disk with the file `/db` of 16 KiB, and the offset of that file.
fn with_database() -> (Bench, u64) {
    let mut bench = Bench::new(Vec::new());
    std::fs::write(bench.file("db"), [7; 16 * BLOCK]).unwrap();
    bench.change(&["write HERE/db /db"]);
    bench.entries.clear();
    std::fs::write(bench.file("base"), bench.disk()).unwrap();
    let block = bench.disk().chunks(BLOCK).position(|block| block == [7; BLOCK]).unwrap();
    (bench, (block * BLOCK) as u64)
}

#[tokio::test]
async fn a_disk_can_lose_a_write_that_no_flush_has_followed() {
    let (mut bench, db) = with_database();
    let write = |block: u64, byte| entry(db + block * BLOCK as u64, &[byte; BLOCK]);
    let unused = entry(4000 * BLOCK as u64, &[1; BLOCK]);
    let first = "a write to /data/db";

    for (entries, expected) in [
        (vec![write(0, 1), flush(), write(1, 1), flush()], vec![]),
        (vec![write(0, 1), write(1, 1), flush()], vec![first]),
        (vec![write(0, 1), write(1, 1), write(2, 1)], vec![first, first]),
        (vec![write(0, 1), write(0, 2), flush()], vec![]),
        (vec![unused.clone(), write(0, 1), unused, flush()], vec![]),
        (vec![entry(db, &[1; 16 * BLOCK]), flush()], vec!["half of a write to /data/db"]),
    ] {
        bench.entries = entries;
        let states = bench.all_states().await.unwrap().cache_states;
        assert_eq!(Vec::from_iter(states.iter().map(|state| state.lost_write.as_ref().unwrap().to_string())), expected);
    }
}

#[tokio::test]
async fn a_journal_needs_a_flush_before_its_commit_block() {
    let mut bench = Bench::with_features(Vec::new(), "has_journal");
    bench.change_through_journal(&["write HERE/content /new"], "");
    let states = bench.all_states().await.unwrap().cache_states;
    assert_eq!(states.last().unwrap().lost_write.as_ref().unwrap().target, "the metadata on the disk");

    bench.entries.insert(bench.entries.len() - 2, flush());
    assert_eq!(bench.all_states().await.unwrap().cache_states, []);
}

#[tokio::test]
async fn no_write_is_lost_where_the_log_lacks_flushes() {
    let (mut bench, db) = with_database();
    bench.entries = vec![entry(db, &[1; 16 * BLOCK])];
    let disks = vec![RecordedDisk { logs_all_flushes: false, ..bench.recorded() }];
    let samples = vec![Sample { at_ms: 0, log_bytes: vec![u64::MAX], is_preparing: false }];

    let recording = find_states(&Input { disks, samples }).await.unwrap();

    assert_eq!((recording.cache_states.len(), recording.omissions.len()), (0, 1));
}

#[tokio::test]
async fn a_state_with_a_lost_write_is_built_without_it() {
    let (mut bench, db) = with_database();
    bench.entries = vec![entry(db, &[1; 12 * BLOCK]), entry(db + 12 * BLOCK as u64, &[2; BLOCK])];
    let [torn, overtaken] = &bench.all_states().await.unwrap().cache_states[..] else { panic!("expected two states") };

    let first_bytes = |state: &record::recording::DiskState| {
        let _ = std::fs::remove_file(bench.file("state"));
        bench.recorded().build(state.log_bytes[0], state.lost_write.as_deref(), &bench.path.join("state")).unwrap();
        run("qemu-img", &["convert", "-f", "qcow2", "-O", "raw", &bench.file("state"), &bench.file("raw")]);
        let disk = std::fs::read(bench.file("raw")).unwrap();
        [0, 11, 12].map(|block| disk[db as usize + block * BLOCK])
    };
    assert_eq!((first_bytes(torn), first_bytes(overtaken)), ([1, 7, 7], [7, 7, 2]));
}

#[test]
fn a_state_is_an_overlay_with_a_prefix_of_the_writes() {
    let mut bench = Bench::new(Vec::new());
    bench.change(&["write HERE/content /first"]);
    std::fs::write(bench.file("expected"), bench.disk()).unwrap();
    let prefix_bytes = log(&bench.entries).len() as u64;
    bench.change(&["write HERE/content /second"]);

    bench.recorded().build(prefix_bytes, None, &bench.path.join("state")).unwrap();

    run("qemu-img", &["check", "-f", "qcow2", &bench.file("state")]);
    run("qemu-img", &["compare", "-f", "qcow2", "-F", "raw", &bench.file("state"), &bench.file("expected")]);
    assert!(std::fs::metadata(bench.file("state")).unwrap().len() < 1 << 20);
}
