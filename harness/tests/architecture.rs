//! Checks the invariants of ARCHITECTURE.md that the compiler does not: the order of crates and of the runner's modules,
//! which code is pure, and which files write to disk.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// The workspace crates that each crate depends on, also in its tests.
fn dependencies() -> BTreeMap<String, Vec<String>> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .current_dir(workspace())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let name = |value: &serde_json::Value| value["name"].as_str().unwrap().to_owned();
    let of_package = |package: &serde_json::Value| {
        // Only workspace crates are path dependencies.
        let own = package["dependencies"].as_array().unwrap().iter().filter(|one| !one["path"].is_null());
        (name(package), own.map(name).collect())
    };
    metadata["packages"].as_array().unwrap().iter().map(of_package).collect()
}

/// The column of each name in the diagram of ARCHITECTURE.md that starts with `first`.
fn diagram(first: &str) -> BTreeMap<String, usize> {
    let page = fs::read_to_string(workspace().join("ARCHITECTURE.md")).unwrap();
    let line = page.lines().find(|line| line.starts_with(first) && line.contains(" ► ")).unwrap();
    let groups = line.split('►').enumerate();
    groups.flat_map(|(place, names)| names.split(',').map(move |name| (name.trim().to_owned(), place))).collect()
}

/// The Rust files below `harness/folder`, by their path below `harness/`, without tests and comments.
fn product_code(folder: &str) -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut paths, mut files) = (vec![root.join(folder)], Vec::new());
    while let Some(path) = paths.pop() {
        let name = path.strip_prefix(root).unwrap().to_str().unwrap();
        if ["tests", "benches", "test-server", "tests.rs", "testing.rs"].iter().any(|end| name.ends_with(end)) {
            continue;
        }
        if path.is_dir() {
            paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if name.ends_with(".rs") {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
            let code: Vec<_> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
            files.push((name.to_owned(), code.join("\n")));
        }
    }
    assert!(!files.is_empty(), "no code in {folder}");
    files
}

fn assert_unused(folder: &str, forbidden: &[&str]) {
    for (name, code) in product_code(folder) {
        let found: Vec<_> = forbidden.iter().filter(|word| code.contains(*word)).collect();
        assert!(found.is_empty(), "{name} must not use {found:?}");
    }
}

#[test]
fn the_diagram_has_each_crate_to_the_right_of_its_dependencies() {
    let (diagram, mut crates) = (diagram("support"), dependencies());
    // Its tests read what a plan gives to a node.
    assert_eq!(crates.remove("k3s-standin"), Some(vec!["model".to_owned()]));
    assert!(diagram.keys().eq(crates.keys()), "ARCHITECTURE.md shows {diagram:?}, but the crates are {crates:?}");
    for (name, dependencies) in &crates {
        for dependency in dependencies {
            assert!(diagram[dependency] < diagram[name], "{name} depends on {dependency}, which is not to its left");
        }
    }
}

#[test]
fn modules_of_the_runner_use_only_those_to_their_left() {
    let diagram = diagram("context");
    for (module, place) in &diagram {
        let others = diagram.iter().filter(|(other, at)| *other != module && *at >= place);
        let paths: Vec<String> = others.map(|(other, _)| format!("crate::{other}")).collect();
        assert_unused(&format!("runner/src/{module}"), &paths.iter().map(String::as_str).collect::<Vec<_>>());
    }
}

#[test]
fn scenarios_know_nothing_of_plans() {
    assert_unused("model/src/scenario", &["plan::", "crate::plan"]);
}

#[test]
fn the_runner_prints_nothing() {
    assert_unused("runner/src", &["clap::", "print!", "println!", "io::stdout", "io::stderr"]);
}

#[test]
fn pure_code_uses_no_files_clocks_sockets_or_processes() {
    let system = ["fs::", "File::", "env::var", "process::", "thread::", "::now(", "TcpStream", "UdpSocket"];
    let libraries = ["tokio::", "support::files", "support::retry", "support::web", "Supervisor"];
    for folder in
        ["model/src/plan", "verdict/src", "k3s/src", "../kvm/machine/src", "support/src/stats", "guest/src/answers"]
    {
        assert_unused(folder, &[system.as_slice(), &libraries].concat());
    }
}

/// Lists the source files that write to disk. Only `record` may write into the run folder, so every addition to the
/// list needs review.
#[test]
fn one_file_writes_into_the_run_folder() {
    const WRITERS: &[(&str, &str)] = &[
        ("record/src/run_dir/writer.rs", "the one writer"),
        ("record/src/folders.rs", "folders, and a private file for others"),
        ("record/src/lib.rs", "passes that on"),
        ("lab/src/dirs/mod.rs", "the lab's folders"),
        ("lab/src/inventory/mod.rs", "the lab's record, in its folder"),
        ("lab/src/inventory/living_lab.rs", "a lock, opened to be waited for"),
        ("lab/src/ledger/", "the ledger"),
        ("history/src/files.rs", "the index, and what a person found out about a run"),
        ("src/cli/detect/mod.rs", "a campaign's report, in a folder of its own"),
        ("runner/src/warm_start/freeze.rs", "frozen clusters, in the image store"),
        ("runner/src/driver/frozen_lab/freezer.rs", "frozen labs, in the image store"),
        ("runner/src/warm_start/frozen_files.rs", "copies of disks, in the image store and in the lab's folder"),
        ("runner/src/cluster/power_cuts/capture.rs", "a recording, in the lab's folder"),
        ("runner/src/steps/disks.rs", "new and saved disks, in the lab's folder"),
        ("runner/src/driver/recording_store.rs", "recordings, in the image store"),
        ("disk-states/src/", "copies of disks, in the lab's folder"),
        ("runner/src/steps/client/mod.rs", "a kubeconfig, in the lab's folder"),
        ("runner/src/steps/host.rs", "a kubeconfig and the way to the guests, in the lab's folder"),
        ("runner/src/formation/way_in/offers.rs", "a node's credentials, in the lab's folder"),
        ("runner/src/driver/foreign_k3s.rs", "a program for another architecture, in the lab's folder"),
        ("src/cli/guard.rs", "why a command could not be started, in the lab's folder"),
        ("runner/src/context/changes.rs", "what later steps have to know, in the lab's folder"),
        ("src/cli/init.rs", "a start for a repository, where it is asked for"),
        ("src/cli/man.rs", "manual pages where they are asked for"),
        ("src/cli/shards.rs", "a campaign, where it is asked for"),
        ("src/cli/detect/shard.rs", "the folder of a pack, where it is asked for"),
        ("src/cli/rerun.rs", "what was made again, where it is asked for"),
        ("src/cli/cp.rs", "copies where they are asked for"),
        ("src/cli/bundle.rs", "a frozen lab, where it is asked for"),
        ("src/cli/notify.rs", "a mail, where it is asked for"),
        ("src/cli/report.rs", "a report, or the page of the history, where it is asked for"),
        ("record/src/stored_run/mod.rs", "opened to be read"),
        ("support/src/files/", "helpers for its callers"),
        ("diagnose/src/tree.rs", "opened to be read"),
        ("diagnose/src/draft.rs", "a mode of one's own, where it is asked for"),
    ];
    const WRITES: [&str; 5] = ["File::create", "OpenOptions", "fs::write", "create_dir", "private_file"];
    for (name, code) in product_code("") {
        let found: Vec<_> = WRITES.into_iter().filter(|word| code.contains(word)).collect();
        let known = WRITERS.iter().any(|(place, _)| name.starts_with(place));
        assert!(found.is_empty() || known, "{name} has {found:?}: does it write into the run folder?");
    }
}
