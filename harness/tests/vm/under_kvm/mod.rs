//! The harness under KVM. Without a usable KVM, a machine with AMD-V is emulated, and the KVM of that is used.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::hosts::qemu_of;
use crate::lab::{Bench, output_of, standin};
use crate::rootless::unused_uid;

/// Collects in `kit` what `run-twice` needs. Building the image would take an hour in an emulated machine.
fn assemble(bench: &Bench, kit: &Path) {
    let built = output_of(&mut bench.harness(&["image", "build", "--k3s", "standin", "--json"]));
    let built: Value = serde_json::from_str(&built).unwrap();
    let images = kit.join("home/.cache/harness/images/images");
    std::fs::create_dir_all(&images).unwrap();
    let image = bench.cache().join("images/images").join(built["id"].as_str().unwrap());
    output_of(Command::new("cp").args(["-R", "--sparse=always"]).args([image, images]));
    output_of(Command::new("install").args(["--strip", env!("CARGO_BIN_EXE_harness")]).arg(kit));
    std::fs::copy(standin(), kit.join("k3s-standin")).unwrap();
    for file in ["run-twice", "under-kvm.yaml"] {
        std::fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vm/under_kvm").join(file), kit.join(file))
            .unwrap();
    }
    output_of(Command::new("chmod").args(["-R", "go+rX"]).arg(bench.path()));
}

/// Starts and keeps an emulated machine that has the kit in `/opt`.
fn start_emulated_host(bench: &Bench) {
    // A recipe takes no file above 64 MiB.
    let pack = "mkdir -p images/recipes && tar -c --sparse --zstd kit | split --bytes=60M - images/recipes/kit. \
                && ls images/recipes";
    let pieces = output_of(Command::new("bash").args(["-o", "pipefail", "-c", pack]).current_dir(bench.path()));
    let files: String = pieces.lines().map(|piece| format!("  - {{path: /opt/{piece}, source: {piece}}}\n")).collect();
    let recipe = "name: kvm-host\nextends: debian-k3s\npackages: [qemu-system-x86, qemu-utils, vde2, zstd]\nfiles:\n";
    bench.write("images/recipes/kvm-host.yaml", &format!("{recipe}{files}"));
    bench.write("host.yaml", include_str!("host.yaml"));
    bench.run("./host.yaml", &["--accel", "tcg", "--keep", "--keep-for", "30m"]).assert_exit(0);
}

/// Runs `run-twice` with this command, as root and as a member of the group of `/dev/kvm`.
fn assert_cold_and_warm(run_twice: impl Fn() -> Command) {
    for uid in [0, unused_uid()] {
        let text = output_of(run_twice().arg(uid.to_string()));
        println!("{text}");
        let (cold, warm) = text.split_once("== warm").unwrap();
        for run in [cold, warm] {
            assert!(run.contains("acceleration kvm") && run.contains("QEMU confined by Landlock"), "uid {uid}");
        }
        assert!(!cold.contains("clock corrected") && warm.contains("clock corrected"), "uid {uid}");
    }
}

#[test]
fn a_server_forms_and_resumes_as_root_and_as_a_member_of_the_group() {
    let bench = Bench::new();
    let plan = output_of(&mut bench.harness(&["plan", "smoke", "--k3s", "standin", "--accel", "auto", "--json"]));
    if serde_json::from_str::<Value>(&plan).unwrap()["host"]["accel"] == "kvm" {
        assert_ne!(std::fs::metadata("/dev/kvm").unwrap().gid(), 0, "expected /dev/kvm to have a group such as kvm");
        assemble(&bench, &bench.path().join("kit"));
        assert_cold_and_warm(|| {
            let mut as_root = Command::new(if nix::unistd::geteuid().is_root() { "env" } else { "sudo" });
            as_root.arg(bench.path().join("kit/run-twice"));
            as_root
        });
    } else {
        // Under the emulation of QEMU 7.2, the innermost kernel crashes.
        let qemu = qemu_of("debian-13-backports");
        let bench = Bench::with_programs(&qemu.path().join("bin"));
        assemble(&bench, &bench.path().join("kit"));
        start_emulated_host(&bench);
        assert_cold_and_warm(|| bench.harness(&["exec", "host", "--", "/opt/kit/run-twice"]));
    }
}
