//! Finds or downloads the k3s that a command needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use camino::Utf8Path;
use images::download::Options;
use images::elf::ElfError;
use images::k3s::{K3sBinary, K3sError};
use images::release_cache::Lease;
use k3s::airgap::AirgapImages;
use k3s::{K3sProperties, K3sSource};
use kvm::Arch;
use model::guest_files::GuestFile;
use record::Folders;
use record::blocking::run_cancellable;
use record::error::{CommandError, chain_of};
use record::exit::Blame;

use crate::Output;
use crate::runtime::runtime;
use crate::signals::Signals;

/// The k3s and the air-gap images that a command needs, and how they are fetched.
#[derive(Debug)]
pub struct K3sRequest<'a> {
    pub source: &'a K3sSource,
    pub airgap_images: &'a AirgapImages,
    pub options: &'a Options,
}

/// The k3s that a run tests.
#[derive(Debug, Clone)]
pub struct TestedK3s {
    /// The binary to install, by architecture; empty if the nodes run the one in their own images.
    pub binaries: BTreeMap<Arch, K3sBinary>,
    /// Its name in every output. That of a k3s in an image is replaced once it has been found there.
    pub label: String,
    pub properties: K3sProperties,
    /// The image tarballs for the nodes, by architecture. A binary lists the same ones.
    pub airgap_images: BTreeMap<Arch, Vec<GuestFile>>,
    /// Why there are no tarballs, although the run would have liked those of the release.
    pub images_lacking: Option<String>,
    /// They keep those tarballs in the download cache.
    _leases: Vec<Lease>,
}

impl TestedK3s {
    /// The k3s in the nodes' own images, without any tarballs.
    #[cfg(test)]
    pub(crate) fn in_image() -> Self {
        Self {
            binaries: BTreeMap::new(),
            label: IN_IMAGE_LABEL.to_owned(),
            properties: K3sSource::Image.properties(std::fs::File::open),
            airgap_images: BTreeMap::new(),
            images_lacking: None,
            _leases: Vec::new(),
        }
    }

    /// The same k3s as one that an installer is given, and may or may not install.
    pub(crate) fn for_installer(self) -> Self {
        Self { label: installer_label(self.binaries.values().next().map(|_| self.label.as_str())), ..self }
    }

    /// The binary for the image of a recipe that has a place for one.
    pub(crate) fn binary_for(&self, recipe: &images::Recipe) -> Option<&K3sBinary> {
        self.binaries.get(&recipe.arch).filter(|_| recipe.binaries.contains_key("k3s"))
    }
}

/// A command's k3s binary, plus the signal listener and the runtime that the command continues with.
pub struct ResolvedK3s<K = K3sBinary> {
    pub binary: K,
    /// Opened before the binary was resolved, so that no signal is lost between that and the command's own work.
    pub signals: Signals,
    /// The runtime that the signals belong to.
    pub runtime: tokio::runtime::Runtime,
}

impl K3sRequest<'_> {
    /// Finds the binary, or downloads it into the cache. Nothing else has been started yet, so SIGINT, SIGTERM and
    /// SIGHUP abort this immediately.
    pub fn resolve(
        &self,
        arch: Arch,
        folders: &Folders,
        output: &Arc<dyn Output>,
    ) -> Result<ResolvedK3s, CommandError> {
        let (source, airgap_images, options) = (self.source.clone(), self.airgap_images.clone(), self.options.clone());
        let (cache, output) = (folders.cache.clone(), Arc::clone(output));
        until_interrupted(move || async move {
            let on_event = |event| output.download(&event);
            let binary = images::k3s::resolve(&source, arch, &airgap_images, &cache, &options, &on_event).await;
            binary.map_err(|error| failed_to_get(&source, &error))
        })
    }

    /// As [`K3sRequest::resolve`] for several architectures. Also accepts the k3s in the nodes' own images. With
    /// `may_lack_images`, a release whose server has no images is used without them.
    pub(crate) fn resolve_for_run(
        &self,
        architectures: BTreeSet<Arch>,
        may_lack_images: bool,
        folders: &Folders,
        output: &Arc<dyn Output>,
    ) -> Result<ResolvedK3s<TestedK3s>, CommandError> {
        let (source, wanted, options) = (self.source.clone(), self.airgap_images.clone(), self.options.clone());
        let (cache, output) = (folders.cache.clone(), Arc::clone(output));
        until_interrupted(move || async move {
            let get = async |airgap_images| {
                let request = K3sRequest { source: &source, airgap_images, options: &options };
                request.get(&architectures, &cache, &*output).await
            };
            let tested = match get(&wanted).await {
                Err(error) if may_lack_images && error.lacks_images() => {
                    let images_lacking = Some(chain_of(&error).join(": "));
                    get(&AirgapImages::None).await.map(|tested| TestedK3s { images_lacking, ..tested })
                }
                tested => tested,
            };
            tested.map_err(|error| match source {
                K3sSource::Image => command_error("failed to get the air-gap images", &error),
                _ => failed_to_get(&source, &error),
            })
        })
    }

    async fn get(
        &self,
        architectures: &BTreeSet<Arch>,
        cache: &Utf8Path,
        output: &dyn Output,
    ) -> Result<TestedK3s, K3sError> {
        let Self { source, airgap_images: wanted, options } = *self;
        let on_event = |event| output.download(&event);
        let (mut binaries, mut airgap_images, mut _leases) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for &arch in architectures {
            if *source == K3sSource::Image {
                let (files, leases) = images::airgap::resolve(wanted, source, arch, cache, options, &on_event).await?;
                airgap_images.insert(arch, files);
                _leases.extend(leases);
            } else {
                let binary = images::k3s::resolve(source, arch, wanted, cache, options, &on_event).await?;
                airgap_images.insert(arch, binary.airgap_images.clone());
                binaries.insert(arch, binary);
            }
        }
        let mut labels: Vec<&str> = binaries.values().map(|binary| binary.label.as_str()).collect();
        labels.dedup();
        let (label, properties) = match binaries.values().next() {
            Some(first) => (labels.join(" and "), first.properties),
            None => (IN_IMAGE_LABEL.to_owned(), source.properties(std::fs::File::open)),
        };
        Ok(TestedK3s { binaries, label, properties, airgap_images, images_lacking: None, _leases })
    }
}

/// The label of an installer's k3s until it has been found. `given` is that of the binary which the installer may use.
#[must_use]
pub fn installer_label(given: Option<&str>) -> String {
    let given = given.map(|given| format!(", which is given {given}")).unwrap_or_default();
    format!("from the installer{given}")
}

pub(crate) fn failed_to_get(source: &K3sSource, error: &K3sError) -> CommandError {
    command_error(&format!("failed to get k3s from {source}"), error)
}

/// The label of a k3s in the user's own image, until a node has booted and said which it is.
const IN_IMAGE_LABEL: &str = "the k3s in the image";

/// Starts a command's runtime and signal listener, and gets its k3s.
fn until_interrupted<K: Send + 'static, F: Future<Output = Result<K, CommandError>> + 'static>(
    get: impl FnOnce() -> F + Send + 'static,
) -> Result<ResolvedK3s<K>, CommandError> {
    let runtime = runtime()?;
    let resolved = runtime.block_on(async {
        let mut signals = Signals::open()?;
        // The cache's disk may stall. A separate thread keeps that from blocking signal handling.
        let binary = signals.unless_interrupted(run_cancellable(get)).await??;
        Ok((binary, signals))
    });
    match resolved {
        Ok((binary, signals)) => Ok(ResolvedK3s { binary, signals, runtime }),
        Err(error) => {
            // A DNS lookup may still be running, and waiting for it would delay an interrupted command.
            runtime.shutdown_background();
            Err(error)
        }
    }
}

pub fn command_error(context: &str, error: &K3sError) -> CommandError {
    let blame = match error {
        K3sError::Source(_) | K3sError::InImage => Blame::Configuration,
        _ if error.is_only_cached() => Blame::Configuration,
        K3sError::Interrupted => Blame::Interrupted,
        _ => Blame::Environment,
    };
    let without_hint = CommandError::new(blame, context, error);
    match hint(error) {
        Some(hint) => without_hint.hint(hint),
        None => without_hint,
    }
}

/// Returns a hint for fixing the error.
pub fn hint(error: &K3sError) -> Option<String> {
    let (K3sError::Read { path, .. } | K3sError::Elf(ElfError::Read { path, .. })) = error else { return error.hint() };
    let mut parts = path.components();
    if parts.any(|part| part.as_str() == "~") {
        let home = std::env::var("HOME").unwrap_or_else(|_| "$HOME".to_owned());
        return Some(format!("the shell does not expand `~` after `file:`; try file:{home}/{}", parts.as_path()));
    }
    let is_missing_here = error.is_missing_file() && path.is_relative();
    let here = || std::env::current_dir().unwrap_or_else(|_| ".".into());
    is_missing_here.then(|| format!("the path is relative to the working folder, {}", here().display()))
}
