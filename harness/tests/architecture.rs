//! Checks the dependencies between crates against a list and the diagram in ARCHITECTURE.md, and checks which files
//! write to disk.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Every workspace crate and the workspace crates that it depends on. A new dependency must be added here and to the
/// diagram in ARCHITECTURE.md.
const DEPENDENCIES: &[(&str, &[&str])] = &[
    ("text", &[]),
    ("retry", &[]),
    ("stats", &[]),
    ("kvm", &[]),
    ("files", &["text"]),
    ("web", &[]),
    ("images", &["files", "retry", "text", "web"]),
    ("k3s-standin", &[]),
    ("verdict", &["text"]),
    ("catalogue", &["files", "text", "verdict"]),
    ("guest-answers", &["text", "verdict"]),
    ("guest", &["guest-answers"]),
    ("cluster", &["guest", "guest-answers"]),
    ("scenario", &["files", "images", "kvm", "text", "verdict"]),
    ("plan", &["images", "kvm", "scenario", "text"]),
    ("record", &["files", "text", "verdict"]),
    ("campaign", &["record", "stats", "text"]),
    ("config", &["files", "images", "kvm", "scenario", "stats", "text"]),
    ("diagnose", &["files", "record", "text", "verdict"]),
    ("history", &["files", "record", "text", "verdict"]),
    ("trends", &["config", "history", "record", "report", "stats", "text", "verdict"]),
    ("report", &["record", "text"]),
    ("notify", &["report", "retry", "text", "web"]),
    ("lab", &["files", "guest", "guest-answers", "images", "kvm", "plan", "record", "scenario", "text", "verdict"]),
    (
        "harness",
        &[
            "campaign",
            "catalogue",
            "cluster",
            "config",
            "diagnose",
            "files",
            "guest",
            "guest-answers",
            "history",
            "images",
            "kvm",
            "lab",
            "notify",
            "plan",
            "record",
            "report",
            "retry",
            "scenario",
            "stats",
            "text",
            "trends",
            "verdict",
        ],
    ),
];

/// A crate's regular dependencies and its dev-dependencies.
#[derive(Default)]
struct Declared {
    built: BTreeSet<String>,
    tests: BTreeSet<String>,
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// The dependencies of each workspace crate, according to `cargo metadata`.
fn declared() -> BTreeMap<String, Declared> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .current_dir(workspace())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let mut crates = BTreeMap::new();
    for package in metadata["packages"].as_array().unwrap() {
        let mut declared = Declared::default();
        for dependency in package["dependencies"].as_array().unwrap() {
            // Only workspace crates are path dependencies.
            if dependency["path"].is_null() {
                continue;
            }
            let kind = if dependency["kind"] == "dev" { &mut declared.tests } else { &mut declared.built };
            kind.insert(dependency["name"].as_str().unwrap().to_owned());
        }
        crates.insert(package["name"].as_str().unwrap().to_owned(), declared);
    }
    crates
}

#[test]
fn crates_depend_one_way() {
    let declared = declared();
    let found: BTreeMap<&str, BTreeSet<&str>> =
        declared.iter().map(|(name, of)| (name.as_str(), of.built.iter().map(String::as_str).collect())).collect();
    let allowed: BTreeMap<&str, BTreeSet<&str>> =
        DEPENDENCIES.iter().map(|(name, of)| (*name, of.iter().copied().collect())).collect();
    for (name, of) in &found {
        let allowed = allowed.get(name).unwrap_or_else(|| panic!("{name} is a new crate: where does it stand?"));
        let wrong: Vec<_> = of.difference(allowed).collect();
        assert!(wrong.is_empty(), "{name} must not depend on {wrong:?}");
    }
    assert_eq!(found, allowed, "what is allowed here and not used any more has to go");
    // Cargo rejects dependency cycles, except those through dev-dependencies.
    for (name, of) in &declared {
        let mut reached: BTreeSet<&str> = of.tests.iter().map(String::as_str).collect();
        while let Some(next) = reached.iter().flat_map(|one| &found[one]).copied().find(|one| !reached.contains(one)) {
            reached.insert(next);
        }
        assert!(!reached.contains(name.as_str()), "the tests of {name} need a crate that depends on {name}");
    }
}

/// The column of each crate in the diagram in ARCHITECTURE.md.
fn picture() -> BTreeMap<String, usize> {
    let page = fs::read_to_string(workspace().join("ARCHITECTURE.md")).unwrap();
    let line = page.lines().find(|line| line.contains(" ► ")).unwrap();
    let groups = line.split('►').enumerate();
    groups.flat_map(|(place, names)| names.split(',').map(move |name| (name.trim().to_owned(), place))).collect()
}

#[test]
fn the_diagram_has_each_crate_to_the_right_of_its_dependencies() {
    let (picture, mut declared) = (picture(), declared());
    // No crate depends on the stand-in, and it depends on none.
    declared.remove("k3s-standin");
    let (shown, there): (Vec<_>, Vec<_>) = (picture.keys().collect(), declared.keys().collect());
    assert_eq!(shown, there, "ARCHITECTURE.md shows other crates than there are");
    for (name, of) in &declared {
        for dependency in &of.built {
            assert!(picture[dependency] < picture[name], "{name} depends on {dependency}, which is not to its left");
        }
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
        ("lab/src/dirs.rs", "the lab's folders"),
        ("lab/src/inventory.rs", "the lab's record, in its folder"),
        ("lab/src/inventory/living_lab.rs", "a lock, opened to be waited for"),
        ("lab/src/ledger/", "the ledger"),
        ("history/src/files.rs", "the index, and what a person found out about a run"),
        ("src/cli/detect.rs", "a campaign's report, in a folder of its own"),
        ("src/formation/warm_start/freeze.rs", "frozen clusters, in the image store"),
        ("src/formation/frozen_lab/freezer.rs", "frozen labs, in the image store"),
        ("src/formation/frozen_files.rs", "copies of disks, in the image store and in the lab's folder"),
        ("src/steps/host.rs", "a kubeconfig and the way to the guests, in the lab's folder"),
        ("src/cli/guard.rs", "why a command could not be started, in the lab's folder"),
        ("src/steps/changes.rs", "what later steps have to know, in the lab's folder"),
        ("src/cli/init.rs", "a start for a repository, where it is asked for"),
        ("src/cli/man.rs", "manual pages where they are asked for"),
        ("src/cli/shards.rs", "a campaign, where it is asked for"),
        ("src/cli/detect/shard.rs", "the folder of a pack, where it is asked for"),
        ("src/cli/rerun.rs", "what was made again, where it is asked for"),
        ("src/cli/cp.rs", "copies where they are asked for"),
        ("src/cli/bundle.rs", "a frozen lab, where it is asked for"),
        ("src/cli/notify.rs", "a mail, where it is asked for"),
        ("src/cli/report.rs", "a report, or the page of the history, where it is asked for"),
        ("record/src/read_back.rs", "opened to be read"),
        ("diagnose/src/tree.rs", "opened to be read"),
        ("diagnose/src/draft.rs", "a mode of one's own, where it is asked for"),
    ];
    const WRITES: [&str; 5] = ["File::create", "OpenOptions", "fs::write", "create_dir", "private_file"];
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let sources = |entry: fs::DirEntry| entry.path().join("src");
    let mut folders: Vec<PathBuf> = fs::read_dir(root).unwrap().map(|entry| sources(entry.unwrap())).collect();
    folders.retain(|folder| folder.is_dir());
    folders.push(root.join("src"));
    let mut seen = 0;
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
            if entry.file_type().unwrap().is_dir() {
                if entry.file_name() != "tests" {
                    folders.push(entry.path());
                }
                continue;
            }
            let path = entry.path();
            let (name, file) = (path.strip_prefix(root).unwrap().to_str().unwrap(), entry.file_name());
            let file = file.to_str().unwrap();
            if ["tests.rs", "testing.rs"].contains(&file) || file.ends_with("_tests.rs") {
                continue;
            }
            seen += 1;
            let text = fs::read_to_string(&path).unwrap();
            let product = text.split("#[cfg(test)]\nmod tests").next().unwrap();
            let found: Vec<_> = WRITES.into_iter().filter(|word| product.contains(word)).collect();
            let known = WRITERS.iter().any(|(place, _)| name.starts_with(place));
            assert!(found.is_empty() || known, "{name} has {found:?}: does it write into the run folder?");
        }
    }
    assert!(seen > 100, "{seen} files");
}
