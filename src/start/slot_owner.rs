//! Keeps a connector off the slot of a stopped connector, whose events it would consume or drop.
//!
//! `offset/lineage` finds the owner of an inactive slot, and `source/slot/holder` identifies the connector of an
//! active one.
//!
//! Any other connector than the owner stops, because a rename and a second connector look alike. A connector that can
//! resume does not read the other offsets, since that reads the whole topic. It does read them before it drops a slot.
//!
//! Postgres does not record who has used a slot, so an owner is missed if its offset is in another store or is
//! Debezium's.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;
use tracing::debug;

use super::StartupFacts;
use super::facts::{identity, location};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::common::shell::{option, program};
use crate::common::text::some_of;
use crate::config::{SourceConnector, Worker};
use crate::offset::{
    LoadedOffsets, Location, OffsetIdentity, OffsetStore, OtherOffset, Own, OwnTables,
};
use crate::postgres::{ServerIdentity, Session, literal};
use crate::source::{Inventory, ProbedSlot, ReplicationSlot, Server, SetupLock, WalReplay};

/// How long the offset store may delay the drop of a slot that retains too much WAL.
const DROP_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The condition of a step that drops the slot of another connector.
const IF_RETIRED: &str =
    "Only if the owner is retired: let it deliver its remaining events first, or they are lost";

const MANUAL: &str = "docs/known-limits.md#two-connectors-on-one-slot";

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

/// Fails if the slot belongs to another connector. Changes nothing.
pub(super) async fn verify(
    session: &Session,
    connector: &SourceConnector,
    facts: &StartupFacts,
    offsets: &LoadedOffsets,
) -> Result<Vec<OwnerWarning>, Failure> {
    if let Some(owner) = find_owner(session, connector, &facts.server, offsets).await {
        return Err(refusal(connector, owner));
    }
    let mut warnings = Vec::new();
    if facts.stored.is_some() || facts.is_slot_active() {
        return Ok(warnings);
    }
    for other in offsets.possible_owners() {
        let warning = Diagnostic::new(describe_possible_ownership(other))
            .detail("If both connectors read one server, give each its own slot.name.")
            .see(MANUAL);
        warnings.push(OwnerWarning::SameSlot(warning));
    }
    let here = identity(connector, &facts.server);
    let mut neighbors: Vec<&OtherOffset> = offsets.others.iter().collect();
    neighbors.retain(|other| other.has_database_of(&here) && !other.has_slot_of(&here));
    if neighbors.is_empty() {
        return Ok(warnings);
    }
    let (inventory, _) = Inventory::read(session, connector, &OwnTables::new()).await?;
    for other in neighbors {
        let shared = shared_tables(&inventory.own, &other.tables);
        if !shared.is_empty() && is_unused(session, other).await? {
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
    let Some(mut idle) = Box::pin(IdleSlot::read(worker, connector, session)).await? else {
        return Ok(());
    };
    let offsets = idle.store.load_candidates(connector, idle.here).await?;
    match find_owner(session, connector, &idle.server, &offsets).await {
        Some(owner) => Err(refusal(connector, owner)),
        None => Ok(()),
    }
}

/// [`read_and_verify`] for a caller that drops the slot. That cannot be undone, so it reads every offset, and a
/// connector without an offset also yields to a possible owner.
pub(crate) async fn verify_before_discarding(
    worker: &Worker,
    connector: &SourceConnector,
    session: &Session,
) -> Result<(), Failure> {
    let Some(mut idle) = Box::pin(IdleSlot::read(worker, connector, session)).await? else {
        return Ok(());
    };
    idle.store.load_others().await?;
    let offsets = idle.store.loaded_at(idle.here);
    let ownership = match find_owner(session, connector, &idle.server, &offsets).await {
        Some(owner) => describe_ownership(owner),
        None => match offsets.possible_owners().first() {
            Some(other) if offsets.lineage(connector).stored.is_none() => {
                describe_possible_ownership(other)
            }
            _ => return Ok(()),
        },
    };
    Err(Failure::config(ownership)
        .coded(LogCode::SlotShared)
        .detail(
            "Dropping the slot would lose that connector's undelivered events. Only a file with its name \
             and topic.prefix can start over. For a second connector, give this file its own slot.name \
             and publication.name.",
        )
        .see(MANUAL))
}

/// Fails only if the slot is known to have another owner, because `slot.retained.wal.drop.bytes` must also
/// protect the disk while Kafka is unavailable.
pub(crate) async fn verify_before_drop(
    worker: &Worker,
    connector: &SourceConnector,
) -> Result<(), Failure> {
    let lookup = Box::pin(async {
        let session = Session::open(&connector.database, "slot monitor").await?;
        // The refusal of a start comes first, because it has the steps.
        read_and_verify(worker, connector, &session).await?;
        verify_before_discarding(worker, connector, &session).await
    });
    match timeout(DROP_LOOKUP_TIMEOUT, lookup).await {
        Ok(Err(failure)) if failure.code() == LogCode::SlotShared => Err(failure),
        _ => Ok(()),
    }
}

/// An inactive slot, and the store with its connector's offset loaded.
struct IdleSlot {
    store: OffsetStore,
    here: Location,
    server: ServerIdentity,
}

impl IdleSlot {
    /// `None` if the slot is missing or active, or if there is no store.
    async fn read(
        worker: &Worker,
        connector: &SourceConnector,
        session: &Session,
    ) -> Result<Option<Self>, Failure> {
        let slot = ReplicationSlot::of(session, connector).state().await?;
        if slot.as_ref().is_none_or(|slot| slot.active_pid.is_some()) {
            return Ok(None);
        }
        let Some(mut store) = OffsetStore::open_if_exists(worker, connector).await? else {
            return Ok(None);
        };
        store.load_even_if_invalid().await?;
        let server = Server::new(session).identify(&connector.database).await?;
        Ok(Some(Self {
            store,
            here: location(connector, slot.as_ref(), &server),
            server,
        }))
    }
}

async fn find_owner<'o>(
    session: &Session,
    connector: &SourceConnector,
    server: &ServerIdentity,
    offsets: &'o LoadedOffsets,
) -> Option<&'o OtherOffset> {
    if let Some(owner) = offsets.owner() {
        return Some(owner);
    }
    let confirmed = offsets.confirmed()?;
    for other in offsets.possible_owners() {
        if has_last_commit(session, connector, server, confirmed, other).await {
            return Some(other);
        }
    }
    None
}

/// Whether the slot has the last commit that `other` has read, which shows that both hosts lead to one server.
async fn has_last_commit(
    session: &Session,
    connector: &SourceConnector,
    server: &ServerIdentity,
    confirmed: Lsn,
    other: &OtherOffset,
) -> bool {
    let Some(evidence) = other.wal_evidence() else {
        return false;
    };
    let last = evidence.seen.last;
    if last.is_none_or(|commit| commit.lsn < confirmed.as_u64())
        || evidence.end() > server.wal_position.as_u64()
    {
        return false;
    }
    let replay = WalReplay {
        options: &evidence.options,
        range: evidence.range(confirmed),
        offset: evidence.at,
    };
    match Box::pin(replay.run(session, connector, server, ProbedSlot::TemporaryCopy)).await {
        Ok(replayed) => replayed.seen.last == last,
        Err(error) => {
            debug!(%error, "cannot decode a copy of the slot");
            false
        }
    }
}

fn refusal(connector: &SourceConnector, owner: &OtherOffset) -> Failure {
    let adoption = format!(
        "{} offsets adopt {} {}",
        program(),
        option("--from", &owner.connector),
        connector.file_arguments
    );
    Failure::config(describe_ownership(owner))
        .coded(LogCode::SlotShared)
        .detail(format!(
            "Two connectors on one slot consume each other's events. If both are needed, give this one its own \
             slot.name, such as slot.name={} and, for other tables, its own \
             publication.name.",
            other_slot_name(&connector.slot.name, &connector.name)
        ))
        .step(
            Step::shell_line(
                "Only if this connector replaces that one, as after a rename, take over its offset, and then \
                 start this connector again",
                adoption,
            )
            .manual(),
        )
        .see(MANUAL)
}

/// A valid name of at most 63 characters that differs from `slot`.
fn other_slot_name(slot: &str, connector: &str) -> String {
    let suffix = connector
        .to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let name = format!("{slot:.30}_{suffix:.30}");
    if name == slot { name + "_2" } else { name }
}

/// The labels of the tables in `own` that `other` has too. A renamed table keeps its OID, and a recreated one its name.
fn shared_tables(own: &OwnTables, other: &OwnTables) -> BTreeSet<String> {
    let mut labels = BTreeSet::new();
    for (oid, table) in own {
        if let Own::Table(name) = table
            && (other.contains_key(oid) || other.values().any(|known| known == table))
        {
            labels.insert(name.to_string());
        }
    }
    labels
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

fn inactive_slot_warning(other: &OtherOffset, shared: &BTreeSet<String>) -> OwnerWarning {
    let warning = Diagnostic::new(format!(
        "inactive {}, which also publishes {}",
        describe_ownership(other),
        some_of(shared, NAMED_TABLES_MAX)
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

fn describe_possible_ownership(other: &OtherOffset) -> String {
    format!(
        "{}, unless its different database.hostname or port leads to a copy of this server",
        describe_ownership(other)
    )
}

fn drop_step(instruction: &str, slot: &str) -> Step {
    Step::sql(
        instruction,
        format!("SELECT pg_drop_replication_slot({})", literal(slot)),
    )
    .manual()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::table::{Oid, TableName};

    #[test]
    fn renamed_and_recreated_tables_are_shared() {
        let table = |name: &str| Own::Table(TableName::new("s", name));
        let other = OwnTables::from([
            (Oid(1), table("before")),
            (Oid(2), table("recreated")),
            (Oid(3), table("dropped")),
        ]);
        let own = OwnTables::from([
            (Oid(1), table("renamed")),
            (Oid(4), table("recreated")),
            (Oid(5), table("unrelated")),
        ]);
        let expected = ["s.recreated", "s.renamed"].map(str::to_owned);
        assert_eq!(shared_tables(&own, &other), BTreeSet::from(expected));
    }

    #[test]
    fn the_advised_slot_name_is_valid_and_new() {
        assert_eq!(other_slot_name("debezium", "Orders-2"), "debezium_orders_2");
        let long = "n".repeat(70);
        let first = other_slot_name(&long[..63], &long);
        let second = other_slot_name(&first, &long);
        assert!(first != second && second.len() <= 63, "{second}");
    }
}
