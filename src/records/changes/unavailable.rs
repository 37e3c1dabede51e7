//! Finds the causes of values that a change event lacks, so that messages can name a remedy that works.

use std::cell::RefCell;
use std::collections::HashSet;

use super::Images;
use crate::common::table::Oid;
use crate::config::FailureMode;
use crate::records::columns::{Row, Table};
use crate::records::problem::RowProblem;
use crate::records::value::Value;
use crate::records::{Poison, RecordBuilder, described};
use crate::source::row::{Change, Operation};

/// The OIDs of the tables with an update that omits a TOAST value whose type has no placeholder.
#[derive(Default)]
pub(in crate::records) struct ToastGaps {
    seen: HashSet<Oid>,
    new: Vec<Oid>,
}

impl ToastGaps {
    pub(super) fn note(&mut self, change: &Change<'_>, table: &Table, images: &Images<'_>) {
        if matches!(change.operation, Operation::Update { .. })
            && let Some(row) = &images.after
            && row.failure != FailureMode::Skip
            && table
                .columns
                .iter()
                .any(|column| !column.is_completed && column.lacks_placeholder(row))
            && self.seen.insert(change.relation.oid)
        {
            self.new.push(change.relation.oid);
        }
    }
}

impl RecordBuilder {
    /// The OID and the name of a table with an update that omits a TOAST value whose type has no placeholder.
    /// Each table is returned once.
    pub(crate) fn next_toast_gap(&mut self) -> Option<(Oid, String)> {
        let oid = self.toast_gaps.new.pop()?;
        let bound = described(&self.tables, &self.by_oid, oid)?;
        Some((oid, bound.table.name.clone()))
    }
}

impl Images<'_> {
    /// Adds to a converter's error which `NOT NULL` column has become null, because its value cannot be
    /// converted. The converter knows neither the column nor the remedy.
    pub(super) fn explain(&self, table: &Table, mut poison: Poison) -> Poison {
        let mut rows = [&self.after, &self.before].into_iter().flatten();
        let problem = rows.find_map(|row| null_in_required_column(table, row));
        if let Some(problem) = problem.filter(|_| poison.column.is_none()) {
            poison.reason = format!("{}: {}", poison.reason, problem.reason);
            poison.column = problem.column.map(String::from);
        }
        poison
    }
}

fn null_in_required_column(table: &Table, row: &Row<'_>) -> Option<RowProblem> {
    let with_mode = |failure| Row {
        failure,
        replaced: RefCell::default(),
        ..*row
    };
    let lenient = with_mode(FailureMode::Skip);
    let strict = with_mode(FailureMode::Fail);
    let columns = table.key.iter().chain(&table.columns);
    columns
        .filter(|it| !it.schema.optional && it.read_change(&lenient) == Ok(Value::Null))
        .find_map(|column| column.read_change(&strict).err())
}
