//! What verification needs if `verify.interval.ms` is not set. While a requirement is unmet, verification is off,
//! which is no problem. With the property, the same requirement makes the start or each run fail.

use std::time::Duration;

use super::reasons::ROWS_DELETED;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::offset::VerifiedPosition;
use crate::postgres::{Session, is_refusal};
use crate::records::id_header;
use crate::source::{Catalog, ComparedTable, RowFilters, estimated_bytes};
use crate::verify::outbox::{check_tables, no_table, routed_tables};

/// Each run scans the tables in one snapshot, which delays vacuum and competes for the disk. A disk that reads
/// 125 MB/s needs half a minute for this size.
const MAX_SCANNED_GB: u64 = 4;

/// The interval of background verification; `None` if the configuration turns it off or rules it out.
pub(crate) fn background_interval(connector: &SourceConnector) -> Option<Duration> {
    if connector.recovery.verifies_by_default && check_configuration(connector).is_err() {
        return None;
    }
    connector.recovery.verify_interval
}

/// Fails if the configuration keeps rows from being matched with records.
pub(crate) fn check_configuration(connector: &SourceConnector) -> Result<(), Failure> {
    id_header(connector)?;
    let mut params = connector.slot.stream_params.iter();
    if params.any(|(name, value)| {
        name.eq_ignore_ascii_case("origin") && value.eq_ignore_ascii_case("none")
    }) {
        return Err(Failure::config(
            "with origin=none in slot.stream.params, replicated rows have no records",
        )
        .coded(LogCode::RowsNotComparable));
    }
    Ok(())
}

/// Fails if the catalog shows an unmet requirement. It waits for no lock on a table.
pub(crate) async fn check_catalog(
    session: &Session,
    connector: &SourceConnector,
) -> Result<(), Failure> {
    let tables = routed_tables(Catalog::new(session), connector, RowFilters::Skip).await?;
    if tables.is_empty() {
        return Err(no_table());
    }
    check_tables(connector, &tables)?;
    check_size(session, &tables).await
}

pub(super) async fn check_size(session: &Session, tables: &[ComparedTable]) -> Result<(), Failure> {
    let members: Vec<Oid> = tables.iter().flat_map(ComparedTable::member_oids).collect();
    if estimated_bytes(session, &members).await? <= MAX_SCANNED_GB << 30 {
        return Ok(());
    }
    Err(Failure::config(format!(
        "the outbox is larger than {MAX_SCANNED_GB} GB, and each run would scan all of it; delete old rows, \
         or set verify.interval.ms"
    ))
    .coded(LogCode::RowsNotComparable))
}

/// Whether a run has failed for lack of something that only an operator can provide.
pub(crate) fn is_unmet_requirement(failure: &Failure) -> bool {
    failure.class() == Class::Config || failure.code() == LogCode::PostgresTooManyConnections
}

/// Whether a server may have rejected a request of the run, and so has written a line to its log.
pub(crate) fn may_be_logged_by_server(failure: &Failure) -> bool {
    let is_shown_by_catalog = matches!(
        failure.code(),
        LogCode::PostgresPrivilegeMissing
            | LogCode::RowSecurityHidesRows
            | LogCode::ColumnMissing
            | LogCode::TableMissing
            | LogCode::RowsNotComparable
    );
    is_refusal(failure) || !is_shown_by_catalog
}

/// Why verification counts as off although its runs succeed, by the configuration or the last run's `position`.
/// The runs continue, because they notice when that changes, and still report a row that Kafka lacks.
pub(crate) fn off_reason(
    connector: &SourceConnector,
    position: Option<&VerifiedPosition>,
) -> Option<String> {
    if !connector.recovery.verifies_by_default {
        return None;
    }
    if let Err(failure) = check_configuration(connector) {
        return Some(failure.diagnostic().summary);
    }
    if connector.recovery.deletes_sent_rows() {
        return Some("mark.sent.statement deletes each row once it is sent".to_owned());
    }
    found_reason(position?)
}

fn found_reason(position: &VerifiedPosition) -> Option<String> {
    if !position.unreadable_topics.is_empty() {
        return Some(format!(
            "the connector lacks the Read ACL on {}",
            position.unreadable_topics.join(", ")
        ));
    }
    let baseline = position.baseline?;
    // A new table is empty too, and so is a quiet one after its cleanup.
    let are_deleted_early = position.unverified.contains_key(ROWS_DELETED)
        || (position.events == 0 && baseline.deletes > Some(0));
    (baseline.rows == 0 && are_deleted_early).then(|| "the outbox keeps no rows".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offset::{TableBaseline, UnverifiedPeriod};

    #[test]
    fn an_empty_table_turns_verification_off_only_if_rows_are_deleted_before_a_run() {
        for (rows, deletes, events, has_missed_rows, is_off) in [
            (0, 0, 0, false, false),
            (0, 5, 5, false, false),
            (1, 5, 1, true, false),
            (0, 5, 0, false, true),
            (0, 5, 2, true, true),
        ] {
            let mut position = VerifiedPosition {
                events,
                baseline: Some(TableBaseline {
                    rows,
                    deletes: Some(deletes),
                    ..TableBaseline::default()
                }),
                ..VerifiedPosition::default()
            };
            if has_missed_rows {
                position.add_unverified(ROWS_DELETED, UnverifiedPeriod::default());
            }
            assert_eq!(found_reason(&position).is_some(), is_off, "{position:?}");
        }
    }

    #[test]
    fn an_unreadable_topic_is_named() {
        let position = VerifiedPosition {
            unreadable_topics: vec!["orders".to_owned()],
            ..VerifiedPosition::default()
        };
        assert_eq!(
            found_reason(&position).as_deref(),
            Some("the connector lacks the Read ACL on orders")
        );
    }
}
