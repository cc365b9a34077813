//! Streams joined to a command, over a real sshd on loopback.

use std::time::Duration;

use crate::testing::Sshd;
use crate::{Guest, GuestError, StreamEnd};

async fn guest(sshd: &Sshd) -> Guest {
    Guest::connect_once(sshd.target(), Duration::from_secs(20)).await.unwrap()
}

#[tokio::test]
async fn megabytes_go_through_unchanged_and_the_status_is_the_commands() {
    let sshd = Sshd::start();
    let guest = guest(&sshd).await;
    let bytes: Vec<u8> = (0..2_000_000_u32).flat_map(u32::to_le_bytes).collect();
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let command = "cat; echo said >&2; exit 7";
    let end =
        guest.pipe(command, Some(bytes.as_slice()), &mut out, &mut err, std::future::pending()).await.unwrap().unwrap();
    assert_eq!(end, StreamEnd::Exited { status: Some(7), signal: None });
    assert!(out == bytes, "{} bytes came back", out.len());
    assert_eq!(err, b"said\n");
}

#[tokio::test]
async fn stopped_command_is_killed_and_can_be_awaited() {
    let sshd = Sshd::start();
    let guest = guest(&sshd).await;
    let (mut tx, rx) = tokio::io::duplex(64);
    let mut err = Vec::new();
    // The command's own first output stops it: it certainly runs then.
    let started = async {
        let mut lines = tokio::io::BufReader::new(rx);
        let mut pid = String::new();
        tokio::io::AsyncBufReadExt::read_line(&mut lines, &mut pid).await.unwrap();
        pid
    };
    let (release, released) = tokio::sync::oneshot::channel::<()>();
    let stop = async {
        let _ = released.await;
    };
    let piped = guest.pipe("echo $$; exec sleep 1000", None::<tokio::io::Empty>, &mut tx, &mut err, stop);
    let (ended, pid) = tokio::join!(piped, async {
        let pid = started.await;
        release.send(()).unwrap();
        pid
    });
    guest.until_killed(&ended).await;
    assert_eq!(ended.unwrap(), None);
    // The process is dead now, but stays a zombie until its parent, sshd, has noticed.
    let stat = format!("/proc/{}/stat", pid.trim());
    let until = std::time::Instant::now() + Duration::from_secs(30);
    while std::fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z ")) {
        assert!(std::time::Instant::now() < until, "{stat} is left");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn an_input_that_cannot_be_read_waits_for_no_other_command() {
    let sshd = Sshd::start();
    let guest = guest(&sshd).await;
    // As the journal, which is followed for a whole run.
    let _journal = guest.stream("exec sleep 1000").await.unwrap();
    // A folder can be opened, and not be read.
    let input = tokio::fs::File::open(sshd.dir.path()).await.unwrap();
    let (mut out, mut err) = (tokio::io::sink(), tokio::io::sink());
    let piped = guest.pipe("exec cat", Some(input), &mut out, &mut err, std::future::pending());
    let ended = tokio::time::timeout(Duration::from_secs(20), piped).await.expect("it waits for the journal");
    assert!(matches!(ended, Err(GuestError::Local { .. })), "{ended:?}");
}

#[tokio::test]
async fn a_reader_that_goes_away_ends_the_command() {
    let sshd = Sshd::start();
    let guest = guest(&sshd).await;
    let (mut tx, rx) = tokio::io::duplex(64);
    drop(rx);
    let mut err = Vec::new();
    let ended =
        guest.pipe("exec yes", None::<tokio::io::Empty>, &mut tx, &mut err, std::future::pending()).await.unwrap_err();
    let GuestError::Local { source, .. } = ended else { panic!("{ended}") };
    assert_eq!(source.kind(), std::io::ErrorKind::BrokenPipe);
}
