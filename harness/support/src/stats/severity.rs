//! Classifies failure rates by severity.

use serde::{Deserialize, Serialize};

use crate::stats::Tally;

/// The severity of a failure rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// No run failed, or there were no runs.
    None,
    /// The test fails occasionally.
    Low,
    /// At least 10 % of runs fail, by default.
    Medium,
    /// At least 50 % of runs fail, by default.
    High,
    /// At least 90 % of runs fail, by default: a bug, not a flake.
    Critical,
}

/// The lowest failure rates that count as medium, high and critical. Any rate above 0 is at least low.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(try_from = "Written")]
pub struct SeverityLimits {
    medium: f64,
    high: f64,
    critical: f64,
}

/// The limits are not rates, or not in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
#[error("expected increasing severity limits above 0 and at most 1, found {medium}, {high} and {critical}")]
pub struct SeverityLimitsError {
    medium: f64,
    high: f64,
    critical: f64,
}

/// Limits as written in a configuration. Omitted fields have their defaults.
#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct Written {
    /// The lowest failure rate of medium severity.
    medium: f64,
    /// The lowest failure rate of high severity.
    high: f64,
    /// The lowest failure rate of critical severity.
    critical: f64,
}

impl SeverityLimits {
    /// Limits as rates, from 0 to 1.
    ///
    /// # Errors
    /// Fails unless the limits are strictly increasing, above 0 and at most 1.
    pub fn new(medium: f64, high: f64, critical: f64) -> Result<Self, SeverityLimitsError> {
        if 0.0 < medium && medium < high && high < critical && critical <= 1.0 {
            Ok(Self { medium, high, critical })
        } else {
            Err(SeverityLimitsError { medium, high, critical })
        }
    }

    /// The severity of a tally's failure rate.
    #[must_use]
    pub fn of(&self, tally: Tally) -> Severity {
        match tally.rate() {
            None | Some(0.0) => Severity::None,
            Some(rate) if rate >= self.critical => Severity::Critical,
            Some(rate) if rate >= self.high => Severity::High,
            Some(rate) if rate >= self.medium => Severity::Medium,
            Some(_) => Severity::Low,
        }
    }
}

impl Default for SeverityLimits {
    fn default() -> Self {
        Self { medium: 0.1, high: 0.5, critical: 0.9 }
    }
}

impl Default for Written {
    fn default() -> Self {
        let SeverityLimits { medium, high, critical } = SeverityLimits::default();
        Self { medium, high, critical }
    }
}

impl TryFrom<Written> for SeverityLimits {
    type Error = SeverityLimitsError;

    fn try_from(written: Written) -> Result<Self, Self::Error> {
        Self::new(written.medium, written.high, written.critical)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_inclusive_lower_bounds() {
        let of = |failures, runs| SeverityLimits::default().of(Tally { runs, failures });
        assert_eq!(of(0, 0), Severity::None);
        assert_eq!(of(0, 1000), Severity::None);
        assert_eq!(of(1, 1000), Severity::Low);
        assert_eq!(of(99, 1000), Severity::Low);
        assert_eq!(of(3, 30), Severity::Medium);
        assert_eq!(of(499, 1000), Severity::Medium);
        assert_eq!(of(1, 2), Severity::High);
        assert_eq!(of(9, 10), Severity::Critical);
    }

    #[test]
    fn limits_are_read_with_defaults_and_checked() {
        let read = |text| serde_json::from_str::<SeverityLimits>(text).map_err(|error| error.to_string());
        assert_eq!(read("{}"), Ok(SeverityLimits::default()));
        assert_eq!(read(r#"{"medium": 0.2}"#), Ok(SeverityLimits::new(0.2, 0.5, 0.9).unwrap()));
        assert_eq!(
            read(r#"{"medium": 0.6}"#).unwrap_err(),
            "expected increasing severity limits above 0 and at most 1, found 0.6, 0.5 and 0.9"
        );
        assert!(SeverityLimits::new(0.1, f64::NAN, 0.9).is_err());
        assert!(SeverityLimits::new(10.0, 50.0, 90.0).is_err(), "rates, not per cent");
    }
}
