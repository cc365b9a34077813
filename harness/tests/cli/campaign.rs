//! Tests of campaigns: many attempts of a command, on one machine and on several.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

/// A script that fails with a message for every third seed.
const FLAKY: &str =
    "#!/bin/sh\n[ $((HARNESS_SEED % 3)) = 0 ] || exit 0\necho \"lease expired after $HARNESS_ATTEMPT s\"\nexit 1\n";

struct Worker(tempfile::TempDir);

impl Worker {
    fn new() -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        this.script("flaky", FLAKY);
        fs::create_dir(this.path().join("packs")).unwrap();
        this
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn script(&self, name: &str, text: &str) {
        let path = self.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn harness(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
        command
            .args(args)
            .current_dir(self.path())
            .env("HARNESS_STATE_DIR", self.path().join("state"))
            .env("HARNESS_CACHE_DIR", self.path().join("cache"))
            .stdin(Stdio::null());
        command
    }

    fn run(&self, args: &[&str]) -> (Option<i32>, String, String) {
        let Output { status, stdout, stderr } = self.harness(args).output().unwrap();
        (status.code(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
    }
}

fn conclusion(text: &str) -> Value {
    let mut document: Value = serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"));
    let mut document = match document.get_mut("conclusion") {
        Some(one) => one.take(),
        None => document["conclusions"][0].take(),
    };
    // The names of runs differ between machines.
    for kind in document["failures"].as_array_mut().unwrap() {
        kind["runs"] = Value::Null;
    }
    document
}

/// The arguments of a manifest's container, with its volume paths mapped to this machine.
fn container_args(manifest: &str, machine: &Worker) -> Vec<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ci/kubernetes").join(manifest);
    let text = fs::read_to_string(path).unwrap();
    let job: Value = support::text::yaml::parse(text.split("\n---\n").next().unwrap(), manifest).unwrap();
    let args = job["spec"]["template"]["spec"]["containers"][0]["args"].as_array().unwrap().clone();
    let root = machine.path().to_str().unwrap();
    let here = |arg: &str| arg.replace("/campaign/", &format!("{root}/")).replace("/packs", &format!("{root}/packs"));
    args.iter().map(|arg| here(arg.as_str().unwrap())).collect()
}

#[test]
fn merged_shards_match_one_machine_and_a_lost_shard_is_reported() {
    let machine = Worker::new();
    let flaky = machine.path().join("flaky");
    let flaky = flaky.to_str().unwrap();
    let (_, alone, _) = machine.run(&["detect", "--command", flaky, "--runs", "6", "--seed", "5", "--json"]);
    let (code, _, stderr) =
        machine.run(&["shards", "--command", flaky, "--attempts", "6", "--shards", "3", "--seed", "5"]);
    assert_eq!(code, Some(0), "{stderr}");

    // Run the container of ci/kubernetes as a process, once per index. The second one hangs and is killed.
    let args = container_args("campaign.yaml", &machine);
    let shard = |index: &str| {
        let mut command = machine.harness(&args.iter().map(String::as_str).collect::<Vec<_>>());
        command.env("JOB_COMPLETION_INDEX", index).stdout(Stdio::null());
        command
    };
    let script = fs::read_to_string(machine.path().join("flaky")).unwrap();
    for index in ["0", "2"] {
        assert!(shard(index).status().unwrap().success());
    }
    machine.script("flaky", "#!/bin/sh\necho > begun\nexec sleep 600\n");
    let mut lost = shard("1").spawn().unwrap();
    while !machine.path().join("begun").exists() {
        assert!(lost.try_wait().unwrap().is_none(), "it ended by itself");
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    lost.kill().unwrap();
    lost.wait().unwrap();
    machine.script("flaky", &script);

    let merge = container_args("merge.yaml", &machine);
    let merge: Vec<&str> = merge.iter().map(String::as_str).collect();
    let (code, stdout, _) = machine.run(&merge);
    assert_eq!(code, Some(6), "{stdout}");
    assert!(stdout.starts_with("INCOMPLETE: no results for 2 of 6 attempts\n"), "{stdout}");

    assert!(shard("1").status().unwrap().success());
    let (code, stdout, stderr) = machine.run(&[&merge[..], &["--json"]].concat());
    assert_eq!(code, Some(1), "{stdout}{stderr}");
    assert_eq!(conclusion(&stdout), conclusion(&alone));
}

/// GitLab expands a job into at most 200 (`PARALLEL_LIMIT`), and rejects a job that needs more than 50 others
/// (`ci_needs_size_limit`), counting each job of a matrix.
#[test]
fn shard_counts_stay_within_gitlab_limits() {
    let machine = Worker::new();
    let shards = |count: &str| {
        let args = ["shards", "--command", "./flaky", "--attempts", "300", "--engine", "gitlab", "--shards", count];
        machine.run(&args)
    };
    let (code, _, stderr) = shards("201");
    assert_eq!(code, Some(2), "{stderr}");
    assert!(stderr.contains("GitLab allows at most 200 parallel jobs"), "{stderr}");

    let (_, section, _) = shards("200");
    let section: Value = support::text::yaml::parse(&section, "what is printed").unwrap();
    let matrix = section["parallel"]["matrix"][0]["SHARD"].as_array().unwrap().len();
    let template = include_str!("../../../ci/gitlab/harness.yml");
    let jobs: Value = support::text::yaml::parse(template, "harness.yml").unwrap();
    for (name, job) in jobs.as_object().unwrap() {
        let needed = job["needs"].as_array().into_iter().flatten().map(|need| &jobs[need.as_str().unwrap()]);
        let count: usize = needed.map(|job| if job["parallel"].is_null() { 1 } else { matrix }).sum();
        assert!(count <= 50, "{name} needs {count} jobs");
    }
}

#[test]
fn foreign_and_truncated_packs_are_rejected_by_name() {
    let machine = Worker::new();
    for out in ["a.json", "b.json"] {
        machine.run(&[
            "shards",
            "--command",
            "./flaky",
            "--attempts",
            "1",
            "--shards",
            "1",
            "--seed",
            "1",
            "--out",
            out,
        ]);
        let (pack, shard) = (format!("{out}.zip"), ["detect", "--shard", "1/1", "--campaign"]);
        let (code, _, stderr) = machine.run(&[&shard[..], &[out, "--pack", &pack]].concat());
        assert_eq!(code, Some(0), "{stderr}");
    }
    let (code, _, stderr) = machine.run(&["merge", "--campaign", "a.json", "a.json.zip", "b.json.zip"]);
    assert_eq!(code, Some(2));
    assert!(stderr.contains("found campaign"), "{stderr}");

    let intact = fs::read(machine.path().join("a.json.zip")).unwrap();
    fs::write(machine.path().join("cut.zip"), &intact[..intact.len() - 100]).unwrap();
    let (code, _, stderr) = machine.run(&["merge", "--campaign", "a.json", "cut.zip"]);
    assert_eq!(code, Some(2));
    assert!(stderr.contains("cut.zip"), "{stderr}");
}

#[test]
fn a_report_names_the_tests_that_failed() {
    let machine = Worker::new();
    let report = r#"<testsuites><testsuite name="s" tests="1" failures="1" errors="0"><testcase name="TestLease" classname="store"><failure message="no"/></testcase></testsuite></testsuites>"#;
    machine.script("suite", &format!("#!/bin/sh\necho '{report}' > report.xml\nexit 1\n"));
    let args = ["detect", "--command", "./suite", "--junit", "report.xml", "--runs", "2"];
    let (code, stdout, stderr) = machine.run(&args);
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stdout.contains("failed 2 times: suite exited with status 1: failed: store TestLease"), "{stdout}");

    let (code, _, stderr) = machine.run(&[&args[..], &["--parallel", "2"]].concat());
    assert_eq!(code, Some(2));
    assert!(stderr.contains("overwrite each other"), "{stderr}");
}

#[test]
fn an_attempt_stopped_after_enough_results_is_dropped() {
    let machine = Worker::new();
    machine.script("hangs-last", "#!/bin/sh\n[ $HARNESS_ATTEMPT -lt 9 ] || exec sleep 600\nsleep 0.5\nexit 1\n");
    let args =
        ["detect", "--command", "./hangs-last", "--parallel", "9", "--sound-rate", "0.01", "--flaky-rate", "0.9"];
    let (code, stdout, stderr) = machine.run(&args);
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stdout.contains("failed") && !stdout.contains("produced no test result"), "{stdout}");
}

#[test]
fn a_quarantine_excuses_no_other_failure_that_came_after_the_rate_was_settled() {
    let machine = Worker::new();
    let known = "lab: error: no answer from switch sw-7 in 30 s";
    fs::write(machine.path().join("job.log"), known).unwrap();
    machine.run(&["catalogue", "new", "SITE-1", "--from", "job.log", "--catalogue", "ci"]);
    let entry = "{test: lab, mode: SITE-1, owner: a, reason: b, tracker: c, expires: 2999-01-31}";
    fs::write(machine.path().join("harness.yaml"), format!("catalogue: ci\nquarantine:\n  - {entry}\n")).unwrap();
    // The third attempt finishes first. The two before it settle the rate, so it does not count towards it.
    let waits = "until ls state/runs/*/verdict.json > list 2>&1; do sleep 0.02; done";
    let third = "[ $HARNESS_ATTEMPT != 3 ] || { echo 'error: a new bug'; exit 1; }";
    machine.script("lab", &format!("#!/bin/sh\n{third}\n{waits}\necho '{known}'\nexit 1\n"));
    let args = ["detect", "--command", "./lab", "--parallel", "3", "--time-limit", "1m"];
    let (code, stdout, stderr) = machine.run(&args);
    assert_eq!(code, Some(1), "{stdout}{stderr}");
    assert!(stdout.contains("the quarantine does not cover the failure of attempt 3: "), "{stdout}");
    assert!(!stdout.contains("do not block"), "{stdout}");
}

#[test]
fn a_sharded_campaign_carries_its_quarantine() {
    let machine = Worker::new();
    machine.script("fails", "#!/bin/sh\nexit 1\n");
    let entry = |mode: &str| {
        format!("quarantine:\n  - {{test: fails, {mode}owner: a, reason: b, tracker: c, expires: 2999-01-31}}\n")
    };
    for (mode, code, expected) in
        [("", 0, "its failures do not block"), ("mode: FM-1, ", 1, "does not cover the failure of attempt 1")]
    {
        let project = machine.path().join("harness.yaml");
        fs::write(&project, entry(mode)).unwrap();
        let (alone, stdout, stderr) = machine.run(&["detect", "--command", "./fails", "--runs", "2"]);
        assert!(alone == Some(code) && stdout.contains(expected), "{stdout}{stderr}");
        machine.run(&["shards", "--command", "./fails", "--runs", "2", "--shards", "2"]);
        // The machines that run and merge the attempts may not have the project.
        fs::remove_file(project).unwrap();
        for shard in ["1/2", "2/2"] {
            let part = ["detect", "--campaign", "campaign.json", "--shard", shard, "--pack", "packs"];
            assert_eq!(machine.run(&part).0, Some(0));
        }
        let merge = ["merge", "--campaign", "campaign.json", "packs"];
        let (merged, stdout, stderr) = machine.run(&merge);
        assert!(merged == Some(code) && stdout.contains(expected), "{stdout}{stderr}");
        let (_, stdout, _) = machine.run(&[&merge[..], &["--json"]].concat());
        let document: Value = serde_json::from_str(&stdout).unwrap();
        assert_eq!(document["quarantined"]["fails"]["owner"].as_str(), (code == 0).then_some("a"), "{document:#}");

        // Files from an earlier version have no quarantine, and an earlier version reads the rules without it.
        let path = machine.path().join("campaign.json");
        let mut file: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        serde_json::from_value::<history::campaign::Rules>(file["rules"].clone()).unwrap();
        assert!(file["rules"].as_object_mut().unwrap().remove("quarantine").is_some());
        fs::write(path, file.to_string()).unwrap();
        assert_eq!(machine.run(&merge).0, Some(1));
    }
}

#[test]
fn a_hanging_command_is_killed_with_its_children() {
    let machine = Worker::new();
    machine.script("hangs", "#!/bin/sh\nsleep 601 &\necho $! > pid\nwait\n");
    let (code, stdout, _) = machine.run(&["detect", "--command", "./hangs", "--time-limit", "5s", "--runs", "1"]);
    assert_eq!(code, Some(1), "{stdout}");
    assert!(stdout.contains("timed out after"), "{stdout}");
    let pid = fs::read_to_string(machine.path().join("pid")).unwrap();
    let state = fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap_or_default();
    assert!(state.is_empty() || state.contains(" Z "), "it still runs: {state}");
}

#[test]
fn a_command_that_cannot_be_started_is_no_failure_of_the_product() {
    let machine = Worker::new();
    machine.script("windows", "#!/bin/sh\r\nexit 0\r\n");
    let (code, stdout, stderr) = machine.run(&["detect", "--command", "./windows", "--runs", "2"]);
    assert_eq!(code, Some(2), "{stdout}{stderr}");
    assert!(stderr.contains("could not be started") && stderr.contains("Windows line endings"), "{stdout}{stderr}");

    // With `--repo`, the program cannot be checked in advance.
    let attempt = ["attempt", "--name=gone", "--time-limit=1m", "--", "./gone"];
    let (code, stdout, stderr) = machine.run(&attempt);
    assert_eq!(code, Some(2), "{stdout}{stderr}");

    // A program cannot be executed while it is open for writing.
    fs::copy("/bin/true", machine.path().join("written")).unwrap();
    let _being_written = fs::OpenOptions::new().append(true).open(machine.path().join("written")).unwrap();
    let (code, stdout, stderr) = machine.run(&["detect", "--command", "./written", "--runs", "1", "--reruns", "1"]);
    assert_eq!(code, Some(3), "{stdout}{stderr}");
    assert!(stdout.contains("set aside 2 times: written could not be started"), "{stdout}{stderr}");
}

#[test]
fn command_output_does_not_shift_the_blame() {
    let machine = Worker::new();
    machine.script("full", "#!/bin/sh\necho 'write /data/x: no space left on device'\nexit 1\n");
    let (code, stdout, _) = machine.run(&["detect", "--command", "./full", "--runs", "2"]);
    assert_eq!(code, Some(1), "{stdout}");
    assert!(stdout.contains("2 of 2 runs failed"), "{stdout}");
}

fn git(machine: &Worker, args: &[&str]) {
    let named = [&["-c", "user.name=a", "-c", "user.email=a@b", "-c", "init.defaultBranch=trunk"], args].concat();
    assert!(Command::new("git").args(named).current_dir(machine.path()).status().unwrap().success());
}

#[test]
fn files_written_by_a_test_do_not_change_its_sources() {
    let machine = Worker::new();
    machine.script("logs", &FLAKY.replace("[ $((", "echo $HARNESS_ATTEMPT > log\n[ $(("));
    git(&machine, &["init", "--quiet"]);
    fs::write(machine.path().join(".gitignore"), "state\ncache\n").unwrap();
    git(&machine, &["add", "."]);
    git(&machine, &["commit", "--quiet", "-m", "first"]);
    let (code, stdout, stderr) = machine.run(&["detect", "--command", "./logs", "--runs", "6", "--seed", "5"]);
    assert_eq!(code, Some(1), "{stdout}{stderr}");
    let flakes: Value = serde_json::from_str(&machine.run(&["flakes", "--json"]).1).unwrap();
    let own = &flakes["tests"][0]["own"];
    assert!(own["tally"]["failures"].as_u64().unwrap() > 0, "{flakes:#}");
    assert_eq!(own["flaky"], own["tally"]["failures"], "{flakes:#}");
}

#[test]
fn an_attempt_without_records_says_why() {
    let machine = Worker::new();
    // A file in place of the folder acts like an unwritable disk, even for root.
    fs::create_dir(machine.path().join("state")).unwrap();
    fs::write(machine.path().join("state/runs"), "").unwrap();
    let (code, stdout, stderr) = machine.run(&["detect", "--command", "true", "--runs", "1", "--reruns", "0"]);
    assert_eq!(code, Some(3), "{stdout}{stderr}");
    assert!(
        stdout.contains("set aside: failed to create the run folder: ") && stdout.contains("(os error "),
        "{stdout}"
    );
}

#[test]
fn commands_of_one_program_are_several_tests() {
    let machine = Worker::new();
    for test in ["a", "b"] {
        machine.run(&["detect", "--command", &format!("./flaky {test}"), "--runs", "6", "--seed", "5"]);
    }
    let flakes: Value = serde_json::from_str(&machine.run(&["flakes", "--json"]).1).unwrap();
    let mut names: Vec<&str> =
        flakes["tests"].as_array().unwrap().iter().map(|test| test["test"].as_str().unwrap()).collect();
    names.sort_unstable();
    assert_eq!(names, ["flaky-a", "flaky-b"]);
    for line in ["true && false", "./flaky | tee log"] {
        let (code, _, stderr) = machine.run(&["detect", "--command", line]);
        assert!(code == Some(2) && stderr.contains("to use a shell, try --command"), "{stderr}");
    }
    let (code, _, stderr) = machine.run(&["detect", "--command", "true fla*", "--runs", "1"]);
    assert!(code == Some(0) && stderr.contains("\"fla*\" is passed literally"), "{stderr}");
}

#[test]
fn setup_errors_are_found_before_the_first_attempt() {
    let machine = Worker::new();
    machine.run(&["shards", "--command", "./flaky", "--attempts", "2", "--shards", "1"]);
    let shard = |pack| machine.run(&["detect", "--campaign", "campaign.json", "--shard", "1/1", "--pack", pack]);
    let (code, _, stderr) = shard("flaky/1.zip");
    assert!(code == Some(3) && stderr.contains("cannot write the pack to flaky/1.zip"), "{stderr}");
    assert!(!machine.path().join("state/runs").exists());
    assert_eq!(shard("new/folder/").0, Some(0));
    assert_eq!(fs::read_dir(machine.path().join("new/folder")).unwrap().count(), 1);
    fs::write(machine.path().join("script"), FLAKY).unwrap();
    let (code, _, stderr) = machine.run(&["detect", "--command", "./script"]);
    assert!(code == Some(2) && stderr.contains("chmod +x ./script"), "{stderr}");
}

#[test]
fn a_run_that_failed_is_compared_with_its_reason() {
    let machine = Worker::new();
    machine.run(&["detect", "--command", "./flaky", "--runs", "9", "--seed", "5"]);
    let runs: Value = serde_json::from_str(&machine.run(&["history", "--json"]).1).unwrap();
    let [passed, failed] = ["passed", "failed"].map(|outcome| {
        let runs = runs["runs"].as_array().unwrap();
        runs.iter().find(|run| run["outcome"] == outcome).unwrap()["id"].as_str().unwrap().to_owned()
    });
    let (_, stdout, _) = machine.run(&["compare", &passed, &failed]);
    assert!(stdout.contains("lease expired after") && !stdout.contains("every phase"), "{stdout}");
}

#[test]
fn parts_that_tested_different_things_are_not_merged() {
    let machine = Worker::new();
    let git = |args: &[&str]| git(&machine, args);
    git(&["init", "--quiet"]);
    fs::write(machine.path().join(".gitignore"), "state\ncache\n*.zip\ncampaign.json\n").unwrap();
    machine.run(&["shards", "--command", "./flaky", "--attempts", "2", "--shards", "2", "--seed", "5"]);
    for (shard, pack) in [("1/2", "1.zip"), ("2/2", "2.zip")] {
        fs::write(machine.path().join("source"), shard).unwrap();
        git(&["add", "."]);
        git(&["commit", "--quiet", "-m", shard]);
        let (code, _, stderr) =
            machine.run(&["detect", "--campaign", "campaign.json", "--shard", shard, "--pack", pack]);
        assert_eq!(code, Some(0), "{stderr}");
    }
    let (code, _, stderr) = machine.run(&["merge", "--campaign", "campaign.json", "1.zip", "2.zip"]);
    assert_eq!(code, Some(2));
    assert!(stderr.contains("are not comparable"), "{stderr}");
}

#[test]
fn shards_run_in_turn_in_one_checkout_are_merged() {
    let machine = Worker::new();
    git(&machine, &["init", "--quiet"]);
    fs::write(machine.path().join(".gitignore"), "state\ncache\n").unwrap();
    git(&machine, &["add", "."]);
    git(&machine, &["commit", "--quiet", "-m", "first"]);
    machine.run(&["shards", "--command", "true", "--attempts", "2", "--shards", "2"]);
    let part = |shard: &str, pack: &str| {
        let args = ["detect", "--campaign", "campaign.json", "--shard", shard, "--pack", pack];
        let (code, _, stderr) = machine.run(&args);
        assert_eq!(code, Some(0), "{stderr}");
    };
    let merge = || machine.run(&["merge", "--campaign", "campaign.json", "part-1.zip", "packs/part 2"]);
    part("1/2", "part-1.zip");
    part("2/2", "packs/part 2");
    let (code, stdout, stderr) = merge();
    assert_eq!(code, Some(0), "{stdout}{stderr}");

    fs::write(machine.path().join("source"), "").unwrap();
    part("2/2", "packs/part 2");
    let (code, _, stderr) = merge();
    assert!(code == Some(2) && stderr.contains("commit or uncommitted changes"), "{stderr}");
}

#[test]
fn a_shard_without_attempts_still_writes_a_pack() {
    let machine = Worker::new();
    machine.run(&["shards", "--command", "true", "--attempts", "1", "--shards", "2"]);
    for shard in ["1/2", "2/2"] {
        let part = ["detect", "--campaign", "campaign.json", "--shard", shard, "--pack", "packs"];
        let (code, _, stderr) = machine.run(&part);
        assert_eq!(code, Some(0), "{stderr}");
    }
    let (code, stdout, stderr) = machine.run(&["merge", "--campaign", "campaign.json", "packs"]);
    assert!(code == Some(0) && stderr.is_empty(), "{stdout}{stderr}");
}

#[test]
fn a_campaign_keeps_its_results_after_a_second_signal() {
    let machine = Worker::new();
    // The second attempt is slow to exit.
    let waits = "trap 'echo > told' INT TERM\necho > begun\nwhile :; do sleep 0.1; done";
    machine.script("slow", &format!("#!/bin/sh\n[ $HARNESS_ATTEMPT = 1 ] && exit 1\n{waits}\n"));
    machine.run(&["shards", "--command", "./slow", "--attempts", "2", "--shards", "1"]);
    let (alone, shard) = (["--command", "./slow", "--runs", "2"], ["--campaign", "campaign.json", "--shard", "1/1"]);
    for (args, expected) in [(alone, "1 of 1 run failed"), (shard, "shard records: ")] {
        let mut campaign = machine.harness(&[&["detect"][..], &args].concat()).stdout(Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_raw(campaign.id().cast_signed());
        let mut wait_for = |file: &str| {
            while !machine.path().join(file).exists() {
                assert!(campaign.try_wait().unwrap().is_none(), "it ended by itself");
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
            fs::remove_file(machine.path().join(file)).unwrap();
        };
        wait_for("begun");
        // Signal the campaign the way GitHub cancels a job. It has handled the first signal once its attempt is
        // signalled. Signals less than a second apart would count as one.
        kill(pid, Signal::SIGINT).unwrap();
        wait_for("told");
        std::thread::sleep(std::time::Duration::from_millis(1100));
        assert!(campaign.try_wait().unwrap().is_none(), "it did not wait for its attempt");
        kill(pid, Signal::SIGTERM).unwrap();
        let output = campaign.wait_with_output().unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(130), "{stdout}");
        assert!(stdout.contains(expected), "{stdout}");
    }
}

#[test]
fn nothing_of_a_command_outlives_a_campaign_that_is_killed() {
    let machine = Worker::new();
    machine.script("forks", "#!/bin/sh\nsh -c 'echo $$ > pid; exec sleep 602'\ntrue\n");
    let mut campaign = machine.harness(&["detect", "--command", "./forks", "--runs", "1"]).spawn().unwrap();
    let pid = machine.path().join("pid");
    let pid = loop {
        match fs::read_to_string(&pid) {
            Ok(text) if text.ends_with('\n') => break text.trim().to_owned(),
            _ => assert!(campaign.try_wait().unwrap().is_none(), "it ended by itself"),
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    };
    campaign.kill().unwrap();
    campaign.wait().unwrap();
    let began = std::time::Instant::now();
    let runs = || fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(" Z "));
    while runs() {
        assert!(began.elapsed() < std::time::Duration::from_secs(30), "it still runs");
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}
