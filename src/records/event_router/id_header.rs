//! Which header of an outbox's records has the event id.

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{Place, Router, SourceConnector, TransformKind};

/// The header that has the event id in the connector's records.
///
/// # Errors
/// `Config` if rows cannot be matched with records.
pub(crate) fn id_header(connector: &SourceConnector) -> Result<String, Failure> {
    let kinds = || {
        connector
            .routing
            .transforms
            .iter()
            .map(|transform| &transform.kind)
    };
    let routers: Vec<&Router> = kinds()
        .filter_map(|kind| match kind {
            TransformKind::EventRouter(router) => Some(&**router),
            _ => None,
        })
        .collect();
    let routes_by_time = kinds().any(|kind| matches!(kind, TransformKind::TimestampRouter { .. }));
    if routes_by_time && routers.iter().any(|router| router.timestamp.is_none()) {
        return Err(Failure::config(
            "rows cannot be compared with Kafka: with TimestampRouter, a row determines its topic only \
             if table.field.event.timestamp is set",
        )
        .coded(LogCode::RowsNotComparable));
    }
    let is_kept = |name: &&str| {
        !kinds().any(|kind| matches!(kind, TransformKind::DropHeaders(names) if names.iter().any(|one| one == name)))
    };
    let aliases = routers.first().into_iter().flat_map(|router| {
        let placements = router.placements.iter();
        let copies = placements.filter(|one| one.place == Place::Header && one.column == router.id);
        copies.map(|copy| copy.alias.as_str())
    });
    let header = std::iter::once("id").chain(aliases).find(is_kept);
    header.map(str::to_owned).ok_or_else(|| {
        Failure::config(
            "rows cannot be compared with Kafka, because the records have no event id; remove \"id\" \
             from the headers of DropHeaders",
        )
        .coded(LogCode::RowsNotComparable)
    })
}
