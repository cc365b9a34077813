//! Tests of `harness doctor` and the ledger of labs, as a user sees them: no VM, no network, no privileges.

use std::time::Duration;

use assert_cmd::Command;
use camino::{Utf8Path, Utf8PathBuf};
use lab::ledger::{AdmissionPolicy, Claim, Host, LEDGER_ENV, Ledger};
use predicates::prelude::*;

/// A harness in an empty folder, isolated from the host's configuration.
fn harness(dir: &tempfile::TempDir) -> Command {
    let mut command = Command::cargo_bin("harness").unwrap();
    command
        .current_dir(dir.path())
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("HOME", dir.path())
        .env("XDG_RUNTIME_DIR", dir.path())
        .env(LEDGER_ENV, ledger_of(dir));
    command
}

/// A ledger that only this test and the harnesses it starts use.
fn ledger_of(dir: &tempfile::TempDir) -> Utf8PathBuf {
    Utf8Path::from_path(dir.path()).unwrap().join("ledger")
}

#[test]
fn missing_tools_are_reported_with_their_packages() {
    let dir = tempfile::tempdir().unwrap();
    let out = harness(&dir).env("PATH", "/nonexistent").arg("doctor").assert().code(3);
    let out = out.stdout(predicate::str::contains("This machine cannot run scenarios"));
    let text = String::from_utf8(out.get_output().stdout.clone()).unwrap();
    for word in ["qemu-system-x86", "qemu-utils", "vde2", "mmdebstrap", "apt-get install", "PROBLEM"] {
        assert!(text.contains(word), "{word} is not in:\n{text}");
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "looking changes nothing");
}

#[test]
fn runner_findings_need_the_ci_flag() {
    let dir = tempfile::tempdir().unwrap();
    let stdout_of = |args: &[&str]| {
        let out =
            harness(&dir).env("PATH", "/nonexistent").env("RUNNER_ENVIRONMENT", "self-hosted").args(args).output();
        String::from_utf8(out.unwrap().stdout).unwrap()
    };
    let text = stdout_of(&["doctor", "--ci"]);
    assert!(text.contains("jobs will not find `harness`") && text.contains("ci/runner/setup --harness FILE"), "{text}");
    assert!(!stdout_of(&["doctor"]).contains("ci/runner/setup"), "not every machine is a runner");
}

#[test]
fn the_login_for_each_registry_is_named_but_not_shown() {
    let dir = tempfile::tempdir().unwrap();
    let registries = "[docker.io, ghcr.io, quay.io, gitlab.example, registry.example, broken.example]";
    let scenario =
        format!("name: pods\nprofile: simple\nregistries: {registries}\nnodes: [{{name: a, role: server}}]\n");
    std::fs::write(dir.path().join("pods.yaml"), scenario).unwrap();
    let login = serde_json::json!({"username": "ada-lovelace", "password": "hunter22"});
    let hub = "https://index.docker.io/v1/";
    let config = serde_json::json!({
        "auths": {hub: login, format!("{hub}refresh-token"): login, "quay.io/team": login, "gitlab.example:443": {}},
        "credHelpers": {"gitlab.example:443": "mine", "broken.example": "missing"},
    });
    std::fs::write(dir.path().join("config.json"), config.to_string()).unwrap();
    let helper = r#"[ "$(cat)" = gitlab.example:443 ] || { echo credentials not found; exit 1; }
        echo '{"Username": "ada-lovelace", "Secret": "hunter22"}'"#;
    // A child process writes it: a file that another thread's fork still has open for writing cannot be run.
    let write = "printf '#!/bin/sh\\n%s' \"$1\" > docker-credential-mine && chmod +x docker-credential-mine";
    Command::new("sh").args(["-c", write, "sh", helper]).current_dir(&dir).assert().success();

    let folder = dir.path().display();
    let mut doctor = harness(&dir);
    doctor.args(["doctor", "./pods.yaml", "--registry-mirror", "registry.example=https://mirror.example"]);
    doctor.env("PATH", format!("{folder}:/usr/bin:/bin")).env("DOCKER_CONFIG", dir.path());
    doctor.env("DOCKER_AUTH_CONFIG", serde_json::json!({"auths": {"mirror.example": login}}).to_string());
    let text = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in [
        &format!("ok docker.io pulls with the login for {hub} from {folder}/config.json ok"),
        "ok ghcr.io pulls without a login",
        &format!("ok quay.io pulls with the login for quay.io/team from {folder}/config.json"),
        "ok gitlab.example pulls with the login for gitlab.example:443 from docker-credential-mine",
        "ok registry.example pulls from mirror.example with the login for mirror.example from DOCKER_AUTH_CONFIG",
        "warning broken.example pulls without a login means: failed to read credentials for broken.example",
    ] {
        assert!(words.contains(expected), "{expected} is not in:\n{text}");
    }
    let json = String::from_utf8(doctor.arg("--json").output().unwrap().stdout).unwrap();
    assert!(json.contains("docker-credential-mine"), "{json}");
    assert!([text, json].iter().all(|output| !output.contains("ada-lovelace") && !output.contains("hunter22")));
}

#[test]
fn the_answer_and_the_exit_code_agree() {
    let dir = tempfile::tempdir().unwrap();
    let out = harness(&dir).args(["doctor", "--json"]).output().unwrap();
    let diagnosis: serde_json::Value = serde_json::from_slice(&out.stdout).unwrap();
    let problems: Vec<&serde_json::Value> =
        diagnosis["findings"].as_array().unwrap().iter().filter(|finding| finding["level"] == "problem").collect();
    assert_eq!(diagnosis["run_possible"], problems.is_empty());
    assert_eq!(out.status.code(), Some(if problems.is_empty() { 0 } else { 3 }), "{problems:?}");
    // A machine that can run VMs has a measured speed. On other machines, the reason is listed as a problem.
    let calibration = &diagnosis["figures"]["accel"]["calibration"];
    assert!(calibration["iterations_per_s"].as_f64().is_some_and(|speed| speed > 0.0) || !problems.is_empty());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "looking changes nothing");
}

#[test]
fn a_folder_that_cannot_be_used_is_a_problem_with_its_remedy() {
    let dir = tempfile::tempdir().unwrap();
    // /proc is not writable, and cannot hold disk images.
    harness(&dir)
        .args(["doctor", "--state-dir", "/proc/harness"])
        .assert()
        .code(3)
        .stdout(predicate::str::contains("/proc/harness").and(predicate::str::contains("--state-dir")));
}

/// The ledger has a lab that takes the whole machine, as if another harness had started it.
#[test]
fn a_waiting_run_names_the_lab_that_blocks_it() {
    let dir = tempfile::tempdir().unwrap();
    let claim = Claim { lab: "k3v9xa".into(), scenario: "vlans".into(), vcpus: 1000, memory_mib: 0 };
    let runtime_of_test = tokio::runtime::Runtime::new().unwrap();
    let ledger = Ledger::at(&ledger_of(&dir));
    let host = || Host { cores: 2, machine_available_mib: 0, groups: Vec::new() };
    let ticket = runtime_of_test.block_on(ledger.admit(claim, AdmissionPolicy::default(), host, |_| ())).unwrap();

    harness(&dir).arg("doctor").assert().stdout(predicate::str::contains("lab k3v9xa (vlans, 1000 vCPUs"));
    // Any program can stand in for k3s, as long as nothing is built or booted.
    let k3s = dir.path().join("k3s");
    std::fs::copy(assert_cmd::cargo::cargo_bin("harness"), &k3s).unwrap();
    let source = format!("file:{}", k3s.display());
    let out = harness(&dir)
        .args(["run", "smoke", "--accel", "tcg", "--format", "plain", "--wait-for-host", "5s", "--k3s", &source])
        .timeout(Duration::from_secs(120))
        .assert()
        .code(3);
    let output = out.get_output();
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    for expected in ["waiting up to 5.00 s for host resources", "lab k3v9xa (vlans, 1000 vCPUs", "--wait-for-host"] {
        assert!(text.contains(expected), "{expected} is not in:\n{text}");
    }
    drop(ticket);
    assert!(ledger.living().unwrap().is_empty());
}

/// As above, but the other lab ends, which wakes the waiting run.
#[test]
fn a_waiting_run_continues_when_the_other_lab_ends() {
    let dir = tempfile::tempdir().unwrap();
    let ledger = Ledger::at(&ledger_of(&dir));
    let claim = Claim { lab: "k3v9xa".into(), scenario: "vlans".into(), vcpus: 1000, memory_mib: 0 };
    let host = || Host { cores: 2, machine_available_mib: 0, groups: Vec::new() };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut ticket = Some(runtime.block_on(ledger.admit(claim, AdmissionPolicy::default(), host, |_| ())).unwrap());

    let k3s = dir.path().join("k3s");
    std::fs::copy(assert_cmd::cargo::cargo_bin("harness"), &k3s).unwrap();
    let mut run = std::process::Command::new(assert_cmd::cargo::cargo_bin("harness"))
        .args(["run", "smoke", "--accel", "tcg", "--format", "json", "--wait-for-host", "10m", "--k3s"])
        .arg(format!("file:{}", k3s.display()))
        .current_dir(dir.path())
        .env("HOME", dir.path())
        .env("XDG_RUNTIME_DIR", dir.path())
        .env(LEDGER_ENV, ledger_of(&dir))
        .env_remove("XDG_STATE_HOME")
        .env_remove("XDG_CACHE_HOME")
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let pid = nix::unistd::Pid::from_raw(i32::try_from(run.id()).unwrap());
    let mut preflight = None;
    let lines = std::io::BufRead::lines(std::io::BufReader::new(run.stdout.take().unwrap()));
    for line in lines.map(Result::unwrap) {
        let event: serde_json::Value = serde_json::from_str(&line).unwrap();
        let message = event["event"]["phase-progress"]["message"].as_str().unwrap_or_default();
        if message.starts_with("waiting up to ") && message.contains(" for host resources") {
            let labs = ledger.living().unwrap();
            assert_eq!(labs.iter().map(|entry| entry.admitted).collect::<Vec<_>>(), [true, false]);
            drop(ticket.take());
        }
        let finished = &event["event"]["phase-finished"];
        if finished["phase"] == "preflight" {
            preflight = Some(finished["outcome"].clone());
            // The run would build an image next, so interrupt it here.
            nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGINT).unwrap();
        }
    }
    assert_eq!(run.wait().unwrap().code(), Some(130));
    assert!(ticket.is_none(), "it did not wait");
    assert_eq!(preflight.unwrap(), "ok");
    assert!(ledger.living().unwrap().is_empty());
}
