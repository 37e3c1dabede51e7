//! The error for selected tables of which `column.include.list` names no column.

use crate::common::diagnostic::{Diagnostic, Step};
use crate::config::{ColumnMismatch, SourceConnector};

/// A table whose records would have no values.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UnlistedTable {
    /// Its `schema.table`, or that of its root if it is a partition.
    pub(super) root: String,
    /// Each `schema.table` by which a table list can select it.
    pub(super) names: Vec<String>,
}

impl UnlistedTable {
    /// The cause and both remedies in one line, for a warning.
    pub(super) fn text(&self) -> String {
        format!(
            "{}; add {} to that list, or leave the table out",
            cause(&self.root),
            self.all_columns()
        )
    }

    fn all_columns(&self) -> String {
        format!("{}[.].*", ColumnMismatch::expression(&self.root))
    }
}

fn cause(tables: &str) -> String {
    format!("column.include.list names no column of {tables}, whose records would have no values")
}

/// Offers to leave the `tables` out, which publishes nothing, or to publish all their columns.
pub(super) fn unlisted_tables(
    connector: &SourceConnector,
    tables: &[&UnlistedTable],
) -> Diagnostic {
    let roots: Vec<&str> = tables.iter().map(|table| table.root.as_str()).collect();
    let problem = Diagnostic::new(cause(&roots.join(", ")));
    let mut columns = ColumnMismatch::extended(&connector.routing.columns.filter.include, []);
    for table in tables {
        columns = format!("{columns},{}", table.all_columns());
    }
    // The exclusion of a partitioned table does not cover its partitions.
    let names: Vec<&str> = tables
        .iter()
        .flat_map(|table| &table.names)
        .map(String::as_str)
        .collect();
    let Some(removal) = connector.tables.removal_step("Leave the table out", &names) else {
        let instruction = "Add the columns that may be published to the list, or publish all";
        return problem.step(Step::setting(instruction, "column.include.list", &columns).manual());
    };
    problem.step(removal).caveat(format!(
        "To publish all columns, set column.include.list={columns} instead."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::table::TableName;

    #[test]
    fn the_first_step_leaves_out_only_the_table_and_never_empties_the_include_list() {
        let table = UnlistedTable {
            root: "s.b".to_owned(),
            names: vec!["s.b".to_owned()],
        };
        for (selected, expected) in [
            (r"s\.a,s\.b", "table.include.list=s[.]a"),
            (r"s\..*", "table.include.list=(?!s.b$)s[.].*"),
            ("s.a|s.b,s.b2", "table.include.list=(?!s.b$)(s.a|s.b),s.b2"),
            ("s.b", "column.include.list=s.a.id,s.b[.].*"),
        ] {
            let connector = SourceConnector::for_test(&[
                ("table.include.list", selected),
                ("column.include.list", "s.a.id"),
            ]);
            let message = unlisted_tables(&connector, &[&table]).to_string();
            assert!(message.contains(expected), "{message}");
            assert!(message.contains("s.a.id,s.b[.].*"), "{message}");
            if let Some(list) = expected.strip_prefix("table.include.list=") {
                let tables = SourceConnector::for_test(&[("table.include.list", list)]).tables;
                assert!(
                    tables.takes(&TableName::new("s", "a"))
                        && !tables.takes(&TableName::new("s", "b")),
                    "{list}"
                );
            }
        }
    }
}
