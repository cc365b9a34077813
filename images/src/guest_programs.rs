//! Finds the harness's own programs for guests that this build does not contain, such as those for the other architecture.

use camino::Utf8PathBuf;
use machine::Arch;

/// Environment variable that names a folder with these programs, instead of the harness's own folder.
pub const FOLDER_ENV: &str = "HARNESS_GUEST_PROGRAMS";

/// Where a program for guests was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// A file of this host.
    File(Utf8PathBuf),
    /// Embedded in this program.
    Embedded,
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(path) => write!(f, "{path}"),
            Self::Embedded => f.write_str("inside this program"),
        }
    }
}

impl serde::Serialize for Place {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A program for guests is missing.
#[derive(Debug, thiserror::Error)]
#[error("this harness was built without {program} for {arch} guests, and {path} does not exist")]
pub struct NotFound {
    program: &'static str,
    arch: Arch,
    path: Utf8PathBuf,
}

impl NotFound {
    /// What the user can do about it.
    #[must_use]
    pub fn hint(&self) -> String {
        let arch = self.arch;
        format!("run `ci/package {arch}` in a clone, and set {FOLDER_ENV} to its target/package")
    }
}

/// Finds the file `PROGRAM-ARCH`, as `ci/package` names it.
pub(crate) fn find(program: &'static str, arch: Arch) -> Result<Utf8PathBuf, NotFound> {
    let named = std::env::var(FOLDER_ENV).ok().filter(|folder| !folder.is_empty()).map(Utf8PathBuf::from);
    let own = || Some(Utf8PathBuf::try_from(std::env::current_exe().ok()?).ok()?.parent()?.to_owned());
    let path = named.or_else(own).unwrap_or_else(|| "/".into()).join(format!("{program}-{arch}"));
    if path.is_file() { Ok(path) } else { Err(NotFound { program, arch, path }) }
}
