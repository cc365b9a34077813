//! The binaries and files that the caller of a build adds to a recipe's image.

use camino::Utf8PathBuf;
use model::guest_files::GuestFile;

/// A binary supplied to a build for one of the recipe's `binaries`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestBinary {
    /// The recipe's name for it, such as `k3s`.
    pub name: String,
    /// The file on this host.
    pub path: Utf8PathBuf,
    /// SHA-256 of its content, hexadecimal.
    pub sha256: String,
    /// Its name in every output.
    pub label: String,
    /// Debian packages it needs besides the recipe's.
    pub extra_packages: Vec<String>,
    /// Units of those packages that must not start.
    pub masked_units: Vec<String>,
    /// Files that are copied into the image with it.
    pub files: Vec<GuestFile>,
    /// Whether it is a k3s whose bundled programs are unpacked into the image.
    pub unpack: bool,
}
