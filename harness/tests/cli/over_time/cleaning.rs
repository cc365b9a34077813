//! Tests what `harness history gc` removes, and what the other commands report afterwards.

use predicates::prelude::*;

use super::Project;

#[test]
fn cleaning_up_changes_no_answer() {
    let project = Project::new();
    for hours_ago in 1..=200 {
        project.run(hours_ago, (hours_ago % 20 == 0).then_some("product"));
        let logs = project.0.path().join(format!("state/runs/run-{hours_ago}/nodes/server-1"));
        std::fs::create_dir_all(&logs).unwrap();
        std::fs::write(logs.join("journal.log"), "k3s is up\n").unwrap();
    }
    let answers = || {
        let stdout_of = |args: &[&str]| String::from_utf8(project.harness(args).output().unwrap().stdout).unwrap();
        let check = ["check", "--max-failure-rate", "0.06", "--since", "9d"];
        let regress = ["regress", "--sample", "2d", "--baseline", "6d"];
        let mut answers =
            [&["flakes"][..], &check, &regress, &["metrics"], &["history", "--result", "flaky"], &["history", "lost"]]
                .map(stdout_of);
        // `flakes` first prints when its period starts, which moves with the clock.
        answers[0] = answers[0].split_once(" UTC: ").unwrap().1.to_owned();
        answers
    };
    let before = answers();
    assert!(before[0].contains("10 of 200 runs failed, 5 %"), "{}", before[0]);
    let cleaned = predicate::str::contains("removed the logs of 196 runs (1 MiB), leaving the logs of 4 runs");
    project.harness(&["history", "gc", "--max-age", "1d", "--max-runs", "5"]).assert().success().stdout(cleaned);
    assert_eq!(answers(), before);
    project.harness(&["history", "rebuild"]).assert().success();
    assert_eq!(answers(), before);
    // Commands that need the logs report that they were removed.
    let removed = || predicate::str::contains("were removed");
    project.harness(&["show", "run-199"]).assert().success().stdout(removed());
    project.harness(&["logs", "server-1", "--run", "run-199"]).assert().code(2).stderr(removed());
    project.harness(&["report", "run-199", "--format", "html"]).assert().success().stdout(removed());
    for run in ["run-180", "state/runs/run-180"] {
        project.harness(&["diagnose", run]).assert().code(2).stderr(removed());
    }
    project.harness(&["bundle", "run-180", "--out", "b.zip"]).assert().success();
}

#[test]
fn unremovable_leftovers_are_reported_every_time() {
    let project = Project::new();
    // The harness does not remove folders nested this deeply, even as root.
    let deep = project.0.path().join("state/moving/.gone0").join("x/".repeat(250));
    std::fs::create_dir_all(deep).unwrap();
    for _ in 0..2 {
        let named = predicate::str::contains("/state/moving; delete them as root");
        project.harness(&["history", "gc", "--max-age", "1d"]).assert().success().stderr(named);
    }
}
