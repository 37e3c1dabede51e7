//! Finds the columns that `ADD COLUMN … DEFAULT` has filled, which changes every row without an event.
//!
//! Postgres keeps a constant default for the existing rows in the catalog, and rewrites the table for any
//! other. A default that is set after the column was added does neither, and leaves the rows as they are.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, Publication, Table, oid_array};
use super::resolved::RuleNames;
use super::restrictions::Restrictions;
use crate::common::error::Failure;
use crate::config::internal::SourceConnector;

/// A table's highest column number, and the file of its rows. It is stored with the offset.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct ColumnMark(i16, u32);

/// What the catalog shows of the history of a table's columns.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct TableColumns {
    mark: ColumnMark,
    columns: Vec<Column>,
}

#[derive(Debug, Clone, Deserialize)]
struct Column {
    number: i16,
    name: String,
    /// The catalog has its value for older rows.
    has_missing: bool,
    /// It has a default, or is `NOT NULL`: the default may have been dropped since.
    has_default: bool,
}

const COLUMNS: &str = "SELECT json_build_array(c.oid::bigint, json_build_array(\
    json_build_array(relnatts, relfilenode::bigint), \
    ARRAY(SELECT json_build_array(attnum, attname, atthasmissing, \
    atthasdef OR attnotnull OR typdefaultbin IS NOT NULL) \
    FROM pg_attribute JOIN pg_type y ON y.oid = atttypid \
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum))) \
    FROM pg_class c WHERE c.oid = ANY ($1)";

impl TableColumns {
    /// By OID, without the columns that change events do not have.
    pub(super) async fn read(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        publication: &Publication,
        restrictions: &Restrictions,
        senders: &[Table],
    ) -> Result<HashMap<u32, Self>, Failure> {
        let oids = senders.iter().flat_map(|it| [it.oid, oldest_part(it)]);
        let sql = COLUMNS.replace("$1", &oid_array(oids));
        let found: Vec<(u32, Self)> = catalog.json("look for added columns", &sql).await?;
        let found: HashMap<u32, Self> = found.into_iter().collect();
        let described = senders.iter().filter_map(|sender| {
            let rows = found.get(&oldest_part(sender))?;
            let mut table = found.get(&sender.oid)?.clone().stored_in(rows);
            let sent = publication.columns(sender);
            let names = RuleNames::of(sender, &connector.tables);
            let hidden = restrictions.hidden_by_transforms(sender.oid);
            table.columns.retain(|Column { name, .. }| {
                // The column may be newer than `sender`.
                let is_sent =
                    sender.column(name).is_none() || sent.iter().any(|it| it.name == *name);
                is_sent
                    && !hidden.contains(&name.as_str())
                    && names.rule(&connector.routing.columns, name).is_shown
            });
            Some((sender.oid, table))
        });
        Ok(described.collect())
    }

    /// Takes the file and the missing values from the table that has the rows. A partitioned table has neither.
    fn stored_in(mut self, part: &Self) -> Self {
        self.mark.1 = part.mark.1;
        for column in part.columns.iter().filter(|it| it.has_missing) {
            if let Some(own) = self.columns.iter_mut().find(|it| it.name == column.name) {
                own.has_missing = true;
            }
        }
        self
    }

    pub(crate) fn mark(&self) -> ColumnMark {
        self.mark
    }

    /// The columns that were added since `before`, and have a value in the older rows.
    pub(crate) fn filled_since(&self, before: ColumnMark) -> impl Iterator<Item = &str> {
        let ColumnMark(last_number, file) = before;
        let is_rewritten = file != self.mark.1;
        self.columns
            .iter()
            .filter(move |it| it.number > last_number)
            .filter(move |it| it.has_missing || (is_rewritten && it.has_default))
            .map(|it| it.name.as_str())
    }
}

/// The OID of the table itself, or of the partition that is the most likely to be older than a column.
fn oldest_part(table: &Table) -> u32 {
    let leaves = table.leaves().filter(|leaf| !leaf.is_foreign);
    leaves.map(|leaf| leaf.oid).min().unwrap_or(table.oid)
}
