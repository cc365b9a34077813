//! Tests of the commands that analyse many runs, from run folders to exit codes.

mod cleaning;
mod quarantine;
mod reports;

use std::collections::BTreeSet;

use assert_cmd::Command;
use jiff::{SignedDuration, Timestamp};
use predicates::prelude::*;
use serde_json::json;
use test_server::{Reply, Server};

/// A project with runs in its state folder.
struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn harness(&self, args: &[&str]) -> Command {
        let mut command = Command::cargo_bin("harness").unwrap();
        command.current_dir(self.0.path()).env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        command.env("HOME", self.0.path()).env("HARNESS_STATE_DIR", self.0.path().join("state")).args(args);
        command
    }

    fn write(&self, text: &str) {
        std::fs::write(self.0.path().join("harness.yaml"), text).unwrap();
    }

    /// Writes a run of `smoke` that started `hours_ago` hours ago.
    fn run(&self, hours_ago: i64, blame: Option<&str>) {
        let id = format!("run-{hours_ago}");
        let folder = self.0.path().join("state/runs").join(&id);
        let started = Timestamp::now() - SignedDuration::from_hours(hours_ago);
        let header = json!({
            "run": id, "scenario": "smoke", "started": started, "tested": {"digest": "d", "k3s_sha256": "k"},
            "origin": {"sources": {"commit": "c", "branch": "main", "dirty": false}, "runner": {"name": "ci-1"}},
        });
        let verdict = json!({
            "run": id, "passed": blame.is_none(), "blame": blame, "elapsed_ms": 60_000,
            "verdict": {"id": blame.map(|blame| if blame == "product" { "FM-2" } else { "FM-5" }), "name": "a failure"},
        });
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("run.json"), header.to_string()).unwrap();
        std::fs::write(folder.join("verdict.json"), verdict.to_string()).unwrap();
    }
}

#[test]
fn from_run_folders_to_exit_codes() {
    let project = Project::new();
    for nothing in [&["regress"][..], &["check", "--max-failure-rate", "0.3"]] {
        project.harness(nothing).assert().code(5).stdout(predicate::str::contains("inconclusive"));
    }
    project.harness(&["check"]).assert().code(2).stderr(predicate::str::contains("--max-failure-rate"));
    // The test passed for a week, with one environment failure. Since yesterday, every other run fails.
    for hours_ago in 1..200 {
        let blame = match hours_ago {
            100 => Some("environment"),
            ..24 if hours_ago % 2 == 0 => Some("product"),
            _ => None,
        };
        project.run(hours_ago, blame);
    }
    let flakes = project.harness(&["flakes", "--json"]).assert().success();
    let flakes: serde_json::Value = serde_json::from_slice(&flakes.get_output().stdout).unwrap();
    let own = &flakes["tests"][0]["own"];
    assert_eq!((&own["tally"], &own["flaky"]), (&json!({"runs": 198, "failures": 11}), &json!(11)), "{flakes:#}");
    let worse = predicate::str::contains("WORSE  smoke (product: FM-2)");
    project.harness(&["regress", "--sample", "1d", "--baseline", "7d"]).assert().code(1).stdout(worse);
    project.harness(&["regress", "--branch", "other"]).assert().code(5);
    let check = ["check", "--max-failure-rate", "0.3"];
    project.harness(&check).assert().success().stdout(predicate::str::starts_with("last 7 days: 167 runs\nok "));
    project.write("check: {window: 20h}\n");
    project.harness(&check).assert().code(1).stdout(predicate::str::contains("smoke: 9 of 19 runs failed"));

    let suggested = project.harness(&["quarantine", "suggest", "--owner", "anna", "--tracker", "#7"]).output().unwrap();
    project.write(&String::from_utf8(suggested.stdout).unwrap());
    let listed = predicate::str::contains("smoke (FM-2)").and(predicate::str::contains("11 times in 30 days"));
    project.harness(&["quarantine", "list"]).assert().success().stdout(listed);
    let known = predicate::str::contains("not counted as a regression");
    project.harness(&["regress", "--sample", "1d", "--baseline", "7d"]).assert().success().stdout(known);
}

#[test]
fn runs_with_different_k3s_are_counted_separately() {
    let project = Project::new();
    for hours_ago in 1..=40 {
        project.run(hours_ago, (hours_ago % 4 == 0).then_some("product"));
        let change = |name: &str, field: &str, value: serde_json::Value| {
            let path = project.0.path().join(format!("state/runs/run-{hours_ago}")).join(name);
            let mut document: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
            document[field] = value;
            std::fs::write(path, document.to_string()).unwrap();
        };
        // Only runs with real k3s fail.
        let k3s = if hours_ago % 2 == 0 {
            "k3s v1.35.0+k3s1 (release, sha256 0123456789ab)"
        } else {
            "stand-in v1 (NOT real k3s)"
        };
        change("run.json", "k3s", k3s.into());
        let elapsed_ms = if hours_ago == 2 { 40_000 } else { 10_000 };
        change("verdict.json", "phases", json!([{"phase": "primary", "outcome": "ok", "elapsed_ms": elapsed_ms}]));
    }
    let counted = predicate::str::contains("smoke with k3s v1.35.0+k3s1 (release): 10 of 20 runs failed")
        .and(predicate::str::contains("smoke with stand-in v1 (NOT real k3s): no product failures in 20 runs"))
        .and(predicate::str::contains("40 runs of 1 test"));
    project.harness(&["flakes"]).assert().success().stdout(counted);
    let longer = "the first phase that took much longer in one run is primary: 10.0 s in A, 40.0 s in B\n";
    let first = predicate::str::contains(format!("the runs tested different inputs: k3s\n{longer}"));
    project.harness(&["compare", "run-1", "run-2"]).assert().success().stdout(first);
}

#[test]
fn a_run_is_shown_with_the_step_that_failed() {
    let project = Project::new();
    project.run(1, Some("product"));
    let path = project.0.path().join("state/runs/run-1/verdict.json");
    let mut verdict: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    verdict["failure"] = json!({
        "blame": "product", "phase": "steps", "node": "server-1", "step": "3 the app answers", "chain": ["it exited 7"],
    });
    std::fs::write(path, verdict.to_string()).unwrap();
    let failed = predicate::str::contains("\n  failed: step the app answers: it exited 7\n");
    project.harness(&["show", "run-1"]).assert().success().stdout(failed);
}

#[test]
fn a_run_has_the_same_names_everywhere() {
    let project = Project::new();
    project.run(12, None);
    project.run(11, Some("product"));
    let logs = project.0.path().join("state/runs/run-11/nodes/server-1");
    std::fs::create_dir_all(&logs).unwrap();
    std::fs::write(
        logs.join("journal.log"),
        "panic: bootstrap data already found and encrypted with different token\n",
    )
    .unwrap();
    project.harness(&["bundle", "run-11", "--out", "b.zip"]).assert().success();
    for name in ["run-11", "11", "last", "state/runs/run-11", "b.zip"] {
        let assert_prints = |args: &[&str], what: &str| {
            project.harness(args).assert().success().stdout(predicate::str::contains(what.to_owned()));
        };
        assert_prints(&["show", name], "flaky smoke");
        assert_prints(&["compare", "run-12", name], "B: flaky smoke");
        assert_prints(&["annotate", name, "--cause", "the disk"], "root cause: the disk");
        assert_prints(&["diagnose", name], "FM-2");
        assert_prints(&["logs", "server-1", "--run", name], "bootstrap data already found");
        assert_prints(&["report", name, "--format", "markdown"], "run-11");
        assert_prints(&["bundle", name, "--out", "other.zip"], "other.zip: ");
        let _ = std::fs::remove_file(project.0.path().join("mail.eml"));
        project.harness(&["notify", name, "--email-file", "mail.eml", "--strict"]).assert().success();
        assert!(project.0.path().join("mail.eml").exists(), "{name}");
    }
    // The advice, and the location of its evidence.
    let advice = predicate::str::contains("nodes/server-1/journal.log:1").and(predicate::str::contains("what to do"));
    project.harness(&["show", "last"]).assert().success().stdout(advice);
}

#[test]
fn an_unknown_name_is_only_a_warning() {
    let project = Project::new();
    project.run(1, Some("product"));
    // A test, a branch or a campaign may be too new to have runs, so the normal output and exit code follow the
    // warning.
    let warned = |args: &[&str], code: i32, what: &str| {
        let out = project.harness(args).assert().code(code).stderr(predicate::str::contains(what.to_owned()));
        assert!(!out.get_output().stdout.is_empty(), "{args:?}");
    };
    warned(&["history", "--scenario", "smok"], 0, "no recorded run matches test \"smok\"; did you mean `smoke`?");
    warned(&["history", "--verdict", "FM-22"], 0, "did you mean `FM-2`?");
    warned(&["history", "lost", "--verdict", "NOPE", "--json"], 0, "no recorded run matches failure mode \"NOPE\"");
    for json in [&["--json"][..], &[]] {
        let with = |args: &[&'static str]| [args, &["--scenario", "mine"], json].concat();
        warned(&with(&["flakes"]), 0, "no recorded run matches test \"mine\"");
        warned(&with(&["quarantine", "list"]), 0, "no recorded run matches test \"mine\"");
        warned(&with(&["regress"]), 5, "no recorded run matches test \"mine\"");
        warned(&with(&["check", "--max-failure-rate", "0.1"]), 5, "no recorded run matches test \"mine\"");
    }
    warned(&["regress", "--branch", "mian"], 5, "no recorded run matches branch \"mian\"; did you mean `main`?");
    warned(&["history", "--campaign", "c-7"], 0, "no recorded run matches campaign \"c-7\"");
    // A known scenario or failure mode without runs is not a typo.
    project.harness(&["history", "--scenario", "bonding-vlans", "--verdict", "fm-1"]).assert().success().stderr("");
}

#[test]
fn a_projects_own_modes_are_known_to_every_command() {
    let project = Project::new();
    let (root, write) =
        (project.0.path(), |name: &str, text: &str| std::fs::write(project.0.path().join(name), text).unwrap());
    write("job.log", "lab: error: no answer from switch sw-7 in 30 s\n");
    project.harness(&["catalogue", "new", "SITE-1", "--from", "job.log", "--catalogue", "ci"]).assert().success();
    project.write("catalogue: ci\n");
    project.harness(&["diagnose", "job.log"]).assert().success().stdout(predicate::str::contains("SITE-1"));
    // From a folder of the project, too.
    std::fs::create_dir_all(root.join("deep/er")).unwrap();
    std::fs::create_dir(root.join(".git")).unwrap();
    let mut below = project.harness(&["catalogue", "show", "SITE-1"]);
    below.current_dir(root.join("deep/er")).assert().success();
    let script = "echo 'lab: error: no answer from switch sw-12 in 5.5 s'; exit 1";
    let command = format!("sh -c \"{script}\"");
    let attempts = ["detect", "--command", &command, "--name", "lab", "--runs", "1"];
    project.harness(&attempts).assert().code(1).stdout(predicate::str::contains("SITE-1"));
    project.harness(&["flakes"]).assert().success().stdout(predicate::str::contains("product: SITE-1"));
    project.harness(&["show", "last"]).assert().success().stdout(predicate::str::contains("SITE-1"));
    // A known failure does not block a campaign either.
    let entry = "quarantine:\n  - {test: lab, mode: SITE-1, owner: a, reason: b, tracker: c, expires: 2999-01-31}\n";
    project.write(&format!("catalogue: ci\n{entry}"));
    project.harness(&attempts).assert().success().stdout(predicate::str::contains("its failures do not block"));
    project.write(&format!("catalogue: ci\n{}", entry.replace("SITE-1", "FM-1")));
    project.harness(&attempts).assert().code(1);
}

#[test]
fn changes_are_notified_and_delivery_errors_are_not_fatal() {
    let project = Project::new();
    project.run(9, None);
    project.run(8, Some("product"));
    project.run(7, Some("product"));
    project.run(6, None);
    // The disk is full, and then the product breaks.
    project.run(5, Some("environment"));
    project.run(4, Some("environment"));
    project.run(3, Some("product"));
    project.run(2, Some("environment"));
    project.run(1, Some("product"));
    let mail = project.0.path().join("mail.eml");
    for (run, subject) in [
        ("run-9", None),
        ("run-8", Some("smoke failed in 60.0 s, blame: product")),
        ("run-7", None),
        ("run-6", Some("smoke is passing again (60.0 s)")),
        ("run-5", Some("smoke failed in 60.0 s, blame: environment")),
        ("run-4", None),
        ("run-3", Some("smoke failed in 60.0 s, blame: product")),
        ("run-2", None),
        ("run-1", None),
    ] {
        project.harness(&["notify", run, "--email-file", "mail.eml", "--strict"]).assert().success();
        let written = std::fs::read_to_string(&mail).ok();
        let found =
            written.as_ref().map(|mail| mail.lines().next().unwrap().strip_prefix("Subject: [harness] ").unwrap());
        assert_eq!(found, subject, "{run}");
        let _ = std::fs::remove_file(&mail);
    }
    project.write("notify: {when: [always]}\n");
    let unset = "not sent: Slack: HARNESS_SLACK_URL is not set\n";
    project.harness(&["notify", "run-9", "--slack"]).assert().success().stderr(unset);
    project.harness(&["notify", "run-9", "--slack", "--strict"]).assert().code(2).stderr(unset);
    project
        .harness(&["notify", "nothing", "--slack"])
        .assert()
        .success()
        .stderr(predicate::str::contains("no run matches"));
    let mut to_nobody = project.harness(&["notify", "run-9", "--webhook", "--strict"]);
    let secret = to_nobody.env("HARNESS_WEBHOOK_URL", "http://hooks.example/SECRET").assert().code(2);
    secret.stderr(predicate::str::contains("expected https").and(predicate::str::contains("SECRET").not()));
}

#[test]
fn a_failure_to_comment_is_not_fatal() {
    let project = Project::new();
    project.run(1, None);
    let nowhere = "not sent: failed to find the pull or merge request: GITHUB_REPOSITORY is missing or invalid\n";
    project.harness(&["comment", "last"]).assert().success().stderr(nowhere);
    project.harness(&["comment", "last", "--strict"]).assert().code(2).stderr(nowhere);
    let mut no_request = project.harness(&["comment", "last"]);
    let no_request = no_request.env("GITHUB_REPOSITORY", "o/r").env("GITHUB_REF", "refs/heads/main").assert().success();
    no_request.stderr(predicate::str::contains("specify one with --number"));
}

#[test]
fn a_bundle_reproduces_the_run_without_its_secrets() {
    let (here, there) = (Project::new(), Project::new());
    here.run(1, Some("product"));
    let folder = here.0.path().join("state/runs/run-1");
    let fixture = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("verdict/tests/fixtures/fm2-two-nodes");
    for node in ["server-1", "server-2"] {
        let journal = std::fs::read_to_string(fixture.join(node).join("journal.log")).unwrap();
        std::fs::create_dir_all(folder.join("nodes").join(node)).unwrap();
        let with_secret = journal + "Nov 20 02:40:00 x k3s[1]: --token=hunter2hunter2\n";
        std::fs::write(folder.join("nodes").join(node).join("journal.log"), with_secret).unwrap();
    }
    let expected = predicate::str::starts_with("run-1.zip: ")
        .and(predicate::str::contains("4 records and report.html\n"))
        .and(predicate::str::contains("redacted secrets in nodes/server-1/journal.log"));
    here.harness(&["bundle", "last"]).assert().success().stdout(expected);
    let bundle = there.0.path().join("run-1.zip");
    std::fs::rename(here.0.path().join("run-1.zip"), &bundle).unwrap();

    let output = |project: &Project, args: &[&str]| {
        let out = project.harness(args).assert().success();
        String::from_utf8(out.get_output().stdout.clone()).unwrap()
    };
    let verdict = |project: &Project, path: &str| -> serde_json::Value {
        let mut verdict: serde_json::Value =
            serde_json::from_str(&output(project, &["diagnose", path, "--json"])).unwrap();
        verdict["evidence"].as_array_mut().unwrap().iter_mut().for_each(|line| line["origin"] = json!(null));
        verdict
    };
    assert_eq!(verdict(&there, "run-1.zip"), verdict(&here, "state/runs/run-1"));
    let read = output(&there, &["diagnose", "run-1.zip"]);
    assert!(read.contains("read: 2 logs") && !read.contains("report.html"), "{read}");
    for format in ["markdown", "html"] {
        let page = output(&there, &["report", "run-1.zip", "--format", format]);
        assert!(page.contains("run-1") && !page.contains("hunter2"), "{page}");
    }
    let mut archive = zip::ZipArchive::new(std::fs::File::open(&bundle).unwrap()).unwrap();
    for at in 0..archive.len() {
        let text = std::io::read_to_string(archive.by_index(at).unwrap()).unwrap();
        assert!(!text.contains("hunter2"), "{text}");
    }
    output(&there, &["history", "import", "run-1.zip"]);
    assert!(output(&there, &["show", "last"]).starts_with("failed smoke"));
}

/// The names of the metrics and of the labels in an exposition. Asserts that it follows Prometheus' rules.
fn metrics_of(text: &str) -> (BTreeSet<String>, BTreeSet<String>) {
    let (mut names, mut labels, mut seen) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let mut kinds: Vec<(&str, &str)> = Vec::new();
    for line in text.lines() {
        if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (name, kind) = kind.split_once(' ').unwrap();
            assert!(["counter", "gauge", "summary"].contains(&kind) && !kinds.iter().any(|(known, _)| *known == name));
            assert_eq!(kind == "counter", name.ends_with("_total"), "{name}");
            kinds.push((name, kind));
            continue;
        }
        if line.starts_with("# HELP ") {
            continue;
        }
        let (series, value) = line.rsplit_once(' ').unwrap();
        assert!(value.parse::<f64>().unwrap() >= 0.0 && seen.insert(series), "{line}");
        let (name, pairs) = series.strip_suffix('}').unwrap().split_once('{').unwrap();
        let (family, kind) = *kinds.last().unwrap();
        let end = name.strip_prefix(family).unwrap();
        assert!(if kind == "summary" { ["_sum", "_count"].contains(&end) } else { end.is_empty() }, "{line}");
        names.insert(name.to_owned());
        labels.extend(pairs.split("\",").map(|pair| pair.split_once("=\"").unwrap().0.to_owned()));
    }
    (names, labels)
}

#[test]
fn the_dashboard_queries_only_existing_metrics() {
    let project = Project::new();
    for (hours_ago, blame) in [(3, None), (2, Some("product")), (1, Some("environment"))] {
        project.run(hours_ago, blame);
    }
    project.harness(&["metrics", "--out", "harness.prom"]).assert().success().stdout("");
    let file = project.0.path().join("harness.prom");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains("harness_failures_total{scenario=\"smoke\",mode=\"FM-2\"} 1\n"), "{text}");
    assert!(text.contains("harness_lost_seconds_total{scenario=\"smoke\",blame=\"environment\"} 60.000\n"), "{text}");
    let mode = std::os::unix::fs::PermissionsExt::mode(&file.metadata().unwrap().permissions());
    assert_eq!(mode & 0o444, 0o444, "node_exporter is another user");
    project.harness(&["metrics"]).assert().success().stdout(text.clone());

    let (names, labels) = metrics_of(&text);
    let dashboard = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../ci/grafana/harness.json");
    let dashboard: serde_json::Value = serde_json::from_slice(&std::fs::read(dashboard).unwrap()).unwrap();
    let targets = dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let mut asked = BTreeSet::new();
    for query in targets.map(|target| target["expr"].as_str().unwrap()) {
        let words = |text: &str| -> Vec<String> {
            text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').map(str::to_owned).collect()
        };
        asked.extend(words(query).into_iter().filter(|word| word.starts_with("harness_")));
        // Labels appear before a comparison, and in the parentheses of `by`.
        let compared = query.split(['=', '!']).filter_map(|part| words(part).pop().filter(|word| !word.is_empty()));
        let grouped = query.split("by (").skip(1).flat_map(|part| words(part.split(')').next().unwrap()));
        for label in compared.chain(grouped).filter(|label| !label.is_empty()) {
            assert!(labels.contains(&label), "{label} in {query}");
        }
    }
    assert!(asked.len() > 5 && asked.is_subset(&names), "{asked:?} of {names:?}");
}

#[test]
fn flaky_tests_and_expiring_quarantines_are_notified() {
    let project = Project::new();
    for hours_ago in 1..=10 {
        project.run(hours_ago, (hours_ago % 2 == 0).then_some("product"));
    }
    let mail = |run: &str| {
        project.harness(&["notify", run, "--email-file", "mail.eml", "--strict"]).assert().success();
        let path = project.0.path().join("mail.eml");
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let _ = std::fs::remove_file(path);
        text
    };
    project.write("notify: {when: []}\n");
    assert_eq!(mail("run-1"), "");
    project.write("notify: {when: [], max_flaky_rate: 0.3}\n");
    assert!(mail("run-1").contains("\nsmoke: 5 of 10 runs failed on a revision that also passed"), "{}", mail("run-1"));
    let soon = (Timestamp::now() + SignedDuration::from_hours(48)).strftime("%F").to_string();
    let entry = format!("quarantine:\n  - {{scenario: smoke, owner: a, reason: b, tracker: '#7', expires: {soon}}}\n");
    project.write(&format!("notify: {{when: [], quarantine_days: 3}}\n{entry}"));
    assert_eq!(mail("run-1"), "", "the run before was near enough to it, too");
    assert!(mail("run-10").contains(&format!("\nthe quarantine of smoke expires on {soon}: a, #7\n")));
}

/// A server that may leave requests unanswered. The function waits for the first request, and returns its body.
fn collector(answer: Option<&'static str>) -> (String, impl Fn() -> String) {
    let server = Server::start(move |_, _| answer.map_or_else(|| Reply::default().hang(), Reply::raw));
    (server.url.clone(), move || String::from_utf8(server.requests(1).remove(0).body).unwrap())
}

#[test]
fn a_run_exports_a_trace_and_export_errors_are_warnings() {
    let project = Project::new();
    let attempt = ["attempt", "--name", "unit", "--time-limit", "1m", "--", "sh", "-c", "exit 1"];
    let run = |url: &str| {
        let mut command = project.harness(&attempt);
        command.env("OTEL_EXPORTER_OTLP_ENDPOINT", url).env("OTEL_SERVICE_NAME", "tests").assert().code(1)
    };
    let (url, served) = collector(Some("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"));
    run(&url).stderr("");
    let sent = served();
    let trace: serde_json::Value = serde_json::from_str(&sent).unwrap();
    let span = &trace["resourceSpans"][0]["scopeSpans"][0]["spans"][0];
    assert_eq!((&span["name"], &span["status"]["code"]), (&json!("harness run unit"), &json!(2)), "{trace:#}");
    let mut later = project.harness(&["report", "last", "--format", "otlp"]);
    later.env("OTEL_SERVICE_NAME", "tests").assert().success().stdout(sent);

    // An invalid `TRACEPARENT` does not prevent sending the trace.
    let (url, served) = collector(Some("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"));
    let mut command = project.harness(&attempt);
    command.env("OTEL_EXPORTER_OTLP_ENDPOINT", &url).env("TRACEPARENT", "x");
    let ignored = |text: &str| text.lines().count() == 1 && text.contains("TRACEPARENT must be a W3C trace context");
    command.assert().code(1).stderr(predicate::function(ignored));
    assert!(served().contains("harness run unit"));

    let refused = "HTTP/1.1 400 Bad Request\r\nContent-Length: 3\r\n\r\nbad";
    for (answer, why) in [(Some(refused), "returned 400 Bad Request: bad"), (None, "timed out after 3 s")] {
        let (url, served) = collector(answer);
        let warned =
            predicate::str::contains("failed to send the trace of this run").and(predicate::str::contains(why));
        run(&url).stderr(warned.and(predicate::function(|text: &str| text.lines().count() == 1)));
        served();
    }
}

#[test]
fn a_models_guess_follows_the_verdict_and_changes_nothing() {
    let project = Project::new();
    std::fs::write(project.0.path().join("job.log"), "lab: error: no answer from sw-7 --token=hunter2hunter2\n")
        .unwrap();
    let body = r#"{"choices":[{"message":{"content":"healthy: all is well\n\u001b[2Jthe switch is off"}}],"usage":{"prompt_tokens":9,"completion_tokens":2}}"#;
    let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let (url, served) = collector(Some(answer.leak()));
    let without = project.harness(&["diagnose", "job.log"]).assert().code(5);
    let verdict = String::from_utf8(without.get_output().stdout.clone()).unwrap();
    let mut asked = project.harness(&["diagnose", "job.log", "--ask-model"]);
    asked.env("HARNESS_MODEL", "small");
    asked
        .assert()
        .code(5)
        .stdout(verdict.clone())
        .stderr(predicate::str::contains("no suggestion available: invalid model configuration"));
    let guess = "suggestion from small, which may be wrong (9 tokens read, 2 written)\n  ? healthy: all is well\n  ? \\x1b[2Jthe switch is off\n";
    asked.env("HARNESS_MODEL_URL", url).assert().code(5).stdout(verdict + guess);
    let sent = served();
    assert!(sent.contains("no answer from sw-7") && !sent.contains("hunter2"), "{sent}");
}
