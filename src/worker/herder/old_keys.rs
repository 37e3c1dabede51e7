//! Deletes the old keys of a table. A client names only the table: the connector's process compares it again, with
//! its own configuration, so no request can choose the bytes of a tombstone or skip a guard.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use serde::Serialize;
use tokio::sync::mpsc;
use tracing::info;

use super::claim::Claim;
use super::letters::resolved;
use super::offsets::apart_from;
use super::snapshots::call;
use super::{Herder, Refusal};
use crate::common::error::Failure;
use crate::config::internal::Definition;
use crate::drift::Comparison;
use crate::observability::{StreamCall, StreamRequest};

/// The last one of each connector. A comparison can take hours, so the client polls for the result.
pub(super) type Deletions = Arc<Mutex<BTreeMap<String, Arc<Deletion>>>>;

pub(super) struct Deletion {
    id: String,
    result: OnceLock<Result<Deleted, Refusal>>,
}

#[derive(Clone, Serialize)]
pub(crate) struct Deleted {
    deletes: u64,
    /// Their snapshots follow the tombstones.
    tables: Vec<String>,
}

impl Herder {
    /// Starts the deletion, and returns its id. `by` is who asks, for the log.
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
        self.deletions()
            .insert(name.to_owned(), Arc::clone(&deletion));
        let deleting = apart_from(move || async move {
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

    /// `None` while the deletion runs.
    pub(crate) fn deleted_old_keys(
        &self,
        name: &str,
        id: &str,
    ) -> Result<Option<Deleted>, Refusal> {
        let deletion = self.deletions().get(name).cloned();
        let deletion = deletion.filter(|it| it.id == id).ok_or_else(|| {
            let text =
                "this process does not know that deletion; try again once no snapshot is running";
            Refusal::Exists(text.to_owned())
        })?;
        deletion.result.get().cloned().transpose()
    }

    fn deletions(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Deletion>>> {
        self.deletions
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// `calls` closes with its stream, so a connector with a newer configuration gets no request.
async fn delete(
    definition: &Definition,
    calls: &mpsc::Sender<StreamCall>,
    table: &str,
    max_deletes: Option<u64>,
) -> Result<Deleted, Failure> {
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
    Ok(Deleted {
        deletes,
        tables: receipt.tables,
    })
}
