//! The enums and composite types that values contain. `ALTER TYPE` changes the text of such values, although it
//! writes neither to their tables nor to the catalog rows of their columns.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::{Catalog, Table, oid_array};
use crate::common::error::Failure;
use crate::common::table::Oid;

/// What the text of an enum's or a composite type's values depends on.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TypeMembers {
    pub(crate) oid: Oid,
    pub(crate) is_enum: bool,
    /// Oldest first, an enum's labels, or for each attribute of a composite type whether it was dropped. The text has
    /// no names of attributes, and Postgres rejects another type for an attribute while a column stores it.
    pub(crate) members: Vec<String>,
    /// The OIDs of the columns' types that are this type, or contain it.
    pub(crate) used_by: Vec<Oid>,
}

/// A member of `WITH RECURSIVE` named `contained`. It pairs each `root` that the query `types` returns with the `id`
/// of itself and of every type in it, through domains, arrays, composite types, ranges and multiranges.
///
/// Built-in types have OIDs below 16384. A join could scan a whole catalog, which has two types for each table.
/// `pg_depend` stands in for `pg_range`, which has no column for multiranges on Postgres 13.
pub(super) fn contained_types(types: &str) -> String {
    format!(
        "contained (root, id) AS (SELECT id, id FROM ({types}) roots (id) WHERE id >= 16384 \
         UNION SELECT root, part FROM contained, unnest((SELECT ARRAY[typbasetype, typelem] \
           || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0) \
           || ARRAY(SELECT refobjid FROM pg_depend WHERE typtype IN ('r', 'm') \
             AND classid = t.tableoid AND objid = t.oid AND refclassid = t.tableoid) \
           FROM pg_type t WHERE t.oid = id)) part WHERE part >= 16384)"
    )
}

impl Catalog<'_> {
    /// The enums and composite types in the values of all columns of these tables, ordered by OID.
    pub(in crate::source) async fn type_members(
        self,
        tables: &[Table],
    ) -> Result<Vec<TypeMembers>, Failure> {
        let columns = tables.iter().flat_map(|table| &table.columns);
        let oids = BTreeSet::from_iter(columns.map(|column| column.type_oid));
        let contained = contained_types(&format!("SELECT unnest({})", oid_array(oids)));
        let sql = format!(
            "WITH RECURSIVE {contained} SELECT to_json(r) FROM (SELECT id::bigint AS oid, typtype = 'e' AS is_enum, \
             ARRAY(SELECT enumlabel::text FROM pg_enum e WHERE enumtypid = id ORDER BY e.oid) \
             || ARRAY(SELECT attisdropped::text FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 \
               ORDER BY attnum) AS members, used_by \
             FROM (SELECT id, array_agg(root::bigint ORDER BY root) AS used_by FROM contained GROUP BY id) c, \
             LATERAL (SELECT typtype, typrelid FROM pg_type WHERE oid = id OFFSET 0) t \
             WHERE typtype IN ('e', 'c')) r ORDER BY r.oid"
        );
        self.rows("read the members of types", &sql).await
    }
}
