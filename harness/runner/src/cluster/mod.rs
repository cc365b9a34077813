//! Operations on k3s that formation, steps and warm starts share.

pub(crate) mod abandoned_leases;
pub(crate) mod access;
pub(crate) mod cni;
mod containerd_log;
pub(crate) mod crashes;
mod fresh_heartbeat;
pub(crate) mod freshness;
pub(crate) mod health;
pub(crate) mod installed_units;
pub(crate) mod k3s_unit;
pub(crate) mod kubelet_report;
mod kubelet_restart;
pub(crate) mod network_script;
pub(crate) mod node_leases;
pub(crate) mod node_watch;
pub(crate) mod pods;
pub(crate) mod power_cuts;
pub(crate) mod prewarm;
pub(crate) mod ready_nodes;
pub(crate) mod receipts;
pub(crate) mod reconnect;
pub(crate) mod settle;
pub(crate) mod unit_watch;
pub(crate) mod verify;
pub(crate) mod wait_cluster;
