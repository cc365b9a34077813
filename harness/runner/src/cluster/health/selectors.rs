//! Decides whether a cluster-wide network policy can select a pod in k3s's namespace. Pure.
//!
//! What is not understood counts as a match, so that a policy is never taken for a broken network.

use k3s::leases::COMPONENTS_NAMESPACE;
use serde_json::{Value, json};

use crate::cluster::pods::{items, text};

/// The labels of a pod, and those of its namespace.
pub(super) struct Labels<'a> {
    pub(super) pod: &'a Value,
    pub(super) namespace: &'a Value,
}

/// Evaluates a label selector of Kubernetes. A missing one selects everything.
pub(super) fn matches(selector: &Value, labels: &Value) -> bool {
    matches_by(selector, |key| labels[key].clone())
}

fn matches_by(selector: &Value, label: impl Fn(&str) -> Value) -> bool {
    let holds = |expression: &Value| {
        let value = label(text(&expression["key"]));
        let is_listed = items(&expression["values"]).any(|listed| *listed == value);
        match text(&expression["operator"]) {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => !value.is_null(),
            "DoesNotExist" => value.is_null(),
            _ => true,
        }
    };
    let mut required = selector["matchLabels"].as_object().into_iter().flatten();
    required.all(|(key, value)| label(key) == *value) && items(&selector["matchExpressions"]).all(holds)
}

fn matches_both(selectors: &Value, labels: &Labels<'_>) -> bool {
    matches(&selectors["podSelector"], labels.pod) && matches(&selectors["namespaceSelector"], labels.namespace)
}

pub(super) fn admin_policy(policy: &Value, labels: &Labels<'_>) -> bool {
    let subject = &policy["spec"]["subject"];
    matches(&subject["namespaces"], labels.namespace) && matches_both(&subject["pods"], labels)
}

pub(super) fn antrea(policy: &Value, labels: &Labels<'_>) -> bool {
    let spec = &policy["spec"];
    let holders = items(&spec["ingress"]).chain(items(&spec["egress"])).chain([spec]);
    let mut subjects = holders.flat_map(|holder| items(&holder["appliedTo"]));
    subjects.any(|subject| subject["nodeSelector"].is_null() && matches_both(subject, labels))
}

pub(super) fn cilium(policy: &Value, labels: &Labels<'_>) -> bool {
    let label = |key: &str| match key.trim_start_matches("k8s:").trim_start_matches("any:") {
        "io.kubernetes.pod.namespace" => json!(COMPONENTS_NAMESPACE),
        "io.cilium.k8s.policy.serviceaccount" | "io.cilium.k8s.policy.cluster" => json!("default"),
        key => match key.strip_prefix("io.cilium.k8s.namespace.labels.") {
            Some(key) => labels.namespace[key].clone(),
            None => labels.pod[key].clone(),
        },
    };
    let mut selectors = items(&policy["specs"]).chain([&policy["spec"]]).map(|rule| &rule["endpointSelector"]);
    selectors.any(|selector| selector.is_object() && matches_by(selector, label))
}

pub(super) fn calico(policy: &Value, labels: &Labels<'_>) -> bool {
    let spec = &policy["spec"];
    calico_expression(text(&spec["selector"]), labels.pod)
        && calico_expression(text(&spec["namespaceSelector"]), labels.namespace)
}

/// Evaluates terms that are joined by `&&` and `||`, unless parentheses group them.
fn calico_expression(expression: &str, labels: &Value) -> bool {
    let has_groups = expression.replace("has(", "").replace("all(", "").contains('(');
    let holds = |term: &str| calico_term(term.trim(), labels).unwrap_or(true);
    has_groups || expression.split("||").any(|alternative| alternative.split("&&").all(holds))
}

fn calico_term(term: &str, labels: &Value) -> Option<bool> {
    let label = |key: &str| match key.trim() {
        "projectcalico.org/namespace" | "projectcalico.org/name" => Some(Some(COMPONENTS_NAMESPACE)),
        // Calico adds further labels of its own.
        key if key.contains("projectcalico.org/") => None,
        key => Some(labels[key].as_str()),
    };
    if let Some(negated) = term.strip_prefix('!') {
        return calico_term(negated.trim(), labels).map(|holds| !holds);
    }
    if let Some(key) = term.strip_prefix("has(") {
        return Some(label(key.strip_suffix(')')?)?.is_some());
    }
    for (operator, wants_listed) in [("==", true), ("!=", false), (" not in ", false), (" in ", true)] {
        let Some((key, values)) = term.split_once(operator) else { continue };
        let value = label(key)?;
        let mut listed = values.split(['"', '\'']).skip(1).step_by(2);
        return Some(listed.any(|one| Some(one) == value) == wants_listed);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selects(kind: fn(&Value, &Labels<'_>) -> bool, spec: Value) -> bool {
        let labels = Labels { pod: &json!({"harness-check": "a"}), namespace: &json!({"tier": "system"}) };
        kind(&json!({"spec": spec}), &labels)
    }

    #[test]
    fn a_policy_for_other_pods_or_namespaces_does_not_select_ours() {
        let shop = json!({"matchLabels": {"app": "shop"}});
        assert!(selects(admin_policy, json!({"subject": {"namespaces": {"matchLabels": {"tier": "system"}}}})));
        assert!(!selects(admin_policy, json!({"subject": {"pods": {"namespaceSelector": {}, "podSelector": shop}}})));
        assert!(selects(antrea, json!({"egress": [{"appliedTo": [{"namespaceSelector": {}}]}]})));
        assert!(!selects(antrea, json!({"appliedTo": [{"podSelector": shop}]})));

        let others =
            json!([{"key": "k8s:io.kubernetes.pod.namespace", "operator": "NotIn", "values": ["kube-system"]}]);
        assert!(selects(cilium, json!({"endpointSelector": {}})));
        assert!(!selects(cilium, json!({"endpointSelector": {"matchExpressions": others}})));
        assert!(!selects(cilium, json!({"nodeSelector": {}})));
    }

    #[test]
    fn a_calico_selector_matches_unless_it_is_known_not_to() {
        for (selector, expected) in [
            ("", true),
            ("all()", true),
            ("app == 'shop'", false),
            ("app != 'shop' && !has(role)", true),
            ("has(role) || app in {'a', 'b'}", false),
            ("projectcalico.org/namespace not in {\"kube-system\"}", false),
            ("!(app == 'shop' && has(role))", true),
            ("app starts with 'sh'", true),
        ] {
            assert_eq!(selects(calico, json!({"selector": selector})), expected, "{selector}");
        }
    }
}
