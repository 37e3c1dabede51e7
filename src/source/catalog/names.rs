//! The names of all schemas, tables and columns of the database.

use std::collections::{BTreeMap, HashMap};

use super::{Catalog, FROM, oid_array};
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::config::TableFilter;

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
            let oids: Vec<Oid> = tables.iter().map(|table| table.oid).collect();
            self.column_names(&oids).await?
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

    /// The tables that are no partitions. This reads far less than a listing, because the stream waits for it at each
    /// new table.
    pub(crate) async fn names_without_partitions(
        self,
    ) -> Result<BTreeMap<TableName, Oid>, Failure> {
        if let Some(listing) = self.listing {
            return Ok(listing
                .tables
                .iter()
                .filter(|table| table.ancestors.is_empty())
                .map(|table| (table.name.clone(), table.oid))
                .collect());
        }
        let sql = format!(
            "SELECT json_build_array(n.nspname, c.relname), c.oid {FROM} AND NOT c.relispartition"
        );
        let rows: Vec<(TableName, Oid)> = self.rows(ATTEMPT, &sql).await?;
        Ok(rows
            .into_iter()
            .filter(|(name, _)| !TableFilter::is_repack_table(name))
            .collect())
    }

    /// The columns of these tables, by OID.
    pub(crate) async fn column_names(
        self,
        oids: &[Oid],
    ) -> Result<HashMap<Oid, Vec<String>>, Failure> {
        let mut names = HashMap::new();
        let mut unlisted = Vec::new();
        for &oid in oids {
            if let Some(listed) = self.listed_table(oid) {
                let columns = listed.columns.iter().map(|column| column.name.clone());
                names.insert(oid, columns.collect());
            } else {
                unlisted.push(oid);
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
