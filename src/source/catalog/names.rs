//! The names of all schemas, tables and columns of the database.

use std::collections::HashMap;

use super::{Catalog, Table, oid_array};
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};

const ATTEMPT: &str = "list the names of all tables";

const SCHEMAS: &str = "SELECT nspname FROM pg_namespace ORDER BY nspname";

#[derive(Debug, Default)]
pub(in crate::source) struct CatalogNames {
    pub(in crate::source) schemas: Vec<String>,
    /// Each with its columns, if those were asked for. Views and system tables are left out.
    pub(in crate::source) tables: Vec<(TableName, Vec<String>)>,
}

impl CatalogNames {
    /// Each `schema.table.column`.
    pub(in crate::source) fn column_paths(&self) -> impl Iterator<Item = String> {
        self.tables.iter().flat_map(|(table, columns)| {
            columns
                .iter()
                .map(move |column| format!("{table}.{column}"))
        })
    }
}

impl Catalog<'_> {
    pub(in crate::source) async fn names(
        self,
        with_columns: bool,
    ) -> Result<CatalogNames, Failure> {
        let schemas = self.rows(ATTEMPT, SCHEMAS).await?;
        let tables = self.all_tables_with_foreign().await?;
        let mut columns = if with_columns {
            self.column_names(&tables).await?
        } else {
            HashMap::new()
        };
        let tables = tables
            .into_iter()
            .map(|table| (table.name, columns.remove(&table.oid).unwrap_or_default()));
        Ok(CatalogNames {
            schemas,
            tables: tables.collect(),
        })
    }

    /// The columns of these tables, by OID.
    pub(crate) async fn column_names(
        self,
        tables: &[Table],
    ) -> Result<HashMap<Oid, Vec<String>>, Failure> {
        let mut names = HashMap::new();
        let mut unlisted = Vec::new();
        for table in tables {
            if let Some(listed) = self.listed_table(table.oid) {
                let columns = listed.columns.iter().map(|column| column.name.clone());
                names.insert(table.oid, Vec::from_iter(columns));
            } else {
                unlisted.push(table.oid);
            }
        }
        let sql = format!(
            "SELECT attrelid, json_agg(attname ORDER BY attnum) FROM pg_attribute \
             WHERE attrelid = ANY ({}) AND attnum > 0 AND NOT attisdropped GROUP BY attrelid",
            oid_array(unlisted)
        );
        let rows: Vec<(Oid, Vec<String>)> = self.rows(ATTEMPT, &sql).await?;
        names.extend(rows);
        Ok(names)
    }
}
