//! Makes queries compare keys as their unique index does. In an order with ties, a chunk that begins after
//! one row would skip the rows that are equal to it. With another collation, a lookup would scan the table.
//!
//! Rows are read in the index's collation. Any operator class works that has the equality of a default one,
//! which `record_image_ops` does not.

use serde::Deserialize;

use crate::common::error::Failure;
use crate::postgres::{Session, identifier, literal};
use crate::source::catalog::{Catalog, Key as UniqueIndex, Table};

/// For each key column of the index `$2` of the table `$1`. `own` is the operator class of the column's base
/// type, and `usual` the default one for the type that the index compares.
const COLUMNS: &str = "WITH RECURSIVE parts AS (SELECT number, attname, atttypid, opclass, \
    nullif(nullif(collid, attcollation), 0) AS collid FROM pg_index JOIN pg_class c ON c.oid = indexrelid, \
    unnest(indkey::int2[], indclass::oid[], indcollation::oid[]) WITH ORDINALITY k (attr, opclass, collid, number), \
    pg_attribute WHERE indrelid = $1 AND relname = $2 AND number <= indnkeyatts AND attrelid = indrelid AND attnum = attr), \
    types (number, oid) AS (SELECT number, atttypid FROM parts \
    UNION SELECT number, typbasetype FROM types JOIN pg_type USING (oid) WHERE typtype = 'd'), \
    classes AS (SELECT o.oid, opcintype, opcdefault, amopopr FROM pg_opclass o \
    JOIN pg_am m ON m.oid = opcmethod AND amname = 'btree' JOIN pg_amop ON amopfamily = opcfamily \
    AND amopstrategy = 3 AND amoplefttype = opcintype AND amoprighttype = opcintype) \
    SELECT json_build_object('name', attname, \
    'base_type', CASE WHEN t.typtype = 'c' OR t.typtype = 'e' AND t.oid <> atttypid THEN t.oid::regtype::text END, \
    'denied_schema', (SELECT nspname FROM pg_namespace n WHERE n.oid = t.typnamespace \
    AND (t.typtype = 'c' OR t.typtype = 'e' AND t.oid <> atttypid) AND NOT has_schema_privilege(n.oid, 'USAGE')), \
    'index_type', CASE WHEN own.opcintype <> used.opcintype THEN format_type(used.opcintype, -1) END, \
    'operator_schema', home.nspname, 'may_use_operators', has_schema_privilege(home.oid, 'USAGE'), \
    'has_visible_operators', home.nspname = ANY (current_schemas(true)), \
    'is_collation_denied', EXISTS (SELECT FROM pg_collation \
    WHERE oid = collid AND NOT has_schema_privilege(collnamespace, 'USAGE')), \
    'collation', collid::regcollation::text, 'has_usual_equality', (used.amopopr = usual.amopopr) IS TRUE) \
    FROM parts JOIN types USING (number) JOIN pg_type t ON t.oid = types.oid AND t.typtype <> 'd' \
    LEFT JOIN classes used ON used.oid = opclass \
    LEFT JOIN classes own ON own.opcdefault AND own.opcintype = t.oid \
    LEFT JOIN classes usual ON usual.opcdefault AND usual.opcintype = used.opcintype \
    JOIN pg_namespace home ON home.oid = coalesce((SELECT oprnamespace FROM pg_operator WHERE oid = usual.amopopr), \
    t.typnamespace) ORDER BY number";

/// How the index compares one column.
#[derive(Deserialize)]
pub(crate) struct IndexColumn {
    pub(crate) name: String,
    /// Postgres finds no operator for a domain over an enum, and cannot read an untyped literal as a composite.
    base_type: Option<String>,
    /// The schema of `base_type`, if the role lacks `USAGE` on it.
    pub(crate) denied_schema: Option<String>,
    /// Set if the index has the operators of another type, such as those of `text` for a `citext`.
    index_type: Option<String>,
    /// The schema of the operators with which the index compares it.
    pub(crate) operator_schema: String,
    pub(crate) may_use_operators: bool,
    /// The search path has `operator_schema`.
    pub(crate) has_visible_operators: bool,
    /// Set if it differs from the column's.
    collation: Option<String>,
    /// The role lacks `USAGE` on the schema of `collation`.
    is_collation_denied: bool,
    pub(crate) has_usual_equality: bool,
}

impl IndexColumn {
    /// `None` if the `table` or its `index` has been dropped, renamed or replaced since it was read.
    pub(crate) async fn read(
        session: &Session,
        table: &Table,
        index: &UniqueIndex,
    ) -> Result<Option<Vec<Self>>, Failure> {
        let sql = COLUMNS.replace("$1", &table.oid.to_string());
        let sql = sql.replace("$2", &literal(&index.name));
        let columns: Vec<Self> = Catalog::new(session)
            .rows("read the key's types", &sql)
            .await?;
        let is_same = index
            .key_columns()
            .eq(columns.iter().map(|column| &column.name));
        Ok(is_same.then_some(columns))
    }

    /// For a reader that needs no order: the column's own collation finds the row too, by a scan.
    pub(crate) fn ignore_denied_collation(&mut self) {
        if self.is_collation_denied {
            self.collation = None;
        }
    }

    /// An SQL condition: the column has the value of this expression.
    pub(super) fn equals(&self, value: &str) -> String {
        let name = identifier(&self.name);
        let suffix = self.suffix();
        let schema = if self.may_use_operators {
            identifier(&self.operator_schema)
        } else {
            "pg_catalog".to_owned()
        };
        format!("{name}{suffix} OPERATOR({schema}.=) {value}{suffix}")
    }

    /// What follows the column, and each value that it is compared with.
    pub(super) fn suffix(&self) -> String {
        let cast = self.base_type.as_ref().map(|name| format!("::{name}"));
        cast.unwrap_or_default() + &self.deviation()
    }

    /// The part of the suffix that changes the order; empty for the column's own order.
    pub(crate) fn deviation(&self) -> String {
        let cast = self.index_type.iter().map(|name| format!("::{name}"));
        let collation = self.collation.iter().map(|name| format!(" COLLATE {name}"));
        cast.chain(collation).collect()
    }
}
