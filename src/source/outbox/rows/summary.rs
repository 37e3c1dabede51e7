//! Describes a selection of rows for an operator.

use super::{Condition, Selection};
use crate::common::text::rfc3339;

/// Which rows of a table were compared, and by which columns.
#[derive(Debug)]
pub(crate) struct TableSummary {
    pub(crate) table: String,
    pub(crate) rows: String,
    /// The name of the table's column for each role: id, key, time, version and sequence.
    pub(crate) columns: [(&'static str, Option<String>); 5],
}

impl Selection {
    pub(crate) fn summary(&self) -> TableSummary {
        let columns = &self.table.columns;
        let time = columns.time.as_deref().unwrap_or("time");
        let parts = self
            .conditions
            .iter()
            .map(|condition| describe(condition, time));
        TableSummary {
            table: self.table.label.clone(),
            rows: if self.conditions.contains(&Condition::All) {
                "all rows".to_owned()
            } else {
                format!("rows with {}", parts.collect::<Vec<_>>().join(" or "))
            },
            columns: [
                ("id", &columns.id),
                ("key", &columns.key),
                ("time", &columns.time),
                ("version", &columns.version),
                ("sequence", &columns.sequence),
            ]
            .map(|(role, name)| (role, name.clone())),
        }
    }
}

fn describe(condition: &Condition, time: &str) -> String {
    match condition {
        Condition::XidFrom(xid) => format!("transaction id >= {xid}"),
        Condition::XidBelow(xid) => format!("transaction id < {xid}"),
        Condition::Both(both) => both.each_ref().map(|one| describe(one, time)).join(" and "),
        Condition::TimeFrom(us) => format!("{time} >= {}", rfc3339(us / 1_000)),
        Condition::NoTime => "NULL".to_owned(),
        Condition::CommitTimeFrom(us) => format!("commit time >= {}", rfc3339(us / 1_000)),
        Condition::Unsent => "mark.unsent.condition".to_owned(),
        Condition::InTables(..) => "a late partition".to_owned(),
        _ => "other signs of the gap".to_owned(),
    }
}
