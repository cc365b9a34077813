//! Published releases of k3s: downloads their files, compares them with the published digests and keeps them in a
//! cache.
//!
//! The cache is `k3s/VERSION@SERVER/ARCHITECTURE/FILE` in the harness's cache folder. `SERVER` is a digest of the URL
//! that the release was downloaded from, so a file from one server is never used for another. Next to each file is a
//! record of its URL, digest, length and modification time, written once the complete file has matched the release's
//! list of digests. Every use checks the URL, the length and the time, and rehashes the content if the time differs.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::SystemTime;

use camino::{Utf8Path, Utf8PathBuf};
use k3s::paths::{BINARY, IMAGES_DIR};
use k3s::release::MAX_BINARY_BYTES;
use k3s::version::is_version;
use machine::Arch;
use model::guest_files::GuestFile;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::download::{Client, DownloadError, DownloadEvent, DownloadTarget, OnEvent, Options, fetch, fetch_sums};
use crate::elf;
use crate::hex;
use crate::lock;
use crate::release_cache::{self, Lease};

/// The cache's folder of releases.
pub(crate) const FOLDER: &str = "k3s";

/// The lock file in a release's folder. A process holds it while it downloads into that folder.
pub(crate) const LOCK: &str = "lock";

/// Size limit of an image tarball. Uncompressed ones are about 800 MB.
const MAX_IMAGES_BYTES: u64 = 3 * 1024 * 1024 * 1024;

/// A release for one architecture.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    version: String,
    arch: Arch,
}

/// A file of a release in the cache, complete and compared with the published digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseFile {
    /// The file on this host.
    pub path: Utf8PathBuf,
    /// Its SHA-256, hexadecimal.
    pub sha256: String,
    pub bytes: u64,
    /// The absolute path it has in a guest.
    pub guest_path: String,
    /// The lease that keeps it in the cache.
    pub lease: Lease,
}

/// The record beside a file in the cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Record {
    pub(crate) version: String,
    pub(crate) arch: Arch,
    file: String,
    pub(crate) url: String,
    pub(crate) sha256: String,
    bytes: u64,
    /// Modification time, in nanoseconds since the epoch.
    modified_ns: u64,
    fetched: jiff::Timestamp,
}

/// The kind of a release's file, which determines its mode and size limit.
#[derive(Clone, Copy)]
enum Kind {
    Binary,
    Images,
}

impl Kind {
    fn mode(self) -> u32 {
        match self {
            Self::Binary => 0o755,
            Self::Images => 0o644,
        }
    }

    fn max_bytes(self) -> u64 {
        match self {
            Self::Binary => MAX_BINARY_BYTES,
            Self::Images => MAX_IMAGES_BYTES,
        }
    }
}

impl From<ReleaseFile> for GuestFile {
    fn from(file: ReleaseFile) -> Self {
        Self { path: file.path, sha256: file.sha256, guest_path: file.guest_path, mode: 0o644 }
    }
}

enum CacheLookup {
    Usable(ReleaseFile),
    Absent,
    Damaged(String),
}

impl Release {
    /// The release `version`, such as `v1.35.0+k3s1`; `None` if that is not a valid version.
    #[must_use]
    pub fn new(version: &str, arch: Arch) -> Option<Self> {
        is_version(version).then(|| Self { version: version.to_owned(), arch })
    }

    /// The URL of its binary, formatted for messages; an error message if the configured base URL is invalid.
    #[must_use]
    pub fn binary_url(&self, options: &Options) -> String {
        self.display_url(self.arch.spec().k3s_asset, options)
    }

    /// The URL of its image tarball, in the same form. This names the zstd tarball, which current releases have.
    #[must_use]
    pub fn airgap_url(&self, options: &Options) -> String {
        self.display_url(&self.airgap_names()[0], options)
    }

    fn display_url(&self, name: &str, options: &Options) -> String {
        let url = options.url(&self.version, name);
        url.map_or_else(|error| error.to_string(), |url| crate::download::public_url(&url))
    }

    /// The path of a cached copy of the binary from another server.
    pub(crate) fn binary_from_elsewhere(&self, cache: &Utf8Path) -> Option<Utf8PathBuf> {
        release_cache::find(cache, &self.version, self.arch, &[self.arch.spec().k3s_asset.to_owned()])
    }

    /// The path of a cached copy of the image tarball from another server.
    pub(crate) fn airgap_from_elsewhere(&self, cache: &Utf8Path) -> Option<Utf8PathBuf> {
        release_cache::find(cache, &self.version, self.arch, &self.airgap_names())
    }

    fn airgap_names(&self) -> [String; 2] {
        ["tar.zst", "tar.gz"].map(|kind| format!("k3s-airgap-images-{}.{kind}", self.arch))
    }

    /// The k3s binary: from the cache below `cache`, or downloaded into it.
    ///
    /// # Errors
    /// Fails if it cannot be downloaded, does not match the published digest, or is for another machine.
    pub async fn binary(
        &self,
        cache: &Utf8Path,
        options: &Options,
        on_event: OnEvent<'_>,
    ) -> Result<ReleaseFile, DownloadError> {
        self.ensure(cache, &[self.arch.spec().k3s_asset.to_owned()], Kind::Binary, options, on_event).await
    }

    /// The tarball of the images that k3s would otherwise pull, for guests without a registry: zstd, or gzip for older
    /// releases. It belongs in [`IMAGES_DIR`].
    ///
    /// # Errors
    /// Fails if it cannot be downloaded or does not match the published digest.
    pub async fn airgap_images(
        &self,
        cache: &Utf8Path,
        options: &Options,
        on_event: OnEvent<'_>,
    ) -> Result<ReleaseFile, DownloadError> {
        self.ensure(cache, &self.airgap_names(), Kind::Images, options, on_event).await
    }

    /// The cache's folder for this release's files from the server of `options`.
    ///
    /// # Errors
    /// Fails if the base URL in `options` is invalid.
    pub fn folder(&self, cache: &Utf8Path, options: &Options) -> Result<Utf8PathBuf, DownloadError> {
        let server = Sha256::digest(crate::download::public_url(&options.url(&self.version, "")?));
        let name = format!("{}@{}", self.version, hex(&server[..8]));
        Ok(cache.join(FOLDER).join(name).join(self.arch.spec().name))
    }

    /// Returns the first of `names` that is cached, or else downloads the first that the release has.
    async fn ensure(
        &self,
        cache: &Utf8Path,
        names: &[String],
        kind: Kind,
        options: &Options,
        on_event: OnEvent<'_>,
    ) -> Result<ReleaseFile, DownloadError> {
        let folder = self.folder(cache, options)?;
        let url = |name: &str| options.url(&self.version, name).map(|url| crate::download::public_url(&url));
        for name in names {
            if let CacheLookup::Usable(file) = self.look_up(&folder, name, kind, &url(name)?).await? {
                on_event(DownloadEvent::Cached { path: file.path.clone() });
                return Ok(file);
            }
        }
        if let Some(reason) = options.only_cached.clone() {
            return Err(DownloadError::OnlyCached { reason });
        }
        std::fs::create_dir_all(&folder).map_err(DownloadError::io("create folder", folder.as_path()))?;
        crate::file_system::check_folder_kind(&folder)?;
        let lock_path = folder.join(LOCK);
        let held = lock::exclusive(&lock_path, || on_event(DownloadEvent::Waiting { lock: lock_path.clone() }));
        let held = Arc::new(held.await.map_err(|error| DownloadError::Lock { reason: error.to_string() })?);
        // The previous holder of the lock may have downloaded the file.
        for name in names {
            let path = folder.join(name);
            match self.look_up(&folder, name, kind, &url(name)?).await? {
                CacheLookup::Usable(file) => {
                    on_event(DownloadEvent::Cached { path: file.path.clone() });
                    return Ok(file);
                }
                CacheLookup::Absent => {}
                CacheLookup::Damaged(reason) => {
                    std::fs::remove_file(&path).map_err(DownloadError::io("remove", path.as_path()))?;
                    on_event(DownloadEvent::Damaged { path, reason });
                }
            }
        }
        let client = Client::new(options.clone())?;
        let sums_url = options.url(&self.version, &format!("sha256sum-{}.txt", self.arch))?;
        let sums = fetch_sums(&client, &sums_url, on_event).await?;
        let listed = names.iter().find_map(|name| sums.get(name).map(|sha256| (name, sha256)));
        let (name, sha256) = listed.ok_or_else(|| DownloadError::NotListed {
            url: crate::download::public_url(&sums_url),
            name: names.join(" or "),
        })?;
        let wanted = DownloadTarget {
            url: options.url(&self.version, name)?,
            sha256: sha256.to_owned(),
            part: folder.join(format!("{name}.part")),
            max_bytes: kind.max_bytes(),
            lock: held,
        };
        let bytes = fetch(&client, &wanted, on_event).await?;
        let file = self.install_download(&wanted, &folder, name, kind, bytes)?;
        on_event(DownloadEvent::Finished { path: file.path.clone(), bytes });
        Ok(file)
    }

    /// Renames a complete partial file to its name in the cache. The record is written first, so that no file is
    /// without one.
    fn install_download(
        &self,
        wanted: &DownloadTarget,
        folder: &Utf8Path,
        name: &str,
        kind: Kind,
        bytes: u64,
    ) -> Result<ReleaseFile, DownloadError> {
        let url = crate::download::public_url(&wanted.url);
        if matches!(kind, Kind::Binary)
            && let Err(source) = elf::check(&wanted.part, self.arch)
        {
            wanted.discard()?;
            return Err(DownloadError::Elf { url, source });
        }
        let part = wanted.part.as_path();
        std::fs::set_permissions(part, std::fs::Permissions::from_mode(kind.mode()))
            .map_err(DownloadError::io("set the permissions of", part))?;
        let metadata = std::fs::metadata(part).map_err(DownloadError::io("stat", part))?;
        let record = Record {
            version: self.version.clone(),
            arch: self.arch,
            file: name.to_owned(),
            url,
            sha256: wanted.sha256.clone(),
            bytes,
            modified_ns: modified_ns(&metadata),
            fetched: jiff::Timestamp::now(),
        };
        write_record(folder, &record)?;
        let path = folder.join(name);
        std::fs::rename(part, &path).map_err(DownloadError::io("rename", part))?;
        wanted.forget();
        // The file cannot have been removed: nothing is removed from a folder whose lock is held.
        let lease = lease(folder, name)?.ok_or_else(|| {
            DownloadError::io("lock", path.as_path())(std::io::Error::other(
                "the file was removed right after the download",
            ))
        })?;
        Ok(release_file(path, &record, lease))
    }

    /// Looks for the file `name` in a folder of the cache. Its record has to name `url`.
    async fn look_up(
        &self,
        folder: &Utf8Path,
        name: &str,
        kind: Kind,
        url: &str,
    ) -> Result<CacheLookup, DownloadError> {
        let path = folder.join(name);
        let Some(lease) = lease(folder, name)? else { return Ok(CacheLookup::Absent) };
        let metadata = match std::fs::metadata(&path) {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(CacheLookup::Absent),
            Err(error) => return Err(DownloadError::io("stat", path)(error)),
        };
        let Some(mut record) = read_record(folder, name) else {
            return Ok(CacheLookup::Damaged("its checksum record is missing".to_owned()));
        };
        if (&record.version, record.arch, record.file.as_str()) != (&self.version, self.arch, name) {
            let what = format!("its record is for {} {} {}", record.file, record.version, record.arch);
            return Ok(CacheLookup::Damaged(what));
        }
        if record.url != url {
            return Ok(CacheLookup::Damaged(format!("it was downloaded from {}", record.url)));
        }
        if record.sha256.len() != 64 || !record.sha256.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(CacheLookup::Damaged("its record has no valid checksum".to_owned()));
        }
        if metadata.len() != record.bytes {
            let what = format!("expected {} bytes, found {}", record.bytes, metadata.len());
            return Ok(CacheLookup::Damaged(what));
        }
        if matches!(kind, Kind::Binary)
            && let Err(error) = elf::check(&path, self.arch)
        {
            return Ok(CacheLookup::Damaged(error.to_string()));
        }
        if modified_ns(&metadata) != record.modified_ns {
            let to_hash = path.clone();
            let digest = tokio::task::spawn_blocking(move || support::files::sha256_file(&to_hash)).await;
            let digest =
                digest.map_err(|_| DownloadError::Interrupted)?.map_err(DownloadError::io("read", path.as_path()))?;
            if digest != record.sha256 {
                return Ok(CacheLookup::Damaged(format!("expected sha256 {}, found {digest}", record.sha256)));
            }
            record.modified_ns = modified_ns(&metadata);
            if let Err(error) = write_record(folder, &record) {
                // A cache can be used even if it cannot be written to.
                tracing::warn!(%error, "failed to update the record, so the cached file will be verified on every use");
            }
        }
        Ok(CacheLookup::Usable(release_file(path, &record, lease)))
    }
}

fn release_file(path: Utf8PathBuf, record: &Record, lease: Lease) -> ReleaseFile {
    let guest_path = if record.file == record.arch.spec().k3s_asset {
        BINARY.to_owned()
    } else {
        format!("{IMAGES_DIR}/{}", record.file)
    };
    ReleaseFile { path, sha256: record.sha256.clone(), bytes: record.bytes, guest_path, lease }
}

fn lease(folder: &Utf8Path, name: &str) -> Result<Option<Lease>, DownloadError> {
    Lease::take(&folder.join(name), &record_path(folder, name))
        .map_err(|error| DownloadError::Lock { reason: error.to_string() })
}

/// The record of a file; `None` if it is missing or unreadable.
pub(crate) fn read_record(folder: &Utf8Path, name: &str) -> Option<Record> {
    std::fs::read(record_path(folder, name)).ok().and_then(|text| serde_json::from_slice(&text).ok())
}

pub(crate) fn record_path(folder: &Utf8Path, name: &str) -> Utf8PathBuf {
    folder.join(format!("{name}.json"))
}

fn write_record(folder: &Utf8Path, record: &Record) -> Result<(), DownloadError> {
    let path = record_path(folder, &record.file);
    let result = (|| {
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        serde_json::to_writer_pretty(&mut file, record)?;
        file.as_file().sync_all()?;
        file.persist(&path).map_err(|error| error.error)?;
        Ok(())
    })();
    result.map_err(DownloadError::io("write", path.as_path()))
}

fn modified_ns(metadata: &std::fs::Metadata) -> u64 {
    let since = metadata.modified().ok().and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
    // 64 bits are enough until the year 2554.
    since.and_then(|since| u64::try_from(since.as_nanos()).ok()).unwrap_or_default()
}
