-- The table of reports: what a comparison of business rows, events and read model found, and when.
--
-- Requires: nothing; where role.sql has run before, its role may write here.
-- Run as:   the owner of your application's tables, in the database that the events come from.
--
-- One row a finished run. Each finding is an object with class, key, and the version and state that
-- business, log and read have, or null. Since when is a key different?
--
--   SELECT min(started_at)
--   FROM reconcile_report
--   WHERE name = 'loans' AND findings @> '[{"key": "L-1006"}]'
--     AND started_at > coalesce((
--         SELECT max(started_at)
--         FROM reconcile_report
--         WHERE name = 'loans' AND NOT findings @> '[{"key": "L-1006"}]'
--     ), '-infinity');

CREATE TABLE IF NOT EXISTS reconcile_report (
    name        text        NOT NULL,
    started_at  timestamptz NOT NULL,
    finished_at timestamptz NOT NULL,
    -- What changed before was not looked at; -infinity for all.
    since       timestamptz NOT NULL,
    keys        bigint      NOT NULL,
    differences bigint      NOT NULL,
    in_flight   bigint      NOT NULL,
    -- The first 10,000.
    findings    jsonb       NOT NULL,
    PRIMARY KEY (name, started_at)
);

COMMENT ON TABLE reconcile_report IS 'Differences between business rows, events and read models.';

DO $$
BEGIN
    IF EXISTS (SELECT FROM pg_roles WHERE rolname = 'walpost') THEN
        GRANT SELECT, INSERT, DELETE ON reconcile_report TO walpost;
    END IF;
END
$$;
