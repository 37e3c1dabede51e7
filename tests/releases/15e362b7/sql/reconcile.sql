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

-- The rest of this file is one statement, so that an error changes nothing, even in a client that
-- continues after errors.
DO $install$
BEGIN

-- A table of the same name may be the application's.
DECLARE
    other text := min(name)
        FROM (VALUES
            ('reconcile_report', '{name, started_at, finished_at, since, keys, differences, in_flight, findings}')
        ) AS own (name, columns), to_regclass(quote_ident(current_schema()) || '.' || name) AS existing
        WHERE existing IS NOT NULL
          AND NOT columns::name[] <@ ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = existing);
BEGIN
    IF other IS NOT NULL THEN
        RAISE EXCEPTION 'reconcile.sql does not fit table %, which has other columns; nothing was changed', other
            USING ERRCODE = 'invalid_table_definition',
                  HINT = 'Install it in another schema, and put that first in the search_path of the role that uses it.';
    END IF;
END;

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

END
$install$;
