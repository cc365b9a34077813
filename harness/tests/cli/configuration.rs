//! Where options get their values from: the command line, variables, `harness.yaml` and defaults.

use assert_cmd::Command;
use predicates::prelude::*;

use super::{dir, harness};

#[test]
fn precedence_is_option_then_variable_then_file_then_default() {
    let dir = dir();
    let file = "run:\n  accel: kvm\n  lean: true\n  timing: scaled\n  wait_for_host: 1h\n";
    std::fs::write(dir.path().join("harness.yaml"), file).unwrap();
    let shown = |command: &mut Command| {
        let out = command.assert().success().get_output().stdout.clone();
        let report: serde_json::Value = serde_json::from_slice(&out).unwrap();
        let values = report["values"].as_array().unwrap().clone();
        move |name: &str| {
            let setting = values.iter().find(|setting| setting["name"] == name).unwrap();
            ["value", "from", "place"].map(|field| setting[field].as_str().unwrap_or("-").to_owned())
        }
    };
    let show = |dir| {
        let mut command = harness(dir);
        // An empty variable sets nothing.
        command.env("HARNESS_ACCEL", "tcg").env("HARNESS_TIMING", "off").env("HARNESS_LEAN", "");
        command.args(["config", "show", "--json", "--timing", "auto"]);
        command
    };
    let setting = shown(&mut show(&dir));
    assert_eq!(setting("run.timing"), ["auto", "option", "--timing"]);
    assert_eq!(setting("run.accel"), ["tcg", "variable", "HARNESS_ACCEL"]);
    assert_eq!(setting("run.lean"), ["true", "file", "harness.yaml:3"]);
    assert_eq!(setting("run.k3s"), ["-", "default", "-"]);
    harness(&dir)
        .args(["run", "smoke", "--k3s", "standin", "--image", "debian-k4s"])
        .assert()
        .code(2)
        .stderr(predicate::str::contains("debian-k4s"));
    // Runs use the values that `config show` shows: with `lean`, more of k3s is disabled.
    let plan = || {
        let mut command = harness(&dir);
        command.args(["plan", "smoke", "--no-measure"]);
        command
    };
    let lean = predicate::str::contains("disable-network-policy");
    plan().assert().success().stdout(lean.clone());
    plan().env("HARNESS_LEAN", "false").assert().success().stdout(lean.clone().not());
    plan().env("HARNESS_LEAN", "false").arg("--lean").assert().success().stdout(lean);
}

#[test]
fn secrets_are_named_and_not_shown() {
    let dir = dir();
    let out = harness(&dir)
        .env("HARNESS_K3S_BASE_URL", "https://me:hunter2pw@mirror/k3s")
        .env("HARNESS_SLACK_URL", "https://hooks.slack.com/services/T0/B0/hunter2pw")
        .args(["config", "show"])
        .assert()
        .success();
    let text = String::from_utf8(out.get_output().stdout.clone()).unwrap();
    assert!(!text.contains("hunter2pw") && !text.contains("mirror/"), "{text}");
    let url_lines: Vec<&str> = text.lines().filter(|line| line.ends_with("_URL")).collect();
    assert!(url_lines.len() == 2 && url_lines.iter().all(|line| line.contains(" set ")), "{text}");
}

#[test]
fn an_invalid_value_is_reported_with_its_location() {
    let dir = dir();
    let assert_rejected = |command: &mut Command, what: &str| {
        command.assert().code(2).stderr(predicate::str::contains(what.to_owned()));
    };
    assert_rejected(
        harness(&dir).env("HARNESS_ACCEL", "hvf").args(["plan", "smoke"]),
        "the value comes from the environment variable HARNESS_ACCEL",
    );
    std::fs::write(dir.path().join("harness.yaml"), "run:\n  acel: kvm\n").unwrap();
    assert_rejected(harness(&dir).args(["plan", "smoke"]), "harness.yaml:2:3: unknown field `acel`");
    // Commands that have nothing to do with runs still work.
    harness(&dir).args(["schema", "config"]).assert().success();
}

#[test]
fn an_ignored_project_file_is_reported() {
    let dir = dir();
    let write = |name: &str, text: &[u8]| std::fs::write(dir.path().join(name), text).unwrap();
    let plan = || harness(&dir).args(["plan", "smoke", "--no-measure"]).assert();
    write("harness.yml", b"run: {lean: true} # f\xfcr uns\n");
    plan().code(2).stderr(predicate::str::contains("harness.yml: line 1, column 22 is not UTF-8"));
    // The file may belong to another program.
    write("harness.yml", b"checks: [links]\n");
    let slip = "harness.yml: unknown first key `checks`, did you mean `check`?";
    plan().success().stderr(predicate::str::contains(slip).count(1));
    write("harness.yml", b"run: {lean: true}\n");
    write("harness.yaml", b"run: {lean: false}\n");
    std::fs::create_dir(dir.path().join("scenarios")).unwrap();
    for name in ["scenarios/smoke.yaml", "scenarios/smoke.yml"] {
        write(name, include_bytes!("../../../scenarios/smoke.yaml"));
    }
    let scenario = predicate::str::contains("smoke.yml because smoke.yaml also exists").count(1);
    let project = predicate::str::contains("harness.yml because harness.yaml also exists").count(1);
    plan().success().stderr(scenario.and(project));
}

#[test]
fn usage_omits_options_set_by_variables() {
    let dir = dir();
    for args in [&["run"][..], &["exec"], &["run", "smoke", "--keep", "--keep-on-failure"], &["detect", "--name", "a"]]
    {
        let stderr_of = |command: &mut Command| command.args(args).assert().code(2).get_output().stderr.clone();
        let mut with_variables = harness(&dir);
        with_variables.env("HARNESS_STATE_DIR", "state").env("HARNESS_K3S", "standin");
        let [with, without] =
            [&mut with_variables, &mut harness(&dir)].map(|command| String::from_utf8(stderr_of(command)).unwrap());
        assert!(without.contains("Usage: harness "), "{without}");
        assert_eq!(with, without);
    }
}
