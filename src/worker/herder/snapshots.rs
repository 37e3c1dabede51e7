//! Passes requests to a connector's stream.

use serde_json::value::RawValue;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::letters::resolved;
use super::offsets::run_local_on_thread;
use super::{Herder, REQUEST_TIMEOUT, Refusal, run_detached};
use crate::admin::named_keys::{KeyOptions, Lookup, look_up};
use crate::config::{Connector, SnapshotRequest};
use crate::observability::{MarkedTable, OperatorAction};
use crate::publish::requests::{SnapshotReceipt, StreamCall, StreamRequest};
use crate::source::tables::ComparisonResult;

impl Herder {
    /// Returns the id of the worker that runs connector `name`, or `None` if this worker runs it.
    pub(crate) fn other_worker(&self, name: &str) -> Result<Option<String>, Refusal> {
        let status = self.status(name)?;
        let worker = status.owner();
        let is_here = worker == self.worker_id()
            || self.fleet.stream_calls(name).is_some()
            || self.fleet.clearances(name).is_some();
        Ok((!is_here).then(|| worker.to_owned()))
    }

    pub(super) async fn snapshot_calls(
        &self,
        name: &str,
    ) -> Result<mpsc::Sender<StreamCall>, Refusal> {
        let Some(calls) = self.fleet.stream_calls(name) else {
            return Err(match self.connector(name).await?.1 {
                Connector::Source(source) if source.change_events.is_some() => not_streaming(),
                _ => Refusal::Invalid(
                    "incremental snapshots need a source with change.events=true".to_owned(),
                ),
            });
        };
        Ok(calls)
    }

    /// Looks up the `keys` in the one table of the `request`, and publishes nothing.
    pub(crate) async fn look_up_keys(
        &self,
        name: &str,
        request: SnapshotRequest,
        keys: Vec<Box<RawValue>>,
        options: KeyOptions,
    ) -> Result<Lookup, Refusal> {
        self.snapshot_calls(name).await?;
        let definition = self.definition_of(name)?;
        let looking_up = run_local_on_thread(move || async move {
            look_up(&resolved(&definition).await?, &request, &keys, options).await
        });
        timeout(REQUEST_TIMEOUT, looking_up).await.map_err(|_| {
            Refusal::Starting("Postgres has not looked up the keys in time".to_owned())
        })?
    }

    /// Starts or stops incremental snapshots, and returns once the request is stored with the
    /// connector's offset. `by` identifies the requester in the log.
    pub(crate) async fn snapshot(
        &self,
        name: &str,
        request: SnapshotRequest,
        by: String,
    ) -> Result<SnapshotReceipt, Refusal> {
        let calls = self.snapshot_calls(name).await?;
        let is_stop = request.is_stop;
        let tables = request.tables.join(",");
        tracing::info!(connector = name, by, tables, is_stop, "snapshot request");
        let action = if is_stop {
            OperatorAction::StopSnapshot
        } else {
            OperatorAction::Snapshot
        };
        // Without an answer, the request may still take effect, so its result stays unknown.
        let action = self.begin_action(name, action);
        let receipt = call(&calls, StreamRequest::Snapshot(request)).await?;
        if is_stop || !receipt.tables.is_empty() {
            action.succeeded(receipt_message(&receipt, is_stop));
            Ok(receipt)
        } else {
            let refusal = format!("refused {}", receipt.refused.join("; "));
            action.failed(&refusal);
            Err(Refusal::Invalid(refusal))
        }
    }

    /// Dismisses the marks by which the status warns that a table may differ from its topic.
    /// Returns the tables that `request` matches, once the connector's offset is stored without
    /// their marks.
    pub(crate) async fn dismiss_marks(
        &self,
        name: &str,
        request: SnapshotRequest,
        by: String,
    ) -> Result<Vec<String>, Refusal> {
        let calls = self.snapshot_calls(name).await?;
        let tables = request.tables.join(",");
        tracing::info!(
            connector = name,
            by,
            tables,
            "request to dismiss outdated topics"
        );
        let mut receipt = call(&calls, StreamRequest::DismissMarks(request)).await?;
        match receipt.refused.pop() {
            Some(cause) => Err(Refusal::Invalid(cause)),
            None => Ok(receipt.tables),
        }
    }

    /// Stores the result of `walpost verify` with the connector's offset, and returns the tables
    /// that are still marked as possibly differing from their topics.
    pub(crate) async fn apply_comparison(
        &self,
        name: &str,
        result: ComparisonResult,
        by: String,
    ) -> Result<Vec<MarkedTable>, Refusal> {
        let calls = self.snapshot_calls(name).await?;
        tracing::info!(connector = name, by, "received the result of a comparison");
        let receipt = call(&calls, StreamRequest::Comparison(result)).await?;
        Ok(receipt.marked)
    }

    /// Clears a connector's warning that topics may differ from their tables, and returns once the
    /// offset is stored without the warning. A verification passes the warning's `id`; an
    /// operator's dismissal passes `None`, which also dismisses the marks of all tables.
    pub(crate) async fn clear_possible_losses(
        &self,
        name: &str,
        id: Option<String>,
        by: String,
    ) -> Result<(), Refusal> {
        let reason = id.as_ref().map_or("dismissed", |_| "verified");
        tracing::info!(
            connector = name,
            by,
            reason,
            "request to clear the warning of missing changes"
        );
        let mut receipt = if let Some(calls) = self.fleet.clearances(name) {
            call(&calls, id).await?
        } else if let Some(calls) = self.fleet.stream_calls(name) {
            call(&calls, StreamRequest::ClearPossibleLosses(id)).await?
        } else {
            return Err(match self.connector(name).await?.1 {
                Connector::Source(_) => not_streaming(),
                _ => Refusal::Invalid("only a source has this warning".to_owned()),
            });
        };
        if receipt.needs_restart {
            tracing::info!(
                connector = name,
                "restarting to release the keys of the lost dead letters"
            );
            let fleet = self.fleet.clone();
            let name = name.to_owned();
            run_detached(async move { fleet.restart(&name).await }).await?;
        }
        match receipt.refused.pop() {
            Some(cause) => Err(Refusal::Exists(cause)),
            None => Ok(()),
        }
    }
}

/// Describes what a request to start or stop snapshots has done.
pub(crate) fn receipt_message(receipt: &SnapshotReceipt, is_stop: bool) -> String {
    let mut message = match (is_stop, receipt.tables.join(", ")) {
        (true, names) if names.is_empty() => "no such snapshot is running".to_owned(),
        (true, names) => format!("stopped the snapshot of {names}"),
        (false, names) => format!("queued a snapshot of {names}"),
    };
    message.extend(
        receipt
            .refused
            .iter()
            .map(|cause| format!("; refused {cause}")),
    );
    message
}

fn not_streaming() -> Refusal {
    Refusal::Exists(
        "this process does not stream the connector: it is a standby, or the connector is starting, \
         stopped or has failed; ask the active process once it streams"
            .to_owned(),
    )
}

pub(super) async fn call<R>(
    calls: &mpsc::Sender<(R, oneshot::Sender<SnapshotReceipt>)>,
    request: R,
) -> Result<SnapshotReceipt, Refusal> {
    let (reply, receipt) = oneshot::channel();
    let stored = timeout(REQUEST_TIMEOUT, async {
        calls.send((request, reply)).await.ok()?;
        receipt.await.ok()
    });
    stored.await.ok().flatten().ok_or_else(|| {
        let text = "the connector has not stored the request, which may still take effect; check its status";
        Refusal::Starting(text.to_owned())
    })
}
