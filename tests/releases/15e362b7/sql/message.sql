-- The outbox without a table: events go straight into the write-ahead log.
--
-- Requires: Postgres 14 or later. Postgres 13 accepts the events, but never sends them.
-- Run as:   the owner of your application's functions.
--
-- Events exist only in the WAL, so they need no cleanup, and no snapshot or query can read them
-- later. Configure the transform DecodeLogicalDecodingMessageContent before the router, as in
-- Debezium.
--
--   BEGIN;
--   UPDATE orders SET state = 'paid' WHERE id = 4711;
--   SELECT walpost_emit('order', '4711', 'OrderPaid', '{"id": 4711, "state": "paid"}');
--   COMMIT;

-- Emits one event and returns its id. The event is transactional: a rollback discards it. Arguments
-- are validated here, because after the commit an invalid event would stop the connector. With
-- StringConverter, the record is that of a table row, and a NULL payload is a tombstone. Other
-- converters need fields.null.include=true on the transform for that.
CREATE OR REPLACE FUNCTION walpost_emit(
    aggregatetype text,
    aggregateid   text,
    type          text,
    payload       jsonb,
    id            uuid DEFAULT gen_random_uuid(),
    prefix        text DEFAULT 'outbox'
)
RETURNS uuid
LANGUAGE plpgsql
AS $$
BEGIN
    -- It becomes part of the topic name; 249 is Kafka's limit for the whole of it.
    IF aggregatetype IS NULL OR aggregatetype !~ '^[A-Za-z0-9._-]{1,200}$' THEN
        RAISE EXCEPTION 'aggregatetype must be 1 to 200 of the characters A-Z a-z 0-9 . _ -'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF aggregateid IS NULL OR aggregateid = '' THEN
        RAISE EXCEPTION 'aggregateid must not be empty: it is the key that keeps events in order'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF type IS NULL OR type = '' THEN
        RAISE EXCEPTION 'type must not be empty'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF id IS NULL THEN
        RAISE EXCEPTION 'id must not be null: consumers use it to detect duplicates'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF prefix IS NULL OR prefix = '' THEN
        RAISE EXCEPTION 'prefix must not be empty'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    -- Kafka's default limit is 1 MiB for the whole record. For larger payloads, raise
    -- max.message.bytes of the topic and the limit below.
    IF octet_length(payload::text) > 1000000 THEN
        RAISE EXCEPTION 'payload has % bytes, more than 1000000', octet_length(payload::text)
            USING ERRCODE = 'program_limit_exceeded';
    END IF;
    -- Postgres sends a message's bytes as they are, whatever the client's encoding.
    PERFORM pg_logical_emit_message(
        true,
        prefix,
        convert_to(jsonb_build_object(
            'id', id,
            'aggregatetype', aggregatetype,
            'aggregateid', aggregateid,
            'type', type,
            'payload', payload,
            'walpost_tombstone', payload IS NULL
        )::text, 'UTF8')
    );
    RETURN id;
END
$$;
