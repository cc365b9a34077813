//! Loads the catalogue of failure modes: the shipped one, which is embedded in the binary, and a site's own modes.

mod site;

use std::io;

use camino::Utf8PathBuf;
use verdict::{Catalogue, CatalogueError, Mode};

pub use site::with_site;

/// The files of `harness/catalogue/`.
const FILES: &[(&str, &str)] = &[
    ("fm-1.yaml", include_str!("../fm-1.yaml")),
    ("fm-2.yaml", include_str!("../fm-2.yaml")),
    ("fm-3.yaml", include_str!("../fm-3.yaml")),
    ("fm-4.yaml", include_str!("../fm-4.yaml")),
    ("fm-5.yaml", include_str!("../fm-5.yaml")),
    ("fm-6.yaml", include_str!("../fm-6.yaml")),
    ("fm-7.yaml", include_str!("../fm-7.yaml")),
    ("address-changed.yaml", include_str!("../address-changed.yaml")),
    ("api-service-503.yaml", include_str!("../api-service-503.yaml")),
    ("cert-time.yaml", include_str!("../cert-time.yaml")),
    ("cgroup-v1.yaml", include_str!("../cgroup-v1.yaml")),
    ("clock-jump.yaml", include_str!("../clock-jump.yaml")),
    ("config-mismatch.yaml", include_str!("../config-mismatch.yaml")),
    ("cpu-too-old.yaml", include_str!("../cpu-too-old.yaml")),
    ("datastore-corrupt.yaml", include_str!("../datastore-corrupt.yaml")),
    ("disk-failing.yaml", include_str!("../disk-failing.yaml")),
    ("disk-full.yaml", include_str!("../disk-full.yaml")),
    ("download-failed.yaml", include_str!("../download-failed.yaml")),
    ("duplicate-node.yaml", include_str!("../duplicate-node.yaml")),
    ("endings.yaml", include_str!("../endings.yaml")),
    ("etcd-half-made.yaml", include_str!("../etcd-half-made.yaml")),
    ("etcd-membership.yaml", include_str!("../etcd-membership.yaml")),
    ("exec-missing.yaml", include_str!("../exec-missing.yaml")),
    ("firewall.yaml", include_str!("../firewall.yaml")),
    ("flag-unknown.yaml", include_str!("../flag-unknown.yaml")),
    ("guest-hung-early.yaml", include_str!("../guest-hung-early.yaml")),
    ("guest-panic.yaml", include_str!("../guest-panic.yaml")),
    ("hung-io.yaml", include_str!("../hung-io.yaml")),
    ("image-pull.yaml", include_str!("../image-pull.yaml")),
    ("kvm-broken.yaml", include_str!("../kvm-broken.yaml")),
    ("leftovers.yaml", include_str!("../leftovers.yaml")),
    ("library-missing.yaml", include_str!("../library-missing.yaml")),
    ("limits.yaml", include_str!("../limits.yaml")),
    ("link-down.yaml", include_str!("../link-down.yaml")),
    ("mtu-offload.yaml", include_str!("../mtu-offload.yaml")),
    ("name-resolution.yaml", include_str!("../name-resolution.yaml")),
    ("net-vlan.yaml", include_str!("../net-vlan.yaml")),
    ("no-default-route.yaml", include_str!("../no-default-route.yaml")),
    ("no-kvm.yaml", include_str!("../no-kvm.yaml")),
    ("no-lease.yaml", include_str!("../no-lease.yaml")),
    ("no-memory-cgroup.yaml", include_str!("../no-memory-cgroup.yaml")),
    ("no-netfilter.yaml", include_str!("../no-netfilter.yaml")),
    ("no-vxlan.yaml", include_str!("../no-vxlan.yaml")),
    ("not-ready-yet.yaml", include_str!("../not-ready-yet.yaml")),
    ("oom-killed.yaml", include_str!("../oom-killed.yaml")),
    ("overlay-dead.yaml", include_str!("../overlay-dead.yaml")),
    ("port-in-use.yaml", include_str!("../port-in-use.yaml")),
    ("qemu-failed.yaml", include_str!("../qemu-failed.yaml")),
    ("runner-lost.yaml", include_str!("../runner-lost.yaml")),
    ("same-identity.yaml", include_str!("../same-identity.yaml")),
    ("seed-failed.yaml", include_str!("../seed-failed.yaml")),
    ("shared.yaml", include_str!("../shared.yaml")),
    ("slow-datastore.yaml", include_str!("../slow-datastore.yaml")),
    ("start-too-slow.yaml", include_str!("../start-too-slow.yaml")),
    ("swap-on.yaml", include_str!("../swap-on.yaml")),
    ("tls-trust.yaml", include_str!("../tls-trust.yaml")),
    ("token-rejected.yaml", include_str!("../token-rejected.yaml")),
    ("vm-no-answer.yaml", include_str!("../vm-no-answer.yaml")),
];

/// Why a catalogue cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file does not hold a valid mode.
    #[error("{0}")]
    Yaml(Box<text::yaml::YamlError>),
    /// A site's folder or file cannot be read.
    #[error("reading the catalogue {path}")]
    Io {
        /// The folder or file.
        path: Utf8PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The modes are inconsistent.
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
        .map(|(file, text)| text::yaml::parse(text, file).map_err(|error| Error::Yaml(Box::new(error))))
        .collect()
}

/// The shipped catalogue, compiled for the classifier.
///
/// # Errors
/// Returns [`Error`] if an embedded file is invalid, which a test rules out.
pub fn shipped() -> Result<Catalogue, Error> {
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
        shipped().unwrap();
    }

    #[test]
    fn every_file_is_embedded() {
        let folder = env!("CARGO_MANIFEST_DIR");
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
