//! Sends requests from inside new pods: to each other, to their Service, and to the cluster's DNS.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use guest::answers::test_pod::PodAnswer;
use guest::cluster::ask_pod;
use serde_json::json;

use super::test_pods::{LABEL, PORT, TestPod};
use super::{ANSWER_MAX, Check, Layer, Problem, named, system};
use crate::cluster::pods::{items, text};

/// How long a pod waits for an answer, on hardware.
const REQUEST_MAX: Duration = Duration::from_secs(2);

impl Check<'_> {
    /// Checks new pods, their traffic and k3s's Deployments. Returns the pods that have started.
    pub(super) async fn traffic(&self) -> Vec<TestPod<'_>> {
        let pods = self.start_pods().await;
        let service = if pods.is_empty() { None } else { self.pods_and_service(&pods).await };
        // Only now, so that their status has had time to change.
        let deployments = self.deployments().await;
        match service.zip(deployments) {
            Some((service, deployments)) => self.dns(&pods, service, &deployments).await,
            None => self.skip(Layer::Dns, "that needs new pods, a Service and k3s's Deployments"),
        }
        pods
    }

    /// Returns the first address of the Service.
    async fn pods_and_service(&self, pods: &[TestPod<'_>]) -> Option<IpAddr> {
        let service = self.retry(Layer::Service, async || self.create_service().await).await;
        self.retry(Layer::PodNetwork, async || self.allow_traffic().await).await;
        let to_others = async |from: &TestPod<'_>| {
            for to in pods.iter().filter(|to| to.name != from.name) {
                self.reach_pod(from, to).await?;
            }
            Ok(())
        };
        self.for_each_pod(Layer::PodNetwork, pods, to_others).await;
        let service = service?;
        let to_service = async |from: &TestPod<'_>| {
            for address in &service {
                self.get(from, *address, "small").await?.map_err(|why| {
                    let what = format!("pods on {} do not reach a new Service", from.node.name);
                    Problem::Broken(format!("{what}, although they reach its pods: {why}"))
                })?;
            }
            Ok(())
        };
        self.for_each_pod(Layer::Service, pods, to_service).await;
        if pods.len() < 2 {
            self.skip(Layer::PodNetwork, "only one pod has started");
        }
        service.first().copied()
    }

    async fn create_service(&self) -> Result<Vec<IpAddr>, Problem> {
        let query = named(system("v1", "services"), &self.name);
        let ports = json!([{"port": PORT, "protocol": "TCP"}]);
        let spec = json!({"selector": {LABEL: self.name}, "ports": ports, "ipFamilyPolicy": "PreferDualStack"});
        self.create(query.clone(), "Service", spec).await?;
        let services = self.list(&query).await?;
        let addresses = services.iter().flat_map(|service| items(&service["spec"]["clusterIPs"]));
        let addresses: Vec<IpAddr> = addresses.filter_map(|address| text(address).parse().ok()).take(2).collect();
        if addresses.is_empty() {
            Err(Problem::Broken("a new Service has no address".to_owned()))
        } else {
            Ok(addresses)
        }
    }

    async fn reach_pod(&self, from: &TestPod<'_>, to: &TestPod<'_>) -> Result<(), Problem> {
        let (here, there) = (&from.node.name, &to.node.name);
        for address in &to.addresses {
            let Err(why) = self.get(from, *address, "large").await? else { continue };
            let what = if self.get(from, *address, "small").await?.is_ok() {
                format!("full-size packets from pods on {there} do not reach pods on {here}, although small ones do")
            } else if here == there {
                format!("pods on {here} do not reach each other, although the node reaches them")
            } else {
                let link = &from.node.flannel_iface;
                format!("pods on {here} do not reach pods on {there}, although the nodes reach each other on {link}")
            };
            return Err(Problem::Broken(format!("{what}: {why}")));
        }
        Ok(())
    }

    async fn dns(&self, pods: &[TestPod<'_>], service: IpAddr, deployments: &[&str]) {
        let has_dns = async || {
            let services = self.list(&named(system("v1", "services"), "kube-dns")).await?;
            match services.is_empty() && !deployments.contains(&"coredns") {
                true => Err(Problem::Unchecked("the cluster has no Service kube-dns".to_owned())),
                false => Ok(()),
            }
        };
        let resolve = async |from: &TestPod<'_>| {
            let Err(why) = self.ask(from, &self.name).await?.resolved_to(service) else { return Ok(()) };
            self.are_available(deployments).await?;
            let what = format!("pods on {} do not resolve the name of a new Service", from.node.name);
            Err(Problem::Broken(format!("{what}, although they reach its address: {why}")))
        };
        if self.retry(Layer::Dns, has_dns).await.is_some() {
            self.for_each_pod(Layer::Dns, pods, resolve).await;
        }
    }

    /// Tries a layer from all pods at once, until it has worked from each.
    async fn for_each_pod(
        &self,
        layer: Layer,
        pods: &[TestPod<'_>],
        from: impl AsyncFn(&TestPod<'_>) -> Result<(), Problem>,
    ) {
        let mut pending: Vec<&TestPod<'_>> = pods.iter().collect();
        let attempt = async || {
            let results = join_all(pending.iter().map(|pod| from(pod))).await;
            let mut has_failed = results.iter().map(Result::is_err);
            pending.retain(|_| has_failed.next() == Some(true));
            match results.into_iter().collect::<Result<(), _>>() {
                Err(Problem::Broken(why)) => Err(match self.policy_against(layer).await? {
                    Some(policy) => Problem::MaybeIntended(format!("{policy} may be why {why}")),
                    None => Problem::Broken(why),
                }),
                other => other,
            }
        };
        self.retry(layer, attempt).await;
    }

    /// Has a pod download a file from another. The inner error says why it could not.
    async fn get(&self, from: &TestPod<'_>, address: IpAddr, file: &str) -> Result<Result<(), String>, Problem> {
        let answer = self.ask(from, &format!("http://{}/{file}", SocketAddr::new(address, PORT))).await?;
        Ok(answer.downloaded().map_err(|why| format!("{address}: {why}")))
    }

    /// Connects from the pod's own node, which no network policy can forbid. Unlike `kubectl exec`, that needs no tunnel.
    async fn ask(&self, pod: &TestPod<'_>, target: &str) -> Result<PodAnswer, Problem> {
        let path = format!("/cgi-bin/try?{},{target}", self.cx.limit(REQUEST_MAX).as_secs().max(1));
        let answer =
            ask_pod(pod.guest, SocketAddr::new(pod.addresses[0], PORT), &path, self.cx.limit(ANSWER_MAX)).await;
        answer.map_err(|why| Problem::Broken(format!("{} does not reach a pod that runs on it: {why}", pod.node.name)))
    }
}
