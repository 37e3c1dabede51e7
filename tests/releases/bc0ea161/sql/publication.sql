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
-- A publication outlives its tables, so it is empty after a tool such as Flyway's clean has dropped
-- them. This file then adds the table again, if the publication has only inserts. It changes no other
-- publication: one with tables may be another reader's, and one with updates or deletes makes those
-- statements fail on a table without a replica identity.

DO $$
DECLARE
    existing pg_publication;
    is_empty boolean;
BEGIN
    SELECT * INTO existing FROM pg_publication WHERE pubname = 'dbz_publication';
    IF NOT FOUND THEN
        -- Inserts only: cleaning up then costs the stream nothing. With
        -- publish_via_partition_root the rows of a partitioned outbox carry the parent's name;
        -- for an ordinary table it changes nothing.
        CREATE PUBLICATION dbz_publication
            FOR TABLE outbox
            WITH (publish = 'insert', publish_via_partition_root = true);
        RETURN;
    END IF;

    is_empty := NOT existing.puballtables
                AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = existing.oid);
    -- From Postgres 15, a publication can have whole schemas.
    IF is_empty AND to_regclass('pg_catalog.pg_publication_namespace') IS NOT NULL THEN
        is_empty := NOT EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = existing.oid);
    END IF;
    IF NOT is_empty THEN
        RETURN;
    END IF;

    IF NOT existing.pubinsert OR existing.pubupdate OR existing.pubdelete OR existing.pubtruncate THEN
        RAISE WARNING 'publication dbz_publication stays empty, because it does not publish only inserts'
            USING HINT = 'Run "walpost check" with the connector''s file for the next step.';
    ELSIF NOT pg_has_role(existing.pubowner, 'USAGE') THEN
        -- An error would fail the application's migration.
        RAISE WARNING 'publication dbz_publication stays empty, because it belongs to role %', existing.pubowner::regrole
            USING HINT = 'Run this file as a role that owns both the publication and the table.';
    ELSE
        IF NOT existing.pubviaroot THEN
            ALTER PUBLICATION dbz_publication SET (publish_via_partition_root = true);
        END IF;
        ALTER PUBLICATION dbz_publication ADD TABLE outbox;
    END IF;
END
$$;

-- What it publishes now; one row, with pubinsert true.
SELECT p.pubname, t.schemaname, t.tablename, p.pubinsert, p.pubviaroot
FROM pg_publication p
LEFT JOIN pg_publication_tables t USING (pubname)
WHERE p.pubname = 'dbz_publication';
