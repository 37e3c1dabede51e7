//! Moves a source's offset to a new name or `topic.prefix`, for `offsets adopt`.
//!
//! The new offset is stored first, as the newest of its slot. If the command is interrupted before it has deleted the
//! old one, both exist, and a second run only deletes.
//!
//! The offset keeps its unfinished snapshots, hidden names, warnings and verified position. If the host or port
//! changes with the name, a start before this command may take the old offset for that of a clone, and only warn.

use std::collections::BTreeSet;

use super::change::OffsetChange;
use super::{delete_other, renamed};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{SnapshotMode, SourceConnector, Worker};
use crate::kafka::Inspector;
use crate::offset::{Adoption, LoadedOffsets, Mode, OffsetStore, OtherOffset, Own, OwnTables};
use crate::postgres::Session;
use crate::records::{fixed_change_topic, publishes_changes};
use crate::source::{Inventory, ReplicationSlot, Server};
use crate::start::location;

/// What has become of the offset of the old name.
pub(crate) enum Adopted {
    Moved {
        needs_snapshot: bool,
    },
    /// It is only deleted, because the connector has a newer one.
    Superseded,
    /// It is only deleted, because it was stored in this other mode.
    OfOtherMode(Mode),
}

/// Gives `source` the offset of the connector `from`, and deletes the offsets of the slot's earlier owners, which
/// would otherwise count again after a reset.
pub(crate) async fn adopt_slot(
    worker: &Worker,
    source: &SourceConnector,
    from: &str,
) -> Result<Adopted, Failure> {
    let OffsetChange {
        mut store, lock, ..
    } = OffsetChange::begin(worker, source, "adopt").await?;
    store.load_even_if_invalid().await?;
    store.load_others().await?;
    let session = Session::open(&source.database, "offsets").await?;
    let server = Server::new(&session).identify(&source.database).await?;
    let slot = ReplicationSlot::of(&session, source).state().await?;
    let here = location(source, slot.as_ref(), &server);
    let offsets = store.loaded_at(here.clone());

    // A connector of another host may be running on a copy of this server.
    let host = Some(source.recovery.host_checksum);
    let mut owners: Vec<&OtherOffset> = offsets.others.iter().collect();
    owners.retain(|other| {
        other.has_slot_of(&here.identity)
            && (other.connector == from || other.stamp.is_of_host(host))
    });
    // The newest is deleted last, so that a second run finds the same one.
    owners.sort_by_key(|owner| offsets.recency(owner));
    let has_named_owner = owners.iter().any(|owner| owner.connector == from);
    let (Some(&last), true) = (owners.last(), has_named_owner) else {
        return Err(Failure::config(format!(
            "{} has no offset of another connector {from:?} that names slot {:?}",
            store.describe(),
            source.slot.name
        )));
    };

    let adopted = if !offsets.is_newer_than_own(last) {
        Adopted::Superseded
    } else if last.connector != from {
        return Err(Failure::config(format!(
            "connector {:?} has used slot {:?} after {from:?}, so only its offset can be adopted",
            last.connector, source.slot.name
        ))
        .coded(LogCode::SlotShared));
    } else if last.mode != Mode::of(source) {
        Adopted::OfOtherMode(last.mode)
    } else if last.lacks_tables {
        return Err(missing_tables_failure(from));
    } else {
        // Only a connector's own read finds the tables record that matches its offset record.
        let earlier = renamed(source, last);
        let mut earlier_store = OffsetStore::open_or_create(worker, &earlier).await?;
        earlier_store.load_in_any_mode().await?;
        earlier_store.locate(here);
        let offset = earlier_store.loaded().ok_or_else(|| {
            Failure::retriable(format!("the offset of {from:?} was deleted meanwhile"))
        })?;
        let adoption = Box::pin(plan(&session, source, &earlier, &offsets, last)).await?;
        lock.check().await?;
        store.adopt(offset, adoption).await?;
        Adopted::Moved {
            needs_snapshot: adoption.needs_snapshot,
        }
    };
    #[cfg(debug_assertions)]
    crate::common::pause::at("adoption_stored").await;
    for owner in owners {
        delete_other(worker, source, owner).await?;
    }
    lock.release().await?;
    Ok(adopted)
}

fn missing_tables_failure(from: &str) -> Failure {
    Failure::gap(format!(
        "the record that lists the tables of the offset of {from:?} is missing or damaged"
    ))
    .coded(LogCode::OffsetInvalid)
    .detail(
        "Run walpost check with that connector's name and topic.prefix, and take the step that it prints. Then \
         repeat this command.",
    )
}

/// What the topics of `source` lack once it continues from `offset`, which `earlier` has stored.
async fn plan(
    session: &Session,
    source: &SourceConnector,
    earlier: &SourceConnector,
    offsets: &LoadedOffsets,
    offset: &OtherOffset,
) -> Result<Adoption, Failure> {
    let new_topics = new_topics(session, source, earlier).await?;
    let needs_snapshot = source.snapshot.mode != SnapshotMode::NoData
        && (source.snapshot.over_existing_slot || !new_topics.is_empty());
    // A start that owes a snapshot does not stop at a gap.
    let hides_gap =
        needs_snapshot && source.change_events.is_some() && offsets.has_passed(offset.lsn);
    // After a return to an earlier prefix, its topics lack the changes from the time in between.
    let known_topics = new_topics.into_iter().flatten().collect();
    Ok(Adoption {
        needs_snapshot,
        has_gap: hides_gap || have_records(source, known_topics).await?,
    })
}

/// The topics of the change events that may have had another topic under `earlier`. `None` stands for a topic that
/// depends on the row.
async fn new_topics(
    session: &Session,
    source: &SourceConnector,
    earlier: &SourceConnector,
) -> Result<Vec<Option<String>>, Failure> {
    let mut topics = Vec::new();
    if source.change_events.is_none() || source.topic_prefix == earlier.topic_prefix {
        return Ok(topics);
    }
    let (inventory, _) = Inventory::read(session, source, &OwnTables::new()).await?;
    for own in inventory.own.values() {
        if let Own::Table(name) = own
            && publishes_changes(source, name)
        {
            let topic = fixed_change_topic(source, name);
            if topic.is_none() || topic != fixed_change_topic(earlier, name) {
                topics.push(topic);
            }
        }
    }
    Ok(topics)
}

async fn have_records(source: &SourceConnector, topics: BTreeSet<String>) -> Result<bool, Failure> {
    const ATTEMPT: &str = "list the end offsets of the new topics";
    if topics.is_empty() {
        return Ok(false);
    }
    let inspector = Inspector::open(&source.delivery.producer)?;
    let listing = tokio::task::spawn_blocking(move || {
        inspector
            .end_offsets(|topic, _| topics.contains(topic))
            .map_err(|error| error.read_failure(ATTEMPT))
    });
    let ends = listing
        .await
        .map_err(|error| Failure::internal(ATTEMPT).caused_by(error))??;
    Ok(ends.values().any(|end| *end > 0))
}
