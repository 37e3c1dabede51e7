-- The publication: what Postgres puts into the stream.
--
-- Requires: outbox.sql or outbox_partitioned.sql.
-- Run as:   the owner of the table, with CREATE on the database.
--
-- walpost can create it if its role owns the table (publication.autocreate.mode). If you create it
-- with this file, the role needs only the SELECT privilege on the table. Create it before the first
-- start: a slot cannot decode changes that are older than its publication.
--
-- dbz_publication is the default of publication.name.
--
-- It publishes updates too if the table has a key, so that an event is published as it was committed
-- even if its transaction sets the payload after the insert. Postgres rejects the updates of a
-- published table without a key, and a row filter or a column list can have the same effect. Before
-- you add any of these, run:
--
--   ALTER PUBLICATION dbz_publication SET (publish = 'insert');
--
-- A publication outlives its tables, so it is empty after a tool such as Flyway's clean has dropped
-- them. This file then adds the table again, if the publication has no deletes or truncates. It
-- changes no other publication, because that may be another reader's.

DO $$
DECLARE
    existing pg_publication;
    is_empty boolean;
    has_key boolean;
BEGIN
    SELECT * INTO existing FROM pg_publication WHERE pubname = 'dbz_publication';
    IF NOT FOUND THEN
        -- Without deletes, cleaning up costs the stream nothing. With
        -- publish_via_partition_root the rows of a partitioned outbox carry the parent's name;
        -- for an ordinary table it changes nothing.
        CREATE PUBLICATION dbz_publication
            FOR TABLE outbox
            WITH (publish = 'insert', publish_via_partition_root = true);
    ELSE
        is_empty := NOT existing.puballtables
                    AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = existing.oid);
        -- From Postgres 15, a publication can have whole schemas.
        IF is_empty AND to_regclass('pg_catalog.pg_publication_namespace') IS NOT NULL THEN
            is_empty := NOT EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = existing.oid);
        END IF;
        IF NOT is_empty THEN
            RETURN;
        ELSIF NOT existing.pubinsert OR existing.pubdelete OR existing.pubtruncate THEN
            RAISE WARNING 'publication dbz_publication stays empty, because it lacks inserts, or has deletes or truncates'
                USING HINT = 'Run "walpost check" with the connector''s file for the next step.';
            RETURN;
        ELSIF NOT pg_has_role(existing.pubowner, 'USAGE') THEN
            -- An error would fail the application's migration.
            RAISE WARNING 'publication dbz_publication stays empty, because it belongs to role %', existing.pubowner::regrole
                USING HINT = 'Run this file as a role that owns both the publication and the table.';
            RETURN;
        END IF;
        IF NOT existing.pubviaroot THEN
            ALTER PUBLICATION dbz_publication SET (publish_via_partition_root = true);
        END IF;
        ALTER PUBLICATION dbz_publication ADD TABLE outbox;
    END IF;

    -- Whether the table, its children and its partitions all have a replica identity. A new partition
    -- inherits its parent's primary key, but not its setting. From Postgres 18, an identity must not
    -- have a generated column that is not published.
    WITH RECURSIVE tree (oid) AS (
        SELECT prrelid FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid
        WHERE pubname = 'dbz_publication'
        UNION SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = tree.oid
    )
    SELECT bool_and((setting = 'f' OR indexrelid IS NOT NULL) AND NOT EXISTS (
        SELECT FROM pg_attribute
        WHERE attrelid = c.oid AND attgenerated <> '' AND NOT attisdropped
          AND (setting = 'f' OR attnum = ANY (indkey))
          AND current_setting('server_version_num')::integer >= 180000
    ))
    INTO has_key
    FROM tree JOIN pg_class c USING (oid)
    CROSS JOIN LATERAL (SELECT CASE relkind WHEN 'p' THEN 'd' ELSE relreplident END) s (setting)
    LEFT JOIN pg_index ON indrelid = c.oid AND indimmediate
        AND CASE setting WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END;

    IF existing.oid IS NULL AND has_key THEN
        ALTER PUBLICATION dbz_publication SET (publish = 'insert, update');
    ELSIF existing.pubupdate AND NOT has_key THEN
        -- The handler makes this a subtransaction. With the addition's transaction id, the publication
        -- would look new to walpost, which then would not report the table's earlier rows as missing.
        BEGIN
            ALTER PUBLICATION dbz_publication SET (publish = 'insert');
        EXCEPTION WHEN OTHERS THEN
            RAISE;
        END;
    END IF;
END
$$;

-- What it publishes now; one row, with pubinsert true.
SELECT p.pubname, t.schemaname, t.tablename, p.pubinsert, p.pubviaroot
FROM pg_publication p
LEFT JOIN pg_publication_tables t USING (pubname)
WHERE p.pubname = 'dbz_publication';
