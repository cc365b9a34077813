//! `harness doctor`: what this machine has and lacks, what that means for a run, and how to fix it.
//!
//! [`probe()`] inspects the machine without judging it, and [`diagnose()`] judges the results without any I/O. Every
//! judgement can therefore be tested on figures from other machines.

mod judge;
mod kvm_advice;
mod other_arch;
mod probe;
mod registries;
mod render;
mod runner;
mod runner_probe;
#[cfg(test)]
mod tests;
mod tools;

use std::fmt;

use serde::Serialize;

pub use judge::diagnose;
pub use other_arch::OtherArchSeen;
pub use probe::{AccelSeen, FolderSeen, KvmDevice, Need, Seen, UserNamespaces, probe};
pub use registries::RegistrySeen;
pub use render::render;
pub use runner_probe::RunnerSeen;
pub use tools::{Purpose, Tool, ToolSeen};

/// Version of [`Diagnosis`]'s JSON form.
pub const SCHEMA_VERSION: u32 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Level {
    /// Nothing is wrong.
    Ok,
    /// Runs are possible, but degraded in some way.
    Warning,
    /// No run is possible.
    Problem,
}

/// What a finding is about. The order of the variants is the order in a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Area {
    /// Programs every run starts.
    RunTools,
    /// Programs an image build starts.
    BuildTools,
    /// How guests are run, and how fast.
    Guests,
    /// Cores, memory, load, and who uses them.
    Host,
    /// The folders the harness works in.
    Folders,
    /// Where k3s comes from.
    K3s,
    /// The logins for the scenarios' container registries.
    Registries,
    /// Additional requirements for a CI runner.
    Runner,
}

impl fmt::Display for Area {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::RunTools => "tools for runs",
            Self::BuildTools => "tools for image builds",
            Self::Guests => "guests",
            Self::Host => "this machine",
            Self::Folders => "folders",
            Self::K3s => "k3s",
            Self::Registries => "container registries",
            Self::Runner => "CI runner",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub area: Area,
    /// What was checked, in a word or two.
    pub name: String,
    pub level: Level,
    /// What was observed, with figures.
    pub seen: String,
    /// The consequence for a run, if something is wrong.
    pub means: Option<String>,
    /// The command or change that fixes it.
    pub mend: Option<String>,
    /// The missing Debian package, if that is the problem.
    pub package: Option<String>,
}

impl Finding {
    fn ok(area: Area, name: impl Into<String>, seen: impl Into<String>) -> Self {
        Self { area, name: name.into(), level: Level::Ok, seen: seen.into(), means: None, mend: None, package: None }
    }

    fn bad(mut self, level: Level, consequence: impl Into<String>, fix: impl Into<String>) -> Self {
        self.level = level;
        self.means = Some(consequence.into());
        self.mend = Some(fix.into());
        self
    }

    fn warning(self, consequence: impl Into<String>, fix: impl Into<String>) -> Self {
        self.bad(Level::Warning, consequence, fix)
    }

    fn problem(self, consequence: impl Into<String>, fix: impl Into<String>) -> Self {
        self.bad(Level::Problem, consequence, fix)
    }
}

#[derive(Debug, Clone, Serialize)]
pub struct Diagnosis {
    /// Version of the JSON format.
    pub schema_version: u32,
    /// Whether a run is possible: no finding is a problem.
    pub run_possible: bool,
    pub findings: Vec<Finding>,
    /// One command that installs all missing packages, then those that fix other problems or set up a runner. Fixes for
    /// other warnings are only listed with their findings.
    pub mend: Vec<String>,
    /// The figures behind the findings.
    pub figures: Seen,
}

impl Diagnosis {
    /// The number of findings at this level.
    #[must_use]
    pub fn count(&self, level: Level) -> usize {
        self.findings.iter().filter(|finding| finding.level == level).count()
    }
}
