//! The wrong disk is FM-3, and the wrong architecture FM-7.

use super::*;

fn second_server(disk: &str) -> String {
    format!("  - {{name: server-2, role: server, {SMALL}, image: {{disk: {disk}}}}}")
}

fn sha256(file: &Path) -> String {
    output_of(Command::new("sha256sum").arg(file))[..64].to_owned()
}

#[track_caller]
fn assert_refused_before_boot(run: &Run, mode: &str) {
    let verdict = run.failed_early_in("image");
    assert_eq!(verdict["verdict"]["id"], mode);
    assert!(verdict["phases"].as_array().unwrap().iter().all(|phase| phase["phase"] != "boot"), "{verdict:#}");
}

#[test]
fn a_disk_with_another_digest() {
    let (disks, wrong) = (Disks::new(&["n3x-1.wic"]), sha256(Path::new("/dev/null")));
    let run = disks.run(&one_server(&format!("disk: n3x-1.wic, sha256: {wrong}"), ""), &[], 2);
    assert_refused_before_boot(&run, "FM-3");
    run.assert_said(&[&wrong, &sha256(&disks.path("n3x-1.wic"))]);
}

#[test]
fn two_files_with_the_same_content() {
    let disks = Disks::new(&["n3x-2.wic.zst"]);
    let (packed, copy) = (disks.path("n3x-2.wic.zst"), disks.path("copy.wic"));
    output_of(Command::new("zstd").arg("--decompress").arg(&packed).arg("-o").arg(&copy));
    let run = disks.run(&one_server("disk: copy.wic", &second_server("n3x-2.wic.zst")), &[], 2);
    assert_refused_before_boot(&run, "FM-3");
    run.assert_said(&["the same content", &sha256(&copy), &sha256(&packed)]);
}

#[test]
fn swapped_disks() {
    let disks = Disks::new(&["n3x-1.wic", "n3x-2.wic.zst"]);
    let run = disks.run(&one_server("disk: n3x-2.wic.zst", &second_server("n3x-1.wic")), &[], 2);
    let verdict = run.json("verdict.json");
    assert!(verdict["verdict"]["id"] == "FM-3" && verdict["failure"]["timed_out"] != true, "{verdict:#}");
    run.assert_said(&["which the plan gives to server-"]);
}

#[test]
fn a_boot_loader_for_arm64() {
    let disks = Disks::new(&["arm64-loader.img"]);
    assert_refused_before_boot(&disks.run(&one_server("disk: arm64-loader.img", ""), &[], 2), "FM-7");
}

#[test]
fn a_k3s_for_arm64() {
    let disks = Disks::new(&["arm64-k3s.wic"]);
    let run = disks.run(&one_server("disk: arm64-k3s.wic", ""), &[], 2);
    assert_eq!(run.json("verdict.json")["verdict"]["id"], "FM-7");
    // The harness's own check races systemd's attempt to start it, so the wording varies.
    run.assert_said(&["/usr/bin/k3s"]);
}
