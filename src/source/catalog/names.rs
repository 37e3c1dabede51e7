//! The names of all schemas, tables and columns of the database, from one query.

use super::{Catalog, TableName};
use crate::common::error::Failure;

#[derive(Debug, Default)]
pub(in crate::source) struct CatalogNames {
    pub(in crate::source) schemas: Vec<String>,
    /// Each with its columns, if those were asked for. Views and system tables are left out.
    pub(in crate::source) tables: Vec<(TableName, Vec<String>)>,
}

impl CatalogNames {
    /// Each `schema.table.column`.
    pub(in crate::source) fn column_paths(&self) -> impl Iterator<Item = String> {
        self.tables.iter().flat_map(|((schema, table), columns)| {
            let columns = columns.iter();
            columns.map(move |column| format!("{schema}.{table}.{column}"))
        })
    }
}

impl Catalog<'_> {
    pub(in crate::source) async fn names(
        self,
        with_columns: bool,
    ) -> Result<CatalogNames, Failure> {
        let sql = format!(
            "SELECT json_build_array(n.nspname, c.relname, ARRAY(SELECT attname FROM pg_attribute \
             WHERE {with_columns} AND attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum)) \
             FROM pg_namespace n LEFT JOIN pg_class c ON c.relnamespace = n.oid \
             AND c.relkind IN ('r', 'p', 'f') AND c.relpersistence <> 't' \
             AND n.nspname NOT IN ('pg_catalog', 'information_schema') ORDER BY n.nspname, c.relname"
        );
        let rows: Vec<(String, Option<String>, Vec<String>)> =
            self.json("list the names of all tables", &sql).await?;
        let mut names = CatalogNames::default();
        for (schema, table, columns) in rows {
            if names.schemas.last() != Some(&schema) {
                names.schemas.push(schema.clone());
            }
            names
                .tables
                .extend(table.map(|table| ((schema, table), columns)));
        }
        Ok(names)
    }
}
