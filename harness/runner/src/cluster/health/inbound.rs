//! The ways in which a client outside the pod network reaches a pod.

use std::net::SocketAddr;

use guest::cluster::{ObjectQuery, RequestError};
use serde_json::{Value, json};

use super::findings::although;
use super::objects::{INGRESS, SERVICE, events_of, everywhere, name_of, named, system};
use super::policies::is_refusal;
use super::services::{ANY_POD, Service};
use super::stages::side_by_side;
use super::system_pods::{Components, TRAEFIK};
use super::test_pods::{PORT, TestPod};
use super::{Check, Layer, Member, Problem, client_of, outside_clients};
use crate::cluster::pods::{stuck_pod, text};

/// The label with which ServiceLB's objects name their Service.
pub(super) const BALANCED_SERVICE_LABEL: &str = "svccontroller.k3s.cattle.io/svcname";

impl<'a> Check<'a> {
    pub(super) async fn inbound(
        &self,
        pods: &[TestPod<'_>],
        service: &Service,
        local_service: Option<&Service>,
        components: &Components,
    ) {
        let to_service = async |from: &Member<'_>| self.node_to_service(*from, pods, service).await;
        let to_node_ports = async |server: &Member<'_>| {
            let client = client_of(&self.members, *server);
            for pod in pods {
                let what = format!("a node port with a pod on {}", pod.node());
                self.port_of_node(client, *server, pod, service.node_port(&pod.port_name), &what).await?;
                if let Some(local) = local_service.filter(|_| pod.node() == server.node.name) {
                    let what = "a node port with `externalTrafficPolicy: Local`";
                    self.port_of_node(client, *server, pod, local.node_port(ANY_POD), what).await?;
                }
            }
            Ok(())
        };
        side_by_side([
            Box::pin(self.verify_each(Layer::NodeToService, &self.members, to_service)),
            Box::pin(self.verify_each(Layer::NodePorts, &self.members, to_node_ports)),
            Box::pin(self.load_balancer(&pods[0])),
            Box::pin(self.ingress(components)),
        ])
        .await;
    }

    pub(super) async fn node_to_pods(&self, from: Member<'_>, pods: &[TestPod<'_>]) -> Result<(), Problem> {
        for pod in pods {
            self.node_to_pod(from, pod).await?;
        }
        Ok(())
    }

    pub(super) async fn node_to_pod(&self, from: Member<'_>, to: &TestPod<'_>) -> Result<(), Problem> {
        for address in &to.addresses {
            if let Err(why) = self.download_on_node(from, SocketAddr::new(*address, PORT)).await {
                return Err(Problem::Broken(format!("{} does not reach pods on {}: {why}", from.node.name, to.node())));
            }
        }
        Ok(())
    }

    async fn node_to_service(&self, from: Member<'_>, pods: &[TestPod<'_>], service: &Service) -> Result<(), Problem> {
        for pod in pods {
            for address in service.addresses(&pod.port_name) {
                let Err(why) = self.download_on_node(from, address).await else { continue };
                let broken = format!("{} does not reach a Service whose pod is on {}", from.node.name, pod.node());
                let what = although(broken, "it reaches the pod", self.node_to_pod(from, pod).await)?;
                return Err(Problem::Broken(format!("{what}: {why}")));
            }
        }
        Ok(())
    }

    /// Requests a pod through a port of `server`. `what` says which kind of port that is.
    pub(super) async fn port_of_node(
        &self,
        client: Member<'_>,
        server: Member<'_>,
        pod: &TestPod<'_>,
        port: u16,
        what: &str,
    ) -> Result<(), Problem> {
        // An installer may have chosen another network, on which alone kube-proxy may listen.
        let first = server.node.k3s_ip();
        let others = server.node.cluster_ips().filter(|address| address.is_ipv4() != first.is_ipv4());
        let used = others.filter(|address| pod.addresses.iter().any(|own| own.is_ipv4() == address.is_ipv4()));
        for address in [first].into_iter().chain(used) {
            let Err(why) = self.download_on_node(client, SocketAddr::new(address, port)).await else { continue };
            let broken = format!("{} does not answer {} on {what}", server.node.name, client.node.name);
            let what = although(broken, "it reaches the pod", self.node_to_pod(server, pod).await)?;
            return Err(Problem::Broken(format!("{what}: {why}")));
        }
        Ok(())
    }

    /// Tests k3s's own load balancer. Another would take an address from the user's pool.
    async fn load_balancer(&self, pod: &TestPod<'_>) {
        let name = format!("{}-lb", self.name);
        let port = self.host_port + 1;
        let create = async || {
            if !self.has_service_lb().await? {
                return Err(Problem::not_applicable("ServiceLB is disabled"));
            }
            self.create(Layer::LoadBalancers, SERVICE, &name, self.service_spec("LoadBalancer", port)).await
        };
        let is_created = self.prepare(Layer::LoadBalancers, create).await.is_some();

        let test = async |name: &String| {
            let servers = self.balancing_nodes(name).await?;
            if self.get(&SERVICE.named(name)).await?["status"]["loadBalancer"]["ingress"][0].is_null() {
                return Err(Problem::Broken("a new load balancer has no address, although its pods run".to_owned()));
            }
            for server in servers {
                let client = self.client_of_load_balancer(server).await;
                self.port_of_node(client, server, pod, port, "the port of a load balancer").await?;
            }
            Ok(())
        };
        self.verify_each(Layer::LoadBalancers, std::slice::from_ref(&name), test).await;

        // Its pods can end while the other tests run. If this fails, the end of the check tries again.
        if is_created {
            let _ = self.cluster.api().delete(SERVICE.named(&name)).await;
        }
    }

    /// A helper that reaches `server`, or else a node. A node's own kube-proxy redirects a connection to a load balancer,
    /// so that it never arrives at the port of `server`.
    async fn client_of_load_balancer(&self, server: Member<'a>) -> Member<'a> {
        for helper in outside_clients(&self.helpers, server) {
            if matches!(self.answers(helper.guest, server.node.k3s_ip()).await, Ok(Some(true))) {
                return helper;
            }
        }
        let why = match self.helpers.is_empty() {
            true => "it needs a node with `role: helper`".to_owned(),
            false => format!("no helper reaches {}", server.node.name),
        };
        self.note_gap(Layer::LoadBalancers, format!("{} from outside the cluster", Layer::LoadBalancers), why);
        client_of(&self.members, server)
    }

    async fn has_service_lb(&self) -> Result<bool, Problem> {
        if self.get(&named(everywhere("v1", "serviceaccounts"), "svclb")).await?.is_null() {
            return Ok(false);
        }
        // The account stays if ServiceLB is disabled later.
        let disables = |node: &Value| {
            let args = text(&node["metadata"]["annotations"]["k3s.io/node-args"]);
            args.split(['"', ',', '=', ' ']).any(|word| word == "servicelb")
        };
        Ok(!self.list(&everywhere("v1", "nodes")).await?.iter().any(disables))
    }

    /// The nodes on which ServiceLB runs a pod for a Service, once all of those pods are ready.
    async fn balancing_nodes(&self, service: &str) -> Result<Vec<Member<'a>>, Problem> {
        let what = "ServiceLB has not started its pods for a new load balancer";
        let selector = Some(format!("{BALANCED_SERVICE_LABEL}={service}"));
        let set = self.get(&ObjectQuery { selector: selector.clone(), ..everywhere("apps/v1", "daemonsets") }).await?;
        if set.is_null() {
            return Err(match self.last_warning(&events_of(service)).await? {
                Some(why) if is_refusal(&why) => Problem::Unchecked(why),
                Some(why) => Problem::Broken(format!("{what}: {why}")),
                None => Problem::Broken(what.to_owned()),
            });
        }
        let wanted = set["status"]["desiredNumberScheduled"].as_u64().unwrap_or(0);
        if wanted == 0 && !set["status"]["observedGeneration"].is_null() {
            return Err(Problem::Unchecked("taints or labels keep ServiceLB from all nodes".to_owned()));
        }

        let namespace = text(&set["metadata"]["namespace"]).to_owned();
        let query = ObjectQuery { selector, namespace: namespace.clone(), ..system("v1", "pods") };
        let pods = self.list(&query).await?;
        if pods.is_empty() {
            return Err(match self.last_warning(&ObjectQuery { namespace, ..events_of(name_of(&set)) }).await? {
                Some(why) if is_refusal(&why) => Problem::Unchecked(why),
                _ => Problem::Broken(what.to_owned()),
            });
        }
        if (pods.len() as u64) < wanted || pods.iter().any(|pod| stuck_pod(pod).is_some()) {
            return Err(match self.explain_pods(what.to_owned(), Some(query)).await {
                // A cluster without load balancers does not need that image.
                Problem::Hopeless(failure) => Problem::Unchecked(failure.one_line()),
                problem => problem,
            });
        }
        Ok(pods.iter().filter_map(|pod| self.member(text(&pod["spec"]["nodeName"]))).collect())
    }

    /// Requests a pod through k3s's Traefik, from every node.
    async fn ingress(&self, components: &Components) {
        if !components.has(TRAEFIK) {
            return self.skip(&[Layer::Ingress], "Traefik is disabled");
        }
        self.until(|findings| findings.may_start(Layer::Ingress)).await;
        let create = async || {
            self.require_available(TRAEFIK).await?;
            let backend = json!({"service": {"name": self.name, "port": {"name": ANY_POD}}});
            let rule = json!({"host": self.name, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
            self.create(Layer::Ingress, INGRESS, &self.name, json!({"rules": [rule]})).await
        };
        self.prepare(Layer::Ingress, create).await;
        self.verify_each(Layer::Ingress, &self.members, async |from| self.through_traefik(*from).await).await;
    }

    async fn through_traefik(&self, from: Member<'_>) -> Result<(), Problem> {
        let is_customized = async || {
            let configs = self.list_custom(&named(system("helm.cattle.io/v1", "helmchartconfigs"), TRAEFIK)).await;
            configs.map(|configs| !configs.is_empty())
        };
        let address = match self.service(&SERVICE.named(TRAEFIK)).await.map(|service| service.addresses("web")[0]) {
            Ok(address) if address.port() != 0 => address,
            Err(problem) if !is_customized().await? => return Err(problem),
            _ => return Err(Problem::Unchecked("Traefik has no Service with the port `web`".to_owned())),
        };

        let Err(error) = self.download_on_node(from, address).await else { return Ok(()) };
        let why = format!("{} does not reach a pod through a new Ingress: {error}", from.node.name);
        Err(match error {
            RequestError::Status { code: 300..=403, .. } => {
                Problem::Unchecked(format!("Traefik redirects or refuses plain HTTP: {error}"))
            }
            RequestError::Status { code: 404, .. } if is_customized().await? => {
                Problem::MaybeIntended(format!("Traefik's HelmChartConfig may be why {why}"))
            }
            _ => Problem::Broken(why),
        })
    }
}
