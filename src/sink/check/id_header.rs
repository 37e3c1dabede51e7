//! Detects that `apply.id.header` has changed since the sink last ran.

use crate::common::error::Failure;
use crate::config::{EventHeaders, SinkConnector};
use crate::postgres::{Transactional, literal};
use crate::sink::apply::inbox::ATTEMPT;
use crate::sink::position::store::{self, ID_HEADER};

/// A warning if the sink has consumed records with another id header.
pub(in crate::sink) async fn change_warning(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<Option<String>, Failure> {
    // One statement, because another task may store the header and apply events at any time. A history
    // with records also shows events that wait or were dead-lettered.
    let sql = format!(
        "SET LOCAL enable_seqscan = off; \
         SELECT (SELECT convert_from(digest, 'UTF8') FROM inbox \
         WHERE consumer = {offsets} AND event_id = '{ID_HEADER}') \
         WHERE EXISTS (SELECT FROM inbox WHERE consumer = {name}) \
         OR EXISTS (SELECT FROM inbox WHERE consumer = {offsets} AND digest LIKE '%\"records\":[[%')",
        offsets = store::consumer(sink),
        name = literal(&sink.name),
    );
    let rows: Vec<Option<String>> = db.rows(ATTEMPT, &sql).await?;
    let previous = rows
        .first()
        .map(|header| header.as_deref().unwrap_or(EventHeaders::DEFAULT_ID));
    let current = sink.headers.id.as_str();
    Ok(previous.filter(|it| *it != current).map(|previous| {
        format!(
            "apply.id.header has changed from {previous:?} to {current:?}, but the inbox and the dead \
             letters have the old ids; unless both headers have the same value, an earlier event is \
             applied again if it is resent or the offsets are rewound"
        )
    }))
}
