//! `arch` and `--arch`, as far as no guest is needed.

use images::elf::empty_program;
use kvm::Arch;
use predicates::prelude::*;
use predicates::str::contains;

use crate::{dir, harness};

fn scenario(dir: &tempfile::TempDir, more: &str) {
    let nodes = "nodes: [{name: server-1, role: server, arch: amd64}, {name: agent-1, role: agent}]";
    std::fs::write(dir.path().join("mine.yaml"), format!("name: mine\nprofile: simple\n{nodes}\n{more}\n")).unwrap();
}

fn plan(dir: &tempfile::TempDir, options: &[&str]) -> assert_cmd::assert::Assert {
    harness(dir).args(["plan", "./mine.yaml", "--no-measure"]).args(options).assert()
}

#[test]
fn a_node_decides_then_the_option_then_the_scenario() {
    let dir = dir();
    scenario(&dir, "arch: arm64");
    let programs = |options: &[&str]| {
        let planned = plan(&dir, &[options, &["--json"]].concat()).success();
        let plan: serde_json::Value = serde_json::from_slice(&planned.get_output().stdout).unwrap();
        [0, 1].map(|node| plan["nodes"][node]["argv"][0].as_str().unwrap().to_owned())
    };
    assert_eq!(programs(&[]), ["qemu-system-x86_64", "qemu-system-aarch64"]);
    assert_eq!(programs(&["--arch", "x86_64"]), ["qemu-system-x86_64"; 2]);
    plan(&dir, &[]).stdout(contains("/k3s and https://").and(contains("/k3s-arm64")));
    plan(&dir, &["--arch", "arm"]).code(2).stderr(contains("expected amd64 or arm64"));
}

#[test]
fn a_mixed_cluster_needs_a_file_for_each_architecture() {
    let dir = dir();
    scenario(&dir, "arch: arm64\nsteps:\n  - k3s: upgrade\n    to: file:k3s-{arch}");
    std::fs::write(dir.path().join("k3s-amd64"), empty_program(Arch::Amd64)).unwrap();
    let wrong = contains("k3s-amd64 has the wrong architecture: expected aarch64, found x86_64");
    plan(&dir, &["--k3s", "file:k3s-amd64"])
        .failure()
        .stderr(wrong.and(contains("`arch`")).and(contains("k3s-{arch}")));
    plan(&dir, &["--k3s", "file:k3s-{arch}"]).success().stdout(contains("a run would fail: failed to read k3s-arm64"));
    std::fs::write(dir.path().join("k3s-arm64"), empty_program(Arch::Arm64)).unwrap();
    plan(&dir, &["--k3s", "file:k3s-{arch}"]).success().stdout(contains("fail").not());
}

#[test]
fn a_path_with_the_placeholder_cannot_leave_the_folder() {
    let dir = dir();
    scenario(&dir, "k3s: file:k3s-{arch}");
    std::os::unix::fs::symlink("/bin/sh", dir.path().join("k3s-arm64")).unwrap();
    plan(&dir, &[]).code(2).stderr(contains("mine.yaml:4:").and(contains("failed to open file:k3s-arm64")));
}

#[test]
fn what_the_other_architecture_cannot_do_is_refused() {
    let dir = dir();
    scenario(&dir, "arch: arm64\nimage: {disk: a.wic, firmware: bios}");
    plan(&dir, &[]).code(2).stderr(contains("mine.yaml:5:").and(contains("`agent-1` is arm64, which has no BIOS")));

    let other = Arch::HOST.other();
    let run =
        |options: &[&str]| harness(&dir).args(["run", "smoke", "--arch", other.spec().name]).args(options).assert();
    run(&["--k3s=standin"]).code(3).stderr(contains(format!("k3s-standin-{other}")).and(contains("ci/package")));
    std::fs::write(dir.path().join("k3s"), empty_program(other)).unwrap();
    run(&["--k3s=file:k3s", "--accel=kvm"])
        .code(3)
        .stderr(contains(format!("the guests are {other}, and this host is")));
}
