//! The stages of a check. The tests within a stage start together, and each waits for what `layers` says it needs.

use futures::FutureExt as _;
use futures::future::{FusedFuture, LocalBoxFuture, join_all};
use model::plan::TestPods;
use record::event::Part;

use super::layers::{uses_containers, uses_test_pods};
use super::system_pods::{Components, remedy};
use super::{Check, Layer, Occasion, Problem};

impl Check<'_> {
    /// Tests the layers in this `part` of the run, and removes what that has created. It completes only if they work.
    pub(crate) async fn run(&self, part: &Part) {
        let tests = side_by_side([
            Box::pin(self.network(Layer::ClusterNetwork)),
            Box::pin(self.network(Layer::OtherNetworks)),
            Box::pin(self.verify(Layer::Writes, async || self.write().await)),
            Box::pin(self.etcd_data()),
            Box::pin(self.workloads()),
            Box::pin(self.containers()),
        ]);
        let stages = async {
            tests.await;
            self.remove_objects(part).await;
        };
        self.watch_leases(Box::pin(stages)).await;
    }

    /// Tests all that needs a container runtime.
    async fn containers(&self) {
        self.until(|findings| findings.may_start(Layer::ImageImports)).await;
        let components = self.retry(Layer::ImageImports, async || self.components().await).await;
        self.verify(Layer::ImageImports, async || self.imports().await).await;
        let Some(components) = components.flatten() else {
            let why = "the nodes have no container runtime";
            self.note(Layer::Pods, Err(Problem::Unchecked(why.to_owned())));
            self.note(Layer::Logs, Err(Problem::Unchecked(why.to_owned())));
            return self.skip_all(uses_containers, why);
        };

        self.skip_what_cannot_run().await;
        side_by_side([
            Box::pin(self.running_pods()),
            Box::pin(self.deployments(&components)),
            Box::pin(self.aggregated_apis(&components)),
            Box::pin(self.new_pods(&components)),
        ])
        .await;
    }

    /// Leaves out new pods, and perhaps k3s's own, if the scenario or the occasion does not allow for them.
    async fn skip_what_cannot_run(&self) {
        let plan = &self.cx.plan;
        let system_pods = [Layer::Deployments, Layer::AggregatedApis];
        let needs_images = |layer| uses_test_pods(layer) || system_pods.contains(&layer);

        if plan.check.test_pods() == TestPods::Never {
            self.skip_all(needs_images, "left out by `verify_pods: false`");
        } else if plan.forms_without_cni && !self.occasion.is_step() {
            self.skip_all(needs_images, "the cluster has no CNI yet");
        } else if plan.check.test_pods() == TestPods::IfNodesHaveImages && self.stored_image().await.is_none() {
            let why = format!("the nodes lack k3s's images; {}", remedy(plan));
            self.skip_all(needs_images, &why);
            self.note(Layer::Pods, Err(Problem::Unchecked(why)));
        } else if matches!(self.occasion, Occasion::Resumed) {
            self.skip_all(uses_test_pods, "it was tested before the cluster was frozen");
            self.cx.remarks().has_tested_pods |= !self.is_left_out(Layer::Pods);
        }
    }

    /// Starts a pod on every node, and tests all that needs one.
    async fn new_pods(&self, components: &Components) {
        // Starting a pod repairs some defects of its node, so what already runs is tested first.
        let settings_off = self.forwarding().await;
        for layer in [Layer::RunningPods, Layer::Workloads] {
            self.until(|findings| findings.result(layer).is_some()).await;
        }

        let mut kubelets = Box::pin(self.reach_kubelets().fuse());
        // Pods are not sent to nodes that may be lost. An answer of the kubelets rules that out sooner than the leases.
        tokio::select! {
            () = &mut kubelets => {}
            () = self.until(|findings| findings.is_settled(Layer::Leases)) => {}
        }

        let image = self.prepare(Layer::Pods, async || self.create_pods().await).await;
        let with_plain_pods = async {
            let pods = beside(kubelets, self.start_pods(image.as_deref())).await;
            if pods.is_empty() {
                self.skip_all(uses_test_pods, "it needs layer pods");
                return self.verify(Layer::Logs, async || self.kubelets().await).await;
            }
            self.report_repairs(&settings_off).await;
            side_by_side([Box::pin(self.traffic(&pods, components)), Box::pin(self.api_access(&pods))]).await;
        };
        let with_other_pods = async {
            let Some(image) = &image else { return };
            side_by_side([Box::pin(self.volumes_and_host_ports(image, components)), Box::pin(self.app_pod(image))])
                .await;
        };
        side_by_side([Box::pin(with_plain_pods), Box::pin(with_other_pods)]).await;
    }
}

/// Runs tests concurrently. They are boxed because their futures are large.
pub(super) async fn side_by_side<const N: usize>(tests: [LocalBoxFuture<'_, ()>; N]) {
    join_all(tests).await;
}

/// Waits for `work`, and lets `background` run meanwhile.
pub(crate) async fn beside<T>(mut background: impl FusedFuture + Unpin, work: impl Future<Output = T>) -> T {
    tokio::pin!(work);
    tokio::select! {
        done = &mut work => done,
        _ = &mut background, if !background.is_terminated() => work.await,
    }
}
