//! Outbox tables whose rows no publication can send. They count like tables that the publication lacks.

use super::{Check, TableRouting};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::Autocreate;
use crate::source::catalog::{Publication, Selection, Table};
use crate::source::merge_problems;

impl Check<'_> {
    /// Reports them beside the publishable `tables`. If there are none, it returns the explanation instead.
    pub(super) async fn unpublishable(
        &mut self,
        selection: &Selection,
        tables: &[Table],
        publication: Option<&Publication>,
    ) -> Result<Option<Diagnostic>, Failure> {
        let oids: Vec<Oid> = selection.unpublishable.keys().copied().collect();
        if oids.is_empty() {
            return Ok(None);
        }
        let in_use = publication.is_none_or(|it| tables.iter().any(|one| it.sender(one).is_some()));
        let mut explanations = Vec::new();
        for table in self.catalog.tables(&oids).await? {
            let outbox = selection.unpublishable.get(&table.oid).copied().flatten();
            let is_outbox = self.is_chosen(&table, publication)
                && (outbox.is_some() || self.has_router_columns(&table));
            if is_outbox {
                self.unpublished
                    .push((outbox.unwrap_or(table.oid), table.label()));
            } else if table.is_foreign {
                continue;
            }
            let text = explain(&table);
            if tables.is_empty() {
                explanations.push(text);
            } else if is_outbox {
                self.undeliverable(&table, text, in_use);
            } else {
                self.warnings.push(text);
            }
        }
        Ok(merge_problems(explanations))
    }

    /// Without lists, the publication chooses among the tables.
    fn is_chosen(&self, table: &Table, publication: Option<&Publication>) -> bool {
        self.connector.tables.has_lists()
            || self.connector.publication.autocreate == Autocreate::Filtered
            || publication.is_some_and(|it| it.selects(table))
    }

    /// A wide pattern also matches scratch tables, which must not stop the connector.
    fn has_router_columns(&self, table: &Table) -> bool {
        match (self.routing)(self.connector, &table.name) {
            TableRouting::Routed(router) => self.column_problems(table, &[router], None).is_empty(),
            _ => false,
        }
    }
}

fn explain(table: &Table) -> Diagnostic {
    let problem = format!(
        "no publication can send the rows of {}, whose events are therefore missing",
        table.label()
    );
    if table.is_foreign {
        return Diagnostic::new(format!("{problem}: it is a foreign table"))
            .detail("Insert the events into a local table.");
    }
    Diagnostic::new(format!("{problem}: it is unlogged")).step(Step::sql(
        "As its owner, let it write WAL",
        format!("ALTER TABLE {} SET LOGGED", table.qualified()),
    ))
}
