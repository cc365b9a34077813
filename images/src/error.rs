//! Errors from building, storing and using images.

use camino::Utf8PathBuf;
use support::files::FileError;

use crate::elf::ElfError;
use crate::file_system::FolderError;
use crate::k3s::K3sError;
use crate::recipe::RecipeError;
use crate::seed::SeedError;
use crate::tool::{ToolError, ToolExit, tail_block};

/// An error from building, storing or using an image.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Recipe(#[from] RecipeError),
    #[error(transparent)]
    Elf(#[from] ElfError),
    #[error(transparent)]
    K3s(#[from] K3sError),
    #[error(transparent)]
    Seed(#[from] SeedError),
    #[error(transparent)]
    GuestProgram(#[from] crate::guest_programs::NotFound),
    #[error("failed to run {arch} programs on this host, which building an image needs: {why}")]
    CannotEmulate { arch: machine::Arch, why: String, hint: &'static str },
    /// A folder that cannot hold images.
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error("failed to {doing}: {source}")]
    Tool { doing: String, source: ToolError },
    #[error("failed to {doing}: {program} {exit}{}", tail_block(&.exit.output_tail))]
    ToolFailed {
        doing: String,
        program: String,
        /// How it exited. The end of its log is shown with the message.
        exit: ToolExit,
    },
    #[error("not enough memory to assemble the image: {wanted_mib} MiB needed, {free_mib} MiB free")]
    TooLittleMemory {
        wanted_mib: u64,
        /// The free memory, including swap.
        free_mib: u64,
    },
    #[error("{0}")]
    Io(#[from] FileError),
    #[error("the root file system of {recipe} has no {what}: {hint}")]
    RootfsLacks { recipe: String, what: String, hint: &'static str },
    #[error("{program} cannot start in image {recipe}: it needs {what}; {remedy}")]
    CannotStart { program: String, recipe: String, what: String, remedy: String },
    #[error("{path} differs from its manifest: {reason}")]
    Corrupt { path: Utf8PathBuf, reason: String },
    #[error("cannot use the archive: {0}")]
    Archive(String),
    #[error("interrupted")]
    Interrupted,
}

impl Error {
    /// An adapter for `map_err` on file operations.
    pub(crate) fn io(doing: &'static str, path: impl Into<Utf8PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        FileError::of(doing, path)
    }
}
