//! Shared code of the commands that work inside a lab: finding the lab, and standard streams.

use std::io::{IsTerminal, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use guest::{GuestError, StreamEnd};
use lab::inventory::{self, InventoryError, LivingLab, NodeEntry};
use record::Folders;
use record::error::CommandError;
use record::exit::Blame;
use tokio::io::AsyncWriteExt as _;

use crate::cli::common::find_run::{NamedRun, logs_removed};
use crate::cli::common::output_filter::{FilteredStream, FilteredWriter};
use crate::cli::{Global, redactor};

/// Timeout for flushing the remaining output.
const FLUSH_LIMIT: Duration = Duration::from_secs(1);

/// The option that selects one of several live labs.
#[derive(Debug, Clone, clap::Args)]
pub(in crate::cli) struct LabChoice {
    /// The id of the lab or of its run, if several labs are running (`harness ps` lists them)
    #[arg(long, value_name = "ID")]
    lab: Option<String>,
}

impl LabChoice {
    pub(in crate::cli) fn is_named(&self) -> bool {
        self.lab.is_some()
    }

    /// Returns the selected lab, which must have machines.
    ///
    /// # Errors
    /// Fails if it is not clear which lab is meant. The error names the choices.
    pub(in crate::cli) fn lab(&self, global: &Global) -> Result<LivingLab, CommandError> {
        let folders = global.folders()?;
        inventory::pick_lab(inventory::living(&folders), self.lab.as_deref(), &folders.state)
            .and_then(LivingLab::with_machines)
            .map_err(|error| lookup(&error))
    }

    /// Returns the node with this name, and its lab.
    ///
    /// # Errors
    /// Fails if it is not clear which node is meant. The error names the choices.
    pub(in crate::cli) fn node(&self, global: &Global, node: &str) -> Result<(LivingLab, NodeEntry), CommandError> {
        let folders = global.folders()?;
        inventory::pick_node(inventory::living(&folders), self.lab.as_deref(), node, &folders.state)
            .map_err(|error| lookup(&error))
    }

    /// Finds the node in a live lab. Returns `None` if there is none; the records of a run may still have it.
    ///
    /// # Errors
    /// Fails if the lab that was named has no such node, or if several labs have one.
    fn node_if_living(&self, folders: &Folders, node: &str) -> Result<Option<(LivingLab, NodeEntry)>, CommandError> {
        match inventory::pick_node(inventory::living(folders), self.lab.as_deref(), node, &folders.state) {
            Ok(found) => Ok(Some(found)),
            Err(
                InventoryError::NoLab { .. } | InventoryError::NoMachine { .. } | InventoryError::UnknownNode { .. },
            ) if self.lab.is_none() => Ok(None),
            Err(error) => Err(lookup(&error)),
        }
    }
}

/// Selects a node's log and its source: the guest while it is running, and otherwise the records of a run.
#[derive(Debug, Clone, clap::Args)]
pub(in crate::cli) struct LogChoice {
    /// The node
    pub(in crate::cli) node: String,
    #[command(flatten)]
    which: LabChoice,
    /// Keep printing new output until Ctrl-C or until the lab ends
    #[arg(short, long, conflicts_with = "run")]
    pub(in crate::cli) follow: bool,
    /// Read the records of this run, even while a lab is running: its id, a prefix or suffix of the id, `last`, the
    /// path of a run folder, or a bundle
    #[arg(long, value_name = "RUN", conflicts_with = "lab")]
    run: Option<String>,
}

/// Where a log is.
pub(in crate::cli) enum LogPlace {
    /// A live lab and its node.
    Living(Box<(LivingLab, NodeEntry)>),
    /// The node's folder in the records of a run. If the user has named the run, this also keeps an unpacked bundle in
    /// place.
    Records(Utf8PathBuf, Option<NamedRun>),
}

impl LogChoice {
    /// Finds the log. If it is in the records of a run that the user did not name, prints which run that is. `what` is
    /// the kind of log, such as "journal" or "console".
    ///
    /// # Errors
    /// Fails if there is no log, or it cannot be followed.
    pub(in crate::cli) fn find(&self, global: &Global, what: &str) -> Result<LogPlace, CommandError> {
        let folders = global.folders()?;
        if self.run.is_none()
            && let Some((lab, node)) = self.which.node_if_living(&folders, &self.node)?
        {
            return Ok(LogPlace::Living(Box::new((lab, node))));
        }
        let named = self.run.as_deref().map(|run| NamedRun::find(global, run)).transpose()?;
        let dir = find_run_folder(&folders, named.as_ref().map(|named| named.folder.as_path()), &self.node)?;
        if self.follow {
            let message = format!("cannot follow {}: no running lab has this node", self.node);
            return Err(CommandError::plain(Blame::Configuration, message));
        }
        if self.run.is_none() {
            let run = dir.file_name().unwrap_or_default();
            // Standard error may be closed.
            let _ = writeln!(std::io::stderr(), "no running lab has this node; showing the {what} from run {run}");
        }
        Ok(LogPlace::Records(dir.join("nodes").join(&self.node), named))
    }
}

/// Copies a file from the records to standard output.
///
/// # Errors
/// Fails if the file cannot be read.
pub(in crate::cli) fn print_file(path: &Utf8Path) -> Result<u8, CommandError> {
    let reading = |error: &(dyn std::error::Error + 'static)| {
        CommandError::new(Blame::Environment, format!("failed to read {path}"), error)
    };
    let mut file = std::fs::File::open(path).map_err(|error| reading(&error))?;
    let mut out = FilteredWriter::new(std::io::stdout().lock(), redactor().clone());
    match std::io::copy(&mut file, &mut out).and_then(|_| out.finish()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(reading(&error)),
        _ => Ok(0),
    }
}

/// Converts a failed lab or node lookup to a command error with a hint.
pub(in crate::cli) fn lookup(error: &InventoryError) -> CommandError {
    let (blame, hint) = match error {
        InventoryError::SeveralLabs { .. } | InventoryError::SeveralNodes { .. } => {
            (Blame::Configuration, Some("choose one with --lab ID; `harness ps` lists them"))
        }
        InventoryError::NoLab { .. } => (Blame::Configuration, Some("start one with `harness run SCENARIO --keep`")),
        InventoryError::NoMachine { .. } => {
            (Blame::Configuration, Some("the lab is still starting; `harness ps` lists its nodes once they are up"))
        }
        InventoryError::UnknownLab { .. } | InventoryError::UnknownNode { .. } => (Blame::Configuration, None),
        InventoryError::Io { .. } | InventoryError::Signal { .. } => (Blame::Environment, None),
    };
    let mut parts = record::error::chain_of(error).into_iter();
    let mut command_error = CommandError::plain(blame, parts.next().unwrap_or_default());
    command_error.chain.extend(parts);
    command_error.hint = hint.map(str::to_owned);
    command_error
}

/// Returns the exit code for a remote command: its own, or 128 plus the number of the signal that killed it.
pub(in crate::cli) fn exit_code(end: &StreamEnd) -> u8 {
    match end {
        StreamEnd::Exited { status: Some(status), .. } => u8::try_from(*status).unwrap_or(u8::MAX),
        StreamEnd::Exited { status: None, signal: Some(signal) } => format!("SIG{signal}")
            .parse::<nix::sys::signal::Signal>()
            .map_or(u8::MAX, |signal| 128_u8.saturating_add(u8::try_from(signal as i32).unwrap_or(127))),
        StreamEnd::Exited { status: None, signal: None } | StreamEnd::Lost { .. } => u8::MAX,
    }
}

/// Whether a command ended because the reader of its output closed the pipe (`| head`).
pub(in crate::cli) fn is_broken_pipe(error: &GuestError) -> bool {
    matches!(error, GuestError::Local { source, .. } if source.kind() == std::io::ErrorKind::BrokenPipe)
}

/// Returns an unbuffered handle to one of this process's standard streams.
pub(in crate::cli) fn stream(of: &impl AsFd) -> Result<tokio::fs::File, CommandError> {
    fn duplicate(fd: BorrowedFd<'_>) -> std::io::Result<tokio::fs::File> {
        Ok(tokio::fs::File::from_std(std::fs::File::from(fd.try_clone_to_owned()?)))
    }
    duplicate(of.as_fd())
        .map_err(|error| CommandError::new(Blame::Environment, "failed to open a standard stream", &error))
}

/// Wraps a standard stream for a guest's output. On a terminal, secrets and control sequences are removed.
pub(in crate::cli) fn terminal_safe(
    of: &(impl AsFd + IsTerminal),
) -> Result<FilteredStream<tokio::fs::File>, CommandError> {
    Ok(FilteredStream::new(stream(of)?, of.is_terminal(), redactor().clone()))
}

/// Like [`terminal_safe`], but always removes secrets and commands to a terminal or a CI runner.
pub(in crate::cli) fn filtered(of: &(impl AsFd + IsTerminal)) -> Result<FilteredStream<tokio::fs::File>, CommandError> {
    Ok(FilteredStream::filtered(stream(of)?, of.is_terminal(), redactor().clone()))
}

/// Flushes what the filters of both streams have buffered. Ignores a closed stream and times out on a blocked one.
pub(in crate::cli) async fn finish([stdout, stderr]: [&mut FilteredStream<tokio::fs::File>; 2]) {
    let finished = async { (stdout.shutdown().await, stderr.shutdown().await) };
    let _ = tokio::time::timeout(FLUSH_LIMIT, finished).await;
}

/// Returns the folder of the given run, or else of the newest run that has records of this node.
///
/// # Errors
/// Fails if there is no such run, or it has no records of the node.
fn find_run_folder(folders: &Folders, run: Option<&Utf8Path>, node: &str) -> Result<Utf8PathBuf, CommandError> {
    let none = |message: String| CommandError::plain(Blame::Configuration, message);
    let plain = |name: &str| !name.is_empty() && !name.contains('/') && !name.starts_with('.');
    if !plain(node) {
        return Err(none(format!("invalid node name {node:?}")));
    }
    let runs = folders.runs();
    let has_node = |run: &Utf8Path| run.join("nodes").join(node).is_dir();
    if let Some(run) = run {
        let lacks = || none(format!("the run in {run} has no records of node {node}"));
        let lacks = || logs_removed(run).unwrap_or_else(lacks);
        return if has_node(run) { Ok(run.to_owned()) } else { Err(lacks()) };
    }
    let entries = runs.read_dir_utf8().into_iter().flatten().filter_map(Result::ok);
    // Run ids start with a timestamp, so the greatest is the newest.
    entries
        .map(|entry| entry.into_path())
        .filter(|dir| has_node(dir))
        .max()
        .ok_or_else(|| none(format!("node {node} not found in any running lab, or in the runs under {runs}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_are_the_commands_own() {
        let exited =
            |status, signal: Option<&str>| exit_code(&StreamEnd::Exited { status, signal: signal.map(str::to_owned) });
        assert_eq!((exited(Some(0), None), exited(Some(7), None)), (0, 7));
        assert_eq!(exited(None, Some("KILL")), 137);
        assert_eq!(exited(None, Some("odd")), 255);
        assert_eq!(exit_code(&StreamEnd::Lost { reason: "x".to_owned() }), 255);
    }

    #[test]
    fn the_newest_run_that_knows_the_node_is_shown() {
        let base = tempfile::tempdir().unwrap();
        let state = Utf8Path::from_path(base.path()).unwrap();
        let folders = Folders { state: state.to_owned(), cache: state.join("c"), runtime: state.join("r") };
        assert!(find_run_folder(&folders, None, "server-1").is_err());
        for run in ["20260101T000000Z-a-x", "20260102T000000Z-b-y"] {
            std::fs::create_dir_all(state.join("runs").join(run).join("nodes/server-1")).unwrap();
        }
        std::fs::create_dir_all(state.join("runs/20260103T000000Z-c-z")).unwrap();
        let name = |run: Option<&str>, node| {
            let run = run.map(|run| state.join("runs").join(run));
            find_run_folder(&folders, run.as_deref(), node).map(|dir| dir.file_name().unwrap().to_owned())
        };
        assert_eq!(name(None, "server-1").unwrap(), "20260102T000000Z-b-y");
        assert_eq!(name(Some("20260101T000000Z-a-x"), "server-1").unwrap(), "20260101T000000Z-a-x");
        for (run, node) in [(Some("none"), "server-1"), (None, "../nodes"), (Some("20260103T000000Z-c-z"), "server-1")]
        {
            assert!(name(run, node).is_err(), "{run:?} {node}");
        }
    }
}
