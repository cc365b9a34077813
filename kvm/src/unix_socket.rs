//! Unix sockets that a child process is about to listen on: making sure that the path is free, and connecting as soon as the child listens.

use std::io;
use std::time::Duration;

use camino::Utf8Path;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep};

use crate::error::Error;

const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// Connects as soon as a process listens. No event reports that another process listens, so this tries again at growing
/// intervals until the deadline, and then returns the last error.
pub(crate) async fn connect_when_listening(path: &Utf8Path, deadline: Instant) -> io::Result<UnixStream> {
    let mut pause = FIRST_PAUSE;
    loop {
        match UnixStream::connect(path.as_std_path()).await {
            Ok(stream) => return Ok(stream),
            Err(error) => {
                let not_yet = matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused | io::ErrorKind::WouldBlock
                );
                if !not_yet || Instant::now() + pause >= deadline {
                    return Err(error);
                }
            }
        }
        sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

/// Makes sure that no process listens on a path yet, so that a later connection reaches the child that is about to be
/// started. A stale socket is removed.
pub(crate) async fn claim(path: &Utf8Path) -> Result<(), Error> {
    let refused = |action, source| Err(Error::Io { action, path: path.to_owned(), source });
    match UnixStream::connect(path.as_std_path()).await {
        Ok(_) => refused("use socket", io::Error::from(io::ErrorKind::AddrInUse)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => match std::fs::remove_file(path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => refused("remove stale socket", source),
            _ => Ok(()),
        },
        Err(source) => refused("use socket", source),
    }
}
