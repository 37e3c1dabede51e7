-- The outbox table in daily partitions: old events are deleted by dropping a partition, which needs
-- no vacuum. Use it above a few hundred events per second.
--
-- Requires: nothing. An alternative to outbox.sql, not an addition.
-- Run as:   the owner of your application's tables.
--
-- The publication must have publish_via_partition_root (publication.sql has), so that rows arrive
-- under the name of the parent; table.include.list names the parent only.

-- The rest of this file is one statement, so that an error changes nothing, even in a client that
-- continues after errors.
DO $install$
BEGIN

-- An existing table must have this file's layout, unless an earlier run has set it up.
DECLARE
    existing regclass := to_regclass(quote_ident(current_schema()) || '.outbox');
    lacking  text := string_agg(name, ', ')
                     FROM unnest('{id, aggregatetype, aggregateid, type, payload}'::text[]) AS name
                     WHERE name NOT IN (SELECT attname FROM pg_attribute WHERE attrelid = existing);
    mistyped text := string_agg(attname, ', ') FROM pg_attribute
                     WHERE attrelid = existing AND CASE attname
                         WHEN 'created_at' THEN atttypid NOT IN ('timestamptz'::regtype, 'timestamp'::regtype)
                         WHEN 'resend' THEN atttypid <> 'boolean'::regtype
                     END;
    is_new   boolean := NOT EXISTS (
                         SELECT FROM pg_attribute, pg_proc
                         WHERE attrelid = existing AND attname = 'resend' AND proname = 'outbox_resend'
                           AND pronamespace = quote_ident(current_schema())::regnamespace
                     );
    problem  text := CASE
                         WHEN is_new AND lacking IS NOT NULL THEN 'has no column ' || lacking
                         WHEN is_new AND mistyped IS NOT NULL THEN 'has an unsupported type in column ' || mistyped
                         WHEN pg_get_partkeydef(existing) IS DISTINCT FROM 'RANGE (created_at)'
                             THEN 'is not partitioned by a range of created_at'
                     END;
BEGIN
    IF existing IS NOT NULL AND problem IS NOT NULL THEN
        RAISE EXCEPTION 'outbox_partitioned.sql does not fit table outbox, which %; nothing was changed', problem
            USING ERRCODE = 'invalid_table_definition',
                  HINT = 'walpost publishes your table as it is. Use "walpost resend", '
                         '"walpost sql recipe_guard" and "walpost sql recipe_cleanup".';
    END IF;
END;

-- The sequence of a new table's column seq; see outbox.sql.
DO $$
DECLARE
    taken regclass := to_regclass(quote_ident(current_schema()) || '.outbox_seq_seq');
BEGIN
    IF to_regclass(quote_ident(current_schema()) || '.outbox') IS NULL THEN
        -- A renamed outbox may own a sequence of this name, which would be dropped with it.
        IF EXISTS (SELECT FROM pg_depend
                   WHERE classid = 'pg_class'::regclass AND objid = taken AND deptype IN ('a', 'i'))
        THEN
            EXECUTE format('ALTER SEQUENCE %s RENAME TO outbox_seq_%s', taken, taken::oid);
        END IF;
        CREATE SEQUENCE IF NOT EXISTS outbox_seq_seq;
        GRANT USAGE ON SEQUENCE outbox_seq_seq TO PUBLIC;
    END IF;
END
$$;

CREATE TABLE IF NOT EXISTS outbox (
    id            uuid         NOT NULL DEFAULT gen_random_uuid(),
    aggregatetype varchar(200) NOT NULL CHECK (aggregatetype ~ '^[A-Za-z0-9._-]+$'),
    aggregateid   varchar(255) NOT NULL,
    type          varchar(255) NOT NULL,
    payload       jsonb,
    created_at    timestamptz  NOT NULL DEFAULT now(),
    version       bigint,
    resend        boolean,
    seq           bigint       DEFAULT CASE WHEN has_sequence_privilege('outbox_seq_seq'::regclass, 'USAGE')
                                            THEN nextval('outbox_seq_seq') END,
    -- A partitioned table's key must contain the column that it is partitioned by.
    PRIMARY KEY (id, created_at)
) PARTITION BY RANGE (created_at);

-- Adds these columns to an older table; see outbox.sql.
DO $$
BEGIN
    IF (SELECT count(*) < 2 FROM pg_attribute
        WHERE attrelid = 'outbox'::regclass AND attname IN ('version', 'resend'))
    THEN
        -- This lock cancels autovacuum and blocks no insert.
        LOCK outbox IN SHARE UPDATE EXCLUSIVE MODE;
        SET LOCAL lock_timeout = '500ms';
        ALTER TABLE outbox
            ADD COLUMN IF NOT EXISTS version bigint,
            ADD COLUMN IF NOT EXISTS resend boolean;
    END IF;
END
$$;

COMMENT ON TABLE outbox IS 'Events to publish to Kafka. Insert only; see cleanup.sql.';

-- Only an older table whose seq is an identity column gets this trigger. Before Postgres 17, a partition
-- does not share that column, so a direct insert would fail. The trigger draws seq for such inserts.
-- SECURITY DEFINER, so that a writer needs no privilege on the sequence, as with an identity column.
DO $$
DECLARE
    is_identity boolean := attidentity = 'd' FROM pg_attribute
                           WHERE attrelid = 'outbox'::regclass AND attname = 'seq';
BEGIN
    IF current_setting('server_version_num')::integer < 170000
        AND is_identity IS NOT NULL
        AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'outbox'::regclass AND tgname = 'outbox_seq')
    THEN
        CREATE OR REPLACE FUNCTION outbox_next_seq()
        RETURNS trigger
        LANGUAGE plpgsql
        SECURITY DEFINER
        SET search_path = pg_catalog, pg_temp
        AS $body$
        BEGIN
            NEW.seq := nextval(pg_get_serial_sequence(pg_partition_root(TG_RELID)::text, 'seq'));
            RETURN NEW;
        END
        $body$;
        IF is_identity THEN
            LOCK outbox IN SHARE UPDATE EXCLUSIVE MODE;
            SET LOCAL lock_timeout = '500ms';
            CREATE TRIGGER outbox_seq BEFORE INSERT ON outbox
                FOR EACH ROW WHEN (NEW.seq IS NULL) EXECUTE FUNCTION outbox_next_seq();
        END IF;
    END IF;
END
$$;

-- Catches what no other partition takes, so that a late job never makes an insert fail.
CREATE TABLE IF NOT EXISTS outbox_default PARTITION OF outbox DEFAULT;

-- Creates the missing partitions for today and the following days (UTC), and returns their number.
-- Run it daily from your job scheduler.
--
--   SELECT outbox_create_partitions(7);
--
-- A day for which outbox_default already holds rows is skipped with a warning: Postgres would have
-- to move them.
--
-- Run it in a transaction of its own: it locks outbox_default until the commit. Queries queue behind
-- a lock request, so it makes ten short attempts (50 to 500 ms) and then fails with SQLSTATE 55P03.
CREATE OR REPLACE FUNCTION outbox_create_partitions(days_ahead integer DEFAULT 7)
RETURNS integer
LANGUAGE plpgsql
SET lock_timeout = '2s'
SET TimeZone = 'UTC'
AS $$
DECLARE
    missing  date[];
    occupied date[];
    day      date;
BEGIN
    IF days_ahead IS NULL OR days_ahead NOT BETWEEN 0 AND 366 THEN
        RAISE EXCEPTION 'days_ahead must be between 0 and 366, not %', days_ahead
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    -- Serializes partition maintenance and cancels autovacuum; blocks no insert.
    LOCK ONLY outbox, outbox_default IN SHARE UPDATE EXCLUSIVE MODE;
    FOR attempt IN 1 .. 10 LOOP
        occupied := ARRAY(
            SELECT DISTINCT created_at::date FROM outbox_default
            WHERE created_at >= current_date AND created_at < current_date + days_ahead + 1
        );
        missing := ARRAY(
            SELECT current_date + n FROM generate_series(0, days_ahead) AS n
            WHERE to_regclass('outbox_' || to_char(current_date + n, 'YYYYMMDD')) IS NULL
              AND current_date + n <> ALL (occupied)
            ORDER BY n
        );
        BEGIN
            IF missing <> '{}' THEN
                PERFORM set_config('lock_timeout', (50 * attempt)::text, true);
                -- An insert that is already routed to outbox_default fails if its day is attached
                -- meanwhile. Only then must inserts wait.
                IF missing[1] < clock_timestamp() + interval '1 minute' THEN
                    LOCK ONLY outbox;
                END IF;
                -- With this constraint Postgres scans outbox_default once instead of once per day.
                EXECUTE (
                    SELECT format(
                        'ALTER TABLE outbox_default ADD CONSTRAINT outbox_new_days CHECK (%s)',
                        string_agg(format('(created_at < %L OR created_at >= %L)', lower(r), upper(r)), ' AND ')
                    )
                    FROM (
                        -- Consecutive days form one range. Postgres 13 has no range_agg.
                        SELECT daterange(min(d), max(d) + 1) AS r
                        FROM unnest(missing) WITH ORDINALITY AS m (d, n)
                        GROUP BY d - n::integer
                    ) AS ranges
                );
                FOREACH day IN ARRAY missing LOOP
                    -- Unlike CREATE TABLE ... PARTITION OF, attaching does not block the parent.
                    EXECUTE format(
                        'CREATE TABLE %1$I (LIKE outbox INCLUDING ALL EXCLUDING COMMENTS
                             EXCLUDING IDENTITY EXCLUDING INDEXES EXCLUDING STATISTICS) %2$s;
                         ALTER TABLE outbox ATTACH PARTITION %1$I FOR VALUES FROM (%3$L) TO (%4$L)',
                        'outbox_' || to_char(day, 'YYYYMMDD'),
                        (SELECT format('TABLESPACE %I', spcname)
                         FROM pg_class c JOIN pg_tablespace t ON t.oid = c.reltablespace
                         WHERE c.oid = 'outbox'::regclass),
                        day,
                        day + 1
                    );
                    -- Only its owner can drop a partition, and this job may run as an administrator.
                    BEGIN
                        EXECUTE format(
                            'ALTER TABLE %I OWNER TO %s',
                            'outbox_' || to_char(day, 'YYYYMMDD'),
                            (SELECT relowner::regrole FROM pg_class WHERE oid = 'outbox'::regclass)
                        );
                    EXCEPTION WHEN insufficient_privilege THEN
                        NULL;
                    END;
                END LOOP;
                ALTER TABLE outbox_default DROP CONSTRAINT outbox_new_days;
            END IF;
            FOREACH day IN ARRAY occupied LOOP
                RAISE WARNING 'no partition for %: outbox_default already holds rows of that day', day;
            END LOOP;
            RETURN cardinality(missing);
        -- check_violation: the first row of a missing day has just arrived.
        EXCEPTION WHEN lock_not_available OR check_violation THEN
            PERFORM pg_sleep(0.2);
        END;
    END LOOP;
    RAISE EXCEPTION 'lock timeout: a long transaction is using table outbox; no partition was created'
        USING ERRCODE = 'lock_not_available', HINT = 'Retry when it has ended; see pg_stat_activity.';
END
$$;

-- Sends an event again, under the same id: the row is deleted and inserted as it was, with resend
-- true and a new seq, and takes its place in the order of commits. Returns the id, or NULL when there
-- is no such row. Consumers that already have the event detect the duplicate by its id. Use WHERE to
-- select events, ORDER BY for their order in the topic, and LIMIT to throttle:
--
--   SELECT outbox_resend(id) FROM outbox WHERE aggregateid = '4711' ORDER BY version, seq;
CREATE OR REPLACE FUNCTION outbox_resend(event_id outbox.id%TYPE)
RETURNS outbox.id%TYPE
LANGUAGE plpgsql
AS $$
DECLARE
    names  text;
    kept   text;
    resent outbox.id%TYPE;
BEGIN
    -- Columns of your own are kept too; generated ones and this file's seq get new values.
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
    LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
    WHERE attrelid = 'outbox'::regclass AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
      AND (attname = 'seq'
           AND (attidentity = 'd' OR pg_get_expr(adbin, adrelid) LIKE '%has_sequence_privilege%')) IS NOT TRUE;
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

PERFORM outbox_create_partitions(7);

END
$install$;
