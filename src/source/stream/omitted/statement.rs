//! The query for a table's omitted values, for as long as its definition stays the same.

use std::sync::Arc;

use super::columns::{CatalogColumn, Continuity, continuities};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::postgres::row::{Cell, Tuple};
use crate::postgres::{LockWait, Session, identifier, literal};
use crate::source::catalog::changes::shows_all_rows;
use crate::source::catalog::{Catalog, Table};
use crate::source::incremental::{Key, reader_of, rows_through};
use crate::source::row::Relation;
use crate::source::snapshot::reject_row_security;

const OTHER_REMEDY: &str = "Postgres omits a large value that an update leaves unchanged, so walpost reads it from \
    the table. With unavailable.value.placeholder, records have that placeholder instead.";

pub(super) enum Preparation {
    Statement(Box<ValueStatement>),
    /// The table is gone, or has left the publication.
    NoTable,
    /// No query can find the stream's rows.
    Unreadable,
}

pub(super) struct ValueStatement {
    pub(super) relation: Arc<Relation>,
    /// For each column of the relation.
    continuities: Vec<Continuity>,
    key: Vec<KeyPart>,
    /// Locks the table, and then returns whether the statement still applies.
    check: String,
    /// The expression for a row's `xmin`, which privileges on single columns do not cover.
    writer: &'static str,
    /// The published rows, as the end of a query.
    rows: String,
    /// The table that the query names, which may be the root of a partition.
    reader: Table,
}

struct KeyPart {
    /// In the relation.
    position: usize,
    /// The column and its operator.
    comparison: String,
    cast: String,
}

/// An SQL expression that changes with the table's columns and keys, and with what is published of it.
fn version(oid: Oid) -> String {
    format!(
        "concat(ARRAY(SELECT xmin FROM pg_attribute WHERE attrelid = {oid} ORDER BY attnum), \
         ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = {oid} AND indisunique ORDER BY 1), \
         ARRAY(SELECT oid FROM pg_publication_rel WHERE prrelid = {oid} ORDER BY 1))"
    )
}

impl ValueStatement {
    pub(super) async fn prepare(
        session: &Session,
        connector: &SourceConnector,
        relation: &Arc<Relation>,
    ) -> Result<Preparation, Failure> {
        let catalog = Catalog::new(session);
        let oid = relation.oid;
        // Read first, so that a change during the other queries leads to another statement.
        let sql = format!("SELECT {}", version(oid));
        let row = session.row("read the table's definition", &sql).await?;
        let defined = literal(row.get(0).unwrap_or_default());
        let publication = catalog.publication_for_table(connector, oid).await?;
        let oids = [oid];
        let tables = catalog.tables(&oids).await?;
        let Some(table) = tables.first() else {
            return Ok(Preparation::NoTable);
        };
        if !publication.includes(table) {
            return Ok(Preparation::NoTable);
        }
        // Its rows are sent under other names by now, so its row filter is unknown.
        if !publication.sends(table) {
            return Ok(Preparation::Unreadable);
        }
        let columns = CatalogColumn::read(session, oid, &connector.slot.name).await?;
        let Some(key) = key_parts(table, relation, &columns) else {
            return Ok(Preparation::Unreadable);
        };
        let ancestors = catalog.tables(&table.ancestors).await?;
        let reader = reader_of(table, &ancestors);
        let user = &connector.database.user;
        if let Err(failure) = reject_row_security(std::slice::from_ref(reader), user, true) {
            return Err(failure.detail(OTHER_REMEDY));
        }
        let mut filters = catalog
            .row_filters_within(LockWait::brief(), &publication, &tables)
            .await?;
        let filter = filters.remove(&oid).unwrap_or_else(|| "true".to_owned());
        let sent: Vec<&str> = publication
            .columns(table)
            .into_iter()
            .map(|column| column.name.as_str())
            .collect();
        let name = reader.qualified();
        Ok(Preparation::Statement(Box::new(Self {
            relation: Arc::clone(relation),
            continuities: continuities(relation, &columns, &sent),
            key,
            // `LOCK` would not accept a role with privileges on single columns.
            check: format!(
                "SELECT FROM ONLY {name} LIMIT 0; SELECT to_regclass({})::oid = {} AND {} = {defined} AND {}",
                literal(&name),
                reader.oid,
                version(oid),
                shows_all_rows(reader.oid)
            ),
            writer: if reader.may_select { "xmin" } else { "NULL" },
            rows: format!("FROM {} WHERE ({filter})", rows_through(table, reader)),
            reader: reader.clone(),
        })))
    }

    /// Whether the table still has the column that the transaction `xid` had at this position.
    pub(super) fn has_column(&self, position: usize, xid: Xid) -> bool {
        self.continuities[position].holds_for(xid)
    }

    /// The key of a row that the transaction `xid` has written, if the table's rows can be found by it.
    pub(super) fn key_of(&self, row: Tuple<'_>, xid: Xid) -> Option<Key> {
        let mut key = Vec::new();
        for part in &self.key {
            match row.cell(part.position) {
                Cell::Text(text) if self.has_column(part.position, xid) => {
                    key.push(String::from_utf8_lossy(text).into_owned());
                }
                _ => return None,
            }
        }
        Some(key)
    }

    /// The positions of the key's columns in the relation, in their order there.
    pub(super) fn key_positions(&self) -> Vec<usize> {
        let mut positions: Vec<usize> = self.key.iter().map(|part| part.position).collect();
        positions.sort_unstable();
        positions
    }

    /// The key in a row of [`ValueStatement::select`], whose values precede it.
    pub(super) fn selected_key(&self, row: Tuple<'_>) -> Key {
        let (_, key) = row.split_last(self.key.len());
        (0..key.len())
            .map(|part| match key.cell(part) {
                Cell::Text(text) => String::from_utf8_lossy(text).into_owned(),
                Cell::Null | Cell::Unchanged => String::new(),
            })
            .collect()
    }

    /// Statements for one transaction. The first row says whether they still apply, and the others have the
    /// `xmin`, the `columns` and the key of each published row among the `keys`.
    pub(super) fn select(&self, columns: &[usize], keys: &[&Key]) -> String {
        let names: Vec<String> = columns
            .iter()
            .copied()
            .chain(self.key.iter().map(|part| part.position))
            .map(|position| identifier(&self.relation.columns[position].name))
            .collect();
        let conditions: Vec<String> = keys.iter().map(|key| self.has_key(key)).collect();
        format!(
            "{}; SELECT {}, {} {} AND ({})",
            self.check,
            self.writer,
            names.join(", "),
            self.rows,
            conditions.join(" OR ")
        )
    }

    fn has_key(&self, key: &[String]) -> String {
        let parts: Vec<String> = self
            .key
            .iter()
            .zip(key)
            .map(|(part, text)| format!("{} {}{}", part.comparison, literal(text), part.cast))
            .collect();
        parts.join(" AND ")
    }

    /// The error for a role that may not run the query.
    pub(super) fn missing_privilege(&self, user: &str) -> Failure {
        Failure::config(format!(
            "role {} may not read {}, whose update lacks a large value",
            identifier(user),
            self.reader.label()
        ))
        .detail(OTHER_REMEDY)
        .steps(self.reader.grant_steps(user))
        .coded(LogCode::PostgresPrivilegeMissing)
    }
}

/// The index of the replica identity, which a partitioned table may leave to its partitions. With any other key, a
/// query could find another row than the update's.
fn key_parts(
    table: &Table,
    relation: &Relation,
    columns: &[CatalogColumn],
) -> Option<Vec<KeyPart>> {
    let index = table.with_partitions().find_map(|part| {
        part.identity_key(part.identity)
            .or_else(|| part.identity_key('d'))
    })?;
    let has_identity = relation.columns.iter().any(|column| column.key);
    let mut parts = Vec::new();
    for name in index.key_columns() {
        let position = relation
            .columns
            .iter()
            .position(|column| column.name == *name && (column.key || !has_identity))?;
        let column = columns.iter().find(|column| column.name == *name)?;
        let cast = match &column.cast {
            Some(base_type) => format!("::{base_type}"),
            None => String::new(),
        };
        let schema = column.operator_schema.as_deref().unwrap_or("pg_catalog");
        parts.push(KeyPart {
            position,
            comparison: format!("{}{cast} OPERATOR({schema}.=)", identifier(name)),
            cast,
        });
    }
    Some(parts)
}
