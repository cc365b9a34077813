use std::fs::{self, File};
use std::io::Write as _;

use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::*;
use crate::testing::{Record, State};
use crate::{Bounds, Filter, Outcome, bundle, pack};

fn store(state: &State) -> Store {
    Store::open(state.path()).unwrap().0
}

fn ids(store: &Store) -> Vec<String> {
    store.runs(&Filter::default(), 100).unwrap().into_iter().map(|listed| listed.run.id).collect()
}

fn zip(path: &Utf8Path, members: &[(&str, &[u8])]) {
    let mut archive = ZipWriter::new(File::create(path).unwrap());
    for (name, bytes) in members {
        archive.start_file(*name, SimpleFileOptions::default()).unwrap();
        archive.write_all(bytes).unwrap();
    }
    archive.finish().unwrap();
}

#[test]
fn import_finds_nested_runs_and_is_idempotent() {
    let (here, there) = (State::new(), State::new());
    let one = there.add(&Record::new(1).failed("product", Some("FM-1")));
    there.add(&Record::new(2));
    fs::create_dir_all(one.join("nodes/server-1")).unwrap();
    fs::write(one.join("nodes/server-1/journal.log"), "lost leader").unwrap();
    std::os::unix::fs::symlink("/etc/passwd", one.join("link")).unwrap();
    let mut store = store(&here);
    assert_eq!(store.import(&one).unwrap().added, 1);
    let home = here.runs().join(Record::new(1).id());
    assert_eq!(fs::read_to_string(home.join("nodes/server-1/journal.log")).unwrap(), "lost leader");
    assert!(!home.join("link").exists());
    for from in [there.path().to_owned(), there.runs()] {
        let imported = store.import(&from).unwrap();
        assert_eq!(imported.added + imported.known, 2, "{imported:?}");
    }
    assert_eq!(ids(&store), [Record::new(2).id(), Record::new(1).id()]);
    assert_eq!(store.rebuild().unwrap().added, 2);
    assert!(!here.path().join("moving").exists());
}

#[test]
fn id_conflict_is_reported_and_other_runs_are_imported() {
    let (here, there) = (State::new(), State::new());
    here.add(&Record::new(1));
    there.add(&Record::new(1).failed("product", None));
    there.add(&Record::new(2));
    let mut store = store(&here);
    let imported = store.import(there.path()).unwrap();
    assert_eq!((imported.added, imported.refused_count), (1, 1));
    let (ours, theirs) = (here.runs().join(Record::new(1).id()), there.runs().join(Record::new(1).id()));
    assert!(imported.refused[0].contains(&format!("{ours} and {theirs}")), "{imported:?}");
    assert!(store.runs(&Filter::default(), 9).unwrap().iter().all(|listed| listed.run.outcome == Outcome::Passed));
}

#[test]
fn verdict_and_annotation_are_merged_in_any_order() {
    let (early, late) = (State::new(), State::new());
    early.add(&Record::new(1).unfinished());
    let mut annotated = store(&early);
    annotated.sync().unwrap();
    annotated.annotate(Record::new(1).id(), Some("the disk"), None).unwrap();
    late.add(&Record::new(1));
    for order in [[&early, &late, &early], [&late, &early, &late]] {
        let here = State::new();
        let mut store = store(&here);
        for from in order {
            store.import(from.path()).unwrap();
        }
        for _ in 0..2 {
            let run = store.run("last").unwrap().run;
            assert_eq!(run.outcome, Outcome::Passed);
            assert_eq!(run.annotation.and_then(|annotation| annotation.cause).as_deref(), Some("the disk"));
            store.rebuild().unwrap();
        }
    }
}

#[test]
fn import_restores_collected_logs() {
    let (here, there) = (State::new(), State::new());
    let log = |state: &State| state.runs().join(Record::new(1).id()).join("nodes/server-1/journal.log");
    there.add(&Record::new(1));
    fs::create_dir_all(log(&there).parent().unwrap()).unwrap();
    fs::write(log(&there), "lost leader").unwrap();
    let (mut store, mut theirs) = (store(&here), store(&there));
    theirs.sync().unwrap();
    theirs.annotate(Record::new(1).id(), Some("the disk"), None).unwrap();
    assert_eq!(store.import(there.path()).unwrap().added, 1);
    store.annotate(Record::new(1).id(), Some("the cable"), None).unwrap();
    let none = Bounds { runs: Some(0), ..Bounds::default() };
    assert_eq!(store.collect(none, false).unwrap().gone.len(), 1);
    assert!(!log(&here).exists());
    for (completed, known) in [(1, 0), (0, 1)] {
        let imported = store.import(there.path()).unwrap();
        assert_eq!((imported.added, imported.completed, imported.known), (0, completed, known));
        assert_eq!(fs::read_to_string(log(&here)).unwrap(), "lost leader");
        let run = store.run("last").unwrap().run;
        assert!(!run.is_only_result());
        assert_eq!(run.annotation.unwrap().cause.as_deref(), Some("the cable"), "the later one counts");
    }
    // A source with nothing new changes nothing.
    for state in [&mut store, &mut theirs] {
        state.collect(none, false).unwrap();
    }
    assert_eq!(store.import(there.path()).unwrap().known, 1);
}

#[test]
fn archive_members_cannot_escape_their_run_folder() {
    let here = State::new();
    let record = Record::new(1);
    let (header, verdict) = (record.header.to_string(), record.verdict.as_ref().unwrap().to_string());
    let path = here.path().join("a.zip");
    zip(
        &path,
        &[
            ("art/run.json", header.as_bytes()),
            ("art/verdict.json", verdict.as_bytes()),
            ("art/../../../evil", b"x"),
            ("art/nodes/../../evil", b"x"),
            ("/evil", b"x"),
            ("art\\nodes\\..\\..\\evil", b"x"),
            ("art\\..\\..\\..\\evil", b"x"),
            ("art/nodes/server-1/ip.txt", b"fine"),
        ],
    );
    let mut store = store(&here);
    assert_eq!(store.import(&path).unwrap().added, 1);
    let home = here.runs().join(record.id());
    let mut names: Vec<_> = fs::read_dir(&home).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["nodes", "run.json", "verdict.json"]);
    assert_eq!(fs::read_dir(here.runs()).unwrap().count(), 1);
    // An id with path traversal.
    let evil = Record::new(1).with("/run", "../../evil").header.to_string();
    zip(&path, &[("run.json", evil.as_bytes())]);
    let imported = store.import(&path).unwrap();
    assert!(imported.refused[0].contains("invalid run id"), "{imported:?}");
    zip(&path, &[("notes.txt", b"x")]);
    assert!(store.import(&path).unwrap_err().to_string().contains("it contains no run.json"));
    fs::write(&path, "PK, or not").unwrap();
    assert!(store.import(&path).unwrap_err().to_string().contains("a.zip: invalid or truncated zip archive"));
}

#[test]
fn damaged_pack_is_rejected() {
    let (here, there) = (State::new(), State::new());
    let folders = [there.add(&Record::new(1)), there.add(&Record::new(2).failed("product", None))];
    fs::write(folders[0].join("events.ndjson"), "{}\n".repeat(1000)).unwrap();
    let path = there.path().join("shard-1.pack");
    let list = pack::write(&path, "night", Some("1/2"), &folders).unwrap();
    let read = pack::read(&path).unwrap();
    assert_eq!((&read.list, read.runs.len(), list.units.len()), (&list, 2, 2));
    assert_eq!(read.runs[1].outcome, Outcome::Failed);
    let intact = fs::read(&path).unwrap();
    // A truncated or corrupted pack is rejected with an error that names it, and is never misread as different content.
    let mut store = store(&here);
    for at in (0..intact.len()).step_by(97) {
        fs::write(&path, &intact[..at]).unwrap();
        assert!(pack::read(&path).unwrap_err().to_string().contains("shard-1.pack"), "cut at {at}");
        let mut altered = intact.clone();
        altered[at] ^= 0x20;
        fs::write(&path, altered).unwrap();
        match pack::read(&path) {
            Err(error) => assert!(error.to_string().contains("shard-1.pack"), "{error}"),
            // Some bytes have no meaning, such as a file's date.
            Ok(pack) => assert_eq!((&pack.list, &pack.runs), (&read.list, &read.runs)),
        }
    }
    fs::write(&path, &intact).unwrap();
    assert_eq!(store.import(&path).unwrap().added, 2);
    assert_eq!(store.import(&path).unwrap().known, 2);
}

#[test]
fn missing_or_unlisted_run_in_a_pack_is_reported() {
    let there = State::new();
    let folder = there.add(&Record::new(1));
    let path = there.path().join("a.pack");
    let list = pack::write(&path, "night", None, &[folder]).unwrap();
    let list = serde_json::to_vec(&list).unwrap();
    let (one, two) = (Record::new(1), Record::new(2));
    let home = |record: &Record, file: &str| format!("runs/{}/{file}", record.id());
    let parts = |record: &Record| {
        (record.header.to_string().into_bytes(), record.verdict.as_ref().unwrap().to_string().into_bytes())
    };
    let read_error = |members: &[(&str, &[u8])]| {
        zip(&path, members);
        pack::read(&path).unwrap_err().to_string()
    };
    assert!(read_error(&[("pack.json", &list)]).contains("run 20261217T000100Z-smoke-l0001 is missing"));
    let (header, verdict) = parts(&one);
    let (other, _) = parts(&two);
    let (at, at_verdict, at_other) = (home(&one, "run.json"), home(&one, "verdict.json"), home(&two, "run.json"));
    let intact: [(&str, &[u8]); 3] = [("pack.json", &list), (&at, &header), (&at_verdict, &verdict)];
    assert!(read_error(&intact[..2]).contains("was modified"));
    let more = [intact[0], intact[1], intact[2], (&at_other, &other)];
    assert!(read_error(&more).contains("is not listed in pack.json"));
    assert!(read_error(&intact[1..]).contains("not a pack"));
}

#[test]
fn bundle_can_be_imported_and_unpacked() {
    let (here, there) = (State::new(), State::new());
    let folder = there.add(&Record::new(1).failed("product", Some("FM-1")));
    fs::create_dir_all(folder.join("nodes/server-1")).unwrap();
    fs::write(folder.join("nodes/server-1/journal.log"), "--token=hunter2hunter2\n").unwrap();
    fs::write(folder.join("nodes/server-1/other.log"), b"\xff is no text").unwrap();
    let path = there.path().join("a.zip");
    let bundled = bundle::write(&path, &folder, "<p>", &support::text::redact::Redactor::new()).unwrap();
    assert_eq!((bundled.files, bundled.redacted), (4, vec!["nodes/server-1/journal.log".to_owned()]));
    assert_eq!(store(&here).import(&path).unwrap().added, 1);
    let unpacked = bundle::unpack(&path, &here.path().join("unpacked")).unwrap();
    let [home] = &unpacked[..] else { panic!("{unpacked:?}") };
    assert_eq!(read_run(home).unwrap().id, Record::new(1).id());
    let read = |name: &str| fs::read(home.join("nodes/server-1").join(name)).unwrap();
    assert_eq!(read("journal.log"), b"--token=[redacted]\n");
    assert_eq!(read("other.log"), b"\xff is no text");
    assert!(!home.join("report.html").exists());
}

#[test]
fn member_larger_than_its_declared_size_is_rejected() {
    let here = State::new();
    let path = here.path().join("a.zip");
    let header = Record::new(1).header.to_string();
    let bomb = vec![b'x'; 1 << 20];
    zip(&path, &[("run.json", header.as_bytes()), ("nodes/a/journal.log", &bomb)]);
    // Make every size field claim 16 bytes.
    let mut bytes = fs::read(&path).unwrap();
    let size = (1_u32 << 20).to_le_bytes();
    let places: Vec<usize> = (0..bytes.len() - 4).filter(|at| bytes[*at..at + 4] == size).collect();
    assert!(!places.is_empty());
    for at in places {
        bytes[at..at + 4].copy_from_slice(&16_u32.to_le_bytes());
    }
    fs::write(&path, bytes).unwrap();
    let error = bundle::unpack(&path, &here.path().join("unpacked")).unwrap_err().to_string();
    assert!(error.contains("nodes/a/journal.log: file is corrupt"), "{error}");
}

#[test]
fn excessive_duration_is_rejected_and_other_runs_are_imported() {
    let (here, there) = (State::new(), State::new());
    let mut endless = Record::new(1).failed("product", None);
    endless.verdict.as_mut().unwrap()["elapsed_ms"] = u64::MAX.into();
    there.add(&endless);
    there.add(&Record::new(2).failed("product", None));
    let mut store = store(&here);
    let imported = store.import(there.path()).unwrap();
    assert_eq!((imported.added, imported.refused_count), (1, 1));
    let id = endless.id();
    assert!(imported.refused[0].contains(id) && imported.refused[0].contains("more than a year"), "{imported:?}");
    assert_eq!(store.lost_time(&Filter::default()).unwrap()[0].failures, 1);
    assert_eq!(store.totals().unwrap()[0].runs, 1);
}

#[test]
fn import_is_size_limited_and_resumable() {
    let (here, there) = (State::new(), State::new());
    for minute in 0..3 {
        fs::write(there.add(&Record::new(minute)).join("output.log"), vec![b'x'; 100_000]).unwrap();
    }
    let mut store = store(&here);
    for (added, known, refused) in [(1, 0, 2), (1, 1, 1), (1, 2, 0), (0, 3, 0)] {
        let imported = store.import_at_most(there.path(), 150_000).unwrap();
        assert_eq!((imported.added, imported.known, imported.refused_count), (added, known, refused), "{imported:?}");
        assert!(imported.refused.iter().all(|why| why.contains("run the import again")), "{imported:?}");
    }
}

#[test]
fn oversized_files_are_reported() {
    let (here, there) = (State::new(), State::new());
    let folder = there.add(&Record::new(1));
    File::create(folder.join("journal.log")).unwrap().set_len(crate::find_runs::FILE_BYTES_MAX + 1).unwrap();
    let packed = there.path().join("a.zip");
    let list = pack::write(&packed, "night", None, std::slice::from_ref(&folder)).unwrap();
    assert_eq!(list.units[0].left_out, ["journal.log"]);
    let named = [format!("{}/journal.log", Record::new(1).id())];
    for from in [folder, packed] {
        let here = State::new();
        let imported = store(&here).import(&from).unwrap();
        assert_eq!((imported.added, imported.left_out_count, &imported.left_out[..]), (1, 1, &named[..]), "{from}");
    }
    let mut store = store(&here);
    store.import(there.path()).unwrap();
    assert_eq!(
        store.import(there.path()).unwrap().left_out_count,
        0,
        "nothing is left out of a run that is here already"
    );
}

#[test]
fn windows_archive_is_imported_and_fifo_is_rejected() {
    let here = State::new();
    let (path, header) = (here.path().join("a.zip"), Record::new(1).header.to_string());
    zip(&path, &[("runs\\one\\run.json", header.as_bytes()), ("runs\\one\\nodes\\a\\journal.log", b"lost leader")]);
    assert_eq!(store(&here).import(&path).unwrap().added, 1);
    let log = here.runs().join(Record::new(1).id()).join("nodes/a/journal.log");
    assert_eq!(fs::read_to_string(log).unwrap(), "lost leader");
    let pipe = here.path().join("pipe");
    nix::unistd::mkfifo(pipe.as_std_path(), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let refused = store(&here).import(&pipe).unwrap_err().to_string();
    assert!(refused.contains("not a folder or a regular file"), "{refused}");
}

#[test]
fn run_is_replaced_before_the_old_copy_is_deleted() {
    let (here, there) = (State::new(), State::new());
    let ours = here.add(&Record::new(1).unfinished());
    // Nested deeper than the removal limit, to simulate an import that is interrupted while deleting the local copy.
    fs::create_dir_all(ours.join("d/".repeat(210))).unwrap();
    there.add(&Record::new(1));
    let mut store = store(&here);
    assert_eq!(store.import(there.path()).unwrap().completed, 1);
    assert_eq!(read_run(&ours).unwrap().outcome, Outcome::Passed);
}

#[test]
fn most_complete_copy_in_one_import_wins() {
    let record = Record::new(1);
    // The complete run sorts first, then last.
    for name in ["a", "z"] {
        let (here, there) = (State::new(), State::new());
        let copy = |record: &Record, name: &str| record.write(&there.path().join(name));
        fs::write(copy(&record, name).join("journal.log"), "lost leader").unwrap();
        copy(&record, "only-its-result");
        copy(&record.clone().unfinished(), "without-its-verdict");
        let mut store = store(&here);
        let imported = store.import(there.path()).unwrap();
        assert_eq!((imported.added, imported.completed + imported.known), (1, 2), "{imported:?}");
        let run = store.run("last").unwrap().run;
        assert!(run.outcome == Outcome::Passed && !run.is_only_result(), "{run:?}");
        assert!(here.runs().join(record.id()).join("journal.log").exists());
    }
}
