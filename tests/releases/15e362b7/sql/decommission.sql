-- Uninstalls walpost from a database. The slot is dropped first, because an unused slot retains WAL
-- and can fill the disk.
--
-- Requires: nothing; missing objects are skipped. Safe to run again.
-- Run as:   superuser, or a role with REPLICATION that owns the publication, in the database that
--           the slot belongs to.
--
-- Dropping the slot loses the events that it has not delivered. To lose none, stop the writers, let
-- their transactions end, and wait until the slot's confirmed_flush_lsn has passed that point. Then
-- stop every walpost that uses the slot, the standbys too: a standby would take over.
--
-- Name the slot and the publication of the connector's file in two settings:
--
--   psql shop -c "SET walpost.slot = 'shop_outbox'" -c "SET walpost.publication = 'dbz_publication'" \
--     -f decommission.sql
--
-- Without them, the defaults of slot.name and publication.name apply. No other slot is dropped. If
-- logical slots remain in the database, a warning lists them, and the publication is kept.

DO $$
DECLARE
    given_slot        text := nullif(current_setting('walpost.slot', true), '');
    given_publication text := nullif(current_setting('walpost.publication', true), '');
    own_slot          text := coalesce(given_slot, 'debezium');
    own_publication   text := coalesce(given_publication, 'dbz_publication');
    slot              record;
    has_slot          boolean;
    others            text;
BEGIN
    SELECT database, active_pid INTO slot FROM pg_replication_slots WHERE slot_name = own_slot;
    has_slot := FOUND;
    IF has_slot THEN
        IF slot.database IS NULL THEN
            RAISE EXCEPTION 'slot "%" is a physical slot, which walpost does not use', own_slot;
        END IF;
        IF slot.database <> current_database() THEN
            RAISE EXCEPTION 'slot "%" belongs to database "%"', own_slot, slot.database
                USING HINT = 'Run this file there.';
        END IF;
        IF slot.active_pid IS NOT NULL THEN
            RAISE EXCEPTION 'slot "%" is in use by process %', own_slot, slot.active_pid
                USING HINT = 'Stop every walpost that uses it, then run this file again.';
        END IF;
        PERFORM pg_drop_replication_slot(own_slot);
    END IF;

    SELECT string_agg(slot_name, ', ' ORDER BY slot_name) INTO others
    FROM pg_replication_slots
    WHERE database = current_database() AND NOT temporary;
    IF others IS NOT NULL THEN
        RAISE WARNING 'slot "%" %; these slots remain, and retain WAL: %',
                own_slot, CASE WHEN has_slot THEN 'was dropped' ELSE 'does not exist' END, others
            USING HINT = 'If one is the slot.name of this connector, run SET walpost.slot = ''NAME'', '
                         'SET walpost.publication = ''NAME'' and then this file, in one session.';
    END IF;

    -- A slot does not record its publication, and its reader loses events without it. The default name
    -- counts only with the default slot.
    IF others IS NULL AND (given_publication IS NOT NULL OR given_slot IS NULL) THEN
        EXECUTE format('DROP PUBLICATION IF EXISTS %I', own_publication);
    ELSIF EXISTS (SELECT FROM pg_publication WHERE pubname = own_publication) THEN
        RAISE WARNING 'publication "%" is kept, because %', own_publication,
                CASE WHEN others IS NULL THEN 'walpost.publication is not set'
                     ELSE 'a remaining slot may need it' END
            USING HINT = format('If nothing else uses it, run: DROP PUBLICATION %I', own_publication);
    END IF;
END
$$;

-- Delete the stored offset with walpost offsets reset. Then drop the role of database.user, if no other
-- connector uses it. Without the first statement, the second would also drop the role's tables, and a
-- publication that another slot needs:
--
--   REASSIGN OWNED BY name_of_the_role TO CURRENT_USER;
--   DROP OWNED BY name_of_the_role;
--   DROP ROLE name_of_the_role;
--
-- Drop the tables only once the application no longer inserts events, and no outbox_expect trigger
-- remains:
--
--   DROP TABLE IF EXISTS outbox, walpost_cleanup;
--   DROP SEQUENCE IF EXISTS outbox_seq_seq;
