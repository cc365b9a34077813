//! Counts runs and how long they took, grouped as dashboards need them.

use jiff::Timestamp;
use rusqlite::{Connection, Row};
use serde::Serialize;
use verdict::Blame;

use crate::query::STEP_AT_FAULT;
use crate::store::rows::{parse_enum, timestamp, to_sql_error, unsigned};
use crate::{Error, Outcome, Store};

/// All runs of one name that ended in the same way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Total {
    /// The scenario's name, or the command's.
    pub name: String,
    pub outcome: Outcome,
    pub blame: Option<Blame>,
    /// The mode or look-alike that caused them; `None` if there is none or a step is the cause.
    pub mode: Option<String>,
    /// How many there are.
    pub runs: u64,
    /// How many of them are flaky.
    pub flaky: u64,
    /// Their total duration.
    pub elapsed_ms: u64,
    /// When the first of them began.
    pub first: Timestamp,
    /// When the last of them began.
    pub last: Timestamp,
}

/// The columns that the totals group by and aggregate. A missing blame or mode is an empty string.
fn counted_columns(flaky: &str) -> String {
    format!(
        "name, outcome, coalesce(blame, '') AS blame, iif({STEP_AT_FAULT}, '', coalesce(mode, '')) AS known, {flaky} AS flaky,
         coalesce(elapsed_ms, 0) AS elapsed_ms, started_ms"
    )
}

impl Store {
    /// Counts all runs, sorted by name. Runs that were removed from the index still count, unless they were unfinished.
    pub fn totals(&self) -> Result<Vec<Total>, Error> {
        let was_flaky = "coalesce((SELECT flaky FROM removed WHERE removed.id = judged.id), 0)";
        let totals = format!(
            "SELECT name, outcome, nullif(blame, ''), nullif(known, ''), count(*), sum(flaky), sum(elapsed_ms), min(started_ms), max(started_ms)
             FROM (SELECT {} FROM judged
                   UNION ALL SELECT name, outcome, blame, known, flaky, elapsed_ms, started_ms FROM removed
                             WHERE id NOT IN (SELECT id FROM runs))
             GROUP BY name, outcome, blame, known ORDER BY name, outcome, blame, known",
            counted_columns(&format!("iif(outcome = 'failed', max(flaky, {was_flaky}), 0)"))
        );
        self.rows(&totals, &[], total)
    }
}

/// Removes runs from the index but keeps them in the totals, because Prometheus reads a falling counter as a restart. A
/// run whose folder reappears, for example when a disk is remounted, counts once.
pub(crate) fn remove(tx: &Connection, ids: &[&String]) -> rusqlite::Result<()> {
    let ids = serde_json::to_string(ids).map_err(to_sql_error)?;
    let gone = "id IN (SELECT value FROM json_each(?))";
    // A failure stays flaky in the totals even if its only pass is removed.
    let keep = format!(
        "INSERT INTO removed SELECT id, {} FROM judged WHERE outcome <> 'unfinished' AND (flaky OR {gone})
         ON CONFLICT DO UPDATE SET flaky = max(flaky, excluded.flaky)",
        counted_columns("flaky")
    );
    tx.execute(&keep, [&ids])?;
    tx.execute(&format!("DELETE FROM runs WHERE {gone}"), [&ids])?;
    tx.execute("DELETE FROM removed WHERE id IN (SELECT id FROM judged WHERE flaky)", []).map(drop)
}

fn total(row: &Row<'_>) -> rusqlite::Result<Total> {
    let number = |at: usize| row.get::<_, i64>(at).map(unsigned);
    Ok(Total {
        name: row.get(0)?,
        outcome: parse_enum(row.get(1)?)?,
        blame: row.get::<_, Option<String>>(2)?.map(parse_enum).transpose()?,
        mode: row.get(3)?,
        runs: number(4)?,
        flaky: number(5)?,
        elapsed_ms: number(6)?,
        first: timestamp(row.get(7)?)?,
        last: timestamp(row.get(8)?)?,
    })
}

#[cfg(test)]
mod tests {
    use camino::Utf8Path;

    use super::*;
    use crate::Filter;
    use crate::testing::{Record, State};

    #[test]
    fn runs_that_are_removed_still_count_and_none_counts_twice() {
        let state = State::new();
        let mut store = Store::open(state.path()).unwrap().0;
        let passed = state.add(&Record::new(1));
        let mut others: Vec<_> =
            (2..5).map(|minute| state.add(&Record::new(minute).failed("product", Some("FM-1")))).collect();
        others.push(state.add(&Record::new(5).unfinished()));
        store.sync().unwrap();
        let all = store.totals().unwrap();
        assert_eq!(all.iter().map(|total| (total.runs, total.flaky)).collect::<Vec<_>>(), [(3, 3), (1, 0), (1, 0)]);
        // Remove the only pass first: the failures still count as flaky.
        std::fs::remove_dir_all(passed).unwrap();
        store.sync().unwrap();
        assert_eq!(store.totals().unwrap(), all);
        others.iter().for_each(|folder| std::fs::remove_dir_all(folder).unwrap());
        for _ in 0..2 {
            store.sync().unwrap();
            assert_eq!(store.totals().unwrap(), all[..2], "a run that had not ended was never counted");
            store.rebuild().unwrap();
        }
        assert_eq!(store.count(&Filter::default()).unwrap().runs, 0);
        state.add(&Record::new(6));
        store.sync().unwrap();
        assert_eq!(store.totals().unwrap()[1].runs, 2);
    }

    /// This happens if the folders are on a disk that is not always mounted.
    #[test]
    fn runs_whose_folders_come_back_count_once() {
        let state = State::new();
        let mut store = Store::open(state.path()).unwrap().0;
        let passed = state.add(&Record::new(1));
        let failed = state.add(&Record::new(2).failed("product", Some("FM-1")));
        store.sync().unwrap();
        let all = store.totals().unwrap();
        assert_eq!(all.iter().map(|total| (total.runs, total.flaky)).collect::<Vec<_>>(), [(1, 1), (1, 0)]);
        let away = state.path().join("away");
        std::fs::create_dir(&away).unwrap();
        let moved = |folder: &Utf8Path| away.join(folder.file_name().unwrap());
        // The pass disappears, then both do, then only the failure returns. It was counted as flaky and stays so.
        for (folder, disappears) in
            [(&passed, true), (&failed, true), (&failed, false), (&failed, true), (&failed, false), (&passed, false)]
        {
            let (from, to) = if disappears { (folder.clone(), moved(folder)) } else { (moved(folder), folder.clone()) };
            std::fs::rename(from, to).unwrap();
            store.sync().unwrap();
            assert_eq!(store.totals().unwrap(), all);
        }
        assert_eq!(store.count(&Filter::default()).unwrap().runs, 2);
        // Rebuild the index before any sync has noticed that a run is gone.
        std::fs::remove_dir_all(passed).unwrap();
        store.rebuild().unwrap();
        assert_eq!(store.totals().unwrap(), all);
    }
}
