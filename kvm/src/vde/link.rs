//! A cable between two switches: a thread of this process that has a port on each, and passes frames both ways.
//!
//! A frame is read from one switch only after the previous one was sent to the other. So the thread holds one frame per
//! direction, and while one switch is busy, frames queue up in the socket from the other. A switch never blocks on a
//! full socket: it drops the frame, as real ones do.

use std::io::{self, Read as _};
use std::net::Shutdown;
use std::os::fd::AsFd as _;
use std::os::unix::net::{UnixDatagram, UnixStream};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::sync::watch;

use super::port::{FRAME_MAX_BYTES, OwnSocket, Port};
use super::{LinkEnd, Switch};
use crate::error::Error;

/// How many frames are forwarded in one direction before the thread checks the other direction and whether to exit.
const BURST: u32 = 64;

/// A running link. Dropping it unplugs it.
#[derive(Debug)]
pub struct Link {
    name: String,
    /// One half of a socket pair. The thread has the other half, and ends when this one is shut down.
    unplug: UnixStream,
    /// Why the thread has ended, once it has.
    ended: watch::Receiver<Option<String>>,
}

/// A port of a switch, as the thread uses it.
struct End {
    name: String,
    ctl: UnixStream,
    data: UnixDatagram,
    /// The last field, so that the socket's file is removed after the sockets are closed.
    _socket: OwnSocket,
}

/// A frame received from one switch and not yet sent to the other. `length` is 0 if there is none.
struct Held {
    bytes: Box<[u8; FRAME_MAX_BYTES]>,
    length: usize,
}

impl Link {
    /// Joins port `a.1` of switch `a.0` with port `b.1` of switch `b.0`. Both switches have given their port when this returns.
    ///
    /// # Errors
    /// As [`Port::plug`]; [`Error::Io`] if the thread or its sockets cannot be created.
    pub async fn connect(a: (&Switch, u16), b: (&Switch, u16)) -> Result<Self, Error> {
        let name = format!("{}:{}-{}:{}", a.0.name(), a.1, b.0.name(), b.1);
        let label = format!("link {name}");
        let ports = [Port::plug(a.0, a.1, &label).await?, Port::plug(b.0, b.1, &label).await?];
        let failed = |source| Error::Io { action: "start the link", path: name.as_str().into(), source };
        let [a, b] = ports.map(End::try_from);
        let ends = [a.map_err(failed)?, b.map_err(failed)?];
        let (unplug, unplugged) = UnixStream::pair().map_err(failed)?;
        let (ended_sender, ended) = watch::channel(None);
        let thread = std::thread::Builder::new().name("link".to_owned());
        let spawned = thread.spawn(move || {
            let why = pass_frames(&ends, &unplugged);
            // The ports must be free before the link's end is announced.
            drop(ends);
            let _ = ended_sender.send(Some(why));
        });
        spawned.map_err(failed)?;
        Ok(Self { name, unplug, ended })
    }

    /// Its name: `SWITCH:PORT-SWITCH:PORT`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Waits until the link has ended, which it also does when one of its switches ends. Cancel-safe; any number of callers may wait.
    pub async fn ended(&self) -> LinkEnd {
        let mut ended = self.ended.clone();
        let why = ended.wait_for(Option::is_some).await.ok().and_then(|why| why.clone());
        LinkEnd { name: self.name.clone(), why: why.unwrap_or_else(|| "its thread panicked".to_owned()) }
    }

    /// Unplugs it and waits until both ports are free.
    pub async fn unplug(&self) {
        // This only fails if the thread has already exited.
        let _ = self.unplug.shutdown(Shutdown::Both);
        self.ended().await;
    }
}

impl TryFrom<Port> for End {
    type Error = io::Error;

    fn try_from(port: Port) -> io::Result<Self> {
        let Port { name, ctl, data, socket } = port;
        // Neither socket blocks: tokio has made them non-blocking, and they stay so.
        Ok(Self { name, ctl: ctl.into_std()?, data: data.into_std()?, _socket: socket })
    }
}

/// Forwards frames until the link is unplugged or one of its ports is closed. Returns the reason.
fn pass_frames(ends: &[End; 2], unplugged: &UnixStream) -> String {
    let mut held = [Held::none(), Held::none()];
    loop {
        // While a frame is held, wait until the other switch's socket is writable; otherwise wait for the next frame.
        let mut wanted = [PollFlags::empty(); 2];
        for (from, to) in [(0, 1), (1, 0)] {
            if held[from].length > 0 { wanted[to] |= PollFlags::POLLOUT } else { wanted[from] |= PollFlags::POLLIN }
        }
        let mut watched = [
            PollFd::new(unplugged.as_fd(), PollFlags::POLLIN),
            PollFd::new(ends[0].ctl.as_fd(), PollFlags::POLLIN),
            PollFd::new(ends[1].ctl.as_fd(), PollFlags::POLLIN),
            PollFd::new(ends[0].data.as_fd(), wanted[0]),
            PollFd::new(ends[1].data.as_fd(), wanted[1]),
        ];
        match poll(&mut watched, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return format!("poll failed: {error}"),
        }
        let happened = watched.map(|fd| fd.any().unwrap_or_default());
        if happened[0] {
            return "it was unplugged".to_owned();
        }
        for (end, _) in ends.iter().zip(&happened[1..3]).filter(|(_, happened)| **happened) {
            if end.is_closed() {
                return format!("the switch closed {}", end.name);
            }
        }
        for (from, to) in [(0, 1), (1, 0)] {
            if let Err(why) = held[from].pass(&ends[from], &ends[to]) {
                return why;
            }
        }
    }
}

impl End {
    /// Whether the switch has closed the port, which ends the stream. The switch sends nothing else on it.
    fn is_closed(&self) -> bool {
        match (&self.ctl).read(&mut [0; 64]) {
            Ok(bytes) => bytes == 0,
            Err(error) => !must_wait(&error),
        }
    }

    fn closed_by(&self, error: &io::Error) -> String {
        format!("{} is closed: {error}", self.name)
    }
}

impl Held {
    fn none() -> Self {
        Self { bytes: Box::new([0; FRAME_MAX_BYTES]), length: 0 }
    }

    /// Forwards frames until none are left, the destination is full, or it is the other direction's turn.
    fn pass(&mut self, from: &End, to: &End) -> Result<(), String> {
        for _ in 0..BURST {
            if self.length == 0 {
                self.length = match from.data.recv(&mut self.bytes[..]) {
                    Ok(0) => continue,
                    Ok(length) => length,
                    Err(error) if must_wait(&error) => return Ok(()),
                    Err(error) => return Err(from.closed_by(&error)),
                };
            }
            match to.data.send(&self.bytes[..self.length]) {
                Ok(_) => self.length = 0,
                Err(error) if must_wait(&error) => return Ok(()),
                Err(error) => return Err(to.closed_by(&error)),
            }
        }
        Ok(())
    }
}

fn must_wait(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
