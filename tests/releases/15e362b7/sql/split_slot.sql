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
    -- A slot does not record its publication, so every table that is published together with the outbox
    -- counts as an outbox table. If some are not, write table.include.list here, with | for its commas.
    included constant text := '.*';
    omitted  text;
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
    WITH RECURSIVE published AS (
        SELECT DISTINCT t.pubname, coalesce(pg_partition_root(c.oid), c.oid) AS root, c.oid
        FROM pg_publication_tables t
        JOIN pg_namespace n ON n.nspname = t.schemaname
        JOIN pg_class c ON (c.relnamespace, c.relname) = (n.oid, t.tablename)
    ), split AS (
        SELECT root, oid FROM published WHERE pubname = ANY (shards)
    ), unsplit (oid, ancestor) AS (
        SELECT p.oid, p.oid FROM published p
        WHERE p.pubname IN (SELECT pubname FROM published WHERE root IN (SELECT root FROM split))
          AND NOT EXISTS (SELECT FROM split s WHERE s.oid IN (p.oid, p.root))
        UNION
        SELECT u.oid, i.inhparent FROM unsplit u JOIN pg_inherits i ON i.inhrelid = u.ancestor
    )
    SELECT string_agg(DISTINCT u.oid::regclass::text, ', ') INTO omitted
    FROM unsplit u JOIN pg_class c ON c.oid = u.ancestor JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE n.nspname || '.' || c.relname ~* ('^(?:' || included || ')$');
    IF omitted IS NOT NULL THEN
        RAISE EXCEPTION 'slot "%" may also carry events of %, which no shard publishes', old_name, omitted
            USING HINT = 'Add each outbox table to the publication and table.include.list of one shard. '
                         'If these are not outbox tables, set "included" in this file.';
    END IF;
    -- A change is decoded with the catalog of its time, and the publications and their tables must be in it.
    IF EXISTS (
        SELECT FROM pg_publication p LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid
        WHERE p.pubname = ANY (shards) AND least(age(p.xmin), age(r.xmin)) <= age(slot.catalog_xmin)
    ) THEN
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
