//! The query for a table's omitted values, for as long as its definition stays the same.

use std::sync::Arc;

use super::columns::{CatalogColumn, Continuity, continuities};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::postgres::row::Tuple;
use crate::postgres::{Session, identifier, literal};
use crate::source::catalog::{Catalog, Key as UniqueIndex, Table};
use crate::source::row::Relation;
use crate::source::row_access::{IndexColumn, Key, RowAccess, key_of, reader_of};
use crate::source::snapshot::reject_row_security;

const OTHER_REMEDY: &str = "Postgres omits a large value that an update leaves unchanged, so walpost reads it from \
    the table. With unavailable.value.placeholder, records have that placeholder instead.";

pub(super) enum Preparation {
    Statement(Box<ValueStatement>),
    /// The table is gone, or has left the publication.
    NoTable,
    /// No query can find the stream's rows.
    Unreadable,
    /// The key's index has changed between two queries.
    Outdated,
}

pub(super) struct ValueStatement {
    pub(super) relation: Arc<Relation>,
    /// For each column of the relation.
    continuities: Vec<Continuity>,
    access: RowAccess,
    /// The positions of the index's columns in the relation.
    key: Vec<usize>,
    /// Locks the table, and then returns whether the statement still applies.
    check: String,
    /// The expression for a row's `xmin`, which privileges on single columns do not cover.
    writer: &'static str,
    /// The table that the query names, which may be the root of a partition.
    reader: Table,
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
        let defined: String = session.row("read the table's definition", &sql).await?;
        let defined = literal(&defined);
        let publication = catalog.publication_for_tables(connector, &[oid]).await?;
        let tables = catalog.tables(&[oid]).await?;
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
        let Some((indexed, index)) = identity_index(table) else {
            return Ok(Preparation::Unreadable);
        };
        let Some(key) = positions_in(relation, index) else {
            return Ok(Preparation::Unreadable);
        };
        let Some(mut key_columns) = IndexColumn::read(session, indexed, index).await? else {
            return Ok(Preparation::Outdated);
        };
        for column in &mut key_columns {
            column.ignore_denied_collation();
        }
        let ancestors = catalog.tables(&table.ancestors).await?;
        let reader = reader_of(table, &ancestors);
        let user = &connector.database.user;
        if let Err(failure) = reject_row_security(std::slice::from_ref(reader), user, true) {
            return Err(failure.detail(OTHER_REMEDY));
        }
        let access = RowAccess::read(session, &publication, table, reader, key_columns).await?;
        let sent: Vec<&str> = publication
            .columns(table)
            .into_iter()
            .map(|column| column.name.as_str())
            .collect();
        Ok(Preparation::Statement(Box::new(Self {
            relation: Arc::clone(relation),
            continuities: continuities(relation, &columns, &sent),
            key,
            // `LOCK` would not accept a role with privileges on single columns.
            check: format!(
                "SELECT FROM ONLY {} LIMIT 0; SELECT {} AND {} = {defined}",
                reader.qualified(),
                access.is_current,
                version(oid)
            ),
            writer: if reader.may_select { "xmin" } else { "NULL" },
            access,
            reader: reader.clone(),
        })))
    }

    /// Whether the table still has the column that the transaction `xid` had at this position.
    pub(super) fn has_column(&self, position: usize, xid: Xid) -> bool {
        self.continuities[position].holds_for(xid)
    }

    /// The key of a row that the transaction `xid` has written, if the table's rows can be found by it.
    pub(super) fn key_of(&self, row: Tuple<'_>, xid: Xid) -> Option<Key> {
        if !self
            .key
            .iter()
            .all(|&position| self.has_column(position, xid))
        {
            return None;
        }
        key_of(row, &self.key)
    }

    /// The positions of the key's columns in the relation, in their order there.
    pub(super) fn key_positions(&self) -> Vec<usize> {
        let mut positions = self.key.clone();
        positions.sort_unstable();
        positions
    }

    /// The key in a row of [`ValueStatement::select`], whose values precede it.
    pub(super) fn selected_key(&self, row: Tuple<'_>) -> Key {
        let positions: Vec<usize> = (row.len() - self.key.len()..row.len()).collect();
        key_of(row, &positions).unwrap_or_default()
    }

    /// Statements for one transaction. The first row says whether they still apply, and the others have the
    /// `xmin`, the `columns` and the key of each published row among the `keys`.
    pub(super) fn select(&self, columns: &[usize], keys: &[&Key]) -> String {
        let names: Vec<String> = columns
            .iter()
            .chain(&self.key)
            .map(|&position| identifier(&self.relation.columns[position].name))
            .collect();
        // With `has_key_in`, a composite key would make Postgres plan and lock every partition for each read.
        let mut conditions = Vec::new();
        for key in keys {
            let values: Vec<String> = key.iter().map(|part| literal(part)).collect();
            conditions.push(self.access.has_key(&values));
        }
        format!(
            "{}; SELECT {}, {} FROM {} WHERE ({}) AND ({})",
            self.check,
            self.writer,
            names.join(", "),
            self.access.all_rows,
            self.access.filter,
            conditions.join(" OR ")
        )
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
fn identity_index(table: &Table) -> Option<(&Table, &UniqueIndex)> {
    table.with_partitions().find_map(|part| {
        let index = part
            .identity_key(part.identity)
            .or_else(|| part.identity_key('d'))?;
        Some((part, index))
    })
}

/// `None` if the stream identifies its rows by other columns than those of the `index`.
fn positions_in(relation: &Relation, index: &UniqueIndex) -> Option<Vec<usize>> {
    let has_identity = relation.columns.iter().any(|column| column.key);
    index
        .key_columns()
        .map(|name| {
            relation
                .columns
                .iter()
                .position(|column| column.name == *name && (column.key || !has_identity))
        })
        .collect()
}
