//! Validates `--node-label` and `--node-taint`. With an invalid value, the kubelet does not start and k3s exits.
//! Sources: `pkg/kubelet/apis/well_known_labels.go` and `pkg/util/taints` of Kubernetes.

use serde_json::{Value, json};

/// The labels in Kubernetes' own namespaces that a node may set on itself.
const ALLOWED: [&str; 11] = [
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "node.kubernetes.io/instance-type",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];
/// The namespaces in which a node may set any label.
const ALLOWED_NAMESPACES: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];
const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// Whether a label is in one of these namespaces, or below it.
fn is_in(key: &str, namespaces: &[&str]) -> bool {
    let prefix = key.split_once('/').map_or("", |(prefix, _)| prefix);
    let is_below = |rest: &str| rest.is_empty() || rest.ends_with('.');
    namespaces.iter().any(|namespace| prefix.strip_suffix(*namespace).is_some_and(is_below))
}

/// Parses labels into keys and values, or returns why they are rejected.
pub(crate) fn labels(given: &[String]) -> Result<Vec<(String, String)>, String> {
    let mut labels = Vec::with_capacity(given.len());
    for label in given {
        let (key, value) = label
            .split_once('=')
            .ok_or_else(|| unparsable(label, "node-labels", "malformed pair, expect string=string"))?;
        labels.push((key.to_owned(), value.to_owned()));
    }
    let keys = labels.iter().map(|(key, _)| key.as_str());
    let unknown = keys
        .filter(|key| is_in(key, &["kubernetes.io", "k8s.io"]))
        .filter(|key| !ALLOWED.contains(key) && !is_in(key, &ALLOWED_NAMESPACES))
        .collect::<Vec<_>>()
        .join(" ");
    if unknown.is_empty() {
        return Ok(labels);
    }
    Err(format!(
        "failed to validate kubelet flags: unknown 'kubernetes.io' or 'k8s.io' labels specified with --node-labels: [{unknown}]\n\
         --node-labels in the 'kubernetes.io' namespace must begin with an allowed prefix ({}) or be in the specifically allowed set ({})",
        ALLOWED_NAMESPACES.join(", "),
        ALLOWED.join(", "),
    ))
}

/// Parses `key=value:Effect` or `key:Effect` into a node's taint, or returns why it is rejected.
pub(crate) fn taint(text: &str) -> Result<Value, String> {
    let refused = |why: &str| unparsable(text, "register-with-taints", why);
    let malformed = || refused(&format!("invalid taint spec: {text}"));
    let (pair, effect) = text.split_once(':').ok_or_else(malformed)?;
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    if !EFFECTS.contains(&effect) {
        return Err(refused(&format!("invalid taint effect: {effect}, unsupported taint effect")));
    }
    if key.is_empty() || value.contains('=') {
        return Err(malformed());
    }
    Ok(json!({"key": key, "value": value, "effect": effect}))
}

fn unparsable(text: &str, flag: &str, why: &str) -> String {
    format!("failed to parse kubelet flag: invalid argument {text:?} for \"--{flag}\" flag: {why}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_labels_are_rejected() {
        let refused = |label: &str| labels(&["disk=fast".to_owned(), label.to_owned()]).err().unwrap_or_default();
        for allowed in ["a=b", "node.kubernetes.io/x=y", "topology.kubernetes.io/zone=a", "mykubernetes.io/x=y", "a="] {
            assert_eq!(refused(allowed), "", "{allowed}");
        }
        let worker = refused("node-role.kubernetes.io/worker=true");
        assert!(worker.contains("with --node-labels: [node-role.kubernetes.io/worker]\n"), "{worker}");
        assert!(refused("app.k8s.io/x=y").contains("app.k8s.io/x"));
        assert!(refused("worker").contains("malformed pair"));
    }

    #[test]
    fn taints_are_parsed() {
        assert_eq!(taint("a=b:NoSchedule").unwrap(), json!({"key": "a", "value": "b", "effect": "NoSchedule"}));
        assert_eq!(taint("a:NoExecute").unwrap()["value"], "");
        assert!(taint("a=b").unwrap_err().ends_with("invalid taint spec: a=b"));
        assert!(taint("a:Never").unwrap_err().ends_with("invalid taint effect: Never, unsupported taint effect"));
    }
}
