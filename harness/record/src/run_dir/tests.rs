use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use super::*;
use crate::event::Events;
use crate::testing::{header, read, run_dir, run_dir_with_events, warnings};

const LOG_BYTES_MAX: u64 = 1 << 20;

async fn create(state: &tempfile::TempDir) -> Result<RunDir, RecordError> {
    let (sink, _events) = EventSink::new();
    RunDir::create(Utf8Path::from_path(state.path()).unwrap(), &header(), &Redactor::new(), &sink).await
}

/// Creates a named pipe without a reader, so that writes block until it is read.
fn fifo(record: &RunDir, name: &str) -> Utf8PathBuf {
    let path = record.path().join(name);
    nix::unistd::mkfifo(path.as_std_path(), nix::sys::stat::Mode::S_IRWXU).unwrap();
    path
}

/// Waits until the writer is busy with a job.
async fn wait_until_busy(record: &RunDir) {
    while !record.producer.0.is_busy() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn secrets_are_redacted_in_documents() {
    let state = tempfile::tempdir().unwrap();
    let (sink, _events) = EventSink::new();
    let command = ["harness", "--k3s-base-url", "https://me:pw@mirror/k3s"].map(str::to_owned).to_vec();
    let header = RunHeader { command, ..header() };
    let state = Utf8Path::from_path(state.path()).unwrap();
    let run = RunDir::create(state, &header, &Redactor::new(), &sink).await.unwrap();
    let back: RunHeader = serde_json::from_str(&read(&run, "run.json").await).unwrap();
    assert_eq!(back.command[2], "https://me:[redacted]@mirror/k3s");
    // The secret is made known later, and through a clone.
    run.clone().redactor().learn(support::text::redact::Secret::new("a-later-secret")).unwrap();
    run.write_json("plan.json", &serde_json::json!({ "said": "a-later-\u{1b}[1msecret\"", "n": 1 })).await.unwrap();
    let back: serde_json::Value = serde_json::from_str(&read(&run, "plan.json").await).unwrap();
    assert_eq!(back, serde_json::json!({ "said": "[redacted]\"", "n": 1 }));
}

#[tokio::test]
async fn a_run_folder_is_private_and_holds_its_header_at_once() {
    let state = tempfile::tempdir().unwrap();
    let run = create(&state).await.unwrap();
    assert_eq!(fs::metadata(run.path()).unwrap().permissions().mode() & 0o777, 0o700);
    let text = fs::read_to_string(run.path().join("run.json")).unwrap();
    let back: RunHeader = serde_json::from_str(&text).unwrap();
    assert_eq!(back.lab, "abc");
    let mode = fs::metadata(run.path().join("run.json")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[tokio::test]
async fn two_runs_never_share_a_folder() {
    let state = tempfile::tempdir().unwrap();
    create(&state).await.unwrap();
    let again = create(&state).await.unwrap_err();
    assert!(again.to_string().starts_with("failed to create the run folder"), "{again}");
}

#[tokio::test]
async fn folder_is_removed_if_its_header_cannot_be_written() {
    let state = tempfile::tempdir().unwrap();
    let run = create(&state).await.unwrap();
    fs::remove_file(run.path().join("run.json")).unwrap();
    symlink("/dev/full", run.path().join(".run.json.part")).unwrap();
    run.write_json("run.json", &1).await.unwrap_err();
    assert!(!run.path().exists());
}

#[tokio::test]
async fn a_failed_write_leaves_no_part_behind_and_is_counted() {
    let state = tempfile::tempdir().unwrap();
    let (run, mut events, _sink) = run_dir_with_events(&state).await;
    fs::create_dir(run.path().join("plan.json")).unwrap();
    fs::write(run.path().join("plan.json/x"), "").unwrap();
    assert!(run.write_json("plan.json", &1).await.is_err());
    let left: Vec<_> = fs::read_dir(run.path()).unwrap().filter_map(Result::ok).map(|e| e.file_name()).collect();
    assert!(!left.iter().any(|name| name.to_string_lossy().ends_with(".part")), "{left:?}");
    assert_eq!(run.lost().unwrap().files["plan.json"], FileLost { records: 1, bytes: 2 });
    assert_eq!(warnings(&mut events).len(), 1);
}

#[tokio::test]
async fn records_are_redacted_printable_and_in_order() {
    let state = tempfile::tempdir().unwrap();
    let run = run_dir(&state).await;
    let (log, json) = (run.log("nodes/a/x.log", LOG_BYTES_MAX), run.json_log("x.ndjson", LOG_BYTES_MAX));
    for n in 0..1000 {
        log.line(format!("{n}"));
    }
    log.line("k3s --token s3cret \u{1b}[2J");
    json.line("{\"said\":\"K3S_TOKEN=s3cret \u{9b}2J\"}");
    run.write_detached("nodes/a/k3s.txt", "--token=s3cret\n\u{7}");
    run.write_json_detached("a.json", &"K3S_TOKEN=s3cret");
    run.write_verdict(false, |lost| lost.map_or("--token s3cret", |_| "lost")).await.unwrap();
    let text = read(&run, "nodes/a/x.log").await;
    let expected: String = (0..1000).map(|n| format!("{n}\n")).collect();
    assert_eq!(text, expected + "k3s --token [redacted] \\x1b[2J\n");
    assert_eq!(read(&run, "x.ndjson").await, "{\"said\":\"K3S_TOKEN=[redacted] \\u009b2J\"}\n");
    assert_eq!(read(&run, "nodes/a/k3s.txt").await, "--token=[redacted]\n\\x07");
    assert_eq!(read(&run, "a.json").await, "\"K3S_TOKEN=[redacted]\"\n");
    assert_eq!(read(&run, "verdict.json").await, "\"--token [redacted]\"\n");
    assert_eq!(run.lost(), None);
}

#[tokio::test]
async fn stalled_write_neither_blocks_callers_nor_loses_records() {
    let state = tempfile::tempdir().unwrap();
    let (run, mut events, _sink) = run_dir_with_events(&state).await;
    let path = fifo(&run, "blocked.log");
    let (blocked, other) = (run.log("blocked.log", LOG_BYTES_MAX), run.log("other.log", LOG_BYTES_MAX));
    let began = Instant::now();
    blocked.line("one");
    wait_until_busy(&run).await;
    for n in 0..1000 {
        other.line(format!("{n}"));
    }
    assert!(began.elapsed() < STALL_MAX, "the caller waits for the disk");
    let stalled = run.flush().await.unwrap_err();
    assert!(matches!(stalled, RecordError::Stalled { waiting: 1001, .. }), "{stalled}");
    other.line("last");
    let messages = warnings(&mut events);
    assert_eq!(messages.len(), 1, "{messages:?}");
    assert!(messages[0].starts_with("the run folder's disk has not responded for "), "{messages:?}");
    let reader = std::thread::spawn(move || fs::read_to_string(path).unwrap());
    assert_eq!(read(&run, "other.log").await.lines().count(), 1001);
    assert_eq!(run.lost(), None);
    let messages = warnings(&mut events);
    assert!(messages.len() == 1 && messages[0].contains("is responding again after "), "{messages:?}");
    drop((run, blocked, other));
    assert_eq!(reader.join().unwrap(), "one\n");
}

/// Fills the queue of a stuck writer with records of `bytes` bytes, ten times over.
async fn flood(bytes: usize) -> (RunDir, Events, Utf8PathBuf, u64, tempfile::TempDir) {
    let state = tempfile::tempdir().unwrap();
    let (run, events, _sink) = run_dir_with_events(&state).await;
    let path = fifo(&run, "blocked.log");
    run.log("blocked.log", LOG_BYTES_MAX).line("x");
    wait_until_busy(&run).await;
    let log = run.log("flood.log", u64::MAX);
    let records = 80 * 1024 * 1024 / (bytes + 160);
    let line = "y".repeat(bytes);
    for _ in 0..records {
        log.line(line.clone());
    }
    (run, events, path, records as u64, state)
}

#[tokio::test]
async fn full_queue_counts_drops_and_still_accepts_events_and_documents() {
    for bytes in [0, 100, 60_000] {
        let (run, mut events, path, records, _state) = flood(bytes).await;
        assert!(run.producer.0.bytes() <= 8 * 1024 * 1024, "{} bytes wait", run.producer.0.bytes());
        let messages = warnings(&mut events);
        let first = messages.iter().filter(|message| message.starts_with("flood.log is incomplete: ")).count();
        assert_eq!(first, 1, "{messages:?}");
        run.events().line("{}");
        run.write_json_detached("plan.json", &1);
        let reader = std::thread::spawn(move || fs::read_to_string(path).unwrap());
        let lost = run.write_verdict(false, |lost| lost).await.unwrap().unwrap();
        let flood = lost.files["flood.log"];
        assert_eq!(lost.files.len(), 1, "{lost:?}");
        let kept = read(&run, "flood.log").await.lines().count() as u64;
        assert_eq!(kept + flood.records, records, "{bytes}: each record is kept or counted");
        assert_eq!(flood.bytes, flood.records * (bytes as u64 + 1));
        assert_eq!(read(&run, "events.ndjson").await, "{}\n");
        let verdict: RecordsLost = serde_json::from_str(&read(&run, "verdict.json").await).unwrap();
        assert_eq!(verdict, lost);
        assert!(lost.line().contains(&format!("flood.log ({})", flood.records)), "{}", lost.line());
        drop(run);
        reader.join().unwrap();
    }
}

#[tokio::test]
async fn large_text_does_not_use_the_capacity_of_other_records() {
    let state = tempfile::tempdir().unwrap();
    let run = run_dir(&state).await;
    let path = fifo(&run, "blocked.log");
    run.log("blocked.log", LOG_BYTES_MAX).line("x");
    wait_until_busy(&run).await;
    // More than the queue's limit for other evidence.
    let text = "y".repeat(9 * 1024 * 1024);
    let written = ["a.txt", "b.txt"].map(|name| {
        let (run, text) = (run.clone(), text.clone());
        tokio::spawn(async move { run.write_large(name, text).await })
    });
    // The line that is being written, and the first of the texts.
    while run.waiting() < 2 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    run.log("journal.log", LOG_BYTES_MAX).line("one");
    run.write_json_detached("plan.json", &1);
    assert_eq!((run.waiting(), run.lost()), (4, None), "the second text is not in the queue yet");
    let reader = std::thread::spawn(move || fs::read_to_string(path).unwrap());
    for written in written {
        written.await.unwrap().unwrap();
    }
    assert_eq!(read(&run, "journal.log").await, "one\n");
    assert_eq!([read(&run, "a.txt").await.len(), read(&run, "b.txt").await.len()], [text.len(); 2]);
    drop(run);
    reader.join().unwrap();
}

#[tokio::test]
async fn full_disk_warns_once_per_file_and_later_writes_are_still_tried() {
    let state = tempfile::tempdir().unwrap();
    let (run, mut events, _sink) = run_dir_with_events(&state).await;
    symlink("/dev/full", run.path().join("full.log")).unwrap();
    symlink("/dev/full", run.path().join(".verdict.json.part")).unwrap();
    let log = run.log("full.log", LOG_BYTES_MAX);
    log.line("one");
    run.drain().await.unwrap();
    log.line("two");
    run.drain().await.unwrap();
    let messages = warnings(&mut events);
    assert_eq!(messages.len(), 1, "{messages:?}");
    assert!(messages[0].starts_with("full.log is incomplete: No space left on device"), "{messages:?}");
    fs::remove_file(run.path().join("full.log")).unwrap();
    fs::write(run.path().join("full.log"), "").unwrap();
    let error = run.write_verdict(false, |_| 1).await.unwrap_err();
    assert!(error.to_string().starts_with("failed to write "), "{error}");
    assert_eq!(run.write_verdict(false, |lost| lost).await.unwrap().unwrap().files.len(), 2);
}

#[tokio::test]
async fn deleted_log_is_recreated_and_its_lines_count_as_lost() {
    let state = tempfile::tempdir().unwrap();
    let (run, mut events, _sink) = run_dir_with_events(&state).await;
    let log = run.log("nodes/a/x.log", LOG_BYTES_MAX);
    log.line("one");
    log.line("two");
    assert_eq!(read(&run, "nodes/a/x.log").await, "one\ntwo\n");
    fs::remove_dir_all(run.path()).unwrap();
    log.line("three");
    assert_eq!(read(&run, "nodes/a/x.log").await, "three\n");
    assert_eq!(run.lost().unwrap().files["nodes/a/x.log"], FileLost { records: 2, bytes: 8 });
    assert_eq!(warnings(&mut events), ["nodes/a/x.log is incomplete: the file was deleted"]);
}

#[tokio::test]
async fn log_at_its_size_limit_keeps_earlier_lines() {
    let state = tempfile::tempdir().unwrap();
    let (run, mut events, _sink) = run_dir_with_events(&state).await;
    let log = run.log("x.log", 10);
    // The last line would fit, but the file has no gaps.
    for line in ["one", "two", "three", "4"] {
        log.line(line);
    }
    assert_eq!(read(&run, "x.log").await, "one\ntwo\n");
    assert_eq!(warnings(&mut events), ["x.log is incomplete: the file reached its size limit"]);
    assert_eq!(run.lost().unwrap().files["x.log"], FileLost { records: 2, bytes: 8 });

    log.line("five");
    assert_eq!(run.lost().unwrap().files["x.log"], FileLost { records: 3, bytes: 13 }, "it was not even queued");
}

#[tokio::test]
async fn write_verdict_once_keeps_an_existing_verdict() {
    let state = tempfile::tempdir().unwrap();
    let run = run_dir(&state).await;
    run.write_verdict(true, |_| "first").await.unwrap();
    run.write_verdict(true, |_| "second").await.unwrap();
    assert_eq!(read(&run, "verdict.json").await, "\"first\"\n");
    run.write_verdict(false, |_| "third").await.unwrap();
    assert_eq!(read(&run, "verdict.json").await, "\"third\"\n");
}

/// A run folder whose writer is blocked until the returned pipe is read. The runtime's clock is paused.
async fn blocked(state: &tempfile::TempDir) -> (RunDir, Events, Utf8PathBuf) {
    let (run, events, _sink) = run_dir_with_events(state).await;
    let path = fifo(&run, "blocked.log");
    run.log("blocked.log", LOG_BYTES_MAX).line("x");
    wait_until_busy(&run).await;
    tokio::time::pause();
    (run, events, path)
}

#[tokio::test]
async fn verdict_waits_minutes_for_a_slow_disk_and_says_so() {
    let state = tempfile::tempdir().unwrap();
    let (run, mut events, path) = blocked(&state).await;
    let mut written = Box::pin(run.write_verdict(false, |_| "kept"));
    tokio::time::timeout(Duration::from_secs(120), &mut written).await.unwrap_err();
    let expected = format!("waiting up to 3 minutes for the disk holding {}; press Ctrl-C to stop waiting", run.path());
    assert!(warnings(&mut events).contains(&expected));
    tokio::time::resume();
    let _reader = fs::File::open(path).unwrap();
    written.await.unwrap();
    assert_eq!(read(&run, "verdict.json").await, "\"kept\"\n");
}

#[tokio::test]
async fn wait_for_a_slow_disk_ends_at_its_deadline_or_on_haste() {
    let state = tempfile::tempdir().unwrap();
    let (run, _events, path) = blocked(&state).await;
    let waited_s = async || match run.write_verdict(false, |_| 1).await {
        Err(RecordError::Stalled { after, .. }) => after.as_secs(),
        other => panic!("{other:?}"),
    };
    assert_eq!(waited_s().await, 183);
    let signal = async {
        tokio::time::sleep(Duration::from_secs(20)).await;
        run.haste().request();
    };
    assert_eq!(tokio::join!(waited_s(), signal).0, 20);
    assert_eq!(waited_s().await, 3);
    fs::File::open(path).unwrap();
}
