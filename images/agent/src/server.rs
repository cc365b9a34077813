//! Reads the host's frames, and keeps its streams. Each stream has threads of its own, so none holds up another.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read, Write};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crate::protocol::{CHUNK_BYTES, Consumed, Decoder, Frame, Kind, Request, WINDOW, cost, encode};
use crate::{command, sftp, sockets};

/// Above the longest command line that Linux accepts.
const PAYLOAD_MAX_BYTES: usize = 256 * 1024;
/// How many frames can wait for a stream. The window allows fewer.
const QUEUE_MAX: usize = WINDOW / cost(0) + 1024;
const THREAD_STACK_BYTES: usize = 256 * 1024;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a thread.
pub(crate) fn background(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().stack_size(THREAD_STACK_BYTES).spawn(work).map(drop)
}

/// What all streams share.
pub(crate) struct Agent {
    port: Mutex<Box<dyn Write + Send>>,
    /// The connections that listeners have accepted, until the host takes them.
    pub(crate) accepted: sockets::Accepted,
}

impl Agent {
    fn send(&self, kind: Kind, stream: u64, payload: &[u8]) {
        let frame = encode(kind, stream, payload);
        // If the port is broken, reading it fails, too.
        let _ = lock(&self.port).write_all(&frame);
    }
}

/// The agent's end of a stream.
pub(crate) struct Stream {
    pub(crate) agent: Arc<Agent>,
    id: u64,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// How much may still be sent; `None` once the host has closed the stream.
    window: Option<usize>,
    on_close: Option<Box<dyn FnOnce() + Send>>,
}

impl Stream {
    pub(crate) fn send(&self, kind: Kind, payload: &[u8]) {
        self.agent.send(kind, self.id, payload);
    }

    /// Sends a frame as soon as the window allows. Returns `false` if the stream is closed.
    pub(crate) fn send_in_window(&self, kind: Kind, payload: &[u8]) -> bool {
        let cost = cost(payload.len());
        let state = self.changed.wait_while(lock(&self.state), |state| state.window.is_some_and(|free| free < cost));
        match &mut state.unwrap_or_else(PoisonError::into_inner).window {
            Some(free) => *free -= cost,
            None => return false,
        }
        self.send(kind, payload);
        true
    }

    /// Sends all that `from` has, unless the stream is closed first.
    pub(crate) fn send_all(&self, kind: Kind, mut from: impl Read) {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            match from.read(&mut chunk) {
                Ok(length) if length > 0 && self.send_in_window(kind, &chunk[..length]) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                _ => return,
            }
        }
    }

    /// Writes the host's data to `to`, up to its end or the stream's. What `to` refuses is discarded. Frames of other
    /// kinds go to `other`.
    pub(crate) fn receive_all(&self, input: &Receiver<Frame>, mut to: impl Write, other: impl Fn(&Frame)) {
        let mut consumed = Consumed::default();
        for frame in input.iter().take_while(|frame| frame.kind != Kind::Eof) {
            if frame.kind != Kind::Data {
                other(&frame);
                continue;
            }
            let _ = to.write_all(&frame.payload);
            if let Some(credit) = consumed.add(frame.payload.len()) {
                self.send(Kind::Credit, credit.as_bytes());
            }
        }
    }

    /// Calls `action` when the host closes the stream, or now if it has.
    pub(crate) fn on_close(&self, action: impl FnOnce() + Send + 'static) {
        let mut state = lock(&self.state);
        if state.window.is_some() { state.on_close = Some(Box::new(action)) } else { action() }
    }

    fn add_credit(&self, credit: usize) {
        lock(&self.state).window.iter_mut().for_each(|free| *free = free.saturating_add(credit));
        self.changed.notify_all();
    }
}

/// A stream that the host has not closed. Dropping this closes it.
struct Open {
    stream: Arc<Stream>,
    input: SyncSender<Frame>,
}

impl Drop for Open {
    fn drop(&mut self) {
        let mut state = lock(&self.stream.state);
        state.window = None;
        state.on_close.take().into_iter().for_each(|action| action());
        self.stream.changed.notify_all();
    }
}

/// Serves the host. At the end of the input, `reads_again` says whether to go on.
///
/// # Errors
/// The input cannot be read.
pub fn serve(
    mut input: impl Read,
    port: impl Write + Send + 'static,
    reads_again: impl Fn() -> bool,
) -> io::Result<()> {
    let agent = Arc::new(Agent { port: Mutex::new(Box::new(port)), accepted: sockets::Accepted::default() });
    let process = RandomState::new().hash_one(std::time::SystemTime::now()) >> 32;
    let (mut host, mut streams) = (None, HashMap::new());
    let (mut decoder, mut chunk) = (Decoder::new(PAYLOAD_MAX_BYTES), vec![0; 2 * CHUNK_BYTES]);
    loop {
        let length = match input.read(&mut chunk) {
            Ok(0) if !reads_again() => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
            read => read?,
        };
        for frame in decoder.push(&chunk[..length]) {
            match (frame.kind, streams.get(&frame.stream)) {
                (Kind::Ping, _) => {
                    if host.replace(frame.stream) != Some(frame.stream) {
                        streams.clear();
                        agent.accepted.clear();
                    }
                    agent.send(Kind::Pong, process, b"");
                }
                (Kind::Open, None) if frame.stream >> 32 == process => {
                    streams.insert(frame.stream, open(&agent, &frame));
                }
                (Kind::Close, _) => drop(streams.remove(&frame.stream)),
                (Kind::Credit, Some(open)) => open.stream.add_credit(frame.number().unwrap_or(0)),
                // This fails if the stream takes no more input.
                (_, Some(open)) => drop(open.input.try_send(frame)),
                (_, None) => {}
            }
        }
    }
}

fn open(agent: &Arc<Agent>, frame: &Frame) -> Open {
    let state = Mutex::new(State { window: Some(WINDOW), on_close: None });
    let stream = Arc::new(Stream { agent: Arc::clone(agent), id: frame.stream, state, changed: Condvar::new() });
    let (sender, input) = mpsc::sync_channel(QUEUE_MAX);
    let refuse = |stream: &Stream, done: io::Result<()>| {
        if let Err(error) = done {
            // As strerror(3) puts it, and so as an SSH server does.
            let text = error.to_string();
            stream.send(Kind::Refused, text.split(" (os error").next().unwrap_or_default().as_bytes());
        }
    };
    let (own, request) = (Arc::clone(&stream), Request::decode(&frame.payload));
    refuse(&stream, background(move || refuse(&own, run(&own, request, &input))));
    Open { stream, input: sender }
}

fn run(stream: &Arc<Stream>, request: Option<Request>, input: &Receiver<Frame>) -> io::Result<()> {
    match request.ok_or(io::ErrorKind::Unsupported)? {
        Request::Run { command, terminal: None } => command::run(stream, &command, input),
        Request::Run { command, terminal: Some(terminal) } => command::run_on(&terminal, stream, &command, input),
        Request::Sftp => sftp::run(stream, input),
        Request::Tcp { host, port } => sockets::relay(stream, sockets::connect(&host, port)?.into(), input),
        Request::Unix { path } => sockets::relay(stream, std::os::unix::net::UnixStream::connect(path)?.into(), input),
        Request::Listen { host, port } => sockets::listen(stream, &host, port),
        Request::Take(number) => sockets::relay(stream, stream.agent.accepted.take(number)?.into(), input),
    }
}
