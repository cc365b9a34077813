//! Files that are refused, each with its reason and without leaving anything in the store.

use super::*;

#[tokio::test]
async fn other_formats_are_named_even_if_compressed() {
    let bench = Bench::new();
    let mut tar = tar::Builder::new(Vec::new());
    tar.append_path_with_name(bench.file("hostname", b"node"), "etc/hostname").unwrap();
    let cases = [
        (Vec::new(), "the file is empty"),
        (bytes_with(MIB, &[(0, b"LUKS\xba\xbe\0\x02")]), "the disk is encrypted (LUKS)"),
        (bench.convert(&disk(), &["-O", "vmdk"]), "found a VMDK image"),
        (bench.convert(&disk(), &["-O", "vdi"]), "found a VDI image"),
        (bench.convert(&disk(), &["-O", "vpc"]), "found a VHD image"),
        (bench.convert(&disk(), &["-O", "qcow"]), "found another version of qcow"),
        (tar.into_inner().unwrap(), "found a tar archive"),
        (bytes_with(MIB, &[(510, b"\x55\xaa"), (32769, b"CD001")]), "found an ISO image"),
        (b"<html>404</html>".to_vec(), "found neither a partition table nor a file system"),
        (vec![0; MIB], "found zeros where"),
    ];
    for (bytes, reason) in cases {
        bench.refuses(&bytes, reason).await;
        bench.refuses(&compress("zstd", &bytes), reason).await;
    }
    bench.refuses(&compress("xz", &compress("zstd", &disk())), "compressed twice").await;
}

#[tokio::test]
async fn what_is_not_a_file_is_refused_without_waiting() {
    let bench = Bench::new();
    nix::unistd::mkfifo(bench.dir.join("pipe").as_std_path(), nix::sys::stat::Mode::S_IRWXU).unwrap();
    for (name, reason) in [("pipe", "not a regular file"), ("store", "is a directory"), ("gone", "No such file")] {
        let error = bench.ensure(&bench.dir.join(name)).await.unwrap_err();
        assert!(error.to_string().contains(reason) && error.is_configuration(), "{error}");
    }
}

#[tokio::test]
async fn truncated_files_are_refused() {
    let bench = Bench::new();
    let cut = |bytes: &[u8], by: usize| bytes[..bytes.len() - by].to_vec();
    for (whole, by) in [(disk(), 512), (disk(), MIB / 2), (mbr(&esp(&[])), 1), (ext4(), 1)] {
        let reason = format!("describes {} bytes, but the disk has {}", whole.len(), whole.len() - by);
        bench.refuses(&cut(&whole, by), &reason).await;
        bench.refuses(&compress("zstd", &cut(&whole, by)), &reason).await;
    }
    bench.refuses(&disk()[..600], "truncated: it ends within its partition table").await;
    for tool in COMPRESSORS {
        let packed = compress(tool, &disk());
        for by in [1, packed.len() / 2] {
            bench.refuses(&cut(&packed, by), &format!("truncated: its {tool} stream ends early")).await;
        }
    }
    for options in [&["-O", "qcow2"][..], &["-O", "qcow2", "-c"]] {
        let qcow2 = bench.convert(&disk(), options);
        // The last compressed cluster is followed by padding, which may be missing.
        let end = qcow2.iter().rposition(|byte| *byte != 0).unwrap();
        for len in [end - 100, end / 2, 100] {
            bench.refuses(&qcow2[..len], "the file is truncated").await;
        }
    }
}

#[tokio::test]
async fn a_qcow2_must_be_complete_in_itself_and_not_encrypted() {
    let bench = Bench::new();
    let (other, made) = (bench.file("other", &disk()), bench.dir.join("made"));
    let create = |options: &str| {
        let secret = "secret,id=key,data=example";
        run("qemu-img", &["create", "-q", "--object", secret, "-f", "qcow2", "-o", options, made.as_str(), "1M"]);
        std::fs::read(&made).unwrap()
    };
    for (options, reason) in [
        (format!("backing_file={other},backing_fmt=raw"), "names a backing file"),
        (format!("data_file={other}"), "names an external data file"),
        ("encrypt.format=aes,encrypt.key-secret=key".to_owned(), "the disk is encrypted (qcow2)"),
    ] {
        let qcow2 = create(&options);
        bench.refuses(&qcow2, reason).await;
        bench.refuses(&compress("gzip", &qcow2), reason).await;
    }
}

#[tokio::test]
async fn bombs_stop_at_the_limits() {
    let mut bench = Bench::new();
    bench.limits.unpacked_bytes = 8 << 20;
    // A terabyte of zeros after a proper disk.
    let bomb = [compress("zstd", &disk()), compress("zstd", &vec![0; 16 * MIB]).repeat(1 << 16)].concat();
    bench.refuses(&bomb, "unpacks to more than").await;
    let ones = [disk(), vec![1; 9 * MIB]].concat();
    bench.refuses(&bench.convert(&ones, &["-O", "qcow2", "-c"]), "unpacks to more than").await;

    // All entries of a table name the same cluster.
    let mut qcow2 = bench.convert(&[disk(), vec![0; 9 * MIB]].concat(), &["-O", "qcow2"]);
    let offset_at = |at: usize| crate::disk::bytes::be(&qcow2, at + 1, 7) as usize;
    let table = offset_at(offset_at(40));
    let entries = qcow2[table..table + 8].repeat(100);
    put(&mut qcow2, table, &entries);
    bench.refuses(&qcow2, "its qcow2 clusters overlap").await;
    put(&mut qcow2, 24, &(1u64 << 50).to_be_bytes());
    bench.refuses(&qcow2, "the disk has 1048576 GiB, and the limit is 1024 GiB").await;

    // The header of a frame with a window of 2 GiB.
    bench.refuses(b"\x28\xb5\x2f\xfd\x00\xa8\x01\x00\x00", "its zstd stream needs more than 128 MiB").await;
}

#[tokio::test]
async fn unpacking_leaves_space_free() {
    let mut bench = Bench::new();
    bench.limits.spare_mib = u64::MAX;
    let error = bench.ensure(&bench.file("disk", &disk())).await.unwrap_err();
    assert!(error.to_string().contains("not enough disk space") && !error.is_configuration(), "{error}");
    bench.assert_empty();
}
