//! Which tables are ours, decided with what was known before: names change, and the stream goes on
//! sending the rows.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::catalog::{Catalog, Publication, Table};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::table::{Oid, TableName};
use crate::config::{Renamed, SourceConnector, TableFilter, TransformKind};
use crate::offset::{Own, OwnTables};
use crate::postgres::Session;

/// What the catalog says of the tables that are ours, and of those that were.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Inventory {
    /// Ours.
    pub(crate) own: OwnTables,
    /// Ours no longer, but rows that were written before may still come.
    pub(crate) former: OwnTables,
    /// Those of ours that the file has under a former name.
    pub(crate) renamed: Vec<Renamed>,
    /// Ours until now, and taken out of the file: schema and table.
    pub(crate) given_up: Vec<TableName>,
}

impl Inventory {
    /// Looks at the catalog with what is `known` of our tables; returns up to which position it
    /// holds as well.
    ///
    /// # Errors
    /// A query fails.
    pub(crate) async fn read(
        session: &Session,
        connector: &SourceConnector,
        known: &OwnTables,
    ) -> Result<(Self, Lsn), Failure> {
        let (inventory, _, until) =
            Self::read_with_kinds(Catalog::new(session), connector, known).await?;
        Ok((inventory, until))
    }

    /// [`Inventory::read`] without the position. `known` must not be newer than a listing in `catalog`.
    pub(crate) async fn of(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        known: &OwnTables,
    ) -> Result<Self, Failure> {
        Ok(Self::read_with_kinds(catalog, connector, known).await?.0)
    }

    /// [`Inventory::read`], and which of our tables are not partitioned.
    pub(crate) async fn read_with_kinds(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        known: &OwnTables,
    ) -> Result<(Self, BTreeSet<Oid>, Lsn), Failure> {
        let mut tables = catalog.all_tables().await?;
        tables.retain(|table| !table.is_unpublishable);
        let mut publication = catalog.publication_of(connector).await?;
        // A start may remove a renamed table of change events from the publication, which must not end
        // the report of its rename.
        let mut transforms = connector.routing.transforms.iter();
        publication.all_tables |= connector.change_events.is_some()
            && !transforms.any(|it| matches!(it.kind, TransformKind::EventRouter(_)));
        // After the catalog: what it no longer shows was committed before.
        let session = catalog.session();
        let until = session.row("read the server's position", END).await?;
        let inventory = take_inventory(&connector.tables, known, &tables, &publication);
        let ordinary = tables.iter().filter(|table| !table.partitioned);
        let ordinary = ordinary.map(|table| table.oid);
        let ordinary = ordinary
            .filter(|oid| inventory.own.contains_key(oid))
            .collect();
        Ok((inventory, ordinary, until))
    }
}

/// Where the log ends, written or not.
const END: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
    ELSE pg_current_wal_insert_lsn() END";

/// Whose the tables are. The file's lists decide by name. A table that was ours stays so under any
/// other name, as long as it is published; one that kept its name was taken out of the file, and one
/// that a list excludes is not wanted.
fn take_inventory(
    filter: &TableFilter,
    known: &OwnTables,
    catalog: &[Table],
    publication: &Publication,
) -> Inventory {
    // A root counts as published if a partition is.
    let included = catalog.iter().filter(|table| publication.includes(table));
    let sent: HashSet<&Oid> = included
        .flat_map(|table| table.ancestors.iter().chain([&table.oid]))
        .collect();
    let mut tables = HashMap::new();
    let mut given_up = HashMap::new();
    for table in catalog {
        if filter.names(&table.name) {
            tables.insert(table.oid, table.name.clone());
        } else if let Some(Own::Table(before)) = known.get(&table.oid) {
            if *before == table.name || filter.excludes(&table.name) {
                given_up.insert(table.oid, table.name.clone());
            } else if sent.contains(&&table.oid) {
                tables.insert(table.oid, before.clone());
            }
        }
    }
    let mut own = OwnTables::new();
    let mut renamed = Vec::new();
    for table in catalog {
        // The highest one, because the offset stores partitions only under a table that is none itself.
        let mut ancestors = table.ancestors.iter().filter(|_| filter.partitions);
        if let Some(root) = ancestors.rfind(|oid| tables.contains_key(oid)) {
            own.insert(table.oid, Own::PartitionOf(*root));
        } else if let Some(before) = tables.get(&table.oid) {
            if *before != table.name {
                renamed.push(Renamed {
                    oid: table.oid,
                    before: before.clone(),
                    now: table.name.clone(),
                });
            }
            own.insert(table.oid, Own::Table(before.clone()));
        } else if let Some(parent) = table.parents.iter().find(|oid| tables.contains_key(oid))
            && filter.takes_child(&table.name)
        {
            own.insert(table.oid, Own::PartitionOf(*parent));
        }
    }
    let waits = |(oid, was): &(&Oid, &Own)| match was {
        _ if own.contains_key(oid) => false,
        Own::Table(_) => !given_up.contains_key(*oid),
        Own::PartitionOf(root) => filter.partitions && !given_up.contains_key(root),
    };
    let former = known.iter().filter(waits);
    let former = former.map(|(oid, was)| (*oid, was.clone())).collect();
    Inventory {
        own,
        former,
        renamed,
        given_up: given_up.into_values().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{NameFilter, Pattern};
    use crate::source::catalog::tests::publication;

    const OUTBOX: Oid = Oid(10);

    fn filter(include: &[&str], exclude: &[&str]) -> TableFilter {
        let patterns = |names: &[&str]| {
            let pattern = |name: &&str| Pattern::new(&format!("public.{name}")).unwrap();
            names.iter().map(pattern).collect()
        };
        TableFilter {
            tables: NameFilter {
                include: patterns(include),
                exclude: patterns(exclude),
            },
            partitions: true,
            ..TableFilter::default()
        }
    }

    fn name(table: &str) -> TableName {
        TableName::new("public", table)
    }

    fn own(table: &str) -> Own {
        Own::Table(name(table))
    }

    fn table(oid: Oid, table: &str, ancestors: &[Oid]) -> Table {
        Table {
            oid,
            name: name(table),
            ancestors: ancestors.to_vec(),
            ..Table::default()
        }
    }

    /// With everything published.
    fn inventory(filter: &TableFilter, known: &OwnTables, catalog: &[Table]) -> Inventory {
        let published = publication(catalog.iter().map(|table| table.oid.0));
        take_inventory(filter, known, catalog, &published)
    }

    fn known() -> OwnTables {
        OwnTables::from([(OUTBOX, own("outbox"))])
    }

    #[test]
    fn a_renamed_table_stays_ours_under_the_name_that_the_file_has() {
        let found = inventory(
            &filter(&["outbox"], &[]),
            &known(),
            &[
                table(OUTBOX, "outbox_v2", &[]),
                table(Oid(11), "orders", &[]),
            ],
        );
        assert_eq!(found.own, known());
        assert_eq!(found.renamed.len(), 1);
        assert_eq!(found.renamed[0].now, name("outbox_v2"));
        assert_eq!(found.former, OwnTables::new());
    }

    #[test]
    fn the_file_may_follow_with_the_new_name() {
        let found = inventory(
            &filter(&["outbox_v2"], &[]),
            &known(),
            &[table(OUTBOX, "outbox_v2", &[])],
        );
        assert_eq!(found.own, OwnTables::from([(OUTBOX, own("outbox_v2"))]));
        assert_eq!(found.renamed, []);
    }

    #[test]
    fn a_table_that_left_the_file_is_somebody_elses_with_its_partitions() {
        let mut known = known();
        known.insert(Oid(12), Own::PartitionOf(OUTBOX));
        let here = [table(OUTBOX, "outbox", &[]), table(Oid(11), "orders", &[])];
        let found = inventory(&filter(&["orders"], &[]), &known, &here);
        assert_eq!(found.own, OwnTables::from([(Oid(11), own("orders"))]));
        assert_eq!(found.former, OwnTables::new());
        assert_eq!(found.given_up, [name("outbox")]);
    }

    #[test]
    fn a_renamed_table_is_given_up_by_exclusion_or_by_leaving_the_publication() {
        let here = [table(OUTBOX, "old", &[])];
        let found = inventory(&filter(&["outbox"], &["old"]), &known(), &here);
        assert_eq!((found.own, found.former), Default::default());
        let nothing = Publication::default();
        let found = take_inventory(&filter(&["outbox"], &[]), &known(), &here, &nothing);
        assert_eq!((found.own, found.renamed), Default::default());
        assert_eq!(found.former, known(), "rows from before may wait");
    }

    #[test]
    fn a_new_table_under_the_old_name_is_ours_beside_the_old_one() {
        let filter = filter(&["outbox"], &[]);
        let renamed = [
            table(OUTBOX, "outbox_old", &[]),
            table(Oid(20), "outbox", &[]),
        ];
        let found = inventory(&filter, &known(), &renamed);
        assert_eq!(found.own.len(), 2);
        assert_eq!(found.renamed.len(), 1);
        let dropped = inventory(&filter, &known(), &renamed[1..]);
        assert_eq!(dropped.own, OwnTables::from([(Oid(20), own("outbox"))]));
        assert_eq!(dropped.former, known());
    }

    #[test]
    fn partitions_belong_to_their_root_and_are_remembered_when_they_leave_it() {
        let filter = filter(&["outbox"], &[]);
        let mut known = known();
        known.extend([
            (Oid(11), Own::PartitionOf(OUTBOX)),
            (Oid(12), Own::PartitionOf(OUTBOX)),
        ]);
        let here = [
            table(OUTBOX, "renamed", &[]),
            table(Oid(11), "leaf", &[]),
            table(Oid(13), "new_leaf", &[OUTBOX]),
            table(Oid(14), "leaf_of_another", &[Oid(15)]),
        ];
        // The root is sent when only its partitions are named.
        let published = publication([13, 14]);
        let found = take_inventory(&filter, &known, &here, &published);
        let mut own_now = self::known();
        own_now.insert(Oid(13), Own::PartitionOf(OUTBOX));
        assert_eq!(found.own, own_now);
        let former: Vec<Oid> = found.former.into_keys().collect();
        assert_eq!(former, [Oid(11), Oid(12)], "detached and dropped");
    }

    #[test]
    fn what_was_never_ours_stays_foreign() {
        let here = [
            table(Oid(30), "outbox_of_another", &[]),
            table(Oid(31), "x", &[Oid(30)]),
        ];
        let found = inventory(&filter(&["outbox"], &[]), &OwnTables::new(), &here);
        assert_eq!((found.own, found.former), Default::default());
    }
}
