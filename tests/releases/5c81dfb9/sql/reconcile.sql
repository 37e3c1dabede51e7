-- The table of reports: what a comparison of business rows, events and read model found, and when.
--
-- Requires: nothing; if role.sql was run first, its role is granted access to this table.
-- Run as:   the owner of your application's tables, in the database that the events come from.
--
-- One row per completed run. Each finding is an object with class, key, and the version and state
-- (or null) in business, log and read. To find when a key began to differ:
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
    -- Earlier changes were not compared; -infinity for a full comparison.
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
