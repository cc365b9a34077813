//! Warns about names that do not exist.

use history::{Filter, Series};
use model::scenario::list_scenarios;
use record::error::CommandError;
use support::text::yaml::{Segment, closest};
use verdict::Kind;

use crate::cli::common::open_history::with_history;
use crate::cli::diagnose::load_catalogue;
use crate::cli::{Global, base};

/// The names used to filter runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::cli) struct Names<'a> {
    test: Option<&'a str>,
    mode: Option<&'a str>,
    branch: Option<&'a str>,
    campaign: Option<&'a str>,
}

impl<'a> From<&'a Filter> for Names<'a> {
    fn from(filter: &'a Filter) -> Self {
        Self {
            test: filter.scenario.as_deref(),
            mode: filter.mode.as_deref(),
            branch: filter.branch.as_deref(),
            campaign: filter.campaign.as_deref(),
        }
    }
}

impl<'a> From<&'a Series> for Names<'a> {
    fn from(series: &'a Series) -> Self {
        Self { test: series.name.as_deref(), branch: series.branch.as_deref(), ..Self::default() }
    }
}

/// Warns about names that no recorded run has, and suggests close matches. Call this if no run was found, so that typos
/// are noticed. It is not an error: a test, branch or campaign may be too new to have runs.
pub(in crate::cli) fn warn<'a>(global: &Global, names: impl Into<Names<'a>>) {
    if let Err(error) = check_names(global, names.into()) {
        tracing::warn!("failed to check the filter against the recorded runs: {}", error.chain.join(": "));
    }
}

fn check_names(global: &Global, names: Names<'_>) -> Result<(), CommandError> {
    if names == Names::default() {
        return Ok(());
    }
    let Names { test, mode, branch, campaign } = names;
    let mut existing = with_history(global, |store| store.filter_values())?;
    if test.is_some() {
        existing.tests.extend(scenarios());
    }
    if mode.is_some() {
        existing.modes.extend(modes()?);
    }
    // Failure mode ids are case-insensitive.
    let as_known = |mode| existing.modes.iter().find(|id| id.eq_ignore_ascii_case(mode)).map_or(mode, String::as_str);
    for (what, name, candidates) in [
        ("test", test, &existing.tests),
        ("failure mode", mode.map(as_known), &existing.modes),
        ("branch", branch, &existing.branches),
        ("campaign", campaign, &existing.campaigns),
    ] {
        let Some(name) = name.filter(|name| !candidates.iter().any(|candidate| candidate == name)) else { continue };
        let near = closest(name, candidates.iter().map(String::as_str));
        let near = near.map_or_else(String::new, |near| format!("; did you mean `{near}`?"));
        tracing::warn!("no recorded run matches {what} {name:?}{near}");
    }
    Ok(())
}

/// The names of the scenarios that are found from here.
fn scenarios() -> impl Iterator<Item = String> {
    list_scenarios(&base()).into_iter().map(|listed| listed.name)
}

/// The mode ids that a verdict can have.
fn modes() -> Result<Vec<String>, CommandError> {
    let catalogue = load_catalogue(None)?;
    Ok(catalogue.modes().iter().filter(|mode| mode.kind != Kind::Shared).map(|mode| mode.id.clone()).collect())
}

/// Warns about quarantine entries that name an unknown scenario or failure mode. It is not an error: a scenario may be
/// stored in any folder, and a wrong entry should not prevent testing.
pub(in crate::cli) fn check_quarantine(project: &model::config::Project) {
    let entries = &project.config().quarantine;
    if entries.iter().any(|entry| entry.scenario.is_some()) {
        let scenario_names: Vec<String> = scenarios().collect();
        for name in
            entries.iter().filter_map(|entry| entry.scenario.as_ref()).filter(|name| !scenario_names.contains(name))
        {
            if let Some(near) = closest(name, scenario_names.iter().map(String::as_str)) {
                tracing::warn!("unknown scenario `{name}` in the quarantine; did you mean `{near}`?");
            }
        }
    }
    if entries.iter().all(|entry| entry.mode.is_none()) {
        return;
    }
    let mode_ids = match modes() {
        Ok(ids) => ids,
        Err(error) => return tracing::warn!("failed to check the quarantine: {}", error.chain.join(": ")),
    };
    for (index, entry) in entries.iter().enumerate() {
        let Some(mode) = entry.mode.as_ref().filter(|mode| !mode_ids.iter().any(|id| id.eq_ignore_ascii_case(mode)))
        else {
            continue;
        };
        let place: [Segment; 3] = ["quarantine".into(), index.into(), "mode".into()];
        let error = project.error_at(&place, format!("unknown failure mode `{mode}`; this entry has no effect"));
        tracing::warn!("{}", error.did_you_mean(mode, mode_ids.iter().map(String::as_str)));
    }
}
