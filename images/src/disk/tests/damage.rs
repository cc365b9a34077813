//! Randomly damaged input never makes a parser panic or run on. The seeds are fixed, so a failure repeats.

use fastrand::Rng;

use super::*;
use crate::disk::contents::Contents;
use crate::disk::kernel::kernel_machine;
use crate::disk::source::Source;
use crate::disk::unpack;

/// Overwrites a few places near bytes that are not zero, where the structures are.
fn damage(rng: &mut Rng, file: &File, places: &[u64]) {
    for _ in 0..rng.usize(1..6) {
        let at = places[rng.usize(..places.len())].saturating_sub(rng.u64(..4));
        let byte = [0, 0xff, 1, 2, rng.u8(..)][rng.usize(..5)];
        file.write_all_at(&[byte; 8][..1 << rng.usize(..4)], at).unwrap();
    }
}

fn places(bytes: &[u8]) -> Vec<u64> {
    (0..).zip(bytes).filter(|(_, byte)| **byte != 0).map(|(at, _)| at).collect()
}

#[test]
fn damaged_tables_and_file_systems() {
    let esp = esp(&[("BOOTX64.EFI", X64)]);
    for (kind, whole) in [gpt(&esp), mbr(&esp), ext4()].iter().enumerate() {
        let (file, places, mut refused) = (file_with(whole), places(whole), 0);
        for seed in 0..1000 {
            file.write_all_at(whole, 0).unwrap();
            damage(&mut Rng::with_seed(seed), &file, &places);
            if kind == 0 {
                // Otherwise the checksums would keep the damage from the parser.
                let mut head = crate::disk::bytes::read_at(&file, 0, 34 * 512).unwrap();
                seal_gpt(&mut head);
                file.write_all_at(&head, 0).unwrap();
            }
            let found = Contents::read(&file).inspect_err(|_| refused += 1);
            let found = found.and_then(|contents| contents.firmware(machine::Arch::Amd64));
            assert!(!matches!(found, Err(Fault::Read(_))), "kind {kind}, seed {seed}: {found:?}");
        }
        assert!((1..1000).contains(&refused), "kind {kind}: {refused} refused");
    }
}

#[test]
fn damaged_kernels() {
    let whole = pe(X64);
    let (file, places) = (file_with(&whole), places(&whole));
    let recognised = (0..1000).filter_map(|seed| {
        file.write_all_at(&whole, 0).unwrap();
        let mut rng = Rng::with_seed(seed);
        damage(&mut rng, &file, &places);
        kernel_machine(&crate::disk::bytes::read_at(&file, 0, rng.u64(..512)).unwrap())
    });
    assert!((1..1000).contains(&recognised.count()));
}

#[tokio::test]
async fn damaged_qcow2_files_and_streams() {
    let bench = Bench::new();
    let small = bytes_with(100_000, &[(510, b"\x55\xaa"), (70_000, b"data")]);
    let mut files = COMPRESSORS.map(|tool| compress(tool, &small)).to_vec();
    for options in [&["cluster_size=512"][..], &["cluster_size=4k", "-c"], &["cluster_size=16k,extended_l2=on"]] {
        files.push(bench.convert(&small, &[&["-O", "qcow2", "-o"], options].concat()));
    }
    let (path, out) = (bench.dir.join("damaged"), bench.dir.join("out"));
    let work = move |job: &Job| {
        for (kind, whole) in files.iter().enumerate() {
            let (places, mut refused) = (places(whole), 0);
            for seed in 0..200 {
                let file = File::create(&path).unwrap();
                file.write_all_at(whole, 0).unwrap();
                damage(&mut Rng::with_seed(seed), &file, &places);
                let source = Source::open(&path).unwrap();
                let found = unpack::examine(&source, job).and_then(|format| unpack::unpack(&source, format, &out, job));
                assert!(!matches!(found, Err(Fault::Read(_) | Fault::Store(_))), "kind {kind}, seed {seed}: {found:?}");
                refused += usize::from(found.is_err());
                let _ = std::fs::remove_file(&out);
            }
            assert!(refused > 0, "kind {kind}");
        }
    };
    Job::run("damaged", Limits::DEFAULT, &|_| (), work).await.unwrap();
}
