//! Shared code of the commands that analyse many runs: selecting the runs, and reading `harness.yaml`.

use std::sync::{Once, OnceLock};

use history::{Point, Series};
use jiff::Timestamp;
use model::config::Project;
use record::error::CommandError;

use crate::cli::common::open_history::with_history;
use crate::cli::common::unknown_names;
use crate::cli::{Global, base, usage};

/// Selects the runs to analyse.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct TestFilter {
    /// Only runs of the scenario or command with this name
    #[arg(long, value_name = "NAME")]
    scenario: Option<String>,
    /// Only runs started on this branch
    #[arg(long)]
    branch: Option<String>,
}

impl TestFilter {
    /// The runs that match this filter since the given time.
    pub(in crate::cli) fn series(self, since: Timestamp) -> Series {
        Series { name: self.scenario, branch: self.branch, since: Some(since) }
    }

    /// The passed and failed runs since the given time, oldest first.
    pub(in crate::cli) fn points(self, global: &Global, since: Timestamp) -> Result<Vec<Point>, CommandError> {
        let series = self.series(since);
        let points = with_history(global, |store| store.points(&series))?;
        if points.is_empty() {
            unknown_names::warn(global, &series);
        }
        Ok(points)
    }
}

/// The project's `harness.yaml`. It is read once, so that all parts of a command see the same contents.
pub(in crate::cli) fn project() -> Result<&'static Project, CommandError> {
    static PROJECT: OnceLock<Project> = OnceLock::new();
    if let Some(already_read) = PROJECT.get() {
        return Ok(already_read);
    }
    let read = Project::find(&base()).map_err(|error| usage("failed to read the project configuration", &error))?;
    Ok(PROJECT.get_or_init(|| read))
}

/// Like [`project`], for a command that uses the quarantine: the quarantine is checked as well.
pub(in crate::cli) fn project_with_quarantine() -> Result<&'static Project, CommandError> {
    static CHECKED: Once = Once::new();
    let project = project()?;
    CHECKED.call_once(|| unknown_names::check_quarantine(project));
    Ok(project)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_read_once() {
        assert!(std::ptr::eq(project().unwrap(), project().unwrap()));
    }
}
