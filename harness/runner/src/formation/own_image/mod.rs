//! Sets up a machine that boots from the user's own disk, so that all later phases and steps can treat it like one with
//! the harness's image.
//!
//! The scripts assume a POSIX shell, systemd and `ip`. They change as little as they can, mostly below `/run`, and run
//! again at every boot. Each change is recorded through [`Context::changed`]. The machine keeps that list, so a resumed
//! one is not set up again and still reports it.

mod inspect;
mod install;
mod network;
mod network_manager;
mod script;
#[cfg(test)]
mod tests;
mod unit;

use std::time::Duration;

use guest::Guest;
use guest::answers::machine::{Feature, Inspection};
use k3s::own_image::BINARY;
use model::guest_files::GuestFile;
use model::plan::{NodePlan, Phase};
use model::scenario::Role;
use record::event::Part;
use record::exit::Blame;
use record::failure::Failure;
use record::machines::FoundK3s;
use support::text::count_of;

use self::script::{Script, put};
use super::identify::Identity;
use crate::context::{Context, Limits, PhaseResult};
use crate::k3s_binary::TestedK3s;

/// The changes made to a machine, as lines of the inspection's output. It is written last.
const CHANGES_PATH: &str = "/run/harness/disk/etc/changes";
/// How many changes that file lists, and how long each may be.
const CHANGES_MAX: usize = 400;
const CHANGE_MAX_CHARS: usize = 1000;
/// Folders whose files are only read while a machine boots.
const READ_AT_BOOT: [&str; 6] =
    ["/sysctl.d/", "/modules-load.d/", "/modprobe.d/", "/tmpfiles.d/", "/udev/", "/systemd/network/"];

/// A node that has booted from the user's own disk, and what it is set up with.
pub(super) struct OwnMachine<'a> {
    pub(super) cx: &'a Context,
    pub(super) guest: &'a Guest,
    pub(super) node: &'a NodePlan,
    pub(super) k3s: &'a TestedK3s,
    pub(super) identity: &'a Identity,
    /// Whether other runs may resume the machine. They write their own attempt into it.
    pub(super) is_shared: bool,
}

impl OwnMachine<'_> {
    /// Sets the machine up. `check` verifies its network and its identity, and is awaited before k3s is touched.
    ///
    /// # Errors
    /// The image lacks something that the run needs, its k3s does not run, or a change fails.
    pub(super) async fn set_up(&self, check: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
        let Self { cx, node, .. } = *self;
        let name = Some(node.name.as_str());
        let (machine, found) = cx.phase(Phase::Identify, name, "the image to be inspected", self.inspect()).await?;
        if self.is_set_up(&machine) {
            machine.changes.iter().for_each(|what| cx.changed(&node.name, what));
            return check.await;
        }
        let files = self.k3s_files();
        let copied_mib = install::size_mib(files.iter()).await?;
        let in_image_mib = install::size_mib(files.iter().filter(|file| file.guest_path != BINARY)).await?;
        let refused = |failure: Failure| failure.in_phase(Phase::Identify).on(&node.name);
        self.check_needs(&machine, found.as_ref(), in_image_mib).map_err(refused)?;
        let waits_for = "the host name and the network to be set up";
        self.part(Phase::Network, Duration::ZERO, waits_for, self.set_up_network(&machine)).await?;
        check.await?;
        let rest = self.set_up_k3s(&machine, found.as_ref(), &files);
        self.part(Phase::Boot, install::copying_max(copied_mib), "k3s and the scenario's files to be set up", rest)
            .await
    }

    /// Runs a part of a phase, with time for a script and `more`, on hardware.
    async fn part(
        &self,
        phase: Phase,
        more: Duration,
        waits_for: &str,
        work: impl Future<Output = Result<PhaseResult<()>, Failure>>,
    ) -> Result<(), Failure> {
        let cx = self.cx;
        let deadline = cx.deadline(phase) + cx.limit(script::SCRIPT_MAX + more);
        let limits = Limits { guard: &cx.guard, deadline, grace: Duration::ZERO, tests: None };
        cx.part(Part::of(phase, Some(&self.node.name)), limits, waits_for, work).await
    }

    fn is_set_up(&self, machine: &Inspection) -> bool {
        machine.set_up_with.as_ref() == Some(&self.identity.seed)
    }

    async fn inspect(&self) -> Result<PhaseResult<(Inspection, Option<FoundK3s>)>, Failure> {
        let Self { cx, guest, node, .. } = *self;
        let finds_k3s = cx.plan.k3s_in_image && node.role.in_cluster();
        let machine = inspect::inspect(cx, guest, node, finds_k3s).await?;
        let found = finds_k3s.then(|| inspect::k3s_of(&node.name, &machine)).transpose()?;
        found.iter().for_each(|found| cx.found_k3s(found.clone()));
        let mut note = vec![machine.architecture.clone()];
        note.extend(machine.units.iter().map(|unit| unit.name.to_owned()));
        note.extend(machine.free_mib.map(|mib| format!("{mib} MiB free")));
        note.extend(self.is_set_up(&machine).then(|| "set up before it was frozen".to_owned()));
        Ok(PhaseResult::new((machine, found), note.join(", ")))
    }

    /// The files of this host that k3s needs in the machine.
    fn k3s_files(&self) -> Vec<GuestFile> {
        if !self.node.role.in_cluster() {
            return Vec::new();
        }
        let mut files = Vec::new();
        if let Some(binary) = self.k3s.binaries.get(&self.node.vm.arch) {
            let (path, sha256) = (binary.path.clone(), binary.sha256.clone());
            let file = GuestFile { path, sha256, guest_path: BINARY.to_owned(), mode: 0o755 };
            files.extend(Some(file).filter(|_| self.cx.plan.sets_up_k3s_on(self.node)));
            files.extend(binary.kubernetes.iter().cloned());
        }
        files.extend(self.k3s.airgap_images.get(&self.node.vm.arch).into_iter().flatten().cloned());
        files
    }

    /// Checks that the machine has the programs and the space that the run needs.
    fn check_needs(&self, machine: &Inspection, found: Option<&FoundK3s>, copied_mib: u64) -> Result<(), Failure> {
        let node = self.node;
        let lacks = |program: &str, why: &str| {
            Failure::new(Blame::Configuration, format!("the image of {} has no `{program}`, {why}", node.name))
        };
        if !machine.has(Feature::Ip) {
            return Err(
                lacks("ip", "which is needed to check its network").hint("add iproute2 or BusyBox to the image")
            );
        }
        if !self.cx.plan.sets_up_k3s_on(node) {
            return Ok(());
        }
        let is_real =
            self.k3s.binaries.get(&node.vm.arch).map_or(found.is_some_and(|found| !found.is_standin), |k3s| k3s.real);
        if !is_real && node.role == Role::Server && self.cx.plan.datastore.is_etcd() && !machine.has(Feature::Etcd) {
            return Err(lacks("etcd", "which the k3s stand-in needs").hint("add etcd to the image, or use a real k3s"));
        }
        // The programs of another k3s do not count.
        let unpacks = is_real && (found.is_none() || !machine.has(Feature::UnpackedK3s));
        install::check_space(&node.name, machine, copied_mib, unpacks)
    }

    async fn set_up_network(&self, machine: &Inspection) -> Result<PhaseResult<()>, Failure> {
        let Self { cx, guest, node, identity, .. } = *self;
        let mut script = Script::default();
        network::name(&mut script, &cx.plan, node, identity);
        let note = if cx.plan.network_of(node).is_harness() {
            format!("host name set, {} configured", network::configure(&mut script, node, machine)?)
        } else {
            "host name set; the image configures the network".to_owned()
        };
        network::management(&mut script, node);
        network::name_server(&mut script, node, cx.plan.network_of(node).is_harness());
        script.run(cx, guest, Some("1-network"), "set up the host name and the network").await?;
        Ok(PhaseResult::new((), note))
    }

    async fn set_up_k3s(
        &self,
        machine: &Inspection,
        found: Option<&FoundK3s>,
        files: &[GuestFile],
    ) -> Result<PhaseResult<()>, Failure> {
        let Self { cx, guest, node, identity, .. } = *self;
        if node.role.in_cluster() || node.gateway.is_some() {
            let routes = network::routes(node, cx.plan.network_of(node).is_harness());
            let mut script = Script::default();
            routes.iter().for_each(|route| script.change_if(&route.is_missing, &route.change, &route.command));
            // Where the harness sets k3s's unit up, that adds the route again.
            script.run(cx, guest, node.k3s_unit.is_empty().then_some("2-routes"), "add a default route").await?;
            install::copy(cx, guest, files).await?;
        }
        if !node.k3s_unit.is_empty() {
            let routes = network::routes(node, cx.plan.network_of(node).is_harness());
            if cx.plan.without.contains(&Phase::Sanitize) {
                self.wait_for_own_start(machine).await;
            }
            let warnings = [
                inspect::missing_modules(&node.name, machine),
                unit::warning(node, machine),
                unit::unusable_ranges(node, machine),
            ];
            warnings.into_iter().flatten().for_each(|warning| cx.sink.warn(warning));
            let mut script = Script::default();
            if found.is_none() {
                // It may need libraries that the image lacks.
                script.add(&format!("[ -n \"$is_again\" ] || {BINARY} --version"));
            }
            unit::adopt(&mut script, node, machine, found.map(|found| found.binary.as_str()), &routes);
            script.run(cx, guest, Some("2-k3s"), &format!("set up {}", node.k3s_unit)).await?;
        }
        let own_files: Vec<_> =
            node.files.iter().filter(|file| !self.is_shared || file.path != NodePlan::ATTEMPT_PATH).collect();
        for file in &own_files {
            install::write(cx, guest, node, file).await?;
            if READ_AT_BOOT.iter().any(|folder| file.path.contains(folder)) {
                let (name, path) = (&node.name, &file.path);
                cx.sink.warn(format!(
                    "{name}: {path} was written after the boot, so it takes effect at the next one, if it persists"
                ));
            }
        }
        last_at_boot(node).run(cx, guest, Some("3-start"), "prepare the next boot").await?;
        let mut changes = cx.machines.so_far().changes;
        changes.retain(|change| change.node == node.name);
        let mut script = Script::default();
        script
            .add(&put(CHANGES_PATH, &changes_file(&identity.seed, changes.iter().map(|change| change.what.as_str()))));
        // The scenario's files may be units. From here on, the power may be cut at any time.
        let has_units = own_files.iter().any(|file| file.path.contains("/systemd/"));
        script.add(if has_units { "systemctl daemon-reload\nsync" } else { "sync" });
        script.run(cx, guest, None, "save the changes").await?;
        Ok(PhaseResult::new((), format!("set up, {}", count_of(changes.len(), "change"))))
    }

    /// Waits until a server that the image has started is up, as it would be by the time anyone configures the machine.
    /// Otherwise it would depend on the guest's speed whether that server has left a datastore behind (FM-2).
    async fn wait_for_own_start(&self, machine: &Inspection) {
        let Self { cx, guest, node, .. } = *self;
        for unit in machine.units.iter().filter(|unit| unit.is_started && unit.name != k3s::units::AGENT) {
            cx.progress(
                Phase::Boot,
                Some(&node.name),
                format!("waiting for {}, which the image has started", unit.name),
            );
            let started = guest.exec(&format!("systemctl start {}", unit.name), cx.deadline(Phase::Boot)).await;
            if !started.is_ok_and(|output| output.success()) {
                cx.sink
                    .warn(format!("{}: {} did not come up with the image's own configuration", node.name, unit.name));
            }
        }
    }
}

/// The script that ends the setup at later boots: restores the files that a boot has discarded, and starts k3s. Its unit
/// does nothing while the node is not in the cluster, and a step may have masked it.
fn last_at_boot(node: &NodePlan) -> Script {
    let mut script = Script::default();
    script.add("[ -z \"$is_fresh\" ] || restore \"$disk/files\"\n[ -z \"$has_units\" ] || systemctl daemon-reload");
    if !node.k3s_unit.is_empty() {
        script.add(&format!("[ -z \"$is_again\" ] || systemctl start --no-block {} || :", node.k3s_unit));
    }
    script
}

/// The content of [`CHANGES_PATH`].
fn changes_file<'a>(seed: &str, changes: impl Iterator<Item = &'a str>) -> String {
    let line = |what: &str| {
        let plain = what.chars().map(|c| if c == ' ' || c.is_ascii_graphic() { c } else { '?' });
        format!("changed {}\n", plain.take(CHANGE_MAX_CHARS).collect::<String>())
    };
    format!("set-up {seed}\n{}", changes.take(CHANGES_MAX).map(line).collect::<String>())
}
