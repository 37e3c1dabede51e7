//! Looks for traces of the time before a slot of change events that has no offset.

use super::round::blocking;
use super::unmatched_rules::unmatched_rules;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SourceConnector;
use crate::kafka::TopicReader;
use crate::postgres::Session;
use crate::records::{fixed_change_topic, is_topic, record_shape, route_table};
use crate::source::tables::captured_tables;
use crate::start::ChangesBeforeSlot;

pub(crate) async fn find_changes_before_slot(
    connector: &SourceConnector,
) -> Result<ChangesBeforeSlot, Failure> {
    // A listing needs a session of its own.
    let session = Box::pin(Session::open(&connector.database, "snapshot catalog")).await?;
    let has_had_records = has_had_records(&session, connector).await?;
    let may_expose_values = connector.hides_by_name()
        && (has_had_records || !has_checked_rules(&session, connector).await?);
    Ok(ChangesBeforeSlot {
        has_had_records,
        may_expose_values,
    })
}

/// False only if no topic has ever had a record.
async fn has_had_records(session: &Session, connector: &SourceConnector) -> Result<bool, Failure> {
    let listing = captured_tables(session, connector, route_table, record_shape);
    let mut topics = Vec::new();
    for table in Box::pin(listing).await?.tables {
        if table.is_outbox {
            return Ok(true);
        }
        if table.has_change_events {
            let Some(topic) = fixed_change_topic(connector, &table.name) else {
                return Ok(true);
            };
            topics.push(topic);
        }
    }
    topics.retain(|topic| is_topic(topic));
    if topics.is_empty() {
        return Ok(false);
    }
    let client_id = format!("walpost-compare-{}", connector.name);
    let reader = TopicReader::open(&connector.delivery.producer, &client_id)?;
    match blocking(move || reader.have_had_records(&topics)).await {
        // The connector needs no ACL for the topic of a table that has no rows.
        Err(failure) if failure.code() == LogCode::KafkaAclMissing => Ok(true),
        result => result,
    }
}

/// Whether the guard is on, and each rule that hides values matches a present name. Nothing shows that for a transform.
async fn has_checked_rules(
    session: &Session,
    connector: &SourceConnector,
) -> Result<bool, Failure> {
    let routing = &connector.routing;
    let has_hiding_transform = routing
        .transforms
        .iter()
        .any(|transform| transform.kind.effects().can_hide);
    if has_hiding_transform || !routing.columns.mismatch.fails {
        return Ok(false);
    }
    let unmatched = unmatched_rules(session, &connector.tables, &routing.columns).await?;
    Ok(unmatched.is_empty())
}
