//! What the catalog records about a table's columns.

use serde::Deserialize;

use crate::error::Failure;
use crate::mark::ID_INDEX_COLUMNS;
use crate::postgres::{Session, literal};

/// The types that matter for a column's role. A domain has the kind of its base type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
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
    Other,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Column {
    pub(super) name: String,
    /// The name, quoted if SQL needs that.
    pub(super) sql: String,
    pub(super) kind: Kind,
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

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Table {
    pub(super) schema: String,
    pub(super) name: String,
    /// `schema.table`, quoted where SQL needs that.
    pub(super) sql: String,
    /// Without generated columns, which Postgres neither publishes nor updates.
    pub(super) columns: Vec<Column>,
}

impl Table {
    pub(super) fn label(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// The column of one of `kinds` with the earliest of the plain `names`.
    pub(super) fn find(&self, names: &str, kinds: &[Kind]) -> Option<&Column> {
        let fitting = self.columns.iter().filter(|it| kinds.contains(&it.kind));
        (names.split(' ')).find_map(|name| fitting.clone().find(|it| it.plain() == name))
    }

    /// The column that the user gave for `option`.
    pub(super) fn column(&self, option: &str, name: &str) -> Result<&Column, Failure> {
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

const TABLES: &str = "SELECT json_build_object('schema', n.nspname, 'name', c.relname, \
    'sql', format('%I.%I', n.nspname, c.relname), 'columns', json_agg(json_build_object(\
    'name', a.attname, 'sql', quote_ident(a.attname), \
    'kind', CASE WHEN b.typtype = 'e' THEN 'enum' WHEN b.typcategory = 'S' THEN 'text' \
        WHEN b.typname IN ('int2', 'int4', 'int8') THEN 'integer' \
        WHEN b.typname IN ('json', 'jsonb') THEN 'json' \
        WHEN b.typname IN ('timestamp', 'timestamptz', 'date') THEN 'timestamp' \
        WHEN b.typname = 'bool' THEN 'boolean' WHEN b.typname = 'bytea' THEN 'bytes' \
        WHEN b.typname IN ('uuid', 'numeric', 'oid') THEN b.typname::text ELSE 'other' END, \
    'int4', b.typname = 'int4', 'date', b.typname = 'date', \
    'without_time_zone', b.typname = 'timestamp', \
    'partitions', EXISTS (SELECT FROM pg_partition_tree(c.oid) p \
        JOIN pg_attribute k ON k.attrelid = p.relid AND k.attname = a.attname \
        JOIN pg_depend e ON e.classid = 'pg_class'::regclass AND e.objid = p.relid \
        AND e.objsubid = k.attnum AND e.refobjid = p.relid AND e.deptype = 'i'), \
    'nullable', NOT (a.attnotnull OR t.typnotnull), \
    'default', nullif(regexp_replace(coalesce(pg_get_expr(d.adbin, d.adrelid), \
        pg_get_expr(t.typdefaultbin, 0)), '^NULL::.*', ''), ''), \
    'serial', a.attidentity <> '' OR coalesce(pg_get_expr(d.adbin, d.adrelid) LIKE 'nextval(%', false), \
    'primary', EXISTS (SELECT FROM pg_constraint WHERE conrelid = c.oid AND contype = 'p' \
        AND conkey = ARRAY[a.attnum]), \
    'indexed', EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indkey[0] = a.attnum), \
    'identifies_row', {id_index_columns} IS NOT NULL, \
    'distinct', EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indisunique \
        AND indnkeyatts = 1 AND indkey[0] = a.attnum AND indpred IS NULL), \
    'unique_with', ARRAY(SELECT k.attname FROM pg_index JOIN pg_attribute k ON k.attrelid = indrelid \
        AND k.attnum = ANY (indkey) WHERE indrelid = c.oid AND indisvalid AND indisunique AND a.attnum = ANY (indkey)), \
    'padded', b.typname = 'bpchar', \
    'labels', ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = b.oid ORDER BY enumsortorder), \
    'checks', ARRAY(SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'c' \
        AND (conrelid = c.oid AND conkey = ARRAY[a.attnum] OR contypid = t.oid) ORDER BY conname)\
    ) ORDER BY a.attnum)) \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
        AND a.attgenerated = '' \
    JOIN pg_type t ON t.oid = a.atttypid \
    JOIN pg_type b ON b.oid = coalesce(nullif(t.typbasetype, 0), t.oid) \
    LEFT JOIN pg_attrdef d ON d.adrelid = c.oid AND d.adnum = a.attnum \
    WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence <> 't' \
    AND n.nspname NOT IN ('pg_catalog', 'information_schema')";

/// The table `table` or `schema.table`.
pub(super) async fn named(session: &Session, wanted: &str) -> Result<Table, Failure> {
    let text = literal(wanted);
    let condition = format!(
        "(n.nspname || '.' || c.relname = {text} OR c.relname = {text} AND pg_table_is_visible(c.oid))"
    );
    tables(session, &condition).await?.pop().ok_or_else(|| {
        Failure::config(format!(
            "this database has no table {wanted}; use schema.table, which is case-sensitive, and name \
             a partitioned table instead of its partition"
        ))
    })
}

/// The tables whose name or topic column suggests events.
pub(super) async fn plausible(session: &Session) -> Result<Vec<Table>, Failure> {
    let condition = "(n.nspname || '.' || c.relname ~* 'out_?box|event|message|kafka' \
        OR EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname ~* 'topic'))";
    tables(session, condition).await
}

async fn tables(session: &Session, condition: &str) -> Result<Vec<Table>, Failure> {
    const ATTEMPT: &str = "read the columns of outbox tables";
    let tables = TABLES.replace("{id_index_columns}", ID_INDEX_COLUMNS);
    let sql = format!(
        "{tables} AND {condition} GROUP BY n.nspname, c.relname ORDER BY n.nspname, c.relname"
    );
    let rows = session.rows(ATTEMPT, &sql).await?;
    let tables = rows.iter().map(|row| {
        serde_json::from_str(row.get(0).unwrap_or_default())
            .map_err(|error| Failure::internal(ATTEMPT).caused_by(error))
    });
    tables.collect()
}

pub(super) async fn count(
    session: &Session,
    table: &Table,
    condition: &str,
) -> Result<u64, Failure> {
    let attempt = format!("count rows of {}", table.label());
    let sql = format!("SELECT count(*) FROM {} WHERE {condition}", table.sql);
    let row = session.row(&attempt, &sql).await?;
    crate::postgres::number(&attempt, row.get(0).unwrap_or_default())
}

/// Whether any row satisfies `condition`.
pub(super) async fn any(
    session: &Session,
    table: &Table,
    condition: &str,
) -> Result<bool, Failure> {
    let attempt = format!("read rows of {}", table.label());
    let sql = format!("SELECT FROM {} WHERE {condition} LIMIT 1", table.sql);
    let row = session
        .row(&attempt, &format!("SELECT EXISTS ({sql})"))
        .await?;
    Ok(row.get(0) == Some("t"))
}
