//! Converts runs to and from rows.

use jiff::Timestamp;
use record::origin::{Attempt, CiJob, Origin, Runner, Sources, TestKind, Tested};
use rusqlite::types::Type;
use rusqlite::{Connection, OptionalExtension as _, Row, ToSql, named_params};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::run::{Annotation, Details, IndexedRun, Outcome, RecordDigest};

/// Returns the record digest that the index holds for a run.
pub(crate) fn record_of(connection: &Connection, id: &str) -> rusqlite::Result<Option<RecordDigest>> {
    let mut statement = connection.prepare_cached("SELECT record FROM runs WHERE id = ?")?;
    statement.query_row([id], |row| row.get(0).map(RecordDigest)).optional()
}

/// Inserts or replaces a run's row.
pub(crate) fn put(connection: &Connection, run: &IndexedRun) -> rusqlite::Result<()> {
    let IndexedRun { tested, origin, .. } = run;
    let sources = origin.sources.as_ref();
    let ci = origin.ci.as_ref();
    let attempt = run.attempt.as_ref();
    let annotation = run.annotation.as_ref();
    let values: &[(&str, &dyn ToSql)] = named_params! {
        ":id": run.id,
        ":record": run.record.0,
        ":started_ms": run.started.as_millisecond(),
        ":elapsed_ms": run.elapsed_ms.map(signed),
        ":outcome": run.outcome.as_str(),
        ":name": run.name,
        ":kind": enum_name(&tested.kind)?,
        ":digest": non_empty(&tested.digest),
        ":k3s": run.k3s,
        ":k3s_sha256": non_empty(&tested.k3s_sha256),
        ":image": run.image,
        ":source": sources.and_then(|sources| non_empty(&sources.commit)),
        ":branch": sources.and_then(|sources| sources.branch.as_deref()),
        ":dirty": sources.and_then(|sources| sources.dirty),
        ":changes": sources.and_then(|sources| sources.changes.as_deref()),
        ":blame": run.blame.as_ref().map(ToString::to_string),
        ":mode": run.mode,
        ":phase": run.phase,
        ":node": run.node,
        ":accel": run.accel,
        ":slowdown": run.slowdown,
        ":runner": non_empty(&origin.runner.name),
        ":runner_kind": non_empty(&origin.runner.kind),
        ":ci_service": ci.map(|ci| &ci.service),
        ":ci_run": ci.map(|ci| &ci.run),
        ":ci_job": ci.map(|ci| &ci.job),
        ":ci_url": ci.and_then(|ci| ci.url.as_deref()),
        ":campaign": attempt.and_then(|attempt| non_empty(&attempt.campaign)),
        ":attempt": attempt.map(|attempt| attempt.number),
        // SQLite has signed integers only; the bits are the same.
        ":seed": attempt.map(|attempt| attempt.seed.cast_signed()),
        ":rerun": attempt.map(|attempt| attempt.rerun),
        ":shard": attempt.and_then(|attempt| attempt.shard.as_deref()),
        ":position_ppm": attempt.and_then(|attempt| attempt.position_ppm),
        ":in_window": run.details.moment.is_some() || run.details.state.is_some(),
        ":bytes": signed(run.bytes),
        ":result_bytes": signed(run.result_bytes),
        ":cause": annotation.and_then(|annotation| annotation.cause.as_deref()),
        ":fix": annotation.and_then(|annotation| annotation.fix.as_deref()),
        ":annotated_ms": annotation.map(|annotation| annotation.at.as_millisecond()),
    };
    let number: i64 = connection.prepare_cached(&upsert(values))?.query_row(values, |row| row.get(0))?;
    let document = serde_json::to_string(&run.details).map_err(to_sql_error)?;
    connection
        .prepare_cached("INSERT OR REPLACE INTO documents (number, document) VALUES (?, ?)")?
        .execute((number, document))?;
    Ok(())
}

/// Builds the upsert statement for these values. The text is always the same, so the prepared statement is cached.
fn upsert(values: &[(&str, &dyn ToSql)]) -> String {
    let columns: Vec<&str> = values.iter().map(|(name, _)| &name[1..]).collect();
    let names: Vec<&str> = values.iter().map(|(name, _)| *name).collect();
    let updates: Vec<String> = columns.iter().map(|column| format!("{column} = excluded.{column}")).collect();
    format!(
        "INSERT INTO runs ({}) VALUES ({}) ON CONFLICT (id) DO UPDATE SET {} RETURNING number",
        columns.join(", "),
        names.join(", "),
        updates.join(", ")
    )
}

/// Sets the annotation of an indexed run, unless the existing one is newer.
pub(crate) fn annotate(connection: &Connection, id: &str, annotation: &Annotation) -> rusqlite::Result<()> {
    // Ties are broken by the text, so the result does not depend on the merge order.
    connection
        .prepare_cached(
            "UPDATE runs SET cause = ?2, fix = ?3, annotated_ms = ?4 WHERE id = ?1
             AND (annotated_ms IS NULL OR (annotated_ms, coalesce(cause, ''), coalesce(fix, ''))
                                           < (?4, coalesce(?2, ''), coalesce(?3, '')))",
        )?
        .execute((id, &annotation.cause, &annotation.fix, annotation.at.as_millisecond()))?;
    Ok(())
}

/// Reads a row of `judged` joined with `documents`. Also returns whether the run is flaky.
pub(crate) fn read_row(row: &Row<'_>) -> rusqlite::Result<(IndexedRun, bool)> {
    let text = |name: &str| row.get::<_, Option<String>>(name).map(Option::unwrap_or_default);
    let commit: Option<String> = row.get("source")?;
    let sources = match commit {
        None => None,
        Some(commit) => {
            Some(Sources { commit, branch: row.get("branch")?, dirty: row.get("dirty")?, changes: row.get("changes")? })
        }
    };
    let ci = match row.get::<_, Option<String>>("ci_service")? {
        None => None,
        Some(service) => Some(CiJob { service, run: text("ci_run")?, job: text("ci_job")?, url: row.get("ci_url")? }),
    };
    let attempt = match row.get::<_, Option<u32>>("attempt")? {
        None => None,
        Some(number) => Some(Attempt {
            campaign: text("campaign")?,
            number,
            seed: row.get::<_, i64>("seed")?.cast_unsigned(),
            rerun: row.get("rerun")?,
            shard: row.get("shard")?,
            position_ppm: row.get("position_ppm")?,
            // The run's details have it.
            state: None,
        }),
    };
    let annotation = match row.get::<_, Option<i64>>("annotated_ms")? {
        None => None,
        Some(at) => {
            Some(Annotation { schema_version: 1, cause: row.get("cause")?, fix: row.get("fix")?, at: timestamp(at)? })
        }
    };
    let details: Details = serde_json::from_str(&row.get::<_, String>("document")?).map_err(from_sql_error)?;
    let tested = Tested {
        kind: parse_enum::<TestKind>(text("kind")?)?,
        digest: text("digest")?,
        k3s_sha256: text("k3s_sha256")?,
        ..Tested::default()
    };
    let run = IndexedRun {
        id: row.get("id")?,
        record: RecordDigest(row.get("record")?),
        started: timestamp(row.get("started_ms")?)?,
        elapsed_ms: row.get::<_, Option<i64>>("elapsed_ms")?.map(unsigned),
        outcome: parse_enum::<Outcome>(text("outcome")?)?,
        name: row.get("name")?,
        tested,
        k3s: row.get("k3s")?,
        image: row.get("image")?,
        origin: Origin { sources, ci, runner: Runner { name: text("runner")?, kind: text("runner_kind")? } },
        attempt,
        blame: row.get::<_, Option<String>>("blame")?.map(parse_enum).transpose()?,
        mode: row.get("mode")?,
        phase: row.get("phase")?,
        node: row.get("node")?,
        accel: row.get("accel")?,
        slowdown: row.get("slowdown")?,
        bytes: unsigned(row.get("bytes")?),
        result_bytes: unsigned(row.get("result_bytes")?),
        annotation,
        details,
    };
    Ok((run, row.get("flaky")?))
}

/// Returns the serde name of an enum variant.
fn enum_name<T: Serialize>(value: &T) -> rusqlite::Result<String> {
    match serde_json::to_value(value).map_err(to_sql_error)? {
        serde_json::Value::String(name) => Ok(name),
        other => Ok(other.to_string()),
    }
}

/// Parses an enum variant from its serde name.
pub(crate) fn parse_enum<T: DeserializeOwned>(name: String) -> rusqlite::Result<T> {
    serde_json::from_value(serde_json::Value::String(name)).map_err(from_sql_error)
}

pub(crate) fn timestamp(ms: i64) -> rusqlite::Result<Timestamp> {
    Timestamp::from_millisecond(ms)
        .map_err(|error| rusqlite::Error::FromSqlConversionFailure(0, Type::Integer, Box::new(error)))
}

pub(crate) fn to_sql_error(error: serde_json::Error) -> rusqlite::Error {
    rusqlite::Error::ToSqlConversionFailure(Box::new(error))
}

pub(crate) fn from_sql_error(error: serde_json::Error) -> rusqlite::Error {
    rusqlite::Error::FromSqlConversionFailure(0, Type::Text, Box::new(error))
}

fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

pub(crate) fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

pub(crate) fn unsigned(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(0)
}
