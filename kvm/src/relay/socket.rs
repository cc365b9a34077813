//! The relay's sockets, which never block, and the frames that wait for them.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::{UnixDatagram, UnixStream};

use nix::sys::socket::{MsgFlags, MultiHeaders, sendmmsg};

use crate::vde::{OwnSocket, Port};

/// How many frames wait for one socket. More are dropped, as in a real switch.
const WAITING_MAX: usize = 512;
/// How many frames are sent with one system call.
pub(super) const BATCH: usize = 16;

/// A socket to a guest or to a switch. Each datagram is one frame.
#[derive(Debug)]
pub(super) struct Socket {
    pub(super) data: UnixDatagram,
    /// `None` for a guest. The last field, so that a port's file is removed after its sockets are closed.
    pub(super) port: Option<SwitchPort>,
}

#[derive(Debug)]
pub(super) struct SwitchPort {
    pub(super) name: String,
    pub(super) ctl: UnixStream,
    _file: OwnSocket,
}

impl TryFrom<Port> for Socket {
    type Error = io::Error;

    fn try_from(port: Port) -> io::Result<Self> {
        let Port { name, ctl, data, socket } = port;
        // Neither socket blocks: tokio has made them non-blocking, and they stay so.
        Ok(Self { data: data.into_std()?, port: Some(SwitchPort { name, ctl: ctl.into_std()?, _file: socket }) })
    }
}

impl Socket {
    /// Turns an error of a switch's socket into the reason why the relay ends. A guest can only lose its own frames.
    pub(super) fn failed(&self, error: &io::Error) -> Result<(), String> {
        self.port.as_ref().map_or(Ok(()), |port| Err(format!("{} is closed: {error}", port.name)))
    }
}

impl SwitchPort {
    /// Whether the switch has closed the port, which ends the stream. The switch sends nothing else on it.
    pub(super) fn is_closed(&self) -> bool {
        match (&self.ctl).read(&mut [0; 64]) {
            Ok(bytes) => bytes == 0,
            Err(error) => !must_wait(&error),
        }
    }
}

/// The frames that wait for a socket.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    waiting: VecDeque<Vec<u8>>,
    /// The buffers of frames that were sent.
    spare: Vec<Vec<u8>>,
    /// Whether the socket was full at the last attempt.
    pub(super) is_blocked: bool,
}

impl Outbox {
    pub(super) fn push(&mut self, frame: &[u8]) {
        if self.waiting.len() < WAITING_MAX {
            let mut buffer = self.spare.pop().unwrap_or_default();
            buffer.clear();
            buffer.extend_from_slice(frame);
            self.waiting.push_back(buffer);
        }
    }

    /// Sends frames until none are left or the socket is full. After an error, all are discarded.
    pub(super) fn flush(&mut self, socket: &UnixDatagram, headers: &mut MultiHeaders<()>) -> io::Result<()> {
        while !self.is_blocked && !self.waiting.is_empty() {
            match self.send_some(socket, headers) {
                Ok(sent) => self.spare.extend(self.waiting.drain(..sent)),
                Err(error) if must_wait(&error) => self.is_blocked = true,
                Err(error) => {
                    self.waiting.clear();
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    fn send_some(&self, socket: &UnixDatagram, headers: &mut MultiHeaders<()>) -> io::Result<usize> {
        if self.waiting.len() == 1 {
            return socket.send(&self.waiting[0]).map(|_| 1);
        }
        let mut frames = [[IoSlice::new(&[])]; BATCH];
        for (slot, frame) in frames.iter_mut().zip(&self.waiting) {
            *slot = [IoSlice::new(frame)];
        }
        let frames = &frames[..self.waiting.len().min(BATCH)];
        Ok(sendmmsg(socket.as_raw_fd(), headers, frames, [None; BATCH], [], MsgFlags::MSG_NOSIGNAL)?.count())
    }
}

pub(super) fn must_wait(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
