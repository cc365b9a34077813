//! The guest agent: runs commands and opens connections for the harness, over a virtio-serial port.
//!
//! It does what an SSH server would, but needs no network and no keys. SSH ends on the host, in `guest::AgentGateway`.

mod command;
mod files;
pub mod protocol;
mod server;
mod sftp;
mod sockets;
mod sys;

pub use files::{BLANK_FILES_MAX, list_blank, sync};
pub use server::serve;
pub use sys::reseed;
