//! Reading, replaying and discarding dead-letter records, also while the connector runs.

mod entry;
mod filter;
mod repeats;
mod replay;
mod sink;
mod source;

use std::fmt;

pub(crate) use entry::Entry;
pub use filter::LetterFilter;

use crate::config::DeadLetters;
use crate::config::internal::{Config, Connector, SinkConnector};
use crate::deadletter::Log;
use crate::error::Failure;
use crate::mark::mark_published;
use crate::record::wall_clock_ms;
use replay::Replay;
use source::Source;

/// The dead-letter queue of one connector.
pub(crate) struct Queue<'c> {
    owner: Owner<'c>,
    log: Log,
}

enum Owner<'c> {
    Source(Source<'c>),
    Sink(&'c SinkConnector, &'c DeadLetters),
}

/// The result of a replay or a discard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settled {
    Replayed {
        count: usize,
        /// Matching records that remain behind an earlier record of their aggregate.
        blocked: usize,
    },
    Discarded(usize),
}

impl<'c> Queue<'c> {
    /// The queue of the only connector in `config`.
    pub(crate) fn of(config: &'c Config) -> Result<Self, Failure> {
        let connector = super::single(config)?;
        let name = connector.name();
        let queue = match connector {
            Connector::Source(source) => source.errors.dead_letters.as_ref().map(|topics| Self {
                log: Log::new(name, topics, &source.delivery.producer),
                owner: Owner::Source((&config.worker, source, topics)),
            }),
            Connector::Sink(sink) => sink.errors.dead_letters.as_ref().map(|topics| Self {
                log: Log::new(name, topics, &sink.producer),
                owner: Owner::Sink(sink, topics),
            }),
            Connector::Reconciliation(_) => None,
        };
        queue.ok_or_else(|| {
            Failure::config(format!(
                "connector {name:?} has no dead-letter topic: set errors.deadletterqueue.topic.name"
            ))
        })
    }

    /// Visits the matching pending records in order; with `all`, also replayed and discarded ones.
    /// Returns the number of records in the topic that walpost did not write.
    pub(crate) async fn read(
        &self,
        filter: &LetterFilter,
        all: bool,
        mut visit: impl FnMut(Entry<'_>) -> Result<(), Failure>,
    ) -> Result<u64, Failure> {
        if let Owner::Sink(sink, _) = self.owner {
            for found in sink::find(sink, &self.log, filter, all).await? {
                visit(Entry::Sink(&found))?;
            }
            return Ok(0);
        }
        let reading = source::each(&self.log, async |found| {
            match (all || found.settled.is_none()) && filter.takes(&found) {
                true => visit(Entry::Source(&found)),
                false => Ok(()),
            }
        });
        Ok(reading.await?.foreign)
    }

    /// Publishes or applies the matching records. `by` names the user in the audit topic.
    pub(crate) async fn replay(self, filter: &LetterFilter, by: &str) -> Result<Settled, Failure> {
        match self.owner {
            Owner::Source(source) => {
                self.log.create(true).await?;
                let (_, connector, _) = source;
                let replay = Replay::start(source, self.log, by).await?;
                let settled = replay.run(filter).await;
                // A failed replay may have published some records.
                mark_published(connector).await;
                settled
            }
            Owner::Sink(sink, topics) => {
                let found = sink::pending(sink, &self.log, filter).await?;
                let (count, rejection) =
                    crate::sink::replay(sink, topics, found, (by, wall_clock_ms())).await?;
                let settled = Settled::Replayed { count, blocked: 0 };
                rejection.map_or(Ok(settled), |failure| {
                    Err(failure.within(&settled.to_string()))
                })
            }
        }
    }

    /// Discards the matching records. `by` names the user in the audit topic.
    pub(crate) async fn discard(self, filter: &LetterFilter, by: &str) -> Result<Settled, Failure> {
        Ok(Settled::Discarded(match self.owner {
            Owner::Source(source) => source::discard(source, &self.log, filter, by).await?,
            Owner::Sink(sink, topics) => {
                let found = sink::pending(sink, &self.log, filter).await?;
                crate::sink::discard(sink, topics, &found, (by, wall_clock_ms())).await?;
                found.len()
            }
        }))
    }
}

/// Passes the summary of each pending record to `take`, without the aggregate id, which is a key.
///
/// # Errors
/// The dead-letter topic is not configured or cannot be read.
pub(crate) async fn waiting_letters(
    config: &Config,
    mut take: impl FnMut(serde_json::Value),
) -> Result<(), Failure> {
    let visit = |entry: Entry<'_>| {
        let mut summary = entry.summary();
        if let Some(summary) = summary.as_object_mut() {
            summary.shift_remove("aggregate");
        }
        take(summary);
        Ok(())
    };
    let queue = Queue::of(config)?;
    queue.read(&LetterFilter::default(), false, visit).await?;
    Ok(())
}

impl fmt::Display for Settled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Settled::Discarded(count) => write!(f, "discarded {}", letters(count)),
            Settled::Replayed { count, blocked: 0 } => write!(f, "replayed {}", letters(count)),
            Settled::Replayed { count, blocked } => write!(
                f,
                "replayed {}\nleft {} blocked by earlier records of the same aggregate",
                letters(count),
                letters(blocked)
            ),
        }
    }
}

pub(crate) fn none() -> Failure {
    Failure::config("no dead letter matches; `walpost dlq list --all` lists every record")
}

fn letters(count: usize) -> String {
    match count {
        1 => "1 dead letter".to_owned(),
        count => format!("{count} dead letters"),
    }
}
