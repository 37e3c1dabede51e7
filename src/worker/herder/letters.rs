//! Dead letters from afar: which of them wait, and what is to become of them.

use serde::Serialize;
use serde_json::Value;
use tokio::time::timeout;

use super::claim::Claim;
use super::offsets::apart_from;
use super::{Herder, Kept, PATIENCE, Refusal, find};
use crate::admin::dlq::{LetterFilter, Queue, Selection, waiting_letters};
use crate::common::error::Failure;
use crate::config::internal::{Config, Definition};

/// More are only counted: nobody reads them one by one.
const SHOWN: usize = 100;

/// What waits in the dead-letter topic of a connector.
#[derive(Debug, Default, Serialize)]
pub struct WaitingLetters {
    /// How many.
    pub waiting: usize,
    /// The oldest of them, without keys and payloads.
    pub letters: Vec<Value>,
    /// When the last of all was set aside. Whoever has seen these need not mean those that come later.
    pub until: Option<String>,
}

/// What is to become of letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LetterAction {
    /// They are published, or applied, after all.
    Replay,
    /// They are given up.
    Discard,
}

impl Herder {
    /// The dead letters of a connector that wait.
    ///
    /// # Errors
    /// There is no such connector, it has no dead-letter topic, or that cannot be read in time.
    pub async fn letters(&self, name: &str) -> Result<WaitingLetters, Refusal> {
        let definition = self.definition_of(name)?;
        let reading = apart_from(move || async move {
            let mut found = WaitingLetters::default();
            waiting_letters(&resolved(&definition).await?, |letter| {
                found.waiting += 1;
                let time = letter["time"].as_str().map(str::to_owned);
                found.until = time.max(found.until.take());
                if found.letters.len() < SHOWN {
                    found.letters.push(letter);
                }
            })
            .await?;
            Ok(found)
        });
        timeout(PATIENCE, reading).await.unwrap_or_else(|_| {
            let text = "timed out reading the dead-letter topic; \"walpost dlq list\" waits longer";
            Err(Refusal::Failed(text.to_owned()))
        })
    }

    /// Replays or discards dead letters, and says what was done; `None` when it is still being done. `by` is
    /// who asks, for the audit topic.
    ///
    /// # Errors
    /// As [`Herder::letters`], and when no letter matches or one is refused still.
    pub async fn settle_letters(
        &self,
        name: &str,
        action: LetterAction,
        filter: LetterFilter,
        by: String,
    ) -> Result<Option<String>, Refusal> {
        self.settle(name, action, Selection::Matching(filter), by)
            .await
    }

    /// As [`Herder::settle_letters`], also for one record.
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
        let settling = apart_from(move || async move {
            let _claim = claim;
            let config = resolved(&definition).await?;
            let queue = Queue::of(&config)?;
            let settled = match action {
                LetterAction::Replay => queue.replay(&filter, &by).await,
                LetterAction::Discard => queue.discard(&filter, &by).await,
            };
            // Whoever asked may not wait for it.
            match &settled {
                Ok(done) => tracing::info!(connector = name, by, "{done}"),
                Err(failure) => tracing::info!(connector = name, by, "dead letters: {failure}"),
            }
            settled.map(|done| done.to_string())
        });
        match timeout(PATIENCE, settling).await {
            Ok(settled) => settled.map(Some),
            Err(_) => Ok(None),
        }
    }

    /// What was written of the connector, for a configuration with the logins of now.
    pub(crate) fn definition_of(&self, name: &str) -> Result<Definition, Refusal> {
        let found = match &self.kept {
            Kept::Files(files) => find(files, name).map(|one| one.definition.clone()),
            Kept::Topics(topics) => topics
                .entry(name)?
                .map(|entry| self.definition.with(name, &entry.properties.0)),
        };
        found.ok_or_else(|| Refusal::Unknown(format!("Connector {name} not found")))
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
