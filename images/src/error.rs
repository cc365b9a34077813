//! Errors from building, storing and using images.

use camino::Utf8PathBuf;
use support::files::FileError;

use crate::elf::ElfError;
use crate::file_system::FolderError;
use crate::k3s::K3sError;
use crate::recipe::RecipeError;
use crate::seed::SeedError;
use crate::tool::{ToolError, ToolExit, tail_block};

/// An error of this crate; the message reads after "failed to …".
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A recipe that cannot be used.
    #[error(transparent)]
    Recipe(#[from] RecipeError),
    /// A guest binary that is not for the guests' machine.
    #[error(transparent)]
    Elf(#[from] ElfError),
    /// A k3s source without a binary.
    #[error(transparent)]
    K3s(#[from] K3sError),
    /// A seed that could not be written.
    #[error(transparent)]
    Seed(#[from] SeedError),
    /// A folder that cannot hold images.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// A tool could not be run to completion.
    #[error("{doing}: {source}")]
    Tool {
        /// What was being done.
        doing: String,
        /// The runner's error.
        source: ToolError,
    },
    /// A tool that ran and failed.
    #[error("{doing}: {program} {exit}{}", tail_block(&.exit.output_tail))]
    ToolFailed {
        /// What was being done.
        doing: String,
        /// The tool.
        program: String,
        /// How it exited. The end of its log is shown with the message.
        exit: ToolExit,
    },
    /// The files of an image do not fit into memory, where the image is assembled.
    #[error(
        "the image's files take {wanted_mib} MiB of memory while they are put together, and {free_mib} MiB of it are free"
    )]
    TooLittleMemory {
        /// The memory needed.
        wanted_mib: u64,
        /// The free memory, including swap.
        free_mib: u64,
    },
    /// A file operation failed.
    #[error("{0}")]
    Io(#[from] FileError),
    /// The built root file system lacks something that an image needs.
    #[error("the root file system of {recipe} has no {what}: {hint}")]
    RootfsLacks {
        /// The recipe.
        recipe: String,
        /// What is missing.
        what: String,
        /// What to do about it.
        hint: &'static str,
    },
    /// A program that the loader would not start in the image.
    #[error("{program} cannot start in an image of {recipe}: it needs {what}; {remedy}")]
    CannotStart {
        /// The program's name, as every output shows it.
        program: String,
        /// The recipe.
        recipe: String,
        /// What it needs and the image does not have.
        what: String,
        /// What to do about it.
        remedy: String,
    },
    /// An artifact of the store is not what was registered.
    #[error("{path} is not what was registered: {reason}")]
    Corrupt {
        /// The file or folder.
        path: Utf8PathBuf,
        /// What differs.
        reason: String,
    },
    /// An archive is not a frozen lab, or is incomplete.
    #[error("it cannot be taken over: {0}")]
    Archive(String),
    /// The program is shutting down.
    #[error("interrupted")]
    Interrupted,
}

impl Error {
    /// An adapter for `map_err` on file operations.
    pub(crate) fn io(doing: &'static str, path: impl Into<Utf8PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        FileError::of(doing, path)
    }
}
