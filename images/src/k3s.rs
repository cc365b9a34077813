//! The source of the k3s binary under test. The user names it; it is never guessed, and every output shows it.

use std::fmt;
use std::str::FromStr;

use camino::{Utf8Path, Utf8PathBuf};
use support::files::FileError;

use crate::airgap::AirgapImages;
use crate::download::{BASE_URL_ENV, DownloadError, OnEvent, Options};
use crate::elf::{self, ElfError};
use crate::k3s_properties::K3sProperties;
use crate::payload::{GuestBinary, GuestFile};
use crate::release::{Arch, Release, is_version};
use crate::release_cache::Lease;
use crate::standin;
use crate::string_types::{scalar, version_pattern};

/// Environment variable that names the stand-in's binary.
pub const STANDIN_ENV: &str = "HARNESS_STANDIN";

/// Environment variable that names a folder with Kubernetes's programs, which the stand-in then starts in the guests.
pub const STANDIN_KUBERNETES_ENV: &str = "HARNESS_STANDIN_KUBERNETES";

/// File name of the stand-in's binary beside the harness.
pub const STANDIN_NAME: &str = "k3s-standin";

/// The version that the stand-in reports.
pub const STANDIN_VERSION: &str = "v0.0.0-standin";

/// A source of the k3s binary.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum K3sSource {
    /// A binary on this host: `file:/path/to/k3s`.
    File(Utf8PathBuf),
    /// The stand-in that is built with this workspace: `standin`.
    Standin,
    /// A published release: `release:v1.35.0+k3s1`.
    Release(String),
}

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
        }
    }
}

/// Why a k3s source gave no binary.
#[derive(Debug, thiserror::Error)]
pub enum K3sError {
    /// The text names no source.
    #[error("{text:?} names no k3s source: expected file:/path/to/k3s, standin or release:VERSION")]
    Syntax {
        /// The text.
        text: String,
    },
    /// The version is not one a release can have.
    #[error("{version:?} is no k3s version: expected one like v1.35.0+k3s1")]
    Version {
        /// The text after `release:`.
        version: String,
    },
    /// The binary cannot run in the guests.
    #[error(transparent)]
    Elf(#[from] ElfError),
    /// The binary could not be read.
    #[error("could not read {path}: {source}")]
    Read {
        /// The binary.
        path: Utf8PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The stand-in has not been built.
    #[error(
        "the k3s stand-in is not at {looked} and {STANDIN_ENV} is not set: `cargo install --locked --git URL k3s-standin` lays it there, \
         with the URL that the harness was installed from; in a clone, `ci/build` builds both; or name a k3s binary by \
         --k3s file:/path/to/k3s"
    )]
    StandinMissing {
        /// Where it was looked for.
        looked: String,
    },
    /// The folder with Kubernetes's programs lacks one.
    #[error(
        "{STANDIN_KUBERNETES_ENV} names {folder}, which has no {program}: `ci/tools kubernetes` installs the programs and \
         prints their folder"
    )]
    KubernetesMissing {
        /// The folder.
        folder: Utf8PathBuf,
        /// The first program that is missing.
        program: &'static str,
    },
    /// The stand-in that is embedded in this program could not be written into the cache.
    #[error("{0}")]
    WriteStandin(#[from] FileError),
    /// The release is not in the cache and could not be fetched.
    #[error("k3s {version} could not be downloaded from {url}")]
    Release {
        /// The version asked for.
        version: String,
        /// Where the binary is published.
        url: String,
        /// The same binary from another server, if it is in the cache.
        from_elsewhere: Option<Utf8PathBuf>,
        /// Why it could not be downloaded.
        source: Box<DownloadError>,
    },
    /// The text names no source of images.
    #[error(
        "{text:?} names no air-gap images: expected release, release:VERSION, file:/path/to/images.tar.zst or none"
    )]
    AirgapSyntax {
        /// The text.
        text: String,
    },
    /// k3s would not import a file of this name.
    #[error("k3s imports no images from a file called {name:?}: its name has to end in one of {suffixes}")]
    AirgapName {
        /// The file's name.
        name: String,
        /// The suffixes that k3s accepts.
        suffixes: String,
    },
    /// A list of images contains `none`.
    #[error("`none` means no air-gap images, and others are named beside it")]
    AirgapNoneInList,
    /// A list of images is too long.
    #[error("{count} tarballs of air-gap images are too many, expected at most {most}")]
    AirgapCount {
        /// How many there are.
        count: usize,
        /// How many there may be.
        most: usize,
    },
    /// The images of the release under test were asked for, but what is under test is not a release.
    #[error("the air-gap images of the k3s release are asked for, and {k3s} is no release")]
    AirgapNoRelease {
        /// What is under test.
        k3s: String,
    },
    /// The tarball of a release's images is not in the cache and could not be fetched.
    #[error("the air-gap images of k3s {version} could not be downloaded from {url}")]
    Airgap {
        /// The version asked for.
        version: String,
        /// Where they are published.
        url: String,
        /// The same tarball from another server, if it is in the cache.
        from_elsewhere: Option<Utf8PathBuf>,
        /// Why they could not be downloaded.
        source: Box<DownloadError>,
    },
    /// A release was requested from a function that only resolves local files.
    #[error("k3s {version} is a release, which only a cache or a download can give")]
    NotLocal {
        /// The version asked for.
        version: String,
    },
    /// The program is shutting down.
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
            Self::StandinMissing { .. } => true,
            _ => false,
        }
    }

    /// Whether the error is that downloads are disabled: see [`Options::only_cached`].
    #[must_use]
    pub fn is_only_cached(&self) -> bool {
        matches!(self, Self::Release { source, .. } | Self::Airgap { source, .. }
            if matches!(**source, DownloadError::OnlyCached { .. }))
    }

    /// Advice on what to do, if the message itself does not give any.
    #[must_use]
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Release { from_elsewhere: Some(path), .. } => {
                Some(format!("{path} is this k3s, fetched from another server: --k3s file:{path} uses it"))
            }
            Self::Airgap { from_elsewhere: Some(path), .. } => {
                Some(format!("{path} has these images, fetched from another server: --airgap-images file:{path} uses it"))
            }
            Self::Release { url, .. } => Some(format!(
                "fetch {url} elsewhere and say --k3s file:/path/to/k3s, or run on the stand-in by --k3s standin; \
                 --k3s-base-url or {BASE_URL_ENV} names a mirror"
            )),
            Self::Airgap { url, .. } => Some(format!(
                "fetch {url} elsewhere and say --airgap-images file:/path/to/it, or let k3s pull its images by \
                 --airgap-images none; --k3s-base-url or {BASE_URL_ENV} names a mirror"
            )),
            Self::AirgapNoRelease { .. } => Some(
                "say --airgap-images file:/path/to/images.tar.zst, --airgap-images release:VERSION or --airgap-images none"
                    .to_owned(),
            ),
            _ => None,
        }
    }
}

impl FromStr for K3sSource {
    type Err = K3sError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let syntax = || K3sError::Syntax { text: text.to_owned() };
        match text.split_once(':') {
            None if text == "standin" => Ok(Self::Standin),
            Some(("file", path)) if !path.is_empty() => Ok(Self::File(path.into())),
            Some(("release", version)) if !version.is_empty() => {
                if is_version(version) {
                    Ok(Self::Release(version.to_owned()))
                } else {
                    Err(K3sError::Version { version: version.to_owned() })
                }
            }
            _ => Err(syntax()),
        }
    }
}

impl fmt::Display for K3sSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "file:{path}"),
            Self::Standin => f.write_str("standin"),
            Self::Release(version) => write!(f, "release:{version}"),
        }
    }
}

scalar!(
    K3sSource,
    "A source of the k3s binary: file:/path/to/k3s, release:VERSION or standin.",
    concat!("^(standin|file:.+|release:", version_pattern!(), ")$")
);

impl K3sSource {
    /// Finds the binary on this host, checks that it is a program for the guests and computes its digest. The stand-in
    /// that is embedded in this program is first written below `cache`.
    ///
    /// # Errors
    /// Fails if the binary is missing or built for another machine; no other source is tried instead. Also fails for a
    /// release, which is not a local file: use [`K3sSource::resolve_with`] for those.
    pub fn resolve(&self, cache: &Utf8Path) -> Result<K3sBinary, K3sError> {
        match self {
            Self::File(path) => {
                let sha256 = check_and_hash(path)?;
                let label = format!("k3s from {path} (sha256 {})", &sha256[..12]);
                Ok(self.to_binary(path.clone(), sha256, label))
            }
            Self::Standin => {
                let path = standin::file(cache)?;
                let sha256 = check_and_hash(&path)?;
                let kubernetes = standin::kubernetes_programs()?;
                let with = if kubernetes.is_empty() { "" } else { " on upstream Kubernetes" };
                let label = format!("stand-in {STANDIN_VERSION}{with} (NOT real k3s)");
                Ok(K3sBinary { kubernetes, ..self.to_binary(path, sha256, label) })
            }
            Self::Release(version) => Err(K3sError::NotLocal { version: version.clone() }),
        }
    }

    /// Checks that a binary of this host exists and is a program for the guests. Reads only the file's header.
    ///
    /// # Errors
    /// As [`K3sSource::resolve`] for a file and the stand-in. Releases are not checked.
    pub fn check(&self) -> Result<(), K3sError> {
        match self {
            Self::File(path) => Ok(elf::check_for_guest(path)?),
            Self::Standin => match standin::find()? {
                standin::StandinPlace::File(path) => Ok(elf::check_for_guest(&path)?),
                standin::StandinPlace::Embedded => Ok(()),
            },
            Self::Release(_) => Ok(()),
        }
    }

    /// Finds the binary like [`K3sSource::resolve`], but also accepts releases: they come from the cache below `cache`
    /// and are downloaded if missing. Adds the tarballs of container images that `airgap_images` asks for.
    ///
    /// Dropping the future cancels a download at once; the next download resumes it.
    ///
    /// # Errors
    /// As for [`K3sSource::resolve`], and if a release cannot be downloaded or does not match the published digest.
    pub async fn resolve_with(
        &self,
        airgap_images: &AirgapImages,
        cache: &Utf8Path,
        options: &Options,
        on_event: OnEvent<'_>,
    ) -> Result<K3sBinary, K3sError> {
        // An impossible combination of the two sources is refused before anything is downloaded.
        airgap_images.version(self)?;
        let mut binary = self.binary(cache, options, on_event).await?;
        let (images, leases) = airgap_images.resolve(self, cache, options, on_event).await?;
        if !images.is_empty() {
            let describe = |file: &GuestFile| {
                let (name, digest) =
                    (file.path.file_name().unwrap_or_default(), file.sha256.get(..12).unwrap_or_default());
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

    async fn binary(&self, cache: &Utf8Path, options: &Options, on_event: OnEvent<'_>) -> Result<K3sBinary, K3sError> {
        let Self::Release(version) = self else {
            // Hashing a binary takes a while. On a separate thread, it does not keep a run from being interrupted.
            let (source, cache) = (self.clone(), cache.to_owned());
            return tokio::task::spawn_blocking(move || source.resolve(&cache))
                .await
                .map_err(|_| K3sError::Interrupted)?;
        };
        let release = host_release(version)?;
        let file = release.binary(cache, options, on_event).await.map_err(|source| K3sError::Release {
            version: version.clone(),
            url: release.binary_url(options),
            from_elsewhere: release.binary_from_elsewhere(cache),
            source: Box::new(source),
        })?;
        let label = format!("k3s {version} (release, sha256 {})", file.sha256.get(..12).unwrap_or_default());
        Ok(K3sBinary { leases: vec![file.lease], ..self.to_binary(file.path, file.sha256, label) })
    }

    /// The binary of this source, without images.
    fn to_binary(&self, path: Utf8PathBuf, sha256: String, label: String) -> K3sBinary {
        K3sBinary {
            path,
            sha256,
            label,
            real: !matches!(self, Self::Standin),
            properties: self.properties(),
            extra_packages: self.packages(),
            kubernetes: Vec::new(),
            airgap_images: Vec::new(),
            leases: Vec::new(),
        }
    }

    /// The Debian packages that it needs in the image besides the recipe's.
    #[must_use]
    pub fn packages(&self) -> Vec<String> {
        match self {
            Self::Standin => standin::packages(),
            Self::File(_) | Self::Release(_) => Vec::new(),
        }
    }

    /// The source as a plan shows it: for a release, with the URL of its binary.
    #[must_use]
    pub fn planned(&self, options: &Options) -> String {
        let Self::Release(version) = self else { return self.to_string() };
        match host_release(version) {
            Ok(release) => format!("{self} from {}", release.binary_url(options)),
            Err(_) => self.to_string(),
        }
    }
}

/// The release `version` for this host's guests.
pub(crate) fn host_release(version: &str) -> Result<Release, K3sError> {
    let arch = Arch::host().ok_or_else(|| ElfError::UnsupportedHost { arch: std::env::consts::ARCH.to_owned() })?;
    Release::new(version, arch).ok_or_else(|| K3sError::Version { version: version.to_owned() })
}

pub(crate) fn check_and_hash(path: &Utf8Path) -> Result<String, K3sError> {
    elf::check_for_guest(path)?;
    support::files::sha256_file(path).map_err(|source| K3sError::Read { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_round_trip_through_text() {
        for text in ["standin", "file:/x/k3s", "file:k3s", "release:v1.35.0+k3s1", "release:v1.21.2-rc1+k3s1"] {
            assert_eq!(text.parse::<K3sSource>().unwrap().to_string(), text);
        }
        for text in ["", "stand-in", "file:", "release:", "v1.35.0+k3s1", "release"] {
            assert!(matches!(text.parse::<K3sSource>(), Err(K3sError::Syntax { .. })), "{text}");
        }
        for text in ["release:1.35.0", "release:v1.35", "release:v1.2.3/../..", "release:latest"] {
            assert!(matches!(text.parse::<K3sSource>(), Err(K3sError::Version { .. })), "{text}");
        }
    }

    #[test]
    fn serde_uses_the_text() {
        let source = K3sSource::File("/x/k3s".into());
        assert_eq!(serde_json::to_string(&source).unwrap(), "\"file:/x/k3s\"");
        assert_eq!(serde_json::from_str::<K3sSource>("\"file:/x/k3s\"").unwrap(), source);
        assert!(serde_json::from_str::<K3sSource>("\"nonsense\"").is_err());
    }

    #[test]
    fn a_release_is_not_looked_for_among_files() {
        let error = K3sSource::Release("v1.35.0+k3s1".to_owned()).resolve(Utf8Path::new("/nonexistent")).unwrap_err();
        assert!(matches!(error, K3sError::NotLocal { .. }), "{error}");
    }

    #[test]
    fn non_elf_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("k3s");
        std::fs::write(&path, "#!/bin/sh\n").unwrap();
        let error = K3sSource::File(path).resolve(Utf8Path::new("/nonexistent")).unwrap_err().to_string();
        assert!(error.contains("is not an ELF program: a script"), "{error}");
        let missing =
            K3sSource::File("/nonexistent/k3s".into()).resolve(Utf8Path::new("/nonexistent")).unwrap_err().to_string();
        assert!(missing.contains("could not read /nonexistent/k3s"), "{missing}");
    }
}
