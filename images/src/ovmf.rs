//! Finds the host's UEFI firmware for guests.
//!
//! Its files are named differently in each distribution, but their packages all describe them in the way of QEMU's
//! `docs/interop/firmware.json`.

use std::collections::BTreeMap;

use camino::{Utf8Path, Utf8PathBuf};
use machine::Arch;
use serde::Deserialize;

/// A UEFI firmware. Both files are raw images for flash devices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ovmf {
    /// The firmware itself, shared and read-only.
    pub code: Utf8PathBuf,
    /// The initial variables, of which each VM needs a copy.
    pub vars: Utf8PathBuf,
    /// Whether the machine must have SMM, and a flash that only SMM can write to.
    pub needs_smm: bool,
}

/// The host has no suitable firmware.
#[derive(Debug, thiserror::Error)]
#[error(
    "no UEFI firmware{} for {arch} guests found in {}",
    if *.secure_boot { " with enrolled Secure Boot keys" } else { "" },
    .searched.iter().map(|folder| folder.as_str()).collect::<Vec<_>>().join(", ")
)]
pub struct NotFound {
    secure_boot: bool,
    arch: Arch,
    searched: Vec<Utf8PathBuf>,
}

impl NotFound {
    /// What the user can do about it.
    #[must_use]
    pub fn hint(&self) -> String {
        let (debian, other) = (self.arch.spec().uefi_package, self.arch.spec().other_uefi_package);
        let arch_linux = if self.secure_boot { "); Arch's package has no enrolled keys" } else { ", Arch)" };
        format!("install {debian} (Debian, Ubuntu) or {other} (Fedora{arch_linux}")
    }
}

/// The firmware that enforces Secure Boot with the distribution's keys, or the one that does not enforce it.
///
/// # Errors
/// Fails if no such firmware is installed.
pub fn find(arch: Arch, secure_boot: bool) -> Result<Ovmf, NotFound> {
    let variable = |name| std::env::var(name).ok().map(Utf8PathBuf::from).filter(|path| path.is_absolute());
    let config = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    // NixOS has the second one.
    let roots = ["/usr/share".into(), "/var/lib".into(), "/etc".into()].into_iter().chain(config);
    find_in(roots.map(|root| root.join("qemu/firmware")).collect(), arch, secure_boot)
}

/// Descriptors count in the order of their names. One in a later folder replaces one of the same name.
fn find_in(searched: Vec<Utf8PathBuf>, arch: Arch, secure_boot: bool) -> Result<Ovmf, NotFound> {
    let entries = searched.iter().flat_map(|folder| folder.read_dir_utf8().into_iter().flatten().flatten());
    let by_name: BTreeMap<_, _> = entries.map(|entry| (entry.file_name().to_owned(), entry.into_path())).collect();
    let descriptors = by_name.values().filter_map(|path| Descriptor::read(path));
    // Firmware with SMM is slower, so it is the last resort where Secure Boot is not wanted.
    let found = descriptors.filter_map(|found| found.firmware(arch, secure_boot)).min_by_key(|found| found.needs_smm);
    found.ok_or(NotFound { secure_boot, arch, searched })
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Descriptor {
    interface_types: Vec<String>,
    mapping: Mapping,
    targets: Vec<Target>,
    features: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Mapping {
    executable: Flash,
    nvram_template: Flash,
}

#[derive(Deserialize)]
struct Flash {
    filename: Utf8PathBuf,
    format: String,
}

#[derive(Deserialize)]
struct Target {
    architecture: String,
    machines: Vec<String>,
}

impl Descriptor {
    /// `None` for other kinds of firmware, and for an empty file, which hides a descriptor.
    fn read(path: &Utf8Path) -> Option<Self> {
        let text = (path.extension() == Some("json")).then(|| std::fs::read(path))?.ok()?;
        serde_json::from_slice(&text).ok()
    }

    fn firmware(self, arch: Arch, secure_boot: bool) -> Option<Ovmf> {
        let has = |feature: &str| self.features.iter().any(|found| found == feature);
        let is_ours = |machine: &String| machine.starts_with("pc-q35-") || machine.starts_with("virt-");
        let Mapping { executable, nvram_template } = self.mapping;
        let fits = self.interface_types.iter().any(|interface| interface == "uefi")
            && self
                .targets
                .iter()
                .any(|target| target.architecture == arch.spec().uname && target.machines.iter().any(is_ours))
            && (has("secure-boot") && has("enrolled-keys")) == secure_boot
            && [&executable, &nvram_template].iter().all(|flash| flash.format == "raw" && flash.filename.is_file());
        let needs_smm = has("requires-smm");
        fits.then_some(Ovmf { code: executable.filename, vars: nvram_template.filename, needs_smm })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(folder: &Utf8Path, name: &str, (arch, format): (&str, &str), features: &[&str]) {
        std::fs::create_dir_all(folder).unwrap();
        let flash = |kind: &str| {
            let path = folder.join(format!("{name}.{kind}"));
            std::fs::write(&path, "flash").unwrap();
            serde_json::json!({"filename": path, "format": format})
        };
        let descriptor = serde_json::json!({
            "interface-types": ["uefi"],
            "mapping": {"device": "flash", "executable": flash("code"), "nvram-template": flash("vars")},
            "targets": [{"architecture": arch, "machines": ["pc-q35-*"]}],
            "features": features,
        });
        std::fs::write(folder.join(format!("{name}.json")), descriptor.to_string()).unwrap();
    }

    #[test]
    fn the_first_suitable_descriptor_counts() {
        let dir = tempfile::tempdir().unwrap();
        let [usr, etc] = ["usr", "etc"].map(|name| Utf8Path::from_path(dir.path()).unwrap().join(name));
        let (raw, enrolled) = (("x86_64", "raw"), ["secure-boot", "enrolled-keys", "requires-smm"]);
        describe(&usr, "10-arm", ("aarch64", "raw"), &[]);
        describe(&usr, "20-qcow2", ("x86_64", "qcow2"), &enrolled);
        describe(&usr, "30-removed", raw, &[]);
        std::fs::remove_file(usr.join("30-removed.code")).unwrap();
        describe(&usr, "40-enrolled", raw, &enrolled);
        describe(&usr, "50-secure", raw, &["secure-boot", "requires-smm"]);
        describe(&usr, "60-plain", raw, &[]);
        describe(&usr, "70-plain", raw, &[]);
        let find = |secure_boot| {
            let found = find_in(vec![usr.clone(), etc.clone()], Arch::Amd64, secure_boot);
            found.map(|found| (found.vars.file_stem().unwrap().to_owned(), found.needs_smm))
        };
        assert_eq!(find(true).unwrap(), ("40-enrolled".to_owned(), true));
        assert_eq!(find(false).unwrap(), ("60-plain".to_owned(), false));

        std::fs::create_dir(&etc).unwrap();
        for hidden in ["40-enrolled.json", "60-plain.json", "70-plain.json"] {
            std::fs::write(etc.join(hidden), "").unwrap();
        }
        assert_eq!(find(false).unwrap(), ("50-secure".to_owned(), true));
        let message = format!("no UEFI firmware with enrolled Secure Boot keys for amd64 guests found in {usr}, {etc}");
        assert_eq!(find(true).unwrap_err().to_string(), message);
    }
}
