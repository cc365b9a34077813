//! The error that a command ends with: a cause chain, a hint, and who is to blame.

use crate::RecordError;
use crate::exit::Blame;
use support::text::causes;

/// An error that ends a command.
#[derive(Debug, Clone)]
pub struct CommandError {
    /// Who is to blame; decides the exit code.
    pub blame: Blame,
    /// The error and its causes, outermost first, each a lowercase fragment.
    pub chain: Vec<String>,
    /// How to fix it.
    pub hint: Option<String>,
}

impl CommandError {
    /// An error with its chain of causes taken from `source()`.
    pub fn new(blame: Blame, context: impl Into<String>, error: &(dyn std::error::Error + 'static)) -> Self {
        let mut chain = vec![context.into()];
        chain.extend(chain_of(error));
        Self { blame, chain, hint: storage_hint(error).map(str::to_owned) }
    }

    /// An error without further causes.
    pub fn plain(blame: Blame, message: impl Into<String>) -> Self {
        Self { blame, chain: vec![message.into()], hint: None }
    }

    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Formats the error for the terminal.
    #[must_use]
    pub fn render(&self) -> String {
        let mut out = String::new();
        for (depth, part) in self.chain.iter().enumerate() {
            let lead = if depth == 0 { "error: " } else { "  caused by: " };
            for (n, line) in part.lines().enumerate() {
                if n == 0 {
                    out.push_str(lead);
                } else {
                    out.push_str("    ");
                }
                out.push_str(line);
                out.push('\n');
            }
        }
        if let Some(hint) = &self.hint {
            out.push_str("hint: ");
            out.push_str(hint);
            out.push('\n');
        }
        out
    }
}

/// The hint for a full disk. It names `--unused-days 0` because garbage collection by default keeps whatever was used
/// in the last two weeks, which is often everything.
pub const NO_SPACE_HINT: &str = "free up disk space (`df -h`, `harness clean`; `harness image gc --unused-days 0` removes all unused images and unnamed frozen labs), or choose other folders with --state-dir and --cache-dir";

/// The hint for a folder that is not writable.
const NOT_WRITABLE_HINT: &str = "choose writable folders with --state-dir and --cache-dir";

/// Returns a hint if the root cause of `error` is a full or unwritable folder.
#[must_use]
pub fn storage_hint(error: &(dyn std::error::Error + 'static)) -> Option<&'static str> {
    use std::io::ErrorKind;
    let kind = causes(error).filter_map(|error| error.downcast_ref::<std::io::Error>()).last()?.kind();
    // Access to a device or a program may be denied, too, and other folders would not help there.
    let is_folder_error =
        || causes(error).any(|error| error.is::<RecordError>() || error.is::<support::files::FileError>());
    match kind {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Some(NO_SPACE_HINT),
        ErrorKind::ReadOnlyFilesystem => Some(NOT_WRITABLE_HINT),
        ErrorKind::PermissionDenied if is_folder_error() => Some(NOT_WRITABLE_HINT),
        _ => None,
    }
}

/// The messages of an error and its sources, outermost first, without repeating what a message already quotes.
#[must_use]
pub fn chain_of(error: &(dyn std::error::Error + 'static)) -> Vec<String> {
    let mut chain: Vec<String> = Vec::new();
    let mut next = Some(error);
    while let Some(error) = next {
        let message = error.to_string();
        if !chain.last().is_some_and(|last| last.contains(&message)) {
            chain.push(message);
        }
        next = error.source();
        if chain.len() >= 16 {
            break;
        }
    }
    chain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_hint_is_given_for_folders_but_not_devices() {
        let folder = |errno: i32| RecordError::Io {
            action: "create the folder",
            path: "/x".into(),
            source: std::io::Error::from_raw_os_error(errno),
        };
        let (enoent, eacces, enospc, erofs) = (2, 13, 28, 30);
        assert_eq!(storage_hint(&folder(enospc)), Some(NO_SPACE_HINT));
        assert_eq!(storage_hint(&folder(erofs)), Some(NOT_WRITABLE_HINT));
        assert_eq!(storage_hint(&folder(eacces)), Some(NOT_WRITABLE_HINT));
        assert_eq!(storage_hint(&folder(enoent)), None);
        assert_eq!(storage_hint(&std::io::Error::from_raw_os_error(eacces)), None);
        let shown =
            CommandError::new(Blame::Environment, "failed to create the lab's folders", &folder(enospc)).render();
        assert_eq!(
            shown,
            format!(
                "error: failed to create the lab's folders\n  caused by: failed to create the folder /x\n  \
                 caused by: No space left on device (os error 28)\nhint: {NO_SPACE_HINT}\n"
            )
        );
    }
}
