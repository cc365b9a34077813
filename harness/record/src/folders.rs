//! The harness's folders for records, downloads and sockets. Only their owner can read their contents.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};

use camino::{Utf8Path, Utf8PathBuf};
use nix::fcntl::OFlag;

use crate::RecordError;

/// Creates a file that only its owner can read. An existing file is truncated; a symlink is an error and is not
/// followed.
pub fn private_file(path: &Utf8Path) -> io::Result<fs::File> {
    let mut options = fs::OpenOptions::new();
    options.create(true).truncate(true).write(true).mode(0o600).custom_flags(OFlag::O_NOFOLLOW.bits()).open(path)
}

/// Creates a folder and its parents, readable by the owner only.
pub fn make_private_dir(path: &Utf8Path) -> Result<(), RecordError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|source| RecordError::Io {
        action: "create the folder",
        path: path.to_owned(),
        source,
    })
}

#[derive(Debug, Clone)]
pub struct Folders {
    /// Records of runs and live labs: `$XDG_STATE_HOME/harness`.
    pub state: Utf8PathBuf,
    /// Images and downloads: `$XDG_CACHE_HOME/harness`.
    pub cache: Utf8PathBuf,
    /// Sockets. The path is short, because a socket path is limited to 107 bytes (`runtime_folder`). If another user
    /// owns this folder, a lab's sockets go into a separate folder (`LabDirs::sockets`).
    pub runtime: Utf8PathBuf,
}

impl Folders {
    /// The folder that has a folder for each run.
    #[must_use]
    pub fn runs(&self) -> Utf8PathBuf {
        self.state.join("runs")
    }

    /// Finds the folders by the XDG base directory rules. The arguments override them.
    pub fn find(state: Option<Utf8PathBuf>, cache: Option<Utf8PathBuf>) -> Result<Self, RecordError> {
        let absolute = |name: &str| -> Option<Utf8PathBuf> {
            let path = Utf8PathBuf::from(std::env::var(name).ok()?);
            path.is_absolute().then_some(path)
        };
        let home = absolute("HOME");
        let pick = |given: Option<Utf8PathBuf>, xdg: &'static str, below_home: &str, what, flag| {
            given
                .or_else(|| absolute(xdg).map(|base| base.join("harness")))
                .or_else(|| home.as_ref().map(|home| home.join(below_home).join("harness")))
                .ok_or(RecordError::NoHome { what, flag, variable: xdg })
        };
        let state = pick(state, "XDG_STATE_HOME", ".local/state", "run records", "--state-dir")?;
        let cache = pick(cache, "XDG_CACHE_HOME", ".cache", "images and downloads", "--cache-dir")?;
        let runtime = runtime_folder(absolute("XDG_RUNTIME_DIR"), nix::unistd::geteuid().as_raw());
        Ok(Self { state: absolute_path(state), cache: absolute_path(cache), runtime })
    }
}

/// Maximum length in bytes of `$XDG_RUNTIME_DIR` for which a lab's socket paths still fit.
const RUNTIME_BYTES_MAX: usize = 40;

/// Returns the folder for sockets, which may not exist yet. It is in `$XDG_RUNTIME_DIR` if only this user can write
/// there; otherwise it is `/run/harness` for root and `/tmp/harness-UID` for other users.
///
/// Services do not have that variable. `/run/user/UID` is not used for them, because logind removes it after the user's
/// last logout.
fn runtime_folder(xdg_runtime_dir: Option<Utf8PathBuf>, user: u32) -> Utf8PathBuf {
    match xdg_runtime_dir.filter(|dir| dir.as_str().len() <= RUNTIME_BYTES_MAX && is_own_folder(dir)) {
        Some(dir) => dir.join("harness"),
        None if user == 0 && is_own_folder(Utf8Path::new("/run")) => "/run/harness".into(),
        None => format!("/tmp/harness-{user}").into(),
    }
}

/// Whether `path` is a folder (not a symlink) that this user owns and no other user can write to.
#[must_use]
pub fn is_own_folder(path: &Utf8Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    fs::symlink_metadata(path)
        .is_ok_and(|meta| meta.is_dir() && meta.uid() == nix::unistd::geteuid().as_raw() && meta.mode() & 0o022 == 0)
}

fn absolute_path(path: Utf8PathBuf) -> Utf8PathBuf {
    camino::absolute_utf8(&path).unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn runtime_folder_is_not_writable_by_other_users() {
        let base = tempfile::Builder::new().prefix("h").tempdir_in("/tmp").unwrap();
        let base = Utf8Path::from_path(base.path()).unwrap();
        let user = nix::unistd::geteuid().as_raw();
        let usable = |dir: &Utf8Path| runtime_folder(Some(dir.to_owned()), user) == dir.join("harness");
        assert!(usable(base), "{}", runtime_folder(Some(base.to_owned()), user));
        symlink(base, base.join("link")).unwrap();
        assert!(!usable(&base.join("link")) && !usable(&base.join("missing")));
        assert!(!usable(Utf8Path::new("/tmp")), "everybody's");
        fs::set_permissions(base, fs::Permissions::from_mode(0o770)).unwrap();
        assert!(!usable(base), "a group's");
        // `/run/user/UID` exists if the user is logged in, but must not be used.
        assert!(!runtime_folder(None, user).starts_with("/run/user"));
        assert_eq!(runtime_folder(None, 4_294_967_294), "/tmp/harness-4294967294");
    }
}
