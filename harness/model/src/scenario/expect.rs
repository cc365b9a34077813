//! How a run is expected to end.

use serde::{Deserialize, Deserializer, Serialize};
use support::text::yaml::YamlError;
use verdict::{Catalogue, Kind};

use super::check::Document;
use super::{Loaded, Phase};

/// How a run is expected to end.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Expect {
    /// Whether the run is expected to pass or fail. With `mode`, the default is `any`.
    #[serde(default)]
    pub outcome: ExpectedOutcome,
    /// The phase in which the failure is expected. If omitted, any phase matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<Phase>,
    /// Text that must appear in a node's journal or in the harness's failure message. If omitted, any failure matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The id of a failure mode that the verdict must name: as the cause if the run fails, and otherwise as a warning
    /// or as something that the run recovered from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
}

/// Pass or failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ExpectedOutcome {
    /// The cluster forms.
    #[default]
    Pass,
    /// The run fails, as intended.
    Failure,
    /// Either of the two, as long as the verdict names `mode`.
    Any,
}

/// Reads a scenario's `expect`, in which the default of `outcome` depends on `mode`.
pub(super) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Expect, D::Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Written {
        outcome: Option<ExpectedOutcome>,
        phase: Option<Phase>,
        message: Option<String>,
        mode: Option<String>,
    }

    let Written { outcome, phase, message, mode } = Written::deserialize(deserializer)?;
    let default = if mode.is_some() { ExpectedOutcome::Any } else { ExpectedOutcome::Pass };
    Ok(Expect { outcome: outcome.unwrap_or(default), phase, message, mode })
}

/// Rejects fields that contradict each other.
pub(super) fn check(expect: &Expect, doc: Document<'_>) -> Result<(), YamlError> {
    let outcome = match expect.outcome {
        ExpectedOutcome::Failure => return Ok(()),
        ExpectedOutcome::Pass => "pass",
        ExpectedOutcome::Any if expect.mode.is_some() => "any",
        ExpectedOutcome::Any => {
            let error = doc.at(&["expect".into(), "outcome".into()], "`outcome: any` requires `mode`");
            return Err(error.expected("`pass`, `failure`, or a `mode` such as FM-4"));
        }
    };
    match [("phase", expect.phase.is_some()), ("message", expect.message.is_some())].iter().find(|(_, is_set)| *is_set)
    {
        Some((field, _)) => Err(doc
            .at(&["expect".into(), (*field).into()], format!("`{field}` cannot be used with `outcome: {outcome}`"))
            .expected(format!("`outcome: failure`, or no `{field}`"))),
        None => Ok(()),
    }
}

impl Loaded {
    /// Checks that the catalogue has the mode that the scenario expects.
    pub fn check_expected_mode(&self, catalogue: &Catalogue) -> Result<(), YamlError> {
        let Some(id) = self.scenario.expect.mode.as_deref() else { return Ok(()) };
        let modes = || catalogue.modes().iter().filter(|mode| mode.kind != Kind::Shared);
        let doc = Document { text: &self.text, file: &self.file };
        let error = |message: String| doc.at(&["expect".into(), "mode".into()], message);
        match modes().find(|mode| mode.id == id) {
            Some(mode) if mode.kind != Kind::Failure && self.scenario.expect.outcome == ExpectedOutcome::Pass => {
                Err(error(format!("{id} is a look-alike, which only the verdict of a failed run names"))
                    .expected("`outcome: failure`, or a failure mode such as FM-5"))
            }
            Some(_) => Ok(()),
            None => Err(error(format!("unknown failure mode {id:?}"))
                .did_you_mean(&id.to_ascii_uppercase(), modes().map(|mode| mode.id.as_str()))
                .expected("an id from `harness catalogue list`, such as FM-4")),
        }
    }
}

#[cfg(test)]
mod tests {
    use camino::Utf8Path;

    use super::*;
    use crate::scenario::load;

    fn loaded(expect: &str) -> Result<Loaded, String> {
        let dir = tempfile::tempdir().unwrap();
        let base = Utf8Path::from_path(dir.path()).unwrap();
        let text = format!("name: a\nprofile: simple\nnodes: [{{name: a, role: server}}]\nexpect: {expect}\n");
        std::fs::write(base.join("a.yaml"), text).unwrap();
        load(base.join("a.yaml").as_str(), base).map_err(|error| error.to_string())
    }

    #[test]
    fn a_mode_alone_allows_either_outcome() {
        let outcome = |expect| loaded(expect).unwrap().scenario.expect.outcome;
        assert_eq!(outcome("{}"), ExpectedOutcome::Pass);
        assert_eq!(outcome("{mode: FM-4}"), ExpectedOutcome::Any);
        assert_eq!(outcome("{mode: FM-4, outcome: pass}"), ExpectedOutcome::Pass);
        assert!(loaded("{outcome: any}").unwrap_err().contains("`outcome: any` requires `mode`"));
        assert!(
            loaded("{mode: FM-4, phase: join}").unwrap_err().contains("`phase` cannot be used with `outcome: any`")
        );
    }

    #[test]
    fn the_mode_must_be_in_the_catalogue() {
        let catalogue = verdict::shipped::catalogue().unwrap();
        let checked = |expect| loaded(expect).unwrap().check_expected_mode(&catalogue);
        assert!(checked("{mode: FM-4}").is_ok() && checked("{mode: DISK-FULL}").is_ok());
        let error = checked("{mode: FM-44}").unwrap_err().to_string();
        assert!(error.contains("a.yaml:4:") && error.contains("unknown failure mode \"FM-44\""), "{error}");
    }
}
