-- The missing-event guard for an outbox with names of its own: it finds a transaction that changes a
-- row without inserting an event for it.
--
-- Requires: the values under "Fill in". Run one copy for each guarded table, and run it again in any
--           migration that renames one of these columns.
-- Run as:   the owner of both tables. Behind a long transaction it fails with a lock timeout.
--
-- A trigger on the outbox notes each event's key until the transaction ends, and a trigger on the guarded
-- table looks for that note at the commit. The guard therefore needs no index or time column, and
-- accepts an event whose row is deleted at once. To remove it:
--
--   DROP FUNCTION note_event_your_table, expect_event_your_table CASCADE;
DO $recipe$
DECLARE
    -- Fill in:
    outbox_table  regclass := 'your_outbox';
    -- The aggregate's id in an event. If this expression or the next raises an error, the insert fails.
    event_key     text     := $$NEW.your_key$$;
    -- Which events describe the guarded table; true if all do.
    is_its_event  text     := $$NEW.your_type = 'Order'$$;
    guarded_table regclass := 'your_table';
    -- The aggregate's id in the guarded table. Both ids are compared as text.
    guarded_key   text     := $$NEW.id$$;
    -- The changes that need an event, such as INSERT OR UPDATE OF status.
    changes       text     := 'INSERT OR UPDATE OR DELETE';
    -- true fails the commit with SQLSTATE WP003. false only sends a warning with that SQLSTATE to the
    -- client and the server's log.
    refuses       boolean  := false;

    home       regnamespace := relnamespace FROM pg_class WHERE oid = guarded_table;
    table_name text := relname FROM pg_class WHERE oid = guarded_table;
    -- The notes are hashes in 256 transaction-local settings, so that a bulk insert keeps each short.
    variables  text := $$
        hash    bigint := hashtextextended((%L || (%s)::text) COLLATE "C", 0);
        setting text := 'walpost.events_' || coalesce(hash & 255, 0);
        notes   text := coalesce(current_setting(setting, true), '');
        note    text := '<' || to_hex(hash) || '>';
    $$;
    guard      text := format('%s.%I', home, table_name);
BEGIN
    -- A wrong name fails here, and not in the application's transactions. So does a name without NEW.
    EXECUTE format('SELECT (%1$s)::text FROM %2$s AS new, %2$s AS other LIMIT 0', guarded_key, guarded_table);
    EXECUTE format('SELECT (%1$s)::text FROM %2$s AS new, %2$s AS other LIMIT 0', event_key, outbox_table);

    EXECUTE format($create$
        CREATE OR REPLACE FUNCTION %s.%I() RETURNS trigger LANGUAGE plpgsql AS $body$
        DECLARE %s
        BEGIN
            IF strpos(notes, note) = 0 THEN
                PERFORM set_config(setting, notes || note, true);
            END IF;
            RETURN NULL;
        END
        $body$
    $create$, home, 'note_event_' || table_name, format(variables, guard || ' ', event_key));

    EXECUTE format($create$
        CREATE OR REPLACE FUNCTION %s.%I() RETURNS trigger LANGUAGE plpgsql AS $body$
        BEGIN
            IF TG_OP = 'DELETE' THEN
                NEW := OLD;
            ELSIF TG_OP = 'UPDATE' AND OLD *= NEW THEN
                RETURN NULL;
            END IF;
            DECLARE %s
            BEGIN
                IF (strpos(notes, note) > 0) IS NOT TRUE THEN
                    RAISE %s '%% on "%%" without an event', TG_OP, TG_TABLE_NAME
                        USING ERRCODE = 'WP003', TABLE = TG_TABLE_NAME, CONSTRAINT = TG_NAME;
                END IF;
            END;
            RETURN NULL;
        END
        $body$
    $create$, home, 'expect_event_' || table_name, format(variables, guard || ' ', guarded_key),
        CASE WHEN refuses THEN 'EXCEPTION' ELSE 'WARNING' END);

    SET LOCAL lock_timeout = '500ms';
    EXECUTE format(
        'DROP TRIGGER IF EXISTS expect_event ON %1$s;
         CREATE CONSTRAINT TRIGGER expect_event AFTER %2$s ON %1$s
             DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION %3$s.%4$I()',
        guarded_table, changes, home, 'expect_event_' || table_name
    );
    EXECUTE format(
        'DROP TRIGGER IF EXISTS %1$I ON %2$s;
         CREATE TRIGGER %1$I AFTER INSERT ON %2$s FOR EACH ROW WHEN (%3$s) EXECUTE FUNCTION %4$s.%5$I()',
        'note_event_' || guard, outbox_table, is_its_event, home, 'note_event_' || table_name
    );
END
$recipe$;
