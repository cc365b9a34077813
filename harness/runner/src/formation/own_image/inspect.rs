//! Finds out what a machine has: its network programs and NICs, and its k3s with units and configuration. Changes nothing.

use std::time::Duration;

use guest::answers::machine::Inspection;
use guest::{Guest, GuestError};
use k3s::{paths, units};
use model::plan::NodePlan;
use record::exit::Blame;
use record::failure::Failure;
use record::machines::FoundK3s;

use super::CHANGES_PATH;
use crate::context::{Context, DependsOn, guest_failure};

/// How long the inspection may take, on hardware.
pub(super) const INSPECT_MAX: Duration = Duration::from_secs(30);

/// The script whose output [`Inspection::read`] parses. `finds_k3s`: whether the image's own k3s is used.
pub(super) fn script(node: &NodePlan, finds_k3s: bool) -> String {
    let macs: Vec<String> = node.nics.iter().map(|nic| nic.mac.to_string()).collect();
    let (mut all, mut configs) = (Vec::new(), "");
    if !node.k3s_unit.is_empty() {
        all = vec![node.k3s_unit.as_str(), units::INSTALLED];
        all.extend(units::IN_IMAGE.into_iter().filter(|unit| *unit != node.k3s_unit));
        configs = paths::CONFIG;
    }
    let (macs, units, finds_k3s) = (macs.join(" "), all.join(" "), finds_k3s && node.role.in_cluster());
    format!("macs='{macs}' units='{units}' configs='{configs}' finds_k3s={finds_k3s} changes={CHANGES_PATH}\n")
        + include_str!("../../cluster/show.sh")
        + include_str!("inspect.sh")
}

pub(super) async fn inspect(
    cx: &Context,
    guest: &Guest,
    node: &NodePlan,
    finds_k3s: bool,
) -> Result<Inspection, Failure> {
    let trouble = |error: GuestError| guest_failure(DependsOn::Scenario, "failed to inspect the machine", &error);
    let output = guest.exec_ok(&script(node, finds_k3s), cx.limit(INSPECT_MAX)).await.map_err(trouble)?;
    Inspection::read(&output.stdout)
        .map_err(|refused| trouble(GuestError::malformed(&node.name, "the inspection", &refused)))
}

/// The warning for a kernel that lacks modules. k3s starts without them, and its pods fail later.
pub(super) fn missing_modules(node: &str, machine: &Inspection) -> Option<String> {
    let names = Some(machine.missing_modules.join(", ")).filter(|names| !names.is_empty())?;
    Some(format!(
        "the kernel of {node} lacks {names}, which k3s needs for its pods; add kernel-modules-extra to the image \
         (Ubuntu: linux-modules-extra; Yocto: kernel-modules)"
    ))
}

/// The k3s in a node's image.
///
/// # Errors
/// There is none, it is built for another architecture (FM-7), or it does not run.
pub(super) fn k3s_of(node: &str, machine: &Inspection) -> Result<FoundK3s, Failure> {
    let Some(binary) = machine.binary.clone() else {
        return Err(Failure::new(Blame::Configuration, format!("the image of {node} has no k3s"))
            .because("no unit of k3s starts a program named k3s, and there is none on root's PATH or in /opt/bin")
            .hint("add k3s to the image, or let the harness install one, for example with --k3s file:/path/to/k3s"));
    };
    if let Some(found) = machine.binary_architecture.filter(|found| !machine.architecture.starts_with(found)) {
        let expected = &machine.architecture;
        let message = format!("{binary} on {node} has the wrong architecture: expected {expected}, found {found}");
        return Err(Failure::new(Blame::Configuration, message)
            .hint(format!("build the image with the k3s binary for {expected}")));
    }
    match machine.version.clone().unwrap_or_else(|| Err(String::new())) {
        Ok(version) => {
            let is_standin = version.ends_with("-standin");
            Ok(FoundK3s { node: node.to_owned(), binary, is_standin, version, is_installed: false })
        }
        Err(said) => Err(Failure::product(format!("`{binary} --version` did not print a version on {node}"))
            .because(if said.is_empty() { "it printed nothing".to_owned() } else { said })),
    }
}
