//! Tests of servers that do not become members of etcd, and of those that only need another attempt.

use crate::classifier::{EXIT, Run, UP};
use crate::logs::{self, answer};
use verdict::{Blame, Context, Fatal, Health, Verdict};

const RESTARTED_EMPTY: &str = r#"{"level":"info","caller":"etcdserver/bootstrap.go:599","msg":"restarting local member","local-member-id":"51c0de51c0de","commit-index":0}"#;
const NO_PEERS: &str = r#"{"level":"info","logger":"raft","msg":"newRaft 51c0de51c0de [peers: [], term: 0, commit: 0, applied: 0, lastindex: 0, lastterm: 0]"}"#;
const RESTARTED: &str = r#"{"level":"info","caller":"etcdserver/bootstrap.go:599","msg":"restarting local member","local-member-id":"51c0de51c0de","commit-index":3}"#;
const NO_PEERS_YET: &str = r#"{"level":"info","logger":"raft","msg":"newRaft 51c0de51c0de [peers: [], term: 2, commit: 3, applied: 0, lastindex: 3, lastterm: 2]"}"#;
const DEADLINE: &str =
    r#"level=fatal msg="Error: starting kubernetes: failed to start cluster: context deadline exceeded""#;
const HAS_SERVER: &str = r#"level=info msg="Successfully reconciled with remote datastore""#;
const ELECTED: &str =
    r#"{"level":"info","logger":"raft","msg":"raft.node: 51c0de51c0de elected leader 7e57ab1e at term 2"}"#;

const EMPTY_START: &[&str] = &[RESTARTED_EMPTY, NO_PEERS, DEADLINE, EXIT];

/// A run in which server-1 logs each group of lines 15 seconds after the one before, following a power cut. Also
/// returns what has ended the wait.
fn after_power_cut(starts: &[&[&str]]) -> (Run, Option<Fatal>) {
    let mut run = Run::new();
    run.classifier.begin_disturbance(None);
    let mut fatal = None;
    for (second, lines) in (0..).step_by(15).zip(starts) {
        for line in *lines {
            fatal = fatal.or(run.log(second, "server-1", line));
        }
    }
    let much_later = run.at(3600);
    fatal = fatal.or(run.classifier.poll(much_later));
    (run, fatal)
}

fn failed(run: &Run) -> Verdict {
    run.classifier.conclude(&Context { health: Health::Failed, ..Context::default() })
}

#[test]
fn a_second_start_without_members_ends_the_wait() {
    let (run, fatal) = after_power_cut(&[EMPTY_START, EMPTY_START]);
    let fatal = fatal.unwrap();
    assert_eq!((fatal.rule.as_str(), fatal.attribution), ("no members at each start", Blame::Product));

    for verdict in [failed(&run), run.classifier.conclude(&Context::default())] {
        assert_eq!((answer(&verdict).as_str(), verdict.attribution), ("ETCD-HALF-MADE", Some(Blame::Product)));
        assert!(logs::read(&verdict).contains("peers: [], term: 0"), "{verdict}");
    }
}

#[test]
fn one_start_without_members_is_named_but_does_not_end_the_wait() {
    let (run, fatal) = after_power_cut(&[&[NO_PEERS], EMPTY_START]);
    assert_eq!((answer(&failed(&run)).as_str(), fatal), ("ETCD-HALF-MADE", None));
}

#[test]
fn an_etcd_that_has_or_can_get_members_is_waited_for() {
    let slow_first_start: &[&str] = &[NO_PEERS, DEADLINE, EXIT];
    let slow_restart: &[&str] = &[RESTARTED, NO_PEERS_YET, DEADLINE, EXIT];
    let cases: [&[&[&str]]; 5] = [
        &[&[NO_PEERS, ELECTED, UP]],
        &[slow_first_start, slow_restart, slow_restart, slow_restart, slow_restart],
        &[&[HAS_SERVER], EMPTY_START, EMPTY_START, EMPTY_START],
        &[EMPTY_START, EMPTY_START, &[HAS_SERVER], EMPTY_START],
        &[EMPTY_START, &[RESTARTED_EMPTY, NO_PEERS], &[ELECTED]],
    ];
    for starts in cases {
        let (run, fatal) = after_power_cut(starts);
        assert_eq!(fatal, None, "{starts:?}");
        assert_ne!(answer(&failed(&run)), "ETCD-HALF-MADE", "{starts:?}");
    }
}
