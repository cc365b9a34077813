//! Gives the nodes their container images: runs the lab's registry mirror, opens a port for it in every guest, and adds
//! it to k3s's `registries.yaml`.

use std::sync::Arc;
use std::time::Duration;

use camino::Utf8Path;
use guest::{Guest, quote};
use images::registry::{Credentials, ImageName, Mirror, MirrorEvent, PullFailure, Pulls, RegistryMirror, Settings};
use k3s::paths::CONFIG;
use k3s::registries::{RegistriesYaml, SHARING_FLAG, sharing_notice};
use kvm::Arch;
use lab::OwnedTools;
use lab::uplink::Uplink;
use model::plan::{MIRROR_PORT, NodePlan, Phase, Plan};
use model::scenario::Role;
use record::exit::Blame;
use record::failure::Failure;
use record::run_result::{PulledImage, PulledImages};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{Semaphore, mpsc, watch};

use crate::context::machines::keep;
use crate::context::{Context, DependsOn, guest_failure};

/// How many connections of one node are served at once. As many again may wait.
const CONNECTIONS_MAX: usize = 32;
/// How long a guest may take to open the mirror's port, or to read or write a file, on hardware.
const GUEST_MAX: Duration = Duration::from_secs(15);

/// The registry mirror of a lab.
pub(crate) struct LabMirror {
    mirror: Mirror,
    uplink: Uplink,
    handle: Handle,
}

/// The mirror has its own thread, so that a slow disk under its cache holds up nothing else. It stops when this is
/// dropped.
pub(crate) struct MirrorThread(Option<Runtime>);

impl Drop for MirrorThread {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl LabMirror {
    /// Starts the mirror of `cx`; `None` if the plan lists no registry.
    pub(crate) fn start(
        cx: &mut Context,
        mirrors: Vec<RegistryMirror>,
        cache: &Utf8Path,
        tools: &OwnedTools,
        uplink: &Uplink,
    ) -> Result<Option<MirrorThread>, Failure> {
        if cx.plan.registries.is_empty() {
            return Ok(None);
        }
        let failed = |error: &(dyn std::error::Error + 'static)| {
            Failure::from_error(Blame::Environment, "failed to start the registry mirror", error)
                .in_phase(Phase::Network)
        };
        let settings = Settings {
            registries: cx.plan.registries.clone(),
            mirrors,
            cache: cache.to_owned(),
            credentials: Credentials::from_env(),
            download: images::download::Options::from_env(),
        };
        let (sink, record) = (cx.sink.clone(), cx.record.clone());
        let on_event = move |event| match event {
            MirrorEvent::Pulled(pulls) => record.write_json_detached("images.json", &recorded(pulls)),
            MirrorEvent::Warning(warning) => sink.warn(warning),
        };
        on_event(MirrorEvent::Pulled(Pulls::default()));
        let mirror = Mirror::new(settings, Box::new(tools.clone()), on_event).map_err(|error| failed(&error))?;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime =
            builder.worker_threads(1).thread_name("mirror").enable_all().build().map_err(|error| failed(&error))?;
        cx.mirror = Some(Self { mirror, uplink: uplink.clone(), handle: runtime.handle().clone() });
        Ok(Some(MirrorThread(Some(runtime))))
    }

    /// The images that the nodes have pulled so far.
    pub(crate) fn images(&self) -> Vec<PulledImage> {
        recorded(self.mirror.pulls()).images
    }

    /// Opens the mirror's port in a guest, and keeps it open from then on.
    async fn serve(&self, cx: &Context, guest: &Guest) -> Result<(), Failure> {
        let (accepted, mut connections) = mpsc::channel(CONNECTIONS_MAX);
        let (states, mut state) = watch::channel(Err("no SSH connection yet".to_owned()));
        let listening = guest.clone();
        self.handle.spawn(async move {
            let on_state =
                |now: Result<(), guest::GuestError>| drop(states.send_replace(now.map_err(|error| error.to_string())));
            listening.listen(MIRROR_PORT, accepted, on_state).await
        });
        let (mirror, slots) =
            (self.mirror.for_arch(arch_of(&cx.plan, guest.node())), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
        let uplink = self.uplink.clone();
        self.handle.spawn(async move {
            while let (Ok(slot), Some(connection)) =
                (Arc::clone(&slots).acquire_owned().await, connections.recv().await)
            {
                let (served, uplink) = (mirror.clone().serve(connection), uplink.clone());
                tokio::spawn(async move {
                    uplink.while_up(served).await;
                    drop(slot);
                });
            }
        });
        let open = async { Ok(state.wait_for(Result::is_ok).await.map(drop)) };
        let opened = cx.guard.race("the registry mirror's port to open", cx.limit(GUEST_MAX), open).await;
        opened.map(drop).map_err(|failure| {
            let failure = failure.in_phase(Phase::Network).on(guest.node());
            match state.borrow().clone() {
                Err(why) if failure.timed_out => failure.because(why),
                _ => failure,
            }
        })
    }
}

/// Opens the mirror's port in a guest, if the lab has a mirror.
pub(crate) async fn serve(cx: &Context, guest: Guest) -> Result<(), Failure> {
    match &cx.mirror {
        Some(mirror) => mirror.serve(cx, &guest).await,
        None => Ok(()),
    }
}

fn recorded(pulls: Pulls) -> PulledImages {
    let images = pulls.digests.into_iter().map(|(name, digest)| PulledImage { name, digest }).collect();
    PulledImages { images, downloaded_bytes: pulls.downloaded_bytes }
}

fn arch_of(plan: &Plan, node: &str) -> Arch {
    plan.node(node).map_or(Arch::HOST, |node| node.vm.arch)
}

/// Waits until the lab's mirror has failed to get an image for a node, and returns why. `None` if it has no mirror.
pub(crate) async fn failure_of(cx: &Context, node: &str, image: &ImageName) -> Option<PullFailure> {
    let mirror = cx.mirror.as_ref()?.mirror.for_arch(arch_of(&cx.plan, node));
    Some(mirror.failure_of(image).await)
}

/// The URL of the mirror in every guest.
fn endpoint() -> String {
    format!("http://127.0.0.1:{MIRROR_PORT}")
}

/// Reads a node's `registries.yaml`. It may come from the image, the scenario or a step, or not exist.
async fn read(cx: &Context, guest: &Guest, node: &NodePlan) -> Result<RegistriesYaml, Failure> {
    let path = quote(node.registries_path());
    let context = format!("failed to read {}", node.registries_path());
    let command = format!("if [ -e {path} ]; then cat {path}; else mkdir -p \"$(dirname {path})\"; fi");
    let output = guest
        .exec_ok(&command, cx.limit(GUEST_MAX))
        .await
        .map_err(|error| guest_failure(DependsOn::Nothing, &context, &error))?;
    guest::answers::registries::read(&output.stdout)
        .map_err(|error| Failure::from_error(Blame::Configuration, context, &error))
}

/// Adds the mirror to a node's `registries.yaml`, for the registries that have no mirror of the user's there.
pub(crate) async fn configure(cx: &Context, guest: &Guest, node: &NodePlan) -> Result<(), Failure> {
    if cx.plan.registries.is_empty() {
        return Ok(());
    }
    let (path, mut file) = (node.registries_path(), read(cx, guest, node).await?);
    let listed = cx.plan.registries.iter().map(ToString::to_string);
    let missing: Vec<String> = listed.filter(|registry| !file.has_endpoint(registry)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let shared: Vec<String> = missing.iter().filter(|registry| !file.can_share(registry)).cloned().collect();
    let mut change = format!("added the harness's registry mirror to {path}");
    if !shared.is_empty() {
        change += &format!("; if `{SHARING_FLAG}` is on, nodes also share the images of {}", shared.join(", "));
    }
    for registry in &missing {
        if file.has_rewrites(registry) {
            change += &format!("; the `rewrite` rules of {registry} apply to it");
        }
        file.set_endpoint(registry, &endpoint());
    }
    let written =
        guest.write_file_then(path, 0o600, file.text().as_bytes(), &keep(node, path), cx.limit(GUEST_MAX)).await;
    written.map_err(|error| guest_failure(DependsOn::Nothing, format!("failed to write {path}"), &error))?;
    cx.changed(&node.name, change);
    if !shared.is_empty() && image_enables_sharing(cx, guest, node).await? {
        cx.sink.warn(format!("{}: {}", node.name, sharing_notice(&shared)));
    }
    Ok(())
}

/// Warns if an installer has replaced the `registries.yaml` that [`configure`] wrote before it.
pub(crate) async fn warn_if_replaced(cx: &Context, guest: &Guest, node: &NodePlan) -> Result<(), Failure> {
    if !cx.plan.registries.is_empty() && !read(cx, guest, node).await?.text().contains(&endpoint()) {
        let (name, path) = (&node.name, node.registries_path());
        cx.sink.warn(format!("{name}: the installer has replaced {path}, so `registries` has no effect there"));
    }
    Ok(())
}

/// Whether a server's configuration files enable the embedded registry. Those of the scenario do not count: the plan has
/// warned of them.
async fn image_enables_sharing(cx: &Context, guest: &Guest, node: &NodePlan) -> Result<bool, Failure> {
    let mut planned = node.files.iter().filter(|file| file.path.starts_with(CONFIG));
    if node.role != Role::Server || planned.any(|file| String::from_utf8_lossy(&file.content).contains(SHARING_FLAG)) {
        return Ok(false);
    }
    let is_on = format!("^[^#]*{SHARING_FLAG}[\"': ]+(t|y|on|1)");
    let command = format!("grep -Eiqs {} {CONFIG} {CONFIG}.d/*", quote(&is_on));
    let found = guest.exec(&command, cx.limit(GUEST_MAX)).await;
    Ok(found.map_err(|error| guest_failure(DependsOn::Nothing, format!("failed to read {CONFIG}"), &error))?.success())
}

/// The ways in which a node can get an image without the lab's mirror.
pub(crate) struct OtherSources {
    /// A mirror of the user's.
    pub(crate) mirror: bool,
    /// A copy that the node has once its imports have ended.
    pub(crate) copy: bool,
}

/// Asks a node for its other sources of an image. `None` if it cannot be asked.
pub(crate) async fn other_sources(cx: &Context, guest: &Guest, image: &ImageName) -> Option<OtherSources> {
    let file = read(cx, guest, cx.plan.node(guest.node())?).await.ok()?;
    let copy = super::node_images::has(cx, guest, image).await.ok()?;
    Some(OtherSources { mirror: file.has_other_mirror(&image.registry.to_string(), &endpoint()), copy })
}
