use std::time::Duration;

use camino::Utf8Path;

use super::testing::Bench;
use super::*;
use guest::testing::{ConnectionMode, Sshd};
use guest::{Guest, generate_ed25519};
use record::testing::{read, warnings};

#[tokio::test]
async fn a_burst_of_events_is_bounded_in_the_folder_and_counted() {
    let bench = Bench::new().await;
    let recorder = bench.pump.recorder();
    let stream = Stream::qmp("server-1");
    for n in 0..1000 {
        recorder.note(&stream, "BLOCK_IO_ERROR", &format!("QMP BLOCK_IO_ERROR {{\"n\":{n}}}"));
    }
    recorder.note(&stream, "RESET", "QMP RESET {}");
    recorder.note(&Stream::vde(), "end", "switch a: vde_switch killed by signal 9\nwhat it said");
    let record = bench.record.clone();
    let classifier = bench.pump.finish().await.classifier;
    let lines = read(&record, "nodes/server-1/qmp.log").await;
    assert_eq!(lines.lines().count(), 12, "{lines}");
    assert!(lines.contains("BLOCK_IO_ERROR: 990 more since "), "{lines}");
    assert!(lines.contains("Z QMP RESET {}"), "{lines}");
    assert_eq!(read(&record, "vde.log").await.lines().count(), 2);
    assert!(classifier.observed() >= 14);
}

#[tokio::test]
async fn refused_lost_and_reestablished_connections_are_logged_with_counts() {
    let bench = Bench::new().await;
    let sshd = Sshd::start_with(generate_ed25519("host").unwrap(), ConnectionMode::Refusing);
    let mut target = sshd.target();
    target.events = bench.pump.recorder().ssh_events("server-1");
    let connecting = tokio::spawn(Guest::connect(target, Duration::from_secs(30)));
    while sshd.accepted() < 20 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    sshd.set(ConnectionMode::Open);
    let guest = connecting.await.unwrap().unwrap();
    let first = bench.read("nodes/server-1/ssh.log").await;
    assert_eq!(first.lines().count(), 2, "{first}");
    let count: u64 = first.split(' ').nth(1).unwrap().parse().unwrap();
    assert!(count >= 19, "{first}");
    assert!(first.contains("(ended-before-banner)") && first.contains("connected after"), "{first}");
    sshd.kill_sessions();
    // The next operation notices the lost connection at the latest.
    while guest.exec("true", Duration::from_secs(10)).await.is_err() {}
    let all = bench.read("nodes/server-1/ssh.log").await;
    assert!(all.contains(" connection lost: "), "{all}");
    assert_eq!(all.matches("connected after").count(), 2, "{all}");
    // None of this is a sign of a failure mode, since every guest boots like that.
    assert!(bench.guard.alarm().is_none());
    let classifier = bench.pump.finish().await.classifier;
    let passed = verdict::Context { health: verdict::Health::Failed, ..verdict::Context::default() };
    let verdict = classifier.conclude(&passed);
    assert_eq!((verdict.id, verdict.look_alike), (None, None));
}

#[tokio::test]
async fn unreadable_console_warns_once_and_last_qemu_output_is_read() {
    let mut bench = Bench::new().await;
    let record = bench.record.clone();
    let lab = tempfile::tempdir().unwrap();
    // A folder can be opened, but not read.
    let console = Utf8Path::from_path(lab.path()).unwrap().to_owned();
    let stderr = console.join("server-1.stderr");
    bench.pump.follow_console("server-1", console, "mark");
    bench.pump.follow_qemu("server-1", stderr.clone());
    let mut reported = bench.warnings();
    while reported.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
        reported = bench.warnings();
    }
    assert!(reported.len() == 1 && reported[0].contains("failed to read the console log"), "{reported:?}");
    std::fs::write(&stderr, "qemu-system-x86_64: failed to initialize kvm: Permission denied\n").unwrap();
    // This polls the console once more.
    let classifier = bench.pump.finish().await.classifier;
    assert_eq!(warnings(&mut bench.events), Vec::<String>::new());
    let failed = verdict::Context { health: verdict::Health::Failed, ..verdict::Context::default() };
    assert_eq!(classifier.conclude(&failed).look_alike.map(|known| known.id), Some("NO-KVM".to_owned()));
    let kept = read(&record, "nodes/server-1/qemu.log").await;
    assert_eq!(kept, "qemu-system-x86_64: failed to initialize kvm: Permission denied\n");
}

/// QEMU's output is recorded like a journal: complete, redacted and without terminal control sequences.
#[tokio::test]
async fn console_is_recorded_up_to_its_unterminated_last_line() {
    let mut bench = Bench::new().await;
    let record = bench.record.clone();
    let lab = tempfile::tempdir().unwrap();
    let raw = Utf8Path::from_path(lab.path()).unwrap().join("server-1.console");
    bench.pump.follow_console("server-1", raw.clone(), "mark");
    let mut output = "\x1b[31m[ 1.0] red\x1b[0m\r\n\x1b]0;owned\x07 K3S_TOKEN=secret\n".to_owned();
    // This is more than one poll reads, and all of it is written just before the end.
    for n in 0..100 {
        output.push_str(&format!("[ 2.0] numbered {n} {}\n", "x".repeat(7000)));
    }
    std::fs::write(&raw, output + "broken off in").unwrap();
    let _ = bench.pump.finish().await;
    let kept = read(&record, "nodes/server-1/console.log").await;
    let lines: Vec<&str> = kept.lines().collect();
    assert_eq!(lines[0], "[ 1.0] red");
    assert!(lines[1].ends_with("K3S_TOKEN=[redacted]") && !lines[1].contains('\x1b'), "{}", lines[1]);
    assert_eq!((lines.len(), *lines.last().unwrap()), (103, "broken off in"));
}

/// This happens on a starved host, or when a disk stalls.
#[tokio::test]
async fn files_not_read_in_time_cause_a_warning() {
    let mut bench = Bench::new().await;
    let lab = tempfile::tempdir().unwrap();
    let console = Utf8Path::from_path(lab.path()).unwrap().join("server-1.console");
    // Opening a FIFO blocks until it has a writer.
    nix::unistd::mkfifo(console.as_std_path(), nix::sys::stat::Mode::S_IRWXU).unwrap();
    bench.pump.follow_console("server-1", console.clone(), "mark");
    bench.pump.follow_qemu("server-1", console.with_extension("stderr"));
    let _ = bench.pump.finish().await;
    drop(std::fs::OpenOptions::new().write(true).open(console).unwrap());
    let reported = warnings(&mut bench.events);
    assert_eq!(reported, ["ran out of time reading 1 of QEMU's log files; their last lines may be missing"]);
}

#[tokio::test]
async fn missed_samples_are_skipped() {
    let bench = Bench::new().await;
    let record = bench.record.clone();
    // Lets the first sample be taken.
    tokio::task::yield_now().await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60)).await;
    tokio::time::resume();
    let _ = bench.pump.finish().await;
    let samples = read(&record, "host.ndjson").await;
    assert!((1..=4).contains(&samples.lines().count()), "{samples}");
}

#[tokio::test]
async fn a_recorder_outlives_the_verdict() {
    let bench = Bench::new().await;
    let recorder = bench.pump.recorder();
    let record = bench.record.clone();
    let _ = bench.pump.finish().await;
    recorder.note(&Stream::qmp("server-1"), "SHUTDOWN", "QMP SHUTDOWN {}");
    let lines = read(&record, "nodes/server-1/qmp.log").await;
    assert!(lines.contains("QMP SHUTDOWN"), "{lines}");
}

/// Waits up to `limit` for the next clock measurement.
async fn measured(bench: &mut Bench, limit: Duration) -> Option<()> {
    let next = async {
        loop {
            if matches!(bench.events.recv().await?.event, EventKind::ClockMeasured { .. }) {
                return Some(());
            }
        }
    };
    tokio::time::timeout(limit, next).await.ok()?
}

#[tokio::test]
async fn early_measurement_is_deferred_and_the_final_one_is_immediate() {
    let mut bench = Bench::new().await;
    let sshd = Sshd::start();
    bench.pump.follow_journal(sshd.guest().await, Since::Boot, std::future::ready(()));
    // Nothing else causes a measurement here. The last one must come before the pause is over.
    let (soon, at_last) = (Duration::from_millis(300), clock::PAUSE - Duration::from_millis(500));
    measured(&mut bench, Duration::from_secs(20)).await.expect("the guest's clock is measured as soon as it answers");
    let recorder = bench.pump.recorder();
    recorder.measure_clocks();
    recorder.measure_clocks();
    assert_eq!(measured(&mut bench, soon).await, None, "it was just measured");
    tokio::time::pause();
    tokio::time::advance(clock::PAUSE).await;
    tokio::time::resume();
    measured(&mut bench, Duration::from_secs(20)).await.expect("what was asked for is forgotten");
    assert_eq!(measured(&mut bench, soon).await, None, "asked for twice, owed once");
    recorder.measure_clocks_at_once();
    measured(&mut bench, at_last).await.expect("the run is over before the pause is");
}

#[tokio::test]
async fn a_clock_that_is_being_set_is_recorded_when_that_is_done() {
    let mut bench = Bench::new().await;
    let sshd = Sshd::start();
    bench.pump.follow_journal(sshd.guest().await, Since::Boot, std::future::ready(()));
    measured(&mut bench, Duration::from_secs(20)).await.expect("the guest's clock is measured as soon as it answers");
    let recorder = bench.pump.recorder();
    let being_set = recorder.announce_setting_of_clocks();
    recorder.measure_clocks_at_once();
    assert_eq!(measured(&mut bench, Duration::from_secs(1)).await, None, "it is recorded before it is set");
    drop(being_set);
    measured(&mut bench, Duration::from_secs(20)).await.expect("it is not recorded after it was set");
}
