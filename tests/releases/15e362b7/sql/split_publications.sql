-- Splits the outbox over several publications by a hash of the aggregate id: outbox_0, outbox_1, ...
-- Each gets its own slot and connector (connector-configs/split-*.json).
--
-- Requires: Postgres 15 or later; outbox.sql or outbox_partitioned.sql.
-- Run as:   the owner of the table, with CREATE on the database.
--
-- Set `shards` first. A running connector is not affected; split_slot.sql hands its slot over.
-- Never change the filters of publications in use: an aggregate that changes slots loses its order.

DO $$
DECLARE
    shards constant integer := 2;
    -- A row filter cannot cast to text: use uuid_hash or hashint8 for a column of those types.
    -- A filter that yields NULL drops the row, hence coalesce.
    hash   constant text := 'coalesce(hashtext(aggregateid), 0) & 2147483647';
    -- If the old connector's publication has a row filter or a column list for the outbox, repeat it here.
    row_filter  constant text := NULL;
    column_list constant text := NULL;
    listed   record;
    existing bigint := count(*) FROM pg_publication WHERE pubname ~ '^outbox_[0-9]+$';
BEGIN
    IF current_setting('server_version_num')::integer < 150000 THEN
        RAISE EXCEPTION 'row filters require Postgres 15 or later';
    ELSIF existing = shards THEN
        RETURN;
    ELSIF existing > 0 THEN
        RAISE EXCEPTION 'the outbox is already split over % publications, not %', existing, shards;
    END IF;
    FOR listed IN
        WITH RECURSIVE tree (oid) AS (
            SELECT 'outbox'::regclass::oid
            UNION SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = tree.oid
        )
        SELECT pubname, prrelid::regclass AS name, pg_get_expr(prqual, prrelid) AS condition, prattrs
        FROM pg_publication_rel JOIN tree ON tree.oid = prrelid JOIN pg_publication p ON p.oid = prpubid
    LOOP
        IF listed.condition IS NOT NULL AND row_filter IS NULL THEN
            RAISE EXCEPTION 'publication "%" has the row filter % on %, which the shards would lack',
                listed.pubname, listed.condition, listed.name
                USING HINT = 'Set "row_filter" in this file to it, and add it to the shards'' snapshot queries. '
                             'If the connector does not read this publication, set it to ''true''.';
        ELSIF listed.prattrs IS NOT NULL AND column_list IS NULL THEN
            RAISE EXCEPTION 'publication "%" has a column list on %, which the shards would lack',
                listed.pubname, listed.name
                USING HINT = 'Set "column_list" in this file to it, such as ''id, aggregateid, payload''. '
                             'If the connector does not read this publication, set it to ''''.';
        END IF;
    END LOOP;
    FOR shard IN 0 .. shards - 1 LOOP
        -- Inserts only: otherwise Postgres rejects every UPDATE and DELETE on the table, because the filter's
        -- column is not part of the replica identity.
        EXECUTE format(
            'CREATE PUBLICATION %I FOR TABLE outbox %s WHERE ((%s) %% %s = %s AND (%s))
             WITH (publish = ''insert'', publish_via_partition_root = true)',
            'outbox_' || shard, '(' || nullif(column_list, '') || ')', hash, shards, shard,
            coalesce(row_filter, 'true')
        );
    END LOOP;
END
$$;
