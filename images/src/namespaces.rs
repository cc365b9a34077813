//! Runs build tools that fork and mount in separate namespaces, so that they leave nothing behind.
//!
//! mmdebstrap starts dozens of processes and mounts `/proc` in the tree that it builds. It runs in a PID and a mount
//! namespace whose first process dies with `unshare`. One SIGKILL therefore kills all its processes and removes its
//! mounts and its scratch folder, a tmpfs that exists only in that namespace. An unprivileged user gets the same by
//! becoming root of a user namespace (`newuidmap`).
//!
//! Root in a container may not be allowed to create namespaces (containerd and Docker drop CAP_SYS_ADMIN). The same
//! tools then run without them and produce the same image: the harness kills their process group, and the next build
//! removes any leftover scratch folder.

use std::time::Duration;

use camino::Utf8Path;

use crate::error::Error;
use crate::tool::{ToolCommand, ToolRunner};

/// How long entering the namespaces may take.
const PROBE_DEADLINE: Duration = Duration::from_secs(20);

/// A command that succeeds if this user can build images: it enters the builder's namespaces, mounts the scratch tmpfs
/// over the folder `scratch`, and exits.
pub fn probe_command(scratch: &Utf8Path) -> ToolCommand {
    let builder = if nix::unistd::geteuid().is_root() { Builder::Root } else { Builder::User };
    builder.command("namespace probe", &Scratch::at(scratch), "exit 0", &[]).deadline(PROBE_DEADLINE)
}

/// The kind of user that builds, which decides how the tools are contained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Builder {
    /// Root that can create namespaces.
    Root,
    /// Root in a container that cannot create namespaces.
    RootOfContainer,
    /// An unprivileged user, who becomes root in a user namespace and has subordinate ids for the image's other users.
    User,
}

/// The folder that the tools work in. In namespaces, a tmpfs is mounted over it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scratch<'a> {
    folder: &'a Utf8Path,
    /// How large the tmpfs may become. That is a limit, not a reservation: memory is taken as files are written.
    mib: u64,
}

impl<'a> Scratch<'a> {
    /// A scratch folder that is large enough for the packages of a guest.
    pub(crate) const fn at(folder: &'a Utf8Path) -> Self {
        Self { folder, mib: 6 << 10 }
    }

    /// Raises the size limit to hold `mib` MiB of files, plus a margin for page rounding and folders.
    pub(crate) fn holding(self, mib: u64) -> Self {
        Self { mib: self.mib.max(mib + mib / 8 + 256), ..self }
    }
}

/// Checks that the files fit into free memory, including swap (`/proc/meminfo`, proc_meminfo(5)). Otherwise, the OOM
/// killer would kill some process. Passes if the figures are missing.
fn require_memory(wanted_mib: u64, meminfo: &str) -> Result<(), Error> {
    let mib = |name: &str| -> Option<u64> {
        let rest = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        Some(rest.split_whitespace().next()?.parse::<u64>().ok()? / 1024)
    };
    match mib("MemAvailable:") {
        Some(available) => {
            let free_mib = available + mib("SwapFree:").unwrap_or(0);
            if free_mib < wanted_mib { Err(Error::TooLittleMemory { wanted_mib, free_mib }) } else { Ok(()) }
        }
        None => Ok(()),
    }
}

/// The start of every script: it exits on the first failure, sets a predictable umask, and adds Debian's folders of
/// programs to `PATH`. Commands that run in the guest's tree inherit `PATH`, which on NixOS has none of these folders. An
/// unprivileged user's may lack `/sbin`, with the file system tools.
const PROLOGUE: &str = "set -eu\numask 022\nPATH=$PATH:/usr/sbin:/usr/bin:/sbin:/bin\n";

impl Builder {
    /// Detects which kind of user runs this program. For root, it tries to create the namespaces, with `work` as the
    /// scratch folder.
    pub(crate) async fn here(work: &Utf8Path, runner: &dyn ToolRunner) -> Result<Self, Error> {
        if !nix::unistd::geteuid().is_root() {
            return Ok(Self::User);
        }
        let probe = probe_command(work).log(work.join("namespaces.log"));
        let tried = runner.run(probe).await;
        let exit = tried.map_err(|source| Error::Tool { doing: "create namespaces".to_owned(), source })?;
        Ok(if exit.success() { Self::Root } else { Self::RootOfContainer })
    }

    /// Checks that `mib` MiB of files fit into memory, if the scratch folder is a tmpfs.
    pub(crate) fn require_scratch_memory(self, mib: u64) -> Result<(), Error> {
        match self {
            Self::RootOfContainer => Ok(()),
            Self::Root | Self::User => {
                require_memory(mib, &std::fs::read_to_string("/proc/meminfo").unwrap_or_default())
            }
        }
    }

    /// The command that runs `script` (POSIX shell; `$1` is the scratch folder) in the namespaces for this kind of
    /// user.
    pub(crate) fn command(self, name: &str, scratch: &Scratch<'_>, script: &str, args: &[String]) -> ToolCommand {
        const NAMESPACE_ARGS: &[&str] =
            &["--mount", "--pid", "--fork", "--kill-child=KILL", "--mount-proc", "--", "/bin/sh"];
        let tmpfs = format!("mount -t tmpfs -o size={}m,mode=0755 harness \"$1\"", scratch.mib);
        let (program, user, namespace_args, own_scratch): (_, &[&str], _, _) = match self {
            Self::RootOfContainer => ("/bin/sh", &[], &[][..], "chmod 0755 \"$1\""),
            Self::Root => ("unshare", &[], NAMESPACE_ARGS, tmpfs.as_str()),
            Self::User => ("unshare", &["--user", "--map-root-user", "--map-auto"], NAMESPACE_ARGS, tmpfs.as_str()),
        };
        let script = format!("{PROLOGUE}{own_scratch}\n{script}");
        ToolCommand::new(name, program)
            .args(user.iter().chain(namespace_args).copied())
            .args(["-c", &script, "sh", scratch.folder.as_str()])
            .args(args.iter().cloned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespaces_depend_on_the_kind_of_user() {
        let scratch = Scratch::at(Utf8Path::new("/s"));
        let command = |builder: Builder| builder.command("t", &scratch, "exec \"$2\"", &["true".to_owned()]);
        let root = command(Builder::Root);
        assert_eq!(root.program, "unshare");
        assert_eq!(
            root.args[..8],
            ["--mount", "--pid", "--fork", "--kill-child=KILL", "--mount-proc", "--", "/bin/sh", "-c"]
        );
        assert!(root.args[8].contains("\nmount ") && root.args[8].ends_with("\nexec \"$2\""));
        assert_eq!(root.args[9..], ["sh", "/s", "true"]);
        assert_eq!(command(Builder::User).args[..3], ["--user", "--map-root-user", "--map-auto"]);

        let container = command(Builder::RootOfContainer);
        assert_eq!((container.program.as_str(), container.args[0].as_str()), ("/bin/sh", "-c"));
        assert!(!container.args[1].contains("mount ") && container.args[1].ends_with("\nexec \"$2\""));
        assert_eq!(container.args[2..], ["sh", "/s", "true"]);
    }

    #[test]
    fn large_files_enlarge_the_scratch_folder_and_must_fit_into_memory() {
        let script = |mib| {
            let scratch = Scratch::at(Utf8Path::new("/s")).holding(mib);
            Builder::Root.command("t", &scratch, "exit 0", &[]).args[8].clone()
        };
        assert!(script(450).contains("size=6144m,"), "{}", script(450));
        assert!(script(8_000).contains("size=9256m,"), "{}", script(8_000));
        let meminfo = "MemTotal:  8388608 kB\nMemAvailable:  4194304 kB\nSwapFree:  1048576 kB\n";
        require_memory(5_120, meminfo).unwrap();
        let error = require_memory(5_121, meminfo).unwrap_err().to_string();
        assert!(error.contains("5121 MiB") && error.contains("5120 MiB"), "{error}");
        require_memory(5_121, "").unwrap();
    }

    #[test]
    fn scripts_search_the_folders_of_a_guests_programs_after_the_hosts() {
        let dir = tempfile::tempdir().unwrap();
        let scratch = Scratch::at(Utf8Path::from_path(dir.path()).unwrap());
        let command = Builder::RootOfContainer.command("t", &scratch, "printenv PATH", &[]);
        let mut shell = std::process::Command::new(command.program);
        let output = shell.args(command.args).env("PATH", "/run/current-system/sw/bin").output().unwrap();
        let path = String::from_utf8_lossy(&output.stdout);
        assert_eq!(path, "/run/current-system/sw/bin:/usr/sbin:/usr/bin:/sbin:/bin\n", "{output:?}");
    }
}
