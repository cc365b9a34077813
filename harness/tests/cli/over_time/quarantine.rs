//! Tests the effect of quarantine entries that have expired or name an unknown mode.

use predicates::prelude::*;

use super::Project;

#[test]
fn an_expired_quarantine_fails_its_run_before_anything_is_created() {
    let project = Project::new();
    let entry = |scenario| {
        format!("quarantine:\n  - {{scenario: {scenario}, owner: a, reason: b, tracker: c, expires: 2026-01-31}}\n")
    };
    let run = ["run", "smoke", "--k3s", "file:/nonexistent/k3s"];
    project.write(&entry("smoke"));
    project
        .harness(&run)
        .assert()
        .code(2)
        .stderr(predicate::str::contains("harness.yaml:2:65: the quarantine of smoke"));
    assert!(!project.0.path().join("state").exists());
    // An expired quarantine only blocks runs of its own scenario. An error in the file blocks all runs.
    project.write(&entry("simple"));
    project.harness(&run).assert().code(3).stderr(predicate::str::contains("/nonexistent/k3s"));
    project.write("quarantin: []\n");
    project.harness(&run).assert().code(2).stderr(predicate::str::contains("did you mean `quarantine`?"));
    project.harness(&["detect", "--command", "true"]).assert().code(2);
    // Campaigns exist to measure failures, so they only get a warning, and entries that are still valid apply.
    let entry =
        |mode, expires| format!("  - {{test: t, mode: {mode}, owner: a, reason: b, tracker: c, expires: {expires}}}\n");
    project.write(&format!("quarantine:\n{}{}", entry("FM-1", "2026-01-31"), entry("FM-2", "2999-01-31")));
    let warned = || predicate::str::contains("harness.yaml:2:69: the quarantine of t (FM-1) expired after 2026-01-31");
    let detect = ["detect", "--runs", "1", "--name", "t", "--command"];
    project.harness(&[&detect[..], &["true"]].concat()).assert().success().stderr(warned());
    let known = "echo 'panic: bootstrap data already found and encrypted with different token'; exit 1";
    let known = format!("sh -c \"{known}\"");
    project.harness(&[&detect[..], &[&known]].concat()).assert().success().stderr(warned());
    let shards = ["shards", "--runs", "2", "--shards", "2", "--name", "t", "--command", "true"];
    project.harness(&shards).assert().success().stderr(warned());
}

#[test]
fn an_entry_of_the_quarantine_with_an_unknown_mode_stops_nothing() {
    let project = Project::new();
    project.run(1, Some("product"));
    project.write(
        "quarantine:\n  - {scenario: simple, mode: FM-99, owner: a, reason: b, tracker: c, expires: 2999-01-31}\n",
    );
    let warned = |args: &[&str], code: i32| {
        let out = project.harness(args).assert().code(code);
        let stderr = String::from_utf8_lossy(&out.get_output().stderr).into_owned();
        assert_eq!(stderr.matches("harness.yaml:2:30: unknown failure mode `FM-99`").count(), 1, "{stderr}");
        out
    };
    warned(&["check", "--max-failure-rate", "0.1", "--min-runs", "1"], 1);
    warned(&["quarantine", "list"], 0);
    warned(&["notify", "last", "--email-file", "mail.eml", "--strict"], 0);
    assert!(project.0.path().join("mail.eml").exists());
    warned(&["run", "smoke", "--k3s", "file:/nonexistent/k3s"], 3);
    warned(&["plan", "smoke", "--no-measure"], 0).stdout(predicate::str::contains("would fail to start").not());
}
