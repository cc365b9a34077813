mod writers;

use proptest::prelude::*;
use record::origin::{Attempt, CiJob, Sources, TestKind};

use super::*;
use crate::testing::{Record, State};
use crate::{Filter, Listed, Outcome};

fn all(store: &Store) -> Vec<Listed> {
    store.runs(&Filter::default(), 10_000).unwrap()
}

fn flaky(store: &Store) -> Vec<String> {
    all(store).into_iter().filter(|listed| listed.flaky).map(|listed| listed.run.id).collect()
}

#[test]
fn a_run_is_read_back_as_it_was_written() {
    let state = State::new();
    let mut run = Record::new(1).failed("product", Some("FM-1")).run();
    run.attempt = Some(Attempt {
        state: None,
        campaign: "c".to_owned(),
        number: 3,
        seed: u64::MAX,
        rerun: 1,
        shard: Some("1/2".to_owned()),
        position_ppm: Some(375_000),
    });
    let store = state.index(&[run.clone(), run.clone()]);
    assert_eq!(all(&store).len(), 1);
    let found = store.run("last").unwrap();
    assert_eq!(found.run, run);
    assert_eq!((found.run.phase.as_deref(), found.run.details.phases.len()), (Some("join"), 2));
}

#[test]
fn a_failure_in_a_window_is_flaky_only_if_its_moment_has_also_passed() {
    let after_fault = |after_ms: u64, mut record: Record| {
        let moment = serde_json::json!({ "place": "step 2", "after_ms": after_ms, "range_ms": [0, 9] });
        record.verdict.as_mut().unwrap()["moments"] = serde_json::json!([moment]);
        record.run()
    };
    let passed = after_fault(5, Record::new(1));
    let at_another_moment = after_fault(7, Record::new(2).failed("product", None));
    let before_fault = Record::new(3).failed("product", None).run();
    let at_the_same_moment = after_fault(5, Record::new(4).failed("product", None));

    let state = State::new();
    let store = state.index(&[passed, at_another_moment, before_fault, at_the_same_moment]);

    let mut flaky = flaky(&store);
    flaky.sort();
    assert_eq!(flaky, [Record::new(3).id(), Record::new(4).id()]);
}

#[test]
fn nineteen_passes_and_a_failure_are_one_flaky_run() {
    let state = State::new();
    let one = |minute| {
        let record = Record::new(minute);
        if minute == 7 { record.failed("product", None).run() } else { record.run() }
    };
    let store = state.index(&(0..20).map(one).collect::<Vec<IndexedRun>>());
    assert_eq!(flaky(&store), [Record::new(7).id()]);
    let episode = store.episode_of(Record::new(7).id()).unwrap().unwrap();
    assert_eq!((episode.runs, episode.passed, episode.failed, episode.flaky), (20, 19, 1, 1));
}

#[test]
fn tree_with_unknown_changes_only_matches_within_its_campaign() {
    let dirty = |minute, campaign: Option<&str>| {
        let record = Record::new(minute).with("/origin/sources/dirty", true);
        let mut record = if minute % 2 == 1 { record.failed("product", None) } else { record };
        record.header["attempt"] =
            campaign.map_or_else(Default::default, |name| serde_json::json!({"campaign": name, "number": minute}));
        record.run()
    };
    let judged = |runs: &[IndexedRun]| flaky(&State::new().index(runs)).len();
    assert_eq!(judged(&[dirty(0, None), dirty(1, None)]), 0);
    assert_eq!(judged(&[dirty(0, Some("a")), dirty(1, Some("b"))]), 0);
    assert_eq!(judged(&[dirty(0, Some("a")), dirty(1, Some("a"))]), 1);
    let mut known = [dirty(0, None), dirty(1, None)];
    for run in &mut known {
        run.origin.sources.as_mut().unwrap().changes = Some("x".to_owned());
    }
    assert_eq!(judged(&known), 1);
}

#[test]
fn shared_file_systems_do_not_use_a_write_ahead_log() {
    use nix::sys::statfs::{FUSE_SUPER_MAGIC, NFS_SUPER_MAGIC};
    let journals = [NFS_SUPER_MAGIC, FUSE_SUPER_MAGIC, EXT4_SUPER_MAGIC].map(journal_mode);
    assert_eq!(journals, ["delete", "delete", "wal"]);
}

#[test]
fn runs_come_and_go_with_their_folders() {
    let state = State::new();
    let mut store = Store::open(state.path()).unwrap().0;
    assert_eq!(store.sync().unwrap(), Synced::default());
    let folder = state.add(&Record::new(1).unfinished());
    state.add(&Record::new(2));
    std::fs::create_dir(state.runs().join("no-run")).unwrap();
    let synced = store.sync().unwrap();
    assert_eq!((synced.added, synced.removed, synced.unreadable_count), (2, 0, 1));
    assert!(synced.unreadable[0].contains("run.json is missing"), "{synced:?}");
    // The run finishes without changing the runs folder itself.
    std::fs::remove_dir(state.runs().join("no-run")).unwrap();
    let long_ago = std::time::SystemTime::now() - Duration::from_secs(100);
    std::fs::File::open(state.runs()).unwrap().set_modified(long_ago).unwrap();
    store.sync().unwrap();
    state.add(&Record::new(1));
    std::fs::File::open(state.runs()).unwrap().set_modified(long_ago).unwrap();
    assert_eq!(store.sync().unwrap().added, 1);
    assert!(all(&store).iter().all(|listed| listed.run.outcome == Outcome::Passed));
    std::fs::remove_dir_all(folder).unwrap();
    assert_eq!(store.sync().unwrap().removed, 1);
    assert_eq!(store.rebuild().unwrap().added, 1);
}

#[test]
fn starting_run_is_not_reported_as_unreadable() {
    let state = State::new();
    let mut store = Store::open(state.path()).unwrap().0;
    let begun = state.runs().join("20261217T000100Z-smoke-aaaaaa");
    std::fs::create_dir_all(&begun).unwrap();
    assert_eq!(store.sync().unwrap().unreadable_count, 0);
    let long_ago = std::time::SystemTime::now() - Duration::from_secs(100);
    std::fs::File::open(begun).unwrap().set_modified(long_ago).unwrap();
    assert_eq!(store.sync().unwrap().unreadable_count, 1);
}

#[test]
fn unreadable_folder_is_reported_until_fixed() {
    let state = State::new();
    let folder = state.add(&Record::new(1));
    let header = folder.join("run.json");
    let intact = std::fs::read(&header).unwrap();
    std::fs::write(&header, "{").unwrap();
    let long_ago = std::time::SystemTime::now() - Duration::from_secs(100);
    for old in [&folder, &state.runs()] {
        std::fs::File::open(old).unwrap().set_modified(long_ago).unwrap();
    }
    let mut store = Store::open(state.path()).unwrap().0;
    for _ in 0..2 {
        assert_eq!(store.sync().unwrap().unreadable_count, 1);
    }
    std::fs::write(&header, intact).unwrap();
    let synced = store.sync().unwrap();
    assert_eq!((synced.added, synced.unreadable_count), (1, 0));
}

#[test]
fn state_folder_may_be_behind_a_symlink_but_the_index_may_not_be_one() {
    let home = State::new();
    let disk = home.path().join("disk");
    let link = home.path().join("link");
    std::fs::create_dir_all(disk.join("state")).unwrap();
    std::os::unix::fs::symlink(&disk, &link).unwrap();
    Record::new(1).write(&disk.join("state/runs"));
    for state in [link.join("state"), disk.join("state")] {
        let mut store = Store::open(&state).unwrap().0;
        store.sync().unwrap();
        assert_eq!(all(&store).len(), 1, "{state}");
    }
    let index = disk.join("state").join(FILE_NAME);
    std::fs::rename(&index, disk.join("theirs")).unwrap();
    std::os::unix::fs::symlink(disk.join("theirs"), &index).unwrap();
    assert!(matches!(Store::open(&link.join("state")), Err(Error::Index { .. })));
}

#[test]
fn a_folder_that_did_not_change_is_not_listed_again() {
    let state = State::new();
    state.add(&Record::new(1));
    let long_ago = std::time::SystemTime::now() - Duration::from_secs(100);
    let mut store = Store::open(state.path()).unwrap().0;
    let age = || std::fs::File::open(state.runs()).unwrap().set_modified(long_ago).unwrap();
    age();
    assert_eq!(store.sync().unwrap().added, 1);
    // A new run folder is only found by a listing, so this one is not found.
    state.add(&Record::new(2));
    age();
    assert_eq!(store.sync().unwrap().added, 0);
    std::fs::create_dir(state.runs().join("any")).unwrap();
    assert_eq!(store.sync().unwrap().added, 1);
}

#[test]
fn damaged_index_is_set_aside_and_rebuilt() {
    let state = State::new();
    state.add(&Record::new(1));
    let path = state.path().join(FILE_NAME);
    std::fs::write(&path, "this was a database once, and is none any more".repeat(100)).unwrap();
    let (store, message) = Store::open(state.path()).unwrap();
    assert!(message.unwrap().contains("history.sqlite.damaged"));
    assert_eq!(all(&store).len(), 1);
    drop(store);
    // Corruption inside the file, which only shows when it is read.
    let mut bytes = std::fs::read(&path).unwrap();
    let from = 4096 + 8;
    bytes[from..].fill(0xa5);
    std::fs::write(&path, bytes).unwrap();
    let (found, message) = Store::with(state.path(), |store| store.runs(&Filter::default(), 10)).unwrap();
    assert_eq!((found.len(), message.is_some()), (1, true));
}

#[test]
fn full_disk_leaves_existing_rows_intact() {
    let state = State::new();
    state.add(&Record::new(1));
    let mut store = Store::open(state.path()).unwrap().0;
    store.sync().unwrap();
    // SQLite then reports the same error as on a full disk.
    let pages: i64 = store.connection().query_row("PRAGMA page_count", [], |row| row.get(0)).unwrap();
    store.connection().pragma_update_and_check(None, "max_page_count", pages, |_| Ok(())).unwrap();
    (2..200).for_each(|minute| drop(state.add(&Record::new(minute))));
    let error = store.sync().unwrap_err();
    assert_eq!(error.hint(), Some(record::error::NO_SPACE_HINT), "{error:?}");
    assert_eq!(all(&store).len(), 1);
    drop(store);
    assert_eq!(Store::open(state.path()).unwrap().0.sync().unwrap().added, 198);
}

#[test]
fn an_index_of_a_newer_harness_is_left_alone() {
    let state = State::new();
    let store = Store::open(state.path()).unwrap().0;
    store.connection().pragma_update(None, "user_version", 99).unwrap();
    drop(store);
    let error = Store::open(state.path()).unwrap_err();
    assert!(matches!(error, Error::Newer { found: 99, .. }) && error.hint().is_some(), "{error}");
}

#[test]
fn a_run_is_found_by_either_end_of_its_id() {
    let state = State::new();
    let store = state.index(&[Record::new(1).run(), Record::new(62).run()]);
    let found = |named: &str| store.run(named).map(|listed| listed.run.id).map_err(|error| error.to_string());
    assert_eq!(found("l0001").unwrap(), Record::new(1).id());
    assert_eq!(found("l000").unwrap(), Record::new(1).id(), "the beginning of the short id");
    assert_eq!(found("20261217T0102").unwrap(), Record::new(62).id());
    assert_eq!(found("last").unwrap(), Record::new(62).id());
    assert!(
        found("2026").unwrap_err().contains("matches more than one run: 20261217T010200Z-smoke-l0102, 20261217T0001")
    );
    assert_eq!(found("").unwrap_err(), "no run matches \"\"");
    assert_eq!(found("%").unwrap_err(), "no run matches \"%\"");
}

/// Generates runs of only a few tests, so that many are alike.
fn runs() -> impl Strategy<Value = Vec<IndexedRun>> {
    let one = (0..4_usize, 0..2_u8, 0..2_u8, 0..3_u8, 0..3_u8, 0..5_u8, (0..3_u8, 0..2_u8));
    proptest::collection::vec(one, 1..40).prop_map(|all| {
        let template = Record::new(0).run();
        let run =
            all.into_iter().enumerate().map(|(n, (outcome, kind, digest, k3s, image, sources, (campaign, ci)))| {
                let mut run = template.clone();
                run.id = format!("r{n}");
                run.record = crate::RecordDigest(format!("{n}-x"));
                run.outcome = Outcome::ALL[outcome];
                run.tested.kind = if kind == 0 { TestKind::Scenario } else { TestKind::Command };
                run.tested.digest = ["", "a"][usize::from(digest)].to_owned();
                run.tested.k3s_sha256 = ["", "k", "l"][usize::from(k3s)].to_owned();
                run.image = [None, Some("i"), Some("j")][usize::from(image)].map(str::to_owned);
                let dirty = [None, Some(false), Some(true), Some(true), None][usize::from(sources)];
                let commit = "c".to_owned();
                let changes = (sources == 3).then(|| "x".to_owned());
                run.origin.ci = (ci == 1).then(CiJob::default);
                run.origin.sources = (sources > 0).then_some(Sources { commit, branch: None, dirty, changes });
                run.attempt = (campaign > 0).then(|| Attempt { campaign: campaign.to_string(), ..Attempt::default() });
                run
            });
        run.collect()
    })
}

/// An independent implementation of the view's definition.
fn same_test(a: &IndexedRun, b: &IndexedRun) -> bool {
    let known = |run: &IndexedRun| {
        let tested = &run.tested;
        let sources = &run.origin.sources;
        let test = !tested.digest.is_empty() && (tested.kind == TestKind::Command || !tested.k3s_sha256.is_empty());
        let from = match sources {
            None => tested.kind == TestKind::Scenario,
            Some(Sources { dirty: None, changes: None, .. }) => run.origin.ci.is_some(),
            Some(sources) => sources.dirty == Some(false) || sources.changes.is_some(),
        };
        (test, from)
    };
    let from = |run: &IndexedRun| run.origin.sources.clone().map(|sources| (sources.commit, sources.changes));
    let campaign = |run: &IndexedRun| run.attempt.as_ref().map(|attempt| attempt.campaign.clone());
    let images = a.image.is_none() || b.image.is_none() || a.image == b.image;
    let one_campaign = campaign(a).is_some() && campaign(a) == campaign(b);
    a.tested == b.tested
        && from(a) == from(b)
        && images
        && known(a) == known(b)
        && (known(a) == (true, true) || one_campaign)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn flaky_view_matches_the_definition_in_any_insert_order(runs in runs(), order in any::<u64>()) {
        let expected: Vec<&str> = runs.iter()
            .filter(|run| run.outcome == Outcome::Failed)
            .filter(|run| runs.iter().any(|other| other.outcome == Outcome::Passed && same_test(run, other)))
            .map(|run| run.id.as_str()).collect();
        let mut shuffled = runs.clone();
        shuffled.sort_by_key(|run| {
            let n: u64 = run.id[1..].parse().unwrap();
            (n + 1).wrapping_mul(order | 1).rotate_left(17)
        });
        let state = State::new();
        let store = state.index(&[&shuffled[shuffled.len() / 2..], &shuffled[..]].concat());
        let mut found = flaky(&store);
        found.sort_by_key(|id| id[1..].parse::<u64>().unwrap());
        prop_assert_eq!(&found, &expected);
        let count = store.count(&Filter::default()).unwrap();
        prop_assert_eq!((count.runs, count.flaky), (runs.len() as u64, expected.len() as u64));
    }
}

#[test]
fn annotation_survives_a_rebuild() {
    let state = State::new();
    state.add(&Record::new(1).failed("product", None));
    let mut store = Store::open(state.path()).unwrap().0;
    store.sync().unwrap();
    let id = Record::new(1).id().to_owned();
    store.annotate(&id, Some("a slow disk"), None).unwrap();
    store.annotate(&id, None, Some("another runner")).unwrap();
    for _ in 0..2 {
        let annotation = store.run("last").unwrap().run.annotation.unwrap();
        assert_eq!(
            (annotation.cause.as_deref(), annotation.fix.as_deref()),
            (Some("a slow disk"), Some("another runner"))
        );
        store.rebuild().unwrap();
    }
    assert_eq!(store.annotate(&id, Some(""), None).unwrap().cause, None);
    assert!(matches!(store.annotate("other", None, None), Err(Error::NoSuchRun(_))));
}

#[test]
fn annotation_in_any_encoding_is_updated_and_a_malformed_one_is_kept() {
    let state = State::new();
    let path = state.add(&Record::new(1).failed("product", None)).join("annotation.json");
    let text = r#"{"schema_version": 1, "cause": "a slow disk", "at": "2026-12-17T00:00:00Z"}"#;
    let utf_16 = [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    let mut store = Store::open(state.path()).unwrap().0;
    for saved in [format!("\u{feff}{text}").into_bytes(), utf_16] {
        std::fs::write(&path, saved).unwrap();
        let annotation = store.annotate(Record::new(1).id(), None, Some("another runner")).unwrap();
        assert_eq!(
            (annotation.cause.as_deref(), annotation.fix.as_deref()),
            (Some("a slow disk"), Some("another runner"))
        );
    }
    let broken = text.replace(',', "");
    std::fs::write(&path, &broken).unwrap();
    let error = store.annotate(Record::new(1).id(), None, Some("another runner")).unwrap_err().to_string();
    assert!(error.contains("annotation.json: expected `,`"), "{error}");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), broken);
}
