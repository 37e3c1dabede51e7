//! Carries the known tables over a change of `publication.name`.
//!
//! A fingerprint identifies the catalog row that publishes a table, so another publication changes all of them. A table
//! gets its new fingerprint, and thus no snapshot, if all of this holds:
//!
//! - The previous publication still has it as the last listing saw it.
//! - The new one sends the same columns and rows under the same name, and no further inserts, updates or deletes.
//! - The new one has had it for all changes that wait in the slot. Postgres fails at a change that precedes the
//!   publication itself, but silently skips one that precedes a later `ADD TABLE`.

use std::collections::{HashMap, HashSet};

use super::known::KnownTables;
use super::known::entry::fingerprint;
use super::listing::{Additions, CapturedTable, CapturedTables, ShapeOf, captured_tables};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::postgres::{Session, literal};
use crate::source::RouteTable;
use crate::source::catalog::{Catalog, Publication, Table};

impl KnownTables {
    /// Whether the last listing has read another publication than that of `connector`. 0.5.0 stored no name.
    pub(crate) fn has_other_publication(&self, connector: &SourceConnector) -> bool {
        !self.publication.is_empty() && self.publication != connector.publication.name
    }

    /// Returns how many tables need no snapshot under the new publication, and how many it has. No other task may use
    /// `session` meanwhile.
    ///
    /// The stored name changes only with the next listing, and a repeated call before then changes nothing.
    pub(crate) async fn switch_publication(
        &mut self,
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
        shape_of: ShapeOf,
    ) -> Result<(usize, usize), Failure> {
        let mut previous = connector.clone();
        previous.publication.name.clone_from(&self.publication);
        // In this order, a migration between the two listings cannot pass for a part of the switch.
        let now = captured_tables(session, connector, routing, shape_of).await?;
        let before = captured_tables(session, &previous, routing, shape_of).await?;
        let equal = equally_published(session, &previous, connector, &now).await?;
        let before: HashMap<Oid, &CapturedTable> =
            before.tables.iter().map(|it| (it.origin.oid, it)).collect();
        let mut unchanged = 0;
        for table in &now.tables {
            let oid = table.origin.oid;
            if let Some(earlier) = before.get(&oid)
                && earlier.name == table.name
                && equal.contains(&oid)
            {
                unchanged += usize::from(self.replace_fingerprints(earlier, table));
            }
        }
        Ok((unchanged, now.tables.len()))
    }

    /// Returns whether the table and all its partitions have the fingerprints of `now` afterwards.
    fn replace_fingerprints(&mut self, before: &CapturedTable, now: &CapturedTable) -> bool {
        let earlier: HashMap<Oid, u32> = before
            .parts()
            .map(|it| (it.oid, fingerprint(it, before)))
            .collect();
        let mut is_complete = true;
        for part in now.parts() {
            let entry = self.entries.get_mut(&part.oid);
            let Some(membership) = entry.and_then(|it| it.membership.as_mut()) else {
                is_complete = false;
                continue;
            };
            if earlier.get(&part.oid) == Some(&membership.fingerprint) {
                membership.fingerprint = fingerprint(part, now);
            }
            is_complete &= membership.fingerprint == fingerprint(part, now);
        }
        is_complete
    }
}

/// Returns the OIDs of the `captured` tables for which the new publication continues the previous one without a gap.
async fn equally_published(
    session: &Session,
    previous: &SourceConnector,
    connector: &SourceConnector,
    captured: &CapturedTables,
) -> Result<HashSet<Oid>, Failure> {
    let catalog = Catalog::new(session);
    let old = catalog.publication_of(previous).await?;
    let new = catalog.publication_of(connector).await?;
    if (new.inserts && !old.inserts)
        || (new.updates && !old.updates)
        || (new.deletes && !old.deletes)
    {
        return Ok(HashSet::new());
    }
    let oids = Vec::from_iter(captured.tables.iter().map(|it| it.origin.oid));
    let tables = catalog.tables(&oids).await?;
    let old_filters = catalog.row_filters(&old, &tables).await?;
    let new_filters = catalog.row_filters(&new, &tables).await?;
    let passed = passed_transactions(catalog, connector, &new).await?;
    let additions = Additions::of(&new);
    let mut equal = HashSet::new();
    for table in &tables {
        let is_gapless = additions
            .find(table)
            .is_none_or(|it| passed.contains(&it.xid) && passed.contains(&new.xid));
        if is_gapless
            && column_numbers(&old, table) == column_numbers(&new, table)
            && old_filters.get(&table.oid) == new_filters.get(&table.oid)
        {
            equal.insert(table.oid);
        }
    }
    Ok(equal)
}

fn column_numbers(publication: &Publication, table: &Table) -> Vec<i16> {
    publication
        .columns(table)
        .iter()
        .map(|it| it.number)
        .collect()
}

/// Returns the transactions that have defined `publication`, and that precede every change in the connector's slot.
async fn passed_transactions(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    publication: &Publication,
) -> Result<HashSet<Xid>, Failure> {
    let members = publication
        .tables
        .values()
        .chain(publication.schemas.values());
    let xids = members.map(|it| it.xid).chain([publication.xid]);
    let sql = format!(
        "SELECT x FROM pg_replication_slots, unnest('{{{}}}'::xid[]) x \
         WHERE slot_name = {} AND age(x) NOT BETWEEN 0 AND age(catalog_xmin)",
        Vec::from_iter(xids.map(|it| it.to_string())).join(","),
        literal(&connector.slot.name)
    );
    let passed: Vec<Xid> = catalog
        .rows("read the age of the publication's tables", &sql)
        .await?;
    Ok(passed.into_iter().collect())
}
