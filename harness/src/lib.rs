//! VM-based integration tests of k3s clusters on QEMU/KVM.
//!
//! This crate is the command line: it parses arguments, calls [`runner`] and the other crates, and prints. See
//! ARCHITECTURE.md for the map and the invariants.

pub mod cli;
pub mod init;
pub mod reporter;
pub mod schema;
