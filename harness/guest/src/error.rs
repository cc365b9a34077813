//! What can go wrong between the harness and a guest.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use super::exec::ExecOutput;

/// An operation on a guest failed. Every variant names the node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GuestError {
    /// The server's host key is not the one in the guest's seed. Permanent: what answers is not our guest.
    #[error("{node}: host key mismatch: expected {expected}, got {offered}")]
    HostKeyMismatch {
        node: String,
        /// Fingerprint of the pinned key.
        expected: String,
        /// Fingerprint of the key that was offered, or the kinds of keys the server has if none is of the pinned kind.
        offered: String,
    },
    /// The guest refused the harness's key. Permanent: asking again with the same key changes nothing.
    #[error("{node}: ssh login as {user} refused (server offers: {methods})")]
    AuthRefused {
        node: String,
        user: String,
        /// Authentication methods that the server would still accept.
        methods: String,
    },
    #[error("{node}: no ssh connection to {addr} after {} ({attempts} attempts, last error: {last})", seconds(.waited))]
    Unreachable {
        node: String,
        addr: SocketAddr,
        waited: Duration,
        /// TCP connections opened.
        attempts: u32,
        last: String,
    },
    /// The connection broke while an operation was under way. Whether a command had its effect is unknown.
    #[error("{node}: ssh connection lost {during}: {reason}")]
    ConnectionLost { node: String, during: String, reason: String },
    #[error("{node}: `{command}` did not finish within {}{}", seconds(.limit), partial_tail(.partial))]
    Deadline {
        node: String,
        /// The command, shortened.
        command: String,
        limit: Duration,
        /// Its output until then.
        partial: Box<ExecOutput>,
    },
    #[error("{node}: `{command}` {how}{}", tail_of(.stderr_tail))]
    Failed {
        node: String,
        /// The command, shortened.
        command: String,
        /// `exited 1`, `was killed by signal KILL`, `ended without a status`.
        how: String,
        status: Option<u32>,
        /// The end of what it wrote to stderr (or to stdout when stderr was empty).
        stderr_tail: String,
    },
    /// The server refused to open a channel, or refused a request on it.
    #[error("{node}: ssh server refused {what}: {reason}")]
    ChannelRefused { node: String, what: String, reason: String },
    #[error("{node}: {what} is longer than {limit_bytes} bytes")]
    TooLong { node: String, what: String, limit_bytes: usize },
    /// [`super::Guest::disconnect`] was called.
    #[error("{node}: ssh connection was closed by the harness")]
    Closed { node: String },
    /// An answer that is not what the protocol or the command promises.
    #[error("{node}: {what}: {reason}")]
    Malformed { node: String, what: String, reason: String },
    /// One of the caller's own streams failed: reading a command's input, or writing its output.
    #[error("{node}: {what}: {source}")]
    Local { node: String, what: String, source: std::io::Error },
    #[error("ssh key: {0}")]
    Key(String),
}

impl GuestError {
    /// The connection was lost under a command.
    pub(super) fn connection_lost(node: &str, command: &str, reason: String) -> Self {
        Self::ConnectionLost { node: node.to_owned(), during: format!("while running `{}`", brief(command)), reason }
    }

    /// The error for a command whose output is missing or cannot be used.
    pub fn malformed(node: &str, command: impl Into<String>, reason: &dyn fmt::Display) -> Self {
        Self::Malformed { node: node.to_owned(), what: command.into(), reason: reason.to_string() }
    }

    /// Whether a TCP connection was refused by the host at its other end, going by the text of `strerror(3)` in sshd's reason.
    pub fn is_tcp_refusal(&self) -> bool {
        matches!(self, Self::ChannelRefused { reason, .. } if reason.ends_with("Connection refused"))
    }

    /// Whether trying the same again is pointless.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self,
            GuestError::HostKeyMismatch { .. }
                | GuestError::AuthRefused { .. }
                | GuestError::Closed { .. }
                | GuestError::Key(_)
        )
    }

    /// Whether the connection, not the command, is what failed.
    pub fn is_connection(&self) -> bool {
        matches!(self, GuestError::ConnectionLost { .. } | GuestError::Unreachable { .. } | GuestError::Closed { .. })
    }

    /// Whether the guest timed out or was not connected. The next attempt opens a new connection if needed.
    pub fn is_transient(&self) -> bool {
        matches!(self, GuestError::Deadline { .. } | GuestError::ConnectionLost { .. } | GuestError::Unreachable { .. })
    }
}

/// The longest piece of a command that an error message carries, in characters.
const COMMAND_CHARS: usize = 160;

/// A command, shortened for a message.
pub(super) fn brief(command: &str) -> String {
    let line = command.replace('\n', "; ");
    if line.chars().count() <= COMMAND_CHARS {
        return line;
    }
    line.chars().take(COMMAND_CHARS).chain("…".chars()).collect()
}

fn seconds(duration: &Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

fn tail_of(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(": {text}") }
}

fn partial_tail(output: &ExecOutput) -> String {
    let text = output.output_tail(256);
    if text.is_empty() { "; no output".to_owned() } else { format!("; last output: {text}") }
}
