//! Publishes tombstones for the old record keys of a table. A client names only the table. The
//! connector's process compares the table with its topic again, using its own configuration, so no
//! request can choose the bytes of a tombstone or skip a guard.
//!
//! Nothing is deleted if the warning was dismissed, a row or its schema cannot be published, another snapshot is
//! unfinished, or `--max-deletes` or the limits of a repair forbid it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tracing::info;

use super::claim::Claim;
use super::letters::resolved;
use super::offsets::run_local_on_thread;
use super::snapshots::call;
use super::{Herder, Refusal};
use crate::common::error::Failure;
use crate::config::Definition;
use crate::publish::requests::{StreamCall, StreamRequest};
use crate::verify::changes::Comparison;

/// The most recent deletion of old record keys, by connector name. Finding the keys can take hours,
/// so the client polls for the result.
pub(super) type Deletions = Arc<Mutex<BTreeMap<String, Arc<Deletion>>>>;

pub(super) struct Deletion {
    id: String,
    result: OnceLock<Result<DeletedOldKeys, Refusal>>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DeletedOldKeys {
    pub(crate) deletes: u64,
    /// The tables that are snapshotted again after the tombstones have been published.
    pub(crate) tables: Vec<String>,
}

impl Herder {
    /// Starts to publish tombstones for the old record keys of `table` in the background, and
    /// returns an id for polling. `by` identifies the requester in the log.
    pub(crate) async fn delete_old_keys(
        &self,
        name: &str,
        table: String,
        max_deletes: Option<u64>,
        by: String,
    ) -> Result<String, Refusal> {
        let calls = self.snapshot_calls(name).await?;
        let definition = self.definition_of(name)?;
        let claim = Claim::acquire("delete old keys", name).ok_or_else(|| {
            Refusal::Exists("this connector is already deleting old keys".to_owned())
        })?;
        info!(connector = name, by, table, "request to delete old keys");
        let id = uuid::Uuid::new_v4().to_string();
        let deletion = Arc::new(Deletion {
            id: id.clone(),
            result: OnceLock::new(),
        });
        self.deletions
            .lock()
            .insert(name.to_owned(), Arc::clone(&deletion));
        let deleting = run_local_on_thread(move || async move {
            Box::pin(delete(&definition, &calls, &table, max_deletes)).await
        });
        let name = name.to_owned();
        tokio::spawn(async move {
            let result = deleting.await;
            // The client may not wait for the result.
            match &result {
                Ok(done) => info!(
                    connector = name,
                    keys = done.deletes,
                    "queued the tombstones of old keys"
                ),
                Err(refusal) => info!(connector = name, "old keys remain: {refusal}"),
            }
            drop(claim);
            deletion.result.get_or_init(|| result);
        });
        Ok(id)
    }

    /// Returns the result of the deletion of old keys that has this `id`, or `None` while the
    /// deletion runs.
    pub(crate) fn deleted_old_keys(
        &self,
        name: &str,
        id: &str,
    ) -> Result<Option<DeletedOldKeys>, Refusal> {
        let deletion = self.deletions.lock().get(name).cloned();
        let deletion = deletion.filter(|it| it.id == id).ok_or_else(|| {
            let text =
                "this process does not know that deletion; try again once no snapshot is running";
            Refusal::Exists(text.to_owned())
        })?;
        deletion.result.get().cloned().transpose()
    }
}

/// Finds the old record keys of `table`, and queues their tombstones in the connector's stream.
/// `calls` closes when that stream ends, so a connector that was reconfigured during the comparison
/// receives no request.
async fn delete(
    definition: &Definition,
    calls: &mpsc::Sender<StreamCall>,
    table: &str,
    max_deletes: Option<u64>,
) -> Result<DeletedOldKeys, Failure> {
    let config = resolved(definition).await?;
    let comparison = Comparison::open(&config.worker, config.single_source("verify")?).await?;
    let (request, tombstones) = comparison.plan_deletion(table, max_deletes).await?;
    #[cfg(debug_assertions)]
    crate::common::pause::at("old_keys_found").await;
    let stored = call(calls, StreamRequest::DeleteOldKeys(request)).await;
    let mut receipt = stored.map_err(|refusal| Failure::retriable(refusal.to_string()))?;
    if let Some(cause) = receipt.refused.pop() {
        return Err(Failure::config(cause));
    }
    #[cfg(debug_assertions)]
    crate::common::pause::at("old_keys_accepted").await;
    let deletes = tombstones.run().await?;
    Ok(DeletedOldKeys {
        deletes,
        tables: receipt.tables,
    })
}
