//! k3s's own pods: verifies them and the cluster's DNS, or notes that they have no images.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use guest::Guest;
use guest::answers::dns::cluster_domain;
use guest::cluster::{ClusterApi, ClusterError, ObjectKey, ObjectQuery, ResourceKind, resolve};
use k3s::leases::COMPONENTS_NAMESPACE;
use k3s::paths::{CONFIG_DIR, IMAGES_DIR, MANIFESTS};
use model::plan::{NodePlan, Phase, Plan};
use model::scenario::steps::Action;
use record::exit::Blame;
use record::failure::Failure;
use serde_json::Value;

use super::form::guest_of;
use crate::cluster::access::{Access, read_again};
use crate::cluster::settle::POLL_INTERVAL;
use crate::context::{Context, DependsOn, PhaseResult, guest_failure};
use crate::steps::pods::{StuckPod, find_stuck};

const DNS: &str = "coredns";
/// k3s's Deployments, each with the manifest that a server has unless the component is disabled.
const DEPLOYMENTS: [(&str, &str); 4] = [
    (DNS, "coredns.yaml"),
    ("local-path-provisioner", "local-storage.yaml"),
    ("metrics-server", "metrics-server/metrics-server-deployment.yaml"),
    ("traefik", "traefik.yaml"),
];
/// How long a short command or a DNS query may take, on hardware.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// How often the reason is looked up why a pod is not ready.
const EXPLAIN_EVERY: Duration = Duration::from_secs(15);

/// Waits until k3s's Deployments are available and every node can resolve a name, if the plan asks for that.
pub(super) async fn verify(cx: &Context, guests: &BTreeMap<String, Guest>, access: &Access) -> Result<(), Failure> {
    if !cx.plan.verifies_pods {
        return Ok(());
    }
    let verified = async {
        let server = guest_of(guests, cx.first_api()?)?;
        let (api, wanted) = (access.api(server)?, deployments(cx, server).await?);
        if wanted.is_empty() {
            return Ok(PhaseResult::new((), "k3s has no pods of its own"));
        }
        tokio::select! {
            () = wait_available(cx, &api, &wanted) => {}
            Err(failure) = explain(cx, &api) => return Err(failure),
        }
        let mut note = format!("{} available", wanted.join(", "));
        if wanted.contains(&DNS) {
            let (address, name) = read_again(|| name_server(&api), |_| true).await.map_err(|error| {
                Failure::from_error(Blame::Product, "failed to find the cluster's name server", &error)
            })??;
            let members = cx.plan.members().map(|node| guest_of(guests, node)).collect::<Result<Vec<_>, _>>()?;
            join_all(members.into_iter().map(|guest| wait_resolved(cx, guest, address, &name))).await;
            note += &format!("; {name} resolves on every node");
        }
        Ok(PhaseResult::new((), note))
    };
    let waits_for = "k3s's own pods to be ready and the cluster's DNS to answer";
    cx.longer_phase(Phase::Verify, cx.deadline(Phase::Join), waits_for, verified).await
}

/// The Deployments that a server's k3s creates, whatever has disabled the others.
async fn deployments(cx: &Context, server: &Guest) -> Result<Vec<&'static str>, Failure> {
    let each = DEPLOYMENTS.map(|(name, file)| format!("[ ! -e {MANIFESTS}{file} ] || printf '{name} '; "));
    let (command, failed) =
        (each.concat(), |error| guest_failure(DependsOn::Nothing, "failed to list k3s's manifests", &error));
    let output = read_again(|| server.exec_ok(&command, cx.limit(ANSWER_MAX)), guest::GuestError::is_transient).await;
    let found = output.map_err(failed)?.stdout.plain_line().unwrap_or_default();
    Ok(DEPLOYMENTS.into_iter().map(|(name, _)| name).filter(|name| found.split(' ').any(|one| one == *name)).collect())
}

fn query(kind: ResourceKind, name: Option<&str>) -> ObjectQuery {
    let (namespace, name) = (COMPONENTS_NAMESPACE.to_owned(), name.map(str::to_owned));
    ObjectQuery { kind, namespace, name, fields: None, selector: None }
}

async fn wait_available(cx: &Context, api: &ClusterApi, wanted: &[&str]) {
    let kind = ResourceKind { version: "apps/v1".to_owned(), ..ResourceKind::core("Deployment", "deployments", true) };
    let mut is_met = |all: &BTreeMap<ObjectKey, Value>| {
        let available = all.values().filter(|one| one["status"]["availableReplicas"].as_u64() > Some(0));
        let is_missing = |name: &&str| !available.clone().any(|one| one["metadata"]["name"] == *name);
        let missing: Vec<&str> = wanted.iter().copied().filter(is_missing).collect();
        if !missing.is_empty() {
            cx.progress(Phase::Verify, None, format!("not available yet: {}", missing.join(", ")));
        }
        missing.is_empty()
    };
    let mut on_error =
        |error: &ClusterError| cx.progress(Phase::Verify, None, format!("the API is unavailable, retrying: {error}"));
    api.wait_objects(&query(kind, None), Duration::ZERO, &mut is_met, &mut on_error).await;
}

async fn stuck_pod(api: &ClusterApi) -> Option<StuckPod> {
    find_stuck(api, &query(ResourceKind::core("Pod", "pods", true), None)).await.ok().flatten()
}

/// Reports why a pod is not ready. Fails if it needs an image that cannot arrive.
async fn explain(cx: &Context, api: &ClusterApi) -> Result<Infallible, Failure> {
    loop {
        tokio::time::sleep(EXPLAIN_EVERY).await;
        let Some(pod) = stuck_pod(api).await else { continue };
        if pod.has_failed_to_pull() && cx.plan.registries.is_empty() && cx.plan.internet.is_none() {
            return Err(Failure::new(Blame::Configuration, "the image tarballs lack an image of k3s's own pods")
                .because(pod.summary_text())
                .hint("use the tarball of the release under test, or add `registries: [docker.io]`"));
        }
        cx.progress(Phase::Verify, None, pod.summary_text());
    }
}

/// The address of the cluster's name server, and a name that every cluster has.
async fn name_server(api: &ClusterApi) -> Result<Result<(IpAddr, String), Failure>, ClusterError> {
    let services = api.list_objects(&query(ResourceKind::core("Service", "services", true), Some("kube-dns"))).await?;
    let configs = api.list_objects(&query(ResourceKind::core("ConfigMap", "configmaps", true), Some(DNS))).await?;
    let address = services.values().find_map(|service| service["spec"]["clusterIP"].as_str()?.parse().ok());
    let name = configs.values().find_map(cluster_domain).map(|domain| format!("kubernetes.default.svc.{domain}"));
    let missing = || Failure::product("the Service kube-dns has no address, or the Corefile names no cluster domain");
    Ok(address.zip(name).ok_or_else(missing))
}

async fn wait_resolved(cx: &Context, guest: &Guest, server: IpAddr, name: &str) {
    while let Err(error) = resolve(guest, server, name, cx.limit(ANSWER_MAX)).await {
        cx.progress(Phase::Verify, None, format!("{} failed to resolve {name} at {server}: {error}", guest.node()));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What a run that has passed does not cover if k3s's own pods have no images. Only looks once, and briefly: steps may
/// have left the cluster without an API.
pub(crate) async fn caveat(cx: &Context, server: &Guest, access: &Access) -> Option<String> {
    let api = access.api(server).ok().filter(|_| !cx.plan.verifies_pods)?;
    let pod = tokio::time::timeout(cx.limit(ANSWER_MAX), stuck_pod(&api)).await.ok()??;
    let remedy = match cx.plan.registries.iter().any(|registry| registry.to_string() == "docker.io") {
        true => "add them to the mirror of docker.io, or k3s's image tarball to `airgap_images`",
        false => "add `registries: [docker.io]`, or k3s's image tarball to `airgap_images`",
    };
    let why = if pod.has_failed_to_pull() || !may_have_images(&cx.plan) {
        "they have no images;".to_owned()
    } else {
        // Without a way out of the lab, a pull can take minutes to fail.
        let (name, _) = DEPLOYMENTS.into_iter().find(|(name, _)| pod.is_unstarted_pod_of(name))?;
        format!("{name} had not started when the run ended; if their images are missing,")
    };
    Some(format!("k3s's own pods, such as the cluster's DNS, are not tested: {why} {remedy}"))
}

/// Whether the nodes may have got container images in any way.
fn may_have_images(plan: &Plan) -> bool {
    let brings_images = |node: &NodePlan| {
        let is_source = |path: &str| path.starts_with(IMAGES_DIR) || path.starts_with(CONFIG_DIR);
        node.own_image.is_some() || node.files.iter().any(|file| is_source(&file.path))
    };
    !plan.registries.is_empty()
        || plan.internet.is_some()
        || !plan.airgap_images.is_none()
        || plan.nodes.iter().any(brings_images)
        || plan.steps.iter().any(|step| step.before_k3s || matches!(step.step.action, Action::Images(_)))
}
