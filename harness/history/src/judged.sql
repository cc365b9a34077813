-- The one definition of flaky: a failed run whose test also passed on the same sources, earlier or later.
-- Runs with different images are different tests; an unknown image matches any. All counts use this view.
-- After a fault at a moment from a range, only a pass at the same moment counts; after a recorded state, only one
-- of the same state.
DROP VIEW IF EXISTS judged;
CREATE VIEW judged AS
SELECT runs.*,
       outcome = 'failed' AND EXISTS (
           SELECT 1 FROM runs AS other
           WHERE other.test = runs.test AND other.sources = runs.sources AND other.outcome = 'passed'
             AND (other.image IS NULL OR runs.image IS NULL OR other.image = runs.image)
             AND (NOT runs.in_window OR EXISTS (
                 SELECT 1 FROM documents AS failed, documents AS passed
                 WHERE failed.number = runs.number AND passed.number = other.number
                   AND json_extract(failed.document, '$.moment.after_ms', '$.state.state.recording', '$.state.state.number')
                     = json_extract(passed.document, '$.moment.after_ms', '$.state.state.recording', '$.state.state.number')
             ))) AS flaky
FROM runs;
