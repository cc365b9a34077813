//! The relay's thread, between real switches and sockets that stand for guests.

use std::time::{Duration, Instant};

use kvm::relay::{Effect, Frames, Relay, RelayedNic, Shaping};
use kvm::{FRAME_MAX_BYTES, Supervisor, Switch};
use nix::sys::signal::Signal;
use tokio::net::UnixDatagram;
use tokio::time::timeout;

use crate::vde::{ARRIVES, GRACE, frame, port, signal, spec, temp};

/// The guests `a` and `b` on the switch `left`, and `c` on `right`.
struct Lab {
    relay: Relay,
    guests: [UnixDatagram; 3],
    switches: [Switch; 2],
    sup: Supervisor,
    _dir: tempfile::TempDir,
}

async fn lab() -> Lab {
    let ((folder, dir), sup) = (temp(), Supervisor::new().unwrap());
    let start = async |name| {
        let ports = [1, 2, 9].map(|number| port(number, None, &[200])).to_vec();
        Switch::start(spec(&dir, name, ports), &sup).await.unwrap()
    };
    let switches = [start("left").await, start("right").await];
    let nics = [("a", "left", 1), ("b", "left", 2), ("c", "right", 1)].map(|(node, switch, port)| RelayedNic {
        node: node.into(),
        nic: "eth1".into(),
        switch: switch.into(),
        port,
        lacp: false,
        bond: 0,
    });
    let link = [("left".to_owned(), 9), ("right".to_owned(), 9)];
    let relay = Relay::start(&switches.each_ref(), &nics, &[link], 0).await.unwrap();
    let guest = |node| UnixDatagram::from_std(relay.guest_socket(node, "eth1").unwrap().try_clone().unwrap()).unwrap();
    Lab { guests: ["a", "b", "c"].map(guest), relay, switches, sup, _dir: folder }
}

async fn send(guest: &UnixDatagram, text: &str) {
    guest.send(&frame(Some(200), text)).await.unwrap();
}

/// Checks the next frame that a guest gets.
async fn expect(guest: &UnixDatagram, text: &str) {
    let mut bytes = vec![0; FRAME_MAX_BYTES];
    let length = timeout(ARRIVES, guest.recv(&mut bytes)).await.unwrap().unwrap();
    assert_eq!(bytes[..length], frame(Some(200), text), "{text}");
}

#[tokio::test]
async fn rules_drop_and_delay_frames_until_they_are_lifted() {
    let Lab { relay, guests: [a, b, c], sup, .. } = &lab().await;
    let partition = relay.add(&[Frames { peers: Some(vec!["c".into()]), ..Frames::of("a") }], Effect::Drop).unwrap();
    send(a, "not for c").await;
    expect(b, "not for c").await;
    timeout(ARRIVES, partition.until(|counters| counters.dropped == 1)).await.unwrap();
    drop(partition);

    let cut = relay.cut_switches(&["right".to_owned()]).unwrap();
    send(a, "not for right").await;
    timeout(ARRIVES, cut.until(|counters| counters.dropped == 1)).await.unwrap();
    assert_eq!(cut.lift().passed, 0);

    let delay = Duration::from_millis(50);
    let slow = relay.add(&[Frames::of("c")], Effect::Slow(Shaping { delay, ..Shaping::default() })).unwrap();
    let began = Instant::now();
    send(a, "late").await;
    expect(c, "late").await;
    assert!(began.elapsed() >= delay && slow.counters().least_delay >= Some(delay));
    assert!(cut.counters().passed > 0);
    assert!(sup.shutdown(GRACE).await.is_empty());
}

#[tokio::test]
async fn a_guest_that_does_not_read_holds_up_nobody() {
    let Lab { guests: [a, b, c], sup, .. } = &lab().await;
    // These are more frames than the socket and the queue of `b` hold.
    for burst in 0..100 {
        let texts = || (0..40).map(|number| format!("{burst} {number}"));
        for text in texts() {
            send(a, &text).await;
        }
        for text in texts() {
            expect(c, &text).await;
        }
    }
    // The oldest have waited, also beyond its socket.
    for number in 0..500 {
        expect(b, &format!("{} {}", number / 40, number % 40)).await;
    }
    assert!(sup.shutdown(GRACE).await.is_empty());
}

#[tokio::test]
async fn a_broken_guest_does_not_end_the_relay_but_a_dead_switch_does() {
    let Lab { relay, guests: [a, b, c], switches, sup, .. } = &lab().await;
    for wrong in [&[][..], &[0; 5], &[0xff; 9000]] {
        b.send(wrong).await.unwrap();
    }
    b.shutdown(std::net::Shutdown::Both).unwrap();
    for text in ["first", "second"] {
        send(a, text).await;
        expect(c, text).await;
    }
    signal(&switches[1], Signal::SIGKILL);
    let why = timeout(GRACE, relay.ended()).await.unwrap();
    assert!(why.contains("right:"), "{why}");
    assert!(sup.shutdown(GRACE).await.is_empty());
}
