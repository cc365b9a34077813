//! Takes back what `debian-k3s` changes in Debian's behaviour. What an extending recipe changes stays.

use super::{Recipe, RecipeFile};

/// The files of `debian-k3s` that override Debian's settings. Those for sshd and the journal stay: the harness needs them.
const OVERRIDES: [&str; 4] = [
    "/etc/sysctl.d/90-k3s.conf",
    "/etc/systemd/network/99-default.link",
    "/etc/systemd/system.conf.d/10-harness.conf",
    "/etc/systemd/system/systemd-udev-trigger.service.d/10-harness.conf",
];
/// Units that would compete with k3s or systemd-networkd, or wait for input on the console.
const STILL_MASKED: [&str; 4] =
    ["etcd.service", "networking.service", "systemd-firstboot.service", "serial-getty@ttyS0.service"];
/// What an ordinary installation has, and logind and containerd need there.
const PACKAGES: [&str; 2] = ["apparmor", "dbus"];

/// Changes a recipe that consists of `debian-k3s` alone so far.
pub(super) fn restore(recipe: &mut Recipe) {
    recipe.packages.extend(PACKAGES.map(str::to_owned));
    recipe.exclude.retain(|pattern| pattern.starts_with("/usr/share/"));
    recipe.files.retain(|path, _| !OVERRIDES.contains(&path.as_str()));
    let units = &mut recipe.units;
    (units.mask, units.unmasked) = units.mask.iter().cloned().partition(|unit| STILL_MASKED.contains(&unit.as_str()));
    // As in the units of k3s's install script.
    for unit in k3s::units::IN_IMAGE {
        if let Some(RecipeFile { content, .. }) = recipe.files.get_mut(&format!("/etc/systemd/system/{unit}")) {
            content.extend(b"\n[Unit]\nWants=network-online.target\nAfter=network-online.target\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use machine::Arch;

    use super::*;
    use crate::recipe::Recipes;

    #[test]
    fn only_the_changes_of_debian_k3s_are_taken_back() {
        let load =
            |is_on| Recipes::default().with_debian_defaults(is_on).load("debian-k3s-unbundled", Arch::HOST).unwrap();
        let (tuned, plain) = (load(false), load(true));
        assert!(OVERRIDES.iter().all(|path| tuned.files.contains_key(*path) && !plain.files.contains_key(*path)));
        assert_eq!(plain.units.mask.len(), STILL_MASKED.len() + 1);
        assert!(plain.units.mask.contains("containerd.service"));
    }
}
