//! The preflight phase: checks that this host can do what the plan asks for, before anything is started.

use std::collections::BTreeSet;
use std::time::Duration;

use camino::Utf8Path;

use super::node_disks;
use crate::context::{Context, DISK_MIB_PER_NODE, PhaseResult};
use kvm::Arch;
use lab::OwnedTools;
use lab::host_limits::HostLimits;
use lab::ledger::{AdmissionPolicy, Claim, ClaimProgress, Host, Ledger, Ticket};
use model::plan::Phase;
use record::blocking::run_cancellable;
use record::error::NO_SPACE_HINT;
use record::event::Part;
use record::exit::Blame;
use record::failure::Failure;
use support::text::{human_ms, millis};

/// Tools that every run with guests of this architecture needs, and the Debian package each is in.
pub(crate) const fn run_tools(arch: Arch) -> [(&'static str, &'static str); 3] {
    [(arch.spec().qemu, arch.spec().qemu_package), ("qemu-img", "qemu-utils"), ("vde_switch", "vde2")]
}

/// Timeout for the host checks. The rest of the phase's deadline is for waiting on other labs.
const CHECKS_DEADLINE: Duration = Duration::from_secs(30);

/// Reports the plan's warnings, checks tools, folders and disk space, then claims the lab's share of the host. A lab
/// that is thawed brings its own firmware.
///
/// # Errors
/// Fails on missing tools (with the command that installs them), an unusable folder, a full disk, or if other labs
/// leave too little capacity.
pub(crate) async fn preflight(
    cx: &Context,
    tools: &OwnedTools,
    disks: &Utf8Path,
    cache: &Utf8Path,
    wait_max: Duration,
    is_thaw: bool,
) -> Result<Ticket, Failure> {
    for warning in cx.plan.caveats.iter().chain(&cx.plan.warnings) {
        cx.sink.warn(warning.clone());
    }
    for shortage in HostLimits::read().shortages() {
        cx.sink.warn(format!("this machine: {}; {}", shortage.consequence, shortage.remedy));
    }
    cx.phase(Phase::Preflight, None, "host checks and available resources", async {
        let (nodes, tools) = (cx.plan.nodes.len() as u64, tools.clone());
        let (disks, cache) = (disks.to_owned(), cache.to_owned());
        let own = cx.plan.own_images().filter(|_| !is_thaw).map(|(node, _)| &node.vm);
        let own: BTreeSet<_> = own.map(|vm| (vm.arch, vm.uefi().map(|uefi| uefi.secure_boot))).collect();
        let architectures = cx.plan.architectures();
        let checks = run_cancellable(move || async move {
            for (arch, secure_boot) in own {
                check_agent(arch)?;
                secure_boot.map(|secure_boot| node_disks::firmware(arch, secure_boot)).transpose()?;
            }
            architectures.into_iter().try_for_each(|arch| missing_tools(&run_tools(arch)))?;
            host_checks(nodes, &tools, &disks, &cache).await
        });
        let free_mib = cx.guard.race("tools, folders and disk space to be checked", CHECKS_DEADLINE, checks).await?;
        let ticket = claim(cx, wait_max).await?;
        let claimed = ticket.claim();
        let how = if ticket.is_entered() { "reserved" } else { "requested (not visible to other labs)" };
        let vcpus = support::text::count_of(claimed.vcpus, "vCPU");
        let note = format!("{free_mib} MiB of disk free; {vcpus} and {} MiB of memory {how}", claimed.memory_mib);
        Ok(PhaseResult::new(ticket, note))
    })
    .await
}

/// Checks that the disk with the guest agent can be made.
fn check_agent(arch: Arch) -> Result<(), Failure> {
    images::agent_disk::find_agent(arch).map_err(|missing| {
        let rebuild = "install the static C library (glibc-static), and build the harness again after `cargo clean`";
        let hint = if arch.is_foreign() { missing.hint() } else { rebuild.to_owned() };
        Failure::environment("disk images need the guest agent").because(missing.to_string()).hint(hint)
    })?;
    missing_tools(&[("mkfs.ext4", "e2fsprogs")])
}

async fn host_checks(nodes: u64, tools: &OwnedTools, disks: &Utf8Path, cache: &Utf8Path) -> Result<u64, Failure> {
    for folder in [disks, cache] {
        images::file_system::probe_folder(folder, tools).await.map_err(|error| {
            Failure::from_error(Blame::Environment, format!("cannot use the folder {folder}"), &error)
        })?;
    }
    let free_mib = free_mib(disks)?;
    let wanted_mib = nodes * DISK_MIB_PER_NODE;
    if free_mib < wanted_mib {
        let nodes = if nodes == 1 { "a node".to_owned() } else { format!("{nodes} nodes") };
        return Err(Failure::environment(format!(
            "no space left for the lab: {disks} has {free_mib} MiB free, but {nodes} may need {wanted_mib} MiB"
        ))
        .hint(NO_SPACE_HINT));
    }
    Ok(free_mib)
}

/// Claims the lab's vCPUs and memory in the ledger that all harnesses share, and reports which labs it waits for.
async fn claim(cx: &Context, wait_max: Duration) -> Result<Ticket, Failure> {
    let plan = &cx.plan;
    let claim = Claim {
        lab: plan.lab.clone(),
        scenario: plan.scenario.clone(),
        vcpus: plan.oversubscription.vcpus,
        memory_mib: plan.nodes.iter().map(|node| u64::from(node.memory_mib)).sum(),
    };
    let policy = AdmissionPolicy { wait_max, ..AdmissionPolicy::default() };
    let wait_max = human_ms(millis(policy.wait_max));
    let report = |progress: ClaimProgress<'_>| match progress {
        ClaimProgress::Waiting(obstacle) => {
            cx.sink.progress(
                Part::of(Phase::Preflight, None),
                format!("waiting up to {wait_max} for host resources: {obstacle}"),
            );
        }
        ClaimProgress::Warning(warning) => cx.sink.warn(warning),
    };
    Ledger::host_wide().admit(claim, policy, Host::now, report).await.map_err(|error| error.to_failure())
}

/// Checks that these tools are installed.
///
/// # Errors
/// Names all missing tools, with the command that installs them.
pub(crate) fn missing_tools(tools: &[(&str, &str)]) -> Result<(), Failure> {
    let missing = tools.iter().filter(|(tool, _)| kvm::find_program(tool).is_none()).collect::<Vec<_>>();
    if missing.is_empty() {
        return Ok(());
    }
    let names = missing.iter().map(|(tool, _)| *tool).collect::<Vec<_>>().join(", ");
    let mut packages = missing.iter().map(|(_, package)| *package).collect::<Vec<_>>();
    packages.sort_unstable();
    packages.dedup();
    Err(Failure::environment(format!("required tools are missing: {names}"))
        .hint(install_hint(&packages.join(" "), has_apt())))
}

/// Whether `apt-get` installs packages on this machine.
#[must_use]
pub(crate) fn has_apt() -> bool {
    Utf8Path::new("/usr/bin/apt-get").exists()
}

/// A hint for installing missing Debian packages. Other distributions use different package names.
#[must_use]
pub(crate) fn install_hint(packages: &str, has_apt: bool) -> String {
    if has_apt {
        format!("apt-get install {packages}")
    } else {
        format!("install your distribution's equivalent of these Debian packages: {packages}")
    }
}

fn free_mib(path: &Utf8Path) -> Result<u64, Failure> {
    images::file_system::free_mib(path).map_err(|error| {
        Failure::from_error(Blame::Environment, format!("failed to get the free space of {path}"), &error)
    })
}
