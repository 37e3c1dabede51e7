//! Which tables of the stream are ours, and what they look like right now.

use std::sync::Arc;

use super::partitions::Ancestors;
use crate::common::error::Failure;
use crate::common::lasting_losses::LastingLoss;
use crate::common::record::FastMap;
use crate::common::table::{Oid, TableName};
use crate::config::{SourceConnector, TableFilter};
use crate::offset::{Own, Ownership};
use crate::source::catalog::Table;
use crate::source::row::Relation;
use crate::source::{RouteTable, is_change_table};

/// The tables that the stream has described in this session.
pub(super) struct Relations {
    filter: TableFilter,
    ownership: Ownership,
    known: FastMap<Oid, Known>,
    /// Skipped tables that only their columns suggest to have been partitions, with the warning for each.
    doubts: FastMap<Oid, LastingLoss>,
    /// Tells the tables of change events from outbox tables.
    pub(super) routing: Option<(Arc<SourceConnector>, RouteTable)>,
}

#[derive(Debug)]
enum Known {
    Ours(Arc<Relation>),
    Foreign,
}

/// What a description leads to.
#[derive(Debug)]
pub(super) enum Described {
    /// A table of ours, with its new layout.
    Ours(Arc<Relation>),
    /// Somebody else's table; its changes are passed over.
    Foreign,
    /// Neither its name nor its oid is known, but it may be a partition of a table of ours.
    AskCatalog(Relation),
}

impl Relations {
    pub(super) fn new(filter: TableFilter, ownership: Ownership) -> Self {
        Self {
            filter,
            ownership,
            known: FastMap::default(),
            doubts: FastMap::default(),
            routing: None,
        }
    }

    /// Takes a description, with its `ancestors` once the catalog was asked.
    pub(super) fn describe(
        &mut self,
        relation: Relation,
        ancestors: Option<&Ancestors>,
    ) -> Described {
        let oid = relation.oid;
        let described = self.identify(relation, ancestors);
        let known = match &described {
            Described::Ours(relation) => Known::Ours(Arc::clone(relation)),
            Described::Foreign => Known::Foreign,
            Described::AskCatalog(_) => return described,
        };
        self.known.insert(oid, known);
        described
    }

    /// As [`Relations::describe`], for a description that is still ahead: rows keep the table's present layout.
    pub(super) fn identify(
        &mut self,
        mut relation: Relation,
        ancestors: Option<&Ancestors>,
    ) -> Described {
        let oid = relation.oid;
        // Its columns can resemble a dropped partition's, and the offset of 0.6.0 can list it as selected.
        if TableFilter::is_repack_table(&relation.name) {
            return Described::Foreign;
        }
        let named = self.filter.names(&relation.name);
        let is_excluded = self.filter.excludes(&relation.name);
        let is_allowed = |own: &Own| match own {
            Own::PartitionOf(_) if is_excluded => false,
            _ => named || !self.borrows_change_topic(&relation, own),
        };
        let own = match self.ownership.find(oid).filter(is_allowed) {
            Some(own) => Some(own),
            None if named => Some(Own::Table(relation.name.clone())),
            None if !self.filter.partitions => None,
            None => {
                let Some(Ancestors { lineage, guessed }) = ancestors else {
                    return Described::AskCatalog(relation);
                };
                if let Some(own) = self.inherited(&relation, lineage) {
                    Some(own).filter(is_allowed)
                } else if let Some(root) = self.doubtful_root(&relation, guessed) {
                    let warning = (!is_excluded).then(|| (oid, doubt(&relation, root)));
                    self.doubts.extend(warning);
                    None
                } else {
                    let own = self.inherited(&relation, guessed).filter(is_allowed);
                    own.inspect(|_| log_attribution(&relation))
                }
            }
        };
        let Some(own) = own else {
            return Described::Foreign;
        };
        if let Some(name) = self.configured_name(&own).filter(|_| !named) {
            relation.name = name;
        }
        self.ownership.learn(oid, own);
        Described::Ours(Arc::new(relation))
    }

    /// The warning for the first skipped change of a table that may have been a partition. A description
    /// alone needs none: Postgres also describes the partitions whose rows it sends under their root's name.
    pub(super) fn take_doubt(&mut self, oid: Oid) -> Option<LastingLoss> {
        self.doubts.remove(&oid)
    }

    /// The selected root that is only a guess, if the relation's rows would be change events. It may as
    /// well be a staging table.
    fn doubtful_root<'t>(&self, relation: &Relation, guessed: &'t [Table]) -> Option<&'t Table> {
        let (connector, routing) = self.routing.as_ref()?;
        if !is_change_table(connector, *routing, &relation.name) {
            return None;
        }
        let mut roots = guessed.iter().filter(|table| table.partitioned);
        roots.find(|root| self.is_outbox(root))
    }

    /// The name by which the rest of the file knows a table. A partition keeps its own, because
    /// `publish_via_partition_root` chooses that; Postgres has no such option for `INHERITS`.
    fn configured_name(&self, own: &Own) -> Option<TableName> {
        match own {
            Own::Table(name) => Some(name.clone()),
            Own::PartitionOf(parent) => self.ownership.unpartitioned_name(*parent),
        }
    }

    /// Whether its rows would become change events under another name than the stream gives it.
    fn borrows_change_topic(&self, relation: &Relation, own: &Own) -> bool {
        let Some((connector, routing)) = &self.routing else {
            return false;
        };
        self.configured_name(own).is_some_and(|name| {
            name != relation.name && is_change_table(connector, *routing, &name)
        })
    }

    /// Whether [`Relations::describe`] could find that the table is ours, without remembering
    /// anything. `None` if that depends on `ancestors`.
    pub(super) fn may_be_ours(
        &self,
        relation: &Relation,
        ancestors: Option<&Ancestors>,
    ) -> Option<bool> {
        if TableFilter::is_repack_table(&relation.name) {
            return Some(false);
        }
        if self.ownership.find(relation.oid).is_some() || self.filter.names(&relation.name) {
            return Some(true);
        }
        if !self.filter.partitions {
            return Some(false);
        }
        let mut lineage = ancestors?.lineage.iter();
        Some(lineage.any(|ancestor| self.is_outbox(ancestor)))
    }

    fn is_outbox(&self, ancestor: &Table) -> bool {
        self.filter.names(&ancestor.name)
            || matches!(self.ownership.find(ancestor.oid), Some(Own::Table(_)))
    }

    /// See [`Ownership::label`]. `None` for a dropped table, whose name another table may have taken.
    pub(super) fn outbox_label(&self, oid: Oid) -> Option<String> {
        self.ownership
            .label(oid)
            .filter(|_| self.ownership.is_listed(oid))
    }

    /// The selected table that this one is known to be a partition of, or else the table itself.
    pub(super) fn root(&self, oid: Oid) -> Oid {
        match self.ownership.find(oid) {
            Some(Own::PartitionOf(root)) => root,
            _ => oid,
        }
    }

    /// See [`Ownership::roots`].
    pub(super) fn root_names(&self, oid: Oid) -> Vec<TableName> {
        self.ownership.roots(oid)
    }

    /// The table that every row so far was of, if there is only one.
    pub(super) fn only(&self) -> Option<&Relation> {
        match self.known.values().next() {
            Some(Known::Ours(relation)) if self.known.len() == 1 => Some(relation),
            _ => None,
        }
    }

    /// Why a table is ours that the file does not name: by its present name, or by an ancestor.
    fn inherited(&self, relation: &Relation, ancestors: &[Table]) -> Option<Own> {
        // A known table gets here if it has lost its name. It may have become a partition since.
        let is_known = self.ownership.find(relation.oid).is_some();
        let mut candidates = ancestors
            .iter()
            .filter(|it| !is_known || it.oid != relation.oid);
        let root = candidates.find(|ancestor| self.is_outbox(ancestor))?;
        let table = Own::Table(root.name.clone());
        if root.oid == relation.oid {
            return Some(table);
        }
        if !root.partitioned {
            if !self.filter.takes_child(&relation.name) {
                return None;
            }
            self.ownership.learn(root.oid, table);
            self.ownership.add_unpartitioned([root.oid]);
        }
        Some(Own::PartitionOf(root.oid))
    }

    /// The layout of a table of ours; `None` for somebody else's.
    pub(super) fn ours(&self, oid: Oid) -> Result<Option<&Arc<Relation>>, Failure> {
        match self.known.get(&oid) {
            Some(Known::Ours(relation)) => Ok(Some(relation)),
            Some(Known::Foreign) => Ok(None),
            None => Err(Failure::internal(format!(
                "the stream has a change of table {oid} without its description"
            ))),
        }
    }
}

fn log_attribution(relation: &Relation) {
    tracing::info!(
        schema = relation.name.schema,
        table = relation.name.table,
        "outbox rows of a dropped or detached table are attributed to the parent table with the same columns"
    );
}

fn doubt(relation: &Relation, root: &Table) -> LastingLoss {
    LastingLoss::UnknownTable {
        table: relation.name.to_string(),
        root: root.label(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{NameFilter, Pattern};

    fn relations(include: &str) -> Relations {
        Relations::new(filter(include), Ownership::default())
    }

    fn ancestor(oid: u32, table: &str) -> Table {
        Table {
            oid: Oid(oid),
            name: TableName::new("public", table),
            partitioned: true,
            ..Table::default()
        }
    }

    fn lineage(lineage: Vec<Table>) -> Ancestors {
        Ancestors {
            lineage,
            guessed: Vec::new(),
        }
    }

    fn filter(include: &str) -> TableFilter {
        TableFilter {
            schemas: NameFilter::default(),
            tables: NameFilter {
                include: vec![Pattern::new(include).unwrap()],
                exclude: Vec::new(),
            },
            partitions: true,
            follows_roots: false,
            renamed: Vec::new(),
        }
    }

    fn relation(oid: u32, table: &str) -> Relation {
        Relation {
            oid: Oid(oid),
            name: TableName::new("public", table),
            replica_identity: b'd',
            columns: Vec::new(),
        }
    }

    #[test]
    fn only_the_work_tables_of_pg_repack_are_skipped_whatever_the_offset_has() {
        for (schema, table, is_selected) in [
            ("repack", "log_16384", false),
            ("repack", "table_16384", false),
            ("repack", "log_", true),
            ("repack", "log_2026_01", true),
            ("repack", "orders_1", true),
            ("public", "log_16384", true),
        ] {
            let mut relations = relations(".*");
            let own = Own::Table(TableName::new(schema, table));
            relations.ownership.learn(Oid(1), own);
            let mut relation = relation(1, table);
            schema.clone_into(&mut relation.name.schema);
            assert_eq!(relations.filter.names(&relation.name), is_selected);
            assert_eq!(relations.may_be_ours(&relation, None), Some(is_selected));
            let described = relations.describe(relation, None);
            assert_eq!(matches!(described, Described::Ours(_)), is_selected);
        }
    }

    #[test]
    fn a_row_that_cannot_be_read_is_of_the_only_table_there_was() {
        let mut relations = relations("public.outbox");
        assert_eq!(relations.only(), None);
        relations.describe(relation(1, "outbox"), None);
        assert_eq!(relations.only().map(|only| only.oid), Some(Oid(1)));
        relations.describe(relation(2, "orders"), Some(&lineage(Vec::new())));
        assert_eq!(relations.only(), None, "it may be of either");
    }

    #[test]
    fn a_table_is_ours_by_its_name() {
        let mut relations = relations("public.outbox");
        assert!(matches!(
            relations.describe(relation(1, "outbox"), None),
            Described::Ours(_)
        ));
        assert!(relations.ours(Oid(1)).unwrap().is_some());
        assert!(relations.ours(Oid(2)).is_err());
    }

    #[test]
    fn a_partition_is_ours_by_its_root() {
        let mut relations = relations("public.outbox");
        let Described::AskCatalog(leaf) = relations.describe(relation(1, "outbox_2020"), None)
        else {
            panic!("the catalog was not asked")
        };
        assert!(matches!(
            relations.describe(leaf, Some(&lineage(vec![ancestor(9, "outbox")]))),
            Described::Ours(_)
        ));
        let other = relations.describe(relation(2, "orders"), Some(&lineage(Vec::new())));
        assert!(matches!(other, Described::Foreign));
        assert!(relations.ours(Oid(2)).unwrap().is_none());
    }

    #[test]
    fn without_partitions_only_the_name_that_is_sent_counts() {
        let filter = TableFilter {
            partitions: false,
            ..filter("public.outbox")
        };
        let mut relations = Relations::new(filter, Ownership::default());
        let leaf = relations.describe(relation(1, "outbox_2020"), None);
        assert!(matches!(leaf, Described::Foreign));
        let root = relations.describe(relation(2, "outbox"), None);
        assert!(matches!(root, Described::Ours(_)));
    }

    #[test]
    fn a_renamed_table_is_followed_under_the_name_that_the_file_has() {
        let mut relations = relations("public.outbox");
        relations.describe(relation(1, "outbox"), None);
        // In this session, and in the next one.
        let ownership = relations.ownership.clone();
        let mut next = Relations::new(filter("public.outbox"), ownership);
        for relations in [&mut relations, &mut next] {
            let Described::Ours(now) = relations.describe(relation(1, "outbox_v2"), None) else {
                panic!("rows of a renamed table would be lost")
            };
            assert_eq!(now.name.table, "outbox");
        }
    }

    #[test]
    fn a_partition_made_after_its_root_was_renamed_is_ours() {
        let mut relations = relations("public.outbox");
        relations.describe(relation(9, "outbox"), None);
        let ancestors = lineage(vec![ancestor(1, "leaf"), ancestor(9, "outbox_v2")]);
        assert!(matches!(
            relations.describe(relation(1, "leaf"), Some(&ancestors)),
            Described::Ours(_)
        ));
        assert_eq!(
            relations.ownership.find(Oid(1)),
            Some(Own::PartitionOf(Oid(9)))
        );
    }
}
