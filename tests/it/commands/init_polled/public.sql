-- Outbox tables of public projects, each named after its GitHub repository. The statements are ours;
-- the column names, types and defaults are theirs. The tables are empty, as after a migration, and the
-- values after `with` are examples. mod.rs describes the format.

-- case: bakhoraliev/message-relay-patterns
-- says: sent processed = true | unsent processed IS NOT TRUE | key key | payload value | headers headers | partition partition
create schema general;
create table general.outbox (id serial primary key, topic varchar(255) not null, key text, value text,
    headers text default null, partition int default null, processed bool default false);

-- case: nikolayk812/pgx-outbox
-- says: sent published_at = now() | key id | topic {topic} | will not contain metadata
create table outbox_messages (id int8 generated always as identity primary key, broker text not null,
    topic text not null, metadata jsonb, payload jsonb not null,
    created_at timestamp not null default current_timestamp, published_at timestamp);

-- case: feature-toggle-platform/feature-toggle-outbox
-- asks: --sent-value
-- with: --sent-value SENT
-- says: id event_id | payload payload_json | unsent NOT (status = 'SENT') | order created_at, age(xmin) DESC, cmin::text::bigint, ctid
create table outbox_events (event_id uuid primary key, type varchar(100) not null,
    payload_json jsonb not null, created_at timestamptz not null default now(),
    attempts int not null default 0, max_attempts int not null, status varchar(20) not null,
    occurred_at timestamptz not null, error_msg text, producer varchar(100) not null,
    topic varchar(100) not null);

-- case: 1337noob/go-shop2
-- asks: --sent-value
-- with: --sent-value sent
-- says: key key | sent status = 'sent'
create table outbox (id varchar(255) primary key, topic varchar(255) not null, key varchar(255) not null,
    payload bytea not null, status varchar(255) not null, created_at timestamp not null);

-- case: hegemonies/nio-postgres-kafka-connect
-- asks: --no-marker
-- with: --no-marker
-- says: table public.outbox id id | payload message | sent not marked | snapshot.mode=no_data
create table outbox_meta (last_id int8 not null);
create table outbox (id bigserial primary key, created_at timestamptz not null, topic text not null,
    partition int, key text not null, message text not null);

-- case: Felyppe1/movie-theater-ddd-v2
-- asks: --topic
-- with: --topic {event_name}
-- says: sent processed_on = now() | order occurred_on, age(xmin) DESC, cmin::text::bigint, ctid
create table "Outbox" (id text primary key, event_name text not null, payload jsonb not null,
    occurred_on timestamp(3) not null default current_timestamp, processed_on timestamp(3));

-- case: yyykkk32093/schedy
-- asks: --topic | --sent-value
-- with: --topic events --sent-value PUBLISHED
-- says: key aggregateId | sent status = 'PUBLISHED', "publishedAt" = now() | unsent status = 'PENDING'
create table "OutboxEvent" (id text primary key, "eventName" text not null, "aggregateId" text not null,
    payload text not null, status text not null default 'PENDING',
    "occurredAt" timestamp(3) not null default current_timestamp, "publishedAt" timestamp(3));

-- case: khalvai/ddd-hexagon
-- asks: --topic
-- with: --topic events
-- says: sent dispatched = true | unsent NOT dispatched | order id
create table "Outbox" (id serial primary key, "eventType" text not null, payload jsonb not null,
    dispatched bool not null default false, "createdAt" timestamp(3) not null default current_timestamp);

-- case: m1kk1mouse/NewsFeed
-- asks: --topic
-- with: --topic posts
-- says: key aggregate_id | sent processed = true
create table outbox_event (id bigserial primary key, aggregate_id int8 not null,
    aggregate_type varchar(255) not null, event_type varchar(255) not null, payload text not null,
    created_at timestamp not null default current_timestamp, processed bool not null default false);

-- case: sonuudigital/microservices
-- asks: --topic
-- with: --topic {event_name}
-- says: sent status = 'PUBLISHED', published_at = now() | unsent status = 'UNPUBLISHED' | CANCELLED (0 rows) does not count
create type outbox_event_status as enum ('UNPUBLISHED', 'PUBLISHED', 'CANCELLED');
create table outbox_events (id uuid primary key default gen_random_uuid(), aggregate_id uuid not null unique,
    event_name varchar(150) not null, payload jsonb not null,
    status outbox_event_status not null default 'UNPUBLISHED',
    created_at timestamptz not null default now(), published_at timestamptz);

-- case: utsushiiro/transactional-outbox-and-inbox
-- asks: --topic
-- with: --topic messages
-- says: payload message_payload | sent message_status = 'PUBLISHED' | unsent message_status = 'PENDING'
create type outbox_message_status as enum ('PENDING', 'PUBLISHED');
create table message_outbox (id bigserial primary key, message_type text not null,
    message_payload jsonb not null, message_status outbox_message_status not null,
    created_at timestamp not null default now(), updated_at timestamp not null default now());

-- case: TYAlvoro/ShopOnline
-- asks: --topic
-- with: --topic orders
-- says: sent processedat = now() | order occurredon, age(xmin) DESC, cmin::text::bigint, ctid
create table outbox (id uuid primary key, occurredon timestamp, type text, payload text, processedat timestamp);

-- case: artandrey/scheduled-notifications-test-task
-- asks: --topic
-- with: --topic users
-- says: payload event_data | sent processed_at = now()
create table outbox_messages (id uuid primary key, event_type text not null, event_data jsonb not null,
    created_at timestamptz not null default now(), processed_at timestamptz);

-- case: turbomates/kotlin-events
-- asks: --topic
-- with: --topic events
-- says: payload event | sent published_at = now()
create table outbox_events (id uuid primary key, event jsonb not null,
    created_at timestamptz not null default timezone('UTC', statement_timestamp()), published_at timestamptz);

-- case: deroldo/outbox-pattern-processor
-- asks: --topic
-- with: --topic events
-- says: id idempotent_key | key partition_key | headers headers | sent processed_at = now()
create table outbox (idempotent_key uuid primary key, partition_key uuid not null,
    destinations jsonb not null, headers jsonb, payload text not null, attempts int not null default 0,
    created_at timestamptz not null default now(), processing_until timestamptz not null default now(),
    processed_at timestamptz);

-- case: fyrkov/r2dbc-coroutines-demo
-- asks: --topic
-- with: --topic events
-- fails: is partitioned by published_at
create table outbox (id int8 generated always as identity, aggregate_type varchar(255) not null,
    aggregate_id varchar(255) not null, payload jsonb not null,
    created_at timestamptz not null default now(), published_at timestamptz) partition by list (published_at);
create table outbox_unpublished partition of outbox for values in (null);
create table outbox_published partition of outbox default;
