use serde_json::json;

use super::*;
use crate::testing::{Record, State};

#[test]
fn folder_from_an_older_version_is_read_with_defaults() {
    let state = State::new();
    let mut record = Record::new(1).failed("product", None);
    for field in ["tested", "origin"] {
        record.header.as_object_mut().unwrap().remove(field);
    }
    let report = record.verdict.as_mut().unwrap().as_object_mut().unwrap();
    for field in ["context", "image", "slowdown", "phases"] {
        report.remove(field);
    }
    let run = read_run(&state.add(&record)).unwrap();
    assert_eq!((run.outcome, run.blame, run.phase.as_deref()), (Outcome::Failed, Some(Blame::Product), Some("join")));
    assert_eq!((run.tested, run.origin, run.accel), (Tested::default(), Origin::default(), None));
    assert_eq!(run.details.headline, "join of server-2 took too long: no answer");
}

#[test]
fn unknown_values_from_a_newer_version_are_tolerated() {
    let state = State::new();
    let mut record = Record::new(1).failed("weather", None);
    record.header["tested"]["kind"] = "moon-landing".into();
    record.header["new"] = json!({"a": 1});
    let report = record.verdict.as_mut().unwrap();
    report["phases"][0]["phase"] = "prepare".into();
    report["context"]["host"]["cores"] = "two".into();
    let run = read_run(&state.add(&record)).unwrap();
    assert_eq!((run.outcome, run.blame), (Outcome::Failed, None), "a failure stays one");
    assert_eq!((run.tested, run.details.host), (Tested::default(), Host::default()));
    assert_eq!(run.details.phases[0].phase, "prepare");
}

#[test]
fn ids_are_validated_and_text_is_sanitized() {
    for id in ["", ".", "..", "../../etc", "a/b", "-rf", "a b", "a\0", "r\u{e9}sum\u{e9}", &"x".repeat(201)] {
        assert!(!is_run_id(id), "{id:?}");
        let documents =
            Documents { header: Record::new(1).with("/run", id).header.to_string().into(), ..Documents::default() };
        let error = documents.run("here", 0).unwrap_err().to_string();
        assert!(error.starts_with("here/run.json: invalid run id "), "{error}");
    }
    let run = Record::new(1).with("/scenario", format!("a\nb\x1b[2J{}", "x".repeat(1000))).run();
    assert!(run.name.starts_with("a b [2Jx") && run.name.chars().count() == NAME_CHARS_MAX);
}

#[test]
fn impossible_times_are_rejected() {
    let state = State::new();
    let read_modified = |change: fn(&mut Record)| {
        let mut record = Record::new(1);
        change(&mut record);
        read_run(&state.add(&record)).map(drop).map_err(|error| error.to_string())
    };
    type Change = fn(&mut Record);
    let wrong: [(Change, &str); 4] = [
        (
            |record| record.verdict.as_mut().unwrap()["elapsed_ms"] = u64::MAX.into(),
            "the run took 18446744073709551615 ms",
        ),
        (|record| record.verdict.as_mut().unwrap()["phases"][0]["elapsed_ms"] = u64::MAX.into(), "phase boot took"),
        (|record| record.header["started"] = "-009998-01-02T00:00:00Z".into(), "start time -009998"),
        (|record| record.header["started"] = "9999-01-02T00:00:00Z".into(), "start time 9999"),
    ];
    for (change, why) in wrong {
        let error = read_modified(change).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    read_modified(|record| record.verdict.as_mut().unwrap()["elapsed_ms"] = ELAPSED_MS_MAX.into()).unwrap();
}

#[test]
fn only_missing_or_empty_documents_count_as_torn() {
    let state = State::new();
    let folder = state.add(&Record::new(1));
    let header = folder.join("run.json");
    // As in a folder that only root can read, the error here is not `NotFound`.
    assert!(!is_torn(&header));
    std::fs::write(&header, "").unwrap();
    assert!(is_torn(&folder));
    std::fs::remove_file(&header).unwrap();
    assert!(is_torn(&folder));
}

#[test]
fn invalid_documents_are_reported() {
    let state = State::new();
    let folder = state.add(&Record::new(1));
    let verdict = folder.join("verdict.json");
    let read_error = || read_run(&folder).unwrap_err().to_string();
    std::fs::write(&verdict, "{\"run\": ").unwrap();
    assert!(read_error().contains("verdict.json: EOF"), "{}", read_error());
    std::fs::write(&verdict, Record::new(2).verdict.unwrap().to_string()).unwrap();
    assert!(read_error().contains("belongs to run \"20261217T000200Z"), "{}", read_error());
    std::fs::File::create(&verdict).unwrap().set_len(DOCUMENT_BYTES_MAX + 1).unwrap();
    assert!(read_error().contains("larger than 16777216 bytes"), "{}", read_error());
    std::fs::remove_file(&verdict).unwrap();
    std::os::unix::fs::symlink("/etc/passwd", &verdict).unwrap();
    assert!(read_error().starts_with("failed to read"), "{}", read_error());
    std::fs::remove_file(&verdict).unwrap();
    nix::unistd::mkfifo(verdict.as_std_path(), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let error = read_run(&folder).unwrap_err();
    assert_eq!(std::error::Error::source(&error).unwrap().to_string(), "not a regular file");
}

#[test]
fn headline_gives_the_cause_when_no_phase_failed() {
    let headline = |field: &str, value: serde_json::Value| {
        let mut record = Record::new(1);
        let verdict = record.verdict.as_mut().unwrap();
        (verdict["passed"], verdict["blame"]) = (false.into(), "harness".into());
        verdict[field] = value;
        record.run().details.headline
    };
    assert_eq!(headline("failure_expected", true.into()), "it passed where the scenario expects a failure");
    assert_eq!(headline("leftovers", json!(["a VM", "a switch"])), "left behind: a VM, a switch");
}
