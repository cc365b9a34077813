//! Phase durations across many runs. This is the only query that reads every run's document.

use std::borrow::Cow;

use jiff::Timestamp;
use serde::Deserialize;
use verdict::Phase;

use crate::query::IN_SERIES;
use crate::store::rows::{from_sql_error, timestamp};
use crate::{Error, Series, Store};

/// The part of [`crate::Details`] that is needed, without copying its texts.
#[derive(Deserialize)]
struct PhasesOnly<'a> {
    #[serde(borrow, default)]
    phases: Vec<Part<'a>>,
}

#[derive(Deserialize)]
struct Part<'a> {
    #[serde(borrow)]
    phase: Cow<'a, str>,
    #[serde(borrow)]
    outcome: Cow<'a, str>,
    started_ms: Option<u64>,
    elapsed_ms: u64,
}

impl Store {
    /// Calls `each` for every passed run of a series, with its test, its start time and its phase durations in
    /// milliseconds. Skipped phases are omitted. The runs are in no particular order.
    pub fn phases(&self, of: &Series, mut each: impl FnMut(&str, Timestamp, &[(Phase, u64)])) -> Result<(), Error> {
        let query = format!(
            "SELECT name, started_ms, document FROM runs JOIN documents USING (number)
             WHERE outcome = 'passed' AND {IN_SERIES}"
        );
        let since = of.since.map_or(i64::MIN, Timestamp::as_millisecond);
        let mut read = || -> rusqlite::Result<()> {
            let mut query = self.connection().prepare(&query)?;
            let mut rows = query.query((since, &of.name, &of.branch))?;
            while let Some(row) = rows.next()? {
                let document: PhasesOnly<'_> =
                    serde_json::from_str(row.get_ref(2)?.as_str()?).map_err(from_sql_error)?;
                let done = document.phases.iter().filter(|part| part.outcome != "skipped");
                // Phases that only a newer harness knows are left out.
                let phases = done.filter_map(|part| {
                    let phase = Phase::ALL.into_iter().find(|phase| phase.as_str() == part.phase)?;
                    Some(verdict::TimedPart { phase, started_ms: part.started_ms, elapsed_ms: part.elapsed_ms })
                });
                each(row.get_ref(0)?.as_str()?, timestamp(row.get(1)?)?, &verdict::phase_times(phases));
            }
            Ok(())
        };
        read().map_err(|source| self.index_error(source))
    }
}
