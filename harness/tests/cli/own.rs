//! Tests that the harness only removes its own files, and does not pass its secrets to other programs.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_server::tls::Authority;
use test_server::{Reply, Server};

/// Debian's user `nobody`. Any user other than root would do.
const NOBODY: u32 = 65534;

fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// A folder that other users can enter, with a copy of the harness in it.
fn machine() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let harness = dir.path().join("harness");
    fs::copy(env!("CARGO_BIN_EXE_harness"), &harness).unwrap();
    fs::create_dir(dir.path().join("home")).unwrap();
    (dir, harness)
}

/// The harness, with a separate home folder.
fn harness(program: &Path, home: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", home).current_dir(home);
    command
}

#[test]
fn a_symlink_in_a_lab_folder_is_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    let photos = dir.path().join("photos");
    fs::create_dir(&photos).unwrap();
    fs::write(photos.join("one"), "").unwrap();
    let lab = dir.path().join("state/labs/abcdef");
    for command in [&["clean"][..], &["stop", "--all"]] {
        fs::create_dir_all(&lab).unwrap();
        fs::write(lab.join("lock"), "").unwrap();
        symlink(&photos, lab.join("sockets")).unwrap();
        let done = harness(Path::new(env!("CARGO_BIN_EXE_harness")), dir.path())
            .arg("--state-dir=state")
            .args(command)
            .output();
        let done = done.unwrap();
        assert!(photos.join("one").exists(), "{command:?} followed the link");
        let stderr = String::from_utf8_lossy(&done.stderr);
        assert!(stderr.contains("photos") && !lab.exists(), "{command:?}: {stderr}");
    }
}

/// Prints its own environment and that of each ancestor process, as far as they are readable.
const PRINT_ENVIRONMENTS: &str = r#"#!/bin/sh
env
p=$$
while [ "$p" -gt 1 ]; do
    echo "process $p: $(cat /proc/$p/comm)"
    tr '\0' '\n' < /proc/$p/environ
    p=$(sed 's/.*) . \([0-9]*\) .*/\1/' /proc/$p/stat)
done
exit 0
"#;

#[test]
fn a_tested_command_finds_no_secret() {
    let (dir, program) = machine();
    let home = dir.path().join("home");
    let script = home.join("look");
    fs::write(&script, PRINT_ENVIRONMENTS).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = harness(&program, &home);
    if is_root() {
        // Root could read the environment of every process.
        chown(&home, Some(NOBODY), Some(NOBODY)).unwrap();
        std::os::unix::process::CommandExt::uid(&mut command, NOBODY);
    }
    let secrets = [
        ("HARNESS_SLACK_URL", "https://hooks.example/hidden-1"),
        ("HARNESS_WEBHOOK_URL", "https://hooks.example/hidden-2"),
        ("HARNESS_GIT_TOKEN", "hidden-3"),
        ("HARNESS_MODEL_KEY", "hidden-4"),
        ("HARNESS_K3S_BASE_URL", "https://me:hidden-5@mirror.example/k3s"),
    ];
    let done =
        command.envs(secrets).env("OF_THE_USER", "seen").args(["detect", "--runs=1", "--command=./look"]).output();
    let done = done.unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let runs = home.join(".local/state/harness/runs");
    let run = fs::read_dir(runs).unwrap().next().unwrap().unwrap().path();
    // The redactor only removes secrets that it knows, and an attempt knows none of these. So their absence means that
    // they never reached the script.
    let output = fs::read_to_string(run.join("output.log")).unwrap();
    assert!(output.contains("OF_THE_USER=seen") && output.matches("process ").count() > 3, "{output}");
    assert!(!output.contains("hidden") && !output.contains("[redacted]"), "{output}");
}

/// The owner of a kept lab is a harness, which is not dumpable: even its own user can read neither its environment nor
/// its executable's path.
#[test]
fn a_guard_does_not_kill_the_owner_of_a_kept_lab() {
    let (dir, program) = machine();
    // A user who cannot read a program cannot inspect its process either. This one has the name that owners use.
    let owner = dir.path().join("harness-owner");
    fs::copy("/bin/sleep", &owner).unwrap();
    fs::set_permissions(&owner, fs::Permissions::from_mode(0o111)).unwrap();
    // The child is named `sh` until it has started the program. The script waits for the new name, as a run waits for
    // its owner.
    let script = r#""$0" 100 > /dev/null 2>&1 & echo $!
        while grep -qx sh /proc/$!/comm; do sleep 0.01; done
        HARNESS_LAB_OWNER=1 sleep 1000 &"#;
    let mut command = harness(&program, &dir.path().join("home"));
    if is_root() {
        std::os::unix::process::CommandExt::uid(&mut command, NOBODY);
    }
    command.args(["guard", "--", "sh", "-c", script]).arg(&owner).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut guard = command.spawn().unwrap();
    let _held_open = guard.stdin.take();
    // This would block if the other process still held the output pipe.
    let output = guard.wait_with_output().unwrap();
    let pid = String::from_utf8(output.stdout).unwrap();
    let name = fs::read_to_string(format!("/proc/{}/comm", pid.trim()));
    assert_eq!(name.unwrap_or_default(), "harness-owner\n");
    kill(Pid::from_raw(pid.trim().parse().unwrap()), Signal::SIGKILL).unwrap();
}

const INFO: &str = "info/refs?service=git-upload-pack";

#[test]
fn a_token_is_sent_to_its_own_host_alone() {
    let home = tempfile::tempdir().unwrap();
    let authority = Authority::new(&home.path().join("ca.pem"));
    let challenge = || Reply::new("401 Unauthorized", &[("WWW-Authenticate", "Basic realm=\"git\"")], b"");
    let other = Server::start_with(authority.server(), move |_, _| challenge());
    let elsewhere = format!("{}/mine", other.url);
    let away = format!("{elsewhere}/{INFO}");
    let own = Server::start_with(authority.server(), move |request, _| match request.path().split('/').nth(1) {
        Some("renamed") => Reply::new("301 Moved Permanently", &[("Location", &format!("/mine/{INFO}"))], b""),
        Some("away") => Reply::new("302 Found", &[("Location", &away)], b""),
        _ if request.header("authorization").is_some() => Reply::new("403 Forbidden", &[], b""),
        _ => challenge(),
    });
    let fetch = |path: &str| {
        let mut command = harness(Path::new(env!("CARGO_BIN_EXE_harness")), home.path());
        // git does not know the authority.
        command.env("GIT_SSL_NO_VERIFY", "1").env("HARNESS_GIT_TOKEN", "token-of-mine");
        let repo = format!("--repo={}/{path}", own.url);
        let done = command.args(["detect", "--runs=1", "--command=true", &repo]).output().unwrap();
        assert_eq!(done.status.code(), Some(3));
        String::from_utf8(done.stderr).unwrap()
    };
    // x-access-token:token-of-mine
    let sent = Some("Basic eC1hY2Nlc3MtdG9rZW46dG9rZW4tb2YtbWluZQ==");
    let stderr = fetch("renamed");
    let asked = own.asked(&format!("/mine/{INFO}"));
    assert!(asked.iter().any(|request| request.header("authorization") == sent), "{asked:?}: {stderr}");
    let stderr = fetch("away");
    assert!(stderr.contains(&elsewhere), "{stderr}");
    assert_eq!(other.asked("").len(), 0);
}

/// `ci/runner/setup` starts `harness doctor` through this script, once for each CI user.
#[test]
fn a_ci_user_gets_nothing_of_roots() {
    assert!(is_root(), "this test needs root");
    let as_user = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ci/runner/as-user");
    let look = "id -u; env; ls -l /proc/self/fd; if (: < /dev/tty) 2> /dev/null; then echo a terminal; fi; exit 3";
    let line = format!("'{}' nobody sh -c '{look}'", as_user.display());
    // script(1) gives the script a terminal, as root would have one.
    let mut root = Command::new("script");
    root.args(["--quiet", "--return", "--command", &line, "/dev/null"]).env("OF_ROOT", "1");
    let done = root.output().unwrap();
    let stdout = String::from_utf8_lossy(&done.stdout);
    assert_eq!(done.status.code(), Some(3), "{stdout}");
    assert!(stdout.starts_with("65534") && stdout.contains("HOME="), "{stdout}");
    for of_root in ["OF_ROOT", "a terminal", "/dev/pts", "/dev/tty"] {
        assert!(!stdout.contains(of_root), "{of_root}: {stdout}");
    }
}
