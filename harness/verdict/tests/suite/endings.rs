//! Tests that the answer depends on how a log ends, and neither on its wrappers nor on the order of its lines.

use std::fs;

use crate::logs::{self, answer, folder};
use verdict::{Catalogue, Classifier, Context, Outcome, Verdict, scan_reader};

fn diagnose(catalogue: &Catalogue, name: &str, bytes: &[u8]) -> Verdict {
    logs::diagnose(catalogue, &[(name.to_owned(), bytes.to_vec())])
}

/// All test logs that consist of one file, with their names.
fn logs() -> Vec<(String, Vec<u8>)> {
    let all = logs::in_files().into_iter().chain(logs::fixtures());
    all.filter(|log| log.files.len() == 1).map(|mut log| (log.name, log.files.remove(0).1)).collect()
}

/// Whether this is one of the many look-alike logs, which the slow tests skip.
fn is_of_kind(name: &str) -> bool {
    name.starts_with("kinds/")
}

/// An example for every ending of the catalogue that says that something failed.
fn failing_endings(catalogue: &Catalogue) -> Vec<String> {
    let signs = catalogue.modes().iter().flat_map(|mode| &mode.signs);
    let failing = signs.filter(|sign| sign.ending.as_ref().is_some_and(|e| e.word == verdict::EndingWord::Failed));
    let mut all: Vec<String> = failing.flat_map(|sign| sign.examples.clone()).collect();
    all.push("2026-11-21T02:40:40.8000003Z ##[error]the image was not found".to_owned());
    assert!(all.len() > 50, "endings are missing");
    all
}

#[test]
fn no_log_that_ends_in_a_failure_is_healthy() {
    let catalogue = logs::catalogue();
    let endings = failing_endings(&catalogue);
    let healthy = [
        "k3s.service: Started\nnode/server-1 condition met\n",
        "ok  \texample.org/e2e\t12.3s\nPASS\n",
        "test script finished in 210.84s\n",
        "Job succeeded\n",
        "Finished: SUCCESS\n",
    ];
    let mut wrong = Vec::new();
    for before in healthy {
        assert_eq!(diagnose(&catalogue, "x", before.as_bytes()).outcome, Outcome::Healthy, "{before}");
        for ending in &endings {
            for wrapped in [
                ending.clone(),
                format!("2026-11-21T02:40:00.1Z {ending}"),
                format!("[2026-11-21T02:40:00.123Z] {ending}\r"),
            ] {
                for after in ["", "\n", "\nCleaning up project directory and file based variables\n"] {
                    let log = format!("{before}{wrapped}{after}");
                    let outcome = diagnose(&catalogue, "x", log.as_bytes()).outcome;
                    if !matches!(outcome, Outcome::Failed | Outcome::NothingRecognised) {
                        wrong.push(log);
                    }
                }
            }
        }
    }
    for (name, log) in logs().into_iter().filter(|(name, _)| !is_of_kind(name)) {
        for ending in endings.iter().step_by(7) {
            let mut log = log.clone();
            log.extend_from_slice(b"\n");
            log.extend_from_slice(ending.as_bytes());
            if matches!(diagnose(&catalogue, "x", &log).outcome, Outcome::Healthy | Outcome::Passed) {
                wrong.push(format!("{name} and then {ending}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n---\n"));
}

/// Adds the timestamps that a CI system would have prefixed if it had displayed each line as it was logged.
fn stamped(log: &[u8], form: impl Fn(&str) -> String) -> Vec<u8> {
    let mut reader = verdict::line::LineReader::with_year(2026);
    let first =
        log.split(|&b| b == b'\n').map(|line| reader.read(line)).find(|line| line.at.is_some() && !line.since_boot);
    let mut now = first.and_then(|line| line.at).unwrap_or("2026-11-21T02:30:00Z".parse().unwrap());
    let mut out = Vec::new();
    for line in log.split_inclusive(|&b| b == b'\n') {
        let read = reader.read(line);
        let later = read.at.filter(|at| !read.since_boot && *at > now);
        now = later.unwrap_or(now);
        out.extend(form(&now.strftime("%Y-%m-%dT%H:%M:%S").to_string()).as_bytes());
        out.extend(line);
    }
    out
}

#[test]
fn the_answer_does_not_depend_on_a_ci_colours_or_line_ends() {
    let catalogue = logs::catalogue();
    let mut wrong = Vec::new();
    for (name, log) in logs() {
        // Logs with broken lines are left out: the lines are joined by their margins, which the forms below change.
        if name.contains("wrapped-by") {
            continue;
        }
        let plain = answer(&diagnose(&catalogue, "x", &log));
        let crlf: Vec<u8> = log
            .split(|&b| b == b'\n')
            .map(|line| line.strip_suffix(b"\r").unwrap_or(line))
            .collect::<Vec<_>>()
            .join(&b"\r\n"[..]);
        let coloured: Vec<u8> =
            log.split_inclusive(|&b| b == b'\n').flat_map(|line| [b"\x1b[0;1m", line].concat()).collect();
        let forms = [
            ("GitHub", stamped(&log, |now| format!("{now}.1234567Z "))),
            ("GitLab", stamped(&log, |now| format!("{now}.123456Z 01O "))),
            ("Jenkins", stamped(&log, |now| format!("[{now}.123Z] "))),
            ("gh run view --log", stamped(&log, |now| format!("build\tRun tests\t{now}.8Z "))),
            ("CRLF", crlf),
            ("ANSI", coloured),
        ];
        for (form, text) in forms {
            let got = answer(&diagnose(&catalogue, "x", &text));
            if got != plain {
                wrong.push(format!("{name}: {plain}, in {form} {got}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_answer_does_not_depend_on_the_order_of_the_files() {
    let catalogue = logs::catalogue();
    let mut wrong = Vec::new();
    for mut log in logs::fixtures().into_iter().filter(|log| log.files.len() > 1) {
        let forwards = answer(&log.diagnose(&catalogue));
        log.files.reverse();
        let backwards = answer(&log.diagnose(&catalogue));
        if forwards != backwards {
            wrong.push(format!("{}: {forwards}, backwards {backwards}", log.name));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// `journalctl -r`: the same log from its end.
#[test]
fn newest_first_gets_the_same_answer() {
    let catalogue = logs::catalogue();
    let mut wrong = Vec::new();
    for (name, log) in logs().into_iter().filter(|(name, _)| !is_of_kind(name)) {
        let mut reversed: Vec<&[u8]> = log.split(|&b| b == b'\n').filter(|line| !line.is_empty()).collect();
        reversed.reverse();
        let mut reader = verdict::line::LineReader::with_year(2026);
        let mut seconds: Vec<i64> =
            reversed.iter().filter_map(|line| reader.read(line).at).map(|at| at.as_second()).collect();
        let all_timed = seconds.len() == reversed.len();
        seconds.dedup();
        // With fewer steps back in time than this, the order of a log is not recognised.
        if !all_timed || seconds.len() < 6 || !seconds.is_sorted_by(|a, b| a >= b) {
            continue;
        }
        let (plain, got) =
            (answer(&diagnose(&catalogue, "x", &log)), answer(&diagnose(&catalogue, "x", &reversed.join(&b'\n'))));
        if plain != got {
            wrong.push(format!("{name}: {plain}, newest first {got}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_crash_loop_that_ends_with_a_start_has_not_recovered() {
    let catalogue = logs::catalogue();
    let at = |second: u32| format!("Nov 21 02:{:02}:{:02} node-a systemd[1]: ", 40 + second / 60, second % 60);
    let mut log = String::new();
    for round in 0..4 {
        let start = round * 20;
        log.push_str(&format!("{}Started k3s.service - Lightweight Kubernetes.\n", at(start)));
        log.push_str(&format!("{}k3s.service: Main process exited, code=exited, status=1/FAILURE\n", at(start + 9)));
        log.push_str(&format!(
            "{}k3s.service: Scheduled restart job, restart counter is at {}.\n",
            at(start + 14),
            round + 1
        ));
    }
    log.push_str(&format!("{}Started k3s.service - Lightweight Kubernetes.\n", at(80)));
    let just_started = diagnose(&catalogue, "x", log.as_bytes());
    assert_eq!(just_started.outcome, Outcome::Failed, "{just_started}");
    log.push_str(
        "Nov 21 02:49:00 node-a k3s[9]: I1121 02:49:00.1 9 event.go:1] \"Event occurred\" reason=\"NodeReady\"\n",
    );
    let held = diagnose(&catalogue, "x", log.as_bytes());
    assert_ne!(held.outcome, Outcome::Failed, "{held}");
    let once = format!(
        "{}k3s.service: Main process exited, code=exited, status=1/FAILURE\n{}Started k3s.service - x.\n",
        at(0),
        at(5)
    );
    assert_ne!(diagnose(&catalogue, "x", once.as_bytes()).outcome, Outcome::Failed);
}

#[test]
fn job_pass_overrides_earlier_failures_in_its_log() {
    let catalogue = logs::catalogue();
    let fm1 = fs::read(folder("fixtures").join("symptom-no-answer.log")).unwrap();
    let with = |end: &str| diagnose(&catalogue, "x", &[&fm1[..], end.as_bytes()].concat());
    assert_eq!(logs::answer(&with("\nnode/a condition met\n")), "FM-1?");
    assert_eq!(with("\nJob succeeded\n").outcome, Outcome::Healthy);
    assert_eq!(logs::answer(&with("\nJob succeeded\nERROR: Job failed: exit code 1\n")), "FM-1?");
    let mut two = Classifier::new(&catalogue);
    scan_reader("a.log", &fm1[..], &mut two).unwrap();
    scan_reader("b.log", &b"Job succeeded\n"[..], &mut two).unwrap();
    assert_eq!(logs::answer(&two.conclude(&Context::default())), "FM-1?", "another log's job says nothing of this one");
}

#[test]
fn failed_step_is_shown_although_the_log_continues() {
    let catalogue = logs::catalogue();
    let mut log = String::from(
        "2026-11-21T02:40:00.0000003Z ##[group]Run ./lab.sh up\n2026-11-21T02:40:01.0000003Z lab: error: no answer from the switch\n2026-11-21T02:40:02.0000003Z ##[error]Process completed with exit code 1.\n2026-11-21T02:40:03.0000003Z ##[group]Run ./collect.sh\n",
    );
    for n in 0..40_000 {
        log.push_str(&format!("2026-11-21T02:41:00.0000003Z copying file number {n} of the logs of the nodes\n"));
    }
    let verdict = diagnose(&catalogue, "job.txt", log.as_bytes());
    let tail = verdict.last_words.clone().unwrap();
    assert_eq!(tail.step.as_deref(), Some("./lab.sh up"), "{verdict}");
    assert!(verdict.headline().contains("no answer from the switch"), "{verdict}");
    assert_eq!(tail.lines.last().unwrap().line, 3);
}

#[test]
fn missing_year_is_mentioned_in_the_reason() {
    let catalogue = logs::catalogue();
    let drop = "Nov 21 02:43:58 srv kernel: refused connection: IN=eth1 OUT= SRC=10.0.0.2 DST=10.0.0.1 LEN=60 PROTO=TCP SPT=40112 DPT=6443 WINDOW=1\n";
    let fetch = "time=\"2026-11-21T02:44:00Z\" level=fatal msg=\"failed to get CA certs: Get \\\"https://10.0.0.1:6443/cacerts\\\": context deadline exceeded\"\n";
    let of = |drop: &str| {
        let mut classifier = Classifier::new(&catalogue);
        scan_reader("srv/dmesg.log", drop.as_bytes(), &mut classifier).unwrap();
        scan_reader("joiner/k3s.log", fetch.as_bytes(), &mut classifier).unwrap();
        classifier.conclude(&Context::default())
    };
    let unsure = of(drop);
    assert_eq!(answer(&unsure), "FIREWALL", "{unsure}");
    assert!(unsure.reason.contains("have no year"), "{unsure}");
    let sure = of(&drop.replace("Nov 21 02:43:58", "2026-11-21T02:43:58+00:00"));
    assert_eq!((answer(&sure).as_str(), sure.reason.contains("have no year")), ("FIREWALL", false), "{sure}");
}
