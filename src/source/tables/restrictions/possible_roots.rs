//! The roots of partitions that were attached and detached between two listings, so that the offset has
//! no record of them.

use std::collections::{HashMap, HashSet};

use crate::common::error::Failure;
use crate::config::SourceConnector;
use crate::source::catalog::{Catalog, Column, Publication, Table, TableName};
use crate::source::resolved::RuleNames;

/// A partitioned table that a selected table may have belonged to.
#[derive(Debug, Clone)]
pub(super) struct PossibleRoot {
    pub(super) table: Table,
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

/// The roots are matched with a table only on request. With a schema for each tenant, every table can match thousands.
#[derive(Debug, Clone, Default)]
pub(super) struct PossibleRoots {
    pub(super) roots: Vec<PossibleRoot>,
    /// By OID, the columns of each selected table that may have been detached.
    pub(super) detached: HashMap<u32, Vec<Column>>,
}

impl PossibleRoots {
    pub(super) fn new(
        RootCandidates { roots, detached }: &RootCandidates,
        connector: &SourceConnector,
        publication: &Publication,
        tables: &[Table],
    ) -> Self {
        let roots = roots.iter().map(|root| PossibleRoot {
            table: root.clone(),
            name: root.configured_name(&connector.tables),
            rule_names: RuleNames::of(root, &connector.tables).into_names(),
            column_list: publication.has_column_list(root),
            row_filter: publication.has_row_filter(root),
        });
        let tables = tables.iter().filter(|it| detached.contains(&it.oid));
        Self {
            roots: roots.collect(),
            detached: tables.map(|it| (it.oid, it.columns.clone())).collect(),
        }
    }

    /// Returns the partitioned tables from which the selected table `oid` may have been detached.
    pub(super) fn of(&self, oid: u32) -> Vec<&PossibleRoot> {
        let Some(columns) = self.detached.get(&oid) else {
            return Vec::new();
        };
        let columns = columns.iter().filter(|it| !it.generated);
        let columns = Vec::from_iter(columns.map(|it| (it.name.as_str(), it.type_oid)));
        self.roots
            .iter()
            .filter(|root| root.table.oid != oid && !root.table.ancestors.contains(&oid))
            .filter(|root| root.table.may_be_root_of(&columns))
            .collect()
    }
}
