-- Removing old events: in batches, or by whole partitions.
--
-- Requires: outbox.sql or outbox_partitioned.sql. For another table, or one with a sent marker, use
--           recipe_cleanup.sql.
-- Run as:   the owner of the table. This file only installs; run what it installs from a job. Running
--           the file again restores an object that a migration has dropped.
--
-- While the slot is intact, cleanup cannot lose events: walpost reads the WAL, which the slot retains
-- until the events are delivered. If the slot is lost, `walpost recover` needs the rows, and the cutoff
-- that is recorded here tells it whether they are complete. Keep rows for longer than your longest
-- outage, and for as long as you want to verify, inspect or resend them.

-- The rest of this file is one statement, so that an error changes nothing, even in a client that
-- continues after errors.
DO $install$
BEGIN

-- A first installation needs the layout of outbox.sql. Another table may have a sent marker, and these
-- routines delete by age alone.
IF (SELECT count(*) < 6 FROM pg_attribute
    WHERE attrelid = to_regclass('outbox')
      AND (attname IN ('id', 'aggregatetype', 'aggregateid', 'type', 'payload')
           OR attname = 'created_at' AND atttypid IN ('timestamptz'::regtype, 'timestamp'::regtype)))
   AND NOT EXISTS (SELECT FROM pg_proc
                   WHERE proname IN ('outbox_delete_older_than', 'outbox_drop_partitions_older_than')
                     AND pronamespace = quote_ident(current_schema())::regnamespace)
THEN
    RAISE EXCEPTION 'cleanup.sql needs a table outbox with id, aggregatetype, aggregateid, type, payload and a timestamp created_at; nothing was changed'
        USING ERRCODE = 'invalid_table_definition',
              HINT = 'For another table, fill in the output of "walpost sql recipe_cleanup".';
END IF;

-- The index for batched deletes; guards.sql uses it too. Building it blocks inserts, so on a large
-- table create it first with CREATE INDEX CONCURRENTLY, under the same name. Behind a long transaction
-- this block fails with a lock timeout; run the file again.
DO $$
DECLARE
    home regnamespace := relnamespace FROM pg_class WHERE oid = 'outbox'::regclass;
BEGIN
    -- CREATE INDEX IF NOT EXISTS would lock the table even if the index exists.
    IF to_regclass(home || '.outbox_created_at_aggregateid') IS NULL THEN
        -- This lock cancels autovacuum and blocks no insert.
        LOCK outbox IN SHARE UPDATE EXCLUSIVE MODE;
        SET LOCAL lock_timeout = '500ms';
        CREATE INDEX outbox_created_at_aggregateid ON outbox (created_at, aggregateid);
    END IF;
    BEGIN
        SET LOCAL lock_timeout = '100ms';
        EXECUTE format('DROP INDEX IF EXISTS %s.outbox_created_at', home);
    EXCEPTION WHEN lock_not_available THEN
        RAISE WARNING 'redundant index outbox_created_at is in use; drop it later';
    END;

    -- One row, in the schema of the outbox: events older than cutoff may have been deleted. `walpost
    -- reconcile` and a recovery read it, and apply it only to the table named outbox. The name must
    -- not match a table.include.list such as public.outbox.*
    -- deleted counts the rows that this file's routines have deleted. A recovery compares it with the
    -- server's statistics, to notice other deletes.
    EXECUTE format(
        'CREATE TABLE IF NOT EXISTS %1$s.walpost_cleanup (
             singleton   boolean     PRIMARY KEY DEFAULT true CHECK (singleton),
             cutoff      timestamptz NOT NULL,
             recorded_at timestamptz NOT NULL DEFAULT now(),
             deleted     bigint      NOT NULL DEFAULT 0
         );
         GRANT SELECT ON %1$s.walpost_cleanup TO PUBLIC;
         GRANT INSERT, UPDATE ON %1$s.walpost_cleanup TO %2$s',
        home,
        (SELECT relowner::regrole FROM pg_class WHERE oid = 'outbox'::regclass)
    );
    IF NOT EXISTS (SELECT FROM pg_attribute
                   WHERE attrelid = to_regclass(home || '.walpost_cleanup') AND attname = 'deleted')
    THEN
        SET LOCAL lock_timeout = '500ms';
        EXECUTE format('ALTER TABLE %s.walpost_cleanup ADD deleted bigint NOT NULL DEFAULT 0', home);
    END IF;
END
$$;

-- Records that events older than cutoff may be deleted; the cutoff never moves back. Both routines
-- below do this themselves. Call it first if you delete events in another way:
--
--   SELECT outbox_record_cutoff(now() - interval '7 days');
--
-- SECURITY DEFINER, so that a cleanup job needs privileges on the outbox only.
CREATE OR REPLACE FUNCTION outbox_record_cutoff(cutoff timestamptz)
RETURNS void
LANGUAGE plpgsql
SECURITY DEFINER
AS $$
DECLARE
    caller name := coalesce(nullif(pg_catalog.current_setting('role'), 'none'), session_user::text);
BEGIN
    IF NOT pg_catalog.has_table_privilege(caller, 'outbox', 'DELETE') THEN
        RAISE EXCEPTION 'permission denied: recording a cutoff requires DELETE on table outbox'
            USING ERRCODE = 'insufficient_privilege';
    END IF;
    IF cutoff IS NULL OR NOT pg_catalog.isfinite(cutoff) OR cutoff > pg_catalog.clock_timestamp() THEN
        RAISE EXCEPTION 'cutoff must be a timestamp in the past'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    INSERT INTO walpost_cleanup AS c VALUES (true, cutoff)
    ON CONFLICT (singleton) DO UPDATE SET cutoff = excluded.cutoff, recorded_at = excluded.recorded_at
    WHERE c.cutoff < excluded.cutoff;
END
$$;

GRANT EXECUTE ON FUNCTION outbox_record_cutoff TO PUBLIC;

-- Records that this transaction has deleted so many rows, all older than the recorded cutoff. Both
-- routines below do this themselves.
CREATE OR REPLACE FUNCTION outbox_record_deletes(row_count bigint)
RETURNS void
LANGUAGE plpgsql
SECURITY DEFINER
AS $$
DECLARE
    caller name := coalesce(nullif(pg_catalog.current_setting('role'), 'none'), session_user::text);
BEGIN
    IF NOT pg_catalog.has_table_privilege(caller, 'outbox', 'DELETE') THEN
        RAISE EXCEPTION 'permission denied: recording deletes requires DELETE on table outbox'
            USING ERRCODE = 'insufficient_privilege';
    END IF;
    UPDATE walpost_cleanup SET deleted = deleted + row_count WHERE singleton AND row_count > 0;
END
$$;

GRANT EXECUTE ON FUNCTION outbox_record_deletes TO PUBLIC;

-- Deletes rows older than max_age, batch_size at a time, each batch in its own transaction, so
-- that locks and snapshots are short-lived. Locked rows are left for the next run.
--
--   CALL outbox_delete_older_than(interval '7 days');
--
-- Not inside a transaction block, since it commits.
CREATE OR REPLACE PROCEDURE outbox_delete_older_than(
    max_age    interval,
    batch_size integer DEFAULT 5000
)
LANGUAGE plpgsql
AS $$
DECLARE
    until   timestamptz := now() - max_age;
    batch   record;
    deleted boolean;
    counted bigint;
BEGIN
    IF max_age IS NULL OR max_age < interval '0' THEN
        RAISE EXCEPTION 'max_age must not be negative'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF batch_size IS NULL OR batch_size < 1 THEN
        RAISE EXCEPTION 'batch_size must be at least 1'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    PERFORM outbox_record_cutoff(until);
    COMMIT;
    LOOP
        deleted := false;
        -- One scan lists many batches. A scan per batch would pass all rows deleted so far, for as
        -- long as an older transaction can still see them.
        FOR batch IN
            SELECT tableoid AS partition, array_agg(ctid) AS tids
            FROM (
                SELECT tableoid, ctid, row_number() OVER () - 1 AS n
                FROM (
                    SELECT tableoid, ctid FROM outbox
                    WHERE created_at < until ORDER BY created_at LIMIT 2000000
                ) AS oldest
            ) AS numbered
            GROUP BY n / batch_size, tableoid
            ORDER BY min(n)
        LOOP
            -- TID scans only, whatever the statistics suggest.
            SET LOCAL enable_seqscan = off;
            SET LOCAL enable_indexscan = off;
            SET LOCAL enable_bitmapscan = off;
            DELETE FROM outbox
            WHERE tableoid = batch.partition AND created_at < until AND ctid = ANY (ARRAY(
                SELECT ctid FROM outbox
                WHERE tableoid = batch.partition AND created_at < until AND ctid = ANY (batch.tids)
                FOR UPDATE SKIP LOCKED
            ));
            GET DIAGNOSTICS counted = ROW_COUNT;
            deleted := deleted OR counted > 0;
            PERFORM outbox_record_deletes(counted);
            COMMIT;
        END LOOP;
        EXIT WHEN NOT deleted;
    END LOOP;
END
$$;

-- Drops the partitions of outbox_partitioned.sql whose every row is older than max_age, and returns
-- their number. It also deletes such rows from the default partition.
--
--   SELECT outbox_drop_partitions_older_than(interval '7 days');
--
-- Run it in a transaction of its own: dropping locks the outbox until the commit. Inserts queue behind
-- a lock request, so it makes ten short attempts (50 to 500 ms) and then fails with SQLSTATE 55P03.
CREATE OR REPLACE FUNCTION outbox_drop_partitions_older_than(max_age interval)
RETURNS integer
LANGUAGE plpgsql
SET lock_timeout = '2s'
AS $$
DECLARE
    until    timestamptz := now() - max_age;
    fallback regclass := nullif(partdefid, 0) FROM pg_partitioned_table WHERE partrelid = 'outbox'::regclass;
    removed  bigint := 0;
    expired  regclass[];
BEGIN
    IF max_age IS NULL OR max_age < interval '0' THEN
        RAISE EXCEPTION 'max_age must not be negative'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF NOT EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid = 'outbox'::regclass) THEN
        RETURN 0;
    END IF;
    -- Serializes partition maintenance and blocks no insert.
    LOCK ONLY outbox IN SHARE UPDATE EXCLUSIVE MODE;
    IF fallback IS NOT NULL THEN
        EXECUTE format('DELETE FROM %s WHERE created_at < $1', fallback) USING until;
        GET DIAGNOSTICS removed = ROW_COUNT;
    END IF;
    -- Written directly: the owner may run this on behalf of a role without privileges.
    INSERT INTO walpost_cleanup AS c
    VALUES (true, CASE WHEN removed > 0 THEN until ELSE date_trunc('day', until, 'UTC') END)
    ON CONFLICT (singleton) DO UPDATE SET cutoff = excluded.cutoff, recorded_at = excluded.recorded_at
    WHERE c.cutoff < excluded.cutoff;
    IF removed > 0 THEN
        UPDATE walpost_cleanup SET deleted = deleted + removed WHERE singleton;
    END IF;

    SELECT array_agg(c.oid ORDER BY c.relname) INTO expired
    FROM pg_inherits i
    JOIN pg_class c ON c.oid = i.inhrelid
    WHERE i.inhparent = 'outbox'::regclass
      AND c.relname ~ '^outbox_[0-9]{8}$'
      AND c.relname < 'outbox_' || to_char(until AT TIME ZONE 'UTC', 'YYYYMMDD');
    IF expired IS NULL THEN
        RETURN 0;
    END IF;
    -- Cancels autovacuum, which takes longer than any attempt below waits.
    EXECUTE format('LOCK %s IN SHARE UPDATE EXCLUSIVE MODE', array_to_string(expired || fallback, ', '));
    FOR attempt IN 1 .. 10 LOOP
        BEGIN
            PERFORM set_config('lock_timeout', (50 * attempt)::text, true);
            EXECUTE format('DROP TABLE %s', array_to_string(expired, ', '));
            RETURN cardinality(expired);
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(0.2);
        END;
    END LOOP;
    RAISE EXCEPTION 'lock timeout: a long transaction is using table outbox; no partition was dropped'
        USING ERRCODE = 'lock_not_available', HINT = 'Retry when it has ended; see pg_stat_activity.';
END
$$;

-- Makes the routines independent of the caller's search_path. A procedure that commits cannot have
-- a SET clause, so its names are qualified instead.
DO $$
DECLARE
    home regnamespace := relnamespace FROM pg_class WHERE oid = 'outbox'::regclass;
    body text := pg_get_functiondef('outbox_delete_older_than(interval, integer)'::regprocedure);
BEGIN
    body := replace(body, 'FROM outbox', format('FROM %s.outbox', home));
    EXECUTE replace(body, 'PERFORM outbox_', format('PERFORM %I.outbox_', current_schema()));
    EXECUTE format(
        'ALTER FUNCTION outbox_drop_partitions_older_than SET search_path = %1$s, pg_temp;
         ALTER FUNCTION outbox_record_cutoff SET search_path = %1$s, pg_temp;
         ALTER FUNCTION outbox_record_deletes SET search_path = %1$s, pg_temp',
        home
    );
END
$$;

-- The cleanup belongs to the owner of the outbox, also if an administrator installs it. Otherwise that
-- owner could not run this file again, and the SECURITY DEFINER routines would run as the administrator.
DO $$
DECLARE
    home   regnamespace := relnamespace FROM pg_class WHERE oid = 'outbox'::regclass;
    keeper regrole := relowner FROM pg_class WHERE oid = 'outbox'::regclass;
    object text;
BEGIN
    SET LOCAL lock_timeout = '500ms';
    FOR object IN
        SELECT 'TABLE ' || oid::regclass FROM pg_class
        WHERE relnamespace = home AND relname = 'walpost_cleanup' AND relowner <> keeper
        UNION ALL SELECT 'ROUTINE ' || oid::regprocedure FROM pg_proc
        WHERE pronamespace = quote_ident(current_schema())::regnamespace AND proowner <> keeper
          AND proname IN ('outbox_record_cutoff', 'outbox_record_deletes', 'outbox_delete_older_than',
                          'outbox_drop_partitions_older_than')
    LOOP
        EXECUTE format('ALTER %s OWNER TO %s', object, keeper);
    END LOOP;
EXCEPTION WHEN insufficient_privilege THEN
    -- The cleanup also works without this.
    NULL;
END
$$;

END
$install$;
