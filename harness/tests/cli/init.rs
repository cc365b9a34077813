//! What `harness init` writes, and the workflow that comments on pull requests.

use super::*;

/// Creates an empty git repository with this remote.
fn repository(remote: &str) -> tempfile::TempDir {
    let dir = dir();
    for args in [&["init", "--quiet"][..], &["remote", "add", "origin", remote]] {
        assert!(std::process::Command::new("git").args(args).current_dir(dir.path()).status().unwrap().success());
    }
    dir
}

#[test]
fn starter_files_are_written_once_and_can_be_planned() {
    let dir = repository("git@github.com:me/mine.git");
    std::fs::create_dir(dir.path().join("deep")).unwrap();
    let init = || harness(&dir).args(["init", "deep"]).assert().success().get_output().stdout.clone();
    let first = String::from_utf8(init()).unwrap();
    assert_eq!((first.matches("wrote ").count(), first.matches("skipped ").count()), (8, 0), "{first}");
    let step = std::fs::metadata(dir.path().join(".github/actions/harness/step")).unwrap();
    assert_eq!(std::os::unix::fs::PermissionsExt::mode(&step.permissions()) & 0o111, 0o111, "it is a program");
    harness(&dir)
        .args(["plan", "cluster", "--no-measure"])
        .assert()
        .success()
        .stdout(predicate::str::contains("agent-1").and(predicate::str::contains("wait deployment/app")));
    harness(&dir).args(["config", "show"]).assert().success().stdout(predicate::str::contains("harness.yaml:"));

    let config = dir.path().join("harness.yaml");
    std::fs::write(&config, "check: {window: 1d}\n").unwrap();
    let second = String::from_utf8(init()).unwrap();
    assert_eq!((second.matches("wrote ").count(), second.matches("skipped ").count()), (0, 8), "{second}");
    assert_eq!(std::fs::read_to_string(&config).unwrap(), "check: {window: 1d}\n");

    std::fs::create_dir(dir.path().join("bin")).unwrap();
    std::fs::write(dir.path().join("bin/k3s"), "").unwrap();
    let advice = "add `run: {k3s: file:bin/k3s}` ";
    assert!(String::from_utf8(init()).unwrap().contains(advice), "it was left, and names no k3s");
    std::fs::write(config, "run: {k3s: file:bin/k3s}\n").unwrap();
    assert!(!String::from_utf8(init()).unwrap().contains(advice));
}

#[test]
fn the_example_app_is_not_added_to_an_existing_scenario() {
    let dir = repository("https://gitlab.example.org/me/mine");
    std::fs::create_dir(dir.path().join("scenarios")).unwrap();
    std::fs::write(dir.path().join("scenarios/cluster.yaml"), "name: cluster\n").unwrap();
    harness(&dir).arg("init").assert().success();
    assert!(!dir.path().join("scenarios/app.yaml").exists());
}

#[test]
fn starter_files_are_never_written_outside_the_repository() {
    let (dir, outside) = (repository("https://gitlab.example.org/me/mine"), dir());
    std::os::unix::fs::symlink(outside.path(), dir.path().join("ci")).unwrap();
    harness(&dir).arg("init").assert().success().stdout(predicate::str::contains("points outside the repository"));
    assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 0);
    assert!(dir.path().join(".gitlab-ci.yml").exists());
}

#[test]
fn a_pull_request_gets_a_comment_for_runs_that_did_not_pass() {
    let workflow = include_str!("../../../ci/github/workflows/comment.yml");
    let (_, conclusions) = workflow.split_once("contains(fromJSON('").unwrap();
    let conclusions: Vec<&str> = serde_json::from_str(conclusions.split_once('\'').unwrap().0).unwrap();
    let (_, script) = workflow.rsplit_once("run: |\n").unwrap();
    for (conclusion, verdict, expected) in [
        ("failure", r#"{"run": "run-1", "passed": false, "blame": "product"}"#, "comment run-1 --number 12 --strict"),
        (
            "timed_out",
            r#"{"run": "run-1", "passed": false, "blame": "interrupted"}"#,
            "comment run-1 --number 12 --strict",
        ),
        ("cancelled", "", "comment run-1 --number 12 --strict"),
        ("success", r#"{"run": "run-1", "passed": true}"#, "comment run-1 --number 12 --strict --only-update"),
        ("success", r#"{"run": "run-1", "passed": false, "blame": "product"}"#, "no run passed: see the job's log"),
    ] {
        assert!(conclusions.contains(&conclusion), "{conclusion}");
        let dir = dir();
        let run = dir.path().join("records/harness-runs/run-1");
        std::fs::create_dir_all(&run).unwrap();
        std::fs::write(
            run.join("run.json"),
            r#"{"run": "run-1", "scenario": "smoke", "started": "2026-12-17T20:15:00Z"}"#,
        )
        .unwrap();
        if !verdict.is_empty() {
            std::fs::write(run.join("verdict.json"), verdict).unwrap();
        }
        // `gh` is replaced by a function that prints the pull request's number, and `harness comment` by one that sends
        // nothing.
        let real = env!("CARGO_BIN_EXE_harness");
        let functions =
            format!("gh() {{ echo 12; }}; harness() {{ [ $1 = comment ] && echo \"$@\" || {real} \"$@\"; }}\n");
        let mut bash = Command::new("bash");
        bash.args(["-e", "-o", "pipefail", "-c", &(functions + script)]).current_dir(dir.path()).env_clear();
        bash.env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", dir.path()).env("RUNNER_TEMP", dir.path());
        bash.envs([("GITHUB_REPOSITORY", "o/r"), ("HEAD", "o:b"), ("SHA", "c"), ("CONCLUSION", conclusion)]);
        bash.assert().success().stdout(predicate::str::ends_with(format!("{expected}\n")));
    }
}
