//! The types of a relation's columns, also those that the catalog no longer has.
//!
//! A dropped type is read by the name in its Type message, or as text.
//!
//! A value of a dropped domain has the base type, with the column's current precision and scale. An array of
//! any other dropped type is an array of strings, or one masked string if a mask matches it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use serde::Deserialize;
use tokio_postgres::types::Type;

use super::{Catalog, Table, oid_array};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::postgres::literal;
use crate::source::pgoutput::TypeName;
use crate::source::row::{PgType, PgTypeKind, Relation};

/// Domains and arrays nest; a catalog that nests deeper than this is broken.
const DEEPEST: u32 = 32;

const NO_MODIFIER: i32 = -1;

/// A true array is what its element names as its array: `name` and `point` have elements too. The
/// vectors (22 and 30) pass for arrays, as they do in Debezium.
///
/// This runs for each table, which has two types of its own. A join with `wanted` would scan all of them, and
/// one without `OFFSET` all schemas.
const TYPES: &str = "WITH RECURSIVE wanted (oid) AS (\
    SELECT unnest($1) UNION \
    SELECT (SELECT CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.typelem END \
    FROM pg_type t LEFT JOIN pg_type e ON e.oid = t.typelem WHERE t.oid = wanted.oid \
    AND (t.typtype = 'd' OR e.typarray = t.oid OR t.oid IN (22, 30))) FROM wanted) \
    SELECT to_json(r) FROM (SELECT t.oid::bigint, n.nspname AS schema, t.typname AS name, t.typtype AS class, \
    t.typbasetype::bigint AS base, t.typtypmod AS modifier, \
    CASE WHEN e.typarray = t.oid OR t.oid IN (22, 30) THEN t.typelem::bigint ELSE 0 END AS element, \
    ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder) AS labels, \
    n.nspname = ANY (current_schemas(true)) AS is_in_search_path \
    FROM pg_type t CROSS JOIN LATERAL (SELECT nspname FROM pg_namespace WHERE oid = t.typnamespace OFFSET 0) n \
    LEFT JOIN pg_type e ON e.oid = t.typelem WHERE t.oid = ANY (ARRAY(TABLE wanted))) r";

#[derive(Debug, Deserialize)]
struct TypeRow {
    oid: Oid,
    schema: String,
    name: String,
    class: char,
    base: Oid,
    modifier: i32,
    element: Oid,
    labels: Vec<String>,
    is_in_search_path: bool,
}

/// Some types, with their base and element types.
pub(in crate::source) struct Types(HashMap<Oid, TypeRow>);

pub(super) struct ColumnType {
    pub(super) pg_type: Arc<PgType>,
    /// The catalog lacks the column's type, so `pg_type` is a domain that can read its text.
    pub(super) is_substitute: bool,
    pub(super) is_in_search_path: bool,
}

impl Catalog<'_> {
    /// The type of each column. `names` are those of the stream's Type messages, and `table` is what has
    /// become of the relation.
    pub(super) async fn column_types(
        self,
        attempt: &str,
        relation: &Relation,
        names: &HashMap<Oid, TypeName>,
        table: &Table,
    ) -> Result<Vec<ColumnType>, Failure> {
        let oids = || relation.columns.iter().map(|column| column.type_oid);
        let mut types = self.types(attempt, &oid_array(oids())).await?;
        if !oids().all(|oid| types.0.contains_key(&oid)) {
            let successors = table.columns.iter().map(|column| column.type_oid);
            let mut wanted = oid_array(oids().chain(successors));
            for name in oids().filter_map(|oid| names.get(&oid)) {
                wanted += &format!(
                    " || ARRAY(SELECT t.oid FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace \
                     WHERE nspname = {} AND typname = {})",
                    literal(&name.schema),
                    literal(&name.name)
                );
            }
            types = self.types(attempt, &wanted).await?;
        }
        types.of_columns(relation, names, table)
    }

    /// The types of all columns of these tables.
    pub(in crate::source) async fn types_of(self, tables: &[Table]) -> Result<Types, Failure> {
        let columns = tables.iter().flat_map(|table| &table.columns);
        let oids = BTreeSet::from_iter(columns.map(|column| column.type_oid));
        self.types("read the types of the columns", &oid_array(oids))
            .await
    }

    /// `oids` is an SQL array.
    async fn types(self, attempt: &str, oids: &str) -> Result<Types, Failure> {
        let rows: Vec<TypeRow> = self.rows(attempt, &TYPES.replace("$1", oids)).await?;
        Ok(Types(rows.into_iter().map(|row| (row.oid, row)).collect()))
    }
}

impl Types {
    /// See [`Catalog::column_types`].
    pub(super) fn of_columns(
        &self,
        relation: &Relation,
        names: &HashMap<Oid, TypeName>,
        table: &Table,
    ) -> Result<Vec<ColumnType>, Failure> {
        let mut found = Vec::new();
        for column in &relation.columns {
            let oid = column.type_oid;
            let pg_type = self.resolve(oid, DEEPEST)?;
            let is_substitute = pg_type.is_none();
            let pg_type = match pg_type {
                Some(pg_type) => pg_type,
                None => self.substitute(oid, names.get(&oid), table.column(&column.name))?,
            };
            found.push(ColumnType {
                pg_type,
                is_substitute,
                is_in_search_path: self.0.get(&oid).is_none_or(|it| it.is_in_search_path),
            });
        }
        Ok(found)
    }

    fn resolve(&self, oid: Oid, depth: u32) -> Result<Option<Arc<PgType>>, Failure> {
        let Some(row) = self.0.get(&oid) else {
            return Ok(None);
        };
        let inner = |oid| {
            let found = match depth.checked_sub(1) {
                Some(depth) => self.resolve(oid, depth)?,
                None => None,
            };
            found.ok_or_else(|| {
                Failure::internal(format!("type {}.{} has no base type", row.schema, row.name))
            })
        };
        let kind = match row.class {
            'd' => PgTypeKind::Domain(inner(row.base)?, row.modifier),
            'e' => PgTypeKind::Enum(row.labels.clone()),
            'c' => PgTypeKind::Composite,
            'r' => PgTypeKind::Range,
            'm' => PgTypeKind::Multirange,
            'p' => PgTypeKind::Pseudo,
            _ if row.element != Oid::INVALID => PgTypeKind::Array(inner(row.element)?),
            _ => PgTypeKind::Base,
        };
        Ok(Some(Arc::new(PgType {
            oid,
            schema: row.schema.clone(),
            name: row.name.clone(),
            kind,
        })))
    }

    /// A domain that reads the text of a type which the catalog lacks. `successor` is the column as it is now.
    fn substitute(
        &self,
        oid: Oid,
        name: Option<&TypeName>,
        successor: Option<&super::Column>,
    ) -> Result<Arc<PgType>, Failure> {
        let successor = successor.and_then(|it| self.root(it.type_oid, it.type_modifier));
        let successor_type = successor.map(|(row, _)| row);
        let namesake = name.and_then(|name| self.named(name));
        let base = match namesake {
            Some(row) => self.resolve(row.oid, DEEPEST)?,
            None => None,
        };
        let base = base.unwrap_or_else(|| {
            if is_array(name, successor_type) {
                built_in(&Type::TEXT_ARRAY, PgTypeKind::Array(text_type()))
            } else {
                text_type()
            }
        });
        // The WAL lacks a domain's type modifier, which decides on a decimal's scale and a time's unit.
        let successor = successor.filter(|(row, _)| row.oid == base.oid);
        let modifier = successor.map_or(NO_MODIFIER, |(_, modifier)| modifier);
        Ok(Arc::new(PgType {
            oid,
            schema: name.map_or(&base.schema, |it| &it.schema).clone(),
            name: name.map_or(&base.name, |it| &it.name).clone(),
            kind: PgTypeKind::Domain(base, modifier),
        }))
    }

    /// The type under all domains, and its modifier.
    fn root(&self, oid: Oid, modifier: i32) -> Option<(&TypeRow, i32)> {
        let row = self.0.get(&oid)?;
        match row.class {
            'd' => self.root(row.base, modifier.max(row.modifier)),
            _ => Some((row, modifier)),
        }
    }

    /// A Type message names the base type of a domain, which usually remains. Any other type of that name
    /// is a new one, so it only counts if it reads every text.
    fn named(&self, name: &TypeName) -> Option<&TypeRow> {
        let mut rows = self.0.values();
        let row = rows.find(|row| row.schema == name.schema && row.name == name.name)?;
        let element = self.0.get(&row.element).unwrap_or(row);
        (row.schema == "pg_catalog" || matches!(element.class, 'b' | 'e')).then_some(row)
    }
}

/// Postgres names an array after its element, with a leading underscore. Another type can have one too.
fn is_array(name: Option<&TypeName>, successor: Option<&TypeRow>) -> bool {
    let is_underscored_scalar =
        |row: &TypeRow| row.element == Oid::INVALID && row.name.starts_with('_');
    match name {
        Some(name) => name.name.starts_with('_') && !successor.is_some_and(is_underscored_scalar),
        None => successor.is_some_and(|row| row.element != Oid::INVALID),
    }
}

pub(in crate::source) fn text_type() -> Arc<PgType> {
    built_in(&Type::TEXT, PgTypeKind::Base)
}

fn built_in(pg_type: &Type, kind: PgTypeKind) -> Arc<PgType> {
    Arc::new(PgType {
        oid: Oid(pg_type.oid()),
        schema: pg_type.schema().to_owned(),
        name: pg_type.name().to_owned(),
        kind,
    })
}
