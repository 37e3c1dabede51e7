//! Arranges the rows of a custom snapshot statement as rows of their table.
//!
//! A table's change events have one schema, whichever columns the statement selects.

use crate::common::error::Failure;
use crate::postgres::row::{Column, Span};
use crate::source::catalog::Table;

#[derive(Debug)]
pub(super) struct Projection {
    /// For each published column of the table, its position in the statement's rows.
    positions: Vec<Option<usize>>,
    /// The number of columns in those rows.
    pub(super) width: usize,
}

impl Projection {
    /// The projection, and the columns of its rows. As in the stream, those lack the `unsent` ones.
    ///
    /// # Errors
    /// `Config` if the statement selects a column that the table lacks, or omits part of the primary key.
    pub(super) fn new(
        table: &Table,
        selected: &[Column],
        unsent: &[String],
    ) -> Result<(Self, Vec<Column>), Failure> {
        let position = |name: &str| selected.iter().position(|column| column.name == name);
        let invalid = |problem: String| {
            let table = table.label();
            Failure::config(format!(
                "snapshot.select.statement.overrides.{table} {problem}"
            ))
        };
        if let Some(extra) = selected.iter().find(|it| table.column(&it.name).is_none()) {
            return Err(invalid(format!(
                "selects {:?}, which is not a column of the table; name an expression after its column with AS",
                extra.name
            )));
        }
        let primary = table.keys.iter().filter(|key| key.is_primary);
        let mut key = primary.flat_map(|key| key.columns.iter().take(key.key_count));
        if let Some(missing) = key.find(|name| position(name).is_none()) {
            return Err(invalid(format!("must select the key column {missing:?}")));
        }
        let published = table
            .columns
            .iter()
            .filter(|column| !unsent.contains(&column.name));
        let columns = published.clone().map(|column| column.as_sent());
        let projection = Self {
            positions: published.map(|column| position(&column.name)).collect(),
            width: selected.len(),
        };
        Ok((projection, columns.collect()))
    }

    /// Rearranges the `width` cells of a row. A column that was not selected is NULL.
    pub(super) fn apply(&self, spans: &mut Vec<Span>) {
        for position in &self.positions {
            spans.push(position.map_or(Span::Null, |at| spans[at]));
        }
        spans.drain(..self.width);
    }
}
