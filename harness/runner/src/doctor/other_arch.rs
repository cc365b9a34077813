//! What guests of the other architecture need on this machine.

use kvm::Arch;
use model::scenario::{FileOrigin, Loaded};
use serde::Serialize;

use super::judge::install;
use super::{Area, Finding, Seen};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct OtherArchSeen {
    /// The missing Debian packages: QEMU, the emulator for image builds, and the UEFI firmware.
    pub missing: Vec<&'static str>,
    /// The project's own scenarios with such guests.
    pub scenarios: Vec<String>,
}

pub(super) fn probe(scenarios: &[Loaded]) -> OtherArchSeen {
    let arch = Arch::HOST.other();
    let needed = [
        (arch.spec().qemu_package, kvm::find_program(arch.spec().qemu).is_some()),
        ("qemu-user-static", images::emulator(arch).is_some()),
        (arch.spec().uefi_package, images::ovmf::find(arch, false).is_ok()),
    ];
    let has_it = |loaded: &&Loaded| {
        let Loaded { scenario, scenario_source, .. } = loaded;
        *scenario_source != FileOrigin::Shipped && scenario.nodes.iter().any(|node| scenario.arch_of(node) == arch)
    };
    OtherArchSeen {
        missing: needed.into_iter().filter(|(_, is_there)| !is_there).map(|(package, _)| package).collect(),
        scenarios: scenarios.iter().filter(has_it).map(|loaded| loaded.scenario.name.clone()).collect(),
    }
}

pub(super) fn finding(seen: &Seen) -> Finding {
    let (OtherArchSeen { missing, scenarios }, arch) = (&seen.other_arch, seen.arch.other());
    let (finding, packages) = (|text: String| Finding::ok(Area::Guests, arch.spec().name, text), missing.join(" "));
    match (missing.is_empty(), scenarios.is_empty()) {
        (true, _) => finding("the packages for emulating it are installed".to_owned()),
        (false, true) => finding(format!("not installed; only nodes with `arch: {arch}` need it ({packages})")),
        (false, false) => finding(format!("not installed: {packages}"))
            .warning(format!("this may affect {}", scenarios.join(", ")), install(seen, &packages)),
    }
}
