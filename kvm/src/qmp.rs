//! A client of QEMU's machine protocol (QMP) over a unix socket.
//!
//! The protocol has one JSON object per line (QEMU, `docs/interop/qmp-spec`). QEMU begins with a greeting `{"QMP": …}`;
//! the command `qmp_capabilities` ends the negotiation. Commands `{"execute": …, "arguments": …, "id": …}` are answered by
//! `{"return": …, "id": …}` or `{"error": {"class", "desc"}, "id": …}`. Events `{"event": …, "data": …, "timestamp": …}`
//! can come at any time in between. Unknown events and fields are passed on to the caller.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use serde_json::{Value, json};
use thiserror::Error;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader, Interest};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::unix_socket::connect_when_listening;

/// The longest line that is read; QEMU's longest answers (`query-qmp-schema`) are some 200 KiB.
pub const LINE_MAX_BYTES: usize = 4 * 1024 * 1024;

/// How many lines that are not QMP are ignored before the connection counts as broken.
pub const GARBAGE_LINES_MAX: u32 = 64;

/// How many events a receiver may lag behind before it loses the oldest.
const EVENT_QUEUE: usize = 1024;

/// How many commands may wait to be written.
const COMMAND_QUEUE: usize = 32;

/// What can go wrong on QMP.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum QmpError {
    /// No process accepted the connection in time.
    #[error("could not connect to QMP socket {path}: {what}")]
    Connect {
        /// The socket.
        path: Utf8PathBuf,
        /// The last attempt's error.
        what: String,
    },
    /// No answer arrived in time. The command is `greeting` if the greeting was missing.
    #[error("QMP {command} timed out after {timeout_ms} ms")]
    Timeout {
        /// The command.
        command: String,
        /// How long the answer was waited for.
        timeout_ms: u64,
    },
    /// QEMU answered with an error.
    #[error("QMP {command} refused: {class}: {description}")]
    Refused {
        /// The command.
        command: String,
        /// QEMU's error class.
        class: String,
        /// QEMU's text.
        description: String,
    },
    /// The connection is gone.
    #[error("QMP connection closed: {what}")]
    Closed {
        /// Why it was closed.
        what: String,
    },
    /// The other side does not speak QMP.
    #[error("QMP protocol error: {what}")]
    Protocol {
        /// What was received instead.
        what: String,
    },
}

/// An event as QEMU sent it.
#[derive(Debug, Clone, PartialEq)]
pub struct QmpEvent {
    /// Its name, such as `SHUTDOWN`.
    pub name: String,
    /// Its data; null if it has none.
    pub data: Value,
    /// Microseconds since the epoch by the host's clock, as QEMU read it.
    pub timestamp_us: Option<u64>,
    /// The whole message, unknown fields included.
    pub raw: Value,
}

/// A connection to QEMU. Clones share it, and it closes when the last of them is dropped.
#[derive(Debug, Clone)]
pub struct Qmp {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    shared: Arc<Shared>,
    lines: mpsc::Sender<Line>,
    first_events: Mutex<Option<broadcast::Receiver<QmpEvent>>>,
    greeting: Value,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for Inner {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// A command on its way to QEMU.
#[derive(Debug)]
struct Line {
    text: String,
    /// A file that QEMU is handed with it.
    file: Option<File>,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    events: broadcast::Sender<QmpEvent>,
    closed: watch::Sender<Option<QmpError>>,
}

type Answer = Result<Value, (String, String)>;

#[derive(Debug, Default)]
struct State {
    next_id: u64,
    pending: HashMap<u64, oneshot::Sender<Answer>>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn close(&self, why: QmpError) {
        self.closed.send_if_modified(|closed| {
            let first = closed.is_none();
            if first {
                *closed = Some(why);
            }
            first
        });
        // This drops the senders: the callers that wait for an answer notice it and look up the reason.
        self.state().pending.clear();
    }

    fn why_closed(&self) -> QmpError {
        self.closed.borrow().clone().unwrap_or_else(|| QmpError::Closed { what: "by the harness".to_owned() })
    }
}

impl Qmp {
    /// Waits for the socket to exist, connects and negotiates, all within `timeout`.
    ///
    /// # Errors
    /// [`QmpError::Connect`], [`QmpError::Timeout`], [`QmpError::Closed`] or [`QmpError::Protocol`].
    pub async fn connect(path: &Utf8Path, timeout: Duration) -> Result<Self, QmpError> {
        let deadline = Instant::now() + timeout;
        let stream = connect_when_listening(path, deadline)
            .await
            .map_err(|error| QmpError::Connect { path: path.to_owned(), what: error.to_string() })?;
        let (read, write) = stream.into_split();
        let mut reader = Lines { from: BufReader::new(read), garbage: 0 };
        let greeting = timeout_at(deadline, reader.next_matching(|message| message.get("QMP").is_some()))
            .await
            .map_err(|_| QmpError::Timeout { command: "greeting".to_owned(), timeout_ms: millis(timeout) })??;
        let (events, first_events) = broadcast::channel(EVENT_QUEUE);
        let shared = Arc::new(Shared { state: Mutex::default(), events, closed: watch::Sender::new(None) });
        let (lines, to_write) = mpsc::channel(COMMAND_QUEUE);
        let tasks =
            [tokio::spawn(read_all(reader, shared.clone())), tokio::spawn(write_all(write, to_write, shared.clone()))];
        let inner = Inner { shared, lines, first_events: Mutex::new(Some(first_events)), greeting, tasks };
        let qmp = Self { inner: Arc::new(inner) };
        qmp.execute("qmp_capabilities", Value::Null, deadline.saturating_duration_since(Instant::now())).await?;
        Ok(qmp)
    }

    /// The greeting, with QEMU's version in it.
    #[must_use]
    pub fn greeting(&self) -> &Value {
        &self.inner.greeting
    }

    /// Runs a command; `arguments` is an object, or null for none. An answer that arrives after the timeout is dropped.
    ///
    /// # Errors
    /// [`QmpError::Timeout`], [`QmpError::Refused`], or what closed the connection.
    pub async fn execute(&self, command: &str, arguments: Value, timeout: Duration) -> Result<Value, QmpError> {
        self.hand_over(command, arguments, None, timeout).await
    }

    /// As [`Qmp::execute`], and hands over an open file, for commands that take one (`getfd`, `add-fd`).
    pub async fn hand_over(
        &self,
        command: &str,
        arguments: Value,
        file: Option<File>,
        timeout: Duration,
    ) -> Result<Value, QmpError> {
        let shared = &self.inner.shared;
        let (answer, answered) = oneshot::channel();
        let pending = {
            let mut state = shared.state();
            let id = state.next_id;
            state.next_id += 1;
            state.pending.insert(id, answer);
            Pending { shared, id }
        };
        // This check comes after the registration: a connection that closes later removes what is registered.
        if let Some(why) = shared.closed.borrow().clone() {
            return Err(why);
        }
        let mut message = json!({ "execute": command, "id": pending.id });
        if !arguments.is_null() {
            message["arguments"] = arguments;
        }
        let deadline = Instant::now() + timeout;
        let answered = async {
            if self.inner.lines.send(Line { text: message.to_string(), file }).await.is_err() {
                return Err(shared.why_closed());
            }
            match answered.await {
                Ok(Ok(value)) => Ok(value),
                Ok(Err((class, description))) => {
                    Err(QmpError::Refused { command: command.to_owned(), class, description })
                }
                Err(_) => Err(shared.why_closed()),
            }
        };
        timeout_at(deadline, answered)
            .await
            .unwrap_or_else(|_| Err(QmpError::Timeout { command: command.to_owned(), timeout_ms: millis(timeout) }))
    }

    /// Subscribes to events. The first call gets all events since the connection was made, later calls only new ones.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<QmpEvent> {
        let first = self.inner.first_events.lock().unwrap_or_else(PoisonError::into_inner).take();
        first.unwrap_or_else(|| self.inner.shared.events.subscribe())
    }

    /// Waits until the connection is closed, and returns the reason. All earlier events have reached the receivers by
    /// then.
    pub async fn closed(&self) -> QmpError {
        let mut closed = self.inner.shared.closed.subscribe();
        let _ = closed.wait_for(Option::is_some).await;
        self.inner.shared.why_closed()
    }
}

/// Forgets a command whose caller no longer waits.
struct Pending<'a> {
    shared: &'a Shared,
    id: u64,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.shared.state().pending.remove(&self.id);
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Writes only complete lines, so that a cancelled caller leaves no partial command on the wire. Returns, and so closes
/// its half of the socket, once the reading side has ended.
async fn write_all(mut write: OwnedWriteHalf, mut lines: mpsc::Receiver<Line>, shared: Arc<Shared>) {
    let mut closed = shared.closed.subscribe();
    let writing = async {
        while let Some(Line { mut text, file }) = lines.recv().await {
            text.push('\n');
            let written = async {
                let sent = match file {
                    Some(file) => send_with(&write, text.as_bytes(), &file).await?,
                    None => 0,
                };
                write.write_all(&text.as_bytes()[sent..]).await
            };
            if let Err(error) = written.await {
                // The reading side reports this to the command's caller, after it has read what QEMU had still sent.
                tracing::debug!(%error, "failed to write to the QMP socket");
                return;
            }
        }
    };
    tokio::select! {
        () = writing => {}
        _ = closed.wait_for(Option::is_some) => return,
    }
    let _ = closed.wait_for(Option::is_some).await;
}

/// Sends a prefix of `text` together with a file (`SCM_RIGHTS`, unix(7)). Returns the number of bytes sent.
async fn send_with(write: &OwnedWriteHalf, text: &[u8], file: &File) -> io::Result<usize> {
    let stream = write.as_ref();
    let send = || {
        let rights = [file.as_raw_fd()];
        let files = [ControlMessage::ScmRights(&rights)];
        Ok(sendmsg::<()>(stream.as_raw_fd(), &[IoSlice::new(text)], &files, MsgFlags::MSG_NOSIGNAL, None)?)
    };
    stream.async_io(Interest::WRITABLE, send).await
}

async fn read_all(mut reader: Lines<BufReader<OwnedReadHalf>>, shared: Arc<Shared>) {
    loop {
        match reader.next_matching(is_answer_or_event).await {
            Ok(message) => dispatch(message, &shared),
            Err(why) => return shared.close(why),
        }
    }
}

fn is_answer_or_event(message: &Value) -> bool {
    message.get("event").is_some_and(Value::is_string)
        || (message.get("id").is_some() && (message.get("return").is_some() || message.get("error").is_some()))
}

fn dispatch(mut message: Value, shared: &Shared) {
    if let Some(name) = message.get("event").and_then(Value::as_str) {
        let event = QmpEvent {
            name: name.to_owned(),
            data: message.get("data").cloned().unwrap_or_default(),
            timestamp_us: timestamp_us(&message),
            raw: message,
        };
        // An error only means that there is no receiver at the moment.
        let _ = shared.events.send(event);
        return;
    }
    let waiting = message.get("id").and_then(Value::as_u64).and_then(|id| shared.state().pending.remove(&id));
    let Some(waiting) = waiting else {
        tracing::debug!(id = %message["id"], "ignoring an unexpected or late QMP response");
        return;
    };
    let answer = match message.get("error") {
        None => Ok(message["return"].take()),
        Some(error) => {
            let text = |key: &str| error.get(key).and_then(Value::as_str).unwrap_or("(none)").to_owned();
            Err((text("class"), text("desc")))
        }
    };
    let _ = waiting.send(answer);
}

fn timestamp_us(message: &Value) -> Option<u64> {
    let timestamp = message.get("timestamp")?;
    // QEMU sends -1 if it could not read the clock.
    let part = |key: &str| timestamp.get(key).and_then(Value::as_u64);
    part("seconds")?.checked_mul(1_000_000)?.checked_add(part("microseconds")?)
}

struct Lines<R> {
    from: R,
    garbage: u32,
}

impl<R: AsyncBufRead + Unpin> Lines<R> {
    /// The next JSON object that `wanted` accepts; anything else is counted as garbage.
    async fn next_matching(&mut self, wanted: impl Fn(&Value) -> bool) -> Result<Value, QmpError> {
        loop {
            let line = self.next_line().await?;
            if let Ok(message @ Value::Object(_)) = serde_json::from_slice::<Value>(&line)
                && wanted(&message)
            {
                return Ok(message);
            }
            self.garbage += 1;
            let excerpt = String::from_utf8_lossy(&line[..line.len().min(120)]).into_owned();
            if self.garbage > GARBAGE_LINES_MAX {
                return Err(QmpError::Protocol {
                    what: format!("more than {GARBAGE_LINES_MAX} invalid lines, most recently {excerpt:?}"),
                });
            }
            tracing::debug!(line = %excerpt, "ignoring an invalid QMP line");
        }
    }

    async fn next_line(&mut self) -> Result<Vec<u8>, QmpError> {
        let mut line = Vec::new();
        loop {
            let buffered = self.from.fill_buf().await.map_err(|error| QmpError::Closed { what: error.to_string() })?;
            if buffered.is_empty() {
                return Err(QmpError::Closed { what: "by QEMU".to_owned() });
            }
            let newline = buffered.iter().position(|&b| b == b'\n');
            let used = newline.map_or(buffered.len(), |at| at + 1);
            line.extend_from_slice(&buffered[..newline.unwrap_or(used)]);
            self.from.consume(used);
            if line.len() > LINE_MAX_BYTES {
                return Err(QmpError::Protocol { what: format!("a line is longer than {LINE_MAX_BYTES} bytes") });
            }
            if newline.is_some() && !line.iter().all(u8::is_ascii_whitespace) {
                return Ok(line);
            }
            if newline.is_some() {
                line.clear();
            }
        }
    }
}
