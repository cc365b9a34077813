//! The folder that holds a switch's sockets.
//!
//! A switch that runs as this process's user keeps them in the folder that its specification names. A switch with a
//! dedicated user cannot enter that folder. Its sockets are in a folder owned by that user, and the specification's
//! paths are symbolic links to them.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;

use camino::{Utf8Path, Utf8PathBuf};

use crate::SwitchSpec;
use crate::error::Error;
use crate::process::OwnUser;
use crate::unix_socket;

/// The longest name, in bytes, of a switch's folder inside its user's folder: short enough that the path of every socket in it fits.
const NAME_MAX_BYTES: usize = 48;

/// The folder of one switch. Dropping it also removes the symbolic links that lead to it.
#[derive(Debug)]
pub(super) struct SocketFolder {
    /// The folder, without links in its path.
    pub(super) path: Utf8PathBuf,
    /// The user that the switch runs as, if different from this process's.
    pub(super) user: Option<OwnUser>,
    links: Vec<Utf8PathBuf>,
}

impl SocketFolder {
    /// Makes the folder, for a switch that is not running yet. Blocks.
    ///
    /// # Errors
    /// [`Error::Io`] if the folder or a link to it cannot be created; [`Error::NotConfined`].
    pub(super) fn make(spec: &SwitchSpec) -> Result<Self, Error> {
        let mut user = OwnUser::take()?;
        let path = match &mut user {
            None => spec.socket_dir.clone(),
            Some(user) => {
                // The folder is named after the lab, so that a list of this host's processes shows whose switch it is.
                let lab = spec.socket_dir.parent().and_then(Utf8Path::file_name).unwrap_or("switch");
                user.make_folder()?.join(&lab[..lab.floor_char_boundary(NAME_MAX_BYTES)])
            }
        };
        let mut this = Self { path, user, links: Vec::new() };
        match fs::DirBuilder::new().mode(0o700).create(&this.path) {
            Err(source) if source.kind() != io::ErrorKind::AlreadyExists => {
                return Err(Error::Io { action: "create the switch's socket folder", path: this.path.clone(), source });
            }
            _ => {}
        }
        if let Some(user) = &this.user {
            let (uid, gid) = (user.uid().as_raw(), user.gid().as_raw());
            std::os::unix::fs::lchown(&this.path, Some(uid), Some(gid)).map_err(|source| Error::Io {
                action: "change the owner of",
                path: this.path.clone(),
                source,
            })?;
            this.link(&spec.socket_dir, this.path.clone())?;
        }
        this.link(&spec.mgmt_socket, this.mgmt())?;
        Ok(this)
    }

    pub(super) fn mgmt(&self) -> Utf8PathBuf {
        self.path.join("mgmt")
    }

    /// Makes a symbolic link, and replaces one that a killed run has left.
    fn link(&mut self, at: &Utf8Path, to: Utf8PathBuf) -> Result<(), Error> {
        if at.is_symlink() {
            let _ = fs::remove_file(at);
        }
        std::os::unix::fs::symlink(to, at).map_err(|source| Error::Io {
            action: "create the switch's socket symlink",
            path: at.to_owned(),
            source,
        })?;
        self.links.push(at.to_owned());
        Ok(())
    }
}

impl Drop for SocketFolder {
    fn drop(&mut self) {
        for link in &self.links {
            // Their folder may be gone already.
            let _ = fs::remove_file(link);
        }
    }
}

/// Makes sure that no other process listens on the sockets of this specification, and removes stale ones.
pub(super) async fn claim(spec: &SwitchSpec) -> Result<(), Error> {
    unix_socket::claim(&spec.mgmt_socket).await?;
    unix_socket::claim(&spec.socket_dir.join("ctl")).await
}
