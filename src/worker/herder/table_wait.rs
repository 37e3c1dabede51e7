//! Begins the wait of a new source for its table, within the time that a request has.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::offsets::apart_from;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::Worker;
use crate::config::internal::SourceConnector;
use crate::publish::register_table_wait;

/// How long the response to a registration waits for Postgres to show whether the table exists.
const RESPONSE_DELAY: Duration = Duration::from_secs(3);

/// How long storing the wait may take in all. The connector cannot start meanwhile.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);

/// A failure does not reject the connector, whose first attempt looks for the table again.
pub(super) async fn begin(worker: Worker, source: Arc<SourceConnector>) {
    let name = source.name.clone();
    let (holds_response, may_respond) = oneshot::channel();
    let storing = apart_from(move || async move {
        let storing = register_table_wait(&worker, &source, holds_response);
        let stored = timeout(STORE_TIMEOUT, storing).await;
        stored.unwrap_or_else(|_| Err(Failure::retriable("timed out")))
    });
    tokio::spawn(async move {
        if let Err(error) = storing.await {
            warn!(
                LogCode::CheckNotRun,
                connector = name,
                %error,
                "could not record whether the table exists; with snapshot.mode=no_data, rows that are \
                 written before the connector starts are skipped"
            );
        }
    });
    let _ = timeout(RESPONSE_DELAY, may_respond).await;
}
