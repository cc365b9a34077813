//! Tests of `apply`, `wait` and `delete` against a real Kubernetes control plane, reached through a real sshd.
//!
//! There is no kubelet: the tests write the status of pods themselves. A control plane takes seconds to start, so each
//! test makes several checks.

mod campaign;
mod control_plane;
mod crashes;
mod kustomizations;
mod manifests;
mod waits;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use camino::Utf8Path;
use guest::SshTarget;
use guest::answers::kubeconfig::AdminIdentity;
use guest::cluster::ClusterApi;
use guest::testing::Sshd;
use model::plan::testing::{inputs, shipped};
use record::event::{EventKind, EventSink, Events, Next};
use record::failure::Failure;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::Bench;
use crate::cluster::access::Access;
use crate::context::changes::Outage;
use crate::steps::CurrentStep;
use control_plane::ControlPlane;

/// A run whose two servers share one control plane.
struct Cluster {
    control_plane: ControlPlane,
    bench: Bench,
    access: Arc<Access>,
    events: Mutex<Events>,
    steps_run: Cell<usize>,
    last_outage: RefCell<Option<Outage>>,
    /// The scenario's folder.
    folder: tempfile::TempDir,
    _sshd: Sshd,
}

impl Cluster {
    async fn start() -> Self {
        let mut cluster = Self::without_controllers().await;
        cluster.control_plane.start_controllers().await;
        cluster
    }

    async fn without_controllers() -> Self {
        let (control_plane, sshd) = (ControlPlane::start().await, Sshd::start());
        let mut bench = Bench::new(json!([])).await;
        for node in ["server-1", "server-2"] {
            let guest = sshd.connect(SshTarget { node: node.into(), ..sshd.target() }).await.unwrap();
            bench.guests.insert(node.to_owned(), guest);
        }
        let ControlPlane { pki, admin, port, .. } = &control_plane;
        let apis = bench.guests.values().map(|guest| ClusterApi::on_port(guest, admin, *port).unwrap());
        let access = Arc::new(Access::with_apis(AdminIdentity::parse(&pki.kubeconfig()).unwrap(), apis));
        let api = access.api(&bench.guests["server-1"]).unwrap();
        let until_ready = async {
            while !api.readyz().await.is_ok_and(|readyz| readyz.ok) {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        control_plane.watching(until_ready).await;
        let events = Mutex::new(std::mem::replace(&mut bench.events, EventSink::new().1));
        let folder = tempfile::tempdir().unwrap();
        Self {
            control_plane,
            bench,
            access,
            events,
            steps_run: Cell::new(0),
            last_outage: RefCell::default(),
            folder,
            _sshd: sshd,
        }
    }

    /// Writes a file into the scenario's folder.
    fn write(&self, name: &str, text: &str) {
        let path = self.folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// Runs a step, given as YAML. Its deadline is not scaled.
    async fn run_within(&self, seconds: u64, step: &str) -> Result<(), Failure> {
        let mut loaded = shipped("simple");
        loaded.scenario.steps = vec![support::text::yaml::parse(step, "step").unwrap()];
        let mut plan = model::plan::plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap().steps.remove(0);
        self.steps_run.set(self.steps_run.get() + 1);
        (plan.number, plan.deadline_ms) = (self.steps_run.get(), seconds * 1000);
        plan.step.folder = Utf8Path::from_path(self.folder.path()).unwrap().to_owned();
        let mut steps = self.bench.steps();
        steps.access = Some(Arc::clone(&self.access));
        steps.with_changes(|changes| changes.last_outage.clone_from(&self.last_outage.borrow()));
        let step = CurrentStep::new(&steps, &plan, self.bench.cx.guard.clone());
        self.control_plane.watching(Box::pin(step.execute())).await
    }

    async fn passes(&self, step: &str) {
        self.run_within(120, step).await.unwrap_or_else(|failure| panic!("{step}: {failure:#?}"));
    }

    /// Runs a step that must fail before its deadline.
    async fn fails(&self, step: &str) -> Failure {
        let failure = self.run_within(120, step).await.expect_err(step);
        assert!(!failure.timed_out, "{step}: {failure:#?}");
        failure
    }

    /// Waits for a progress line that contains this text.
    async fn reports(&self, text: &str) {
        let mut events = self.events.lock().await;
        while let Some(event) = events.recv().await {
            if let EventKind::PhaseProgress { message, .. } = event.event {
                println!("{message}");
                if message.contains(text) {
                    return;
                }
            }
        }
    }

    /// Runs a step that must report `blocker`, and must pass once `unblock` has run.
    async fn passes_after(&self, step: &str, blocker: &str, unblock: impl Future<Output = ()>) {
        self.progress();
        let mut passes = Box::pin(self.passes(step));
        tokio::select! {
            () = &mut passes => panic!("{step}: passed without reporting {blocker:?}"),
            () = self.reports(blocker) => {}
        }
        tokio::join!(passes, unblock);
    }

    /// Runs a step until it reports `blocker`.
    async fn is_blocked(&self, step: &str, blocker: &str) {
        self.progress();
        tokio::select! {
            () = self.passes(step) => panic!("{step}: passed without reporting {blocker:?}"),
            () = self.reports(blocker) => {}
        }
    }

    async fn apply(&self, manifest: &str) {
        self.write("app.yaml", manifest);
        self.passes("apply: app.yaml").await;
    }

    /// The progress lines since the last call.
    fn progress(&self) -> Vec<String> {
        let mut lines = Vec::new();
        while let Next::Event(event) = self.events.try_lock().unwrap().try_next() {
            if let EventKind::PhaseProgress { message, .. } = event.event {
                lines.push(message);
            }
        }
        lines
    }

    async fn kubectl(&self, args: &str) -> String {
        self.control_plane.kubectl(args).await
    }

    /// Waits for the only pod with these labels, and returns its name.
    async fn pod(&self, selector: &str) -> String {
        self.passes(&format!("{{wait: pod, selector: '{selector}', for: Present}}")).await;
        self.kubectl(&format!("get pods -l {selector} -o jsonpath={{.items[*].metadata.name}}")).await
    }

    async fn set_status(&self, object: &str, status: &Value) {
        self.kubectl(&format!("patch {object} --subresource=status --type=merge -p '{}'", json!({"status": status})))
            .await;
    }
}

/// A workload with the label `app: NAME` and one container, `main`. `spec` and `pod_spec` are further YAML fields.
fn workload(kind: &str, name: &str, spec: &str, pod_spec: &str) -> String {
    let (version, selector) = match kind {
        "Job" => ("batch/v1", String::new()),
        _ => ("apps/v1", format!("selector: {{matchLabels: {{app: {name}}}}}, ")),
    };
    // Without a grace period, deleting a pod needs no kubelet.
    let pod = format!("{{terminationGracePeriodSeconds: 0, containers: [{{name: main, image: 'app:1'}}], {pod_spec}}}");
    let template = format!("{{metadata: {{labels: {{app: {name}}}}}, spec: {pod}}}");
    format!(
        "---\napiVersion: {version}\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{selector}template: {template}, {spec}}}\n"
    )
}
