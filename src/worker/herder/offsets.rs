//! Reads, alters and resets stored offsets, in Connect's format of partition and offset pairs.

use std::sync::Arc;
use std::thread;

use tokio::sync::oneshot;

use super::{ConfigStore, Herder, Refusal, State, Target, find};
use crate::admin::offsets::{self, PartitionOffset};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{Connector, Worker};
use crate::offset::row_keys;

impl Herder {
    /// Returns the stored offsets of a connector, which can contain row keys.
    ///
    /// # Errors
    /// The connector does not exist, or its offsets cannot be read.
    pub(crate) async fn offsets(&self, name: &str) -> Result<Vec<PartitionOffset>, Refusal> {
        let (worker, connector) = self.connector(name).await?;
        run_on_thread(async move { offsets::list(&worker, &connector).await }).await
    }

    /// As [`Herder::offsets`], with a marker in place of each member that can contain row keys.
    pub(crate) async fn masked_offsets(&self, name: &str) -> Result<Vec<PartitionOffset>, Refusal> {
        let mut offsets = self.offsets(name).await?;
        for offset in offsets.iter_mut().filter_map(|entry| entry.offset.as_mut()) {
            row_keys::mask(offset);
        }
        Ok(offsets)
    }

    /// Overwrites the stored offsets of a stopped connector. A masked member keeps its stored value. Returns the
    /// note of [`offsets::alter`].
    ///
    /// # Errors
    /// The connector does not exist or is not stopped, or `offsets` are invalid for it or cannot be stored.
    pub(crate) async fn alter_offsets(
        &self,
        name: &str,
        offsets: Vec<PartitionOffset>,
    ) -> Result<Option<String>, Refusal> {
        let (worker, connector) = self.connector(name).await?;
        self.require_stopped(name)?;
        run_on_thread(async move {
            let offsets = unmask(&worker, &connector, offsets).await?;
            offsets::alter(&worker, &connector, offsets).await
        })
        .await
    }

    /// Deletes the stored offsets of a stopped connector.
    ///
    /// # Errors
    /// The connector does not exist or is not stopped, or its offsets cannot be deleted.
    pub(crate) async fn reset_offsets(&self, name: &str) -> Result<(), Refusal> {
        let (worker, connector) = self.connector(name).await?;
        self.require_stopped(name)?;
        run_on_thread(async move { offsets::reset(&worker, &connector).await }).await
    }

    /// Returns the resolved configuration of a connector, and the worker settings that apply to it.
    pub(crate) async fn connector(&self, name: &str) -> Result<(Arc<Worker>, Connector), Refusal> {
        let unknown = || Refusal::Unknown(format!("Connector {name} not found"));
        Ok(match &self.store {
            ConfigStore::Files(files) => {
                let one = find(files, name).ok_or_else(unknown)?.clone();
                (one.worker, one.connector)
            }
            ConfigStore::Topics(topics) => {
                let entry = topics.entry(name)?.ok_or_else(unknown)?;
                let resolved = self.resolve(&entry.properties).await;
                let (worker, connector) =
                    resolved.map_err(|problems| Refusal::of_problems(&problems))?;
                (Arc::new(worker), connector)
            }
        })
    }

    fn require_stopped(&self, name: &str) -> Result<(), Refusal> {
        let resumed = match &self.store {
            ConfigStore::Files(_) => false,
            // The status topic may still report STOPPED just after a request to resume.
            ConfigStore::Topics(topics) => topics
                .entry(name)?
                .is_some_and(|entry| entry.target != Target::Stopped),
        };
        if !resumed && self.status(name)?.connector.state == State::Stopped {
            return Ok(());
        }
        Err(Refusal::Invalid(format!(
            "Connectors must be in the STOPPED state before their offsets can be modified. This can be \
             done for the specified connector by issuing a 'PUT' request to the '/connectors/{name}/stop' \
             endpoint"
        )))
    }
}

/// Replaces the markers of [`Herder::masked_offsets`] with the stored values.
async fn unmask(
    worker: &Worker,
    connector: &Connector,
    mut supplied: Vec<PartitionOffset>,
) -> Result<Vec<PartitionOffset>, Failure> {
    for offset in supplied
        .iter_mut()
        .filter_map(|entry| entry.offset.as_mut())
    {
        if !row_keys::is_masked(offset) {
            continue;
        }
        // Only a source has such members, and it has at most one offset.
        let stored = match offsets::list(worker, connector).await {
            Ok(mut stored) => stored.pop().and_then(|entry| entry.offset),
            // A damaged offset has no values to keep.
            Err(failure) if failure.code() == LogCode::OffsetInvalid => None,
            Err(failure) => return Err(failure),
        };
        row_keys::unmask(offset, &stored.unwrap_or_default()).map_err(Failure::config)?;
    }
    Ok(supplied)
}

/// Runs `work` on a new thread with its own runtime, so that blocking Kafka calls do not delay
/// other HTTP requests.
pub(super) async fn run_on_thread<T: Send + 'static>(
    work: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Refusal> {
    run_local_on_thread(move || work).await
}

/// Calls `begin` on a new thread with its own runtime, and runs the returned future there, so the
/// future need not be `Send`.
pub(super) async fn run_local_on_thread<
    T: Send + 'static,
    W: Future<Output = Result<T, Failure>>,
>(
    begin: impl FnOnce() -> W + Send + 'static,
) -> Result<T, Refusal> {
    let (done, answer) = oneshot::channel();
    let spawned = thread::Builder::new()
        .name("walpost-request".to_owned())
        .spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            let outcome = match runtime {
                Ok(runtime) => runtime.block_on(begin()),
                Err(error) => Err(Failure::internal("start a request's runtime").caused_by(error)),
            };
            // The caller may have stopped waiting.
            let _ = done.send(outcome);
        });
    if let Err(error) = spawned {
        return Err(Failure::internal("start a request's thread")
            .caused_by(error)
            .into());
    }
    let outcome = answer
        .await
        .unwrap_or_else(|_| Err(Failure::internal("a request ended unexpectedly")));
    outcome.map_err(Refusal::from)
}
