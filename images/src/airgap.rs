//! Finds or downloads the image tarballs that an [`AirgapImages`] names.

use camino::Utf8Path;
use k3s::K3sSource;
use k3s::airgap::AirgapImages;
use k3s::paths::IMAGES_DIR;
use machine::Arch;
use model::guest_files::GuestFile;

use crate::download::{OnEvent, Options};
use crate::k3s::{K3sError, release};
use crate::release_cache::Lease;

/// Checks that the tarballs given as files of this host exist and can be read.
pub fn check(images: &AirgapImages, arch: Arch) -> Result<(), K3sError> {
    for source in images.each() {
        let AirgapImages::File(path) = source else { continue };
        let path = &arch.path(path);
        // Opening a named pipe would wait for a writer.
        let opened = std::fs::metadata(path).and_then(|metadata| match metadata.is_file() {
            true => std::fs::File::open(path).map(drop),
            false => Err(std::io::Error::other("not a regular file")),
        });
        opened.map_err(|source| K3sError::Read { path: path.to_owned(), source })?;
    }
    Ok(())
}

/// Gives the tarball of a new release the guest path that the tarball of the release under test has.
#[must_use]
pub fn in_place(images: &AirgapImages, arch: Arch, mut tarball: GuestFile) -> GuestFile {
    let name = tarball.guest_path.rsplit('/').next().unwrap_or_default().to_owned();
    let has_name = |source: &&AirgapImages| !matches!(source, AirgapImages::File(path) if arch.path(path).file_name() != Some(&name));
    let before = images.each().iter().take_while(|source| **source != AirgapImages::Release).filter(has_name).count();
    tarball.guest_path = numbered_guest_path(&name, before + 1);
    tarball
}

/// Resolves the tarballs. Release tarballs come from the cache below `cache` and are downloaded if missing. The
/// returned leases keep them in the cache.
///
/// # Errors
/// As [`AirgapImages::version`], and if a tarball cannot be read or downloaded, or does not match the published
/// digest.
pub async fn resolve(
    images: &AirgapImages,
    k3s: &K3sSource,
    arch: Arch,
    cache: &Utf8Path,
    options: &Options,
    on_event: OnEvent<'_>,
) -> Result<(Vec<GuestFile>, Vec<Lease>), K3sError> {
    let (mut files, mut leases) = (Vec::new(), Vec::new());
    for source in images.each() {
        let file = match source {
            AirgapImages::File(path) => resolve_local(&arch.path(path)).await?,
            _ => {
                let Some(version) = source.version(k3s)? else { continue };
                let release = release(version, arch)?;
                let fetched = release.airgap_images(cache, options, on_event).await;
                let file = fetched.map_err(|source| K3sError::Airgap {
                    version: version.to_owned(),
                    url: release.airgap_url(options),
                    from_elsewhere: release.airgap_from_elsewhere(cache),
                    source: Box::new(source),
                })?;
                leases.push(file.lease.clone());
                GuestFile::from(file)
            }
        };
        add_with_unique_name(file, &mut files);
    }
    Ok((files, leases))
}

/// Adds a tarball to the guests' files. The tarballs of two releases have the same name, as may files from two folders;
/// the second is then called `2-NAME`.
fn add_with_unique_name(mut file: GuestFile, files: &mut Vec<GuestFile>) {
    let name = file.guest_path.rsplit('/').next().unwrap_or_default().to_owned();
    let mut number = 2;
    while files.iter().any(|other| other.guest_path == file.guest_path) {
        file.guest_path = numbered_guest_path(&name, number);
        number += 1;
    }
    files.push(file);
}

/// The guest path of the nth tarball with a given name.
fn numbered_guest_path(name: &str, number: usize) -> String {
    if number == 1 { format!("{IMAGES_DIR}/{name}") } else { format!("{IMAGES_DIR}/{number}-{name}") }
}

async fn resolve_local(path: &Utf8Path) -> Result<GuestFile, K3sError> {
    let owned = path.to_owned();
    let digest = tokio::task::spawn_blocking(move || support::files::sha256_file(&owned));
    let sha256 = digest
        .await
        .map_err(|_| K3sError::Interrupted)?
        .map_err(|source| K3sError::Read { path: path.to_owned(), source })?;
    let name = path.file_name().unwrap_or_default();
    Ok(GuestFile { path: path.to_owned(), sha256, guest_path: format!("{IMAGES_DIR}/{name}"), mode: 0o644 })
}
