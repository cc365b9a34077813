use super::*;
use crate::testing::{Record, State};

/// The minutes at which runs began, the latest first.
fn minutes(store: &Store, filter: &Filter) -> Vec<String> {
    let found = store.runs(filter, 10).unwrap();
    found.iter().map(|listed| listed.run.started.strftime("%M").to_string()).collect()
}

#[test]
fn series_has_every_pass_and_failure_with_its_flaky_flag() {
    let with = |record: Record, path: &str, value: &str| record.with(path, value).run();
    let runs = [
        Record::new(5).run(),
        Record::new(1).failed("product", Some("FM-1")).run(),
        Record::new(3).failed("environment", None).run(),
        with(Record::new(4).failed("product", None), "/origin/sources/commit", "c2"),
        Record::new(2).failed("interrupted", None).run(),
        Record::new(6).unfinished().run(),
        with(Record::new(7), "/origin/sources/branch", "other"),
        with(Record::new(8), "/scenario", "simple"),
    ];
    let state = State::new();
    let store = state.index(&runs);
    let all = store.points(&Series::default()).unwrap();
    let minutes: Vec<String> = all.iter().map(|point| point.started.strftime("%M").to_string()).collect();
    assert_eq!(minutes, ["01", "03", "04", "05", "07", "08"], "the order of time; what was interrupted says nothing");
    let judged = store.runs(&Filter { outcome: Some(Outcome::Failed), ..Filter::default() }, 10).unwrap();
    let judged: Vec<_> = judged.iter().rev().map(|listed| (listed.run.id.as_str(), listed.flaky)).collect();
    let failures = || all.iter().filter_map(|point| point.failure.as_deref());
    assert_eq!(failures().map(|failure| (failure.run.as_str(), failure.flaky)).collect::<Vec<_>>(), judged);
    assert_eq!(failures().map(|failure| failure.flaky).collect::<Vec<_>>(), [true, true, false]);
    let first = failures().next().unwrap();
    assert_eq!((first.blame, first.mode.as_deref(), first.elapsed_ms), (Some(Blame::Product), Some("FM-1"), 60_000));
    assert_eq!((all[0].runner.as_deref(), all[0].commit.as_deref()), (Some("r"), Some("c1")));

    let count = |of: Series| store.points(&of).unwrap().len();
    assert_eq!(count(Series { name: Some("simple".to_owned()), ..Series::default() }), 1);
    assert_eq!(count(Series { branch: Some("main".to_owned()), ..Series::default() }), 5);
    assert_eq!(count(Series { since: Some(all[2].started), ..Series::default() }), 4);
}

#[test]
fn failing_step_takes_precedence_over_the_mode() {
    for blame in ["product", "configuration", "environment", "harness", "martians"] {
        for step in [None, Some("2 the app answers")] {
            let mut record = Record::new(1).failed(blame, Some("FM-1"));
            let failure = &mut record.verdict.as_mut().unwrap()["failure"];
            (failure["phase"], failure["step"]) = ("steps".into(), step.into());
            let run = record.run();
            let state = State::new();
            let store = state.index(std::slice::from_ref(&run));
            let lost = store.lost_time(&Filter::default()).unwrap();
            assert_eq!(lost[0].step.as_deref(), run.step_at_fault(), "{blame} {step:?}");
            assert_eq!(lost[0].mode.is_none(), run.step_at_fault().is_some(), "{blame} {step:?}");
            assert_eq!(store.totals().unwrap()[0].mode, lost[0].mode, "{blame} {step:?}");
        }
    }
}

#[test]
fn runs_of_the_same_test_and_sources_are_found_and_no_others() {
    let first = Record::new(1).run();
    let dirty = |minute| {
        let record = Record::new(minute).run();
        let mut sources = record.origin.sources.clone().unwrap();
        sources.dirty = Some(true);
        IndexedRun { origin: record::origin::Origin { sources: Some(sources), ..record.origin.clone() }, ..record }
    };
    let elsewhere = Record::new(3).with("/origin/sources/commit", "c2").run();
    let state = State::new();
    let store = state.index(&[first.clone(), Record::new(2).run(), elsewhere, dirty(4), dirty(5)]);
    let same_as = |run: &IndexedRun| minutes(&store, &Filter { same_as: Some(run.id.clone()), ..Filter::default() });
    assert_eq!(same_as(&first), ["02", "01"]);
    assert_eq!(same_as(&dirty(4)), ["04"], "what was changed is not known: it is like no other");
}

#[test]
fn a_run_is_compared_with_those_that_had_the_same_k3s() {
    let with = |minute, k3s: &str| Record::new(minute).with("/k3s", k3s).run();
    let runs = [
        with(1, "k3s v1.35.0+k3s1 (release, sha256 0123456789ab)"),
        with(2, "k3s v1.34.0+k3s1 (release, sha256 ba9876543210)"),
        with(3, "k3s v1.35.0+k3s1 (release, sha256 0123456789ab)"),
        with(4, "k3s from ./k3s (sha256 aaaaaaaaaaaa)"),
        with(5, "k3s from ./k3s (sha256 bbbbbbbbbbbb)"),
    ];
    let state = State::new();
    let store = state.index(&runs);
    let compared_with = |run: &IndexedRun| minutes(&store, &store.same_test(run).unwrap());
    assert_eq!(compared_with(&runs[2]), ["03", "01"]);
    assert_eq!(compared_with(&runs[4]), ["05", "04"], "a build of one's own changes from commit to commit");
}

#[test]
fn a_scenario_without_some_of_its_steps_is_another_test() {
    let part = |minute| {
        let mut record = Record::new(minute);
        record.header["tested"]["steps"] = "until 3".into();
        record.run()
    };
    let runs = [Record::new(1).run(), part(2), Record::new(3).failed("product", None).run(), part(4)];
    let state = State::new();
    let store = state.index(&runs);
    let compared_with = |run: &IndexedRun| minutes(&store, &store.same_test(run).unwrap());
    assert_eq!(compared_with(&runs[0]), ["03", "01"]);
    assert_eq!(compared_with(&runs[1]), ["04", "02"]);
    let names = |of: Series| store.points(&of).unwrap().iter().map(|point| point.name.to_string()).collect::<Vec<_>>();
    assert_eq!(names(Series::default()), ["smoke", "smoke, steps until 3", "smoke", "smoke, steps until 3"]);
    // Filtering by scenario matches all of its tests.
    for (name, count) in [("smoke", 4), ("smoke, steps until 3", 2), ("smok", 0)] {
        let of = Filter { scenario: Some(name.to_owned()), ..Filter::default() };
        assert_eq!(minutes(&store, &of).len(), count, "{name}");
        assert_eq!(names(Series { name: Some(name.to_owned()), ..Series::default() }).len(), count, "{name}");
    }
}
