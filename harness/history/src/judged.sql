-- The one definition of flaky: a failed run whose test also passed on the same sources, earlier or later.
-- Runs with different images are different tests; an unknown image matches any. All counts use this view.
-- A failure after a fault at a moment from a range is a bug in that window, whatever happens at other moments.
DROP VIEW IF EXISTS judged;
CREATE VIEW judged AS
SELECT runs.*,
       outcome = 'failed' AND NOT in_window AND EXISTS (
           SELECT 1 FROM runs AS other
           WHERE other.test = runs.test AND other.sources = runs.sources AND other.outcome = 'passed'
             AND (other.image IS NULL OR runs.image IS NULL OR other.image = runs.image)) AS flaky
FROM runs;
