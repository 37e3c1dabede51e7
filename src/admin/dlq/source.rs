//! The dead-letter queue of a source.

use super::{Entry, Predecessors, Selection};
use crate::common::error::Failure;
use crate::common::log::note;
use crate::common::record::wall_clock_ms;
use crate::config::{DeadLetters, SourceConnector, Worker};
use crate::deadletter::{Action, Audit, DiscardedLetters, Letter, LetterCheckpoint, Log};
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

/// Marks the matching pending records as discarded.
pub(super) async fn discard(
    source: Source<'_>,
    log: &Log,
    filter: &Selection,
    by: &str,
) -> Result<DiscardedLetters, Failure> {
    log.create(true).await?;
    let mut audits = Auditor::open(source, by).await?;
    let mut audited = Vec::new();
    let mut earlier = Predecessors::default();
    let progress = log
        .read_pending(async |found| {
            if earlier.admits(filter, Entry::Source(&found), Action::Discarded)? {
                audited.push(audits.of(&found.letter, Action::Discarded));
            }
            Ok(())
        })
        .await?;
    if audited.is_empty() {
        return Err(filter.no_match());
    }
    audits.write(&audited).await?;
    checkpoint_after_command(source, log, progress, audited.len()).await;
    Ok(DiscardedLetters::of(&audited))
}

/// Writes a checkpoint if one is due after a command has `settled` letters. A failure costs only time, and
/// so does not fail the command.
pub(super) async fn checkpoint_after_command(
    (worker, connector, _): Source<'_>,
    log: &Log,
    progress: LetterCheckpoint,
    settled: usize,
) {
    if progress.may_be_due(settled)
        && let Err(failure) = write_checkpoint(worker, connector, log, progress).await
    {
        note!("cannot write a checkpoint of the dead letters: {failure}");
    }
}

/// Writes a checkpoint if one is due. It has a producer of its own, which a rejected record may stop.
pub(super) async fn write_checkpoint(
    worker: &Worker,
    connector: &SourceConnector,
    log: &Log,
    progress: LetterCheckpoint,
) -> Result<(), Failure> {
    let Some(record) = log.next_checkpoint(progress).await? else {
        return Ok(());
    };
    let mut producer = produce::open(worker, connector, "dlq")?;
    producer.prepare(&record.topic).await?;
    produce::send(&mut producer, &record, None).await?;
    produce::flush(&mut producer).await
}
