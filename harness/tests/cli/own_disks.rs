//! What a run says about the user's own disk images before anything boots.

use std::os::unix::fs::FileExt as _;

use predicates::str::contains;
use serde_json::Value;

use super::{dir, harness};

/// A folder with `lab.yaml`, whose two servers have these images.
fn lab(images: [&str; 2]) -> tempfile::TempDir {
    let dir = dir();
    let node = |(image, number)| format!("  - {{name: server-{number}, role: server, image: {image}}}\n");
    let nodes: String = images.into_iter().zip(1..).map(node).collect();
    std::fs::write(dir.path().join("lab.yaml"), format!("name: lab\nprofile: simple\nk3s: image\nnodes:\n{nodes}"))
        .unwrap();
    dir
}

/// Writes a disk of 2 MiB with boot code, one partition and this text. Returns its SHA-256.
fn write_disk(dir: &tempfile::TempDir, name: &str, text: &str) -> String {
    let path = camino::Utf8PathBuf::try_from(dir.path().join(name)).unwrap();
    let file = std::fs::File::create(&path).unwrap();
    file.set_len(2 << 20).unwrap();
    file.write_all_at(&[0xfa, 0xf4, 0xeb, 0xfd], 0).unwrap();
    file.write_all_at(&[0x80, 0, 0, 0, 0x83, 0, 0, 0, 0, 8, 0, 0, 0, 8, 0, 0], 446).unwrap();
    file.write_all_at(&[0x55, 0xaa], 510).unwrap();
    file.write_all_at(text.as_bytes(), 1 << 20).unwrap();
    support::files::sha256_file(&path).unwrap()
}

/// Runs the lab, which must fail in the phase `image` with this failure mode. Returns the output and `run.json`.
fn refused_as(dir: &tempfile::TempDir, mode: &str) -> (String, Value) {
    let state = tempfile::tempdir().unwrap();
    let mut run = harness(dir);
    run.args(["run", "./lab.yaml", "--accel=tcg", "--format=plain", "--state-dir"]).arg(state.path());
    let output = String::from_utf8(run.assert().code(2).get_output().stdout.clone()).unwrap();
    let folder = std::fs::read_dir(state.path().join("runs")).unwrap().next().unwrap().unwrap().path();
    let read = |name: &str| serde_json::from_slice::<Value>(&std::fs::read(folder.join(name)).unwrap()).unwrap();
    let report = read("verdict.json");
    assert_eq!((&report["verdict"]["id"], &report["failure"]["phase"]), (&mode.into(), &"image".into()), "{report:#}");
    (output, read("run.json"))
}

#[test]
fn a_plan_needs_no_disk_and_a_run_does() {
    let dir = lab(["{disk: a.wic}", "{disk: b.wic, login: {password: {env: UNSET}}}"]);
    let planned = harness(&dir).args(["plan", "./lab.yaml", "--no-measure"]).assert().success();
    planned.stdout(contains("a.wic does not exist")).stdout(contains("needs $UNSET")).stdout(contains("uefi (assumed"));
    let mut run = harness(&dir);
    run.args(["run", "./lab.yaml"]).assert().code(2).stderr(contains("the login of root needs $UNSET"));
    run.env("UNSET", "x").assert().code(2).stderr(contains("failed to get the image of server-1"));
    let recipe = harness(&dir).args(["plan", "smoke", "--no-measure", "--k3s=image"]).assert().code(2);
    recipe.stderr(contains("`server-1` boots the recipe debian-k3s"));
}

#[test]
fn a_disk_cannot_shrink() {
    let dir = lab(["{disk: a.wic}, disk_mib: 1", "{disk: a.wic}"]);
    write_disk(&dir, "a.wic", "one");
    harness(&dir).args(["run", "./lab.yaml"]).assert().code(2).stderr(contains("a.wic has 2 MiB"));
}

#[test]
fn two_paths_with_one_content_are_fm_3() {
    let dir = lab(["{disk: a.wic}", "{disk: b.wic}"]);
    let tested = ["one", "two"].map(|text| {
        let [sha256, _] = ["a.wic", "b.wic"].map(|name| write_disk(&dir, name, text));
        let (output, header) = refused_as(&dir, "FM-3");
        assert!(["a.wic", "b.wic"].iter().all(|name| output.contains(&format!("{name}, sha256 {sha256}"))), "{output}");
        header["tested"].clone()
    });
    assert!(
        ["digest", "k3s_sha256"].iter().all(|key| tested[0][key] != tested[1][key]),
        "another disk is another test"
    );
}

#[test]
fn a_wrong_digest_is_fm_3_and_one_file_may_serve_two_nodes() {
    let expected = "ab".repeat(32);
    let dir = lab([
        "{disk: a.wic}",
        &format!("{{disk: ./a.wic}}}}\n  - {{name: agent-1, role: agent, image: {{disk: b.wic, sha256: {expected}}}"),
    ]);
    write_disk(&dir, "a.wic", "one");
    let found = write_disk(&dir, "b.wic", "two");
    let (output, _) = refused_as(&dir, "FM-3");
    assert!(output.contains(&format!("expected {expected}, found {found}")), "{output}");
}

#[test]
fn a_kernel_for_another_architecture_is_fm_7() {
    let dir = lab(["{disk: a.wic, kernel: Image, cmdline: root=/dev/vda1}", "{disk: a.wic}"]);
    write_disk(&dir, "a.wic", "one");
    std::fs::write(dir.path().join("Image"), [&[0; 56][..], b"ARM\x64", &[0; 4096]].concat()).unwrap();
    let (output, _) = refused_as(&dir, "FM-7");
    assert!(output.contains("the kernel has the wrong architecture"), "{output}");
}

#[test]
fn the_project_can_name_a_disk_in_its_own_folder() {
    let dir = dir();
    let plan_with = |disk: &str| {
        std::fs::write(dir.path().join("harness.yaml"), format!("run: {{k3s: image, image: \"disk:{disk}\"}}\n"))
            .unwrap();
        harness(&dir).args(["plan", "smoke", "--no-measure"]).assert()
    };
    plan_with("out/a.wic").success().stdout(contains("out/a.wic does not exist"));
    plan_with("../a.wic").code(2).stderr(contains("for other files, use --image disk:../a.wic"));
}
