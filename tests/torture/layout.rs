//! The outbox table and the topics of an act, drawn from the set-ups that applications commonly have.

use crate::plan::{Plan, Step, Work, generator};
use crate::support::Connector;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Table {
    /// A text id and a configured version column, which orders a recovery exactly.
    Versioned,
    /// Debezium's standard table: a UUID, and no version column.
    Uuid,
    /// An id from a sequence.
    Sequence,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeColumn {
    None,
    Detected,
    /// Also `table.field.event.timestamp`.
    RecordTimestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TopicKind {
    /// They keep every record.
    Complete,
    /// Records of earlier rounds are deleted.
    Aged,
    /// By their configuration. The log cleaner never reaches their one segment.
    Compacted,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Layout {
    pub(crate) table: Table,
    pub(crate) time: TimeColumn,
    pub(crate) is_partitioned: bool,
    /// Writers insert each event in a savepoint, as ORMs do.
    pub(crate) has_savepoints: bool,
    pub(crate) topics: TopicKind,
}

impl Layout {
    /// Only a recovery depends on what the topics have kept.
    pub(crate) fn draw(seed: u64, act: u64, recovers: bool) -> Self {
        use TimeColumn::{Detected, RecordTimestamp};
        use TopicKind::{Aged, Compacted, Complete};
        // Neighbouring seeds of this generator begin with similar numbers.
        let mut rng = generator(generator(seed ^ 0x7AB1E, act).u64(..), act);
        let tables = [Table::Versioned, Table::Uuid, Table::Uuid, Table::Sequence];
        let times = [
            TimeColumn::None,
            TimeColumn::None,
            Detected,
            RecordTimestamp,
        ];
        let topics = [Complete, Aged, Aged, Compacted];
        Self {
            table: rng.choice(tables).unwrap(),
            time: rng.choice(times).unwrap(),
            is_partitioned: rng.bool(),
            has_savepoints: rng.bool(),
            topics: rng.choice(topics).filter(|_| recovers).unwrap_or(Complete),
        }
    }

    /// The columns of the table, and the function `event_id`, which makes an id from a unique text.
    /// walpost gives the column `n` no meaning unless it is the version.
    pub(crate) fn columns_and_id_function(self) -> (String, String) {
        let (id, value) = match self.table {
            Table::Versioned => ("text", "$1"),
            Table::Uuid => ("uuid", "gen_random_uuid()"),
            Table::Sequence => ("bigint", "nextval('ids')"),
        };
        let time = match self.time {
            TimeColumn::None => "",
            _ => ", created_at timestamptz not null default now()",
        };
        let columns = format!(
            "id {id}, aggregatetype text not null, aggregateid text not null,
             type text not null default 'T', n bigint, payload jsonb{time}"
        );
        let function = format!(
            "create sequence ids;
             create function event_id(text) returns {id} language sql as $$ select {value} $$;"
        );
        (columns, function)
    }

    pub(crate) fn configure(self, mut connector: Connector) -> Connector {
        if self.table == Table::Versioned {
            connector = connector.set("outbox.version.column", "n");
        }
        if self.time == TimeColumn::RecordTimestamp {
            connector = connector.router("table.field.event.timestamp", "created_at");
        }
        connector
    }

    pub(crate) fn adapt(self, plan: &mut Plan) {
        let in_savepoint = |step| match step {
            Step::Emit { .. } if self.has_savepoints => {
                vec![Step::Sql("savepoint orm;"), step, Step::Sql("release orm;")]
            }
            _ => vec![step],
        };
        for work in plan.writers.iter_mut().flatten() {
            // `Delete` finds only the rows of the top-level transaction.
            if let Work::Transaction { steps, .. } = work
                && !steps.iter().any(|step| matches!(step, Step::Delete))
            {
                *steps = steps.drain(..).flat_map(in_savepoint).collect();
            }
        }
    }
}
