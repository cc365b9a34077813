use serde_json::json;

use super::*;
use crate::recording::{Change, ChangeKind, Damage, DiskState, LostWrite};

/// A run as version 1.5 has stored it.
fn chosen(number: u32, empty_file: Option<&str>) -> Option<TriedState> {
    let message = empty_file.map(|file| format!("{file} is empty since the power cut of step 2"));
    let document = json!({
        "run": format!("r{number}"), "passed": message.is_none(),
        "failure": message.map(|message| json!({ "chain": [message] })),
        "state": { "recording": "ab", "place": "step 2", "number": number, "found": 9 },
    });
    TriedState::of(&serde_json::from_value(document).unwrap(), &format!("boot {number}"))
}

#[test]
fn states_are_grouped_by_their_damaged_file() {
    let runs = [chosen(7, Some("a.key")), chosen(9, None), chosen(2, Some("z.crt")), chosen(5, Some("a.key"))];

    let searches = StateSearch::group(runs.iter().flatten());

    assert_eq!(searches.len(), 1);
    assert_eq!(searches[0].title(), "a power cut in step 2: 9 states found, 4 tried, 5 left out");
    let titles: Vec<String> = searches[0].failures.iter().map(FailingStates::title).collect();
    assert_eq!(
        titles,
        [
            "state 2: z.crt is empty since the power cut of step 2",
            "states 5, 7: a.key is empty since the power cut of step 2"
        ]
    );
    assert_eq!(searches[0].failures[1].command, "boot 5");
}

#[test]
fn a_search_of_chosen_states_says_what_it_lacks() {
    let runs: Vec<TriedState> = (1..=9).filter_map(|number| chosen(number, None)).collect();
    let search = &StateSearch::group(&runs)[0];
    assert_eq!(search.left_out, 0);
    assert_eq!(search.notes(), [CHOSEN_STATES_NOTE]);
}

/// Nine states, one second apart.
fn recording(empty_files: &[(&str, [u32; 2])]) -> Recording {
    let state = |index: u64| {
        let change =
            Change { path: format!("/a/{}", index + 1), kind: ChangeKind::Renamed { from: "/a/new".to_owned() } };
        DiskState { at_ms: index * 1000, changes: vec![change], digest: Some(index), ..DiskState::default() }
    };
    let file = |(path, states): &(&str, [u32; 2])| FileAtRisk {
        path: (*path).to_owned(),
        damage: Damage::Empty,
        size_bytes: 0,
        is_program: true,
        from_ms: 3000,
        to_ms: 6000,
        states: *states,
    };
    let files = empty_files.iter().map(file).collect();
    Recording { states: (0..9).map(state).collect(), files, ..Recording::default() }
}

/// States 4 to 6 fail without naming a file, and so do those with a lost write.
fn runs(recording: &Recording, tried: &[u32]) -> Vec<TriedState> {
    let run = |number: &u32| TriedState {
        state: recording.booted(*number, None),
        cause: matches!(number, 4..=6 | 10..).then(|| "it does not start".to_owned()),
        ..TriedState::default()
    };
    tried.iter().map(run).collect()
}

fn search(empty_files: &[(&str, [u32; 2])], tried: &[u32]) -> StateSearch {
    StateSearch::group(&runs(&recording(empty_files), tried)).remove(0)
}

#[test]
fn a_window_has_the_changes_at_the_edges_that_are_known() {
    let known = search(&[], &[3, 4, 5, 6, 7]);
    assert_eq!(known.failures[0].title(), "states 4 to 6: it does not start");
    assert_eq!(
        known.failures[0].details(),
        [
            "the window is open for 3.00 s, from 3.00 s to 6.00 s",
            "  it opens with: /a/new became 4",
            "  it closes with: /a/new became 7"
        ]
    );
    assert_eq!(
        search(&[], &[1, 5, 6, 7]).failures[0].details(),
        ["the window is open for at least 2.00 s, from 4.00 s to 6.00 s", "  it closes with: /a/new became 7"]
    );
}

#[test]
fn a_file_is_the_cause_only_if_the_failure_comes_and_goes_with_it_alone() {
    // These files change where the failure ends.
    let cause = |files: &[(&str, [u32; 2])], changed: &[&str], tried: &[u32]| {
        let mut recording = recording(files);
        let change = |path: &&str| Change { path: (*path).to_owned(), kind: ChangeKind::Replaced };
        recording.states[6].changes = changed.iter().map(change).collect();
        StateSearch::group(&runs(&recording, tried)).remove(0).failures.remove(0).file.map(|file| file.path)
    };
    let (exact, longer) = (("/settings", [4, 6]), ("/unused.sh", [4, 7]));
    let edges = [3, 4, 6, 7];

    assert_eq!(cause(&[longer, exact], &["/settings"], &edges).as_deref(), Some("/settings"));
    assert_eq!(cause(&[longer], &["/settings"], &edges), None);
    assert_eq!(cause(&[exact, ("/twin", [4, 6])], &["/settings", "/twin"], &edges), None);
    assert_eq!(cause(&[exact], &["/settings", "/data"], &edges), None, "the other change may end the failure");
    assert_eq!(cause(&[exact], &["/settings"], &[4, 6, 7]), None, "the state before it may fail too");

    let details = search(&[longer, exact], &[4]).failures[0].details();
    assert_eq!(details.last().unwrap(), "damaged in state 4: /unused.sh is empty; /settings is empty");
}

#[test]
fn a_search_that_leaves_states_out_names_the_longest_stretch() {
    assert_eq!(search(&[], &Vec::from_iter(1..=9)).notes(), [""; 0]);
    assert_eq!(
        search(&[], &[2, 7]).notes(),
        ["the longest stretch without a tried state is 4.00 s, from 2.00 s to 6.00 s, and has 4 states"]
    );
}

#[test]
fn the_edges_of_a_window_may_have_been_booted_in_another_recording() {
    let first = Recording { id: "b".to_owned(), ..recording(&[]) };
    let mut second = Recording { id: "a".to_owned(), order: WriteOrder::Program, ..recording(&[]) };
    (second.states[4].digest, second.states[3].digest, second.states[5].digest) = (Some(99), Some(1), Some(7));
    second.mark_repeats(std::slice::from_ref(&first));

    let searches = StateSearch::group(&[runs(&second, &[5]), runs(&first, &[2, 8])].concat());

    assert_eq!(searches[1].title(), "a power cut in  (program order): 1 new state found, 1 tried, 0 left out");
    assert_eq!(searches[1].notes(), [""; 0]);
    assert_eq!(
        searches[1].failures[0].details(),
        [
            "the window is open for 1.00 s, from 4.00 s to 5.00 s",
            "  it opens with: /a/new became 5",
            "  it closes with: /a/new became 6"
        ]
    );
}

#[test]
fn a_failure_that_needs_a_lost_write_says_so_and_has_no_window() {
    let mut recording = recording(&[]);
    let lost_write = Some(Box::new(LostWrite { target: "/db".to_owned(), whole_state: 9, ..LostWrite::default() }));
    recording.cache_states.push(DiskState { lost_write, ..DiskState::default() });
    let details = |tried: &[u32]| StateSearch::group(&runs(&recording, tried))[0].failures[0].details();

    assert_eq!(details(&[9, 10]), ["this needs a disk that loses its cache: state 10 lacks a write to /db"]);
    assert!(details(&[5, 10])[0].starts_with("the window is open for at least 1.00 s"));
}
