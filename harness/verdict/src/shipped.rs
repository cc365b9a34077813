//! The failure modes that are embedded in the program.

use crate::{Catalogue, CatalogueError, Mode};

macro_rules! embed {
    ($($name:literal)*) => { &[$((concat!($name, ".yaml"), include_str!(concat!("../../catalogue/", $name, ".yaml")))),*] };
}

/// The files of `harness/catalogue/`.
const FILES: &[(&str, &str)] = embed! {
    "fm-1" "fm-2" "fm-3" "fm-4" "fm-5" "fm-6" "fm-7" "address-changed" "api-service-503" "cert-time" "cgroup-v1"
    "clock-jump" "config-mismatch" "cpu-too-old" "datastore-corrupt" "disk-failing" "disk-full" "download-failed"
    "duplicate-node" "endings" "etcd-half-made" "etcd-membership" "exec-missing" "firewall" "flag-unknown"
    "guest-hung-early" "guest-panic" "hung-io" "image-pull" "kvm-broken" "leftovers" "library-missing" "limits"
    "link-down" "mtu-offload" "name-resolution" "net-vlan" "no-default-route" "no-kvm" "no-lease" "no-memory-cgroup"
    "no-netfilter" "no-vxlan" "not-ready-yet" "oom-killed" "overlay-dead" "port-in-use" "qemu-failed" "runner-lost"
    "same-identity" "seed-failed" "shared" "slow-datastore" "start-too-slow" "swap-on" "tls-trust" "token-rejected"
    "vm-no-answer" "boot-stalled" "no-way-in" "etcd-quota" "separate-clusters" "emulator-hang" "cert-damaged"
    "unpacked-damaged" "containerd-store"
};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Yaml(Box<support::text::yaml::YamlError>),
    #[error(transparent)]
    Catalogue(#[from] CatalogueError),
}

/// The shipped modes.
///
/// # Errors
/// Returns [`Error`] if an embedded file is invalid, which a test rules out.
pub fn modes() -> Result<Vec<Mode>, Error> {
    FILES
        .iter()
        .map(|(file, text)| support::text::yaml::parse(text, file).map_err(|error| Error::Yaml(Box::new(error))))
        .collect()
}

/// The shipped catalogue, compiled for the classifier.
///
/// # Errors
/// Returns [`Error`] if an embedded file is invalid, which a test rules out.
pub fn catalogue() -> Result<Catalogue, Error> {
    Ok(Catalogue::from_modes(modes()?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shipped_catalogue_is_complete() {
        let modes = modes().unwrap();
        for n in 1..=7 {
            assert!(modes.iter().any(|mode| mode.id == format!("FM-{n}")), "FM-{n} is missing");
        }
        catalogue().unwrap();
    }

    #[test]
    fn every_mode_states_its_worst_effect() {
        for ((file, text), mode) in FILES.iter().zip(modes().unwrap()) {
            assert!(mode.kind == crate::Kind::Shared || text.contains("\nworst_effect: "), "{file}");
        }
    }

    #[test]
    fn every_file_is_embedded() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../catalogue");
        let mut there: Vec<String> = std::fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .filter(|name| name.ends_with(".yaml"))
            .collect();
        let mut embedded: Vec<&str> = FILES.iter().map(|(name, _)| *name).collect();
        there.sort();
        embedded.sort_unstable();
        assert_eq!(there, embedded);
    }
}
