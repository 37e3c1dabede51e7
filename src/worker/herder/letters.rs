//! Lists, replays and discards dead-letter records for the REST API and the web UI.

use tokio::time::timeout;

use super::claim::Claim;
use super::offsets::run_local_on_thread;
use super::{ConfigStore, Herder, REQUEST_TIMEOUT, Refusal, find};
use crate::admin::dlq::{Queue, Selection, Settled, WaitingLetters, waiting_letters};
use crate::common::error::Failure;
use crate::common::text::and_more;
use crate::config::{Config, Definition};
use crate::observability::OperatorAction;

/// An operator's decision about pending dead-letter records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LetterAction {
    /// Publishes the dead-lettered events of a source, or applies those of a sink.
    Replay,
    /// Marks the dead-letter records as settled without delivering their events.
    Discard,
}

impl Herder {
    /// Lists the pending dead-letter records of a connector.
    ///
    /// # Errors
    /// The connector does not exist or has no dead-letter topic, or the topic cannot be read in
    /// time.
    pub(crate) async fn letters(&self, name: &str) -> Result<WaitingLetters, Refusal> {
        let definition = self.definition_of(name)?;
        let requests = self.fleet.requests(name);
        let reading = run_local_on_thread(move || async move {
            waiting_letters(&resolved(&definition).await?, &requests).await
        });
        timeout(REQUEST_TIMEOUT, reading).await.unwrap_or_else(|_| {
            let text = "timed out reading the dead-letter topic; \"walpost dlq list\" waits longer";
            Err(Refusal::Failed(text.to_owned()))
        })
    }

    /// Replays or discards the selected dead-letter records. Returns a summary, or `None` if the
    /// operation continues in the background. `by` identifies the requester in the audit topic.
    pub(crate) async fn settle(
        &self,
        name: &str,
        action: LetterAction,
        filter: Selection,
        by: String,
    ) -> Result<Option<String>, Refusal> {
        let definition = self.definition_of(name)?;
        let name = name.to_owned();
        let claim = match &filter {
            // Two requests would both find the record pending, and the second audit record would settle
            // another copy of the event.
            Selection::Record(record) => {
                Some(Claim::acquire("settle", record).ok_or_else(|| {
                    Failure::config(
                        "this dead-letter record is already being replayed or discarded",
                    )
                })?)
            }
            Selection::Matching(_) => None,
        };
        let running = self.begin_action(
            &name,
            match action {
                LetterAction::Replay => OperatorAction::Replay,
                LetterAction::Discard => OperatorAction::Discard,
            },
        );
        let settling = run_local_on_thread(move || async move {
            let _claim = claim;
            let settled = async {
                let config = resolved(&definition).await?;
                let queue = Queue::of(&config)?;
                match action {
                    LetterAction::Replay => queue.replay(&filter, &by).await,
                    LetterAction::Discard => queue.discard(&filter, &by).await,
                }
            }
            .await;
            // The client may have stopped waiting for the result.
            match &settled {
                Ok(done) => {
                    tracing::info!(connector = name, by, "{done}");
                    running.succeeded(activity(done));
                }
                Err(failure) => {
                    tracing::info!(connector = name, by, "dead letters: {failure}");
                    running.failed(failure.diagnostic().without_remedy());
                }
            }
            settled.map(|done| done.to_string())
        });
        match timeout(REQUEST_TIMEOUT, settling).await {
            Ok(settled) => settled.map(Some),
            Err(_) => Ok(None),
        }
    }

    /// Returns a connector's properties with their placeholders, so that the caller can resolve the
    /// current credentials.
    pub(crate) fn definition_of(&self, name: &str) -> Result<Definition, Refusal> {
        let found = match &self.store {
            ConfigStore::Files(files) => find(files, name).map(|one| one.definition.clone()),
            ConfigStore::Topics(topics) => topics
                .entry(name)?
                .map(|entry| self.definition.with(name, &entry.properties.0)),
        };
        found.ok_or_else(|| Refusal::Unknown(format!("Connector {name} not found")))
    }
}

/// Names discarded events, because the list of pending records no longer has them.
fn activity(settled: &Settled) -> String {
    match settled {
        Settled::Discarded(discarded) if !discarded.event_ids.is_empty() => {
            let ids = &discarded.event_ids;
            let more = and_more((discarded.count - ids.len()) as u64);
            format!("{settled} (event {}{more})", ids.join(", "))
        }
        _ => settled.to_string(),
    }
}

pub(super) async fn resolved(definition: &Definition) -> Result<Config, Failure> {
    let mut definition = definition.clone();
    crate::admin::load::prepare(&mut definition).await?;
    let resolved = definition.resolve().map_err(|problems| {
        let problems: Vec<_> = problems.iter().map(ToString::to_string).collect();
        Failure::config(problems.join("; "))
    });
    resolved.map(|loaded| loaded.config)
}
