//! Opens data stored by earlier versions, and compares all output about it with snapshots. README.md says what wrote
//! the samples.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// The commit that the samples were made from, as a CI service would report it.
const COMMIT: &str = "3f62dd7028aad249fb8ae1ddff5bcfdca4c72cb4";

/// A machine with a copy of an earlier version's data.
struct Machine(tempfile::TempDir);

impl Machine {
    /// Creates a machine with these samples in its state folder.
    fn with(samples: &[&str]) -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        fs::create_dir(this.state()).unwrap();
        for name in samples {
            let copied = Command::new("cp").arg("-r").arg(sample(name)).arg(this.state()).status().unwrap();
            assert!(copied.success(), "{name}");
        }
        this
    }

    fn state(&self) -> PathBuf {
        self.0.path().join("state")
    }

    fn run(&self, args: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
        command.args(args).current_dir(self.0.path()).env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        command.env("HOME", self.0.path()).env("HARNESS_STATE_DIR", self.state()).env("GITHUB_SHA", COMMIT);
        command.stdin(Stdio::null()).output().unwrap()
    }

    /// Returns a command's output. Asserts that it succeeds without warnings.
    fn output_of(&self, args: &[&str]) -> String {
        let output = self.run(args);
        let (text, warned) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
        assert!(output.status.success() && warned.is_empty(), "{args:?}: {warned}{text}");
        text.replace(self.0.path().to_str().unwrap(), "")
    }

    /// All output about a run, in every format.
    fn all_of(&self, run: &str) -> String {
        let report = |format| self.output_of(&["report", run, "--format", format]);
        let parts = [
            ("show", self.output_of(&["show", run])),
            ("markdown", report("markdown")),
            ("junit", report("junit")),
            ("html", texts(&report("html"))),
            ("json", format!("{:#}\n", serde_json::from_str::<Value>(&report("json")).unwrap())),
        ];
        parts.map(|(name, text)| format!("======== {name}\n{text}")).concat()
    }
}

/// The path of a sample.
fn sample(name: &str) -> String {
    format!("{}/tests/released/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// The text of a page, without its markup, its script and the harness version, all of which may change.
fn texts(page: &str) -> String {
    let (page, _) = page.split_once("Made by harness").unwrap();
    let parts = page.split('<').filter_map(|part| part.split_once('>')).filter(|(tag, _)| *tag != "style");
    parts
        .map(|(_, text)| text.trim())
        .filter(|text| !text.is_empty())
        .fold(String::new(), |all, text| all + text + "\n")
}

#[test]
fn a_run_of_2ddb4b9_with_a_wrong_recipe() {
    insta::assert_snapshot!(Machine::with(&["2ddb4b9/runs"]).all_of("cbc46y"));
}

#[test]
fn a_run_of_2ddb4b9_that_fm_7_explains() {
    insta::assert_snapshot!(Machine::with(&["2ddb4b9/runs"]).all_of("jwz92w"));
}

#[test]
fn a_run_of_af782fd_that_passed() {
    insta::assert_snapshot!(Machine::with(&["af782fd/runs"]).all_of("kxzdgi"));
}

#[test]
fn a_run_of_af782fd_in_quarantine() {
    insta::assert_snapshot!(Machine::with(&["af782fd/runs"]).all_of("xr5eju"));
}

#[test]
fn an_attempt_of_af782fd_with_an_annotation() {
    insta::assert_snapshot!(Machine::with(&["af782fd/runs"]).all_of("fnkrfz"));
}

#[test]
fn the_index_of_af782fd() {
    let machine = Machine::with(&["af782fd/history.sqlite", "af782fd/runs", "2ddb4b9/runs"]);
    let output = machine.output_of(&["history", "--json"]);
    insta::assert_snapshot!(output);
    // The old index matches a rebuilt one, except for the size of the results.
    machine.output_of(&["history", "rebuild"]);
    let mut read: Value = serde_json::from_str(&machine.output_of(&["history", "--json"])).unwrap();
    read["runs"].as_array_mut().unwrap().iter_mut().for_each(|run| run["result_bytes"] = 0.into());
    assert_eq!(output, format!("{read:#}\n"));
}

#[test]
fn a_bundle_of_af782fd() {
    let machine = Machine::with(&["af782fd/runs"]);
    let report = |run: &str| machine.output_of(&["report", run, "--format", "json"]);
    assert_eq!(report(&sample("af782fd/bundle.zip")), report("xr5eju"));
}

#[test]
fn a_campaign_of_af782fd_can_be_continued() {
    let machine = Machine::with(&[]);
    let (campaign, pack) = (sample("af782fd/campaign.json"), sample("af782fd/shard-2.zip"));
    machine.output_of(&["history", "import", &pack]);
    insta::assert_snapshot!("pack", machine.output_of(&["history", "--json"]));

    let lease = machine.0.path().join("lease");
    fs::write(&lease, "#!/bin/sh\n").unwrap();
    fs::set_permissions(&lease, Permissions::from_mode(0o755)).unwrap();
    machine.output_of(&["detect", "--campaign", &campaign, "--shard", "1/2", "--pack", "shard-1.zip"]);
    let merged = machine.run(&["merge", "--campaign", &campaign, "shard-1.zip", &pack, "--json"]);
    assert_eq!(merged.status.code(), Some(1), "{merged:?}");
    insta::assert_snapshot!("campaign", String::from_utf8(merged.stdout).unwrap());
}
