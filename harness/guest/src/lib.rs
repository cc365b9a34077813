//! Access to guests: SSH with a pinned host key, one connection per node and many channels on it.
//!
//! | file | concern |
//! |---|---|
//! | `keys` | ed25519 key pairs for hosts and for the harness |
//! | `guest` | [`Guest`]: the connection, its repair, channels |
//! | `session` | one connection, and a session that leaves nothing running |
//! | `handshake` | from a closed port to an authenticated connection |
//! | `wait_for_ssh` | connecting to a guest until it answers |
//! | `exec` | one command: output, status, deadline; files over it |
//! | `line_stream` | a long-running command, line by line |
//! | `dialog` | a long-running command that is sent lines, too |
//! | `pipe` | a command whose standard streams are connected to the caller's |
//! | `listen` | a port in the guest that leads to the harness |
//! | `journal` | the journal, followed without loss or repetition |
//! | `clock` | the guest's clock against the host's |
//! | `ssh_event` | events of the connection, for a run's evidence |
//! | `gateway` | the SSH server, on the host, of a guest that has the harness's agent |
//! | `terminal` | a login and a script on a console |
//! | `visit` | a script through an SSH server whose host key is not known |
//! | `quote` | quoting for the guest's shell |
//!
//! Architecture invariant: nothing here knows about machines, images, plans or k3s. It takes an address
//! and keys, and answers with bytes.

pub mod answers;
mod certificate_clock;
mod clock;
pub mod cluster;
mod dialog;
mod error;
mod exec;
mod gateway;
mod guest;
mod handshake;
mod journal;
mod keys;
mod line_stream;
mod listen;
mod pipe;
mod quote;
mod session;
mod ssh_event;
mod terminal;
mod visit;
mod wait_for_ssh;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use clock::{ClockReading, ClockShell};
pub use dialog::Dialog;
pub use error::GuestError;
pub use exec::ExecOutput;
pub use gateway::AgentGateway;
pub use guest::{Guest, GuestStream, SshTarget};
pub use journal::{Journal, Since};
pub use keys::{KeyPair, fingerprint, generate_ed25519, parse_private, parse_public};
pub use line_stream::{LineStream, StdStream, StreamEnd, StreamItem, WaitingShell};
pub use quote::quote;
pub use ssh_event::{AttemptClass, SshEvent, SshEventSink};
pub use terminal::{Terminal, TerminalError};
pub use visit::Visit;
pub use wait_for_ssh::BootSignals;

/// A public SSH key (the type of the `ssh-key` crate, so that callers need not name it).
pub use russh::keys::PublicKey;

/// A private SSH key (the type of the `ssh-key` crate, so that callers need not name it).
pub use russh::keys::PrivateKey;
