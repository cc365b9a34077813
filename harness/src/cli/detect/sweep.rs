//! Campaigns of a scenario in which a fault comes at a moment from a range.

use history::campaign::Conclusion;
use model::scenario::load_with_profile;
use record::blocking::blocking;
use record::error::CommandError;
use record::exit::Blame;

use crate::cli::base;
use runner::git::Checkout;

/// Number of attempts, if `--runs` is not given.
pub(super) const RUNS: u32 = 20;

/// How the moments of a test's faults differ between its attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Moments {
    Same,
    Range,
    Any,
}

/// A scenario that cannot be read has no moments: its first attempt reports the error.
pub(super) async fn moments_of(
    scenario: &str,
    profile: Option<String>,
    checkout: Option<&Checkout>,
) -> Result<Moments, CommandError> {
    let failed = |why: String| CommandError::plain(Blame::Environment, format!("failed to create a work tree: {why}"));
    let tree = match checkout {
        Some(checkout) => Some(checkout.work_tree("scenario").await.map_err(failed)?),
        None => None,
    };

    let scenario = scenario.to_owned();
    let read = move || {
        let file = tree.as_ref().map(|tree| tree.join(&scenario)).filter(|file| file.is_file());
        let name = file.map_or(scenario, String::from);
        let folder = tree.unwrap_or_else(base);
        match load_with_profile(&name, &folder, profile.as_deref()) {
            Ok(loaded) if loaded.scenario.has_any_moment(|_| true) => Moments::Any,
            Ok(loaded) if loaded.scenario.has_moment_range() => Moments::Range,
            _ => Moments::Same,
        }
    };
    Ok(blocking(read).await)
}

/// The line with the command that shows the windows or the states; empty if there are too few runs.
pub(super) fn report_line(conclusion: &Conclusion) -> String {
    let runs = conclusion.sweeps.iter().flat_map(|sweep| &sweep.windows).flat_map(|window| &window.runs);
    let runs = runs.chain(conclusion.recordings.iter().flat_map(|search| &search.runs));
    let short_ids: Vec<&str> = runs.filter_map(|run| run.rsplit('-').next()).collect();
    if short_ids.len() < 2 {
        return String::new();
    }
    format!("  view with: harness report --format html --out moments.html {}\n", short_ids.join(" "))
}
