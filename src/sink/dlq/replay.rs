//! Applies a sink's dead letters through the inbox, and releases their keys.
//!
//! With `order=aggregate`, a pass applies each key's selected records up to the first one that is not
//! selected or is rejected again. The running sink may have added records to a key meanwhile, so further
//! passes apply those while the sink waits.
//!
//! If two replays, or a replay and a discard, select the same record, the first one settles it. A replay
//! that loses exits with code 2.

use std::collections::HashSet;

use super::outline::{LetterOutline, read_window, window_len};
use super::overtaken::{AppliedEvents, predecessor_times};
use super::pending::{Letters, PendingLetter};
use super::{ActorAndTime, BATCH_RECORDS, Found, Selector, SinkLetter, audit};
use crate::common::error::{Class, Failure};
use crate::common::foreign::release_free_memory;
use crate::config::{DeadLetters, SinkConnector};
use crate::deadletter::{Action, Cause};
use crate::postgres::is_refusal;
use crate::sink::apply::leftovers;
use crate::sink::apply::read_model::{ReadModel, Rejection};
use crate::sink::consume::assignment::BATCH_BYTES;
use crate::sink::consume::event::{Decoder, Event};
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::dlq::blocks::{self, Aggregate, Block, LetterPosition};
use crate::sink::dlq::writer::{DlqWriter, LetterContent, RejectedEvent};
use crate::sink::position::first_start;
use crate::sink::position::store::{OffsetChanges, StoredOffsets};

/// Two suffice, unless reading the dead-letter topic takes longer than the sink's pause.
const CATCH_UP_PASSES: usize = 5;

/// The result of a replay.
#[derive(Debug, Default)]
pub(crate) struct Replayed {
    pub(crate) count: usize,
    /// Selected records that remain behind an earlier record of their key.
    pub(crate) blocked: usize,
    /// Selected records whose events the sink will read again.
    pub(crate) ahead: usize,
    /// About events that were applied out of order.
    pub(crate) warnings: Vec<String>,
    /// What ended the replay, or else why the latest record that stays pending was rejected.
    pub(crate) failure: Option<Failure>,
}

/// Replays the `selected` records. With `catches_up`, also those that join their keys meanwhile.
pub(crate) async fn replay(
    sink: &SinkConnector,
    topics: &DeadLetters,
    (selected, catches_up): (Selector<'_>, bool),
    by: ActorAndTime<'_>,
) -> Result<Replayed, Failure> {
    let read_model = ReadModel::open(sink).await?;
    let letters = Letters::read(read_model.db(), sink, topics, Some(selected)).await?;
    if !letters
        .pending
        .iter()
        .any(|letter| letter.outline.is_selected)
    {
        return Ok(Replayed::default());
    }
    // An inbox that was emptied no longer knows which events the read model has.
    let stored = StoredOffsets::read(read_model.db(), sink).await?;
    if !stored.has_started() {
        let logs = OffsetClient::new(sink)?
            .run_once(sink, OffsetClient::logs_for_first_start)
            .await?;
        first_start::verify(sink, &read_model, &stored, &logs).await?;
    }
    // A dead letter must not overtake the events that `delta` has left waiting.
    leftovers::apply(read_model.db(), sink).await?;
    let mut replay = Replay {
        sink,
        topics,
        by,
        read_model: &read_model,
        writer: DlqWriter::open(sink, topics).await?,
        applied: AppliedEvents::after(letters.replayed),
        freed: HashSet::new(),
        stuck: HashSet::new(),
        ahead: HashSet::new(),
        result: Replayed::default(),
    };
    let mut outcome = replay.pass(letters.pending).await;
    if outcome.is_ok() && catches_up && topics.by_aggregate {
        outcome = replay.catch_up().await;
    }
    Ok(Replayed {
        ahead: replay.ahead.len(),
        warnings: replay.applied.warnings(read_model.db(), sink).await,
        failure: outcome.err().or(replay.result.failure),
        ..replay.result
    })
}

struct Replay<'r> {
    sink: &'r SinkConnector,
    topics: &'r DeadLetters,
    by: ActorAndTime<'r>,
    read_model: &'r ReadModel,
    writer: DlqWriter,
    applied: AppliedEvents,
    /// The aggregates of which a record was replayed.
    freed: HashSet<Aggregate>,
    /// The aggregates of which a record stays pending, so that no later one may be replayed.
    stuck: HashSet<Aggregate>,
    ahead: HashSet<LetterPosition>,
    result: Replayed,
}

/// A pending record with its event.
struct DueLetter<'l> {
    letter: &'l PendingLetter,
    stored: &'l SinkLetter,
    event: Event<'l>,
}

type Batch<'l> = [DueLetter<'l>];

impl Replay<'_> {
    async fn pass(&mut self, letters: Vec<PendingLetter>) -> Result<(), Failure> {
        let mut decoder = Decoder::new(self.sink);
        let mut rest = letters.as_slice();
        while !rest.is_empty() {
            let len = window_len(rest.iter().map(|letter| {
                if letter.may_be_applied() {
                    letter.outline.bytes
                } else {
                    0
                }
            }));
            let (window, later) = rest.split_at(len);
            self.apply_window(window, &mut decoder).await?;
            // Another thread reads the next window, and would take new pages beside those of this one.
            release_free_memory();
            rest = later;
        }
        Ok(())
    }

    /// Reads the records of `window` again, and applies those that are due in batches.
    async fn apply_window(
        &mut self,
        window: &[PendingLetter],
        decoder: &mut Decoder,
    ) -> Result<(), Failure> {
        let outlines: Vec<&LetterOutline> = window
            .iter()
            .filter(|letter| letter.may_be_applied())
            .map(|letter| &letter.outline)
            .collect();
        let records = read_window(self.sink, self.topics, &outlines).await?;
        let mut letters = window.iter().peekable();
        while letters.peek().is_some() {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while batch.len() < BATCH_RECORDS
                && bytes < BATCH_BYTES
                && let Some(letter) = letters.next()
            {
                if !self.is_due(letter) {
                    continue;
                }
                let Some(stored) = records.get(&letter.outline.position) else {
                    return Err(Failure::retriable(format!(
                        "the record of event {:?} has disappeared from the dead-letter topic; replay again",
                        letter.outline.event_id
                    )));
                };
                decoder.fetch_schemas(self.sink, &stored.record).await?;
                match stored.event(decoder) {
                    Ok(event) => {
                        bytes += event.size();
                        batch.push(DueLetter {
                            letter,
                            stored,
                            event,
                        });
                    }
                    Err(failure) => self.keep_rejected(letter, stored.event_id(), failure),
                }
            }
            self.apply_batch(&batch).await?;
        }
        Ok(())
    }

    /// The aggregate whose order `letter` is part of.
    fn ordered(&self, letter: &PendingLetter) -> Option<Aggregate> {
        letter.aggregate.filter(|_| self.topics.by_aggregate)
    }

    fn is_due(&mut self, letter: &PendingLetter) -> bool {
        let aggregate = self.ordered(letter);
        let position = letter.outline.position;
        let is_selected = letter.outline.is_selected;
        if letter.is_ahead {
            self.ahead.extend(is_selected.then_some(position));
            return false;
        }
        self.ahead.remove(&position);
        if !is_selected {
            self.stuck.extend(aggregate);
            return false;
        }
        let is_stuck = aggregate.is_some_and(|it| self.stuck.contains(&it));
        self.result.blocked += usize::from(is_stuck);
        !is_stuck
    }

    fn keep_rejected(&mut self, letter: &PendingLetter, event_id: &str, failure: Failure) {
        self.stuck.extend(self.ordered(letter));
        self.result.failure = Some(failure.within(&format!("event {event_id:?}")));
    }

    /// Applies all events in one transaction, or one by one if the server rejects it. That includes a
    /// deadlock with the running sink, which single events avoid.
    async fn apply_batch(&mut self, batch: &Batch<'_>) -> Result<(), Failure> {
        if batch.is_empty() {
            return Ok(());
        }
        let mut done: Vec<&DueLetter<'_>> = Vec::new();
        let outcome = match self.apply(batch, &[], Vec::new()).await {
            Ok(()) => {
                done.extend(batch);
                Ok(())
            }
            Err(it) if it.failure.class() == Class::Poison || is_refusal(&it.failure) => {
                self.apply_each(batch, &mut done).await
            }
            Err(rejection) => Err(rejection.failure),
        };
        // What was applied before a failure counts too.
        self.result.count += done.len();
        let mut audits = Vec::new();
        for due in done {
            self.freed.extend(due.letter.aggregate);
            let id = due.letter.outline.id;
            audits.push(audit(self.sink, id, due.stored, Action::Replayed, self.by));
        }
        let audited = self.writer.write_audits(&audits).await;
        outcome.and(audited)
    }

    async fn apply_each<'l>(
        &mut self,
        batch: &'l Batch<'l>,
        done: &mut Vec<&'l DueLetter<'l>>,
    ) -> Result<(), Failure> {
        // `stuck` may have an aggregate because of a record behind this batch's.
        let mut rejected = HashSet::new();
        for one in batch.chunks(1) {
            let aggregate = self.ordered(one[0].letter);
            if aggregate.is_some_and(|it| rejected.contains(&it)) {
                self.result.blocked += 1;
            } else if self.apply_alone(one).await? {
                done.push(&one[0]);
            } else {
                rejected.extend(aggregate);
            }
        }
        Ok(())
    }

    /// Whether the only event of `one` was applied. A rejected event that it releases goes to the DLQ.
    async fn apply_alone(&mut self, one: &Batch<'_>) -> Result<bool, Failure> {
        let DueLetter {
            letter,
            stored,
            event,
        } = &one[0];
        let mut removed = Vec::new();
        let mut added = Vec::new();
        loop {
            let Err(rejection) = self.apply(one, &removed, added.clone()).await else {
                return Ok(true);
            };
            if rejection.failure.class() != Class::Poison {
                return Err(rejection.failure);
            }
            let Some(waited) = rejection.waited else {
                self.keep_rejected(letter, &event.id, rejection.failure);
                return Ok(false);
            };
            let released = RejectedEvent {
                content: LetterContent::WaitingEvent(&waited),
                origin: stored.origin(),
                id: &waited.id,
                event_type: waited.get("type"),
                cause: Cause::Poison,
                reason: &rejection.failure.to_string(),
                aggregate: self.ordered(letter),
            };
            let written = self.writer.write(&[released], None).await?;
            added.extend(written.into_iter().flatten());
            self.keep_rejected(letter, &waited.id, rejection.failure);
            removed.push(*waited);
        }
    }

    /// Applies events and releases their blocks in one transaction.
    async fn apply(
        &mut self,
        batch: &Batch<'_>,
        removed: &[Event<'static>],
        added: Vec<Block>,
    ) -> Result<(), Box<Rejection>> {
        let mut changes = OffsetChanges::default();
        changes.blocks.add = added;
        changes.blocks.release = batch.iter().filter_map(|due| due.letter.block()).collect();
        let events: Vec<&Event<'_>> = batch.iter().map(|due| &due.event).collect();
        let predecessors = predecessor_times(self.read_model.db(), self.sink, &events).await?;
        let applied = self.read_model.apply(&changes, &events, removed).await?;
        for (index, _) in applied.effects.iter().filter(|(_, waited)| !waited) {
            let due = &batch[*index];
            self.applied.add(due.letter, &due.event, &predecessors);
        }
        Ok(())
    }

    /// The aggregates that are blocked only by records that came after the last pass.
    async fn blocked_again(&self) -> Result<HashSet<Aggregate>, Failure> {
        let db = self.read_model.db();
        let freed: Vec<_> = self.freed.difference(&self.stuck).copied().collect();
        db.transact(blocks::blocked(db, self.sink, &freed)).await
    }

    /// Replays what the running sink has added to the freed aggregates, until they are released.
    async fn catch_up(&mut self) -> Result<(), Failure> {
        let db = self.read_model.db();
        let mut blocked = self.blocked_again().await?;
        if blocked.is_empty() {
            return Ok(());
        }
        for _ in 0..CATCH_UP_PASSES {
            blocks::pause(db, self.sink).await?;
            let freed: HashSet<_> = self.freed.difference(&self.stuck).copied().collect();
            let selected: Selector<'_> = &|found: &Found| {
                found
                    .letter
                    .key_hash()
                    .is_some_and(|aggregate| freed.contains(&aggregate))
            };
            let Letters { pending, .. } =
                Letters::read(db, self.sink, self.topics, Some(selected)).await?;
            self.pass(pending).await?;
            blocked = self.blocked_again().await?;
            if blocked.is_empty() {
                break;
            }
        }
        blocks::resume(db, self.sink).await?;
        match blocked.len() {
            0 => Ok(()),
            count => Err(Failure::retriable(format!(
                "new events keep {count} of their keys blocked; their order is preserved, so replay again"
            ))),
        }
    }
}
