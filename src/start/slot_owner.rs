//! Keeps a connector without an offset off the slot of a stopped connector, whose events it would skip.
//!
//! The *owner* of a slot is the connector whose offset, in the same store, names the slot. A connector that has
//! the owner's mode and all its tables may be the owner under a new name, so it gets a warning, and
//! inherits the offset (`offset/lineage`).
//! `source/slot/holder` identifies the connector of an active slot.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;

use super::facts::identity;
use super::{Purpose, StartupFacts, gather};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::common::shell::{option, program};
use crate::common::text::some_of;
use crate::config::{SourceConnector, Worker};
use crate::offset::{Mode, OffsetIdentity, OtherOffset, Own, OwnTables};
use crate::postgres::{Session, literal};
use crate::source::{Catalog, Inventory, ReplicationSlot, SetupLock};

/// How long the offset store may delay the drop of a slot that retains too much WAL.
const DROP_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The condition of every step that takes a slot from its owner.
const IF_RETIRED: &str =
    "Only if the owner is retired: let it deliver its remaining events first, or they are lost";

/// How many tables a message names.
const NAMED_TABLES_MAX: usize = 5;

/// Another connector's offset suggests a mistake, but the connector may start.
#[derive(Clone)]
pub(crate) enum OwnerWarning {
    SameSlot(Diagnostic),
    InactiveSlot(Diagnostic),
}

impl OwnerWarning {
    pub(crate) fn diagnostic(&self) -> Diagnostic {
        match self {
            Self::SameSlot(warning) | Self::InactiveSlot(warning) => warning.clone(),
        }
    }

    pub(crate) fn log(&self) {
        match self {
            Self::SameSlot(warning) => warn!(LogCode::SlotShared, message = warning.as_field()),
            Self::InactiveSlot(warning) => {
                warn!(LogCode::SlotOrphaned, message = warning.as_field())
            }
        }
    }
}

/// Fails if the connector has no offset of its own, and would skip events of its slot's owner. Changes nothing.
pub(super) async fn verify(
    session: &Session,
    connector: &SourceConnector,
    facts: &StartupFacts,
    other_offsets: &[OtherOffset],
) -> Result<Vec<OwnerWarning>, Failure> {
    let here = identity(connector, &facts.server);
    let others = Vec::from_iter(
        other_offsets
            .iter()
            .filter(|other| other.has_database_of(&here)),
    );
    let has_own_offset = facts.stored.is_some() && facts.lineage.predecessor.is_none();
    if has_own_offset || facts.is_slot_active() || others.is_empty() {
        return Ok(Vec::new());
    }
    let tables = read_tables(session, connector).await?;
    let mut warnings = Vec::new();
    if let Some(slot) = &facts.slot
        && slot.database.as_ref() == Some(&here.database)
    {
        for owner in owners(other_offsets, &here, slot.confirmed) {
            warnings.push(judge(connector, owner, &Overlap::of(owner, &tables))?);
        }
    }
    for other in others {
        let shared = Overlap::of(other, &tables).shared;
        if !other.has_slot_of(&here) && !shared.is_empty() && is_unused(session, other).await? {
            warnings.push(inactive_slot_warning(other, &shared));
        }
    }
    Ok(warnings)
}

/// [`verify`] for a caller that has not read the facts. It needs the offset store only for an inactive slot.
pub(crate) async fn read_and_verify(
    worker: &Worker,
    connector: &SourceConnector,
    session: &Session,
) -> Result<(), Failure> {
    read_warnings(worker, connector, session).await.map(drop)
}

/// [`read_and_verify`] for a caller that discards the slot. That loses the events of any other owner, also of one
/// from which a start would take over.
pub(crate) async fn verify_before_discarding(
    worker: &Worker,
    connector: &SourceConnector,
    session: &Session,
) -> Result<(), Failure> {
    for warning in read_warnings(worker, connector, session).await? {
        if let OwnerWarning::SameSlot(ownership) = warning {
            return Err(Failure::config(ownership.summary)
                .coded(LogCode::SlotShared)
                .detail(
                    "Dropping the slot would lose that connector's undelivered events. Only a file with its name \
                     and topic.prefix can start over. For a second connector, give this file its own slot.name \
                     and publication.name.",
                )
                .see("docs/known-limits.md#two-connectors-on-one-slot"));
        }
    }
    Ok(())
}

async fn read_warnings(
    worker: &Worker,
    connector: &SourceConnector,
    session: &Session,
) -> Result<Vec<OwnerWarning>, Failure> {
    let slot = ReplicationSlot::of(session, connector).state().await?;
    if slot.is_none_or(|slot| slot.active_pid.is_some()) {
        return Ok(Vec::new());
    }
    let purpose = Purpose::Only(&[super::Step::SlotOwner]);
    let facts = Box::pin(gather(worker, connector, session, purpose)).await?;
    Ok(facts.owner_warnings)
}

/// Fails only if the slot is known to have another owner, because `slot.retained.wal.drop.bytes` must also
/// protect the disk while Kafka is unavailable.
pub(crate) async fn verify_before_drop(
    worker: &Worker,
    connector: &SourceConnector,
) -> Result<(), Failure> {
    let lookup = Box::pin(async {
        let session = Session::open(&connector.database, "slot monitor").await?;
        read_and_verify(worker, connector, &session).await
    });
    match timeout(DROP_LOOKUP_TIMEOUT, lookup).await {
        Ok(Err(failure)) if failure.code() == LogCode::SlotShared => Err(failure),
        _ => Ok(()),
    }
}

/// The offsets that name the slot. A rename leaves the old offset behind, which no longer counts once both the
/// slot and another offset have passed it. An unfinished snapshot counts until a later start has stored an offset.
fn owners<'o>(
    others: &'o [OtherOffset],
    here: &OffsetIdentity,
    confirmed: Option<Lsn>,
) -> Vec<&'o OtherOffset> {
    let mut owners = Vec::from_iter(others.iter().filter(|other| other.has_slot_of(here)));
    let newest = owners.iter().filter_map(|owner| owner.lsn).max();
    let last_start = owners.iter().map(|owner| owner.stamp.started_ms).max();
    owners.retain(|owner| match owner.lsn {
        Some(_) => owner.lsn >= newest.min(confirmed),
        None => Some(owner.stamp.started_ms) == last_start,
    });
    owners
}

/// A table of the database.
struct ExistingTable {
    oid: u32,
    /// `schema.table`.
    label: String,
    /// The starting connector publishes it.
    is_selected: bool,
}

async fn read_tables(
    session: &Session,
    connector: &SourceConnector,
) -> Result<Vec<ExistingTable>, Failure> {
    let catalog = Catalog::new(session).all_tables().await?;
    let (inventory, _) = Inventory::read(session, connector, &OwnTables::new()).await?;
    let publishable = catalog.iter().filter(|table| !table.is_unpublishable);
    let tables = publishable.map(|table| ExistingTable {
        oid: table.oid,
        label: format!("{}.{}", table.name.0, table.name.1),
        is_selected: inventory.own.contains_key(&table.oid),
    });
    Ok(tables.collect())
}

/// Another connector's tables that still exist, by whether the starting connector publishes them.
#[derive(Default)]
struct Overlap<'t> {
    shared: Vec<&'t str>,
    left_out: Vec<&'t str>,
}

impl<'t> Overlap<'t> {
    fn of(other: &OtherOffset, tables: &'t [ExistingTable]) -> Self {
        let labels = BTreeSet::from_iter(other.tables.values().filter_map(|own| match own {
            Own::Table(schema, table) => Some(format!("{schema}.{table}")),
            Own::PartitionOf(_) => None,
        }));
        let mut overlap = Self::default();
        for table in tables {
            // A renamed table keeps its OID, and a recreated one its name.
            if !other.tables.contains_key(&table.oid) && !labels.contains(&table.label) {
                continue;
            }
            if table.is_selected {
                overlap.shared.push(&table.label);
            } else {
                overlap.left_out.push(&table.label);
            }
        }
        overlap
    }
}

fn judge(
    connector: &SourceConnector,
    owner: &OtherOffset,
    overlap: &Overlap<'_>,
) -> Result<OwnerWarning, Failure> {
    // In the mode `filtered`, a start would also remove the owner's tables from a shared publication.
    const SEPARATE: &str = "give this connector its own slot.name and publication.name";
    let slot = &connector.slot.name;
    let mut ownership = describe_ownership(owner);
    if !owner
        .stamp
        .is_of_host(Some(connector.recovery.host_checksum))
    {
        ownership +=
            ", unless its different database.hostname or port leads to a copy of this server";
    }
    let mode = Mode::of(connector);
    let difference = if owner.mode != mode {
        format!("publishes {mode} instead of {}", owner.mode)
    } else if owner.lacks_tables {
        "may leave out tables of the owner, whose stored list of tables is missing".to_owned()
    } else if !overlap.left_out.is_empty() {
        format!("leaves out {}", list(&overlap.left_out))
    } else {
        return Ok(OwnerWarning::SameSlot(Diagnostic::new(ownership).detail(format!(
            "This connector takes over the slot and its waiting events, which is expected after a rename. \
             If both connectors are needed, {SEPARATE}."
        ))));
    };
    let adoption = format!(
        "{} offsets adopt {} {}",
        program(),
        option("--from", &owner.connector),
        connector.file_arguments
    );
    let failure = Failure::config(ownership)
        .coded(LogCode::SlotShared)
        .detail(format!(
            "This connector {difference}, so it would confirm the slot past the owner's events. Unless the \
             owner is retired, {SEPARATE}."
        ))
        .step(Step::shell_line(format!("{IF_RETIRED}. Then take over its slot"), adoption).manual())
        .see("docs/known-limits.md#two-connectors-on-one-slot");
    if !overlap.shared.is_empty() || owner.lacks_tables {
        return Err(failure);
    }
    // Without a shared table the slot would mainly prevent the initial snapshot.
    Err(failure.step(drop_step(
        "For an initial snapshot, which lacks the rows that were deleted before it, also drop the slot",
        slot,
    )))
}

/// Whether the slot of `other` retains WAL that no process reads.
async fn is_unused(session: &Session, other: &OtherOffset) -> Result<bool, Failure> {
    let OffsetIdentity { slot, database, .. } = &other.identity;
    // A slot is inactive during its snapshot. The lock is released once the slot is active, so it is read first.
    if SetupLock::is_held(session, slot).await? {
        return Ok(false);
    }
    let state = ReplicationSlot::new(session, slot).state().await?;
    Ok(state.is_some_and(|state| {
        state.active_pid.is_none() && !state.is_lost() && state.database.as_ref() == Some(database)
    }))
}

fn inactive_slot_warning(other: &OtherOffset, shared: &[&str]) -> OwnerWarning {
    let warning = Diagnostic::new(format!(
        "inactive {}, which also publishes {}",
        describe_ownership(other),
        list(shared)
    ))
    .detail("That slot retains WAL, and a snapshot of this connector repeats its events.")
    .step(drop_step(
        &format!("{IF_RETIRED}. Then drop its slot"),
        &other.identity.slot,
    ));
    OwnerWarning::InactiveSlot(warning)
}

/// The warning that a connector's new offset no longer names `slot`.
pub(crate) fn left_behind(slot: &str) -> Diagnostic {
    Diagnostic::new(format!("slot {slot:?} is left behind, and retains WAL"))
        .detail("Dropping a slot loses the events that it has not delivered.")
        .step(drop_step(
            "Once nothing needs those events, drop the slot",
            slot,
        ))
}

fn describe_ownership(owner: &OtherOffset) -> String {
    format!(
        "slot {:?} belongs to connector {:?} with topic.prefix {:?}",
        owner.identity.slot, owner.connector, owner.topic_prefix
    )
}

fn drop_step(instruction: &str, slot: &str) -> Step {
    Step::sql(
        instruction,
        format!("SELECT pg_drop_replication_slot({})", literal(slot)),
    )
    .manual()
}

fn list(tables: &[&str]) -> String {
    some_of(tables, NAMED_TABLES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner_names(others: &[OtherOffset], confirmed: u64) -> Vec<&str> {
        let found = owners(
            others,
            &OtherOffset::for_test("new", 1).identity,
            Lsn::new(confirmed),
        );
        found.into_iter().map(|it| it.connector.as_str()).collect()
    }

    #[test]
    fn an_owner_has_the_same_cluster_database_and_slot() {
        let mut others =
            ["cluster", "database", "slot", "timeline"].map(|name| OtherOffset::for_test(name, 10));
        others[0].identity.system_id = "9".to_owned();
        others[1].identity.database = "billing".to_owned();
        others[2].identity.slot = "t".to_owned();
        others[3].identity.timeline = 2;
        assert_eq!(owner_names(&others, 10), ["timeline"]);
    }

    #[test]
    fn an_offset_counts_until_the_slot_and_a_successor_have_passed_it() {
        let mut others = [
            OtherOffset::for_test("old", 10),
            OtherOffset::for_test("renamed", 20),
        ];
        assert_eq!(owner_names(&others, 10), ["old", "renamed"]);
        assert_eq!(owner_names(&others, 20), ["renamed"]);
        assert_eq!(owner_names(&others, 30), ["renamed"]);
        others[0].lsn = None;
        assert_eq!(owner_names(&others, 20), ["old", "renamed"]);
        others[1].stamp.started_ms = 1;
        assert_eq!(owner_names(&others, 20), ["renamed"]);
    }

    #[test]
    fn an_owner_keeps_renamed_and_recreated_tables_but_not_dropped_ones() {
        let own = |table: &str| Own::Table("s".to_owned(), table.to_owned());
        let mut owner = OtherOffset::for_test("owner", 10);
        owner.tables = OwnTables::from([
            (1, own("kept")),
            (2, Own::PartitionOf(1)),
            (3, own("before")),
            (4, own("recreated")),
            (5, own("dropped")),
        ]);
        let catalog = [
            (1, "s.kept"),
            (2, "s.partition"),
            (3, "s.renamed"),
            (6, "s.recreated"),
            (7, "s.unrelated"),
        ];
        let tables = catalog.map(|(oid, label)| ExistingTable {
            oid,
            label: label.to_owned(),
            is_selected: oid == 1,
        });
        let overlap = Overlap::of(&owner, &tables);
        assert_eq!(overlap.shared, ["s.kept"]);
        assert_eq!(
            list(&overlap.left_out),
            "s.partition, s.renamed, s.recreated"
        );
        assert_eq!(list(&["t"; 7]), "t, t, t, t, t and 2 more");
    }
}
