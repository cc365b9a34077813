-- Version 1 of the index. Times are milliseconds since 1970.

-- One row per run, with the columns used for filtering and counting.
CREATE TABLE runs (
    number      INTEGER PRIMARY KEY,
    id          TEXT NOT NULL UNIQUE,
    record      TEXT NOT NULL,
    started_ms  INTEGER NOT NULL,
    elapsed_ms  INTEGER,
    outcome     TEXT NOT NULL CHECK (outcome IN ('passed', 'failed', 'interrupted', 'unfinished')),
    name        TEXT NOT NULL,
    kind        TEXT NOT NULL,
    digest      TEXT,
    k3s         TEXT NOT NULL,
    k3s_sha256  TEXT,
    image       TEXT,
    source      TEXT,
    branch      TEXT,
    dirty       INTEGER,
    changes     TEXT,
    blame       TEXT,
    mode        TEXT,
    phase       TEXT,
    node        TEXT,
    accel       TEXT,
    slowdown    REAL,
    runner      TEXT,
    runner_kind TEXT,
    ci_service  TEXT,
    ci_run      TEXT,
    ci_job      TEXT,
    ci_url      TEXT,
    campaign    TEXT,
    attempt     INTEGER,
    seed        INTEGER,
    rerun       INTEGER,
    shard       TEXT,
    bytes       INTEGER NOT NULL,
    cause       TEXT,
    fix         TEXT,
    annotated_ms INTEGER,

    -- What was tested. If that is unknown, a run is only comparable within its campaign.
    test TEXT NOT NULL GENERATED ALWAYS AS (
        kind || ' ' || coalesce(digest, '') || ' ' || coalesce(k3s_sha256, '')
        || CASE WHEN digest IS NULL OR (kind = 'scenario' AND k3s_sha256 IS NULL)
                THEN ' unknown: ' || name || ' of ' || coalesce(campaign, id) ELSE '' END) VIRTUAL,

    -- The sources. They are unknown for a work tree with unrecorded changes, and for a command outside a work tree.
    -- A scenario outside a work tree is identified by its digest and that of k3s. A CI checkout counts as clean.
    sources TEXT NOT NULL GENERATED ALWAYS AS (
        coalesce(source, '') || coalesce(' with ' || changes, '')
        || CASE WHEN (source IS NULL AND kind = 'command')
                  OR (source IS NOT NULL AND changes IS NULL AND coalesce(dirty, ci_service IS NULL))
                THEN ' unknown: of ' || coalesce(campaign, id) ELSE '' END) VIRTUAL
) STRICT;

CREATE INDEX runs_by_time ON runs (started_ms);
CREATE INDEX runs_by_test ON runs (test, sources, outcome, image);
CREATE INDEX runs_to_finish ON runs (id) WHERE outcome = 'unfinished';
-- Covers the columns that a series reads from passed runs, which are the majority.
CREATE INDEX passes_by_time ON runs (started_ms, name, source, branch, runner) WHERE outcome = 'passed';
CREATE INDEX failures_by_time ON runs (started_ms) WHERE outcome = 'failed';

-- The details of a run, as JSON.
CREATE TABLE documents (
    number   INTEGER PRIMARY KEY REFERENCES runs (number) ON DELETE CASCADE,
    document TEXT NOT NULL
) STRICT;

-- The state of the runs folder at the last sync.
CREATE TABLE seen (
    what  TEXT PRIMARY KEY,
    value INTEGER NOT NULL
) STRICT;
