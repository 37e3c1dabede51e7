//! What the stream does not say of a table: types, nullability and defaults.

use std::collections::HashMap;
use std::sync::Arc;

use serde::Deserialize;

use super::{COLUMNS, Catalog, Column, KEYS, Table, oid_array, select};
use crate::common::error::Failure;
use crate::source::row::{ColumnFacts, PgType, PgTypeKind, Relation, TableFacts};

/// Domains and arrays nest; a catalog that nests deeper than this is broken.
const DEEPEST: u32 = 32;

impl Catalog<'_> {
    /// The facts of a relation's columns, from the catalog as it is now.
    ///
    /// # Errors
    /// A query fails.
    pub(crate) async fn facts(self, relation: &Relation) -> Result<TableFacts, Failure> {
        self.facts_for(relation, false).await
    }

    /// As [`Catalog::facts`]. For `change_events`, a table without a primary key has the key that Debezium
    /// chooses: all columns of the unique index whose name sorts first.
    ///
    /// # Errors
    /// A query fails.
    pub(crate) async fn facts_for(
        self,
        relation: &Relation,
        change_events: bool,
    ) -> Result<TableFacts, Failure> {
        let attempt = format!(
            "read the catalog for {}.{}",
            relation.schema, relation.table
        );
        let oids = oid_array(relation.columns.iter().map(|column| column.type_oid));
        let types: Vec<TypeRow> = self.json(&attempt, &TYPES.replace("$1", &oids)).await?;
        let types: HashMap<u32, TypeRow> = types.into_iter().map(|row| (row.oid, row)).collect();
        // Only this much, because the stream waits, and describes a root again for each partition.
        let fields = format!("{KEYS}, {COLUMNS}");
        let oid = relation.oid;
        let sql = select(&fields, &format!("c.oid = {oid}"));
        let table: Table = self.json(&attempt, &sql).await?.pop().unwrap_or_default();
        let mut keys = table.keys.iter().filter(|key| !key.has(""));
        let key = if change_events {
            keys.min_by_key(|key| (!key.is_primary, key.name.clone()))
        } else {
            keys.find(|key| !key.is_partial)
        };
        let columns = relation.columns.iter().enumerate().map(|(index, column)| {
            let known = table.column(&column.name);
            let name = known.or_else(|| renamed_to(relation, index, &table));
            let place = key.zip(name).and_then(|(key, now)| {
                let place = key.columns.iter().position(|it| *it == now.name)?;
                (place < key.key_count || (change_events && !key.is_primary)).then_some(place)
            });
            let is_primary = place.and(key).is_some_and(|key| key.is_primary);
            Ok(ColumnFacts {
                pg_type: resolve(&types, column.type_oid, DEEPEST)?,
                not_null: is_primary || known.is_some_and(|column| column.not_null),
                key: place,
                default: known.and_then(|column| column.default.clone()),
            })
        });
        let columns = columns.collect::<Result<_, Failure>>()?;
        Ok(TableFacts { columns })
    }
}

/// The column that has taken the position and type of the relation's column `index`, which the table no
/// longer has. Without it, a key column that was renamed since would silently leave the key.
fn renamed_to<'t>(relation: &Relation, index: usize, table: &'t Table) -> Option<&'t Column> {
    let is_sent = |name: &str| relation.columns.iter().any(|column| column.name == name);
    let mut sent = table
        .columns
        .iter()
        .filter(|now| !now.generated || is_sent(&now.name));
    let type_oid = relation.columns.get(index)?.type_oid;
    sent.nth(index)
        .filter(|now| now.type_oid == type_oid && !is_sent(&now.name))
}

/// A true array is what its element names as its array: `name` and `point` have elements too. The
/// vectors (22 and 30) pass for arrays, as they do in Debezium.
const TYPES: &str = "WITH RECURSIVE wanted (oid) AS (\
    SELECT unnest($1) UNION \
    SELECT CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.typelem END \
    FROM wanted JOIN pg_type t USING (oid) LEFT JOIN pg_type e ON e.oid = t.typelem \
    WHERE t.typtype = 'd' OR e.typarray = t.oid OR t.oid IN (22, 30)) \
    SELECT json_build_array(t.oid::bigint, n.nspname, t.typname, t.typtype, t.typbasetype::bigint, t.typtypmod, \
    CASE WHEN e.typarray = t.oid OR t.oid IN (22, 30) THEN t.typelem::bigint ELSE 0 END, \
    ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder)) \
    FROM wanted JOIN pg_type t USING (oid) JOIN pg_namespace n ON n.oid = t.typnamespace \
    LEFT JOIN pg_type e ON e.oid = t.typelem";

#[derive(Debug, Deserialize)]
struct TypeRow {
    oid: u32,
    schema: String,
    name: String,
    class: char,
    base: u32,
    modifier: i32,
    element: u32,
    labels: Vec<String>,
}

fn resolve(types: &HashMap<u32, TypeRow>, oid: u32, depth: u32) -> Result<Arc<PgType>, Failure> {
    let Some(row) = types.get(&oid) else {
        // Dropped since the row was written; its text is all that is left.
        return Ok(Arc::new(PgType {
            oid,
            schema: "pg_catalog".to_owned(),
            name: "unknown".to_owned(),
            kind: PgTypeKind::Pseudo,
        }));
    };
    let Some(depth) = depth.checked_sub(1) else {
        return Err(Failure::internal(format!(
            "type {}.{} contains itself",
            row.schema, row.name
        )));
    };
    let kind = match row.class {
        'd' => PgTypeKind::Domain(resolve(types, row.base, depth)?, row.modifier),
        'e' => PgTypeKind::Enum(row.labels.clone()),
        'c' => PgTypeKind::Composite,
        'r' => PgTypeKind::Range,
        'm' => PgTypeKind::Multirange,
        'p' => PgTypeKind::Pseudo,
        _ if row.element != 0 => PgTypeKind::Array(resolve(types, row.element, depth)?),
        _ => PgTypeKind::Base,
    };
    Ok(Arc::new(PgType {
        oid,
        schema: row.schema.clone(),
        name: row.name.clone(),
        kind,
    }))
}
