//! Published tables that the file omits, and that the live connector may read nevertheless.
//!
//! A live walpost stores which tables are its own. Without that evidence, nothing is known about a
//! table's router, so any value of a row may be its event's id.
//!
//! The table's new rows are then looked up in the `id` headers of live records. A header with the row's id
//! counts as `different`. One with another of the row's values counts as `not_compared`, because the row may
//! only refer to that event. A new table that a stalled live walpost has not stored yet is missed.
//!
//! A live walpost's offset lists up to 250 tables and 1,000 partitions. Beyond that, or beside Debezium, shadow
//! finds only a table that gets a row during the window. An outbox must also exist before the window, and its
//! records' `id` header must be a column's value.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde_json::Value;

use super::causes::Cause;
use super::display;
use super::live::{may_be_outbox, router_columns};
use super::report::sample;
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::config::{Renamed, SourceConnector, Worker};
use crate::offset::{Own, OwnTables, is_complete};
use crate::postgres::Session;
use crate::postgres::row::Cell;
use crate::source::row::{Change, Operation, Relation};
use crate::source::{Catalog, Inventory};
use crate::start::StartupFacts;

/// A longer value is considered as an event id only in a known id column.
const ID_BYTES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct OmittedTables {
    pub(super) tables: OwnTables,
    /// The tables of the file, with their partitions.
    listed: OwnTables,
    /// The tables that the file lists under a former name.
    pub(super) renamed: Vec<Renamed>,
    /// Omitted tables that have the columns of one of the file's routers, or the default ones.
    outboxes: BTreeSet<Oid>,
    id_columns: Vec<String>,
    /// The names of the omitted tables that have received rows.
    written: BTreeSet<String>,
}

/// A row that was inserted into an omitted table.
pub(super) struct OmittedRow {
    /// The value of the id column, if the table looks like an outbox.
    pub(super) id: Option<String>,
    /// Every `id` header that the row could have as an event.
    pub(super) values: Vec<String>,
}

impl OmittedTables {
    /// Also returns a difference if the stored offset lists tables that the file omits.
    pub(super) async fn find(
        session: &Session,
        worker: &Worker,
        connector: &SourceConnector,
    ) -> Result<(Self, Option<Cause>), Failure> {
        let stored = stored_tables(session, worker, connector).await;
        let (inventory, _) = Inventory::read(session, connector, &stored).await?;
        let catalog = Catalog::new(session);
        let publication = catalog.publication_of(connector).await?;
        let mut omitted = Self {
            listed: inventory.own,
            renamed: inventory.renamed,
            id_columns: router_columns(connector).0,
            ..Self::default()
        };
        let given_up = inventory.given_up.iter();
        let mut lost: BTreeSet<_> = given_up.map(TableName::to_string).collect();
        // Another connector may share the publication.
        let knows_all = !stored.is_empty() && is_complete(&stored);
        let mut tables = catalog.all_tables().await?;
        tables.retain(|table| publication.sends(table) && !omitted.listed.contains_key(&table.oid));
        tables.retain(|table| !knows_all || stored.contains_key(&table.oid));
        let oids: Vec<Oid> = tables.iter().map(|table| table.oid).collect();
        for table in catalog.tables(&oids).await? {
            lost.extend(stored.contains_key(&table.oid).then(|| table.label()));
            let is_outbox = may_be_outbox(connector, &publication, &table);
            omitted.outboxes.extend(is_outbox.then_some(table.oid));
            omitted.tables.insert(table.oid, Own::Table(table.name));
        }
        let difference = (!lost.is_empty()).then(|| {
            Cause::new(
                format!(
                    "tables: the live connector reads {}, which the file omits",
                    sample(&lost)
                ),
                "check table.include.list, table.exclude.list and include.partitions",
            )
        });
        Ok((omitted, difference))
    }

    /// The tables that the stream must know by OID: the omitted ones, and the file's, which may be renamed.
    pub(super) fn streamed(&self) -> OwnTables {
        let mut tables = self.listed.clone();
        tables.retain(|_, own| matches!(own, Own::Table(_)));
        tables.extend(self.tables.clone());
        tables
    }

    pub(super) fn is_listed(&self, oid: Oid) -> bool {
        self.listed.contains_key(&oid)
    }

    pub(super) fn contains(&self, relation: &Relation) -> bool {
        self.tables.contains_key(&relation.oid)
    }

    /// Whether the stream's table is omitted. The stream also has the partitions of an omitted table.
    pub(super) async fn recognize(
        &mut self,
        session: &Session,
        relation: &Relation,
    ) -> Result<bool, Failure> {
        let oid = relation.oid;
        if self.contains(relation) || self.tables.is_empty() || self.listed.contains_key(&oid) {
            return Ok(self.contains(relation));
        }
        let lineage = Catalog::new(session).lineage(oid).await?;
        let has_ancestor_in = |of: &OwnTables| lineage.iter().any(|it| of.contains_key(&it.oid));
        if has_ancestor_in(&self.tables) && !has_ancestor_in(&self.listed) {
            let name = Own::Table(relation.name.clone());
            self.tables.insert(oid, name);
        }
        Ok(self.contains(relation))
    }

    /// The id that a logical message in JSON would have as an event.
    pub(super) fn message_id(&self, content: &[u8]) -> Option<String> {
        let message: Value = serde_json::from_slice(content).ok()?;
        let id = self.id_columns.iter().find_map(|name| message.get(name));
        id.map(display::text)
    }

    /// `None` unless the change is an insert.
    pub(super) fn row(&mut self, change: &Change<'_>) -> Option<OmittedRow> {
        let Operation::Insert { new } = change.operation else {
            return None;
        };
        let relation = change.relation;
        self.written.insert(relation.name.to_string());
        let text = |index| match new.cell(index) {
            Cell::Text(text) => std::str::from_utf8(text).ok(),
            _ => None,
        };
        let columns = &relation.columns;
        let position = |name: &String| columns.iter().position(|column| column.name == *name);
        let id = self.id_columns.iter().find_map(position).and_then(text);
        let values = (0..columns.len())
            .filter_map(text)
            .filter(|value| value.len() <= ID_BYTES_MAX)
            .flat_map(header_forms);
        Some(OmittedRow {
            id: id
                .filter(|_| self.outboxes.contains(&relation.oid))
                .map(str::to_owned),
            values: values.collect(),
        })
    }

    /// What the search for the rows of omitted tables cannot prove.
    pub(super) fn unchecked(&self) -> Option<String> {
        (!self.written.is_empty()).then(|| {
            format!(
                "whether the live connector publishes rows of {}, which the file omits, with an id \
                 header that is none of the row's values",
                sample(&self.written)
            )
        })
    }
}

/// The tables in the stored offset. The startup checks report an offset that cannot be read.
async fn stored_tables(
    session: &Session,
    worker: &Worker,
    connector: &SourceConnector,
) -> OwnTables {
    let facts = StartupFacts::read(worker, connector, session).await.ok();
    let stored = facts
        .as_ref()
        .and_then(StartupFacts::stored_in_this_database);
    stored
        .map(|stored| stored.tables.clone())
        .unwrap_or_default()
}

/// A value as the text of a header. That of a `bytea` depends on `binary.handling.mode`.
fn header_forms(text: &str) -> Vec<String> {
    let mut forms = vec![text.to_owned()];
    if let Some(hex) = text.strip_prefix(r"\x")
        && let Ok(bytes) = faster_hex::hex_decode_vec(hex.as_bytes())
    {
        forms.extend([
            hex.to_owned(),
            STANDARD.encode(&bytes),
            URL_SAFE.encode(&bytes),
            display::text(&display::encode(Some(&bytes))),
        ]);
    }
    forms
}
