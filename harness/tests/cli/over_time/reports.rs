//! Reports of several runs.

use predicates::prelude::*;

use super::Project;

#[test]
fn an_unreadable_run_does_not_affect_the_others_in_a_report() {
    let project = Project::new();
    project.run(2, None);
    project.run(1, None);
    std::fs::write(project.0.path().join("state/runs/run-1/run.json"), "").unwrap();
    let report =
        |runs: &[&str], format: &str| project.harness(&[&["report", "--format", format][..], runs].concat()).assert();
    let (torn, intact) = ("state/runs/run-1/", "state/runs/run-2/");
    for format in ["junit", "markdown", "html", "json"] {
        let why = "failed to read the run folder";
        let both = predicate::str::contains(why).and(predicate::str::contains("run-2"));
        report(&[torn, intact], format).success().stdout(both);
    }
    report(&[torn, intact], "junit").stdout(predicate::str::contains("errors=\"1\""));
    report(&[torn], "junit").code(2);
    report(&[intact, "state/runs/rnu-3"], "junit").code(2).stderr(predicate::str::contains("rnu-3"));
}
