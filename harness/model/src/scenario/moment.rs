//! When a fault comes: after a time, at a time from a range, or at a line in the journal.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use regex::Regex;
use serde::de::{self, value::MapAccessDeserializer};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Scenario, Wait};

/// `3s`, `0s..20s` or `{log: PATTERN}`. Times are those of hardware.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Moment {
    After(Wait),
    Between(Wait, Wait),
    Log(LogPattern),
}

/// A regular expression for a line of the journal.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
pub struct LogPattern(Regex);

impl LogPattern {
    #[must_use]
    pub fn matches(&self, line: &str) -> bool {
        self.0.is_match(line)
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str()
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
        let pattern = Regex::new(&text).map_err(|error| {
            let error = error.to_string();
            let why = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
            format!("invalid pattern `{text}` ({why}), expected a regular expression")
        })?;
        if pattern.is_match("") {
            return Err(format!("the pattern `{text}` matches an empty line, expected some of the line's text"));
        }
        Ok(Self(pattern))
    }
}

impl Moment {
    /// How long a log line is awaited after the steps have ended, on hardware.
    pub const LOG_GRACE: Duration = Duration::from_secs(30);

    /// By how much it can come after the end of the steps.
    #[must_use]
    pub fn latest(&self) -> Duration {
        match self {
            Self::After(time) | Self::Between(_, time) => time.get(),
            Self::Log(_) => Self::LOG_GRACE,
        }
    }
}

impl Scenario {
    /// Whether a fault comes at a time that is chosen from a range.
    #[must_use]
    pub fn has_moment_range(&self) -> bool {
        let of_steps = self.all_steps().filter_map(|step| Some(&step.schedule.as_ref()?.after));
        let of_nodes = self.nodes.iter().filter_map(|node| node.cut_first_start.as_ref());
        of_steps.chain(of_nodes).any(|moment| matches!(moment, Moment::Between(..)))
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

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((from, to)) = text.split_once("..") else { return text.parse().map(Self::After) };
        let from: Wait = from.trim().parse()?;
        let to: Wait = to.trim().parse()?;
        if from.get() >= to.get() {
            return Err(format!("invalid range `{text}`, expected an earlier and a later time, such as 0s..20s"));
        }
        Ok(Self::Between(from, to))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::After(time) => write!(f, "{time}"),
            Self::Between(from, to) => write!(f, "{from}..{to}"),
            Self::Log(pattern) => write!(f, "\"{}\"", pattern.as_str()),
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
        f.write_str("a duration, a range of durations, or `log` with a pattern")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Moment, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<Moment, A::Error> {
        Ok(Moment::Log(LogLine::deserialize(MapAccessDeserializer::new(map))?.log))
    }
}

/// A line in the node's journal.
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
            "description": "A time (`3s`), a range from which a time is chosen (`0s..20s`), or a line in the journal.",
            "anyOf": [{"type": "string", "pattern": "^[^-]*[0-9]"}, generator.subschema_for::<LogLine>()],
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_form_is_stored_as_it_was_written() {
        for written in [json!("3s"), json!("0s..1m 30s"), json!({"log": "Running (kubelet|etcd)"})] {
            let moment: Moment = serde_json::from_value(written.clone()).unwrap();
            assert_eq!(serde_json::to_value(moment).unwrap(), written);
        }
    }
}
