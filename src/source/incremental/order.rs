//! Makes queries compare keys as their unique index does. In an order with ties, a chunk that begins after
//! one row would skip the rows that are equal to it.
//!
//! Rows are read in the index's collation. Any operator class works that has the equality of a default one,
//! which `record_image_ops` does not.

use serde::Deserialize;

use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::postgres::{Session, literal};
use crate::source::catalog::Catalog;

/// For each key column of the index `$2` of the table `$1`. `own` is the operator class of the column's base
/// type, and `usual` the default one for the type that the index compares.
const COLUMNS: &str = "WITH RECURSIVE parts AS (SELECT number, atttypid, opclass, \
    nullif(nullif(collid, attcollation), 0) AS collid FROM pg_index JOIN pg_class c ON c.oid = indexrelid, \
    unnest(indkey::int2[], indclass::oid[], indcollation::oid[]) WITH ORDINALITY k (attr, opclass, collid, number), \
    pg_attribute WHERE indrelid = $1 AND relname = $2 AND number <= indnkeyatts AND attrelid = indrelid AND attnum = attr), \
    types (number, oid) AS (SELECT number, atttypid FROM parts \
    UNION SELECT number, typbasetype FROM types JOIN pg_type USING (oid) WHERE typtype = 'd'), \
    classes AS (SELECT o.oid, opcintype, opcdefault, amopopr FROM pg_opclass o \
    JOIN pg_am m ON m.oid = opcmethod AND amname = 'btree' JOIN pg_amop ON amopfamily = opcfamily \
    AND amopstrategy = 3 AND amoplefttype = opcintype AND amoprighttype = opcintype) \
    SELECT json_build_object(\
    'base_type', CASE WHEN t.typtype = 'c' OR t.typtype = 'e' AND t.oid <> atttypid THEN t.oid::regtype::text END, \
    'denied_schema', (SELECT nspname FROM pg_namespace n WHERE n.oid = t.typnamespace \
    AND (t.typtype = 'c' OR t.typtype = 'e' AND t.oid <> atttypid) AND NOT has_schema_privilege(n.oid, 'USAGE')), \
    'index_type', CASE WHEN own.opcintype <> used.opcintype THEN format_type(used.opcintype, -1) END, \
    'collation', collid::regcollation::text, 'has_usual_equality', (used.amopopr = usual.amopopr) IS TRUE) \
    FROM parts JOIN types USING (number) JOIN pg_type t ON t.oid = types.oid AND t.typtype <> 'd' \
    LEFT JOIN classes used ON used.oid = opclass \
    LEFT JOIN classes own ON own.opcdefault AND own.opcintype = t.oid \
    LEFT JOIN classes usual ON usual.opcdefault AND usual.opcintype = used.opcintype ORDER BY number";

/// How the index compares one column.
#[derive(Deserialize)]
pub(super) struct ColumnOrder {
    /// Postgres finds no operator for a domain over an enum, and cannot read an untyped literal as a composite.
    base_type: Option<String>,
    /// The schema of `base_type`, if the role lacks `USAGE` on it.
    pub(super) denied_schema: Option<String>,
    /// Set if the index has the operators of another type, such as those of `text` for a `citext`.
    index_type: Option<String>,
    /// Set if it differs from the column's.
    collation: Option<String>,
    has_usual_equality: bool,
}

impl ColumnOrder {
    /// For each key column of a table's index.
    pub(super) async fn read(
        session: &Session,
        oid: Oid,
        index: &str,
    ) -> Result<Vec<Self>, Failure> {
        let sql = COLUMNS.replace("$1", &oid.to_string());
        let sql = sql.replace("$2", &literal(index));
        let columns: Vec<Self> = Catalog::new(session)
            .json("read the key's types", &sql)
            .await?;
        if columns.iter().any(|it| !it.has_usual_equality) {
            return Err(Failure::config(format!(
                "index {index} has an operator class with an equality of its own, so the order of its \
                 columns may have ties; add a primary key"
            )));
        }
        Ok(columns)
    }

    /// What follows the column, and each value that it is compared with.
    pub(super) fn suffix(&self) -> String {
        let cast = self.base_type.as_ref().map(|name| format!("::{name}"));
        cast.unwrap_or_default() + &self.deviation()
    }

    /// The part of the suffix that changes the order; empty for the column's own order.
    pub(super) fn deviation(&self) -> String {
        let cast = self.index_type.iter().map(|name| format!("::{name}"));
        let collation = self.collation.iter().map(|it| format!(" COLLATE {it}"));
        cast.chain(collation).collect()
    }
}
