//! What a run has found in the machines that the user's own disks or installer have set up, and what it has changed in them.

use serde::{Deserialize, Serialize};

/// One change that the harness has made to a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct MachineChange {
    /// The node.
    pub node: String,
    /// What was done: `set the host name to server-1`.
    pub what: String,
}

/// The k3s that a node's image contains, or that an installer has put there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FoundK3s {
    /// The node.
    pub node: String,
    /// The path of the binary in the guest.
    pub binary: String,
    /// The version that it reports.
    pub version: String,
    /// Whether it is the stand-in, and not real k3s.
    pub is_standin: bool,
    /// Whether the scenario's installer has set it up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_installed: bool,
}

impl FoundK3s {
    /// Its description in every output.
    #[must_use]
    pub fn label(&self) -> String {
        let from = if self.is_installed { "the installer" } else { "the image" };
        if self.is_standin {
            format!("stand-in {} from {from} (NOT real k3s)", self.version)
        } else {
            format!("k3s {} from {from}", self.version)
        }
    }

    /// The description of the k3s of all these nodes, with any stand-in first; `None` if there are none.
    #[must_use]
    pub fn label_of_all(found: &[Self]) -> Option<String> {
        let mut labels: Vec<_> = found.iter().map(|one| (!one.is_standin, one.label())).collect();
        labels.sort();
        labels.dedup();
        labels.into_iter().map(|(_, label)| label).reduce(|all, label| format!("{all}; {label}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stand_in_on_any_node_is_named_first() {
        let found = |version: &str, is_standin| FoundK3s {
            node: "server-1".to_owned(),
            binary: "/usr/bin/k3s".to_owned(),
            version: version.to_owned(),
            is_standin,
            is_installed: false,
        };
        assert_eq!(FoundK3s::label_of_all(&[]), None);
        let all = [found("v1.35.0+k3s3", false), found("v1.35.0+k3s3", false), found("v1.35.0+standin", true)];
        assert_eq!(FoundK3s::label_of_all(&all[..2]).unwrap(), "k3s v1.35.0+k3s3 from the image");
        assert_eq!(
            FoundK3s::label_of_all(&all).unwrap(),
            "stand-in v1.35.0+standin from the image (NOT real k3s); k3s v1.35.0+k3s3 from the image"
        );
    }
}
