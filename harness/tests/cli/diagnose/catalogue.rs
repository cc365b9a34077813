//! Tests of the shipped catalogue of failure modes, and of a site's own.

use super::*;

const SITE: &str = "id: SITE-1\nname: the switch's port is down\nsummary: The switch shut the port.\nclass: configuration\nattribution: configuration\nsigns:\n  - name: port-down\n    meaning: fatal\n    says: the switch shut the port\n    anchors: [err-disabled]\n    pattern: 'port \\S+ err-disabled'\nrules:\n  - name: seen\n    all: [[port-down]]\n    confidence: high\n    because: the switch says so\nremedy: [ask the network's people]\n";

#[test]
fn a_site_has_modes_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    put(dir, &[("site/port.yaml", SITE.as_bytes().to_vec()), ("x.log", b"switch: port gi0/7 err-disabled\n".to_vec())]);
    assert_eq!(verdict(harness(dir).args(["diagnose", "x.log"]), 5)["outcome"], "nothing-recognised");
    assert_eq!(verdict(harness(dir).args(["diagnose", "x.log", "--catalogue", "site"]), 0)["id"], "SITE-1");
    harness(dir)
        .args(["catalogue", "show", "site-1", "--catalogue", "site"])
        .assert()
        .code(0)
        .stdout(predicate::str::contains("ask the network's people"));
    fs::write(dir.join("site/port.yaml"), SITE.replace("SITE-1", "FM-3")).unwrap();
    for command in [["diagnose", "x.log"], ["catalogue", "list"]] {
        harness(dir)
            .args(command)
            .args(["--catalogue", "site"])
            .assert()
            .code(2)
            .stderr(predicate::str::contains("site/port.yaml:1:5: FM-3 is a built-in mode"));
    }
    harness(dir)
        .args(["catalogue", "list", "--catalogue", "nowhere"])
        .assert()
        .code(2)
        .stderr(predicate::str::contains("failed to read the catalogue nowhere"));
}

#[test]
fn an_attempt_gets_a_verdict_despite_invalid_site_modes() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (right, wrong) = (SITE.as_bytes().to_vec(), SITE.replace("SITE-1", "FM-3").into_bytes());
    put(dir, &[("harness.yaml", b"catalogue: site\n".to_vec()), ("site/port.yaml", right.clone())]);
    let harness = |args: &[&str], code: i32| {
        let mut command = harness(dir);
        command.env("PATH", std::env::var_os("PATH").unwrap()).args(args).assert().code(code)
    };
    harness(&["shards", "--command", "true", "--runs", "1", "--shards", "1"], 0);
    put(dir, &[("site/port.yaml", wrong)]);
    let part = harness(&["detect", "--campaign", "campaign.json", "--shard", "1/1"], 2);
    part.stderr(predicate::str::contains("site/port.yaml:1:5: FM-3 is a built-in mode"));
    // An attempt in other sources may find a different catalogue from the one that the campaign checked.
    harness(&["attempt", "--name", "t", "--time-limit", "1m", "--", "sh", "-c", "echo no; exit 1"], 1);
    put(dir, &[("site/port.yaml", right)]);
    let shown = harness(&["show", "last"], 0);
    shown.stdout(predicate::str::contains("note: failed to load the project's failure modes: "));
}

#[test]
fn a_new_mode_recognises_the_failure_it_was_created_from() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let job = |seconds: u32, switch: u32| {
        format!(
            "\u{1b}[32;1m$ ./lab.sh up\u{1b}[0;m\nlab: rack b answers late\nlab: error: no answer from switch sw-{switch} in {seconds} s\nERROR: Job failed: exit code 1\n"
        )
    };
    put(dir, &[("job.log", job(30, 7).into_bytes()), ("other.log", job(5, 12).into_bytes())]);
    harness(dir).args(["diagnose", "job.log"]).assert().code(5).stdout(
        predicate::str::contains("no answer from switch sw-7 in 30 s")
            .and(predicate::str::contains("step   ./lab.sh up"))
            .and(predicate::str::contains("harness catalogue new SITE-1 --from LOG")),
    );
    let new = |args: &[&str], code: i32, text: &str| {
        let out = harness(dir).args(["catalogue", "new"]).args(args).assert().code(code);
        let printed = [&out.get_output().stdout[..], &out.get_output().stderr[..]].concat();
        assert!(String::from_utf8_lossy(&printed).contains(text), "{}", String::from_utf8_lossy(&printed));
    };
    new(&["SITE-1", "--from", "job.log"], 0, "wrote failures/site-1.yaml from one line of the log");
    let known = verdict(harness(dir).args(["diagnose", "other.log", "--catalogue", "failures"]), 0);
    assert_eq!(known["id"], "SITE-1");
    assert_eq!(verdict(harness(dir).args(["diagnose", "other.log"]), 5)["id"], Value::Null);
    new(&["SITE-1", "--from", "job.log", "--line", "2"], 3, "site-1.yaml");
    new(&["SITE-2", "--from", "job.log"], 2, "this failure is already known: SITE-1");
    new(&["SITE-2", "--from", "job.log", "--line", "9"], 2, "has no line 9");
    new(&["../x", "--from", "job.log", "--line", "2"], 2, "invalid id");
    new(&["no-kvm", "--from", "job.log", "--line", "2", "--catalogue", "mine"], 2, "is a built-in failure mode");
    assert!(!dir.join("mine").exists());
    new(
        &["SITE-3", "--from", "job.log", "--line", "2", "--line", "3", "--name", "sw", "--catalogue", "two"],
        0,
        "2 lines",
    );
    new(&["SITE-4", "--from", "job.log", "--line", "1"], 2, "only echoes a command");
    let file = dir.join("failures/site-1.yaml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("no answer from switch sw-7", "an answer")).unwrap();
    harness(dir)
        .args(["diagnose", "other.log", "--catalogue", "failures"])
        .assert()
        .code(2)
        .stderr(predicate::str::contains("gives the wrong result for this example"));
}

#[test]
fn no_mode_is_created_from_a_consequence() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let log = "lab: rack b answers late\nerror: timed out waiting for the condition on nodes/agent-2\n";
    put(dir, &[("job.log", log.as_bytes().to_vec())]);
    let why = predicate::str::contains("the log's last error does not state a cause: line 2")
        .and(predicate::str::contains("--line N"))
        .and(predicate::str::contains("1: lab: rack b answers late"));
    harness(dir).args(["catalogue", "new", "SITE-1", "--from", "job.log"]).assert().code(2).stderr(why);
    for end in [
        "error: exit status 1",
        "error: giving up after 600 s",
        "fatal: exited with code 1",
        "FAILED: 1 of 3 tests",
        "lab: waiting for the condition\nerror: timed out waiting for the condition",
    ] {
        put(dir, &[("end.log", format!("lab: rack b answers late\n{end}\n").into_bytes())]);
        let refused = harness(dir).args(["catalogue", "new", "SITE-1", "--from", "end.log"]).assert().code(2);
        refused.stderr(predicate::str::contains("the log's last error does not state a cause"));
    }
    assert!(!dir.join("failures").exists());
    put(dir, &[("quota.log", b"Error: quota of project line4 is used up\n".to_vec())]);
    harness(dir).args(["catalogue", "new", "SITE-2", "--from", "quota.log"]).assert().success();
    let shown = predicate::str::contains("  1: lab: rack b answers late");
    harness(dir)
        .args(["catalogue", "new", "SITE-1", "--from", "job.log", "--line", "1"])
        .assert()
        .success()
        .stdout(shown);
}

#[test]
fn the_catalogue_is_listed_and_shown() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut list = harness(dir).args(["catalogue", "list"]).assert().code(0);
    for n in 1..=7 {
        list = list.stdout(predicate::str::contains(format!("FM-{n} ")));
    }
    harness(dir).args(["catalogue", "show", "fm-2"]).assert().code(0).stdout(
        predicate::str::contains("FM-2 stale bootstrap data")
            .and(predicate::str::contains("\nlook-alikes: "))
            .and(predicate::str::contains("harness run fm-2\n"))
            .and(predicate::str::contains("harness run fm-2-prevented\n"))
            .and(predicate::str::contains("what to do"))
            .and(predicate::str::contains("/")),
    );
    let json = harness(dir).args(["catalogue", "show", "FM-2", "--json"]).assert().code(0);
    let mode: Value = serde_json::from_slice(&json.get_output().stdout).unwrap();
    assert_eq!((&mode["id"], &mode["class"]), (&"FM-2".into(), &"state".into()));
    let json = harness(dir).args(["catalogue", "list", "--json"]).assert().code(0);
    let modes: Value = serde_json::from_slice(&json.get_output().stdout).unwrap();
    assert!(modes.as_array().unwrap().len() > 7);
    harness(dir)
        .args(["catalogue", "show", "FM-22"])
        .assert()
        .code(2)
        .stderr(predicate::str::contains("did you mean `FM-2`?"));
}

/// `grep -E` accepts the printed patterns, and finds what the classifier finds.
#[test]
fn grep_accepts_the_patterns() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let out = harness(dir).args(["catalogue", "patterns"]).assert().code(0);
    fs::write(dir.join("patterns"), &out.get_output().stdout).unwrap();
    let anchors = harness(dir).args(["catalogue", "patterns", "--anchors"]).assert().code(0);
    let anchors = String::from_utf8(anchors.get_output().stdout.clone()).unwrap();
    assert!(anchors.lines().any(|line| line == "##[error]"), "they are changed: {anchors}");
    let list = harness(dir).args(["catalogue", "list", "--json"]).assert().code(0);
    let modes: Value = serde_json::from_slice(&list.get_output().stdout).unwrap();
    let examples: Vec<&str> = modes
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|mode| mode["signs"].as_array().unwrap())
        .flat_map(|sign| sign["examples"].as_array().into_iter().flatten())
        .map(|example| example.as_str().unwrap())
        .filter(|example| !example.contains('\n'))
        .collect();
    assert!(examples.len() > 50);
    fs::write(dir.join("examples"), examples.join("\n") + "\n").unwrap();
    let grep = std::process::Command::new("grep")
        .args(["-cEf", "patterns", "examples"])
        .env("LC_ALL", "C")
        .current_dir(dir)
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&grep.stderr), "", "grep complains of no pattern");
    let found: usize = String::from_utf8(grep.stdout).unwrap().trim().parse().unwrap();
    assert!(found * 100 >= examples.len() * 95, "{found} of {} examples are found", examples.len());
    fs::write(dir.join("ordinary"), "Nov 20 02:40:00 server-1 systemd[1]: Started user manager.\n").unwrap();
    let none = std::process::Command::new("grep").args(["-qEf", "patterns", "ordinary"]).current_dir(dir).status();
    assert_eq!(none.unwrap().code(), Some(1), "a pattern fits any line");
}
