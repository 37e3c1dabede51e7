//! What the rows look like and what becomes of them.

use std::sync::LazyLock;

/// One kind of outbox, with the connector properties that belong to it.
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    /// Columns of the table.
    columns: &'static str,
    /// The values of row `n`, in SQL.
    values: &'static str,
    /// Properties beside the stage's.
    pub(crate) properties: &'static [(&'static str, &'static str)],
    /// What stands before and after `n` in the record's value.
    pub(crate) proof: (&'static str, &'static str),
}

/// Keys among which the rows go round.
pub(crate) const KEYS: u64 = 1000;

/// About 235 bytes of jsonb, printed by Postgres with `n` in front.
macro_rules! payload {
    () => {
        r#"format('{"n": %s, "sku": "A-%s", "note": "%s", "total": 129.90, "status": "placed", "currency": "EUR", "customer": "c-%s"}', n, n % 977, repeat('an ordinary note, ', 7), n % 40009)"#
    };
}

/// The columns that the router wants. The id carries `n`, so that every record tells its row.
macro_rules! usual {
    () => {
        "('00000000-0000-4000-8000-' || lpad(n::text, 12, '0'))::uuid, 'order', 'k' || n % 1000, 'OrderPlaced'"
    };
}

macro_rules! usual_columns {
    () => {
        "id uuid primary key, aggregatetype text not null, aggregateid text not null, type text not null"
    };
}

const JSON: (&str, &str) = (
    "value.converter",
    "org.apache.kafka.connect.json.JsonConverter",
);

/// jsonb as text, string key: the router's defaults.
pub(crate) const PLAIN: Workload = Workload {
    name: "plain",
    columns: concat!(usual_columns!(), ", payload jsonb"),
    values: concat!(usual!(), ", ", payload!(), "::jsonb"),
    properties: &[],
    proof: ("{\"n\": ", ","),
};

/// For millions of rows, with the columns of `sql/outbox.sql` that a recovery uses.
pub(crate) const SMALL: Workload = Workload {
    name: "small",
    columns: concat!(
        usual_columns!(),
        ", payload jsonb, created_at timestamptz not null, version bigint"
    ),
    values: concat!(usual!(), ", jsonb_build_object('n', n), now(), n"),
    properties: &[],
    proof: ("{\"n\": ", "}"),
};

/// The table of a polling relay.
pub(crate) const POLLED: Workload = Workload {
    name: "polled",
    columns: concat!(
        usual_columns!(),
        ", payload jsonb, position bigserial, created_at timestamptz not null default now(), ",
        "sent_at timestamptz"
    ),
    ..PLAIN
};

/// The rows of [`POLLED`] in an envelope with a constant, a time, and a member of the payload.
pub(crate) const ENVELOPE: Workload = Workload {
    name: "envelope",
    properties: &[
        ("transforms.outbox.table.field.event.payload", "envelope"),
        (
            "transforms.outbox.computed.json.envelope",
            concat!(
                r#"{"eventId":${id},"eventType":${type},"eventVersion":2,"aggregateId":${aggregateid},"#,
                r#""position":${position},"occurredAt":${created_at},"customer":${payload.customer},"#,
                r#""data":${payload}}"#
            ),
        ),
    ],
    proof: ("\"data\":{\"n\": ", ","),
    ..POLLED
};

const CHANGE_EVENTS: (&str, &str) = ("change.events", "true");
const SNAPSHOT: (&str, &str) = ("snapshot.mode", "initial");
const JSON_KEY: (&str, &str) = ("key.converter", JSON.1);
const NO_SCHEMAS: [(&str, &str); 2] = [
    ("key.converter.schemas.enable", "false"),
    ("value.converter.schemas.enable", "false"),
];

/// The rows of [`PLAIN`] as change events. The payload's `n` is the number of the event.
pub(crate) const CHANGES: Workload = Workload {
    name: "change events",
    properties: &[CHANGE_EVENTS, JSON_KEY, JSON, NO_SCHEMAS[0], NO_SCHEMAS[1]],
    proof: ("{\\\"n\\\": ", ","),
    ..PLAIN
};

pub(crate) const CHANGES_WITH_SCHEMAS: Workload = Workload {
    name: "change events with schemas",
    properties: &[CHANGE_EVENTS, JSON_KEY, JSON],
    ..CHANGES
};

pub(crate) const COMPRESSED_CHANGES: Workload = Workload {
    name: "change events with schemas and lz4",
    properties: &[
        CHANGE_EVENTS,
        JSON_KEY,
        JSON,
        ("producer.override.compression.type", "lz4"),
    ],
    ..CHANGES
};

pub(crate) const CHANGE_SNAPSHOT: Workload = Workload {
    name: "snapshot of change events",
    properties: &[
        CHANGE_EVENTS,
        JSON_KEY,
        JSON,
        NO_SCHEMAS[0],
        NO_SCHEMAS[1],
        SNAPSHOT,
    ],
    ..CHANGES
};

/// [`CHANGES`] for a table with 100 columns.
pub(crate) static WIDE_CHANGES: LazyLock<Workload> = LazyLock::new(|| {
    let types_and_values = [
        ("int", "n"),
        ("text", "'customer note ' || n"),
        ("bigint", "n * 1000003::bigint"),
        ("numeric(12,2)", "n / 100.0"),
        ("boolean", "n % 2 = 0"),
        ("varchar(40)", "'A-' || n % 977"),
        ("timestamptz", "to_timestamp(1767225600 + n)"),
        ("date", "date '2026-01-01' + n % 365"),
        ("uuid", "md5(n::text)::uuid"),
        ("double precision", "n * 1.5"),
    ];
    let mut columns = vec![CHANGES.columns.to_owned()];
    let mut values = vec![CHANGES.values];
    // The first five columns are those of the outbox.
    for (number, (data_type, value)) in (6..=100).zip(types_and_values.into_iter().cycle()) {
        columns.push(format!("column_{number} {data_type}"));
        values.push(value);
    }
    Workload {
        name: "change events of 100 columns",
        columns: columns.join(", ").leak(),
        values: values.join(", ").leak(),
        ..CHANGES
    }
});

/// The other ways a row becomes a record.
pub(crate) const FORMATS: [Workload; 3] = [
    Workload {
        name: "JsonConverter with schemas",
        columns: concat!(usual_columns!(), ", payload jsonb"),
        values: concat!(usual!(), ", ", payload!(), "::jsonb"),
        properties: &[JSON, ("value.converter.schemas.enable", "true")],
        proof: ("{\\\"n\\\": ", ","),
    },
    Workload {
        name: "expanded payload",
        columns: concat!(usual_columns!(), ", payload jsonb"),
        values: concat!(usual!(), ", ", payload!(), "::jsonb"),
        properties: &[
            JSON,
            ("value.converter.schemas.enable", "false"),
            ("transforms.outbox.table.expand.json.payload", "true"),
        ],
        proof: ("\"n\":", ","),
    },
    Workload {
        name: "20 mixed columns",
        columns: concat!(
            usual_columns!(),
            ", payload jsonb, c1 smallint, c2 int, c3 bigint, c4 numeric(12,2), c5 boolean, ",
            "c6 text, c7 varchar(40), c8 timestamptz, c9 timestamp, c10 date, c11 time, ",
            "c12 uuid, c13 jsonb, c14 bytea, c15 double precision"
        ),
        values: concat!(
            usual!(),
            ", ",
            payload!(),
            "::jsonb, (n % 30000)::smallint, n::int, n, n / 100.0, n % 2 = 0, 'text ' || n, ",
            "'varchar ' || n, 'epoch'::timestamptz + n * interval '1 second', ",
            "'epoch'::timestamp + n * interval '1 second', date '2026-01-01' + (n % 365)::int, ",
            "time '08:00' + (n % 3600) * interval '1 second', ",
            "'00000000-0000-4000-8000-000000000001'::uuid, '{\"a\": [1, 2, 3]}'::jsonb, ",
            "decode('0102030405', 'hex'), n * 1.5"
        ),
        properties: &[
            JSON,
            ("value.converter.schemas.enable", "true"),
            (
                "transforms.outbox.table.fields.additional.placement",
                "type:header:eventType,c1:envelope,c2:envelope,c3:envelope,c4:envelope,\
                 c5:envelope,c6:envelope,c7:envelope,c8:envelope,c9:envelope,c10:envelope,\
                 c11:envelope,c12:envelope,c13:envelope,c14:envelope,c15:envelope",
            ),
        ],
        proof: ("{\\\"n\\\": ", ","),
    },
];

impl Workload {
    pub(crate) fn has_change_events(&self) -> bool {
        self.properties.contains(&CHANGE_EVENTS)
    }

    pub(crate) fn has_snapshot(&self) -> bool {
        self.properties.contains(&SNAPSHOT)
    }

    /// The topic of its records.
    pub(crate) fn topic(&self, prefix: &str) -> String {
        if self.has_change_events() {
            format!("{prefix}.public.outbox")
        } else {
            format!("{prefix}.order")
        }
    }

    /// Creates the table afresh.
    pub(crate) fn create(&self) -> String {
        format!(
            "drop table if exists outbox cascade; create table outbox ({});",
            self.columns
        )
    }

    /// Writes rows `1..=rows`, `per_transaction` to a transaction.
    pub(crate) fn fill(&self, rows: u64, per_transaction: u64) -> String {
        self.fill_range(1, rows, per_transaction)
    }

    /// As [`Workload::fill`], for rows `first..=last`.
    pub(crate) fn fill_range(&self, first: u64, last: u64, per_transaction: u64) -> String {
        format!(
            "do $fill$ begin
                for low in {first}..{last} by {per_transaction} loop
                    insert into outbox select {}
                    from generate_series(low, least(low + {per_transaction} - 1, {last})) n;
                    commit;
                end loop;
            end $fill$",
            self.values
        )
    }

    /// Inserts the rows `1..=rows` in one statement.
    pub(crate) fn insert_all(&self, rows: u64) -> String {
        format!(
            "insert into outbox select {} from generate_series(1, {rows}) n",
            self.values
        )
    }

    /// Inserts row `$1`.
    pub(crate) fn insert_by_number(&self) -> String {
        format!(
            "insert into outbox select {} from (values ($1::bigint)) number (n)",
            self.values
        )
    }

    /// One row, inside the caller's transaction.
    pub(crate) fn one(&self, n: u64) -> String {
        format!(
            "insert into outbox select {} from (values ({n})) row (n)",
            self.values
        )
    }
}

/// Inserts row `$1` into the table of [`PLAIN`], with a key of its own, for one of `topics` topics.
pub(crate) fn spread_insert(topics: usize) -> String {
    format!(
        "insert into outbox select id, n % {topics}, 'k' || n, type, payload
         from (values ($1::bigint)) number (n),
              lateral (select {}) usual (id, aggregatetype, aggregateid, type, payload)",
        PLAIN.values
    )
}

pub(crate) fn row_id(n: &str) -> String {
    format!("('00000000-0000-4000-8000-' || lpad(({n})::text, 12, '0'))::uuid")
}

/// Updates the rows `first..=last`, and adds `step` to the `n` of their payloads.
fn update(first: &str, last: &str, step: u64) -> String {
    format!(
        "update outbox set payload = jsonb_set(payload, '{{n}}', to_jsonb((payload->>'n')::bigint + {step}))
         where id between {} and {}",
        row_id(first),
        row_id(last)
    )
}

/// Updates the first `updates` of `rows` rows, as the events that follow their inserts.
pub(crate) fn update_rows(rows: u64, updates: u64, per_transaction: u64) -> String {
    let last = format!("least(low + {per_transaction} - 1, {updates})");
    format!(
        "do $fill$ begin for low in 1..{updates} by {per_transaction} loop {}; commit; end loop; end $fill$",
        update("low", &last, rows)
    )
}

/// Writes event `$1` as an update of the row before it.
pub(crate) fn update_previous_row() -> String {
    update("$1::bigint - 1", "$1::bigint - 1", 1)
}
