-- Replaces one slot by a copy for each publication of split_publications.sql. The copies start at the
-- LSN where the old connector stopped, so the application can keep writing.
--
-- Requires: split_publications.sql; one free slot (max_replication_slots) per publication.
-- Run as:   a role with REPLICATION, in the slot's database.
--
-- Run it while the old connector still streams, until it reports "ready to split". Then stop that
-- connector and its standbys, and run it again. debezium is the default of slot.name.

DO $$
DECLARE
    old_name constant name := 'debezium';
    shards   name[] := ARRAY(SELECT pubname FROM pg_publication WHERE pubname ~ '^outbox_[0-9]+$');
    slot     record;
    shard    name;
BEGIN
    IF shards = '{}' THEN
        RAISE EXCEPTION 'no publication to split over; run split_publications.sql first';
    END IF;
    SELECT * INTO slot FROM pg_replication_slots WHERE slot_name = old_name AND database = current_database();
    IF NOT FOUND THEN
        IF shards <@ ARRAY(SELECT slot_name FROM pg_replication_slots WHERE database = current_database()) THEN
            RETURN;
        END IF;
        RAISE EXCEPTION 'slot "%" does not exist in this database', old_name;
    END IF;
    -- A change is decoded with the catalog of its time, and the publications must be in it.
    IF EXISTS (SELECT FROM pg_publication WHERE pubname = ANY (shards) AND age(xmin) <= age(slot.catalog_xmin)) THEN
        RAISE EXCEPTION 'slot "%" may still decode transactions that are older than the publications', old_name
            USING HINT = 'Keep its connector running and retry in 30 s. On an idle server run CHECKPOINT.';
    END IF;
    IF slot.active THEN
        RAISE EXCEPTION 'slot "%" is ready to split, but active for PID %', old_name, slot.active_pid
            USING HINT = 'Stop its connector and all standbys, then run this file again.';
    END IF;
    FOREACH shard IN ARRAY shards LOOP
        -- Slots are not transactional: a failed run may have left a copy.
        CONTINUE WHEN EXISTS (
            SELECT FROM pg_replication_slots
            WHERE (slot_name, database, confirmed_flush_lsn) = (shard, slot.database, slot.confirmed_flush_lsn)
        );
        PERFORM pg_copy_logical_replication_slot(old_name, shard);
    END LOOP;
    -- It would retain WAL, and a restarted old connector would publish every event a second time.
    PERFORM pg_drop_replication_slot(old_name);
END
$$;
