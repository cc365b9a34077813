//! Small disks to test with. Those in other formats come from `qemu-img` and the compressors.

mod boot;
mod damage;
mod refusals;
mod storing;

use std::fs::File;
use std::io::{Cursor, Write as _};
use std::os::unix::fs::FileExt as _;
use std::sync::Mutex;

use camino::{Utf8Path, Utf8PathBuf};

use super::job::{Job, Limits};
use super::{Disk, DiskError, Fault};
use crate::{BuildEvent, Store};

const MIB: usize = 1024 * 1024;
const COMPRESSORS: [&str; 4] = ["gzip", "zstd", "xz", "bzip2"];
// Machines in the PE format.
const X64: u16 = 0x8664;
const AA64: u16 = 0xaa64;
/// The first sector of the only partition.
const START: usize = 128;

struct Bench {
    dir: Utf8PathBuf,
    store: Store,
    limits: Limits,
    steps: Mutex<Vec<String>>,
    _temp: tempfile::TempDir,
}

impl Bench {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let dir = Utf8Path::from_path(temp.path()).unwrap().to_owned();
        let store = Store::open(&dir.join("store")).unwrap();
        Self { dir, store, limits: Limits::DEFAULT, steps: Mutex::default(), _temp: temp }
    }

    fn file(&self, name: &str, bytes: &[u8]) -> Utf8PathBuf {
        std::fs::write(self.dir.join(name), bytes).unwrap();
        self.dir.join(name)
    }

    fn convert(&self, raw: &[u8], options: &[&str]) -> Vec<u8> {
        let (from, to) = (self.file("from", raw), self.dir.join("to"));
        run("qemu-img", &[&["convert", "-f", "raw"], options, &[from.as_str(), to.as_str()]].concat());
        std::fs::read(to).unwrap()
    }

    async fn ensure(&self, path: &Utf8Path) -> Result<Disk, DiskError> {
        let on_event = |event| {
            if let BuildEvent::Step { what } = event {
                self.steps.lock().unwrap().push(what);
            }
        };
        let ensured = self.store.ensure_disk_within(path, None, self.limits, &on_event).await;
        ensured.map_err(|fault| DiskError::new(path, fault))
    }

    /// The steps since the last call, without their percentages.
    fn steps(&self) -> Vec<String> {
        self.steps.lock().unwrap().drain(..).filter(|step| !step.ends_with('%')).collect()
    }

    async fn refuses(&self, bytes: &[u8], reason: &str) {
        let error = self.ensure(&self.file("refused", bytes)).await.expect_err(reason);
        assert!(error.to_string().contains(reason), "expected {reason:?}, found {error}");
        assert!(error.is_configuration() && error.hint().is_some(), "{error}");
        self.assert_empty();
    }

    fn assert_empty(&self) {
        assert!(self.store.disks().unwrap().is_empty());
        assert_eq!(self.store.dir().join("tmp").read_dir().unwrap().count(), 0);
    }
}

fn run(program: &str, args: &[&str]) {
    let output = std::process::Command::new(program).args(args).output().unwrap();
    assert!(output.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn compress(tool: &str, bytes: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    let mut encoder: Box<dyn std::io::Write> = match tool {
        "gzip" => Box::new(flate2::write::GzEncoder::new(&mut packed, flate2::Compression::fast())),
        "zstd" => Box::new(zstd::Encoder::new(&mut packed, 1).unwrap().auto_finish()),
        "xz" => Box::new(liblzma::write::XzEncoder::new(&mut packed, 0)),
        _ => Box::new(bzip2::write::BzEncoder::new(&mut packed, bzip2::Compression::fast())),
    };
    encoder.write_all(bytes).unwrap();
    drop(encoder);
    packed
}

fn file_with(bytes: &[u8]) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    file
}

fn put(bytes: &mut [u8], at: usize, part: &[u8]) {
    bytes[at..at + part.len()].copy_from_slice(part);
}

fn bytes_with(len: usize, parts: &[(usize, &[u8])]) -> Vec<u8> {
    let mut bytes = vec![0; len];
    for (at, part) in parts {
        put(&mut bytes, *at, part);
    }
    bytes
}

fn pe(machine: u16) -> Vec<u8> {
    bytes_with(512, &[(0, b"MZ"), (0x3c, &[0x80]), (0x80, b"PE\0\0"), (0x84, &machine.to_le_bytes())])
}

/// The superblock of 1024 blocks of 1 KiB.
fn ext4() -> Vec<u8> {
    bytes_with(MIB, &[(1028, &1024u32.to_le_bytes()), (1080, b"\x53\xef")])
}

fn esp(loaders: &[(&str, u16)]) -> Vec<u8> {
    esp_of(1, fatfs::FatType::Fat12, loaders)
}

fn esp_of(mib: usize, kind: fatfs::FatType, loaders: &[(&str, u16)]) -> Vec<u8> {
    let mut bytes = vec![0; mib * MIB];
    let options = fatfs::FormatVolumeOptions::new().fat_type(kind).bytes_per_cluster(512);
    fatfs::format_volume(Cursor::new(&mut bytes[..]), options).unwrap();
    let volume = fatfs::FileSystem::new(Cursor::new(&mut bytes[..]), fatfs::FsOptions::new()).unwrap();
    assert_eq!(volume.fat_type(), kind);
    let folder = volume.root_dir().create_dir("efi").unwrap().create_dir("Boot").unwrap();
    // These push the loaders out of the folder's first clusters.
    for number in 0..20 {
        folder.create_file(&format!("other-{number}")).unwrap().write_all(b"x").unwrap();
    }
    for (name, machine) in loaders {
        folder.create_file(name).unwrap().write_all(&pe(*machine)).unwrap();
    }
    drop(folder);
    volume.unmount().unwrap();
    bytes
}

fn mbr(partition: &[u8]) -> Vec<u8> {
    let (first, sectors) = ((START as u32).to_le_bytes(), (partition.len() as u32 / 512).to_le_bytes());
    let parts = [(450, &[0xef][..]), (454, &first), (458, &sectors), (510, b"\x55\xaa"), (START * 512, partition)];
    bytes_with(START * 512 + partition.len(), &parts)
}

fn gpt(partition: &[u8]) -> Vec<u8> {
    let mut disk = [mbr(partition), vec![0; 33 * 512]].concat();
    let last = disk.len() / 512 - 1;
    put(&mut disk, 450, &[0xee]);
    put(&mut disk, 512, b"EFI PART\0\0\x01\0\x5c");
    put(&mut disk, 1024, &[0x28; 16]);
    let header = [(24, 1), (32, last), (40, 34), (48, last - 33), (72, 2), (80, 128 << 32 | 128)];
    for (at, number) in header.into_iter().chain([(512 + 32, START), (512 + 40, last - 33)]) {
        put(&mut disk, 512 + at, &(number as u64).to_le_bytes());
    }
    seal_gpt(&mut disk);
    let mut second = disk[..34 * 512].to_vec();
    for (at, number) in [(24, last), (32, 1), (72, last - 32)] {
        put(&mut second, 512 + at, &(number as u64).to_le_bytes());
    }
    seal_gpt(&mut second);
    put(&mut disk, (last - 32) * 512, &second[1024..]);
    put(&mut disk, last * 512, &second[512..1024]);
    disk
}

/// Sets the checksums of the first copy of a GPT.
fn seal_gpt(disk: &mut [u8]) {
    let entries = crc32fast::hash(&disk[1024..34 * 512]);
    put(disk, 512 + 88, &entries.to_le_bytes());
    put(disk, 512 + 16, &[0; 4]);
    let header = crc32fast::hash(&disk[512..512 + 92]);
    put(disk, 512 + 16, &header.to_le_bytes());
}

/// A disk for UEFI on x86_64.
fn disk() -> Vec<u8> {
    gpt(&esp(&[("BOOTX64.EFI", X64)]))
}
