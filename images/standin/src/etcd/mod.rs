//! The datastore: real etcd as a child process, accessed through its JSON gateway.

mod bolt;
pub(crate) mod client;
pub(crate) mod join;
pub(crate) mod process;
pub(crate) mod remote;
pub(crate) mod snapshot;
pub(crate) mod watch;
