//! Tests of `harness diagnose` and `harness catalogue`. The same evidence has to give the same verdict in every form:
//! as a folder, files, compressed files, archives, standard input or a run folder.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use assert_cmd::Command;
use predicates::prelude::*;
use serde_json::Value;

mod catalogue;

fn harness(dir: &Path) -> Command {
    let mut command = Command::cargo_bin("harness").unwrap();
    command.current_dir(dir).env_clear().env("HOME", dir).env("TMPDIR", dir);
    command
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("verdict/tests/fixtures").join(name)
}

/// The verdict, without the fields that depend on how the evidence was packed.
fn verdict(command: &mut Command, code: i32) -> Value {
    let out = command.arg("--json").assert().code(code);
    let mut verdict: Value = serde_json::from_slice(&out.get_output().stdout).unwrap();
    for line in verdict["evidence"].as_array_mut().unwrap() {
        let line = line.as_object_mut().unwrap();
        line.remove("origin");
    }
    verdict
}

/// The files of a two-node fixture, as relative name and content.
fn two_nodes() -> Vec<(&'static str, Vec<u8>)> {
    ["server-1/journal.log", "server-2/journal.log"]
        .map(|name| (name, fs::read(fixture("fm2-two-nodes").join(name)).unwrap()))
        .into()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    out.write_all(bytes).unwrap();
    out.finish().unwrap()
}

fn tar_of(files: &[(&str, Vec<u8>)]) -> Vec<u8> {
    let mut out = tar::Builder::new(Vec::new());
    // Archives can have their files in any order: here it is reversed.
    for (name, bytes) in files.iter().rev() {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        out.append_data(&mut header, name, bytes.as_slice()).unwrap();
    }
    out.into_inner().unwrap()
}

fn zip_file(path: &Path, files: &[(&str, Vec<u8>)]) {
    let mut out = zip::ZipWriter::new(File::create(path).unwrap());
    for (name, bytes) in files.iter().rev() {
        let options = zip::write::SimpleFileOptions::default().compression_method(zip::CompressionMethod::Zstd);
        out.start_file(*name, options).unwrap();
        out.write_all(bytes).unwrap();
    }
    out.finish().unwrap();
}

fn put(root: &Path, files: &[(&str, Vec<u8>)]) {
    for (name, bytes) in files {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

#[test]
fn one_evidence_in_every_form_gives_one_verdict() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let files = two_nodes();
    put(&dir.join("logs"), &files);
    let want = verdict(harness(dir).args(["diagnose", "logs"]), 0);
    assert_eq!(want["id"], "FM-2");
    assert_eq!(want["node"], "server-2");

    let packed: Vec<(&str, Vec<u8>)> = vec![
        ("server-1/journal.log.gz", gzip(&files[0].1)),
        ("server-2/journal.log.zst", zstd::encode_all(files[1].1.as_slice(), 3).unwrap()),
    ];
    put(&dir.join("packed"), &packed);
    fs::write(dir.join("job.tar"), tar_of(&files)).unwrap();
    fs::write(dir.join("job.tar.gz"), gzip(&tar_of(&packed))).unwrap();
    fs::write(dir.join("job.tar.zst"), zstd::encode_all(tar_of(&files).as_slice(), 3).unwrap()).unwrap();
    zip_file(&dir.join("job.zip"), &files);
    zip_file(
        &dir.join("artifacts.zip"),
        &[("job/logs.tgz", gzip(&tar_of(&files))), ("job/readme.txt", b"hello\n".to_vec())],
    );
    for input in ["packed", "job.tar", "job.tar.gz", "job.tar.zst", "job.zip", "artifacts.zip"] {
        assert_eq!(verdict(harness(dir).args(["diagnose", input]), 0), want, "{input}");
        let piped = fs::read(dir.join(input)).unwrap_or_default();
        if !piped.is_empty() {
            assert_eq!(
                verdict(harness(dir).args(["diagnose", "-"]).write_stdin(piped), 0),
                want,
                "{input} on standard input"
            );
        }
    }
    let named = ["diagnose", "logs/server-1/journal.log", "packed/server-2/journal.log.zst"];
    assert_eq!(verdict(harness(dir).args(named), 0), want);
    let left: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left.len(), 7, "nothing is left behind: {left:?}");
}

#[test]
fn the_node_is_read_from_lines_if_no_path_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<u8> = two_nodes().into_iter().flat_map(|(_, bytes)| bytes).collect();
    let got = verdict(harness(dir.path()).args(["diagnose", "-"]).write_stdin(all), 0);
    assert_eq!((&got["id"], &got["node"]), (&Value::from("FM-2"), &Value::from("server-2")));
    let bare = "panic: bootstrap data already found and encrypted with different token\n";
    harness(dir.path()).args(["diagnose", "-"]).write_stdin(bare).assert().code(0).stdout(
        predicate::str::contains("node unknown").and(predicate::str::contains("node taken from the log lines")),
    );
}

/// Verdicts are printed in CI jobs, whose runners execute commands that they find in the output.
#[test]
fn evidence_cannot_inject_runner_commands() {
    let dir = tempfile::tempdir().unwrap();
    let log = "time=\"2026-11-21T02:40:03Z\" level=info msg=\"starting\"\n\
               time=\"2026-11-21T02:40:04Z\" level=fatal msg=\"##vso[task.setvariable variable=PATH]/x\"\n::error::x failed\n";
    for form in [&["diagnose", "-"][..], &["diagnose", "-", "--json"]] {
        let out = harness(dir.path()).args(form).write_stdin(log).assert().code(5);
        let stdout = String::from_utf8(out.get_output().stdout.clone()).unwrap();
        assert!(stdout.contains("task.setvariable") && stdout.contains("x failed"), "{stdout}");
        assert!(!stdout.contains("##"), "{stdout}");
        assert!(!stdout.lines().any(|line| line.trim_start().starts_with("::")), "{stdout}");
    }
}

#[test]
fn the_journal_as_export_and_as_json_gives_one_verdict() {
    let dir = tempfile::tempdir().unwrap();
    let text = String::from_utf8(two_nodes().remove(1).1).unwrap();
    let (mut export, mut json) = (String::new(), String::new());
    for (n, line) in text.lines().enumerate() {
        // `Nov 21 02:44:00 server-2 k3s[532]: message` or its ISO form: the `MESSAGE` field only has the part after the
        // colon.
        let (head, message) = line.split_once(": ").unwrap_or(("", line));
        let unit = head.rsplit(' ').next().unwrap_or("k3s").split('[').next().unwrap();
        let at = 1_795_228_957_000_000_u64 + n as u64 * 1_000_000;
        export += &format!(
            "__CURSOR=s=1;i={n}\n__REALTIME_TIMESTAMP={at}\n_HOSTNAME=server-2\nSYSLOG_IDENTIFIER={unit}\nMESSAGE={message}\n\n"
        );
        let fields = serde_json::json!({
            "MESSAGE": message, "_HOSTNAME": "server-2", "SYSLOG_IDENTIFIER": unit, "__REALTIME_TIMESTAMP": at.to_string(),
        });
        json += &format!("{fields}\n");
    }
    for form in [export, json] {
        let got = verdict(harness(dir.path()).args(["diagnose", "-"]).write_stdin(form), 0);
        assert_eq!(
            (&got["id"], &got["node"], &got["confidence"]),
            (&"FM-2".into(), &"server-2".into(), &"high".into())
        );
    }
}

/// Writes a run folder as `harness run` would.
fn run_folder(root: &Path, id: &str, failed: bool, files: &[(&str, Vec<u8>)]) {
    let run = root.join(id);
    fs::create_dir_all(&run).unwrap();
    let failure = serde_json::json!({
        "blame": "product", "phase": "join", "node": "server-2", "hint": null,
        "chain": ["joining server-2", "k3s-server.service on server-2 ended"],
    });
    let report = serde_json::json!({
        "schema_version": 1, "run": id, "scenario": "simple", "passed": !failed,
        "failure": if failed { failure } else { Value::Null },
        "verdict": { "evidence": [{ "text": "leaderelection lost" }] },
        "restarts": [{ "node": "server-2", "unit": "k3s-server.service", "restarts": 3 }],
    });
    let plan = serde_json::json!({
        "host": { "cores": 2, "accel": "tcg", "memory_available_mib": 2048, "slowdown": 6.0 },
        "oversubscription": { "vcpus": 8, "cores": 2, "ratio": 4.0, "warning": null },
        "nodes": [{ "name": "server-1", "vm": { "vcpus": 4 } }, { "name": "server-2", "vm": { "vcpus": 4 } }],
    });
    let header = serde_json::json!({
        "schema_version": 1, "run": id, "lab": "abc", "scenario": "simple", "started": "2026-01-02T00:00:00Z",
    });
    fs::write(run.join("run.json"), header.to_string()).unwrap();
    fs::write(run.join("verdict.json"), report.to_string()).unwrap();
    fs::write(run.join("plan.json"), plan.to_string()).unwrap();
    fs::write(run.join("events.ndjson"), "{\"event\":\"F1121 02:44:00.8 1 server.go:205] leaderelection lost\"}\n")
        .unwrap();
    put(&run.join("nodes"), files);
    fs::write(run.join("nodes/server-1/qemu.log"), "").unwrap();
}

#[test]
fn a_run_folder_provides_phase_host_and_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    run_folder(dir, "r1", true, &two_nodes());
    let got = verdict(harness(dir).args(["diagnose", "r1"]), 0);
    assert_eq!((&got["id"], &got["phase"], &got["outcome"]), (&"FM-2".into(), &"join".into(), &"failed".into()));
    let contributing = got["contributing"].to_string();
    assert!(contributing.contains("FM-5") && contributing.contains("4.0"), "8 vCPUs on 2 cores: {contributing}");
    assert!(contributing.contains("k3s-server.service"), "three restarts: {contributing}");
    // The harness's own conclusions about the run are not evidence.
    assert!(!got.to_string().contains("leaderelection lost"), "{got}");
    // The same folder within a job's artifacts.
    let artifacts: Vec<(String, Vec<u8>)> = [
        "run.json",
        "verdict.json",
        "plan.json",
        "events.ndjson",
        "nodes/server-1/journal.log",
        "nodes/server-2/journal.log",
    ]
    .iter()
    .map(|name| (format!("job/runs/r1/{name}"), fs::read(dir.join("r1").join(name)).unwrap()))
    .collect();
    let artifacts: Vec<(&str, Vec<u8>)> =
        artifacts.iter().map(|(name, bytes)| (name.as_str(), bytes.clone())).collect();
    fs::write(dir.join("art.tar.gz"), gzip(&tar_of(&artifacts))).unwrap();
    assert_eq!(verdict(harness(dir).args(["diagnose", "art.tar.gz"]), 0), got);
}

/// CI jobs keep their reports beside the run folders, and these quote the same logs.
#[test]
fn reports_next_to_a_run_are_not_read_as_logs() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let id = "20260102T000000Z-simple-aaaaaa";
    run_folder(&dir.join("job/runs"), id, true, &two_nodes());
    let want = verdict(harness(dir).args(["diagnose", "job"]), 0);
    let formats = ["html", "markdown", "junit", "trace", "otlp", "json"];
    for format in formats {
        let (run, out) = (format!("job/runs/{id}"), format!("job/{format}"));
        harness(dir).args(["report", &run, "--format", format, "--out", &out]).assert().code(0);
    }
    assert_eq!(verdict(harness(dir).args(["diagnose", "job"]), 0), want);
    let out = harness(dir).args(["diagnose", "job"]).assert().code(0);
    let stdout = String::from_utf8(out.get_output().stdout.clone()).unwrap();
    let stdout = stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    for format in formats {
        assert!(
            stdout.contains(&format!("job/{format}: skipped: it is a report that quotes the logs of these runs")),
            "{format}: {stdout}"
        );
    }
}

#[test]
fn only_the_logs_of_failed_runs_count() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    run_folder(&dir.join("runs"), "20260101T000000Z-ok", false, &two_nodes());
    let got = verdict(harness(dir).args(["diagnose", "runs"]), 0);
    assert_eq!((&got["outcome"], &got["id"]), (&"passed".into(), &Value::Null));
    let other = vec![("server-1/journal.log", fs::read(fixture("unknown-not-executed.log")).unwrap())];
    run_folder(&dir.join("runs"), "20260102T000000Z-bad", true, &other);
    let got = verdict(harness(dir).args(["diagnose", "runs"]), 5);
    assert_eq!((&got["outcome"], &got["id"]), (&"failed".into(), &Value::Null));
    harness(dir)
        .args(["diagnose", "runs"])
        .assert()
        .code(5)
        .stdout(predicate::str::contains("skipped 1 of 2 runs because they passed"));
    fs::remove_file(dir.join("runs/20260102T000000Z-bad/verdict.json")).unwrap();
    harness(dir)
        .args(["diagnose", "runs/20260102T000000Z-bad"])
        .assert()
        .stdout(predicate::str::contains("no verdict.json"));
}

#[test]
fn exit_codes_show_whether_there_is_a_verdict() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for (name, code) in [
        ("healthy-slow-applies.log", 0),
        ("healthy-one-leader-change.log", 5),
        ("look-oom.log", 0),
        ("fm1-etcd34-docker-compose.log", 0),
        ("unknown-not-executed.log", 5),
    ] {
        harness(dir).arg("diagnose").arg(fixture(name)).assert().code(code);
    }
    let stderr = |command: &mut Command, code: i32, text: &str| {
        command.assert().code(code).stdout("").stderr(predicate::str::contains(text.to_owned()));
    };
    stderr(harness(dir).args(["diagnose", "missing.log"]), 3, "failed to open missing.log");
    stderr(harness(dir).args(["diagnose", "-"]).write_stdin(""), 3, "the input is empty");
    stderr(harness(dir).args(["diagnose", "."]), 3, "no files found");
    stderr(harness(dir).args(["diagnose", "/dev/null"]), 3, "not a file, folder or pipe");
    stderr(harness(dir).args(["diagnose", "-", "-"]), 2, "only once");
    stderr(harness(dir).arg("diagnose"), 2, "PATH");
    fs::write(dir.join("cut.gz"), &gzip(b"hello\n")[..9]).unwrap();
    stderr(harness(dir).args(["diagnose", "cut.gz"]), 3, "cut.gz: truncated");
    fs::write(dir.join("prog.log"), b"\x7fELF\x02\x01\x01\0leaderelection lost").unwrap();
    stderr(harness(dir).args(["diagnose", "prog.log"]), 3, "prog.log: skipped: it is an executable");
}

#[test]
fn symlinks_in_a_folder_are_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    put(dir, &[("outside/server-2.log", two_nodes().remove(1).1), ("inside/ok.log", b"all is well\n".to_vec())]);
    std::os::unix::fs::symlink(dir.join("outside"), dir.join("inside/more")).unwrap();
    std::os::unix::fs::symlink(dir.join("outside/server-2.log"), dir.join("inside/x.log")).unwrap();
    harness(dir).args(["diagnose", "inside"]).assert().code(5).stdout(
        predicate::str::contains("NOTHING RECOGNISED")
            .and(predicate::str::contains("2 symbolic links were not followed")),
    );
    // A link that is named on the command line is followed.
    assert_eq!(verdict(harness(dir).args(["diagnose", "inside/x.log"]), 0)["id"], "FM-2");
}

#[test]
fn the_order_in_which_files_are_named_does_not_matter() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let up = b"k3s.service: Main process exited, code=exited, status=1/FAILURE\n".to_vec();
    put(dir, &[("a.log", up), ("b.log", b"level=info msg=\"k3s is up and running\"\n".to_vec())]);
    let of = |files: [&str; 2]| {
        let out = harness(dir).arg("diagnose").args(files).arg("--json").assert();
        String::from_utf8(out.get_output().stdout.clone()).unwrap()
    };
    assert_eq!(of(["a.log", "b.log"]), of(["b.log", "a.log"]));
}

/// A log's name may also be a word in the advice.
#[test]
fn the_advice_names_a_log_by_its_path_and_keeps_its_other_words() {
    let dir = tempfile::tempdir().unwrap();
    put(dir.path(), &[("log", b"lab: error: no answer from the switch\nERROR: Job failed: exit code 1\n".to_vec())]);
    harness(dir.path()).args(["diagnose", "./log"]).assert().code(5).stdout(
        predicate::str::contains("start with line 1 of ./log: ")
            .and(predicate::str::contains("`harness catalogue new SITE-1")),
    );
}

#[test]
fn help_documents_the_exit_codes() {
    let dir = tempfile::tempdir().unwrap();
    harness(dir.path()).args(["diagnose", "--help"]).assert().code(0).stdout(
        predicate::str::contains("inconclusive: no known mode, only a symptom, or nothing was recognised")
            .and(predicate::str::contains("journalctl -D")),
    );
}
