//! What the catalog records about a table's columns.

use std::collections::HashMap;

use serde::Deserialize;

use super::computed::Computed;
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::postgres::{LockWait, Session, query_table};
use crate::source::Catalog;
use crate::source::catalog::{self, oid_array};

/// The types that matter for a column's role. A domain has the kind of its base type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Boolean,
    Integer,
    Numeric,
    Text,
    Enum,
    Uuid,
    Json,
    Bytes,
    Timestamp,
    Oid,
    #[default]
    Other,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Column {
    pub(super) name: String,
    /// The name, quoted if SQL needs that.
    pub(super) sql: String,
    pub(super) kind: Kind,
    /// It comes from `--computed`, so it has no name in SQL.
    pub(super) computed: bool,
    /// The type is `integer`, the only one that the router accepts for a partition.
    pub(super) int4: bool,
    pub(super) date: bool,
    /// The type is `timestamp without time zone`.
    pub(super) without_time_zone: bool,
    pub(super) nullable: bool,
    /// It is in the partition key of the table or of one of its partitions.
    pub(super) partitions: bool,
    /// The default, as an SQL expression. Postgres keeps `DEFAULT NULL` for a type with a modifier; that is
    /// `None` here.
    pub(super) default: Option<String>,
    /// A sequence fills it.
    pub(super) serial: bool,
    /// It alone is the primary key.
    pub(super) primary: bool,
    /// It is the first column of an index.
    pub(super) indexed: bool,
    /// It can serve as the event id for marking.
    pub(super) identifies_row: bool,
    /// It alone has a unique index.
    pub(super) distinct: bool,
    /// The columns of the unique indexes that it is part of.
    pub(super) unique_with: Vec<String>,
    /// The type is `char(n)`.
    pub(super) padded: bool,
    /// The labels of its enum.
    pub(super) labels: Vec<String>,
    /// The CHECK constraints that involve no other column, including those of its domain.
    pub(super) checks: Vec<String>,
}

impl Column {
    /// The words of the name in lower case: `sent_at`, `sentAt` and `SENT_AT` give the same.
    pub(super) fn words(&self) -> Vec<String> {
        let mut spaced = String::new();
        let mut after_lower = false;
        for c in self.name.chars() {
            if !c.is_alphanumeric() || (c.is_uppercase() && after_lower) {
                spaced.push(' ');
            }
            if c.is_alphanumeric() {
                spaced.extend(c.to_lowercase());
            }
            after_lower = c.is_lowercase();
        }
        spaced.split_whitespace().map(str::to_owned).collect()
    }

    pub(super) fn plain(&self) -> String {
        plain(&self.name)
    }
}

/// `text` in lower case and without separators.
pub(super) fn plain(text: &str) -> String {
    let letters = text.chars().filter(|c| c.is_alphanumeric());
    letters.flat_map(char::to_lowercase).collect()
}

/// Whether `word` is in a list that is separated by spaces.
pub(super) fn among(word: &str, list: &str) -> bool {
    list.split(' ').any(|known| known == word)
}

#[derive(Debug, Clone)]
pub(super) struct Table {
    pub(super) name: TableName,
    /// `schema.table`, quoted where SQL needs that.
    pub(super) sql: String,
    /// Without generated columns, which Postgres neither publishes nor updates.
    pub(super) columns: Vec<Column>,
    pub(super) computed: Vec<Computed>,
    /// `--where`, in parentheses.
    pub(super) filter: Option<String>,
}

impl Table {
    /// What follows FROM to read the connector's rows.
    pub(super) fn rows(&self) -> String {
        match &self.filter {
            Some(filter) => format!("(SELECT * FROM {} WHERE {filter}) filtered", self.sql),
            None => self.sql.clone(),
        }
    }

    /// `condition`, for the connector's rows only.
    pub(super) fn restrict(&self, condition: &str) -> String {
        match (&self.filter, condition) {
            (None, _) => condition.to_owned(),
            (Some(filter), "true") => filter.clone(),
            (Some(filter), _) => format!("{filter} AND ({condition})"),
        }
    }

    pub(super) fn label(&self) -> String {
        self.name.to_string()
    }

    /// The column of one of `kinds` with the earliest of the plain `names`.
    pub(super) fn find(&self, names: &str, kinds: &[Kind]) -> Option<&Column> {
        let fitting = self.columns.iter().filter(|it| kinds.contains(&it.kind));
        names
            .split(' ')
            .find_map(|name| fitting.clone().find(|it| it.plain() == name))
    }

    pub(super) fn computed_column(&self, name: &str) -> Option<&Column> {
        let mut columns = self.computed.iter().map(|it| &it.column);
        columns.find(|column| column.name == name)
    }

    /// Whether a template reads this stored column.
    pub(super) fn is_referenced(&self, column: &Column) -> bool {
        let mut computed = self.computed.iter();
        computed.any(|it| it.references.contains(&column.name))
    }

    /// The stored or computed column that the user gave for `option`.
    pub(super) fn record_column(&self, option: &str, name: &str) -> Result<&Column, Failure> {
        match self.computed_column(name) {
            Some(column) => Ok(column),
            None => self.column(option, name),
        }
    }

    /// The stored column that the user gave for `option`.
    pub(super) fn column(&self, option: &str, name: &str) -> Result<&Column, Failure> {
        if self.computed_column(name).is_some() {
            return Err(Failure::config(format!(
                "{option}: {name} is computed; name a stored column"
            )));
        }
        let found = self.columns.iter().find(|column| column.name == name);
        found.ok_or_else(|| {
            Failure::config(format!(
                "{option}: {} has no column {name:?}; it has {}",
                self.label(),
                names(&self.columns)
            ))
        })
    }
}

pub(super) fn names<'c>(columns: impl IntoIterator<Item = &'c Column>) -> String {
    let names: Vec<&str> = columns.into_iter().map(|it| it.name.as_str()).collect();
    names.join(", ")
}

/// What only `init` asks about columns. Printing a CHECK constraint waits for a lock on its table.
const COLUMNS: &str = "SELECT json_build_array(a.attrelid::bigint, json_agg(json_build_object(\
    'name', a.attname, 'sql', quote_ident(a.attname), \
    'kind', CASE WHEN b.typtype = 'e' THEN 'enum' WHEN b.typcategory = 'S' THEN 'text' \
        WHEN b.typname IN ('int2', 'int4', 'int8') THEN 'integer' \
        WHEN b.typname IN ('json', 'jsonb') THEN 'json' \
        WHEN b.typname IN ('timestamp', 'timestamptz', 'date') THEN 'timestamp' \
        WHEN b.typname = 'bool' THEN 'boolean' WHEN b.typname = 'bytea' THEN 'bytes' \
        WHEN b.typname IN ('uuid', 'numeric', 'oid') THEN b.typname::text ELSE 'other' END, \
    'int4', b.typname = 'int4', 'date', b.typname = 'date', \
    'without_time_zone', b.typname = 'timestamp', 'padded', b.typname = 'bpchar', \
    'default', pg_get_expr(t.typdefaultbin, 0), 'serial', a.attidentity <> '', \
    'indexed', EXISTS (SELECT FROM pg_index WHERE indrelid = a.attrelid AND indisvalid AND indkey[0] = a.attnum), \
    'labels', ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = b.oid ORDER BY enumsortorder), \
    'checks', ARRAY(SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'c' \
        AND (conrelid = a.attrelid AND conkey = ARRAY[a.attnum] OR contypid = t.oid) ORDER BY conname)\
    ) ORDER BY a.attnum)) FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid \
    JOIN pg_type b ON b.oid = coalesce(nullif(t.typbasetype, 0), t.oid) \
    WHERE a.attrelid = ANY ($1) AND a.attnum > 0 AND a.attgenerated = '' GROUP BY a.attrelid";

/// Adds what the model of the catalog knows to a row of [`COLUMNS`].
fn complete(mut column: Column, table: &catalog::Table) -> Option<Column> {
    let known = table.column(&column.name)?;
    let name = column.name.clone();
    column.nullable = !known.not_null;
    column.serial |= known
        .default
        .as_ref()
        .is_some_and(|sql| sql.starts_with("nextval("));
    let default = known.default.clone().or(column.default.take());
    column.default = default.filter(|sql| !sql.starts_with("NULL::"));
    column.partitions = table.partition_columns().contains(&name);
    column.identifies_row = table.unique_width(&name).is_some();
    for key in table
        .keys
        .iter()
        .filter(|key| key.is_valid && key.has(&name))
    {
        let is_alone = key.key_count == 1 && key.columns[0] == name;
        column.primary |= is_alone && key.is_primary;
        column.distinct |= is_alone && !key.is_partial;
        column
            .unique_with
            .extend(key.columns.iter().filter(|it| !it.is_empty()).cloned());
    }
    Some(column)
}

/// The table `table` or `schema.table`.
pub(super) async fn named(session: &Session, wanted: &str) -> Result<Table, Failure> {
    let found = Vec::from_iter(Catalog::new(session).table_named(wanted).await?);
    tables(session, found).await?.pop().ok_or_else(|| {
        Failure::config(format!(
            "this database has no table {wanted}; use schema.table, which is case-sensitive, and name \
             a partitioned table instead of its partition"
        ))
    })
}

/// The tables whose name or topic column suggests events.
pub(super) async fn plausible(session: &Session) -> Result<Vec<Table>, Failure> {
    let found =
        Catalog::new(session).tables_matching(Some("out_?box|event|message|kafka"), "topic");
    tables(session, found.await?).await
}

async fn tables(session: &Session, found: Vec<catalog::Table>) -> Result<Vec<Table>, Failure> {
    let sql = COLUMNS.replace("$1", &oid_array(found.iter().map(|table| table.oid)));
    let wait = LockWait::within_query_timeout(session);
    let columns = Catalog::new(session).rows_with_locks::<(Oid, Vec<Column>)>(
        wait,
        "read the columns of outbox tables",
        &sql,
    );
    let mut columns: HashMap<Oid, Vec<Column>> = columns.await?.into_iter().collect();
    let tables = found.into_iter().filter_map(|table| {
        let columns = columns.remove(&table.oid)?.into_iter();
        Some(Table {
            columns: columns.filter_map(|it| complete(it, &table)).collect(),
            name: table.name,
            sql: table.sql,
            computed: Vec::new(),
            filter: None,
        })
    });
    Ok(tables.collect())
}

pub(super) async fn count(
    session: &Session,
    table: &Table,
    condition: &str,
) -> Result<u64, Failure> {
    let attempt = format!("count rows of {}", table.label());
    let sql = format!("SELECT count(*) FROM {} WHERE {condition}", table.rows());
    query_table(session, &attempt, &sql).await?.row()
}

/// Whether any row satisfies `condition`.
pub(super) async fn any(
    session: &Session,
    table: &Table,
    condition: &str,
) -> Result<bool, Failure> {
    let attempt = format!("read rows of {}", table.label());
    let sql = format!("SELECT FROM {} WHERE {condition} LIMIT 1", table.rows());
    Ok(!query_table(session, &attempt, &sql).await?.is_empty())
}
