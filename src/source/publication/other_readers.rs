//! Finds the tables whose hidden columns another reader of the publication could publish once they are added.
//!
//! The catalog does not say who reads a publication. Every other slot therefore counts, unless its walsender shows
//! that it takes no added table.

use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::common::text::some_of;
use crate::config::SourceConnector;
use crate::source::catalog::{Catalog, Table};
use crate::source::slot::holder_settings::possible_readers;
use crate::source::{Hiding, RouteTable, SelectedTables};

/// How many tables or slots a message names.
const NAMED_MAX: usize = 10;

/// Tables with hidden columns, and the slots whose readers lack the connector's rules for them.
#[derive(Debug, Default)]
pub(in crate::source) struct OtherReaders {
    slots: Vec<String>,
    /// The OID of each table or partition that hides a column.
    hiding: Vec<Oid>,
}

impl OtherReaders {
    /// `additions` are the tables that the publication lacks.
    pub(in crate::source) async fn read(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        routing: RouteTable,
        additions: &[&Table],
    ) -> Result<Self, Failure> {
        if additions.is_empty() || !connector.hides_columns() {
            return Ok(Self::default());
        }
        let slots = possible_readers(catalog.session(), connector).await?;
        if slots.is_empty() {
            return Ok(Self::default());
        }
        let tables = additions.iter().copied().cloned().collect();
        let selected = SelectedTables::of(catalog, connector, tables).await?;
        let mut hiding = Vec::new();
        for table in &selected.tables {
            for sender in selected.senders(table) {
                let columns = selected.hiding(table, sender, routing)?;
                if columns.iter().any(|(_, hidden)| *hidden > Hiding::Nothing) {
                    hiding.push(sender.oid);
                }
            }
        }
        Ok(Self { slots, hiding })
    }

    /// Why some of these `tables` must not be added unless the operator knows the readers.
    pub(in crate::source) fn risk(
        &self,
        connector: &SourceConnector,
        tables: &[&Table],
    ) -> Option<Diagnostic> {
        let labels: Vec<String> = tables
            .iter()
            .filter(|table| {
                table
                    .with_partitions()
                    .any(|part| self.hiding.contains(&part.oid))
            })
            .map(|table| table.label())
            .collect();
        if labels.is_empty() {
            return None;
        }
        let risk = Diagnostic::new(format!(
            "the reader of another slot ({}) may use publication \"{}\" too, and could publish the hidden columns of {}",
            some_of(&self.slots, NAMED_MAX),
            connector.publication.name,
            some_of(&labels, NAMED_MAX)
        ))
        .detail(
            "This file's column rules and transforms do not apply to that reader. First give it a table list without \
             the new table, or the same rules, and restart it. A walpost connector does not count while it streams \
             from another publication, or has only exact names in table.include.list.",
        )
        .see("docs/routine-changes.md#if-the-database-has-another-slot");
        Some(risk)
    }
}
