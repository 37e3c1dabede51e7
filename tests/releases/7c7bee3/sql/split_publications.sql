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
    existing bigint := count(*) FROM pg_publication WHERE pubname ~ '^outbox_[0-9]+$';
BEGIN
    IF current_setting('server_version_num')::integer < 150000 THEN
        RAISE EXCEPTION 'row filters require Postgres 15 or later';
    ELSIF existing = shards THEN
        RETURN;
    ELSIF existing > 0 THEN
        RAISE EXCEPTION 'the outbox is already split over % publications, not %', existing, shards;
    END IF;
    FOR shard IN 0 .. shards - 1 LOOP
        -- Inserts only: otherwise Postgres rejects every DELETE on the table, because the filter's
        -- column is not part of the replica identity.
        EXECUTE format(
            'CREATE PUBLICATION %I FOR TABLE outbox WHERE ((%s) %% %s = %s)
             WITH (publish = ''insert'', publish_via_partition_root = true)',
            'outbox_' || shard, hash, shards, shard
        );
    END LOOP;
END
$$;
