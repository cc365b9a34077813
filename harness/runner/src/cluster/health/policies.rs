//! Keeps the user's policies from being taken for defects.

use guest::cluster::ClusterError;
use k3s::leases::COMPONENTS_NAMESPACE;
use serde_json::{Value, json};

use super::objects::{LABEL, POLICY, everywhere, name_of, named};
use super::selectors::{self, Labels};
use super::{Check, Layer, Problem};
use crate::cluster::pods::items;

/// Whether a policy can select a pod.
type Selects = fn(&Value, &Labels<'_>) -> bool;

/// Policies that can forbid what a NetworkPolicy allows.
const CLUSTER_WIDE: [(&str, &str, Selects); 4] = [
    ("policy.networking.k8s.io/v1alpha1", "adminnetworkpolicies", selectors::admin_policy),
    ("crd.projectcalico.org/v1", "globalnetworkpolicies", selectors::calico),
    ("cilium.io/v2", "ciliumclusterwidenetworkpolicies", selectors::cilium),
    ("crd.antrea.io/v1beta1", "clusternetworkpolicies", selectors::antrea),
];

/// Whether a message says that Pod Security, an admission policy or a quota has refused a request.
pub(super) fn is_refusal(message: &str) -> bool {
    let signs = ["violates PodSecurity", "denied request", "denied the request", "failed quota", "exceeded quota"];
    signs.iter().any(|sign| message.contains(sign))
}

impl Check<'_> {
    /// Exempts the check's own pods from the policies of their namespace, if that has any.
    pub(super) async fn allow_traffic(&self) -> Result<(), Problem> {
        if self.list(&POLICY.all()).await?.is_empty() {
            return Ok(());
        }
        let spec = json!({"podSelector": {"matchLabels": {LABEL: self.name}}, "ingress": [{}], "egress": [{}]});
        self.create(Layer::PodNetwork, POLICY, &self.name, spec).await
    }

    /// The problem of a failed request: a defect, unless a network policy may forbid the request.
    pub(super) async fn unless_forbidden(&self, layer: Layer, why: String) -> Problem {
        match self.policy_against(layer).await {
            Ok(Some(policy)) => {
                Problem::MaybeIntended(format!("the network policy {} may be why {why}", name_of(&policy)))
            }
            Ok(None) | Err(_) => Problem::Broken(why),
        }
    }

    async fn policy_against(&self, layer: Layer) -> Result<Option<Value>, ClusterError> {
        // The labels of k3s's pod that the request passes through.
        let component = match layer {
            // These do not use the pod network.
            Layer::Exec | Layer::PortForward => return Ok(None),
            Layer::Dns => Some(json!({"k8s-app": "kube-dns"})),
            Layer::Ingress => Some(json!({"app.kubernetes.io/name": "traefik"})),
            Layer::LoadBalancers => Some(json!({"svccontroller.k3s.cattle.io/svcnamespace": COMPONENTS_NAMESPACE})),
            _ => None,
        };
        let pods: Vec<Value> = [self.labels(Layer::Pods)].into_iter().chain(component.clone()).collect();
        if let Some(policy) = self.cluster_wide_policy(&pods).await? {
            return Ok(Some(policy));
        }

        let Some(component) = component else { return Ok(None) };
        let policies = self.list(&POLICY.all()).await?;
        if layer == Layer::Dns {
            return Ok(restricts_dns(&policies).cloned());
        }
        Ok(policies.into_iter().find(|policy| selectors::matches(&policy["spec"]["podSelector"], &component)))
    }

    /// A cluster-wide policy that can select a pod with one of these sets of labels.
    async fn cluster_wide_policy(&self, pods: &[Value]) -> Result<Option<Value>, ClusterError> {
        let namespace = self.get(&named(everywhere("v1", "namespaces"), COMPONENTS_NAMESPACE)).await?;
        let namespace = &namespace["metadata"]["labels"];
        for (version, plural, selects) in CLUSTER_WIDE {
            for policy in self.list_custom(&everywhere(version, plural)).await? {
                if pods.iter().any(|pod| selects(&policy, &Labels { pod, namespace })) {
                    return Ok(Some(policy));
                }
            }
        }
        Ok(None)
    }
}

/// A policy that may isolate CoreDNS, unless another opens it to all pods of its namespace.
fn restricts_dns(policies: &[Value]) -> Option<&Value> {
    let applies = |policy: &&Value| {
        selectors::matches(&policy["spec"]["podSelector"], &json!({"k8s-app": "kube-dns"}))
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
