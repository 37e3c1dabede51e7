-- Guards for tables of your own: against illegal transitions, and changes without their event.
--
-- Requires: nothing for the first of them, outbox.sql or outbox_partitioned.sql for the second. With another
--           outbox, use recipe_guard.sql for the second.
-- Run as:   the owner of the outbox, if there is one. This file only installs; the triggers are yours to create.
--
-- 1. Transitions. The arguments are the column and the allowed transitions; any other is rejected
--    with SQLSTATE WP002. Keeping the same state is always allowed, and a state without an outgoing
--    transition is terminal.
--
--      CREATE TRIGGER loan_states BEFORE UPDATE OF status ON loan FOR EACH ROW
--        EXECUTE FUNCTION state_guard('status', 'CREATED>APPROVED', 'CREATED>CANCELLED',
--                                     'APPROVED>RETURNED');
--
-- 2. A change without its event, found when its transaction commits. The arguments are the event's
--    aggregate type, the column with the aggregate's id, and what to do:
--
--      CREATE CONSTRAINT TRIGGER orders_expect AFTER INSERT OR UPDATE OF status OR DELETE ON orders
--        DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION outbox_expect('order', 'id');
--
--    report (the default) adds an event of aggregate type missing-event to the transaction, with the
--    same key and {"table": "orders", "operation": "INSERT"}; one for each aggregate. refuse fails
--    the commit with SQLSTATE WP003. Either needs the event's row to be there until the commit, with
--    created_at left to its default. Each changed row costs the writer one outbox lookup:
--    disable the trigger for bulk loads.

-- The row is locked, so the second of two concurrent writers is checked against the first one's
-- result.
CREATE OR REPLACE FUNCTION state_guard()
RETURNS trigger
LANGUAGE plpgsql
AS $$
DECLARE
    before text;
    after  text;
BEGIN
    EXECUTE format('SELECT ($1).%1$I::text, ($2).%1$I::text', TG_ARGV[0])
        INTO before, after USING OLD, NEW;
    IF before IS DISTINCT FROM after
       AND (format('%s>%s', before, after) = ANY (TG_ARGV[1:])) IS NOT TRUE
    THEN
        RAISE EXCEPTION '%.% cannot go from "%" to "%"', TG_TABLE_NAME, TG_ARGV[0], before, after
            USING ERRCODE = 'WP002', TABLE = TG_TABLE_NAME, CONSTRAINT = TG_NAME;
    END IF;
    RETURN NEW;
END
$$;

-- The rest of this file is one statement, which changes nothing unless outbox_expect fits the outbox.
DO $install$
DECLARE
    existing regclass := to_regclass('outbox');
    lacking  text := string_agg(name, ', ')
                     FROM unnest('{id, aggregatetype, aggregateid, type, payload}'::text[]) AS name
                     WHERE name NOT IN (SELECT attname FROM pg_attribute WHERE attrelid = existing);
    mistyped text := string_agg(attname, ', ') FROM pg_attribute
                     WHERE attrelid = existing AND CASE attname
                         WHEN 'created_at' THEN atttypid NOT IN ('timestamptz'::regtype, 'timestamp'::regtype)
                                                -- A rounded time never equals now().
                                                OR atttypmod BETWEEN 0 AND 5
                         WHEN 'resend' THEN atttypid <> 'boolean'::regtype
                     END;
    problem  text := CASE
                         WHEN lacking IS NOT NULL THEN 'has no column ' || lacking
                         WHEN mistyped IS NOT NULL THEN 'has an unsupported type in column ' || mistyped
                     END;
BEGIN

IF existing IS NOT NULL AND problem IS NOT NULL THEN
    RAISE WARNING 'only state_guard was installed: outbox_expect does not fit table outbox, which %', problem
        USING HINT = 'To find missing events, fill in the output of "walpost sql recipe_guard".';
    RETURN;
ELSIF existing IS NOT NULL
    AND (SELECT count(*) < 2 FROM pg_attribute WHERE attrelid = existing AND attname IN ('created_at', 'resend'))
THEN
    RAISE WARNING 'only state_guard was installed: outbox_expect needs created_at and resend in table outbox'
        USING HINT = 'Fill in the output of "walpost sql recipe_guard". '
                     'Or, if a file of walpost has created the table, run the current '
                     'version of that file, and then this one.';
    RETURN;
END IF;

-- The index for outbox_expect, which compares keys as text. For a text column it is the index of
-- cleanup.sql; see there for large tables. Run this file again after changing the column's type.
DO $$
DECLARE
    home    regnamespace := relnamespace FROM pg_class WHERE oid = to_regclass('outbox');
    is_text boolean := atttypid IN ('text'::regtype, 'varchar'::regtype) FROM pg_attribute
                       WHERE attrelid = to_regclass('outbox') AND attname = 'aggregateid';
    name    text := 'outbox_created_at_aggregateid' || CASE WHEN is_text THEN '' ELSE '_text' END;
BEGIN
    IF home IS NULL THEN
        RETURN;
    END IF;
    IF to_regclass(home || '.' || name) IS NULL THEN
        LOCK outbox IN SHARE UPDATE EXCLUSIVE MODE;
        SET LOCAL lock_timeout = '500ms';
        EXECUTE format(
            'CREATE INDEX %I ON outbox (created_at, %s)',
            name,
            CASE WHEN is_text THEN 'aggregateid' ELSE '(aggregateid::text)' END
        );
    END IF;
    -- The planner might prefer this index of an older cleanup.sql.
    SET LOCAL lock_timeout = '500ms';
    EXECUTE format('DROP INDEX IF EXISTS %s.outbox_created_at', home);
END
$$;

-- SECURITY DEFINER, because the writer may have no privileges on the outbox. It must therefore
-- never call another role's function: it does not cast the key, whose type that role may own, and
-- uses no name that an overload in a writable schema could capture.
CREATE OR REPLACE FUNCTION outbox_expect()
RETURNS trigger
LANGUAGE plpgsql
SECURITY DEFINER
AS $$
DECLARE
    expected text := TG_ARGV[0];
    action   text := coalesce(TG_ARGV[2], 'report');
    key      text;
    padded   text;
    spelling text;
    key_type oid;
    changed  text;
BEGIN
    IF action NOT IN ('report', 'refuse') THEN
        RAISE EXCEPTION 'argument 3 of outbox_expect must be report or refuse, not "%"', action
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF TG_OP = 'DELETE' THEN
        NEW := OLD;
    ELSIF TG_OP = 'UPDATE' AND OLD OPERATOR(pg_catalog.*=) NEW THEN
        RETURN NULL;
    END IF;
    EXECUTE pg_catalog.format(
        'SELECT pg_catalog.format(''%%s'', ($1).%1$I), pg_catalog.pg_typeof(($1).%1$I)',
        TG_ARGV[1]
    ) INTO key, key_type USING NEW;
    -- Blanks that only fill a char(n) may be lost on the way into the event.
    IF key_type = 'character'::regtype::oid THEN
        padded := key;
        key := pg_catalog.rtrim(key, ' ');
    END IF;

    -- One lookup per spelling: before Postgres 17, IN (key, padded) reads all events of the
    -- transaction. A resent event does not describe this change.
    FOREACH spelling IN ARRAY ARRAY[key, padded] LOOP
        CONTINUE WHEN spelling IS NULL;
        IF EXISTS (
            SELECT FROM outbox
            WHERE created_at = now() AND aggregateid::text = spelling
              AND aggregatetype::text = expected AND resend IS NOT TRUE
        ) THEN
            RETURN NULL;
        END IF;
    END LOOP;
    IF key = '' AND EXISTS (
        SELECT FROM pg_attribute
        WHERE attrelid = TG_RELID AND attname = TG_ARGV[1] AND attgenerated = 'v'
    ) THEN
        RAISE EXCEPTION 'argument 2 of outbox_expect, column "%" of "%", is a virtual generated column, which a trigger cannot read',
                TG_ARGV[1], TG_TABLE_NAME
            USING ERRCODE = 'invalid_parameter_value', HINT = 'Make it STORED.';
    END IF;
    IF action = 'refuse' THEN
        RAISE EXCEPTION '% on "%" without an event of aggregate type "%"',
                TG_OP, TG_TABLE_NAME, expected
            USING ERRCODE = 'WP003', TABLE = TG_TABLE_NAME, CONSTRAINT = TG_NAME,
                  HINT = 'Insert the event into the outbox in the same transaction, and leave created_at '
                         'to its default: an event with another time, such as one that an ORM sets, is not found.';
    END IF;
    IF NOT EXISTS (
        SELECT FROM outbox
        WHERE created_at = now() AND aggregateid::text = key
          AND aggregatetype::text = 'missing-event' AND type::text = expected
    ) THEN
        -- A partition goes by the name of its table.
        SELECT relname INTO changed FROM pg_class
        WHERE oid = coalesce(pg_catalog.pg_partition_root(TG_RELID)::oid, TG_RELID);
        -- Literals fit columns of any type.
        EXECUTE pg_catalog.format(
            'INSERT INTO outbox (id, aggregatetype, aggregateid, type, payload) VALUES (%s, %L, %L, %L, %L)',
            -- A serial id cannot take a UUID.
            (SELECT CASE WHEN typcategory = 'N' THEN 'DEFAULT' ELSE pg_catalog.quote_literal(gen_random_uuid()) END
             FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
             WHERE attrelid = 'outbox'::regclass::oid AND attname = 'id'),
            'missing-event', key, expected,
            pg_catalog.jsonb_build_object('table', changed, 'operation', TG_OP)
        );
    END IF;
    RETURN NULL;
END
$$;

-- Only trusted roles may use it in a trigger: GRANT EXECUTE to the owners of other tables.
REVOKE EXECUTE ON FUNCTION outbox_expect FROM PUBLIC;

-- Makes the function independent of the writer's search_path, and forces index scans even if a
-- session cached its plans while the table was empty.
DO $$
BEGIN
    EXECUTE format(
        'ALTER FUNCTION outbox_expect SET search_path = %s, pg_temp',
        coalesce(
            (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('outbox')),
            quote_ident(current_schema())::regnamespace
        )::regnamespace
    );
    ALTER FUNCTION outbox_expect SET enable_seqscan = off;
    -- A bitmap scan collects all events of a key where the first is enough.
    ALTER FUNCTION outbox_expect SET enable_bitmapscan = off;
    -- Planning for each row would cost more with every partition.
    ALTER FUNCTION outbox_expect SET plan_cache_mode = force_generic_plan;
    ALTER FUNCTION outbox_expect SET jit = off;
END
$$;

END
$install$;
