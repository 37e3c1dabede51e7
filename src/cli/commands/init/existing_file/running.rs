//! Keeps a table from a running process that would publish it without the rules of the edited file.
//!
//! Only a process that holds the slot or the setup lock is seen. A standby holds neither, nor does a process that has
//! failed, is reconnecting, or is paused without its slot. If the connector's role owns the publication and the table,
//! a running process also adds a matching table by itself, without this check.

use std::collections::BTreeSet;

use super::privileges::Privileges;
use super::{ADD_A_TABLE, Preparation, list};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::config::TableFilter;
use crate::source::catalog::{Catalog, Table};
use crate::source::{HolderSettings, PublicationPlan, ReplicationSlot, SetupLock};

/// Why the tables must not be added or made readable now. `None` if nothing uses the slot, if its holder has the
/// file's rules, or if the holder's lists select none of those tables.
pub(super) async fn obstacle(
    preparation: &Preparation<'_>,
    plan: &PublicationPlan<'_>,
    privileges: &Privileges,
) -> Result<Option<Diagnostic>, Failure> {
    let is_opened = |table: &&Table| plan.added.contains(&table.label()) || privileges.opens(table);
    let tables = Vec::from_iter(plan.published.iter().filter(is_opened));
    if tables.is_empty() {
        return Ok(None);
    }
    let source = &preparation.file.source;
    let session = &preparation.at_file.session;
    // A start releases the lock once the slot is active, so the lock is read first.
    let is_starting = SetupLock::is_held(session, &source.slot.name).await?;
    let slot = ReplicationSlot::of(session, source).state().await?;
    let reason = match slot.and_then(|slot| slot.active_pid) {
        None if !is_starting => return Ok(None),
        None => {
            "It is starting, or taking a snapshot, and does not show its settings until it streams."
        }
        Some(pid) => {
            let holder = HolderSettings::read(session, pid).await?;
            if holder.has_rules_of(source) {
                return Ok(None);
            }
            let earlier = without_entries_for(&source.tables, &tables);
            if holder.has_lists(&earlier)
                && !selects_any(Catalog::new(session), &earlier, &tables).await?
            {
                return Ok(None);
            }
            if holder.is_known() {
                "It has other column rules, transforms or exclusions than the file, and its table lists may match."
            } else {
                "It is another program or an earlier version of walpost, which does not show its settings."
            }
        }
    };
    let labels = Vec::from_iter(tables.iter().map(|table| table.label()));
    let problem = Diagnostic::new(format!(
        "the process that uses slot {:?} could publish {} without the file's rules",
        source.slot.name,
        list(&labels)
    ))
    .detail(reason)
    .detail("First stop that process and its standbys, or restart them with this file. Then repeat this command.")
    .see(ADD_A_TABLE);
    Ok(Some(problem))
}

/// The lists as they were if the edit has added the entries that match these `tables`.
fn without_entries_for(filter: &TableFilter, tables: &[&Table]) -> TableFilter {
    let mut earlier = filter.clone();
    for table in tables {
        let parents = table.ancestor_names.iter().chain(&table.listed_parent);
        for name in parents.chain([&table.name]) {
            let label = name.to_string();
            let entries = &mut earlier.tables.include;
            entries.retain(|entry| !entry.matches(&label));
        }
    }
    earlier
}

async fn selects_any(
    catalog: Catalog<'_>,
    filter: &TableFilter,
    tables: &[&Table],
) -> Result<bool, Failure> {
    let selected = catalog.selected_tables(filter).await?;
    let selected = selected.iter().flat_map(Table::with_partitions);
    let oids = BTreeSet::from_iter(selected.map(|table| table.oid));
    let mut parts = tables.iter().flat_map(|table| table.with_partitions());
    Ok(parts.any(|part| oids.contains(&part.oid)))
}
