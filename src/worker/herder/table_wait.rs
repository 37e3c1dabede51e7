//! Begins the wait of a new source for its table, before its registration is answered.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Refusal;
use super::offsets::apart_from;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::Worker;
use crate::config::internal::SourceConnector;
use crate::publish::register_table_wait;

/// How long storing the wait may take in all. The connector cannot start meanwhile.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);

/// Succeeds once the client may create the table. With `snapshot.mode=no_data`, an earlier success would let
/// the connector take the rows of a migration for old ones.
pub(super) async fn begin(worker: Worker, source: Arc<SourceConnector>) -> Result<(), Refusal> {
    let name = source.name.clone();
    let (began, has_begun) = oneshot::channel();
    let mut storing = Box::pin(apart_from(move || async move {
        let storing = register_table_wait(&worker, &source, began);
        let stored = timeout(STORE_TIMEOUT, storing).await;
        stored.unwrap_or_else(|_| Err(Failure::retriable("timed out")))
    }));
    tokio::select! {
        biased;
        Ok(()) = has_begun => {}
        result = &mut storing => return result,
    }
    tokio::spawn(async move {
        if let Err(error) = storing.await {
            warn!(
                LogCode::CheckNotRun,
                connector = name,
                %error,
                "could not record whether the table exists; rows that are deleted before the \
                 connector starts are lost without a further warning"
            );
        }
    });
    Ok(())
}
