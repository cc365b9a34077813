//! Decides whether a cluster forms without a pod network, which its steps then install.

use std::collections::BTreeMap;

use k3s::paths::{CONFIG, MANIFESTS};
use support::text::yaml;

use super::{FilePlan, NodePlan, last_value};
use crate::scenario::{FlagValue, Role};

/// Where containerd looks for the configuration of a CNI other than k3s's flannel.
const CNI_FOLDER: &str = "/etc/cni/";
/// A manifest installs a CNI if it writes to that folder, or has the chart of one of these.
const CNI_WORDS: [&str; 7] = ["/etc/cni", "antrea", "calico", "cilium", "flannel", "kube-ovn", "tigera"];

/// Whether flannel is off, and the scenario's files bring no other CNI.
pub(super) fn is_left_to_steps(nodes: &[NodePlan]) -> bool {
    let is_off = |node: &NodePlan| node.role == Role::Server && flannel_backend(node).as_deref() == Some("none");
    nodes.iter().any(is_off) && !nodes.iter().flat_map(|node| &node.files).any(installs_cni)
}

fn flannel_backend(node: &NodePlan) -> Option<String> {
    let in_file = |file: &FilePlan| {
        let flags: BTreeMap<String, FlagValue> = yaml::parse(str::from_utf8(&file.content).ok()?, &file.path).ok()?;
        flags.get("flannel-backend")?.all().last().cloned()
    };
    let mut files = node.files.iter().filter(|file| file.path.starts_with(CONFIG));
    last_value(&node.k3s_args, "--flannel-backend").map(str::to_owned).or_else(|| files.find_map(in_file))
}

fn installs_cni(file: &FilePlan) -> bool {
    let has_word = |text: &str| CNI_WORDS.iter().any(|word| text.contains(word));
    file.path.starts_with(CNI_FOLDER)
        || (file.path.starts_with(MANIFESTS) && has_word(&String::from_utf8_lossy(&file.content)))
}
