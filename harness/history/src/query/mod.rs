//! Queries of the index. Whether a run is flaky is always read from the view `judged`.

use std::collections::HashSet;
use std::sync::Arc;

use jiff::Timestamp;
use rusqlite::types::Value;
use rusqlite::{Row, params_from_iter};
use serde::Serialize;
use serde_json::json;
use verdict::Blame;

use crate::store::rows::{parse_enum, read_row, timestamp, unsigned};
use crate::{Error, IndexedRun, Outcome, Store, k3s_of};

/// Matches a scenario name against a run's name, which may have a steps suffix: see [`record::origin::scenario_of`].
const OF_SCENARIO: &str = "? IN (name, substr(name, 1, instr(name || ', ', ', ') - 1))";

/// Selects runs. A field that is `None` matches every run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Filter {
    /// The name of the test's scenario or command. A scenario with only some of its steps is a separate test with its
    /// own name.
    pub name: Option<String>,
    /// The name of the scenario or command, regardless of the selected steps.
    pub scenario: Option<String>,
    /// Started at this time or later.
    pub since: Option<Timestamp>,
    /// Started before this time.
    pub until: Option<Timestamp>,
    /// Explained by this mode or look-alike.
    pub mode: Option<String>,
    /// Started on this branch.
    pub branch: Option<String>,
    /// With a k3s that has one of these labels.
    pub k3s: Option<Vec<String>>,
    /// Who is to blame for the failure.
    pub blame: Option<Blame>,
    /// Attempts of this campaign.
    pub campaign: Option<String>,
    pub outcome: Option<Outcome>,
    /// Excludes runs that failed because of the environment or the harness, like [`record::stored_run::blames_test`].
    pub is_of_test: bool,
    /// Only flaky runs: failures of a test that also passed on the same revision.
    pub is_flaky: bool,
    /// With the same test and sources as the run with this id.
    pub same_as: Option<String>,
}

impl Filter {
    /// The conditions on a row, and their values. Fields that are `None` have no condition, so that SQLite can use an
    /// index.
    fn conditions(&self) -> (String, Vec<Value>) {
        let time = |at: Option<Timestamp>| at.map(|at| Value::from(at.as_millisecond()));
        let text = |text: &Option<String>| text.clone().map(Value::from);
        let k3s = self.k3s.as_ref().map(|labels| Value::from(json!(labels).to_string()));
        let clauses = [
            ("started_ms >= ?", time(self.since)),
            ("started_ms < ?", time(self.until)),
            ("name = ?", text(&self.name)),
            (OF_SCENARIO, text(&self.scenario)),
            ("mode = ? COLLATE NOCASE", text(&self.mode)),
            ("branch = ?", text(&self.branch)),
            ("k3s IN (SELECT value FROM json_each(?))", k3s),
            ("blame = ?", self.blame.map(|blame| Value::from(blame.to_string()))),
            ("campaign = ?", text(&self.campaign)),
            ("(test, sources) = (SELECT test, sources FROM runs WHERE id = ?)", text(&self.same_as)),
            ("(coalesce(blame, '') NOT IN ('environment', 'harness')) = ?", self.is_of_test.then(|| Value::from(true))),
            ("id IN (SELECT id FROM judged WHERE flaky = ?)", self.is_flaky.then(|| Value::from(true))),
            ("outcome = ?", self.outcome.map(|outcome| Value::from(outcome.as_str().to_owned()))),
        ];
        let (clauses, values): (Vec<_>, Vec<_>) =
            clauses.into_iter().filter_map(|(condition, value)| Some((condition, value?))).unzip();
        (if clauses.is_empty() { "true".to_owned() } else { clauses.join(" AND ") }, values)
    }
}

/// A run, and whether it is flaky.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Listed {
    #[serde(flatten)]
    pub run: IndexedRun,
    /// Whether it failed and the same test also passed.
    pub flaky: bool,
}

/// A passed or failed run as a data point, from which rates, comparisons and change points are computed. Interrupted
/// and unfinished runs are excluded, because they have no result.
///
/// Strings are shared between points, because a series may have 100,000 of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Point {
    pub started: Timestamp,
    /// The scenario's name, or the command's.
    pub name: Arc<str>,
    pub commit: Option<Arc<str>>,
    pub branch: Option<Arc<str>>,
    /// The name of the machine, if known.
    pub runner: Option<Arc<str>>,
    /// A description of the k3s; for a command, a text that says there is none.
    pub k3s: Arc<str>,
    /// The guest image, if the run got that far.
    pub image: Option<Arc<str>>,
    /// How it failed; none for a run that passed.
    pub failure: Option<Box<FailedRun>>,
}

/// How a point's run failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedRun {
    pub run: String,
    pub elapsed_ms: u64,
    /// Whether the test is a command rather than a scenario.
    pub is_command: bool,
    /// What was tested; equal for runs of the same test.
    pub test: Arc<str>,
    /// The sources; equal for runs from the same sources.
    pub sources: Arc<str>,
    /// Whether the same test also passed.
    pub flaky: bool,
    /// Whether the test failed after a fault at a moment from a range.
    pub in_window: bool,
    pub blame: Option<Blame>,
    /// The mode or look-alike that explains it.
    pub mode: Option<Arc<str>>,
    /// The phase that failed.
    pub phase: Option<Arc<str>>,
}

/// Selects the runs of a series. It cannot select by outcome: a series has all passes and failures, or its rates would
/// be wrong.
#[derive(Debug, Clone, Default)]
pub struct Series {
    /// The name of a scenario (with any steps), a command, or a test with selected steps. `None` matches all.
    pub name: Option<String>,
    /// Started on this branch. `None` matches all.
    pub branch: Option<String>,
    /// Started at this time or later.
    pub since: Option<Timestamp>,
}

/// The condition that [`Store::points`] applies to passes and failures. The SQL index of passes covers all its columns.
/// A name may have a steps suffix: see [`record::origin::scenario_of`].
pub(crate) const IN_SERIES: &str = "started_ms >= ?1 AND (?2 IS NULL OR name = ?2 OR instr(name, ?2 || ', ') = 1)
    AND (?3 IS NULL OR branch = ?3)";

/// The number of columns read for a failure.
const FAILURE_COLUMNS: usize = 16;

/// A string interner, so that each distinct text is stored only once.
#[derive(Default)]
struct Interner {
    all: HashSet<Arc<str>>,
    /// The previous value of each column. It is tried first, because runs of one commit are adjacent.
    last: [Option<Arc<str>>; FAILURE_COLUMNS],
}

impl Interner {
    /// A column's text. Equal texts share one copy.
    fn get(&mut self, row: &Row<'_>, at: usize) -> rusqlite::Result<Option<Arc<str>>> {
        let Some(text) = row.get_ref(at)?.as_str_or_null()? else { return Ok(None) };
        if let Some(last) = self.last[at].as_ref().filter(|last| ***last == *text) {
            return Ok(Some(Arc::clone(last)));
        }
        let shared = self.all.get(text).cloned().unwrap_or_else(|| {
            let new: Arc<str> = text.into();
            self.all.insert(Arc::clone(&new));
            new
        });
        self.last[at] = Some(Arc::clone(&shared));
        Ok(Some(shared))
    }

    fn required(&mut self, row: &Row<'_>, at: usize) -> rusqlite::Result<Arc<str>> {
        Ok(self.get(row, at)?.unwrap_or_default())
    }
}

/// An episode: the runs of one test on one state of the sources, counted by outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Episode {
    /// See [`FailedRun::test`].
    pub test: String,
    /// See [`FailedRun::sources`].
    pub sources: String,
    /// The scenario's name, or the command's.
    pub name: String,
    /// When its first run began.
    pub first: Timestamp,
    /// When its last run began.
    pub last: Timestamp,
    pub runs: u64,
    pub passed: u64,
    pub failed: u64,
    pub flaky: u64,
}

/// The SQL equivalent of [`record::stored_run::step_at_fault`].
pub(crate) const STEP_AT_FAULT: &str = "(outcome = 'failed' AND substr(coalesce(phase, ''), 1, 5) = 'step '
    AND coalesce(blame, '') NOT IN ('environment', 'harness'))";

/// The time spent on failed runs in one week, for one cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LostTime {
    /// The ISO week, `2026-W51`, by the time they began (UTC).
    pub week: String,
    /// The mode or look-alike that caused them, if any.
    pub mode: Option<String>,
    /// The step that caused them, if any: `step the app answers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    pub blame: Option<Blame>,
    /// How many there were.
    pub failures: u64,
    /// How many of them are flaky.
    pub flaky: u64,
    /// Their total duration.
    pub elapsed_ms: u64,
}

/// How many runs match, and how they ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Count {
    /// How many match.
    pub runs: u64,
    pub failed: u64,
    pub flaky: u64,
}

/// The values that runs can be filtered by.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FilterValues {
    /// Names of scenarios and commands.
    pub tests: Vec<String>,
    /// Ids of modes and look-alikes.
    pub modes: Vec<String>,
    /// Branches that runs were started on.
    pub branches: Vec<String>,
    /// Campaigns that runs are attempts of.
    pub campaigns: Vec<String>,
}

/// Maximum number of candidates listed for an ambiguous id.
const CANDIDATES_MAX: usize = 5;

impl Store {
    /// Returns at most `limit` matching runs with their details, newest first.
    pub fn runs(&self, filter: &Filter, limit: usize) -> Result<Vec<Listed>, Error> {
        let (conditions, values) = filter.conditions();
        let query = format!(
            "SELECT judged.*, document FROM judged JOIN documents USING (number)
             WHERE {conditions} ORDER BY started_ms DESC, id DESC LIMIT {limit}"
        );
        self.rows(&query, &values, |row| read_row(row).map(|(run, flaky)| Listed { run, flaky }))
    }

    /// Returns a filter for the runs that `run` is compared with: the same test, k3s and branch. If its branch is
    /// unknown, any branch matches.
    pub fn same_test(&self, run: &IndexedRun) -> Result<Filter, Error> {
        let branch = run.origin.sources.as_ref().and_then(|sources| sources.branch.clone());
        let query = "SELECT DISTINCT k3s FROM runs WHERE name = ?";
        let mut labels: Vec<String> = self.rows(query, &[Value::from(run.name.clone())], |row| row.get(0))?;
        labels.retain(|label| k3s_of(label) == k3s_of(&run.k3s));
        Ok(Filter { name: Some(run.name.clone()), branch, k3s: Some(labels), ..Filter::default() })
    }

    /// How many runs match.
    pub fn count(&self, filter: &Filter) -> Result<Count, Error> {
        let (conditions, values) = filter.conditions();
        let number = |row: &Row<'_>, at: usize| row.get::<_, i64>(at).map(unsigned);
        let all = format!("SELECT count(*) FROM runs WHERE {conditions}");
        let runs = self.rows(&all, &values, |row| number(row, 0))?;
        // Only failures can be flaky.
        let failed =
            format!("SELECT count(*), coalesce(sum(flaky), 0) FROM judged WHERE outcome = 'failed' AND {conditions}");
        let failed = self.rows(&failed, &values, |row| Ok((number(row, 0)?, number(row, 1)?)))?;
        let (failed, flaky) = failed.first().copied().unwrap_or_default();
        Ok(Count { runs: runs.first().copied().unwrap_or(0), failed, flaky })
    }

    /// All values of the history that a filter can select.
    pub fn filter_values(&self) -> Result<FilterValues, Error> {
        let distinct_values = |query| self.rows(query, &[], |row| row.get(0));
        Ok(FilterValues {
            tests: distinct_values("SELECT DISTINCT name FROM runs ORDER BY name")?,
            modes: distinct_values("SELECT DISTINCT mode FROM runs WHERE mode IS NOT NULL ORDER BY mode")?,
            branches: distinct_values("SELECT DISTINCT branch FROM runs WHERE branch IS NOT NULL ORDER BY branch")?,
            campaigns: distinct_values(
                "SELECT DISTINCT campaign FROM runs WHERE campaign IS NOT NULL ORDER BY campaign",
            )?,
        })
    }

    /// Returns the time lost to failures: latest week first, and within a week the costliest cause first.
    pub fn lost_time(&self, filter: &Filter) -> Result<Vec<LostTime>, Error> {
        let (conditions, values) = filter.conditions();
        let query = format!(
            "SELECT strftime('%G-W%V', started_ms / 1000, 'unixepoch') AS week, iif({STEP_AT_FAULT}, NULL, mode) AS known,
                    iif({STEP_AT_FAULT}, phase, NULL) AS step, blame, count(*) AS failures,
                    sum(flaky) AS flaky, sum(coalesce(elapsed_ms, 0)) AS lost_ms
             FROM judged WHERE outcome = 'failed' AND {conditions}
             GROUP BY week, known, step, blame ORDER BY week DESC, lost_ms DESC, known, step, blame"
        );
        let number = |row: &Row<'_>, name: &str| row.get::<_, i64>(name).map(unsigned);
        self.rows(&query, &values, |row| {
            Ok(LostTime {
                week: row.get("week")?,
                mode: row.get("known")?,
                step: row.get("step")?,
                blame: row.get::<_, Option<String>>("blame")?.map(parse_enum).transpose()?,
                failures: number(row, "failures")?,
                flaky: number(row, "flaky")?,
                elapsed_ms: number(row, "lost_ms")?,
            })
        })
    }

    /// The runs of a series as points, oldest first.
    pub fn points(&self, of: &Series) -> Result<Vec<Point>, Error> {
        let mut interner = Interner::default();
        let since = of.since.map_or(i64::MIN, Timestamp::as_millisecond);
        // Most runs pass. They are read from a covering index, bypassing the view `judged`.
        let passed = format!(
            "SELECT started_ms, name, source, branch, runner, k3s, image FROM runs
             WHERE outcome = 'passed' AND {IN_SERIES} ORDER BY started_ms"
        );
        let failed = format!(
            "SELECT started_ms, name, source, branch, runner, k3s, image, id, elapsed_ms, kind = 'command', test, sources, flaky, blame, mode, phase, in_window
             FROM judged WHERE outcome = 'failed' AND {IN_SERIES} ORDER BY started_ms, id"
        );
        let mut read = |query: &str, failed: bool| -> rusqlite::Result<Vec<Point>> {
            let mut query = self.connection().prepare(query)?;
            let rows = query.query_map((since, &of.name, &of.branch), |row| {
                let failure = if failed { Some(Box::new(failure(row, &mut interner)?)) } else { None };
                Ok(Point {
                    started: timestamp(row.get(0)?)?,
                    name: interner.required(row, 1)?,
                    commit: interner.get(row, 2)?,
                    branch: interner.get(row, 3)?,
                    runner: interner.get(row, 4)?,
                    k3s: interner.required(row, 5)?,
                    image: interner.get(row, 6)?,
                    failure,
                })
            })?;
            rows.collect()
        };
        let all = read(&passed, false).and_then(|mut all| {
            all.extend(read(&failed, true)?);
            Ok(all)
        });
        let mut all = all.map_err(|source| self.index_error(source))?;
        all.sort_by_key(|point| point.started);
        Ok(all)
    }

    /// The episode of a run.
    pub fn episode_of(&self, id: &str) -> Result<Option<Episode>, Error> {
        let query =
            "SELECT test, sources, max(name) AS name, min(started_ms) AS first_ms, max(started_ms) AS last_ms, count(*) AS runs,
                    sum(outcome = 'passed') AS passed, sum(outcome = 'failed') AS failed, sum(flaky) AS flaky
             FROM judged WHERE (test, sources) IN (SELECT test, sources FROM runs WHERE id = ?) GROUP BY test, sources";
        Ok(self.rows(query, &[Value::from(id.to_owned())], episode)?.pop())
    }

    /// Finds a run with its details by its id, a prefix or suffix of the id, or `last`.
    ///
    /// # Errors
    /// [`Error::NoSuchRun`] if no run matches, or more than one.
    pub fn run(&self, named: &str) -> Result<Listed, Error> {
        let latest = "ORDER BY started_ms DESC, id DESC";
        let mut found = match named {
            "last" => self.details(&format!("?1 = 'last' {latest} LIMIT 1"), named)?,
            _ => self.details("id = ?1", named)?,
        };
        if found.is_empty() && !named.is_empty() {
            // Search the ids in their index, and read only the matching runs. The last segment of an id is the short id
            // shown in lists; `rtrim` yields the part before it.
            let ends = "SELECT number FROM runs WHERE substr(id, 1, length(?1)) = ?1 OR substr(id, -length(?1)) = ?1
                        OR substr(id, length(rtrim(id, replace(id, '-', ''))) + 1, length(?1)) = ?1";
            found = self.details(&format!("number IN ({ends}) {latest} LIMIT {}", CANDIDATES_MAX + 1), named)?;
        }
        if found.len() > 1 {
            let mut ids: Vec<&str> = found.iter().map(|listed| listed.run.id.as_str()).collect();
            if let Some(more) = ids.get_mut(CANDIDATES_MAX) {
                *more = "…";
            }
            return Err(Error::NoSuchRun(format!("{named:?} matches more than one run: {}", ids.join(", "))));
        }
        found.pop().ok_or_else(|| {
            Error::NoSuchRun(match named {
                "last" => "there are no runs yet".to_owned(),
                _ => format!("no run matches {named:?}"),
            })
        })
    }

    /// Runs with their details.
    fn details(&self, which: &str, value: &str) -> Result<Vec<Listed>, Error> {
        let query = format!("SELECT judged.*, document FROM judged JOIN documents USING (number) WHERE {which}");
        let value = Value::from(value.to_owned());
        self.rows(&query, &[value], |row| read_row(row).map(|(run, flaky)| Listed { run, flaky }))
    }

    pub(crate) fn rows<T>(
        &self,
        query: &str,
        values: &[Value],
        read: impl Fn(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, Error> {
        let all = || -> rusqlite::Result<Vec<T>> {
            self.connection().prepare(query)?.query_map(params_from_iter(values), |row| read(row))?.collect()
        };
        all().map_err(|source| self.index_error(source))
    }
}

fn episode(row: &Row<'_>) -> rusqlite::Result<Episode> {
    let count = |name: &str| row.get::<_, i64>(name).map(unsigned);
    Ok(Episode {
        test: row.get("test")?,
        sources: row.get("sources")?,
        name: row.get("name")?,
        first: timestamp(row.get("first_ms")?)?,
        last: timestamp(row.get("last_ms")?)?,
        runs: count("runs")?,
        passed: count("passed")?,
        failed: count("failed")?,
        flaky: count("flaky")?,
    })
}

/// Reads a failure from the eighth and later columns.
fn failure(row: &Row<'_>, interner: &mut Interner) -> rusqlite::Result<FailedRun> {
    Ok(FailedRun {
        run: row.get(7)?,
        elapsed_ms: row.get::<_, Option<i64>>(8)?.map_or(0, unsigned),
        is_command: row.get(9)?,
        test: interner.required(row, 10)?,
        sources: interner.required(row, 11)?,
        flaky: row.get(12)?,
        blame: row.get::<_, Option<String>>(13)?.map(parse_enum).transpose()?,
        mode: interner.get(row, 14)?,
        phase: interner.get(row, 15)?,
        in_window: row.get(16)?,
    })
}

#[cfg(test)]
mod tests;
