//! When a fault comes: after a time, at a time from a range, at a log line, or at any moment.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use regex::Regex;
use serde::de::{self, value::MapAccessDeserializer};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use support::text::yaml::{self, Segment, YamlError};

use super::steps::{Action, Syntax, masked};
use super::{Loaded, Scenario, Step, TimeRange};

/// `3s`, `0s..20s`, `{log: PATTERN}` or `any`. Times are those of hardware.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Moment {
    Time(TimeRange),
    Log(LogPattern),
    /// The operation is recorded, and each state that a power cut can leave is booted in a run of its own.
    Any,
}

/// A regular expression for a line of the journal or the console.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
pub struct LogPattern {
    /// As it is written, possibly with variables.
    text: String,
    regex: Regex,
}

impl LogPattern {
    #[must_use]
    pub fn matches(&self, line: &str) -> bool {
        self.regex.is_match(line)
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl PartialEq for LogPattern {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for LogPattern {}

impl TryFrom<String> for LogPattern {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let pattern = Regex::new(&masked(&text, Syntax::Regex, regex::escape)).map_err(|error| {
            let error = error.to_string();
            let why = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
            format!("invalid pattern `{text}` ({why}), expected a regular expression")
        })?;
        if pattern.is_match("") {
            return Err(format!("the pattern `{text}` matches an empty line, expected some of the line's text"));
        }
        Ok(Self { text, regex: pattern })
    }
}

impl Moment {
    /// How long a log line is awaited after the steps have ended, on hardware.
    pub const LOG_GRACE: Duration = Duration::from_secs(30);

    /// What an error expects where `any` cannot be used.
    pub(super) const RANGE_INSTEAD: &str = "a range of moments, such as `0s..20s`";

    /// By how much it can come after the end of the steps.
    #[must_use]
    pub fn latest(&self) -> Duration {
        match self {
            Self::Time(time) => time.longest(),
            Self::Log(_) => Self::LOG_GRACE,
            Self::Any => Duration::ZERO,
        }
    }

    /// Whether it is chosen from a range.
    #[must_use]
    pub fn varies(&self) -> bool {
        matches!(self, Self::Time(time) if time.varies())
    }
}

impl Scenario {
    /// Whether the moment or the duration of a fault is chosen from a range.
    #[must_use]
    pub fn has_moment_range(&self) -> bool {
        let mut schedules = self.all_steps().filter_map(|step| step.schedule.as_ref());
        let mut first_starts = self.nodes.iter().filter_map(|node| node.cut_first_start.as_ref());
        schedules.any(|schedule| schedule.after.varies() || schedule.lasts.varies()) || first_starts.any(Moment::varies)
    }

    /// Whether the first start, or one of the steps that `is_selected` by its number, has `any` for a moment.
    #[must_use]
    pub fn has_any_moment(&self, is_selected: impl Fn(usize) -> bool) -> bool {
        self.records_first_start()
            || self.numbered_steps().any(|(number, step)| is_selected(number) && step.is_recorded())
    }

    pub(super) fn records_first_start(&self) -> bool {
        self.nodes.iter().any(|node| node.cut_first_start == Some(Moment::Any))
    }

    /// Why `any` cannot be used in this scenario, if it cannot.
    pub(super) fn why_not_any_moment(&self) -> Option<&'static str> {
        if self.nodes.len() > 1 {
            return Some("`any` needs a lab of one machine");
        }
        self.has_installer().then_some("`any` cannot be used with `install`")
    }

    /// Whether forming the cluster is part of what the scenario tests, so that a frozen one cannot replace it.
    #[must_use]
    pub fn tests_formation(&self) -> bool {
        self.has_installer() || !self.first_start_cuts().is_empty()
    }

    pub(crate) fn first_start_cuts(&self) -> BTreeMap<String, Moment> {
        self.nodes.iter().filter_map(|node| Some((node.name.clone(), node.cut_first_start.clone()?))).collect()
    }
}

impl Loaded {
    /// Rejects a scenario with `any` for a moment. `why` completes "`any` cannot be used".
    pub fn refuse_any_moment(&self, why: &str) -> Result<(), YamlError> {
        if !self.scenario.has_any_moment(|_| true) {
            return Ok(());
        }
        // The scenario's own steps are no longer in their places, since the included ones were added.
        let written = yaml::parse::<Scenario>(&self.text, &self.file)?.steps;
        let is_include = |step: &Step| matches!(step.action, Action::Include(_));
        let path: Vec<Segment> = match written.iter().position(Step::is_recorded) {
            Some(index) => vec!["steps".into(), index.into(), "after".into()],
            None if self.scenario.records_first_start() => vec!["nodes".into(), 0.into(), "cut_first_start".into()],
            None => vec!["steps".into(), written.iter().position(is_include).unwrap_or_default().into()],
        };
        let error = YamlError::at(&self.text, &self.file, &path, format!("`any` cannot be used {why}"));
        Err(error.expected(Moment::RANGE_INSTEAD))
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "any" {
            return Ok(Self::Any);
        }
        text.parse().map(Self::Time).map_err(|error| {
            if text.starts_with(|c: char| c.is_ascii_digit() || ".-".contains(c)) {
                return error;
            }
            format!("invalid moment `{text}`, expected a time (3s), a range (0s..20s), any, or {{log: {text:?}}}")
        })
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Time(time) => write!(f, "{time}"),
            Self::Log(pattern) => write!(f, "\"{}\"", pattern.as_str()),
            Self::Any => f.write_str("any"),
        }
    }
}

impl Serialize for Moment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Log(pattern) => serializer.collect_map([("log", pattern.as_str())]),
            _ => serializer.collect_str(self),
        }
    }
}

impl<'de> Deserialize<'de> for Moment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(MomentVisitor)
    }
}

struct MomentVisitor;

impl<'de> de::Visitor<'de> for MomentVisitor {
    type Value = Moment;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a duration, a range of durations, `any`, or `log` with a pattern")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Moment, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<Moment, A::Error> {
        Ok(Moment::Log(LogLine::deserialize(MapAccessDeserializer::new(map))?.log))
    }
}

/// A line in the node's journal, or on its serial console.
#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct LogLine {
    /// A regular expression that a part of the line matches.
    #[schemars(with = "String")]
    log: LogPattern,
}

impl schemars::JsonSchema for Moment {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Moment".into()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "description": "A time (`3s`), a range from which a time is chosen (`0s..20s`), a log line, or `any` to search the states that a power cut can leave.",
            "anyOf": [{"type": "string", "pattern": "^(any$|[^-]*[0-9])"}, generator.subschema_for::<LogLine>()],
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_form_is_stored_as_it_was_written() {
        for written in [json!("3s"), json!("any"), json!("0s..1m 30s"), json!({"log": "Running (kubelet|etcd)"})] {
            let moment: Moment = serde_json::from_value(written.clone()).unwrap();
            assert_eq!(serde_json::to_value(moment).unwrap(), written);
        }
    }
}
