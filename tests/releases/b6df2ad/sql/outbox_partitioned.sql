-- The outbox table in daily partitions: old events go by dropping a table, which leaves nothing
-- for vacuum to do. Take this one from some hundred events a second on.
--
-- Requires: nothing. An alternative to outbox.sql, not an addition.
-- Run as:   the owner of your application's tables.
--
-- The publication must have publish_via_partition_root (publication.sql has), so that rows arrive
-- under the name of the parent; table.include.list names the parent only.

CREATE TABLE IF NOT EXISTS outbox (
    id            uuid         NOT NULL DEFAULT gen_random_uuid(),
    aggregatetype varchar(200) NOT NULL CHECK (aggregatetype ~ '^[A-Za-z0-9._-]+$'),
    aggregateid   varchar(255) NOT NULL,
    type          varchar(255) NOT NULL,
    payload       jsonb,
    created_at    timestamptz  NOT NULL DEFAULT now(),
    version       bigint,
    resend        boolean,
    -- A partitioned table's key must contain the column that it is partitioned by.
    PRIMARY KEY (id, created_at)
) PARTITION BY RANGE (created_at);

-- A table from before these columns gets them; see outbox.sql.
DO $$
BEGIN
    IF (SELECT count(*) < 2 FROM pg_attribute
        WHERE attrelid = 'outbox'::regclass AND attname IN ('version', 'resend'))
    THEN
        SET LOCAL lock_timeout = '2s';
        ALTER TABLE outbox
            ADD COLUMN IF NOT EXISTS version bigint,
            ADD COLUMN IF NOT EXISTS resend boolean;
    END IF;
END
$$;

COMMENT ON TABLE outbox IS 'Events on their way to Kafka. Insert only; see cleanup.sql.';

-- Catches what no other partition takes, so that a late job never makes an insert fail.
CREATE TABLE IF NOT EXISTS outbox_default PARTITION OF outbox DEFAULT;

-- Creates the partitions of today and of the days after it (UTC), as far as they are missing, and
-- says how many it created. Run it daily from whatever runs your jobs.
--
--   SELECT outbox_create_partitions(7);
--
-- A day for which outbox_default already holds rows is left out with a warning: Postgres would
-- have to move them.
CREATE OR REPLACE FUNCTION outbox_create_partitions(days_ahead integer DEFAULT 7)
RETURNS integer
LANGUAGE plpgsql
AS $$
DECLARE
    first_day date := (now() AT TIME ZONE 'UTC')::date;
    day       date;
    name      text;
    created   integer := 0;
BEGIN
    IF days_ahead IS NULL OR days_ahead NOT BETWEEN 0 AND 366 THEN
        RAISE EXCEPTION 'days_ahead must be between 0 and 366, not %', days_ahead
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    FOR offset_days IN 0 .. days_ahead LOOP
        day := first_day + offset_days;
        name := 'outbox_' || to_char(day, 'YYYYMMDD');
        CONTINUE WHEN to_regclass(name) IS NOT NULL;
        IF EXISTS (
            SELECT FROM outbox_default
            WHERE created_at >= day::timestamp AT TIME ZONE 'UTC'
              AND created_at < (day + 1)::timestamp AT TIME ZONE 'UTC'
        ) THEN
            RAISE WARNING 'no partition for %: outbox_default already holds rows of that day', day;
            CONTINUE;
        END IF;
        EXECUTE format(
            'CREATE TABLE %I PARTITION OF outbox FOR VALUES FROM (%L) TO (%L)',
            name,
            day::timestamp AT TIME ZONE 'UTC',
            (day + 1)::timestamp AT TIME ZONE 'UTC'
        );
        created := created + 1;
    END LOOP;
    RETURN created;
END
$$;

-- Sends an event again, under the same id: the row is deleted and inserted as it was, with resend
-- true, and takes its place in the order of commits. Returns the id, or NULL when there is no such
-- row. Consumers that have the event know it by its id; those that never had it get it now. WHERE
-- chooses, ORDER BY is the order in the topic, LIMIT the rate:
--
--   SELECT outbox_resend(id) FROM outbox WHERE aggregateid = '4711' ORDER BY version;
CREATE OR REPLACE FUNCTION outbox_resend(event_id outbox.id%TYPE)
RETURNS outbox.id%TYPE
LANGUAGE plpgsql
AS $$
DECLARE
    names  text;
    kept   text;
    resent outbox.id%TYPE;
BEGIN
    -- Columns of your own are kept too; generated ones generate themselves.
    SELECT string_agg(quote_ident(attname), ', '),
           string_agg(
               CASE attname
                   WHEN 'resend' THEN 'true'
                   WHEN 'created_at' THEN 'now()'
                   ELSE quote_ident(attname)
               END,
               ', '
           )
    INTO names, kept
    FROM pg_attribute
    WHERE attrelid = 'outbox'::regclass AND attnum > 0 AND NOT attisdropped AND attgenerated = '';
    -- LIMIT, since a partitioned outbox may have an id twice.
    EXECUTE format(
        'WITH gone AS (DELETE FROM outbox WHERE id = $1 RETURNING *)
         INSERT INTO outbox (%s) OVERRIDING SYSTEM VALUE SELECT %s FROM gone LIMIT 1 RETURNING id',
        names,
        kept
    ) INTO resent USING event_id;
    RETURN resent;
END
$$;

-- It finds the table whatever search_path the caller has.
DO $$
BEGIN
    EXECUTE (
        SELECT string_agg(
            format(
                'ALTER FUNCTION %s SET search_path = %s, pg_temp',
                oid::regprocedure,
                pronamespace::regnamespace
            ),
            '; '
        )
        FROM pg_proc
        WHERE proname = 'outbox_resend' AND pronamespace = quote_ident(current_schema())::regnamespace
    );
END
$$;

SELECT outbox_create_partitions(7);
