//! Decides whether a cluster forms without a pod network, which its steps then install.

use k3s::paths::MANIFESTS;

use super::{FilePlan, NodePlan};
use crate::scenario::Role;

/// Where containerd looks for the configuration of a CNI other than k3s's flannel.
const CNI_FOLDER: &str = "/etc/cni/";
/// A manifest installs a CNI if it writes to that folder, or has the chart of one of these.
const CNI_WORDS: [&str; 7] = ["/etc/cni", "antrea", "calico", "cilium", "flannel", "kube-ovn", "tigera"];

/// Whether flannel is off, and the scenario's files bring no other CNI.
pub(super) fn is_left_to_steps(nodes: &[NodePlan]) -> bool {
    let is_off = |node: &NodePlan| node.role == Role::Server && node.k3s_value("flannel-backend") == Some("none");
    nodes.iter().any(is_off) && !nodes.iter().flat_map(|node| &node.files).any(installs_cni)
}

fn installs_cni(file: &FilePlan) -> bool {
    let has_word = |text: &str| CNI_WORDS.iter().any(|word| text.contains(word));
    file.path.starts_with(CNI_FOLDER)
        || (file.path.starts_with(MANIFESTS) && has_word(&String::from_utf8_lossy(&file.content)))
}
