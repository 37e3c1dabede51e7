//! Remembers the last event of each outbox table, as the witness of the offset that includes it.
//!
//! A recovery trusts that no event committed after the witness was delivered. It does not trust that after an
//! interrupted recovery, or if the slot is ahead, since the offset may then be an old copy.

use std::sync::Arc;

use crate::common::lsn::ResumePoint;
use crate::common::record::{FastMap, wall_clock_ms};
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::offset::{HorizonTracker, Ownership, Witness, event_key};
use crate::postgres::row::Cell;
use crate::records::{router_of, timestamp_micros};
use crate::source::RowColumns;
use crate::source::row::{Change, Operation, Relation};

/// The longest event id that is stored as a table's last delivered event. A longer id would bloat the offset.
const ID_BYTES_MAX: usize = 128;

pub(crate) struct WitnessCollector {
    connector: Arc<SourceConnector>,
    ownership: Ownership,
    horizon: HorizonTracker,
    /// The positions of the id and time columns, by the OID of a table or partition.
    columns: FastMap<Oid, Columns>,
    tables: Vec<Table>,
    /// The indexes of the tables that have a row in the open transaction.
    open: Vec<usize>,
    committed: Vec<usize>,
}

struct Columns {
    table: usize,
    id: usize,
    time: Option<usize>,
    resend: Option<usize>,
}

#[derive(Default)]
struct Table {
    label: String,
    /// The id and time of the table's last row in the open transaction. The buffers are reused for every row.
    open: RowText,
    is_open: bool,
    committed: RowText,
    commit: Option<ResumePoint>,
}

#[derive(Default)]
struct RowText {
    id: Vec<u8>,
    time: Vec<u8>,
}

impl WitnessCollector {
    pub(crate) fn new(
        connector: Arc<SourceConnector>,
        ownership: Ownership,
        horizon: HorizonTracker,
    ) -> Self {
        Self {
            connector,
            ownership,
            horizon,
            columns: FastMap::default(),
            tables: Vec::new(),
            open: Vec::new(),
            committed: Vec::new(),
        }
    }

    pub(crate) fn bind(&mut self, relation: &Relation) {
        match self.find_columns(relation) {
            Some(columns) => self.columns.insert(relation.oid, columns),
            None => self.columns.remove(&relation.oid),
        };
    }

    fn find_columns(&mut self, relation: &Relation) -> Option<Columns> {
        let label = self.ownership.label(relation.oid);
        let label = label.filter(|_| self.connector.has_event_ids())?;
        let router = router_of(&self.connector, &relation.name).ok()?;
        let typed: Vec<_> = relation
            .columns
            .iter()
            .map(|column| (column.name.as_str(), column.type_oid))
            .collect();
        let found = RowColumns::find(&typed, router.options, &self.connector.recovery);
        let position = |name: Option<String>| {
            typed
                .iter()
                .position(|column| Some(column.0) == name.as_deref())
        };
        let table = self.tables.iter().position(|table| table.label == label);
        let table = table.unwrap_or_else(|| {
            self.tables.push(Table {
                label,
                ..Table::default()
            });
            self.tables.len() - 1
        });
        Some(Columns {
            table,
            id: position(found.id)?,
            time: position(found.time),
            resend: position(Some("resend".to_owned())),
        })
    }

    /// The index of the event id column in the streamed rows of the table `oid`; `None` unless that
    /// is a known outbox table or partition.
    pub(crate) fn id_position(&self, oid: Oid) -> Option<usize> {
        self.columns.get(&oid).map(|columns| columns.id)
    }

    /// A hash of the table and event id of an inserted or snapshotted outbox row, by which
    /// background verification recognizes the event. `None` for other changes.
    pub(crate) fn event_key(&self, change: &Change<'_>) -> Option<u64> {
        if !matches!(
            change.operation,
            Operation::Insert { .. } | Operation::Read { .. }
        ) {
            return None;
        }
        let columns = self.columns.get(&change.relation.oid)?;
        let id = change.new_text(columns.id).unwrap_or_default();
        Some(event_key(&self.tables[columns.table].label, id))
    }

    /// Whether `outbox_resend` has inserted the row, in place of one with the same id.
    pub(crate) fn is_resent(&self, change: &Change<'_>) -> bool {
        self.columns
            .get(&change.relation.oid)
            .and_then(|columns| change.new_text(columns.resend?))
            .is_some_and(|text| text == b"t")
    }

    pub(crate) fn on_change(&mut self, change: &Change<'_>) {
        let (Operation::Insert { new } | Operation::Read { new }) = change.operation else {
            return;
        };
        let Some(columns) = self.columns.get(&change.relation.oid) else {
            return;
        };
        let text = |index| match new.cell(index) {
            Cell::Text(text) => text,
            Cell::Null | Cell::Unchanged => &[],
        };
        let id = text(columns.id);
        let time = columns.time.map_or(&[][..], text);
        let table = &mut self.tables[columns.table];
        // A snapshot has no order, and ISO timestamps in UTC sort as text.
        let is_older = change.commit.is_none() && table.is_open && time < &*table.open.time;
        if is_older || id.is_empty() || id.len() > ID_BYTES_MAX {
            return;
        }
        if !std::mem::replace(&mut table.is_open, true) {
            self.open.push(columns.table);
        }
        id.clone_into(&mut table.open.id);
        time.clone_into(&mut table.open.time);
    }

    /// Records that the open transaction or the snapshot ends at `end`.
    pub(crate) fn on_commit(&mut self, end: ResumePoint) {
        for index in self.open.drain(..) {
            let table = &mut self.tables[index];
            std::mem::swap(&mut table.open, &mut table.committed);
            table.is_open = false;
            if table.commit.replace(end).is_none() {
                self.committed.push(index);
            }
        }
    }

    /// Queues each table's last committed event in the batch, in commit order, to be stored with
    /// the offset.
    pub(crate) fn on_batch_sealed(&mut self) {
        let tables = &mut self.tables;
        self.committed
            .sort_by_key(|index| tables[*index].commit.map(ResumePoint::lsn));
        for index in self.committed.drain(..) {
            let table = &mut tables[index];
            let Some(end) = table.commit.take() else {
                continue;
            };
            let witness = Witness {
                id: String::from_utf8_lossy(&table.committed.id).into_owned(),
                lsn: end.lsn(),
                xid: end
                    .commit()
                    .map_or(Xid::INVALID, |commit| Xid::new(commit.xid)),
                commit_ms: end
                    .commit()
                    .map_or_else(wall_clock_ms, |commit| commit.time_us / 1_000),
                row_time_us: timestamp_micros(&table.committed.time),
            };
            self.horizon.add_witness(&table.label, witness);
        }
    }
}
