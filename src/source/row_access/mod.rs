//! Finds a table's published rows by a unique index, for incremental snapshots and for omitted values.
//!
//! Each reader has its own lock statement, check of privileges and version of the table. A snapshot must notice a
//! rewrite, and the reader of omitted values a column that has replaced another of the same name and type.

mod index_column;

pub(crate) use index_column::IndexColumn;

use crate::common::error::Failure;
use crate::config::Database;
use crate::postgres::row::{Cell, Tuple};
use crate::postgres::{Connection, Doing, LockWait, Purpose, Session, identifier, literal};
use crate::source::catalog::changes::shows_all_rows;
use crate::source::catalog::{Catalog, Publication, Table};

/// The text of a row's key columns. Keys are only tested for equality here; Postgres alone orders them.
pub(crate) type Key = Vec<String>;

pub(crate) struct RowAccess {
    /// The table, as an item of `FROM`.
    pub(crate) all_rows: String,
    /// The SQL condition for the rows that are published.
    pub(crate) filter: String,
    /// An SQL expression: whether the name in `all_rows` still means that table, and no policy hides a row of it.
    pub(crate) is_current: String,
    pub(crate) key: Vec<IndexColumn>,
}

impl RowAccess {
    /// `reader` is the result of [`reader_of`].
    pub(crate) async fn read(
        session: &Session,
        publication: &Publication,
        table: &Table,
        reader: &Table,
        key: Vec<IndexColumn>,
    ) -> Result<Self, Failure> {
        let filter = Catalog::new(session)
            .row_filters_within(LockWait::brief(), publication, std::slice::from_ref(table))
            .await?
            .remove(&table.oid);
        Ok(Self {
            all_rows: rows_through(table, reader),
            filter: filter.unwrap_or_else(|| "true".to_owned()),
            is_current: format!(
                "to_regclass({})::oid = {} AND {}",
                literal(&reader.qualified()),
                reader.oid,
                shows_all_rows(reader.oid)
            ),
            key,
        })
    }

    /// The key columns as the index compares them, each followed by `direction`.
    pub(crate) fn key_list(&self, direction: &str) -> String {
        let columns: Vec<String> = self
            .key
            .iter()
            .map(|column| identifier(&column.name) + &column.suffix() + direction)
            .collect();
        columns.join(", ")
    }

    /// A literal without a suffix takes the type and collation of its column.
    pub(crate) fn literals(&self, key: &Key) -> String {
        let parts: Vec<String> = key
            .iter()
            .zip(&self.key)
            .map(|(part, column)| literal(part) + &column.suffix())
            .collect();
        parts.join(", ")
    }

    /// An SQL condition for the row that has the key of these expressions. It does not depend on the search path.
    pub(crate) fn has_key(&self, values: &[String]) -> String {
        let parts: Vec<String> = self
            .key
            .iter()
            .zip(values)
            .map(|(column, value)| column.equals(value))
            .collect();
        parts.join(" AND ")
    }

    /// An SQL condition for the rows that have one of the `keys`. The search path must have the index's operators.
    pub(crate) fn has_key_in(&self, keys: &[Key]) -> String {
        let rows: Vec<String> = keys.iter().map(|key| self.literals(key)).collect();
        let rows = rows.join("), (");
        let key = self.key_list("");
        if self.key.len() == 1 {
            return format!("({key}) IN (({rows}))");
        }
        // Postgres would plan and test a list of composite keys as one condition for each. The first row of `VALUES`
        // has only nulls, which give the literals the types and collations of their columns.
        let nulls: Vec<String> = self
            .key
            .iter()
            .map(|column| {
                let name = identifier(&column.name);
                let suffix = column.suffix();
                format!("(SELECT {name} FROM {} LIMIT 0){suffix}", self.all_rows)
            })
            .collect();
        format!("({key}) IN (VALUES ({}), ({rows}))", nulls.join(", "))
    }
}

/// `None` if a part of the key is NULL or was not sent.
pub(crate) fn key_of(row: Tuple<'_>, positions: &[usize]) -> Option<Key> {
    positions
        .iter()
        .map(|&position| match row.cell(position) {
            Cell::Text(text) => Some(String::from_utf8_lossy(text).into_owned()),
            Cell::Null | Cell::Unchanged => None,
        })
        .collect()
}

/// A connection that has run the user's initial statements, and then the `settings`.
pub(crate) async fn connect(
    database: &Database,
    attempt: &str,
    settings: &str,
) -> Result<Connection, Failure> {
    let mut connection = Connection::open(database, Purpose::Snapshot).await?;
    connection.buffer.disable_delay();
    for statement in &database.initial_statements {
        connection
            .query(attempt, Doing::Anything, statement)
            .await?;
    }
    connection.query(attempt, Doing::Anything, settings).await?;
    Ok(connection)
}

/// The table through which the role reads the keys of `table`. A grant on a root does not extend to its partitions.
pub(crate) fn reader_of<'t>(table: &'t Table, relatives: &'t [Table]) -> &'t Table {
    if table.may_select || table.partitioned {
        return table;
    }
    relatives
        .iter()
        .find(|relative| relative.may_select && table.ancestors.contains(&relative.oid))
        .unwrap_or(table)
}

/// The table as an item of `FROM` or `LOCK`, without its children by `INHERITS`.
pub(crate) fn without_children(table: &Table) -> String {
    let only = if table.partitioned { "" } else { "ONLY " };
    format!("{only}{}", table.qualified())
}

/// The rows of `table` as an item of `FROM`.
pub(crate) fn rows_through(table: &Table, reader: &Table) -> String {
    let rows = without_children(reader);
    if reader.oid == table.oid {
        return rows;
    }
    format!(
        "(SELECT *, xmin FROM {rows} WHERE tableoid = {}) leaf",
        table.oid
    )
}
