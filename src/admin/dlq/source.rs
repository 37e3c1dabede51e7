//! The dead-letter queue of a source.

use tokio::sync::mpsc;

use super::{Entry, Selection};
use crate::common::error::Failure;
use crate::common::log::note;
use crate::common::record::wall_clock_ms;
use crate::config::{DeadLetters, SourceConnector, Worker};
use crate::deadletter::{Action, Audit, FoundLetter, Letter, Log, News};
use crate::producer::Producer;
use crate::publish::produce;

/// A source with dead letters, and the worker that goes with it.
pub(super) type Source<'c> = (&'c Worker, &'c SourceConnector, &'c DeadLetters);

/// Writes to the audit topic, and a log line for each.
pub(super) struct Auditor {
    pub(super) producer: Producer,
    topic: String,
    by: String,
}

impl Auditor {
    /// A producer of its own: it shares no transaction with a running connector.
    pub(super) async fn open(
        (worker, connector, topics): Source<'_>,
        by: &str,
    ) -> Result<Self, Failure> {
        let mut producer = produce::open(worker, connector, "dlq")?;
        let topic = topics.audit_topic();
        producer.prepare(&topic).await?;
        Ok(Self {
            producer,
            topic,
            by: by.to_owned(),
        })
    }

    /// That `action` is done with `letter`.
    pub(super) fn of(&self, letter: &Letter, action: Action) -> Audit {
        Audit::of(letter, action, &self.by, wall_clock_ms())
    }

    /// A request to the running connector to pause for the aggregate.
    pub(super) fn hold(&self, connector: &str, aggregate: &[u8]) -> Audit {
        Audit::on(
            connector,
            aggregate,
            Action::Hold,
            &self.by,
            wall_clock_ms(),
        )
    }

    /// Writes records and waits until Kafka has them.
    pub(super) async fn write(&mut self, audits: &[Audit]) -> Result<(), Failure> {
        for audit in audits {
            produce::send(&mut self.producer, &audit.record(&self.topic), None).await?;
        }
        produce::flush(&mut self.producer).await?;
        for audit in audits.iter().filter(|audit| audit.action.settles()) {
            note!(
                event = audit.event_id,
                table = audit.table,
                lsn = audit.lsn,
                topic = audit.outcome,
                "{} a dead letter",
                audit.action.label()
            );
        }
        Ok(())
    }
}

/// Hands every letter to `take`, in order, while the topic is read.
pub(super) async fn each(
    log: &Log,
    mut take: impl AsyncFnMut(FoundLetter) -> Result<(), Failure>,
) -> Result<News, Failure> {
    let (sender, mut found) = mpsc::channel(64);
    // Nobody receives any more only after a failure, which ends the command.
    let reading = log.read(move |letter| drop(sender.blocking_send(letter)));
    let taking = async move {
        while let Some(letter) = found.recv().await {
            take(letter).await?;
        }
        Ok(())
    };
    let (news, taken) = tokio::join!(reading, taking);
    taken.and(news)
}

/// Marks the matching pending records as discarded and returns their number.
pub(super) async fn discard(
    source: Source<'_>,
    log: &Log,
    filter: &Selection,
    by: &str,
) -> Result<usize, Failure> {
    log.create(true).await?;
    let mut audits = Auditor::open(source, by).await?;
    let mut audited = Vec::new();
    each(log, async |found| {
        if found.settled.is_none() && filter.takes(Entry::Source(&found)) {
            audited.push(audits.of(&found.letter, Action::Discarded));
        }
        Ok(())
    })
    .await?;
    if audited.is_empty() {
        return Err(super::none());
    }
    audits.write(&audited).await?;
    Ok(audited.len())
}
