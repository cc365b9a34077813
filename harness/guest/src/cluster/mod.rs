//! Connections to a running cluster: its Kubernetes API, its etcd, and the path from a joining node to its server.
//!
//! | file | concern |
//! |---|---|
//! | `api` | the Kubernetes API through a channel of a guest: nodes, objects, readiness, leases |
//! | `etcd` | etcd's member list and health, through channels of a guest |
//! | `http` | requests over such a channel, or any stream |
//! | `prewarm` | one probe of the path from a joiner to a server |
//! | `test_pod` | one request to a pod, from a guest |
//! | `tls` | TLS with certificates and a key read from a guest, or without verifying the server's certificate |
//!
//! `guest_answers` parses the responses. This crate makes the connections, and limits their size and duration.
//!
//! Architecture invariant: this crate makes no decisions. Callers get facts or a timeout, and decide what these mean
//! for a run.

mod api;
mod etcd;
mod http;
mod prewarm;
mod test_pod;
mod tls;

#[cfg(test)]
mod testing;

pub use crate::answers::etcd::{EtcdHash, EtcdHealth, EtcdMember};
pub use crate::answers::kinds::ResourceKind;
pub use crate::answers::leases::Lease;
pub use crate::answers::nodes::NodeState;
pub use crate::answers::objects::ObjectKey;
pub use crate::answers::readyz::Readyz;
pub use api::{
    ClusterApi, ClusterError, Deleted, ExpectedNode, LogQuery, ObjectQuery, PodName, WatchNote, is_built_in,
};
pub use etcd::{EtcdError, EtcdPeer, health, is_etcd_leader};
pub use prewarm::{PrewarmError, PrewarmSample, prewarm};
pub use test_pod::{RequestError, ask_pod};

#[cfg(test)]
mod tests;
