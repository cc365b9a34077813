//! Several writers at once, and writers that are killed.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use crate::store::*;
use crate::testing::{Record, State};
use crate::{Filter, read_run};

/// The environment variable that passes the first minute of its runs and the state folder to the process to be killed.
const VICTIM: &str = "HISTORY_TEST_VICTIM";

fn quick_check(store: &Store) -> String {
    store.connection().query_row("PRAGMA quick_check", [], |row| row.get(0)).unwrap()
}

#[test]
fn index_can_be_created_concurrently() {
    const OPENERS: usize = 4;
    for _ in 0..100 {
        let state = State::new();
        let begin = std::sync::Barrier::new(OPENERS);
        std::thread::scope(|scope| {
            for _ in 0..OPENERS {
                scope.spawn(|| {
                    begin.wait();
                    Store::open(state.path()).unwrap();
                });
            }
        });
    }
}

#[test]
fn several_writers_at_once_lose_nothing() {
    const WRITERS: u32 = 4;
    const RUNS: u32 = 40;
    let state = State::new();
    let template = Record::new(0).run();
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (template, state) = (&template, &state);
            scope.spawn(move || {
                for n in 0..RUNS {
                    // Reopen the index each time, since every real run is a separate process.
                    let mut store = Store::open(state.path()).unwrap().0;
                    store.record(&IndexedRun { id: format!("w{writer}-{n}"), ..template.clone() }).unwrap();
                }
            });
        }
    });
    let store = Store::open(state.path()).unwrap().0;
    assert_eq!(store.count(&Filter::default()).unwrap().runs, u64::from(WRITERS * RUNS));
    assert_eq!(quick_check(&store), "ok");
}

/// Not a real test: the test below spawns it as a process that writes runs and prints their ids until it is killed.
#[test]
#[ignore = "a role that another test starts in a process of its own"]
fn victim() {
    let named = std::env::var(VICTIM).expect("only another test starts this one");
    let (first, state) = named.split_once(' ').unwrap();
    let state = Utf8Path::new(state);
    for minute in first.parse().unwrap().. {
        let run = read_run(&Record::new(minute).write(&state.join("runs"))).unwrap();
        Store::open(state).unwrap().0.record(&run).unwrap();
        println!("\nwritten {}", run.id);
    }
}

#[test]
fn a_writer_that_is_killed_loses_at_most_what_it_was_writing() {
    const KILLS: u32 = 20;
    let state = State::new();
    let seed = u64::from(SystemTime::UNIX_EPOCH.elapsed().unwrap().subsec_nanos()) | 1;
    let mut written = Vec::new();
    for kill in 0..KILLS {
        let mut victim = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "--ignored", "--nocapture", "store::tests::writers::victim"])
            .env(VICTIM, format!("{} {}", kill * 60, state.path()))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(victim.stdout.take().unwrap()).lines().map_while(Result::ok);
        let mut ids = output.by_ref().filter_map(|line| Some(line.strip_prefix("written ")?.to_owned()));
        written.push(ids.next().unwrap());
        let moment = Duration::from_micros(seed.wrapping_mul(u64::from(kill) * 2 + 1) % 20_000);
        std::thread::sleep(moment);
        victim.kill().unwrap();
        written.extend(ids);
        victim.wait().unwrap();
        let mut store = Store::open(state.path()).unwrap().0;
        assert_eq!(quick_check(&store), "ok", "seed {seed}, kill {kill}");
        for id in &written {
            assert_eq!(store.run(id).unwrap().run.id, *id, "seed {seed}, kill {kill}");
        }
        // The run that was being written is added from its folder, if that is complete.
        let synced = store.sync().unwrap();
        assert!(synced.added + synced.unreadable_count <= 1, "{synced:?}, seed {seed}, kill {kill}");
        if synced.unreadable_count > 0 {
            std::fs::remove_dir_all(state.runs()).unwrap();
            written.clear();
            store.sync().unwrap();
        }
    }
}
