//! Running external tools: this crate describes a command, and the caller's [`ToolRunner`] runs it.
//!
//! The harness starts and owns all its processes in one place, so this crate starts none itself.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use camino::Utf8PathBuf;

/// The future that a [`ToolRunner`] returns.
pub type ToolFuture<'a> = Pin<Box<dyn Future<Output = Result<ToolExit, ToolError>> + Send + 'a>>;

/// Runs tools on behalf of this crate.
///
/// Dropping the returned future must terminate the tool and, as far as the platform allows, its children. A tool that
/// exceeds its deadline is terminated and results in [`ToolError::DeadlineExceeded`]. An unsuccessful exit is an `Ok`:
/// the caller decides whether it is a failure.
pub trait ToolRunner: Send + Sync {
    /// Runs one tool to completion.
    fn run<'a>(&'a self, command: ToolCommand) -> ToolFuture<'a>;
}

/// One tool to run, as plain data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ToolCommand {
    /// What the run is called in messages, such as `rootfs`.
    pub name: String,
    /// The program, looked up in `PATH` unless it holds a slash.
    pub program: String,
    /// Arguments, not including the program itself.
    pub args: Vec<String>,
    /// Variables added to the caller's environment.
    pub env: Vec<(String, String)>,
    /// Working directory. Defaults to the caller's.
    pub cwd: Option<Utf8PathBuf>,
    /// A file that receives both stdout and stderr as they are written.
    pub log: Option<Utf8PathBuf>,
    /// How long the tool may take in all.
    pub deadline: Option<Duration>,
}

impl ToolCommand {
    /// A command of `program` without arguments, log or deadline.
    pub fn new(name: impl Into<String>, program: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            program: program.into(),
            args: Vec::new(),
            env: Vec::new(),
            cwd: None,
            log: None,
            deadline: None,
        }
    }
    #[must_use]
    pub fn args<I, S>(mut self, args: I) -> Self
    where
        I: IntoIterator<Item = S>,
        S: Into<String>,
    {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }
    #[must_use]
    pub fn log(mut self, log: impl Into<Utf8PathBuf>) -> Self {
        self.log = Some(log.into());
        self
    }
}

/// How a tool exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ToolExit {
    /// Exit status, if it exited.
    pub code: Option<i32>,
    /// The signal that killed it, if any.
    pub signal: Option<i32>,
    /// The end of what it wrote to stdout and stderr, bounded by the runner.
    pub output_tail: String,
}

impl ToolExit {
    /// Whether the tool exited with status 0.
    pub fn success(&self) -> bool {
        self.code == Some(0)
    }
}

impl std::fmt::Display for ToolExit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.code, self.signal) {
            (Some(code), _) => write!(f, "exited with status {code}"),
            (None, Some(signal)) => write!(f, "was killed by signal {signal}"),
            (None, None) => f.write_str("exited with an unknown status"),
        }
    }
}

/// Why a tool did not run to completion.
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    #[error("{program} not found on this machine")]
    NotFound { program: String },
    #[error("failed to start {program}: {reason}")]
    Start { program: String, reason: String },
    #[error("{name} timed out after {deadline:?}{}", tail_block(.output_tail))]
    DeadlineExceeded { name: String, deadline: Duration, output_tail: String },
    /// The runner is shutting down or otherwise cannot serve.
    #[error("{name} was aborted: {reason}")]
    Aborted { name: String, reason: String },
}

/// Formats a tool's last lines as an indented block to append to a message. Empty if there are none.
pub(crate) fn tail_block(tail: &str) -> String {
    const LINES: usize = 20;
    let lines: Vec<&str> = tail.lines().filter(|line| !line.trim().is_empty()).collect();
    let skipped = lines.len().saturating_sub(LINES);
    let mut out = String::new();
    for line in &lines[skipped..] {
        out.push_str("\n  | ");
        out.extend(line.chars().take(300).filter(|c| !c.is_control() || *c == '\t'));
    }
    out
}
