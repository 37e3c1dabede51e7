-- One table for each rule by which `init` concludes, asks or rejects. mod.rs describes the format.

-- case: Entity Framework's names in another schema
-- says: sent "ProcessedOnUtc" = now() | key PartitionKey | payload Content | order "OccurredOnUtc", age(xmin) DESC, cmin::text::bigint, ctid | does not honour NextAttemptAt
create schema "Sales";
create table "Sales"."OutboxMessages" ("Id" uuid primary key, "Topic" text, "PartitionKey" text,
    "Content" text, "OccurredOnUtc" timestamp not null, "ProcessedOnUtc" timestamp, "NextAttemptAt" timestamp);
create table "Sales"."InboxMessages" (like "Sales"."OutboxMessages");

-- case: found by its columns; a flag that is cleared; a time that only an update sets
-- says: table public.relay_queue | sent pending = false, updated_at = now() | unsent pending (1 now) | not a valid topic name
create table chat_messages (id serial primary key, body text, sent_at timestamptz);
create table relay_queue (id serial primary key, topic text, payload json,
    pending bool not null default true, updated_at timestamptz);
insert into relay_queue (topic, pending) values ('no topic', true), ('a', false);

-- case: NULL in a flag that is set
-- says: unsent "isSent" IS NOT TRUE (2 now) | 1 row where isSent is NULL | sent "isSent" = true, sent_at = now()
create table outbox (id serial primary key, topic text, payload text, "isSent" bool, sent_at timestamptz);
insert into outbox ("isSent", sent_at) values (null, null), (false, null), (true, now());

-- case: NULL in a flag that is cleared
-- asks: --unsent-value true or
-- with: --unsent-value true
-- says: unsent pending (1 now)
-- rejects: --unsent-value false | neither true nor null
create table outbox (id serial primary key, topic text, payload text, pending bool);
insert into outbox (pending) values (null), (true);

-- case: a flag whose name does not give its polarity
-- asks: --sent-value
-- with: --sent-value false
-- says: sent publish = false | unsent publish (
-- rejects: --sent-value yes | give true or false
-- options: --sent-column publish
create table outbox (id serial primary key, topic text, payload text, publish bool not null default true);

-- case: a number as a flag
-- says: sent is_sent = 1 | unsent is_sent = 0
create table outbox (id serial primary key, topic text, payload text, is_sent int2 not null default 0);

-- case: a CHECK constraint with rows in flight and failed rows
-- says: unsent status IN ('PENDING', 'PROCESSING') (2 now) | sent status = 'SENT', processed_at = now() | PROCESSING (1 row) counts as unsent | FAILED (1 row) does not count
-- rejects: --sent-value sent | "sent" is not a value of status
-- rejects: --unsent-value SENT | is the value of a sent row
create table outbox (id serial primary key, topic text, payload text, processed_at timestamptz,
    status varchar(20) not null check (status in ('PENDING', 'PROCESSING', 'SENT', 'FAILED')));
insert into outbox (status, processed_at)
    values ('PENDING', null), ('PROCESSING', null), ('SENT', now()), ('FAILED', now());

-- case: only finished rows, and no default
-- says: unsent (state IN ('done', 'error')) IS NOT TRUE (0 now) | order created_at, id
create table outbox (id int8 primary key, topic text, payload text, state text, created_at timestamp);
insert into outbox (id, state) values (1, 'done'), (2, 'error');

-- case: two labels that may mean sent
-- asks: --sent-value
-- with: --sent-value Sent
-- says: sent status = 'Sent' | unsent status = 'New'
create type progress as enum ('New', 'Sent', 'Delivered');
create table outbox (id serial primary key, topic text, payload text, status progress not null);

-- case: codes, of which the time of sending explains one
-- asks: rows whose status is 2 | --unsent-value
-- with: --unsent-value 0,2,null
-- says: sent status = 1, sent_at = now() | unsent (status IN (0, 2) OR status IS NULL) (2 now)
-- rejects: --sent-value SENT | is not a value of status
create table outbox (id serial primary key, topic text, payload text, status int default 0, sent_at timestamptz);
insert into outbox (status, sent_at) values (0, null), (1, now()), (2, null);

-- case: a status that the relay never sets
-- asks: status, sent_at disagree
-- with: --sent-column sent_at
-- says: unsent sent_at IS NULL (0 now) | sent sent_at = now()
-- rejects: --sent-column sent_at --sent-value x | do not apply to the timestamp
-- rejects: --sent-column sentAt | has no column "sentAt"
create table outbox (id serial primary key, topic text, payload text, sent_at timestamptz,
    status text default 'NEW' check (status in ('NEW', 'SENT')));
insert into outbox (sent_at) values (now());

-- case: quotes in names and values; rows that the relay abandoned
-- says: unsent status = 'it''s new' | sent status = 'sent' | ignores failed_at
create domain progress as text default 'it''s new' check (value in ('it''s new', 'sent'));
create table "out box's" (id serial primary key, topic text, payload text, status progress, failed_at timestamptz);

-- case: two times
-- asks: any of sent_at, acked_at
-- with: --sent-column sent_at,acked_at
-- says: sent sent_at = now(), acked_at = now()
create table outbox (id serial primary key, topic text, payload text, sent_at timestamptz, acked_at timestamptz);

-- case: milliseconds
-- says: sent sent_at = (extract(epoch FROM now()) * 1000)::bigint
-- rejects: --sent-value days | give seconds
create table outbox (id serial primary key, topic text, payload text, sent_at int8);
insert into outbox (sent_at) values (extract(epoch from now()) * 1000);

-- case: a time that is no marker, and columns with other names
-- asks: --id-column | --payload-column | --delete-sent
-- with: --id-column nr --payload-column blob --key-column order_id --delete-sent
-- says: sent deleted | unsent every row | order published_at, nr, age(xmin) DESC, cmin::text::bigint, ctid
-- rejects: --sent-column published_at | is not NULL in a new row
create table outbox (nr int unique, topic text, order_id uuid, blob bytea,
    published_at timestamptz not null default now(), unique (topic, nr));

-- case: a column that may be the key; no order
-- asks: the key may be order_id or id
-- with: --no-key
-- says: key none | order age(xmin) DESC, cmin::text::bigint, ctid
-- rejects: --topic {id} | neither text nor an enum
-- rejects: --topic a/b | is not a topic name
-- rejects: --no-key --headers-column id | neither json
create table outbox (id uuid primary key, topic text, order_id text, trace_id text, payload text, sent bool);

-- case: Debezium's names with a marker
-- says: topic outbox.event.{aggregatetype} | sent sent_at = now() | give --topic
-- rejects: --sample | would insert events into public.outbox
create table outbox (id uuid primary key, aggregatetype text, aggregateid text, type text, payload jsonb,
    sent_at timestamptz);

-- case: a large object
-- fails: remove @Lob
create table outbox (id serial primary key, topic text, payload oid, sent bool);

-- case: free text is no status
-- fails: more than 30 distinct values
create table outbox (id serial primary key, topic text, payload text, status text);
insert into outbox (status) select n from generate_series(1, 40) n;

-- case: no outbox
-- options: --topic orders
-- fails: name it with --table
create table orders (id serial primary key, status text);

-- case: a verb in the present as the time of sending
-- options: --topic orders
-- says: unsent publish_date IS NULL | sent publish_date = now()
create table outbox (id serial primary key, aggregate_type text, aggregate_id text, payload jsonb,
    publish_date timestamptz, state_code text, process_time int);

-- case: a verb in the present as a flag
-- options: --topic orders
-- says: unsent is_send IS NOT TRUE | sent is_send = true, send_time = now()
create table outbox (id serial primary key, aggregate_type text, aggregate_id text, payload jsonb,
    is_send bool default false, send_time timestamptz);

-- case: other names of a status
-- asks: any of status_name, processing_state
-- with: --topic orders --sent-column status_name --sent-value SENT
-- says: unsent status_name = 'PENDING' | no enum or CHECK lists the values of status_name
create table outbox (id serial primary key, aggregate_type text, aggregate_id text, payload jsonb,
    status_name text default 'PENDING', processing_state text);

-- case: only a relay schedules retries
-- asks: --delete-sent
-- with: --topic orders --delete-sent
-- says: sent deleted
create table outbox (id serial primary key, aggregate_type text, aggregate_id text, payload jsonb,
    next_attempt_at timestamptz);

-- case: Go's zero time
-- says: unsent (sent_at IS NULL OR sent_at <= '1970-01-02') (1 now)
create table outbox (id serial primary key, topic text, payload text, sent_at timestamptz);
insert into outbox (sent_at) values ('0001-01-01'), (now());

-- case: a zero time as the default
-- says: unsent (published_at IS NULL OR published_at <= '1970-01-02')
create table outbox (id serial primary key, topic text, payload text, published_at timestamptz not null default '0001-01-01');

-- case: the epoch
-- says: unsent (sent_at IS NULL OR sent_at <= 0) (1 now)
create table outbox (id serial primary key, topic text, payload text, sent_at int8);
insert into outbox (sent_at) values (0), (extract(epoch from now()));

-- case: the status of a payment, with an unsent row
-- asks: status, published_at disagree
-- with: --sent-column published_at
-- says: unsent published_at IS NULL (1 now)
create table outbox (id serial primary key, topic text, payload text, status text, published_at timestamptz);
insert into outbox (status, published_at) values ('COMPLETED', now()), ('COMPLETED', null);

-- case: the status of a payment, with only sent rows
-- asks: status, published_at disagree
-- with: --sent-column published_at
-- says: sent published_at = now()
create table outbox (id serial primary key, topic text, payload text, status text, published_at timestamptz);
insert into outbox (status, published_at) values ('COMPLETED', now()), ('FAILED', now());

-- case: the flag of a payment
-- asks: completed, published_at disagree
-- with: --sent-column published_at
-- says: unsent published_at IS NULL (1 now)
create table outbox (id serial primary key, topic text, payload text, completed bool, published_at timestamptz);
insert into outbox (completed, published_at) values (true, now()), (true, null);

-- case: only the later of two sent values has rows; exhausted retries; delays
-- asks: --sent-value
-- rejects: --sent-value SENT | rows whose status is ACKNOWLEDGED may be sent or unsent
-- with: --sent-value SENT --unsent-value PENDING
-- says: 1 unsent row has retry_count >= max_retries | does not honour backoff_until, retry_time, deliver_on:
create table outbox (id serial primary key, topic text, payload text, retry_count int, max_retries int default 5,
    status text default 'PENDING' check (status in ('PENDING', 'SENT', 'ACKNOWLEDGED')),
    backoff_until timestamptz, retry_time timestamptz, deliver_on timestamptz, last_retry_at timestamptz);
insert into outbox (status, retry_count) values ('ACKNOWLEDGED', 5), ('PENDING', 5), ('PENDING', 4);

-- case: names of a key on a unique and on an empty column
-- says: key aggregate_id | partition_key, event_key is unique or always empty
create table outbox (id serial primary key, topic text, payload text, sent bool,
    partition_key text, event_key text unique, aggregate_id text);
insert into outbox (event_key, aggregate_id) values ('1:v1', '1');

-- case: the name of an event beside a document
-- asks: --payload-column
-- with: --payload-column params
-- says: payload params
create table outbox (id serial primary key, topic text, event varchar, params jsonb, sent bool);

-- case: a partition that is a receipt
-- says: topic {topic} unsent | will not contain kafka_partition
create table outbox (id serial primary key, topic text, payload text, sent bool,
    kafka_partition int not null default 0, kafka_offset int8 not null default 0);

-- case: UUIDv7 breaks ties
-- says: order created_at, id sent | also ascends within a millisecond
create table outbox (id uuid primary key, topic text, payload text, sent bool, created_at timestamptz);
insert into outbox (id) values ('01900000-0000-7000-8000-000000000001');

-- case: Doctrine's DEFAULT NULL, which Postgres keeps for a type with a modifier
-- says: unsent published_at IS NULL | sent published_at = now()
create table outbox (id serial primary key, topic text, payload text, published_at timestamp(0) default null);

-- case: a date is no time column
-- says: order event_date, age(xmin) DESC, cmin::text::bigint, ctid
create table outbox (id uuid primary key, topic text, payload text, sent bool, event_date date not null);

-- case: ULIDs give the order
-- says: order id sent
create table outbox (id text primary key, topic text, payload text, sent bool);
insert into outbox (id) values ('01HZX3K5V8Q2M7N4P6R9S0T1WB');

-- case: a number for the events of each key
-- says: order sequence_number, occurred_at, age(xmin) DESC, cmin::text::bigint, ctid
create table outbox (id uuid primary key, topic text, payload text, sent bool, aggregate_id text,
    sequence_number int8, occurred_at timestamptz, unique (aggregate_id, sequence_number));
insert into outbox (id) values (gen_random_uuid());

-- case: headers in an array
-- asks: headers is not a JSON object | --headers-column -
-- with: --headers-column -
-- says: will not contain headers
create table outbox (id serial primary key, topic text, payload text, sent bool, headers jsonb);
insert into outbox (headers) values ('[{"key": "a", "value": "b"}]');

-- case: a padded topic
-- fails: has the type char(n)
create table outbox (id serial primary key, topic char(30), payload text, sent bool);

-- case: Spring Modulith
-- asks: --topic
-- with: --topic orders
-- says: payload serialized_event | unsent completion_date IS NULL | order publication_date, age(xmin) DESC, cmin::text::bigint, ctid | every listener_id
create table event_publication (id uuid primary key, listener_id text, event_type text, serialized_event text,
    publication_date timestamptz not null, completion_date timestamptz);

-- case: a status next to a flag
-- asks: any of status, published may mark sent rows
-- with: --sent-column published
-- says: unsent NOT published
create table outbox (id serial primary key, topic text, payload text, published bool not null default false,
    status text not null default 'pending' check (status in ('pending', 'completed')));

-- case: a status and a flag that disagree, and a time that the options leave out
-- asks: status, published disagree
-- rejects: --sent-column status,published | Kafka does not show which is right
-- with: --sent-column status,published --accept-differences
-- says: only status decides | neither reads nor sets updated_at
create table outbox (id serial primary key, topic text, payload text, published bool not null default false,
    status text not null default 'PENDING', updated_at timestamptz);
insert into outbox (status, published, updated_at) values ('SENT', false, now());

-- case: the application's status, after a cleanup of the sent rows
-- asks: Kafka does not show which is right
-- with: --accept-differences
-- says: status, sent_at disagree | only status decides | sent_at has no time zone
create table outbox (id serial primary key, topic text, payload text, status text, sent_at timestamp);
insert into outbox (status) values ('CREATED'), ('COMPLETED');

-- case: sent rows that a deleting relay would not have
-- options: --delete-sent
-- says: sent_at may show 1 row as sent | is_sent may show 1 row
create table outbox (id serial primary key, topic text, payload text, sent_at timestamptz,
    is_sent int2 default 0);
insert into outbox (sent_at, is_sent) values (now(), 1), (null, 0);

-- case: a status that does not decide, and a time that every update sets
-- options: --sent-column sent_at,status
-- rejects: --unsent-value PENDING | name status first
-- says: unsent sent_at IS NULL | whatever its status is | neither reads nor sets updated_at
create table outbox (id serial primary key, topic text, payload text, sent_at timestamptz, status text,
    updated_at timestamptz not null default now());
insert into outbox (sent_at, status) values (now(), 'SENT'), (null, 'CANCELLED');

-- case: values that no row has
-- options: --sent-value 'SENT' --unsent-value NEW;RETRY
-- rejects: --unsent-value null | status is NOT NULL
-- says: "'SENT'" is not a known value | "NEW;RETRY" is not a known value | status NEW, RETRY (2 rows) does not count
create table outbox (id serial primary key, topic text, payload text, status text not null default 'NEW');
insert into outbox (status) values ('NEW'), ('RETRY');

-- case: a sequence as the second column of the primary key
-- options: --key-column tenant_id
-- fails: has no unique index on id | CREATE UNIQUE INDEX CONCURRENTLY
create table outbox (tenant_id int, id serial, topic text, payload text, sent bool, primary key (tenant_id, id));

-- case: ids that are counted per tenant
-- options: --key-column tenant_id
-- fails: has no unique index on id | --id-column
create table outbox (tenant_id int, id int, topic text, payload text, sent bool, primary key (tenant_id, id));
create index on outbox (id);

-- case: a unique event id beside a serial id
-- says: id id key | give --id-column event_id
create table outbox (id serial primary key, event_id uuid not null unique, topic text, payload text, sent bool);

-- case: a value that is computed, without a payload column
-- asks: clearly the payload: give --payload-column, or --computed
-- with: --computed json.v={"id":${id},"loan":${loan}} --payload-column v
-- says: computed v = {"id":${id},"loan":${loan}} | payload v
-- rejects: --computed json.value | expected KIND.NAME=TEMPLATE
-- rejects: --computed json.value={ | --computed json.value:
-- rejects: --computed text.value=${absent} | has no column "absent"
-- rejects: --computed text.loan=a | already named loan
-- rejects: --computed text.value=a --computed json.value=1 | already named value
-- rejects: --computed text.value=a --id-column value | value is computed
-- rejects: --computed text.value=a --computed text.k=b | no part of the record uses k
create table outbox (id serial primary key, topic text, loan int, sent bool);

-- case: a status that a template reads
-- options: --computed json.value={"status":${status}}
-- asks: status is named like a marker, but a template reads it
-- with: --delete-sent
-- says: payload value | sent deleted
create table outbox (id serial primary key, topic text, status text check (status in ('NEW', 'DONE')));

-- case: computed columns named after the parts of a record precede the stored ones
-- options: --computed text.topic=${payload.to} --computed text.key=${payload.k} --computed json.headers=${payload.h} --accept-differences
-- says: key key | topic {topic} | headers headers | cannot publish 1 of the latest rows: column
create table outbox (id serial primary key, destination text, kafka_key text, payload json, sent bool);
insert into outbox (payload, sent) values ('{}', true);
