//! Decides whether a cluster can run pods, and checks k3s's own.

use std::time::Duration;

use guest::Guest;
use guest::cluster::{NodeState, ObjectQuery};
use k3s::paths::{CONFIG_DIR, IMAGES_DIR, MANIFESTS};
use model::plan::{NodePlan, Plan};
use model::scenario::steps::Action;
use record::exit::Blame;
use record::failure::Failure;

use super::{ANSWER_MAX, Check, Layer, Occasion, Problem, system};
use crate::cluster::access::Access;
use crate::cluster::pods::{StuckPod, find_stuck, pods_of};
use crate::context::{Context, node_images};

const TRAEFIK: &str = "traefik";
/// k3s's Deployments, each with the manifest that a server has unless the component is disabled.
pub(super) const DEPLOYMENTS: [(&str, &str); 4] = [
    ("coredns", "coredns.yaml"),
    ("local-path-provisioner", "local-storage.yaml"),
    ("metrics-server", "metrics-server/metrics-server-deployment.yaml"),
    (TRAEFIK, "traefik.yaml"),
];
/// How long the end of a run waits to learn whether k3s's pods have started, on hardware.
const LAST_LOOK_MAX: Duration = Duration::from_secs(2);

impl Check<'_> {
    /// Checks all that needs a container runtime.
    pub(super) async fn containers(&self) {
        let Some(nodes) = self.retry(Layer::Imports, async || self.imports().await).await else { return };
        if !nodes.iter().any(|node| node.has_runtime) {
            let layers = [Layer::Pods, Layer::Logs].into_iter();
            return layers.for_each(|layer| self.skip(layer, "the nodes have no container runtime"));
        }
        let (kubelets, pods) = tokio::join!(self.retry(Layer::Logs, async || self.kubelets().await), self.workloads());
        if !pods.is_empty() && kubelets.is_some() {
            self.retry(Layer::Logs, async || self.read_logs(&pods).await).await;
        }
        self.remove_pods().await;
    }

    /// Returns the cluster's nodes if none of them is importing images.
    async fn imports(&self) -> Result<Vec<NodeState>, Problem> {
        let may_import = may_have_images(&self.cx.plan) && !matches!(self.occasion, Occasion::Resumed);
        for (node, guest) in self.nodes.iter().filter(|_| may_import) {
            if node_images::is_importing(self.cx, guest).await? {
                return Err(Problem::Importing(format!("{} is still importing container images", node.name)));
            }
        }
        Ok(self.cluster.api().nodes().await?)
    }

    /// Checks k3s's Deployments and new pods, as far as the occasion allows. Returns the pods that have started.
    async fn workloads(&self) -> Vec<super::test_pods::TestPod<'_>> {
        let (plan, is_step) = (&self.cx.plan, self.faults().is_some());
        if plan.forms_without_cni && !is_step {
            return Vec::new();
        }
        if !plan.verifies_strictly {
            // In a new cluster they are still starting, and nobody has asked to wait for that.
            if is_step && may_have_images(plan) {
                self.deployments().await;
            }
        } else if !(plan.verifies_pods || (may_have_images(plan) && self.stored_image().await.is_some())) {
            self.skip(Layer::Pods, format!("the nodes lack k3s's images; {}", remedy(plan)));
        } else if matches!(self.occasion, Occasion::Resumed) {
            self.deployments().await;
        } else {
            return self.traffic().await;
        }
        Vec::new()
    }

    /// Waits until k3s's Deployments are available, and returns their names.
    pub(super) async fn deployments(&self) -> Option<Vec<&'static str>> {
        let wanted = self.retry(Layer::Deployments, async || self.wanted_deployments().await).await?;
        self.retry(Layer::Deployments, async || self.are_available(&wanted).await).await.map(|()| wanted)
    }

    /// The Deployments that the first server's k3s creates, whatever has disabled the others.
    async fn wanted_deployments(&self) -> Result<Vec<&'static str>, Problem> {
        let Some(server) = self.api_servers().next() else { return Ok(Vec::new()) };
        let script = manifests_script(&server.node.data_path(MANIFESTS));
        let found = server.guest.exec_ok(&script, self.cx.limit(ANSWER_MAX)).await?.stdout.plain_line();
        let (found, nodes) = (found.unwrap_or_default(), server.api.nodes().await?);
        let lacks_helm =
            nodes.iter().flat_map(|node| &node.settings).any(|flags| flags.is_on("disable-helm-controller"));
        let is_wanted = |name: &&str| found.split(' ').any(|one| one == *name) && !(lacks_helm && *name == TRAEFIK);
        Ok(DEPLOYMENTS.into_iter().map(|(name, _)| name).filter(is_wanted).collect())
    }

    pub(super) async fn are_available(&self, wanted: &[&str]) -> Result<(), Problem> {
        let query = system("apps/v1", "deployments");
        let all = self.list(&query).await?;
        for name in wanted {
            let what = format!("k3s's Deployment {name}");
            let Some(one) = all.iter().find(|one| one["metadata"]["name"] == *name) else {
                // Traefik's is created by a Job.
                let jobs =
                    ObjectQuery { selector: Some("helmcharts.helm.cattle.io/chart".into()), ..system("v1", "pods") };
                return Err(self.explain_pods(format!("{what} does not exist"), Some(jobs)).await);
            };
            let is_current = one["status"]["observedGeneration"].as_u64() >= one["metadata"]["generation"].as_u64();
            if !is_current || one["status"]["availableReplicas"].as_u64() < Some(1) {
                let state = if one["spec"]["replicas"] == 0 { "scaled to zero" } else { "not available" };
                return Err(self.explain_pods(format!("{what} is {state}"), pods_of(&query, one)).await);
            }
        }
        Ok(())
    }

    /// Adds to `what` why one of these pods is not running.
    pub(super) async fn explain_pods(&self, what: String, pods: Option<ObjectQuery>) -> Problem {
        let Some(pods) = pods else { return Problem::Broken(what) };
        let Ok(Some(pod)) = find_stuck(self.cluster.api(), &pods).await else { return Problem::Broken(what) };
        let (plan, why) = (&self.cx.plan, pod.summary_text());
        if self.lacks_image(&pod).await {
            if !plan.verifies_pods || self.faults().is_some_and(|faults| faults.any) {
                return Problem::Unchecked(why);
            }
            if self.faults().is_none() && plan.registries.is_empty() && plan.internet.is_none() {
                let failure = Failure::new(Blame::Configuration, "the image tarballs lack an image of k3s's own pods")
                    .because(self.cx.one_line(&why))
                    .hint("use the tarball of the release under test, or add `registries: [docker.io]`");
                return Problem::Hopeless(failure.into());
            }
        }
        Problem::Broken(format!("{what}: {why}"))
    }

    /// Whether a pull has failed for an image that has not arrived in another way since.
    async fn lacks_image(&self, pod: &StuckPod) -> bool {
        let node = self.nodes.iter().find(|(node, _)| node.k3s_name() == pod.node);
        let Some(((_, guest), image)) = node.zip(pod.awaited_image()) else { return false };
        pod.has_failed_to_pull() && matches!(node_images::has(self.cx, guest, &image).await, Ok(false))
    }
}

/// Prints the Deployments whose manifests k3s applies. It ignores `NAME` if any of its folders has a `NAME.skip`.
fn manifests_script(folder: &str) -> String {
    let each = DEPLOYMENTS.map(|(name, file)| {
        let skip = format!("{}.skip", file.rsplit('/').next().unwrap_or(file));
        format!("has {skip} */{skip} || ! has {file} || printf '{name} '; ")
    });
    let has = "has() { for file; do [ ! -e \"$file\" ] || return 0; done; return 1; }";
    format!("cd {} 2>/dev/null || exit 0; {has}; {}", guest::quote(folder), each.concat())
}

fn remedy(plan: &Plan) -> &'static str {
    match plan.registries.iter().any(|registry| registry.to_string() == "docker.io") {
        true => "add them to the mirror of docker.io, or k3s's image tarball to `airgap_images`",
        false => "add `registries: [docker.io]`, or k3s's image tarball to `airgap_images`",
    }
}

/// What a run without `verify_pods` does not cover if k3s's own pods have no images. Only looks once, and briefly: steps
/// may have left the cluster without an API.
pub(crate) async fn caveat(cx: &Context, server: &Guest, access: &Access) -> Option<String> {
    let api = access.api(server).ok().filter(|_| !cx.plan.verifies_strictly)?;
    let pod =
        tokio::time::timeout(cx.limit(LAST_LOOK_MAX), find_stuck(&api, &system("v1", "pods"))).await.ok()?.ok()??;
    // A pull that has failed during an import says nothing about the tarball.
    let why = if (pod.has_failed_to_pull() && cx.plan.airgap_images.is_none()) || !may_have_images(&cx.plan) {
        "they have no images;".to_owned()
    } else {
        let (name, _) = DEPLOYMENTS.into_iter().find(|(name, _)| pod.is_unstarted_pod_of(name))?;
        format!("{name} had not started when the run ended; if their images are missing,")
    };
    Some(format!("k3s's own pods, such as the cluster's DNS, are not tested: {why} {}", remedy(&cx.plan)))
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
        || plan.steps_before_k3s() > 0
        || plan.steps.iter().any(|step| matches!(step.step.action, Action::Images(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_that_is_disabled_or_skipped_is_not_awaited() {
        let folder = tempfile::tempdir().unwrap();
        let after = |change: &str| {
            let script = format!("{change}; {}", manifests_script("manifests/"));
            let output = std::process::Command::new("sh").args(["-c", &script]).current_dir(&folder).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        assert_eq!(after(":"), "");
        assert_eq!(after("mkdir manifests; touch manifests/coredns.yaml manifests/traefik.yaml"), "coredns traefik ");
        assert_eq!(after("touch manifests/traefik.yaml.skip"), "coredns ");
        assert_eq!(after("mkdir manifests/site; touch manifests/site/coredns.yaml.skip"), "");
    }
}
