//! Tests with real file systems. Their logs are made from the differences between images that debugfs has changed.

use std::process::Command;

use camino::{Utf8Path, Utf8PathBuf};
use record::recording::Recording;

use crate::log::testing::{entry, flush, log};
use crate::{Input, RecordedDisk, Sample, choose};

const BLOCK: usize = 1024;
/// Where the partition starts, in a disk that has one.
const PARTITION_START: usize = 1 << 20;

fn run(program: &str, args: &[&str]) {
    let output = Command::new(kvm::find_program(program).unwrap()).args(args).output().unwrap();
    assert!(output.status.success(), "{program}: {output:?}");
}

struct Bench {
    _folder: tempfile::TempDir,
    path: Utf8PathBuf,
    /// The bytes before the file system.
    head: Vec<u8>,
    entries: Vec<Vec<u8>>,
}

impl Bench {
    /// A disk with a file system that has the file `/old`.
    fn new(head: Vec<u8>) -> Self {
        Self::with_features(head, "^has_journal")
    }

    fn with_features(head: Vec<u8>, features: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(folder.path()).unwrap().to_owned();
        std::fs::create_dir_all(path.join("tree")).unwrap();
        std::fs::create_dir(path.join("scratch")).unwrap();
        std::fs::write(path.join("tree/old"), "old").unwrap();
        std::fs::write(path.join("content"), "new").unwrap();
        let bench = Self { _folder: folder, path, head, entries: Vec::new() };

        let options = ["-q", "-b", "1024", "-g", "1024", "-O", features, "-M", "/data", "-d", &bench.file("tree")];
        run("mkfs.ext4", &[&options[..], &[&bench.file("fs"), "4M"]].concat());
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
        for command in commands {
            run("debugfs", &["-w", "-R", &command.replace("CONTENT", &self.file("content")), &self.file("fs")]);
        }
        for (index, (old, new)) in before.chunks(BLOCK).zip(self.disk().chunks(BLOCK)).enumerate() {
            if old != new {
                self.entries.push(entry((index * BLOCK) as u64, new));
            }
        }
        self.entries.push(flush());
    }

    fn recorded(&self) -> RecordedDisk {
        std::fs::write(self.file("log"), log(&self.entries)).unwrap();
        let [overlay, base, log] = ["overlay", "base", "log"].map(|name| self.path.join(name));
        RecordedDisk { name: "the disk".to_owned(), overlay, base: Some(base), log, is_own: false }
    }

    async fn choose(&self) -> Recording {
        let samples = vec![Sample { at_ms: 0, log_bytes: vec![u64::MAX], is_preparing: false }];
        let input = Input { disks: vec![self.recorded()], samples, scratch: self.path.join("scratch") };
        choose(&input, kvm::Supervisor::new().unwrap()).await.unwrap()
    }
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
        bench.change(&["rm /new/key", "write CONTENT /new/key", "write CONTENT /old"]);

        let recording = bench.choose().await;

        let damage_in = |number| recording.damaged_in(number).map(|file| file.damage.of(&file.path)).collect();
        let found: Vec<Vec<String>> = (1..=3).map(damage_in).collect();
        let [empty, missing] = ["/data/new/key is empty", "/data/old is missing"];
        assert_eq!(found, [vec![empty], vec![empty, missing], vec![]]);
        assert_eq!((recording.states.len(), recording.flushes, recording.not_examined.len()), (3, 3, 0));
    }
}

/// To replay a journal, debugfs reads the bitmaps of all block groups, in several threads.
#[tokio::test]
async fn a_file_system_with_a_journal_is_examined() {
    let mut bench = Bench::with_features(Vec::new(), "has_journal,^flex_bg,^resize_inode");
    bench.change(&["write CONTENT /new"]);

    assert_eq!(bench.choose().await.not_examined, [""; 0]);
}

#[tokio::test]
async fn writes_outside_ext4_are_reported_as_not_examined() {
    let mut bench = Bench::new(partition_table());
    bench.entries = vec![entry(4096, &[1; BLOCK]), flush(), entry(4096, &[2; BLOCK]), flush()];

    let recording = bench.choose().await;

    assert_eq!(recording.not_examined, ["the writes to the disk that are not to ext4"]);
    assert_eq!(recording.states.len(), 2);
}

#[test]
fn a_state_is_an_overlay_with_a_prefix_of_the_writes() {
    let mut bench = Bench::new(Vec::new());
    bench.change(&["write CONTENT /first"]);
    std::fs::write(bench.file("expected"), bench.disk()).unwrap();
    let prefix_bytes = log(&bench.entries).len() as u64;
    bench.change(&["write CONTENT /second"]);

    bench.recorded().build(prefix_bytes, &bench.path.join("state")).unwrap();

    run("qemu-img", &["check", "-f", "qcow2", &bench.file("state")]);
    run("qemu-img", &["compare", "-f", "qcow2", "-F", "raw", &bench.file("state"), &bench.file("expected")]);
    assert!(std::fs::metadata(bench.file("state")).unwrap().len() < 1 << 20);
}
