//! The search for a guest that is coming up.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::testing::{ConnectionMode, Sshd};
use crate::tests::{LONG, eventually, shorter_than};
use crate::*;

/// Starts connecting. Returns the signals that set the pace, and the task.
fn searching(sshd: &Sshd, slowdown: f64) -> (Arc<BootSignals>, tokio::task::JoinHandle<Result<Guest, GuestError>>) {
    let target = SshTarget { slowdown, ..sshd.target() };
    let seen = Arc::new(BootSignals::default());
    let signals = Arc::clone(&seen);
    (seen, tokio::spawn(async move { Guest::connect_with_signals(target, LONG, &signals).await }))
}

#[tokio::test]
async fn a_guest_that_refuses_at_first_is_found_soon_after_it_listens() {
    let sshd = Sshd::start_with(generate_ed25519("h").unwrap(), ConnectionMode::Refusing);
    let connecting = tokio::spawn(Guest::connect(sshd.target(), LONG));
    eventually("the fifth attempt", || sshd.accepted() >= 5).await;
    sshd.set(ConnectionMode::Open);
    let opened = Instant::now();
    connecting.await.unwrap().unwrap();
    shorter_than(opened, 10_000, "finding the guest");
}

#[tokio::test]
async fn a_guest_that_is_silent_at_first_is_found_without_a_storm() {
    let sshd = Sshd::start_with(generate_ed25519("h").unwrap(), ConnectionMode::Silent);
    let connecting = tokio::spawn(Guest::connect(sshd.target(), LONG));
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert!(sshd.accepted() <= 5, "{} attempts", sshd.accepted());
    sshd.set(ConnectionMode::Open);
    let opened = Instant::now();
    connecting.await.unwrap().unwrap();
    shorter_than(opened, 10_000, "finding the guest");
}

#[tokio::test]
async fn a_guest_that_is_watched_is_left_alone_until_its_network_is_up() {
    let sshd = Sshd::start_with(generate_ed25519("h").unwrap(), ConnectionMode::Open);
    let (seen, connecting) = searching(&sshd, 4.0);
    tokio::time::sleep(Duration::from_millis(700)).await;
    assert_eq!(sshd.accepted(), 0, "each would have cost the guest a process");
    let signalled_at = Instant::now();
    seen.up();
    connecting.await.unwrap().unwrap();
    // Without a report, the search would begin after a minute.
    shorter_than(signalled_at, 10_000, "a connection to a guest that is up");
}

#[tokio::test]
async fn unwatchable_guest_is_tried_immediately() {
    let sshd = Sshd::start_with(generate_ed25519("h").unwrap(), ConnectionMode::Open);
    let (seen, connecting) = searching(&sshd, 4.0);
    let signalled_at = Instant::now();
    seen.connect_now();
    connecting.await.unwrap().unwrap();
    shorter_than(signalled_at, 10_000, "a connection to a guest nobody sees");
}

/// The clock is paused: tokio moves it on when nothing else happens, so that the test takes no 15 s.
#[tokio::test(start_paused = true)]
async fn guest_whose_network_is_never_seen_is_tried_anyway() {
    let sshd = Sshd::start_with(generate_ed25519("h").unwrap(), ConnectionMode::Silent);
    let began = tokio::time::Instant::now();
    let (_seen, connecting) = searching(&sshd, 1.0);
    eventually("a connection", || sshd.accepted() >= 1).await;
    assert!(began.elapsed() >= Duration::from_secs(15), "{:?}", began.elapsed());
    connecting.abort();
}

#[tokio::test]
async fn once_it_is_up_connections_follow_closely() {
    let sshd = Sshd::start_with(generate_ed25519("h").unwrap(), ConnectionMode::Silent);
    // Without reports, attempts would be 1.6 s apart.
    let (seen, connecting) = searching(&sshd, 4.0);
    seen.up();
    // The first connection may come before the guest has its address, so that others have to follow soon.
    eventually("the first attempt", || sshd.accepted() >= 1).await;
    let first = Instant::now();
    eventually("the fourth attempt", || sshd.accepted() >= 4).await;
    shorter_than(first, 2_500, "three attempts that follow closely");
    sshd.set(ConnectionMode::Open);
    connecting.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_guest_that_never_answers_is_unreachable_at_the_deadline() {
    for door in [ConnectionMode::Silent, ConnectionMode::Refusing] {
        let sshd = Sshd::start_with(generate_ed25519("h").unwrap(), door);
        let started = Instant::now();
        let error = Guest::connect(sshd.target(), Duration::from_millis(600)).await.unwrap_err();
        assert!(matches!(&error, GuestError::Unreachable { attempts, .. } if *attempts >= 1), "{error}");
        assert!(started.elapsed() >= Duration::from_millis(600));
        shorter_than(started, 1_500, "giving up");
        let error = Guest::connect_once(sshd.target(), Duration::from_millis(200)).await.unwrap_err();
        assert!(matches!(error, GuestError::Unreachable { attempts: 1, .. }), "{error}");
    }
}

#[tokio::test]
async fn powered_off_vm_is_not_contacted() {
    let sshd = Sshd::start();
    let guest = sshd.guest().await;
    let mut lines = guest.stream("exec sleep 1000").await.unwrap();
    guest.switched_off().await;
    assert!(matches!(lines.next().await, Some(StreamItem::End(StreamEnd::Lost { .. }))));
    let accepted = sshd.accepted();
    let patient = guest.clone();
    let waiting = tokio::spawn(async move { patient.exec("echo on", LONG).await });
    let error = guest.exec("true", Duration::from_millis(700)).await.unwrap_err();
    assert_eq!(sshd.accepted(), accepted, "{error}");
    guest.switched_on();
    assert_eq!(waiting.await.unwrap().unwrap().stdout, b"on\n");
}

#[tokio::test]
async fn accepted_connection_gets_more_time_and_no_second_is_opened() {
    let sshd = Sshd::start_with(generate_ed25519("h").unwrap(), ConnectionMode::Silent);
    let (seen, connecting) = searching(&sshd, sshd.target().slowdown);
    seen.up();
    eventually("connections that follow closely", || sshd.accepted() >= 3).await;
    seen.accepted();
    // Connections that are on their way still arrive. After that, several more would follow in the time that is observed.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let accepted = sshd.accepted();
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(sshd.accepted(), accepted, "a starved guest was given more to do");
    connecting.abort();
}
