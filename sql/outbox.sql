-- The outbox table, with the column names that the router expects by default.
--
-- Requires: nothing.
-- Run as:   the owner of your application's tables.
--
-- Write to it in the same transaction as the change that the event describes:
--
--   BEGIN;
--   UPDATE orders SET state = 'paid' WHERE id = 4711;
--   INSERT INTO outbox (aggregatetype, aggregateid, type, payload)
--   VALUES ('order', '4711', 'OrderPaid', '{"id": 4711, "state": "paid"}');
--   COMMIT;
--
-- The event goes to topic outbox.event.order with key 4711, so all events of one order stay in
-- order, and carries the row's id in header "id".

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
                         WHEN pg_get_partkeydef(existing) IS NOT NULL THEN 'is partitioned'
                     END;
BEGIN
    IF existing IS NOT NULL AND problem IS NOT NULL THEN
        RAISE EXCEPTION 'outbox.sql does not fit table outbox, which %; nothing was changed', problem
            USING ERRCODE = 'invalid_table_definition',
                  HINT = 'walpost publishes your table as it is. Use "walpost resend", '
                         '"walpost sql recipe_guard" and "walpost sql recipe_cleanup".';
    END IF;
END;

-- The sequence of a new table's column seq. Every role may draw from it, so writers need no grant. No
-- table owns it, because copies and children of the outbox share it, and may outlive the outbox.
-- A dump of single tables must therefore name it too.
--
-- seq is NULL in a copy made without INCLUDING DEFAULTS, and for a writer that has lost its privilege
-- on the sequence, as after pg_restore --no-privileges. If your own seq is an identity column, a copy
-- needs INCLUDING IDENTITY, and a child needs a default for seq.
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
    -- Identifies the event; consumers use it to detect duplicates. UUIDv7 is time-ordered, which
    -- keeps the primary key index compact: generate it in the application if you can, or change the
    -- default to uuidv7() on Postgres 18.
    id            uuid         NOT NULL DEFAULT gen_random_uuid(),
    -- Becomes part of the topic name, so it is restricted to what Kafka accepts.
    aggregatetype varchar(200) NOT NULL CHECK (aggregatetype ~ '^[A-Za-z0-9._-]+$'),
    -- The record's key: events with the same key stay in order.
    aggregateid   varchar(255) NOT NULL,
    -- Sent only if table.fields.additional.placement names it, for example type:header:eventType.
    type          varchar(255) NOT NULL,
    -- The record's value. NULL is a tombstone: "the aggregate is gone". jsonb orders members and
    -- drops white space; use json or text where every byte counts, bytea for what is not text.
    payload       jsonb,
    -- Keep the default: cleanup.sql and guards.sql depend on it.
    created_at    timestamptz  NOT NULL DEFAULT now(),
    -- The aggregate's version after the change, from 1 on, for consumers that must miss none. Sent
    -- like type: version:header:version.
    version       bigint,
    -- Set by outbox_resend. Sent like type: resend:header:resend.
    resend        boolean,
    -- Orders the events of a recovery. That is commit order for each aggregate if your transactions
    -- lock the aggregate's row before they insert, as the UPDATE above does. Leave it out of inserts.
    -- It is NULL if the privilege on the sequence has been revoked, so that no insert fails for it.
    seq           bigint       DEFAULT CASE WHEN has_sequence_privilege('outbox_seq_seq'::regclass, 'USAGE')
                                            THEN nextval('outbox_seq_seq') END,
    PRIMARY KEY (id)
);

-- Adds these columns to an older table, but not seq; see docs/outbox-reference.md#sequence-column.
-- Inserts queue behind the lock request, so behind a long transaction it fails with a lock timeout; run
-- the file again.
DO $$
BEGIN
    IF (SELECT count(*) < 3 FROM pg_attribute
        WHERE attrelid = 'outbox'::regclass AND attname IN ('created_at', 'version', 'resend'))
    THEN
        -- This lock cancels autovacuum and blocks no insert.
        LOCK outbox IN SHARE UPDATE EXCLUSIVE MODE;
        SET LOCAL lock_timeout = '500ms';
        ALTER TABLE outbox
            ADD COLUMN IF NOT EXISTS created_at timestamptz NOT NULL DEFAULT now(),
            ADD COLUMN IF NOT EXISTS version bigint,
            ADD COLUMN IF NOT EXISTS resend boolean;
    END IF;
END
$$;

COMMENT ON TABLE outbox IS 'Events to publish to Kafka. Insert only; see cleanup.sql.';

-- Indexes: none but the primary key. walpost delivers from the write-ahead log, so an index would
-- only slow your inserts down. The initial snapshot, a recovery and each background verification read
-- every page of this table, and no index replaces that scan. Keep the table small with cleanup.sql,
-- which adds the index on created_at that deleting in batches needs.

-- Rows are never updated, so pages are filled completely. Autovacuum is triggered by a fixed row
-- count instead of a scale factor, and runs without a cost delay because the table stays small.
ALTER TABLE outbox SET (
    fillfactor = 100,
    autovacuum_vacuum_scale_factor = 0,
    autovacuum_vacuum_threshold = 10000,
    autovacuum_vacuum_insert_scale_factor = 0,
    autovacuum_vacuum_insert_threshold = 100000,
    autovacuum_analyze_scale_factor = 0,
    autovacuum_analyze_threshold = 100000,
    autovacuum_vacuum_cost_delay = 0
);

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

END
$install$;

-- The table may also stay empty for ever: delete the row again in the transaction that inserted it.
-- The insert is in the log, and that is all walpost needs. Rows that are gone cannot be looked at or
-- sent again, and neither a snapshot nor a recovery from a lost slot finds them.
