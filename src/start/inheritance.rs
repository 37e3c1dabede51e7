//! What an inherited offset, or a new `topic.prefix`, adds to the plan. `offset/lineage` chooses that offset.

use super::StartupFacts;
use super::decision::{Decision, Policy};
use crate::common::error::Failure;
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::{ExistingRowsLoss, Own, OwnTables};
use crate::postgres::Session;
use crate::records::{fixed_change_topic, publishes_changes};
use crate::source::Inventory;

/// Why a connector that could resume from an inherited offset takes a snapshot first.
pub(super) fn reason_for_snapshot(facts: &StartupFacts, policy: &Policy) -> Option<&'static str> {
    if facts.lineage.predecessor.is_none() || policy.snapshot == SnapshotMode::NoData {
        None
    } else if facts.has_other_topics {
        Some("topic.prefix has changed: publishing the existing rows to the new topics first")
    } else if policy.over_existing_slot {
        Some(
            "the connector is new to the slot: publishing the existing rows first (snapshot.existing.slot)",
        )
    } else {
        None
    }
}

/// The possible loss of a connector that asks for a snapshot, and gets an inherited offset instead.
pub(super) fn existing_rows_loss(
    facts: &StartupFacts,
    connector: &SourceConnector,
    decision: &Decision,
) -> Option<ExistingRowsLoss> {
    // A recovery can replace a stop, and covers only the gap.
    if decision.streams() || matches!(decision, Decision::Stop(_)) {
        loss_for(facts, connector)
    } else {
        None
    }
}

/// The possible loss of a connector whose inherited offset an operator replaces. No later start inherits it.
pub(crate) fn loss_if_replaced(
    facts: &StartupFacts,
    connector: &SourceConnector,
) -> Option<ExistingRowsLoss> {
    if facts.lineage.predecessor.is_some() && facts.has_other_topics && expects_snapshot(connector)
    {
        return Some(ExistingRowsLoss::AbandonedSnapshot);
    }
    loss_for(facts, connector)
}

fn loss_for(facts: &StartupFacts, connector: &SourceConnector) -> Option<ExistingRowsLoss> {
    match facts.lineage.loss? {
        ExistingRowsLoss::Renamed => {
            expects_snapshot(connector).then_some(ExistingRowsLoss::Renamed)
        }
        // The property says that the slot has no offset. It does not say that a snapshot may stay unfinished.
        ExistingRowsLoss::NoOffset if connector.snapshot.expects_existing_slot => None,
        // The lost rules are unknown, or may be those of another server.
        loss => Some(if connector.hides_by_name() {
            ExistingRowsLoss::UnknownRules
        } else {
            loss
        }),
    }
}

/// Whether a later heir must know that the existing rows were left out. `None` if this start does not
/// change that.
pub(super) fn skips_snapshot(
    facts: &StartupFacts,
    decision: &Decision,
    policy: &Policy,
) -> Option<bool> {
    if matches!(
        decision,
        Decision::Create { snapshot: true } | Decision::SnapshotAgain { .. }
    ) {
        return Some(false);
    }
    let lacks_rows = facts.has_other_topics
        || facts.lineage.is_from_other_host
        || facts.stored.is_none()
        || facts.has_unfinished_snapshot();
    // In the other modes, the start raises a possible loss, which an heir inherits until it is cleared.
    lacks_rows.then_some(policy.snapshot == SnapshotMode::NoData)
}

fn expects_snapshot(connector: &SourceConnector) -> bool {
    connector.snapshot.mode != SnapshotMode::NoData && !connector.snapshot.expects_existing_slot
}

/// Whether the change events of any table may have had another topic under `topic_prefix`.
pub(super) async fn topics_differ(
    session: &Session,
    connector: &SourceConnector,
    topic_prefix: String,
) -> Result<bool, Failure> {
    if connector.change_events.is_none() {
        return Ok(false);
    }
    let earlier = SourceConnector {
        topic_prefix,
        ..connector.clone()
    };
    let (inventory, _) = Inventory::read(session, connector, &OwnTables::new()).await?;
    Ok(inventory.own.values().any(|own| match own {
        Own::Table(schema, table) if publishes_changes(connector, schema, table) => {
            let topic = fixed_change_topic(connector, schema, table);
            topic.is_none() || topic != fixed_change_topic(&earlier, schema, table)
        }
        _ => false,
    }))
}
