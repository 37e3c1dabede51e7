//! Records that a new source is waiting for its table to be created, before the client receives the
//! response to its registration.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Refusal;
use super::offsets::run_local_on_thread;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::{SourceConnector, Worker};
use crate::publish::register_table_wait;

/// The timeout for recording that a new source waits for its table. The connector cannot start
/// during that time.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts to record whether the table of a new source exists, and returns once the client may
/// safely create the table. With `snapshot.mode=no_data`, returning earlier could make the
/// connector skip a migration's rows as pre-existing.
pub(super) async fn begin(worker: Worker, source: Arc<SourceConnector>) -> Result<(), Refusal> {
    let name = source.name.clone();
    let (began, has_begun) = oneshot::channel();
    let mut storing = Box::pin(run_local_on_thread(move || async move {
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
