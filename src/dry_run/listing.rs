//! What the connector's offset says was hidden, so that a dry run withholds the same tables.

use std::time::Duration;

use tokio::time::timeout;

use crate::common::log::note;
use crate::config::{SourceConnector, Worker};
use crate::kafka::ReadEnd;
use crate::postgres::Session;
use crate::publish::ownership::recall_tables;
use crate::source::LastListing;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Empty if the offset cannot be read, since `preview` must work without Kafka.
pub(super) async fn stored_listing(
    session: &Session,
    worker: &Worker,
    connector: &SourceConnector,
) -> LastListing {
    if connector.change_events.is_none() {
        return LastListing::default();
    }
    let recalled = recall_tables(session, worker, connector, ReadEnd::LastStableOffset);
    if let Ok(Ok((_, listing))) = timeout(TIMEOUT, Box::pin(recalled)).await {
        return listing;
    }
    note!("the connector's offset cannot be read, so tables that it withholds are not recognized");
    LastListing::default()
}
