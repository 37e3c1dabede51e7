-- The inbox: each event takes effect once in each consumer, in the order of its aggregate's
-- versions.
--
-- Requires: nothing. Install it in the database that the consumer writes to.
-- Run as:   the owner of the consumer's tables. A consumer that is another role needs
--
--   GRANT SELECT, INSERT, UPDATE, DELETE ON inbox, inbox_aggregate, inbox_waiting TO billing;
--
-- Call inbox_accept inside the transaction that applies the event, apply each row that comes back,
-- commit, and only then commit the Kafka offset:
--
--   BEGIN;
--   SELECT * FROM inbox_accept('billing', :id, :value, :key, :version);
--   -- one INSERT, UPDATE, … of yours for each row: none, one, or several
--   COMMIT;
--
-- A rollback also undoes the inbox entry, so the event is applied when it is redelivered. Use READ
-- COMMITTED, the default; under REPEATABLE READ, a conflict with a concurrent session raises
-- SQLSTATE 40001 and the transaction must be retried.
--
-- A walpost sink also keeps its Kafka offsets in the table inbox, under the consumer name
-- '__walpost.offsets:<name>'. Without those rows, a sink that has run before stops.

-- The rest of this file is one statement, so that an error changes nothing, even in a client that
-- continues after errors.
DO $install$
BEGIN

-- A table of the same name may be the application's.
DECLARE
    other text := min(name)
        FROM (VALUES
            ('inbox', '{consumer, event_id, digest, applied_at}'),
            ('inbox_aggregate', '{consumer, aggregate, version, event_id}'),
            ('inbox_waiting', '{consumer, aggregate, version, event_id, event, since}')
        ) AS own (name, columns), to_regclass(quote_ident(current_schema()) || '.' || name) AS existing
        WHERE existing IS NOT NULL
          AND NOT columns::name[] <@ ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = existing);
BEGIN
    IF other IS NOT NULL THEN
        RAISE EXCEPTION 'inbox.sql does not fit table %, which has other columns; nothing was changed', other
            USING ERRCODE = 'invalid_table_definition',
                  HINT = 'Install it in another schema, and put that first in the search_path of the role that uses it.';
    END IF;
END;

-- Identifiers are compared byte by byte. An update of the operating system's collations can then not
-- damage the index that keeps an event from taking effect twice.
CREATE TABLE IF NOT EXISTS inbox (
    consumer   text        COLLATE "C" NOT NULL,
    event_id   text        COLLATE "C" NOT NULL,
    -- SHA-256 of the event, which may not change under its id.
    digest     bytea,
    applied_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (consumer, event_id)
);

COMMENT ON TABLE inbox IS 'Events that were applied, or skipped as outdated.';

-- Both statements would lock the table even with IF NOT EXISTS, and so block consumers behind a long
-- transaction. If the lock times out, run this file again.
DO $$
DECLARE
    timeout text := current_setting('lock_timeout');
BEGIN
    PERFORM set_config('lock_timeout', '2s', true);
    -- A hash of the record's key, if the consumer passes one. It may not change under an id either.
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'inbox'::regclass AND attname = 'key_hash') THEN
        ALTER TABLE inbox ADD COLUMN key_hash integer;
    END IF;
    -- For inbox_delete_older_than.
    IF to_regclass(quote_ident(current_schema()) || '.inbox_applied_at') IS NULL THEN
        CREATE INDEX inbox_applied_at ON inbox (consumer, applied_at);
    END IF;
    PERFORM set_config('lock_timeout', timeout, true);
END
$$;

CREATE TABLE IF NOT EXISTS inbox_aggregate (
    consumer  text   COLLATE "C" NOT NULL,
    aggregate text   COLLATE "C" NOT NULL,
    -- 0 while only later versions have come.
    version   bigint NOT NULL,
    -- The event that brought it there; NULL after a repair.
    event_id  text   COLLATE "C",
    PRIMARY KEY (consumer, aggregate)
);

COMMENT ON TABLE inbox_aggregate IS 'The version that each aggregate has reached in each consumer.';

CREATE TABLE IF NOT EXISTS inbox_waiting (
    consumer  text        COLLATE "C" NOT NULL,
    aggregate text        COLLATE "C" NOT NULL,
    version   bigint      NOT NULL,
    event_id  text        COLLATE "C" NOT NULL,
    event     text,
    since     timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (consumer, aggregate, version)
);

COMMENT ON TABLE inbox_waiting IS 'Events that came before an earlier version of their aggregate.';

DO $$
BEGIN
    IF to_regtype(quote_ident(current_schema()) || '.inbox_event') IS NULL THEN
        CREATE TYPE inbox_event AS (event_id text, version bigint, event text);
    END IF;
END
$$;

-- Part of inbox_accept: whether the indexes take these identifiers.
CREATE OR REPLACE FUNCTION inbox_fits(me text, id text, key text)
RETURNS boolean
LANGUAGE sql
IMMUTABLE
AS $$ SELECT octet_length(me) + greatest(octet_length(id), octet_length(key)) <= 2600 $$;

-- Part of inbox_accept: whether the event is new to the consumer. A known one must be the same.
CREATE OR REPLACE FUNCTION inbox_record(me text, id text, event text)
RETURNS boolean
LANGUAGE plpgsql
AS $$
DECLARE
    its_digest bytea := sha256(convert_to(event, 'UTF8'));
    known      bytea;
BEGIN
    INSERT INTO inbox (consumer, event_id, digest) VALUES (me, id, its_digest) ON CONFLICT DO NOTHING;
    IF FOUND THEN
        RETURN true;
    END IF;
    SELECT digest INTO known FROM inbox WHERE consumer = me AND event_id = id;
    IF NOT FOUND THEN
        -- Cleaned up in this very moment, or out of sight behind a policy.
        RAISE EXCEPTION 'event "%" is in the inbox but not visible to this transaction', id
            USING ERRCODE = 'serialization_failure', HINT = 'Retry the transaction.';
    ELSIF known IS DISTINCT FROM its_digest THEN
        RAISE EXCEPTION 'event "%" was already received by consumer "%" with different content', id, me
            USING ERRCODE = 'WP001';
    END IF;
    RETURN false;
END
$$;

-- Part of inbox_accept: the events that waited for the version that the aggregate has reached.
CREATE OR REPLACE FUNCTION inbox_release(me text, key text)
RETURNS SETOF inbox_event
LANGUAGE plpgsql
AS $$
DECLARE
    reached inbox_aggregate;
    waiting inbox_waiting;
    is_new  boolean;
BEGIN
    SELECT * INTO reached FROM inbox_aggregate WHERE consumer = me AND aggregate = key;
    FOR waiting IN
        SELECT * FROM inbox_waiting WHERE consumer = me AND aggregate = key ORDER BY version
    LOOP
        EXIT WHEN waiting.version - 1 > reached.version;
        IF waiting.version = reached.version AND waiting.event_id <> reached.event_id THEN
            RAISE EXCEPTION 'events "%" and "%" both claim version %',
                    reached.event_id, waiting.event_id, waiting.version
                USING ERRCODE = 'WP001';
        END IF;
        DELETE FROM inbox_waiting
        WHERE consumer = me AND aggregate = key AND version = waiting.version;
        is_new := inbox_record(me, waiting.event_id, waiting.event);
        -- A snapshot or a repair may have overtaken it.
        CONTINUE WHEN waiting.version <= reached.version;
        IF is_new THEN
            RETURN NEXT ROW(waiting.event_id, waiting.version, waiting.event)::inbox_event;
        END IF;
        reached.version := waiting.version;
        reached.event_id := waiting.event_id;
    END LOOP;
    UPDATE inbox_aggregate SET version = reached.version, event_id = reached.event_id
    WHERE consumer = me AND aggregate = key;
END
$$;

-- Records an event and returns the events to apply now, in order:
--
--   the event itself    when it is new and has no version, or the next one of its aggregate;
--                       then all that waited for that one
--   nothing             when it is known, or no newer than its aggregate
--   nothing for now     when an earlier version is still missing
--
-- SQLSTATE WP001 means that the id was already received with different content, or that another
-- event has the same version. The event may be any text, as long as it is the same at each
-- delivery. With snapshot => true it holds the aggregate's full state and does not wait for earlier
-- versions.
--
-- Without an event, inbox_accept('billing', NULL, aggregate => '4711') returns what is due.
CREATE OR REPLACE FUNCTION inbox_accept(
    consumer  text,
    event_id  text,
    event     text    DEFAULT NULL,
    aggregate text    DEFAULT NULL,
    version   bigint  DEFAULT NULL,
    snapshot  boolean DEFAULT false
)
RETURNS SETOF inbox_event
LANGUAGE plpgsql
AS $$
#variable_conflict use_column
DECLARE
    -- Names that no column has, and the tables' collation, whatever the arguments come with.
    me      text COLLATE "C" := consumer;
    id      text COLLATE "C" := event_id;
    key     text COLLATE "C" := aggregate;
    content text COLLATE "C" := event;
    its     bigint := version;
    reached inbox_aggregate;
BEGIN
    IF me IS NULL OR id IS NULL AND (key IS NULL OR content IS NOT NULL OR its IS NOT NULL) THEN
        RAISE EXCEPTION 'consumer and event_id must not be null'
            USING ERRCODE = 'invalid_parameter_value',
                  HINT = 'To fetch the events that are due, pass only consumer and aggregate.';
    ELSIF its < 1 OR its IS NOT NULL AND key IS NULL THEN
        RAISE EXCEPTION 'version must be at least 1 and come with its aggregate'
            USING ERRCODE = 'invalid_parameter_value';
    ELSIF NOT inbox_fits(me, id, key) THEN
        RAISE EXCEPTION 'event_id or aggregate is too long for an index: 2600 bytes with consumer'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;

    -- Kafka will be told next that the event is done, so a crash must not undo this transaction.
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;

    IF id IS NOT NULL AND its IS NULL THEN
        IF inbox_record(me, id, content) THEN
            RETURN NEXT ROW(id, its, content)::inbox_event;
        END IF;
        RETURN;
    END IF;

    -- Sessions with events of one aggregate take turns here, before they touch anything else, so
    -- that no two wait for each other. It is a write, so that REPEATABLE READ notices.
    INSERT INTO inbox_aggregate AS a (consumer, aggregate, version) VALUES (me, key, 0)
    ON CONFLICT (consumer, aggregate) DO UPDATE SET version = a.version
    RETURNING a.* INTO reached;

    IF id IS NOT NULL THEN
        IF NOT inbox_record(me, id, content) THEN
            RETURN;
        ELSIF its <= reached.version THEN
            IF its = reached.version AND id <> reached.event_id THEN
                RAISE EXCEPTION 'events "%" and "%" both claim version %', reached.event_id, id, its
                    USING ERRCODE = 'WP001';
            END IF;
            RETURN;
        ELSIF its - 1 > reached.version AND snapshot IS NOT TRUE THEN
            -- It waits instead, and has not taken effect yet.
            DELETE FROM inbox WHERE consumer = me AND event_id = id;
            INSERT INTO inbox_waiting AS w (consumer, aggregate, version, event_id, event)
            VALUES (me, key, its, id, content)
            ON CONFLICT (consumer, aggregate, version) DO UPDATE SET since = w.since
                WHERE (w.event_id, w.event) IS NOT DISTINCT FROM (id, content);
            IF NOT FOUND THEN
                RAISE EXCEPTION 'event "%" claims version %, for which another event waits', id, its
                    USING ERRCODE = 'WP001';
            END IF;
        ELSE
            UPDATE inbox_aggregate SET version = its, event_id = id
            WHERE consumer = me AND aggregate = key;
            reached.version := its;
            RETURN NEXT ROW(id, its, content)::inbox_event;
        END IF;
    END IF;
    -- Also after an event that waits: a repair may have made earlier ones due.
    IF (SELECT version - 1 FROM inbox_waiting WHERE consumer = me AND aggregate = key
        ORDER BY version LIMIT 1) <= reached.version THEN
        RETURN QUERY SELECT * FROM inbox_release(me, key);
    END IF;
END
$$;

-- Part of inbox_accept_all: its events as rows.
CREATE OR REPLACE FUNCTION inbox_events(events jsonb)
RETURNS TABLE (place bigint, id text, key text, its bigint, event text)
LANGUAGE sql
IMMUTABLE
AS $$
    SELECT place, e ->> 'id', e ->> 'key', (e ->> 'version')::bigint, (e -> 'event')::text
    FROM jsonb_array_elements(events) WITH ORDINALITY AS elements (e, place)
$$;

-- Batch form of inbox_accept, several times faster. The events are an array of
--
--   {"id": "E1", "event": {…}, "key": "4711", "version": 1}
--
-- "key" and "version" are optional. Each returned row has the 1-based array index of its event, or
-- of the event that released it; only an event that had waited includes its text. An optional
-- integer "key_hash" distinguishes events with the same id and content: a mismatch raises WP001.
CREATE OR REPLACE FUNCTION inbox_accept_all(consumer text, events jsonb, snapshot boolean DEFAULT false)
RETURNS TABLE (place bigint, event_id text, version bigint, event text)
LANGUAGE plpgsql
AS $$
#variable_conflict use_column
DECLARE
    me        text COLLATE "C" := consumer;
    -- All are new and the next ones of their aggregates, as far as is known.
    regular   boolean;
    versioned boolean;
    hashed    record;
    known     inbox;
BEGIN
    -- What is wrong with an event is said by inbox_accept.
    SELECT bool_and((id IS NOT NULL AND (its IS NULL OR its >= 1 AND key IS NOT NULL)
                     AND inbox_fits(me, id, key)) IS TRUE),
           bool_or(its IS NOT NULL)
    INTO regular, versioned
    FROM inbox_events(events);

    IF regular AND versioned THEN
        -- Taking turns, as there.
        INSERT INTO inbox_aggregate AS a (consumer, aggregate, version)
        SELECT DISTINCT me, key, 0 FROM inbox_events(events) WHERE its IS NOT NULL ORDER BY key
        ON CONFLICT (consumer, aggregate) DO UPDATE SET version = a.version;

        -- OFFSET has each aggregate looked up by itself. The planner would rather read all of a consumer's,
        -- where it thinks that there are few.
        SELECT bool_and(CASE WHEN snapshot THEN its > greatest(version, before) ELSE its - version = number END
                        AND NOT EXISTS (SELECT FROM inbox_waiting WHERE consumer = me AND aggregate = key OFFSET 0))
        INTO regular
        FROM (
            SELECT key, its, row_number() OVER earlier AS number, lag(its) OVER earlier AS before
            FROM inbox_events(events) WHERE its IS NOT NULL
            WINDOW earlier AS (PARTITION BY key ORDER BY place)
        ) AS asked,
        LATERAL (SELECT version FROM inbox_aggregate WHERE consumer = me AND aggregate = key OFFSET 0) AS reached;
    END IF;

    IF regular THEN
        -- As there, for what Kafka will be told next.
        IF current_setting('synchronous_commit') = 'off' THEN
            PERFORM set_config('synchronous_commit', 'on', true);
        END IF;
        BEGIN
            INSERT INTO inbox (consumer, event_id, digest, key_hash)
            SELECT me, e ->> 'id', sha256(convert_to((e -> 'event')::text, 'UTF8')), (e -> 'key_hash')::integer
            FROM (SELECT jsonb_array_elements(events)) AS elements (e);
            IF versioned THEN
                INSERT INTO inbox_aggregate (consumer, aggregate, version, event_id)
                SELECT DISTINCT ON (key) me, key, its, id FROM inbox_events(events)
                WHERE its IS NOT NULL ORDER BY key, place DESC
                ON CONFLICT (consumer, aggregate) DO UPDATE
                SET version = excluded.version, event_id = excluded.event_id;
            END IF;
            RETURN QUERY SELECT place, id, its, NULL::text FROM inbox_events(events);
            RETURN;
        EXCEPTION WHEN unique_violation THEN
            -- One is known.
        END;
    END IF;

    RETURN QUERY
    SELECT place, due.event_id, due.version, CASE WHEN due.event_id <> id THEN due.event END
    FROM inbox_events(events), LATERAL inbox_accept(me, id, event, key, its, snapshot) AS due;

    FOR hashed IN
        SELECT (e ->> 'id') COLLATE "C" AS id, (e -> 'key_hash')::integer AS key_hash
        FROM jsonb_array_elements(events) AS e WHERE e ? 'key_hash'
    LOOP
        SELECT * INTO known FROM inbox WHERE consumer = me AND event_id = hashed.id;
        IF known.key_hash <> hashed.key_hash THEN
            RAISE EXCEPTION 'event "%" was already received by consumer "%" with a different key', hashed.id, me
                USING ERRCODE = 'WP001';
        ELSIF known.key_hash IS NULL AND known.applied_at = now() THEN
            UPDATE inbox SET key_hash = hashed.key_hash WHERE consumer = me AND event_id = hashed.id;
        END IF;
    END LOOP;
END
$$;

-- Sets an aggregate's version after its projection was repaired in the same transaction, if the
-- aggregate is still at the version that was observed (NULL: nothing was there to observe) and the
-- new one is not older. Waiting events up to that version are discarded. Then ask inbox_accept for
-- what is due; a sink does that by itself.
CREATE OR REPLACE FUNCTION inbox_repair(
    consumer  text,
    aggregate text,
    observed  bigint,
    version   bigint
)
RETURNS boolean
LANGUAGE plpgsql
AS $$
#variable_conflict use_column
DECLARE
    me     text COLLATE "C" := consumer;
    key    text COLLATE "C" := aggregate;
    mended bigint := version;
BEGIN
    IF mended IS NULL OR mended < 1 THEN
        RAISE EXCEPTION 'version must be at least 1'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF coalesce(observed, 0) = 0 THEN
        -- An aggregate that never came is at version 0. One that comes in this moment is looked at too.
        INSERT INTO inbox_aggregate AS reached (consumer, aggregate, version) VALUES (me, key, mended)
        ON CONFLICT (consumer, aggregate) DO UPDATE SET version = excluded.version, event_id = NULL
        WHERE (observed IS NULL OR reached.version = observed) AND reached.version <= excluded.version;
    ELSE
        UPDATE inbox_aggregate SET version = mended, event_id = NULL
        WHERE consumer = me AND aggregate = key AND version = observed AND version <= mended;
    END IF;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    -- For a role that may only repair, the consumer discards them later.
    IF has_table_privilege('inbox_waiting', 'SELECT') AND has_table_privilege('inbox_waiting', 'DELETE') THEN
        DELETE FROM inbox_waiting WHERE consumer = me AND aggregate = key AND version <= mended;
    END IF;
    RETURN true;
END
$$;

-- Deletes a consumer's inbox rows older than max_age, batch_size at a time, each batch in its own
-- transaction. An event that is redelivered after that is applied again, unless it has a version:
-- the aggregates' versions are kept. So max_age should exceed the topic's retention.ms plus
-- segment.ms.
--
--   CALL inbox_delete_older_than('billing', interval '15 days');
--
-- Not inside a transaction block, since it commits.
CREATE OR REPLACE PROCEDURE inbox_delete_older_than(
    consumer   text,
    max_age    interval,
    batch_size integer DEFAULT 5000
)
LANGUAGE plpgsql
AS $$
#variable_conflict use_column
DECLARE
    me      text COLLATE "C" := consumer;
    until   timestamptz := now() - max_age;
    -- Beside a long transaction, each batch would otherwise scan all rows that were deleted before it.
    reached timestamptz := '-infinity';
    deleted bigint;
BEGIN
    IF me IS NULL THEN
        RAISE EXCEPTION 'consumer must not be null'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF max_age IS NULL OR max_age < interval '0' THEN
        RAISE EXCEPTION 'max_age must not be negative'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF batch_size IS NULL OR batch_size < 1 THEN
        RAISE EXCEPTION 'batch_size must be at least 1'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    LOOP
        WITH batch AS (
            DELETE FROM inbox
            WHERE consumer = me AND event_id = ANY (ARRAY(
                SELECT event_id FROM inbox
                WHERE consumer = me AND applied_at >= reached AND applied_at < until
                ORDER BY applied_at
                LIMIT batch_size
                FOR UPDATE SKIP LOCKED
            ))
            RETURNING applied_at
        )
        SELECT count(*), max(applied_at) INTO deleted, reached FROM batch;
        COMMIT;
        EXIT WHEN deleted < batch_size;
    END LOOP;
END
$$;

-- Makes the functions independent of the caller's search_path, and forces index scans even if a
-- session cached its plans while the tables were empty.
DO $$
DECLARE
    name text;
BEGIN
    FOREACH name IN ARRAY ARRAY['inbox_accept', 'inbox_accept_all', 'inbox_repair'] LOOP
        EXECUTE format('ALTER FUNCTION %I SET search_path = %I, pg_temp', name, current_schema());
        EXECUTE format('ALTER FUNCTION %I SET enable_seqscan = off', name);
    END LOOP;
    -- What commits cannot have a search_path of its own.
    EXECUTE replace(
        pg_get_functiondef('inbox_delete_older_than(text, interval, integer)'::regprocedure),
        'FROM inbox',
        format('FROM %I.inbox', current_schema())
    );
END
$$;

END
$install$;
