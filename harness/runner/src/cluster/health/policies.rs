//! Keeps the user's network policies from being taken for a broken network.

use guest::cluster::{ClusterError, ObjectQuery};
use serde_json::{Value, json};

use super::test_pods::LABEL;
use super::{Check, Layer, Problem, everywhere, named, system};
use crate::cluster::pods::{items, text};

/// Policies that can forbid what a NetworkPolicy allows.
const CLUSTER_WIDE: [(&str, &str); 4] = [
    ("policy.networking.k8s.io/v1alpha1", "adminnetworkpolicies"),
    ("crd.projectcalico.org/v1", "globalnetworkpolicies"),
    ("cilium.io/v2", "ciliumclusterwidenetworkpolicies"),
    ("crd.antrea.io/v1beta1", "clusternetworkpolicies"),
];

pub(super) fn query() -> ObjectQuery {
    system("networking.k8s.io/v1", "networkpolicies")
}

impl Check<'_> {
    /// Exempts the check's own pods from the policies of their namespace, if that has any.
    pub(super) async fn allow_traffic(&self) -> Result<(), Problem> {
        if self.list(&query()).await?.is_empty() {
            return Ok(());
        }
        let spec = json!({"podSelector": {"matchLabels": {LABEL: self.name}}, "ingress": [{}], "egress": [{}]});
        self.create(named(query(), &self.name), "NetworkPolicy", spec).await
    }

    /// Names a policy that may forbid the requests of a layer.
    pub(super) async fn policy_against(&self, layer: Layer) -> Result<Option<String>, ClusterError> {
        let name = |policy: &Value| format!("the network policy {}", text(&policy["metadata"]["name"]));
        for (version, plural) in CLUSTER_WIDE {
            match self.list(&everywhere(version, plural)).await {
                Ok(all) if !all.is_empty() => return Ok(all.first().map(name)),
                Ok(_) | Err(ClusterError::Answered { code: 404, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(if layer == Layer::Dns { restricts_dns(&self.list(&query()).await?).map(name) } else { None })
    }
}

/// A policy that may isolate CoreDNS, unless another opens it to all pods of its namespace.
fn restricts_dns(policies: &[Value]) -> Option<&Value> {
    let applies = |policy: &&Value| {
        let labels = &policy["spec"]["podSelector"]["matchLabels"];
        (labels.is_null() || labels["k8s-app"] == "kube-dns")
            && items(&policy["spec"]["policyTypes"]).any(|kind| kind == "Ingress")
    };
    let is_any_pod = |peer: &Value| peer.as_object().is_some_and(|peer| peer.values().all(|one| *one == json!({})));
    let is_dns = |port: &Value| port["protocol"] == "UDP" && port["port"] == 53;
    let is_open = |rule: &Value| {
        (rule["from"].is_null() || items(&rule["from"]).any(is_any_pod))
            && (rule["ports"].is_null() || items(&rule["ports"]).any(is_dns))
    };
    let mut rules = policies.iter().filter(applies).flat_map(|policy| items(&policy["spec"]["ingress"]));
    policies.iter().find(applies).filter(|_| !rules.any(is_open))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_policy_that_may_close_the_dns_excuses_a_failed_lookup() {
        let policy = |pods, rules| json!({"spec": {"podSelector": pods, "policyTypes": ["Ingress"], "ingress": rules}});
        let is_restricted = |rule: Value| {
            let dns = policy(json!({"matchLabels": {"k8s-app": "kube-dns"}}), json!([rule]));
            restricts_dns(&[policy(json!({}), Value::Null), dns]).is_some()
        };
        assert!(!is_restricted(json!({"ports": [{"port": 53, "protocol": "UDP"}]})));
        assert!(!is_restricted(json!({"from": [{"namespaceSelector": {}}]})));
        assert!(is_restricted(json!({"ports": [{"port": 9153, "protocol": "TCP"}]})));
        assert!(is_restricted(json!({"from": [{"namespaceSelector": {"matchLabels": {"team": "a"}}}]})));
        assert_eq!(restricts_dns(&[policy(json!({"matchLabels": {"app": "traefik"}}), Value::Null)]), None);
    }
}
