//! Puts the check's pods behind Services.

use std::net::{IpAddr, SocketAddr};

use guest::cluster::ObjectQuery;
use serde_json::{Value, json};

use super::objects::SERVICE;
use super::test_pods::{PORT, TestPod};
use super::{Check, Layer, Problem};
use crate::cluster::pods::{items, text};

/// The name of the port that leads to any of the pods.
pub(super) const ANY_POD: &str = "any";

/// A Service, as the API has completed it.
pub(super) struct Service(Value);

impl Service {
    /// The addresses of one of its ports, one for each address family.
    pub(super) fn addresses(&self, port_name: &str) -> Vec<SocketAddr> {
        let port = self.port(port_name, "port");
        let addresses = items(&self.0["spec"]["clusterIPs"]).filter_map(|address| text(address).parse::<IpAddr>().ok());
        addresses.take(2).map(|address| SocketAddr::new(address, port)).collect()
    }

    pub(super) fn node_port(&self, port_name: &str) -> u16 {
        self.port(port_name, "nodePort")
    }

    /// A missing number gives port 0, which no connection reaches.
    fn port(&self, name: &str, field: &str) -> u16 {
        let port = items(&self.0["spec"]["ports"]).find(|port| port["name"] == name);
        port.and_then(|port| port_number(&port[field])).unwrap_or(0)
    }
}

pub(super) fn port_number(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok()
}

impl Check<'_> {
    /// Reads a Service, which must have an address.
    pub(super) async fn service(&self, query: &ObjectQuery) -> Result<Service, Problem> {
        let service = Service(self.get(query).await?);
        if service.addresses(ANY_POD).is_empty() {
            let name = query.name.as_deref().unwrap_or_default();
            return Err(Problem::Broken(format!("the Service {name} does not exist, or has no address")));
        }
        Ok(service)
    }

    pub(super) fn service_spec(&self, kind: &str, port: u16) -> Value {
        json!({
            "type": kind,
            "selector": self.labels(Layer::Pods),
            "ports": [{"name": ANY_POD, "port": port, "targetPort": PORT, "protocol": "TCP"}],
            "ipFamilyPolicy": "PreferDualStack",
        })
    }

    /// A Service that also has a port for each pod, so that no test depends on chance.
    fn spec_with_own_ports(&self, kind: &str, pods: &[TestPod<'_>]) -> Value {
        let mut spec = self.service_spec(kind, PORT);
        let own_ports = pods.iter().zip(PORT + 1..).map(
            |(pod, port)| json!({"name": pod.port_name, "port": port, "targetPort": pod.port_name, "protocol": "TCP"}),
        );
        spec["ports"] = items(&spec["ports"]).cloned().chain(own_ports).collect();
        spec
    }

    /// Creates the Service of most tests.
    pub(super) async fn create_service(&self, pods: &[TestPod<'_>]) -> Result<Service, Problem> {
        if self.is_open(Layer::NodePorts) {
            let spec = self.spec_with_own_ports("NodePort", pods);
            match self.create(Layer::Services, SERVICE, &self.name, spec).await {
                Ok(()) => return self.service(&SERVICE.named(&self.name)).await,
                Err(Problem::MaybeIntended(why)) => self.note(Layer::NodePorts, Err(Problem::Unchecked(why))),
                Err(problem) => return Err(problem),
            }
        }
        self.create(Layer::Services, SERVICE, &self.name, self.spec_with_own_ports("ClusterIP", pods)).await?;
        self.service(&SERVICE.named(&self.name)).await
    }

    /// Creates a Service whose node port leads to the node's own pod, and keeps the client's address.
    pub(super) async fn create_local_service(&self, pods: &[TestPod<'_>]) -> Result<Service, Problem> {
        let name = format!("{}-local", self.name);
        let mut spec = self.spec_with_own_ports("NodePort", pods);
        spec["externalTrafficPolicy"] = json!("Local");
        self.create(Layer::NodePorts, SERVICE, &name, spec).await?;
        self.service(&SERVICE.named(&name)).await
    }
}
