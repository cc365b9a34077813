//! The mirror of one lab: resolves each tag once, downloads each blob once, and remembers why a pull has failed.
//!
//! It reads and writes the cache without leaving its task, so it should run on a runtime of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use camino::Utf8PathBuf;
use machine::Arch;
use model::registry::Registry;
use tokio::sync::{OnceCell, Semaphore, watch};
use tokio::time::Instant;

use super::cache::{Entry, ImageCache};
use super::client::{RegistryClient, Shared};
use super::manifest::{self, Content, Descriptor, Manifest};
use super::name::{Digest, Reference};
use super::{Credentials, Endpoint, ImageName, PullFailure, RegistryMirror};
use crate::download::{Client, DownloadEvent, OnEvent, Options};
use crate::lock;
use crate::release_cache::Lease;
use crate::tool::ToolRunner;

/// How many different images the nodes of a lab may request.
const IMAGES_MAX: usize = 2000;
/// How deeply indexes may be nested.
const DEPTH_MAX: usize = 4;
/// How many large blobs are downloaded at once.
const DOWNLOADS_MAX: usize = 6;
/// How long a registry may take to resolve a tag whose last digest is known. containerd waits 30 s for the answer.
const RESOLVE_KNOWN_MAX: Duration = Duration::from_secs(15);
/// The longest pause that a registry may ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);
/// How long a failure is reported without another try. By then, the user may have pushed the image or logged in.
const FAILURE_VALID_FOR: Duration = Duration::from_secs(2);

/// What a mirror serves, and where it gets it.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The registries that nodes may pull from.
    pub registries: Vec<Registry>,
    /// The user's own mirrors. If a registry has several, the last one counts.
    pub mirrors: Vec<RegistryMirror>,
    /// The harness's cache folder.
    pub cache: Utf8PathBuf,
    /// Where logins are stored.
    pub credentials: Credentials,
    /// Proxies, time limits and retries.
    pub download: Options,
}

/// What a mirror reports.
#[derive(Debug, Clone)]
pub enum MirrorEvent {
    /// An image was resolved, or a blob downloaded.
    Pulled(Pulls),
    /// Something the user should know, such as that a tag's last known digest is used.
    Warning(String),
}

/// What the nodes have pulled so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pulls {
    /// The digest of each image, by its full name.
    pub digests: BTreeMap<String, String>,
    /// The size of the blobs that were not in the cache.
    pub downloaded_bytes: u64,
}

/// A pull-through mirror, as nodes of one architecture see it. Clones share everything.
#[derive(Clone)]
pub struct Mirror {
    inner: Arc<Inner>,
    arch: Arch,
}

struct Inner {
    clients: BTreeMap<Registry, RegistryClient>,
    cache: ImageCache,
    on_event: Arc<dyn Fn(MirrorEvent) + Send + Sync>,
    download_slots: Semaphore,
    state: Mutex<State>,
    failures: watch::Sender<BTreeMap<(Arch, ImageName), (Instant, PullFailure)>>,
}

#[derive(Default)]
struct State {
    /// Every image that was requested. The cell is empty until it has been resolved.
    images: BTreeMap<(Arch, ImageName), Arc<OnceCell<Arc<Image>>>>,
    /// The blobs that are in the cache or on their way there.
    downloads: BTreeMap<Digest, Download>,
    pulls: Pulls,
}

/// A resolved image.
struct Image {
    name: ImageName,
    /// From its index down to the manifest for the guests' platform.
    manifests: Vec<Manifest>,
    /// Its configuration and its layers.
    blobs: Vec<Descriptor>,
    _lease: Option<Lease>,
}

/// The end of a blob's download; `None` while it is under way.
pub(super) type Download = watch::Receiver<Option<Result<(), PullFailure>>>;

impl Mirror {
    /// Creates a mirror, for nodes of the host's architecture. `tools` runs credential helpers. Nothing is read or requested yet.
    ///
    /// # Errors
    /// Fails if no HTTP client can be set up, as with an invalid proxy.
    pub fn new(
        settings: Settings,
        tools: Box<dyn ToolRunner>,
        on_event: impl Fn(MirrorEvent) + Send + Sync + 'static,
    ) -> Result<Self, crate::download::DownloadError> {
        let Settings { registries, mirrors, cache, credentials, download } = settings;
        let http = Client::new(Options { max_retry_after: RETRY_AFTER_MAX, ..download })?;
        let on_event: Arc<dyn Fn(MirrorEvent) + Send + Sync> = Arc::new(on_event);
        let (report, given) = (Arc::clone(&on_event), Mutex::new(BTreeSet::new()));
        // A broken credential helper fails for every image.
        let warn = Box::new(move |warning: String| {
            if given.lock().unwrap_or_else(PoisonError::into_inner).insert(warning.clone()) {
                report(MirrorEvent::Warning(warning));
            }
        });
        let shared = Arc::new(Shared { http, credentials, tools, warn });
        let client = |registry: Registry| {
            let endpoint = Endpoint::of(&registry, &mirrors);
            (registry, RegistryClient::new(Arc::clone(&shared), endpoint))
        };
        let inner = Arc::new(Inner {
            clients: registries.into_iter().map(client).collect(),
            cache: ImageCache::new(&cache),
            on_event,
            download_slots: Semaphore::new(DOWNLOADS_MAX),
            state: Mutex::default(),
            failures: watch::Sender::default(),
        });
        Ok(Self { inner, arch: Arch::HOST })
    }

    /// The same mirror for nodes of this architecture.
    #[must_use]
    pub fn for_arch(&self, arch: Arch) -> Self {
        Self { arch, ..self.clone() }
    }

    fn key(&self, name: &ImageName) -> (Arch, ImageName) {
        (self.arch, name.clone())
    }

    /// What the nodes have pulled so far.
    #[must_use]
    pub fn pulls(&self) -> Pulls {
        self.state().pulls.clone()
    }

    /// Waits until a node has requested this image and it cannot be pulled, and returns why.
    pub async fn failure_of(&self, name: &ImageName) -> PullFailure {
        let mut failures = self.inner.failures.subscribe();
        loop {
            let known = failures.borrow_and_update().get(&self.key(name)).cloned();
            match known {
                Some((at, failure)) if at.elapsed() < FAILURE_VALID_FOR => return failure,
                Some(_) => match self.pull(name).await {
                    Ok(()) => self.note(name, None),
                    Err(failure) => return failure,
                },
                // The sender lives as long as `self`.
                None => drop(failures.changed().await),
            }
        }
    }

    /// Gets all of an image into the cache.
    async fn pull(&self, name: &ImageName) -> Result<(), PullFailure> {
        for blob in &self.image(name).await?.blobs {
            finished(&mut self.download(name, blob)).await?;
        }
        Ok(())
    }

    /// The registry that a request means. containerd names it; other clients can use a mirror of a single one.
    pub(super) fn registry(&self, named: Option<&str>) -> Option<Registry> {
        match named {
            Some(name) => name.parse().ok().filter(|registry| self.inner.clients.contains_key(registry)),
            None => self.inner.clients.keys().next().filter(|_| self.inner.clients.len() == 1).cloned(),
        }
    }

    pub(super) fn cache(&self) -> &ImageCache {
        &self.inner.cache
    }

    /// The manifest with this name. A node resolves a tag first, and then requests the manifests below it by digest.
    pub(super) async fn manifest(&self, name: &ImageName) -> Result<Manifest, PullFailure> {
        let known = self.resolved(name).iter().find_map(|image| {
            let is_it =
                |manifest: &&Manifest| matches!(&name.reference, Reference::Digest(own) if *own == manifest.digest);
            image.manifests.iter().find(is_it).cloned()
        });
        match known {
            Some(manifest) => Ok(manifest),
            None => Ok(self.image(name).await?.manifests[0].clone()),
        }
    }

    /// The blob that `name` refers to. Only the blobs of known images are served: those that this run has resolved, and
    /// cached ones of the same repository, which a node may have begun to pull before it was frozen.
    pub(super) async fn blob(&self, name: &ImageName) -> Option<Descriptor> {
        let Reference::Digest(digest) = &name.reference else { return None };
        let find = |image: &Arc<Image>| image.blobs.iter().find(|blob| blob.digest == *digest).cloned();
        if let Some(blob) = self.resolved(name).iter().find_map(find) {
            return Some(blob);
        }
        let cached = self.inner.cache.image_with(name, &self.client(name).ok()?.source(), digest)?;
        find(&self.image(&ImageName { reference: Reference::Digest(cached), ..name.clone() }).await.ok()?)
    }

    /// The resolved images of the repository of `name`.
    fn resolved(&self, name: &ImageName) -> Vec<Arc<Image>> {
        let state = self.state();
        let own = state.images.iter().filter(|((arch, own), _)| *arch == self.arch && own.has_repository_of(name));
        own.filter_map(|(_, image)| image.get().cloned()).collect()
    }

    /// Resolves an image, or returns it as it was resolved before. A failure is not final: the next request tries again.
    async fn image(&self, name: &ImageName) -> Result<Arc<Image>, PullFailure> {
        let cell = {
            let mut state = self.state();
            if state.images.len() >= IMAGES_MAX && !state.images.contains_key(&self.key(name)) {
                return Err(PullFailure::Other(format!("the nodes have requested more than {IMAGES_MAX} images")));
            }
            Arc::clone(state.images.entry(self.key(name)).or_default())
        };
        // The work goes on if the node gives up, so that its next request finds the result.
        let (mirror, name) = (self.clone(), name.clone());
        let resolving = tokio::spawn(async move {
            let resolve = || async {
                let image = mirror.resolve(&name).await;
                mirror.note(&name, image.as_ref().err());
                let image = image?;
                mirror.report(|pulls| {
                    drop(pulls.digests.insert(name.to_string(), image.manifests[0].digest.to_string()))
                });
                Ok(Arc::new(image))
            };
            cell.get_or_try_init(resolve).await.cloned()
        });
        resolving.await.map_err(|error| PullFailure::Other(error.to_string()))?
    }

    /// Resolves a name at the registry. If the registry is unavailable, uses the tag's last known digest.
    async fn resolve(&self, name: &ImageName) -> Result<Image, PullFailure> {
        self.inner.cache.create()?;
        if matches!(name.reference, Reference::Digest(_)) {
            return self.load(name, name.reference.clone(), &drop).await;
        }
        // Nodes of both architectures get the same image, even if the tag has moved since the first one asked.
        if let Some(image) =
            self.for_arch(self.arch.other()).resolved(name).into_iter().find(|image| image.name == *name)
        {
            return self.load(name, Reference::Digest(image.manifests[0].digest.clone()), &drop).await;
        }
        let client = self.client(name)?;
        let retried = Mutex::new(None);
        let last_error = || retried.lock().unwrap_or_else(PoisonError::into_inner);
        let on_event = |event| {
            if let DownloadEvent::Retrying { error, .. } = event {
                *last_error() = Some(error);
            }
        };
        let current = async {
            let digest = client.digest_of(&name.repository, &name.reference, &on_event).await?;
            self.load(name, digest.map_or_else(|| name.reference.clone(), Reference::Digest), &on_event).await
        };
        let Some((last, used)) = self.inner.cache.last_known(name, &client.source()) else { return current.await };
        let why = match tokio::time::timeout(RESOLVE_KNOWN_MAX, current).await {
            Ok(Err(failure)) if failure.is_unavailable() => failure.to_string(),
            Ok(resolved) => return resolved,
            Err(_) => last_error().take().unwrap_or_else(|| {
                format!("no response from {} within {} s", client.source(), RESOLVE_KNOWN_MAX.as_secs())
            }),
        };
        let image = self.load(name, Reference::Digest(last.clone()), &drop).await?;
        let warning = format!("failed to resolve {name}, using its last known digest {last} (last used {used}): {why}");
        (self.inner.on_event)(MirrorEvent::Warning(warning));
        Ok(image)
    }

    /// Gets an image's manifests and its configuration, and checks its platform.
    async fn load(
        &self,
        name: &ImageName,
        mut reference: Reference,
        on_event: OnEvent<'_>,
    ) -> Result<Image, PullFailure> {
        let (cache, platform, client) = (&self.inner.cache, &format!("linux/{}", self.arch), self.client(name)?);
        let mut manifests = Vec::new();
        let (config, layers) = loop {
            let cached = match &reference {
                Reference::Digest(digest) => read_small(cache, digest).ok().filter(|it| Digest::of(it) == *digest),
                Reference::Tag(_) => None,
            };
            let manifest = match cached {
                Some(bytes) => Manifest::parse(bytes)?,
                None => {
                    let manifest = client.manifest(&name.repository, &reference, on_event).await?;
                    cache.store(&manifest.digest, &manifest.bytes)?;
                    manifest
                }
            };
            let content = manifest.content.clone();
            manifests.push(manifest);
            match content {
                Content::Image { config, layers } => break (config, layers),
                Content::Index(_) if manifests.len() >= DEPTH_MAX => {
                    return Err(PullFailure::Other(format!("invalid manifest: more than {DEPTH_MAX} nested indexes")));
                }
                Content::Index(entries) => {
                    reference = Reference::Digest(manifest::entry_for(&entries, platform)?.digest.clone())
                }
            }
        };
        if config.size <= manifest::BYTES_MAX {
            finished(&mut self.download(name, &config)).await?;
            manifest::check_platform(&read_small(cache, &config.digest)?, platform)?;
        }
        let blobs = [vec![config], layers].concat();
        let digests = manifests.iter().map(|manifest| &manifest.digest).chain(blobs.iter().map(|blob| &blob.digest));
        let (digest, all) = (manifests[0].digest.clone(), digests.cloned().collect());
        let lease =
            cache.register(&Entry { name: name.clone(), source: client.source(), digest, blobs: all }, self.arch)?;
        Ok(Image { name: name.clone(), manifests, blobs, _lease: lease })
    }

    /// Starts to get a blob into the cache from the repository of `name`, unless that has been done before.
    pub(super) fn download(&self, name: &ImageName, blob: &Descriptor) -> Download {
        let is_usable = |download: &&Download| match &*download.borrow() {
            None => true,
            Some(ended) => ended.is_ok() && self.inner.cache.blob(&blob.digest, "").exists(),
        };
        let mut state = self.state();
        if let Some(download) = state.downloads.get(&blob.digest).filter(is_usable) {
            return download.clone();
        }
        let (done, download) = watch::channel(None);
        state.downloads.insert(blob.digest.clone(), download.clone());
        let (mirror, name, blob) = (self.clone(), name.clone(), blob.clone());
        tokio::spawn(async move {
            let ended = mirror.fetch(&name, &blob).await;
            // Platforms may share a layer.
            for mirror in Arch::ALL.map(|arch| mirror.for_arch(arch)) {
                for image in mirror.resolved(&name) {
                    if image.blobs.iter().any(|own| own.digest == blob.digest) {
                        mirror.note(&image.name, ended.clone().err().or_else(|| mirror.failed_blob(&image)).as_ref());
                    }
                }
            }
            done.send_replace(Some(ended));
        });
        download
    }

    /// Why the last download of one of an image's blobs has failed, if one has.
    fn failed_blob(&self, image: &Image) -> Option<PullFailure> {
        let state = self.state();
        image.blobs.iter().find_map(|blob| state.downloads.get(&blob.digest)?.borrow().clone()?.err())
    }

    async fn fetch(&self, name: &ImageName, blob: &Descriptor) -> Result<(), PullFailure> {
        let (cache, digest) = (&self.inner.cache, &blob.digest);
        let is_cached = || {
            let (cache, digest) = (cache.clone(), digest.clone());
            async { tokio::task::spawn_blocking(move || cache.has(&digest)).await.unwrap_or(false) }
        };
        if is_cached().await {
            return Ok(());
        }
        let lock = Arc::new(lock::exclusive(&cache.blob(digest, ".lock"), || ()).await?);
        // Another run may have downloaded it meanwhile.
        if is_cached().await {
            return Ok(());
        }
        // Resolving an image needs its configuration, which must not wait for the layers of other images.
        let _slot =
            if blob.size > manifest::BYTES_MAX { Some(self.inner.download_slots.acquire().await) } else { None };
        let (part, path) = (cache.blob(digest, ".part"), cache.blob(digest, ""));
        let bytes =
            self.client(name)?.blob(&name.repository, (digest, blob.size), part.clone(), Arc::clone(&lock)).await?;
        std::fs::rename(&part, &path).map_err(crate::Error::io("write", &path))?;
        self.report(|pulls| pulls.downloaded_bytes += bytes);
        Ok(())
    }

    fn client(&self, name: &ImageName) -> Result<&RegistryClient, PullFailure> {
        self.inner
            .clients
            .get(&name.registry)
            .ok_or_else(|| PullFailure::Other(format!("{} is not listed under `registries`", name.registry)))
    }

    /// Records how the last try to pull an image has ended.
    fn note(&self, name: &ImageName, failure: Option<&PullFailure>) {
        self.inner.failures.send_modify(|failures| match failure {
            Some(failure) => drop(failures.insert(self.key(name), (Instant::now(), failure.clone()))),
            None => drop(failures.remove(&self.key(name))),
        });
    }

    /// Changes the pulls, and reports them. The lock keeps the reports in order.
    fn report(&self, change: impl FnOnce(&mut Pulls)) {
        let mut state = self.state();
        change(&mut state.pulls);
        (self.inner.on_event)(MirrorEvent::Pulled(state.pulls.clone()));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits for the end of a download.
pub(super) async fn finished(download: &mut Download) -> Result<(), PullFailure> {
    let ended = download.wait_for(Option::is_some).await.ok().and_then(|ended| ended.clone());
    ended.unwrap_or_else(|| Err(PullFailure::Other("the download was cancelled".to_owned())))
}

/// Reads a manifest or a configuration from the cache.
fn read_small(cache: &ImageCache, digest: &Digest) -> Result<Vec<u8>, PullFailure> {
    use std::io::Read as _;
    let (path, mut bytes) = (cache.blob(digest, ""), Vec::new());
    let read = std::fs::File::open(&path).and_then(|file| file.take(manifest::BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(crate::Error::io("read", &path))?;
    Ok(bytes)
}
