//! Builds the dead-letter record of an event that cannot be published. With ordering by aggregate,
//! every later event of that aggregate is dead-lettered too.
//!
//! An aggregate is identified by its id alone, because a wrong aggregate type is a common cause of a poison event.

use std::future::pending;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, info};

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::common::record::Record;
use crate::config;
use crate::deadletter::{
    Action, Admission, Audit, Body, Cause, ErrorStage, Full, Letter, Log, RowOperation, Tail,
    Waiting, replay_step,
};
use crate::observability::{Awaited, Telemetry};
use crate::offset::Partial;
use crate::postgres::row::{Cell, OwnedTuple, Tuple};
use crate::publish::context::Context;
use crate::records::{Item, Poison, RecordBuilder};
use crate::source::row::{Change, Operation};

/// The longest time that the stream pauses while an aggregate is replayed.
const MAX_REPLAY_PAUSE: Duration = Duration::from_secs(10);

/// Why an event cannot be published.
pub(super) enum Unpublishable {
    /// The router or a converter rejects the event.
    Poison(Poison),
    /// The producer rejects its record.
    RejectedByProducer(Failure),
    /// Kafka rejected its record in an earlier attempt, for this reason.
    RejectedByKafka(Diagnostic),
    /// Its aggregate has a pending dead-letter record.
    AggregateBlocked,
}

/// Where an attempt starts reading, which determines the events that it reads again.
#[derive(Debug, Clone, Copy)]
pub(in crate::publish) enum ReadFrom {
    /// Every existing row.
    Snapshot(Lsn),
    /// The rows that have neither a record nor a dead letter, then every commit after this LSN.
    Recovery(Lsn),
    /// Every commit after this LSN, except the delivered part of the first.
    Stream(Lsn, Option<Partial>),
}

impl ReadFrom {
    fn at(self) -> Lsn {
        match self {
            ReadFrom::Snapshot(at) | ReadFrom::Recovery(at) | ReadFrom::Stream(at, _) => at,
        }
    }

    /// If this attempt will read the event of `letter` again: the resume LSN that precedes the
    /// event.
    fn reread_after(self, letter: &Letter) -> Option<Lsn> {
        let is_reread = match self {
            ReadFrom::Snapshot(_) => letter.is_of_snapshot(),
            ReadFrom::Recovery(_) => false,
            ReadFrom::Stream(at, partial) => {
                let xid = letter.commit.map(|commit| commit.xid);
                let delivered = partial.is_some_and(|part| {
                    part.xid.is_some() && part.xid == xid && letter.lsn <= part.lsn
                });
                !letter.is_of_snapshot() && letter.after >= at && !delivered
            }
        };
        is_reread.then_some(letter.after)
    }
}

/// The dead-letter state of one attempt.
pub(super) struct DeadLetterQueue {
    connector: String,
    topics: config::DeadLetters,
    audit_topic: String,
    telemetry: Telemetry,
    /// The newest resume LSN: the end of a transaction, or an idle position.
    after: Lsn,
    order: Option<AggregateOrder>,
}

/// The state for ordering by aggregate: the pending dead-letter records and a consumer of the audit
/// topic.
struct AggregateOrder {
    waiting: Waiting,
    tail: Tail,
    paused_until: Option<Instant>,
}

impl DeadLetterQueue {
    /// Creates the topics if they are missing and, with ordering by aggregate, loads the pending
    /// dead-letter records. `None` if the connector has no dead-letter queue.
    pub(super) async fn open(
        context: &Context,
        read_from: ReadFrom,
    ) -> Result<Option<Self>, Failure> {
        let Some(topics) = context.connector.errors.letters_in_use() else {
            return Ok(None);
        };
        context.telemetry.awaits(Awaited::Kafka);
        let log = Log::new(
            &context.connector.name,
            topics,
            &context.connector.delivery.producer,
        );
        log.create(topics.by_aggregate).await?;
        let order = if topics.by_aggregate {
            Some(AggregateOrder::recover(&log, read_from).await?)
        } else {
            None
        };
        let letters = Self {
            connector: context.connector.name.clone(),
            audit_topic: topics.audit_topic(),
            topics: topics.clone(),
            telemetry: context.telemetry.clone(),
            after: read_from.at(),
            order,
        };
        letters.update_metrics();
        Ok(Some(letters))
    }

    /// The dead-letter topic and, with ordering by aggregate, the audit topic.
    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        let audit = self.order.is_some().then_some(&*self.audit_topic);
        std::iter::once(&*self.topics.topic).chain(audit)
    }

    /// Whether the event must be dead-lettered to keep order: its aggregate is blocked, or the
    /// event already has a pending dead-letter record.
    pub(super) fn is_aggregate_blocked(
        &self,
        record_builder: &RecordBuilder,
        item: &Item<'_>,
    ) -> bool {
        let Some(order) = self.order.as_ref().filter(|order| !order.waiting.is_idle()) else {
            return false;
        };
        let aggregate = record_builder.subject(item).aggregate;
        if aggregate.is_some_and(|aggregate| order.waiting.holds(&aggregate)) {
            return true;
        }
        order.waiting.expects_any()
            && order.waiting.expects(
                self.build_letter(record_builder, item, Unpublishable::AggregateBlocked)
                    .id(),
            )
    }

    /// Builds the dead letter for an event, without registering or sending it.
    pub(super) fn build_letter(
        &self,
        record_builder: &RecordBuilder,
        item: &Item<'_>,
        why: Unpublishable,
    ) -> Letter {
        let (cause, stage, reason) = match why {
            Unpublishable::Poison(poison) => {
                let column = poison.column.map(|column| format!("column {column:?}: "));
                let reason = format!("{}{}", column.unwrap_or_default(), poison.reason);
                (Cause::Poison, ErrorStage::Transformation, reason)
            }
            Unpublishable::RejectedByProducer(failure) => (
                Cause::Poison,
                ErrorStage::Produce,
                failure.diagnostic().without_remedy(),
            ),
            Unpublishable::RejectedByKafka(error) => {
                (Cause::Poison, ErrorStage::Produce, error.without_remedy())
            }
            Unpublishable::AggregateBlocked => (
                Cause::Order,
                ErrorStage::Produce,
                "an earlier event of the aggregate is a dead letter".to_owned(),
            ),
        };
        let subject = record_builder.subject(item);
        let (commit, body) = match item {
            Item::Change(change) => (change.commit, row_body(record_builder, change)),
            Item::Message(message) => (
                message.commit,
                Body::Message {
                    transactional: message.transactional,
                    prefix: message.prefix.to_owned(),
                    content: message.content.to_vec(),
                },
            ),
        };
        Letter {
            connector: self.connector.clone(),
            cause,
            stage,
            reason,
            event_id: subject.event_id,
            aggregate: subject.aggregate,
            lsn: item.lsn(),
            after: self.after,
            commit,
            body,
        }
    }

    /// Registers, logs and counts a dead letter. Returns the record to produce, or `None` if an
    /// earlier run wrote it.
    pub(super) fn register(
        &mut self,
        letter: &Letter,
        raw_topic: &str,
        now_ms: i64,
    ) -> Result<Option<Record<'static>>, Failure> {
        if letter.cause == Cause::Poison {
            self.telemetry.error(Class::Poison);
        }
        if let Some(order) = &mut self.order {
            let admitted = order
                .waiting
                .admit(letter.id(), letter.aggregate.as_deref())
                .map_err(|full| limit_failure(full).within(&letter.describe()))?;
            self.update_metrics();
            if admitted == Admission::Known {
                debug!(
                    "{}: its dead-letter record already exists",
                    letter.describe()
                );
                return Ok(None);
            }
        }
        match letter.cause {
            Cause::Poison => {
                let order = match (&self.order, &letter.aggregate) {
                    (Some(_), Some(_)) => ", and later events of its aggregate follow it",
                    (Some(_), None) => ", and blocks no later event, because it has no key",
                    (None, _) => "",
                };
                let summary = format!("{} goes to the dead-letter topic{order}", letter.describe());
                let warning =
                    Diagnostic::new(summary).steps(letter.event_id.as_deref().map(replay_step));
                warn!(
                    LogCode::EventDeadLettered,
                    error = letter.reason,
                    message = warning.as_field()
                );
            }
            Cause::Order => debug!("{} is dead-lettered to keep order", letter.describe()),
        }
        self.telemetry.dead_letter(letter.cause.label());
        let described = self.topics.context_headers.then_some(raw_topic);
        Ok(Some(letter.record(&self.topics.topic, described, now_ms)))
    }

    /// Records that the stream has reached the resume LSN `at`.
    pub(super) fn advance_to(&mut self, at: Lsn) -> Result<(), Failure> {
        self.after = at;
        match &mut self.order {
            Some(order) if order.waiting.expects_any() => {
                order.waiting.passed(at).map_err(limit_failure)
            }
            _ => Ok(()),
        }
    }

    /// Records that the snapshot has ended, so that none of its rows is expected again.
    pub(super) fn snapshot_ended(&mut self) -> Result<(), Failure> {
        match &mut self.order {
            Some(order) => order.waiting.expect_no_more().map_err(limit_failure),
            None => Ok(()),
        }
    }

    /// Applies a record from the audit topic. If that releases an aggregate, returns the `Released`
    /// record to produce there.
    pub(super) fn apply_audit(&mut self, audit: &Audit, now_ms: i64) -> Option<Record<'static>> {
        let order = self.order.as_mut()?;
        let aggregate = audit.aggregate.as_deref();
        let free = match (audit.action, audit.letter) {
            (Action::Replayed | Action::Discarded, Some(letter)) => {
                order.waiting.settle(letter, aggregate)
            }
            (Action::Hold, _) => {
                let holds = aggregate.is_some_and(|aggregate| order.waiting.holds(aggregate));
                if holds {
                    order.paused_until = Some(Instant::now() + MAX_REPLAY_PAUSE);
                }
                !holds
            }
            _ => return None,
        };
        self.update_metrics();
        let aggregate = aggregate.filter(|_| free)?;
        if let Some(order) = &mut self.order {
            order.paused_until = None;
        }
        info!("released an aggregate: its events are published again");
        let answer = Audit::on(
            &self.connector,
            aggregate,
            Action::Released,
            "walpost run",
            now_ms,
        );
        Some(answer.record(&self.audit_topic))
    }

    /// Until when reading is paused for a replay; `None` if it is not paused.
    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.order
            .as_ref()?
            .paused_until
            .filter(|until| Instant::now() < *until)
    }

    /// Reports the number of blocked aggregates and pending dead-letter records.
    fn update_metrics(&self) {
        if let Some(order) = &self.order {
            self.telemetry
                .blocked(order.waiting.aggregates(), order.waiting.letters());
        }
    }
}

impl AggregateOrder {
    /// Loads the unresolved dead-letter records and starts following the audit topic.
    async fn recover(log: &Log, read_from: ReadFrom) -> Result<Self, Failure> {
        let mut waiting = Waiting::default();
        let progress = log
            .read_pending(async |found| {
                let reread_after = read_from.reread_after(&found.letter);
                waiting
                    .recover(found.id, found.letter.aggregate.as_deref(), reread_after)
                    .map_err(limit_failure)
            })
            .await?;
        if !waiting.is_idle() {
            info!(
                "dead-letter records are pending; later events of their aggregates also go to the dead-letter topic"
            );
        }
        Ok(Self {
            waiting,
            tail: log.follow(&progress.audit_ends())?,
            paused_until: None,
        })
    }
}

/// Waits for the next record of the audit topic; forever without ordering by aggregate.
/// Cancel-safe.
pub(super) async fn next_audit(letters: &mut Option<DeadLetterQueue>) -> Result<Audit, Failure> {
    match letters.as_mut().and_then(|letters| letters.order.as_mut()) {
        Some(order) => order.tail.next().await,
        None => pending().await,
    }
}

/// Turns an exceeded limit on pending dead-letter records into a poison failure.
fn limit_failure(full: Full) -> Failure {
    Failure::poison(full.to_string())
        .coded(LogCode::DeadLetterLimitReached)
        .detail("Replay or discard them, or set errors.deadletterqueue.order=none.")
        .step(Step::walpost("List them", &["dlq", "list"]))
        .see("docs/dead-letter-queue.md")
}

/// Copies a row change into a dead-letter body, without excluded columns and with masks applied.
fn row_body(record_builder: &RecordBuilder, change: &Change<'_>) -> Body {
    let (operation, new, old) = match change.operation {
        Operation::Insert { new } => (RowOperation::Insert, Some(new), None),
        Operation::Read { new } => (RowOperation::Read, Some(new), None),
        Operation::Update { old, new } => (RowOperation::Update, Some(new), old),
        Operation::Delete | Operation::Truncate => (RowOperation::Truncate, None, None),
    };
    let oid = change.relation.oid;
    let mut relation = (**change.relation).clone();
    let shown: Vec<usize> = (0..relation.columns.len())
        .filter(|index| record_builder.shown(oid, *index, b"").is_some())
        .collect();
    relation.columns = shown
        .iter()
        .filter_map(|index| change.relation.columns.get(*index).cloned())
        .collect();
    let kept = |tuple: Tuple<'_>| {
        let mut kept = OwnedTuple::default();
        for index in &shown {
            match tuple.cell(*index) {
                Cell::Text(text) => match record_builder.shown(oid, *index, text) {
                    Some(text) => kept.push(Cell::Text(&text)),
                    None => kept.push(Cell::Null),
                },
                other => kept.push(other),
            }
        }
        kept
    };
    Body::Row {
        operation,
        new: new.map(kept),
        old: old.map(kept),
        relation,
    }
}
