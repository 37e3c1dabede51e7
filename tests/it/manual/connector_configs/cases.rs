//! What each sample delivers. `$NAME` is the name of the case's database, and `$ID` the event's id.

/// The servers that a case needs. `credentials` runs the cases for AWS and Kubernetes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Servers {
    Plain,
    Registry,
    MutualTls,
    Scram,
    Aws,
    AwsSecrets,
    Kubernetes,
}

pub(super) struct Case {
    /// The files of one process.
    pub(super) files: &'static [&'static str],
    pub(super) servers: Servers,
    /// Words in them that become `$NAME`, so that cases can share servers.
    pub(super) names: &'static [&'static str],
    pub(super) sql_files: &'static [&'static str],
    pub(super) setup: &'static str,
    pub(super) write: &'static str,
    pub(super) warnings: &'static [&'static str],
    pub(super) topic: &'static str,
    /// The length of the schema id in front of key and value.
    pub(super) framing: usize,
    /// Empty for a record without a key.
    pub(super) key: &'static [u8],
    pub(super) value: &'static [u8],
    pub(super) headers: &'static str,
    /// The files of a `reconcile --repair read` after the event.
    pub(super) repair: &'static [&'static str],
    /// A query for what a sink or a repair writes, and its result.
    pub(super) row: Option<(&'static str, &'static str)>,
}

const PLAIN: Case = Case {
    files: &[],
    servers: Servers::Plain,
    names: &["orders"],
    sql_files: &[],
    setup: "",
    write: r#"insert into outbox (id, aggregatetype, aggregateid, type, payload, version)
              values ('$ID', '$NAME', '4711', 'Paid', '{"days": 3, "status": "paid"}', 1)"#,
    warnings: &[],
    topic: "outbox.event.$NAME",
    framing: 0,
    key: b"4711",
    value: br#"{"days": 3, "status": "paid"}"#,
    headers: "id=$ID",
    repair: &[],
    row: None,
};

const SHOP: Case = Case {
    names: &["shop"],
    topic: "$NAME.events",
    ..PLAIN
};

const WITH_HEADERS: Case = Case {
    headers: "id=$ID eventType=Paid version=1 resend=",
    ..PLAIN
};

#[rustfmt::skip] // one case per paragraph
pub(super) const ALL: &[Case] = &[
    Case { files: &["minimal.json"], ..PLAIN },
    Case { files: &["minimal.properties"], ..PLAIN },
    Case { files: &["exactly-once.json"], ..PLAIN },
    Case { files: &["file-offsets.json"], names: &["inventory"], ..PLAIN },
    Case { files: &["worker.properties", "strimzi.yaml"], ..SHOP },
    Case { files: &["worker.properties", "connect-export.json"], warnings: &["archive"], ..SHOP },
    Case { files: &["worker.properties", "debezium-1.9.json"], ..SHOP },
    // Debezium Server writes headers as JSON.
    Case { files: &["debezium-server.properties"], value: br#"{"days":3,"status":"paid"}"#, headers: r#"id="$ID""#, ..SHOP },
    Case {
        files: &["worker.properties", "failover.json"],
        key: br#"{"schema":{"type":"string","optional":false},"payload":"4711"}"#,
        value: br#"{"schema":{"type":"string","optional":true,"name":"io.debezium.data.Json","version":1},"payload":"{\"days\": 3, \"status\": \"paid\"}"}"#,
        ..PLAIN
    },
    Case {
        files: &["worker.properties", "debezium-migration.json"],
        names: &["orderdb", "orders"],
        setup: "create schema inventory;
                create table inventory.outboxevent (like outbox including all, timestamp timestamp default now())",
        write: r#"insert into inventory.outboxevent (id, aggregatetype, aggregateid, type, payload)
                  values ('$ID', '$NAME', '4711', 'Paid', '{"days": 3, "status": "paid"}')"#,
        topic: "$NAME.events",
        headers: "id=$ID eventType=Paid",
        ..PLAIN
    },
    Case {
        files: &["worker.properties", "change-events.json"],
        setup: "create table customers (id int primary key, name text)",
        write: "insert into customers values (7, 'Ada')",
        topic: "$NAME.public.customers",
        key: br#"{"id":7}"#,
        value: br#"{"id":7,"name":"Ada","__op":"c"}"#,
        headers: "",
        ..SHOP
    },
    Case {
        files: &["dead-letters.json"],
        setup: "alter table outbox drop constraint outbox_aggregatetype_check",
        write: r#"insert into outbox (id, aggregatetype, aggregateid, type, payload)
                  values (gen_random_uuid(), 'no topic', '1', 'Paid', '{}'),
                         ('$ID', '$NAME', '4711', 'Paid', '{"days": 3, "status": "paid"}')"#,
        warnings: &["dead"],
        ..PLAIN
    },
    Case {
        files: &["json-envelope.json"],
        names: &["accounts"],
        setup: "alter table outbox add tenant text default 'acme'",
        value: br#"{"payload":{"days":3,"status":"paid"},"eventType":"Paid","tenant":"acme"}"#,
        ..PLAIN
    },
    Case {
        files: &["computed-envelope.json"],
        write: r#"insert into outbox (id, aggregatetype, aggregateid, type, payload)
                  values ('$ID', '$NAME', '4711', 'Paid', '{"total": 19.90}')"#,
        value: br#"{"eventId":"$ID","eventType":"Paid","eventVersion":2,"aggregateId":"4711","data":{"total": 19.90}}"#,
        ..PLAIN
    },
    Case {
        files: &["eventuate.json"],
        setup: "create schema eventuate;
                create table eventuate.message (id varchar(1000) primary key, destination text not null, headers text not null,
                    payload text not null, published smallint default 0, message_partition smallint, creation_time bigint)",
        write: r#"insert into eventuate.message values ('$ID', '$NAME.Order', '{"PARTITION_ID":"4711"}', '{"total":19.90}')"#,
        topic: "$NAME.Order",
        value: br#"{"payload":"{\"total\":19.90}","headers":{"PARTITION_ID":"4711"}}"#,
        row: Some(("select id from eventuate.message where published = 1", "$ID")),
        ..PLAIN
    },
    Case {
        files: &["watermill.json"],
        setup: r#"create table watermill_forwarder_topic ("offset" bigserial, uuid varchar(36) not null,
                      created_at timestamp not null default now(), payload json, metadata json,
                      transaction_id xid8 not null, primary key (transaction_id, "offset"))"#,
        write: r#"insert into watermill_forwarder_topic (uuid, payload, metadata, transaction_id) values ('$ID',
                      '{"destination_topic":"$NAME.events","uuid":"m-1","payload":"AP8=","metadata":{"team":"R\u0026D"}}',
                      '{}', pg_current_xact_id())"#,
        topic: "$NAME.events",
        key: b"",
        value: b"\x00\xff",
        headers: "id=$ID _watermill_message_uuid=m-1 team=R&D",
        ..PLAIN
    },
    Case {
        files: &["logical-messages.json"],
        sql_files: &["message.sql"],
        write: r#"select walpost_emit('$NAME', '4711', 'Paid', '{"days": 3, "status": "paid"}', '$ID')"#,
        ..PLAIN
    },
    Case {
        files: &["several-tables.json"],
        setup: SEVERAL_TABLES,
        write: r#"insert into sales.outbox (id, aggregatetype, aggregateid, type, payload)
                  values ('$ID', '$NAME', '4711', 'Paid', '{"days": 3, "status": "paid"}')"#,
        topic: "sales.$NAME",
        headers: "id=$ID eventType=Paid tenant=acme",
        ..SHOP
    },
    Case {
        files: &["several-tables.json"],
        setup: SEVERAL_TABLES,
        write: r#"insert into billing.outbox_1 (id, aggregatetype, aggregateid, type, payload)
                  values ('$ID', '$NAME', '4711', 'Paid', '{"days": 3, "status": "paid"}')"#,
        topic: "billing.$NAME",
        key: b"A1",
        ..SHOP
    },
    Case { files: &["split-0.json", "split-1.json"], sql_files: &["split_publications.sql"], ..PLAIN },
    Case {
        files: &["inbox-headers.json", "read-model.json"],
        names: &["orders", "library"],
        setup: "create table read_model_loan (loan_id text primary key, status text, version bigint,
                                              last_event_id text, updated_at timestamptz)",
        row: Some(("select (loan_id, status, version, last_event_id)::text from read_model_loan", "(4711,paid,1,$ID)")),
        ..WITH_HEADERS
    },
    Case {
        files: &["inbox-headers.json", "read-model-delta.json"],
        names: &["orders", "library"],
        setup: "create table loan_days (loan_id text primary key, days int)",
        row: Some(("select loan_days::text from loan_days", "(4711,3)")),
        ..WITH_HEADERS
    },
    // The sink has the consumer group that reconcile waits for, but writes to another table.
    Case {
        files: &["inbox-headers.json", "read-model.json"],
        names: &["orders", "library", "reports", "loans"],
        setup: "create table read_model_loan (loan_id text primary key, status text, version bigint,
                                              last_event_id text, updated_at timestamptz);
                create table $NAME as select '4711' id, 1 as version, 'paid' status, now() updated_at;
                create table order_view (id text primary key, version bigint, status text, updated_at timestamptz)",
        repair: &["reconcile.json"],
        row: Some(("select (id, version, status)::text from order_view", "(4711,1,paid)")),
        ..WITH_HEADERS
    },
    Case {
        files: &["avro-apicurio.json"],
        servers: Servers::Registry,
        key: b"\x084711",
        value: b"\x02\x06\x02\x08paid",
        headers: "id=$ID apicurio.key.encoding=BINARY apicurio.value.encoding=BINARY",
        ..PLAIN
    },
    Case {
        files: &["avro-confluent.json", "avro-read-model.json"],
        servers: Servers::Registry,
        names: &["orders", "reporting"],
        setup: "create table order_view (order_id text primary key, state jsonb)",
        framing: 5,
        key: b"\x084711",
        value: b"\x02\x02\x06\x02\x08paid",
        row: Some(("select order_id || ' ' || state::text from order_view", r#"4711 {"days": 3, "status": "paid"}"#)),
        ..PLAIN
    },
    Case { files: &["keystores.worker.properties", "keystores.json"], servers: Servers::MutualTls, ..PLAIN },
    Case {
        files: &["tls-scram.worker.properties", "tls-scram.json"],
        servers: Servers::Scram,
        names: &["payments"],
        setup: "create publication $NAME_outbox for table outbox",
        ..PLAIN
    },
    Case { files: &["aws.worker.properties", "aws-iam.json"], servers: Servers::Aws, ..PLAIN },
    Case { files: &["aws.worker.properties", "aws-secrets.json"], servers: Servers::AwsSecrets, names: &[], ..PLAIN },
    Case { files: &["kubernetes.worker.properties", "kubernetes-secrets.json"], servers: Servers::Kubernetes, names: &[], ..PLAIN },
];

const SEVERAL_TABLES: &str = "
    create schema sales; create table sales.outbox (like outbox including all, tenant text default 'acme');
    create schema billing; create table billing.outbox_1 (like outbox including all, account text default 'A1')";
