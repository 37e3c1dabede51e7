//! The roots of partitions that were attached and detached between two listings, so that the offset has
//! no record of them.

use std::collections::{HashMap, HashSet};

use crate::common::error::Failure;
use crate::config::internal::SourceConnector;
use crate::source::catalog::{Catalog, Publication, Table, TableName};
use crate::source::resolved::RuleNames;

/// A partitioned table that a selected table may have belonged to.
#[derive(Debug, Clone)]
pub(super) struct PossibleRoot {
    pub(super) name: TableName,
    /// Its name, and those of its own roots.
    pub(super) rule_names: Vec<String>,
    pub(super) column_list: bool,
    pub(super) row_filter: bool,
}

/// The partitioned tables of the database, and the OIDs of the selected tables that may have been detached.
#[derive(Default)]
pub(super) struct RootCandidates {
    roots: Vec<Table>,
    detached: HashSet<u32>,
}

impl RootCandidates {
    pub(super) async fn read(catalog: Catalog<'_>, tables: &[Table]) -> Result<Self, Failure> {
        let roots = catalog.partitioned_tables().await?;
        if roots.is_empty() {
            return Ok(Self::default());
        }
        let oids = Vec::from_iter(tables.iter().map(|table| table.oid));
        let detached = HashSet::from_iter(catalog.possibly_detached(oids, None).await?);
        Ok(Self { roots, detached })
    }
}

/// By the OID of each of the `tables` that may have been detached.
pub(super) fn possible_roots(
    RootCandidates { roots, detached }: &RootCandidates,
    connector: &SourceConnector,
    publication: &Publication,
    tables: &[Table],
) -> HashMap<u32, Vec<PossibleRoot>> {
    let with_roots = |table: &Table| {
        let columns = table.columns.iter().filter(|it| !it.generated);
        let columns = Vec::from_iter(columns.map(|it| (it.name.as_str(), it.type_oid)));
        let roots = roots
            .iter()
            .filter(|root| root.oid != table.oid && !root.ancestors.contains(&table.oid))
            .filter(|root| root.may_be_root_of(&columns))
            .map(|root| PossibleRoot {
                name: root.configured_name(&connector.tables),
                rule_names: RuleNames::of(root, &connector.tables).into_names(),
                column_list: publication.has_column_list(root),
                row_filter: publication.has_row_filter(root),
            });
        (table.oid, roots.collect())
    };
    let tables = tables.iter().filter(|it| detached.contains(&it.oid));
    tables.map(with_roots).collect()
}
