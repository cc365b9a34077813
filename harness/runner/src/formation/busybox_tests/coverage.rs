//! Notices a script that the tests beside this file do not know. This needs no BusyBox.

use std::collections::BTreeMap;
use std::fs;

use super::source;

/// The folders below `harness/` whose code talks to guests.
const FOLDERS: [&str; 4] = ["guest/src", "lab/src", "runner/src", "src"];

/// How code sends a script, adds to one, or includes one from a file.
const SENDS: [&str; 19] = [
    ".exec(",
    ".exec_ok(",
    ".exec_with(",
    ".stream(",
    ".shell(",
    ".dialog(",
    ".pipe(",
    ".write_file_then(",
    ".clock_after(",
    "ClockShell::start(",
    " command(step,",
    "run_in_guest(guest,",
    "ask(cx, guest,",
    "script.add(",
    "script.change(",
    "script.change_if(",
    ".sh\")",
    "\"sh -c ",
    "\"sh\", \"-c\"",
];

/// For each source file, how often it has one of [`SENDS`], and where its scripts are tested.
const KNOWN: &str = include_str!("coverage.txt");

fn count_sends(name: &str, counts: &mut BTreeMap<String, usize>) {
    if ["tests", "tests.rs", "testing.rs"].iter().any(|end| name.ends_with(end)) {
        return;
    }
    if source::path(name).is_dir() {
        for entry in fs::read_dir(source::path(name)).unwrap() {
            count_sends(&format!("{name}/{}", entry.unwrap().file_name().display()), counts);
        }
    } else if name.ends_with(".rs") {
        let code = source::code(name);
        let count = SENDS.iter().map(|send| code.matches(send).count()).sum();
        if count > 0 {
            counts.insert(name.to_owned(), count);
        }
    }
}

#[test]
fn every_script_is_known_to_the_tests_with_busybox() {
    let mut found = BTreeMap::new();
    for folder in FOLDERS {
        count_sends(folder, &mut found);
    }

    let mut differences = Vec::new();
    for line in KNOWN.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (file, known) = line.split_once(' ').unwrap();
        let count = found.remove(file).unwrap_or(0);
        if count.to_string() != known {
            differences.push(format!("{file} {count}, was {known}"));
        }
    }
    differences.extend(found.iter().map(|(file, count)| format!("{file} {count}, was 0")));
    assert!(
        differences.is_empty(),
        "these files send other scripts to guests than before:\n{}\nrun each new script in a test of \
         formation/busybox_tests (`ci/test busybox`), and then update coverage.txt there",
        differences.join("\n")
    );
}
