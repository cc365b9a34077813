//! Finds or downloads the k3s binary that a [`K3sSource`] names.

use camino::{Utf8Path, Utf8PathBuf};
use k3s::airgap::AirgapImages;
use k3s::release::BASE_URL_ENV;
use k3s::{K3sProperties, K3sSource, SourceError};
use machine::Arch;
use model::guest_files::GuestFile;
use support::files::FileError;

use crate::download::{DownloadError, OnEvent, Options};
use crate::elf::{self, ElfError};
use crate::guest_programs::{NotFound, Place};
use crate::payload::GuestBinary;
use crate::release::Release;
use crate::release_cache::Lease;
use crate::{airgap, standin};

/// Environment variable that names the stand-in's binary.
pub const STANDIN_ENV: &str = "HARNESS_STANDIN";

/// Environment variable that names a folder with Kubernetes's programs, which the stand-in then starts in the guests.
pub const STANDIN_KUBERNETES_ENV: &str = "HARNESS_STANDIN_KUBERNETES";

/// File name of the stand-in's binary beside the harness.
pub const STANDIN_NAME: &str = "k3s-standin";

/// The version that the stand-in reports.
pub const STANDIN_VERSION: &str = "v0.0.0-standin";

/// A k3s binary that has been found on this host and is for the guests' machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct K3sBinary {
    /// The binary on this host.
    pub path: Utf8PathBuf,
    /// SHA-256 of its content, hexadecimal.
    pub sha256: String,
    /// Its name in every output.
    pub label: String,
    /// Whether it is k3s itself, for labelling only.
    pub real: bool,
    /// Its properties that a plan depends on.
    pub properties: K3sProperties,
    /// Debian packages it needs in the image besides the recipe's.
    pub extra_packages: Vec<String>,
    /// Kubernetes's own programs, if it is the stand-in and is to start them.
    pub kubernetes: Vec<GuestFile>,
    /// The image tarballs that are copied into the guests with it.
    pub airgap_images: Vec<GuestFile>,
    /// The leases that keep the binary and the images in the download cache, if they are from there.
    pub leases: Vec<Lease>,
}

impl K3sBinary {
    /// The binary as the recipe's guest binary `k3s`.
    pub fn guest_binary(&self) -> GuestBinary {
        GuestBinary {
            name: "k3s".to_owned(),
            path: self.path.clone(),
            sha256: self.sha256.clone(),
            label: self.label.clone(),
            extra_packages: self.extra_packages.clone(),
            masked_units: self.kubernetes.first().map(|_| standin::CONTAINERD_UNIT.to_owned()).into_iter().collect(),
            files: [&self.kubernetes[..], &self.airgap_images].concat(),
            unpack: self.properties.known_layout,
        }
    }
}

/// Why the binary or the images of a k3s source are unavailable.
#[derive(Debug, thiserror::Error)]
pub enum K3sError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Elf(#[from] ElfError),
    #[error("failed to read {path}: {source}")]
    Read { path: Utf8PathBuf, source: std::io::Error },
    #[error(
        "the k3s stand-in was not found at {looked}, and {STANDIN_ENV} is not set; install it with \
         `{}` (the same URL as for the harness), run `ci/build` in a clone, or pass --k3s file:/path/to/k3s",
        standin::INSTALL_COMMAND
    )]
    StandinMissing {
        /// Where it was looked for.
        looked: String,
    },
    #[error(transparent)]
    ForeignStandinMissing(#[from] NotFound),
    #[error(
        "{program} is missing from {folder} ({STANDIN_KUBERNETES_ENV}); `ci/tools kubernetes` installs the programs and \
         prints their folder"
    )]
    KubernetesMissing { folder: Utf8PathBuf, program: &'static str },
    #[error("{0}")]
    WriteStandin(#[from] FileError),
    #[error("k3s {version} could not be downloaded from {url}")]
    Release {
        version: String,
        url: String,
        /// The same binary from another server, if it is in the cache.
        from_elsewhere: Option<Utf8PathBuf>,
        source: Box<DownloadError>,
    },
    #[error("the air-gap images of k3s {version} could not be downloaded from {url}")]
    Airgap {
        version: String,
        url: String,
        /// The same tarball from another server, if it is in the cache.
        from_elsewhere: Option<Utf8PathBuf>,
        source: Box<DownloadError>,
    },
    /// A release was requested from a function that only resolves local files.
    #[error("k3s {version} is a release, not a local file")]
    NotLocal { version: String },
    /// `image` was given where a binary of this host is needed.
    #[error("`image` means the k3s inside a disk image, expected file:/path/to/k3s, release:VERSION or standin")]
    InImage,
    #[error("interrupted")]
    Interrupted,
}

impl K3sError {
    /// Whether the error is about a missing file, which may not have been built yet.
    #[must_use]
    pub fn is_missing_file(&self) -> bool {
        match self {
            Self::Read { source, .. } | Self::Elf(ElfError::Read { source, .. }) => {
                source.kind() == std::io::ErrorKind::NotFound
            }
            Self::StandinMissing { .. } | Self::ForeignStandinMissing(_) => true,
            _ => false,
        }
    }

    /// Whether the error is that downloads are disabled: see [`Options::only_cached`].
    #[must_use]
    pub fn is_only_cached(&self) -> bool {
        matches!(self, Self::Release { source, .. } | Self::Airgap { source, .. }
            if matches!(**source, DownloadError::OnlyCached { .. }))
    }

    /// Whether the error is that a release's server has no image tarball, or cannot be asked for it.
    #[must_use]
    pub fn lacks_images(&self) -> bool {
        use DownloadError::{Connect, NotListed, OnlyCached, Status};
        matches!(self, Self::Airgap { source, .. }
            if matches!(**source, NotListed { .. } | Status { code: 403 | 404, .. } | Connect { .. } | OnlyCached { .. }))
    }

    /// Advice on what to do, if the message itself does not give any.
    #[must_use]
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Release { from_elsewhere: Some(path), .. } => {
                Some(format!("the cache has this k3s from another server; to use it, pass --k3s file:{path}"))
            }
            Self::Airgap { from_elsewhere: Some(path), .. } => {
                Some(format!("the cache has these images from another server; to use them, pass --airgap-images file:{path}"))
            }
            Self::Release { url, .. } => Some(format!(
                "download {url} yourself and pass --k3s file:/path/to/k3s, use the stand-in with --k3s standin, \
                 or set a mirror with --k3s-base-url or {BASE_URL_ENV}"
            )),
            Self::Airgap { url, .. } => Some(format!(
                "download {url} yourself and pass --airgap-images file:/path/to/images.tar.zst, let k3s pull its images with \
                 --airgap-images none, or set a mirror with --k3s-base-url or {BASE_URL_ENV}"
            )),
            Self::Source(SourceError::AirgapNoRelease { .. }) => Some(
                "try --airgap-images file:/path/to/images.tar.zst, --airgap-images release:VERSION or --airgap-images none"
                    .to_owned(),
            ),
            Self::Elf(error) => error.hint().map(str::to_owned),
            Self::ForeignStandinMissing(error) => Some(error.hint()),
            _ => None,
        }
    }
}

/// Finds the binary on this host, checks that it is a program for `arch` and computes its digest. The stand-in
/// that is embedded in this program is first written below `cache`.
///
/// # Errors
/// Fails if the binary is missing or built for another machine; no other source is tried instead. Also fails for a
/// release, which is not a local file: use [`resolve`] for those.
pub fn resolve_local(source: &K3sSource, arch: Arch, cache: &Utf8Path) -> Result<K3sBinary, K3sError> {
    let source = &source.for_arch(arch);
    match source {
        K3sSource::File(path) => {
            let sha256 = check_and_hash(path, arch)?;
            let label = format!("k3s from {path} (sha256 {})", &sha256[..12]);
            Ok(to_binary(source, path.clone(), sha256, label))
        }
        K3sSource::Standin => {
            let path = standin::file(arch, cache)?;
            let sha256 = check_and_hash(&path, arch)?;
            let kubernetes = standin::kubernetes_programs(arch)?;
            let with = if kubernetes.is_empty() { "" } else { " on upstream Kubernetes" };
            let label = format!("stand-in {STANDIN_VERSION}{with} (NOT real k3s)");
            Ok(K3sBinary { kubernetes, ..to_binary(source, path, sha256, label) })
        }
        K3sSource::Release(version) => Err(K3sError::NotLocal { version: version.clone() }),
        K3sSource::Image => Err(K3sError::InImage),
    }
}

/// Checks that a binary of this host exists and is a program for `arch`. Reads only the file's header.
///
/// # Errors
/// As [`resolve_local`] for a file and the stand-in. Releases are not checked.
pub fn check(source: &K3sSource, arch: Arch) -> Result<(), K3sError> {
    match source {
        K3sSource::File(path) => Ok(elf::check(&arch.path(path), arch)?),
        K3sSource::Standin => match standin::find(arch)? {
            Place::File(path) => Ok(elf::check(&path, arch)?),
            Place::Embedded => Ok(()),
        },
        K3sSource::Release(_) | K3sSource::Image => Ok(()),
    }
}

/// Finds the binary like [`resolve_local`], but also accepts releases: they come from the cache below `cache`
/// and are downloaded if missing. Adds the tarballs of container images that `airgap_images` asks for.
///
/// Dropping the future cancels a download at once; the next download resumes it.
///
/// # Errors
/// As for [`resolve_local`], and if a release cannot be downloaded or does not match the published digest.
pub async fn resolve(
    source: &K3sSource,
    arch: Arch,
    airgap_images: &AirgapImages,
    cache: &Utf8Path,
    options: &Options,
    on_event: OnEvent<'_>,
) -> Result<K3sBinary, K3sError> {
    // An impossible combination of the two sources is refused before anything is downloaded.
    airgap_images.version(source)?;
    let mut binary = binary(source, arch, cache, options, on_event).await?;
    let (images, leases) = airgap::resolve(airgap_images, source, arch, cache, options, on_event).await?;
    if !images.is_empty() {
        let describe = |file: &GuestFile| {
            let (name, digest) = (file.path.file_name().unwrap_or_default(), file.sha256.get(..12).unwrap_or_default());
            format!("{name} (sha256 {digest})")
        };
        let imports = binary.real || !binary.kubernetes.is_empty();
        let but = if imports { "" } else { ", which it does not import" };
        let names = images.iter().map(describe).collect::<Vec<_>>().join(" and ");
        binary.label = format!("{} with {names}{but}", binary.label);
        binary.airgap_images = images;
        binary.leases.extend(leases);
    }
    Ok(binary)
}

async fn binary(
    source: &K3sSource,
    arch: Arch,
    cache: &Utf8Path,
    options: &Options,
    on_event: OnEvent<'_>,
) -> Result<K3sBinary, K3sError> {
    let K3sSource::Release(version) = source else {
        // Hashing a binary takes a while. On a separate thread, it does not keep a run from being interrupted.
        let (source, cache) = (source.clone(), cache.to_owned());
        return tokio::task::spawn_blocking(move || resolve_local(&source, arch, &cache))
            .await
            .map_err(|_| K3sError::Interrupted)?;
    };
    let release = release(version, arch)?;
    let file = release.binary(cache, options, on_event).await.map_err(|error| K3sError::Release {
        version: version.clone(),
        url: release.binary_url(options),
        from_elsewhere: release.binary_from_elsewhere(cache),
        source: Box::new(error),
    })?;
    let label = format!("k3s {version} (release, sha256 {})", file.sha256.get(..12).unwrap_or_default());
    Ok(K3sBinary { leases: vec![file.lease], ..to_binary(source, file.path, file.sha256, label) })
}

/// The binary of a source, without images.
fn to_binary(source: &K3sSource, path: Utf8PathBuf, sha256: String, label: String) -> K3sBinary {
    K3sBinary {
        path,
        sha256,
        label,
        real: !matches!(source, K3sSource::Standin),
        properties: source.properties(std::fs::File::open),
        extra_packages: packages(source),
        kubernetes: Vec::new(),
        airgap_images: Vec::new(),
        leases: Vec::new(),
    }
}

/// The Debian packages that a k3s needs in the image besides the recipe's.
#[must_use]
pub fn packages(source: &K3sSource) -> Vec<String> {
    match source {
        K3sSource::Standin => standin::packages(),
        K3sSource::File(_) | K3sSource::Release(_) | K3sSource::Image => Vec::new(),
    }
}

/// The source as a plan shows it: for a release, with the URL of its binary for each of these architectures.
#[must_use]
pub fn planned(source: &K3sSource, architectures: impl IntoIterator<Item = Arch>, options: &Options) -> String {
    let K3sSource::Release(version) = source else { return source.to_string() };
    let releases = architectures.into_iter().filter_map(|arch| Release::new(version, arch));
    let urls: Vec<String> = releases.map(|release| release.binary_url(options)).collect();
    format!("{source} from {}", urls.join(" and "))
}

pub(crate) fn release(version: &str, arch: Arch) -> Result<Release, K3sError> {
    Ok(Release::new(version, arch).ok_or_else(|| SourceError::Version { version: version.to_owned() })?)
}

pub(crate) fn check_and_hash(path: &Utf8Path, arch: Arch) -> Result<String, K3sError> {
    elf::check(path, arch)?;
    support::files::sha256_file(path).map_err(|source| K3sError::Read { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_not_looked_for_among_files() {
        let error =
            resolve_local(&K3sSource::Release("v1.35.0+k3s1".to_owned()), Arch::HOST, Utf8Path::new("/nonexistent"))
                .unwrap_err();
        assert!(matches!(error, K3sError::NotLocal { .. }), "{error}");
    }

    #[test]
    fn release_images_without_a_release_come_with_a_hint() {
        let error = K3sError::from(AirgapImages::Release.version(&K3sSource::Standin).unwrap_err());
        assert!(error.hint().unwrap().contains("--airgap-images file:"), "{error:?}");
    }

    #[test]
    fn non_elf_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("k3s");
        std::fs::write(&path, "#!/bin/sh\n").unwrap();
        let error =
            resolve_local(&K3sSource::File(path), Arch::HOST, Utf8Path::new("/nonexistent")).unwrap_err().to_string();
        assert!(error.contains("is not an ELF program: it is a script"), "{error}");
        let missing =
            resolve_local(&K3sSource::File("/nonexistent/k3s".into()), Arch::HOST, Utf8Path::new("/nonexistent"))
                .unwrap_err()
                .to_string();
        assert!(missing.contains("failed to read /nonexistent/k3s"), "{missing}");
    }
}
