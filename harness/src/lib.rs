//! VM-based integration tests of k3s clusters on QEMU/KVM.
//!
//! The flow goes one way: scenario YAML → [`plan`] → [`lab`] → [`formation`] phases → verdict → report. Everything
//! before the phases is in separate crates. See ARCHITECTURE.md for the map and the invariants.

pub mod cli;
pub mod init;
pub mod reporter;
pub mod schema;
