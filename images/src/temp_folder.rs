//! The temporary folder in which an artifact of the store is built.

use camino::{Utf8Path, Utf8PathBuf};

use crate::error::Error;
use crate::manifest::Manifest;
use crate::store::TMP;
use support::files::folder::remove_tree;

/// A temporary folder for an artifact. Dropping it removes the folder with everything in it, unless it was registered.
#[derive(Debug)]
pub(crate) struct TempFolder {
    pub(crate) dir: Utf8PathBuf,
}

impl TempFolder {
    /// Creates one in the store at the folder `store`.
    pub(crate) fn new(store: &Utf8Path) -> Result<Self, Error> {
        let tmp = store.join(TMP);
        let dir = tempfile::Builder::new().prefix("").tempdir_in(&tmp).map_err(Error::io("create folder in", &tmp))?;
        let path = Utf8PathBuf::from_path_buf(dir.keep())
            .map_err(|path| Error::Corrupt { path: tmp, reason: format!("{} is not UTF-8", path.display()) })?;
        // Images are world-readable, so that another user's lab can share the store.
        let work = Self { dir: path };
        std::fs::set_permissions(&work.dir, std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .map_err(Error::io("set the permissions of", &work.dir))?;
        Ok(work)
    }

    /// Removes logs and scratch: only what the manifest names is registered.
    pub(crate) fn keep_only(&self, manifest: &Manifest) -> Result<(), Error> {
        for entry in self.dir.read_dir_utf8().map_err(Error::io("read folder", &self.dir))? {
            let entry = entry.map_err(Error::io("read folder", &self.dir))?;
            let path = entry.path();
            if manifest.files.iter().any(|file| file.name == entry.file_name()) {
                continue;
            }
            remove_tree(path).map_err(Error::io("remove", path))?;
        }
        Ok(())
    }
}

impl Drop for TempFolder {
    fn drop(&mut self) {
        // After registration, the folder has been renamed away. After a failure, the next build removes anything that
        // cannot be removed here.
        if let Err(error) = remove_tree(&self.dir) {
            tracing::warn!(path = %self.dir, %error, "failed to remove a build's temporary files");
        }
    }
}
