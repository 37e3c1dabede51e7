-- Cleanup for an outbox with names of its own, or with a sent marker.
--
-- Requires: the three values under "Fill in".
-- Run as:   the owner of the table. It creates the procedure cleanup_TABLE in the table's schema, and
--           does not alter the table.
--
-- Call the procedure from a job, outside a transaction block, because it commits each batch:
--
--   CALL cleanup_your_outbox(interval '7 days');
--
-- A large table needs an index on the time. Keep rows for longer than your longest outage. This
-- procedure records no cutoff, so set reconcile.log.retention.ms if you reconcile. Without marking, a
-- recovery needs --force once the row of the last delivered event is deleted.
DO $recipe$
DECLARE
    -- Fill in:
    outbox_table regclass := 'your_outbox';
    -- A column, or an expression such as to_timestamp(creation_time / 1000.0).
    event_time   text     := $$your_time$$;
    -- Which rows are sent. It must exclude the rows of mark.unsent.condition. Without marking: true.
    is_sent      text     := $$your_marker IS NOT NULL$$;

    home         regnamespace := relnamespace FROM pg_class WHERE oid = outbox_table;
    table_name   text := relname FROM pg_class WHERE oid = outbox_table;
BEGIN
    -- A wrong name fails here, and not in the job.
    EXECUTE format('SELECT FROM %s WHERE (%s) < now() AND (%s) LIMIT 0', outbox_table, event_time, is_sent);

    EXECUTE format($create$
        CREATE OR REPLACE PROCEDURE %1$s.%2$I(max_age interval, batch_size integer DEFAULT 5000)
        LANGUAGE plpgsql
        AS $body$
        DECLARE
            cleanup_until timestamptz := now() - max_age;
        BEGIN
            IF (max_age >= interval '0' AND batch_size >= 1) IS NOT TRUE THEN
                RAISE EXCEPTION 'max_age must not be negative, and batch_size must be at least 1'
                    USING ERRCODE = 'invalid_parameter_value';
            END IF;
            LOOP
                -- The conditions are repeated, because rows of different partitions can share a ctid.
                DELETE FROM %1$s.%3$I
                WHERE (%4$s) < cleanup_until AND (%5$s) AND ctid = ANY (ARRAY(
                    SELECT ctid FROM %1$s.%3$I
                    WHERE (%4$s) < cleanup_until AND (%5$s)
                    ORDER BY (%4$s) LIMIT $2 FOR UPDATE SKIP LOCKED
                ));
                EXIT WHEN NOT FOUND;
                COMMIT;
            END LOOP;
        END
        $body$
    $create$, home, 'cleanup_' || table_name, table_name, event_time, is_sent);
END
$recipe$;
