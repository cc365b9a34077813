//! The quarantine: known failures, which do not block until a certain day.

use jiff::civil::Date;
use serde::{Deserialize, Deserializer, Serialize};
use support::text::yaml::{Segment, YamlError};

/// Maximum length of an entry's texts in characters, since they appear in reports.
const TEXT_CHARS_MAX: usize = 500;

/// A known failure. The test still runs and its failures are still reported, but they do not block until the entry
/// expires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("oneOf" = [{"required": ["scenario"]}, {"required": ["test"]}]))]
pub struct Quarantine {
    /// The scenario. Set either this or `test`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", length(min = 1, max = 500))]
    pub scenario: Option<String>,
    /// The name that `harness detect --command` gives a test. Set either this or `scenario`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", length(min = 1, max = 500))]
    pub test: Option<String>,
    /// Restricts the entry to this failure mode or look-alike. Without it, the entry covers all of the test's own
    /// failures, but none caused by the environment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", length(min = 1, max = 500))]
    pub mode: Option<String>,
    /// Who is responsible for the fix.
    #[schemars(length(min = 1, max = 500))]
    pub owner: String,
    /// Why the test is in quarantine.
    #[schemars(length(min = 1, max = 500))]
    pub reason: String,
    /// The issue that tracks the fix.
    #[schemars(length(min = 1, max = 500))]
    pub tracker: String,
    /// The last day on which the entry applies, in UTC.
    #[serde(deserialize_with = "day")]
    pub expires: Date,
}

/// Reads a day such as `2027-01-15`.
fn day<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Date, D::Error> {
    let text = String::deserialize(deserializer)?;
    text.parse()
        .map_err(|_| serde::de::Error::custom(format!("invalid date `{text}`, expected a date such as 2027-01-15")))
}

impl Quarantine {
    /// The name of the test it is for.
    #[must_use]
    pub fn name(&self) -> &str {
        self.scenario.as_deref().or(self.test.as_deref()).unwrap_or_default()
    }

    #[must_use]
    pub fn is_expired(&self, today: Date) -> bool {
        today > self.expires
    }

    /// Whether the entry covers this failure. `is_of_test` is false if the environment or the harness is to blame: only
    /// an entry that names its mode covers such a failure.
    #[must_use]
    pub fn covers(&self, test: &str, mode: Option<&str>, is_of_test: bool) -> bool {
        self.name() == test
            && match &self.mode {
                Some(named) => mode.is_some_and(|mode| mode.eq_ignore_ascii_case(named)),
                None => is_of_test,
            }
    }

    /// The test, and the failure mode if one is named: `smoke`, `smoke (FM-1)`.
    #[must_use]
    pub fn label(&self) -> String {
        let mode = self.mode.as_ref().map_or_else(String::new, |mode| format!(" ({mode})"));
        format!("{}{mode}", self.name())
    }

    /// Validates what the types cannot express. `at` builds an error that points at a field.
    pub(crate) fn check(&self, at: impl Fn(Option<&str>, &str) -> YamlError) -> Result<(), YamlError> {
        if self.scenario.is_some() == self.test.is_some() {
            return Err(at(None, "an entry must name exactly one test").expected("either `scenario` or `test`"));
        }
        let given = |name, text: &Option<String>| text.clone().map(|text| (name, text));
        let texts = [given("scenario", &self.scenario), given("test", &self.test), given("mode", &self.mode)];
        let required = [("owner", &self.owner), ("reason", &self.reason), ("tracker", &self.tracker)];
        let required = required.map(|(name, text)| Some((name, text.clone())));
        for (name, text) in texts.into_iter().chain(required).flatten() {
            if text.trim().is_empty() {
                return Err(at(Some(name), &format!("`{name}` is empty")).expected("a non-empty string"));
            }
            if text.chars().count() > TEXT_CHARS_MAX {
                let expected = format!("at most {TEXT_CHARS_MAX} characters");
                return Err(at(Some(name), &format!("`{name}` is too long")).expected(expected));
            }
        }
        Ok(())
    }
}

/// The path of an entry's field.
pub(crate) fn path(index: usize, field: Option<&str>) -> Vec<Segment> {
    let mut path = vec!["quarantine".into(), index.into()];
    path.extend(field.map(Segment::from));
    path
}
