//! Publishing dead letters: in order, by the configuration as it is now, and handed over to a
//! running connector without a gap or an overtaking.
//!
//! While letters of an aggregate wait, the running connector sends its later events after them. So
//! whoever replays reads the topic again until nothing came after, and only the running connector,
//! which knows what it has sent, says that the aggregate is released. An aggregate that gets events
//! faster than they are replayed never comes to that by itself; then it is asked to pause.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::repeats::Repeats;
use super::source::{Auditor, Source, checkpoint_after_command};
use super::{Entry, Predecessors, Selection, Settled, letters};
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::note;
use crate::common::record::{Now, wall_clock_ms};
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::deadletter::{
    Action, Audit, Body, ErrorStage, FoundLetter, Letter, LetterCheckpoint, Log, RowOperation, Tail,
};
use crate::kafka::EndOffsets;
use crate::postgres::{Session, literal};
use crate::publish::produce::{flush, send};
use crate::records::{Item, Outcome, Poison, PoisonCause, RecordBuilder};
use crate::registry::Resolver;
use crate::source::row::{Change, LogicalMessage, Operation, Relation};
use crate::source::{PublishedUpdates, ReplicationSlot, ResolvedTable};

/// Letters published before it is noted that they are: what a crash repeats.
const CHUNK: usize = 500;
/// How long a running connector may take to release an aggregate.
const ANSWER: Duration = Duration::from_secs(30);
/// Between two looks for letters that came meanwhile.
const LOOK: Duration = Duration::from_millis(500);
/// How long a replay that has just ended may take to let go of its lock.
const RELEASE: Duration = Duration::from_secs(2);

/// Takes the lock of whoever replays the dead letters of `connector`, for as long as this session
/// lives; `false` when another session has it.
pub(crate) async fn try_lock_replay(session: &Session, connector: &str) -> Result<bool, Failure> {
    let sql = format!(
        "SELECT pg_try_advisory_lock(hashtext('walpost dead letters'), hashtext({}))",
        literal(connector)
    );
    session.row("acquire the replay lock", &sql).await
}

/// Sees to it that nobody else replays: both would publish the same letters. The lock is taken
/// before the letters are read, and ends with the session.
async fn alone(session: &Session, connector: &SourceConnector) -> Result<(), Failure> {
    let deadline = Instant::now() + RELEASE;
    while !try_lock_replay(session, &connector.name).await? {
        if Instant::now() > deadline {
            return Err(Failure::config(format!(
                "another replay of the dead letters of {:?} is in progress; wait for it to end",
                connector.name
            )));
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// One replay.
pub(super) struct Replay<'c> {
    source: Source<'c>,
    connector: &'c SourceConnector,
    log: Log,
    session: Session,
    record_builder: RecordBuilder,
    resolver: Resolver,
    /// Tables as they were last described to the router, and whether a NULL payload was then in doubt.
    bound: HashMap<Oid, (Arc<Relation>, bool)>,
    audits: Auditor,
    by_aggregate: bool,
    /// Published, and not yet noted.
    sent: Vec<Audit>,
    published: usize,
    /// Matching letters behind one that waits on.
    left: usize,
    poison: Option<Failure>,
    /// Aggregates of which a letter waits on: nothing may overtake it.
    stuck: HashSet<Vec<u8>>,
    /// Aggregates of which letters were published.
    freed: HashSet<Vec<u8>>,
    repeats: Repeats,
}

impl<'c> Replay<'c> {
    pub(super) async fn start(source: Source<'c>, log: Log, by: &str) -> Result<Self, Failure> {
        let (_, connector, topics) = source;
        let session = Session::open(&connector.database, "dlq").await?;
        alone(&session, connector).await?;
        Ok(Self {
            source,
            log,
            repeats: Repeats::new(&session, connector).await?,
            session,
            record_builder: RecordBuilder::new(connector, &uuid::Uuid::new_v4().to_string()),
            resolver: Resolver::new(&connector.routing.converters),
            bound: HashMap::new(),
            audits: Auditor::open(source, by).await?,
            by_aggregate: topics.by_aggregate,
            sent: Vec::new(),
            published: 0,
            left: 0,
            poison: None,
            stuck: HashSet::new(),
            freed: HashSet::new(),
            connector,
        })
    }

    pub(super) async fn run(mut self, filter: &Selection) -> Result<Settled, Failure> {
        let mut earlier = Predecessors::default();
        let progress = self
            .pass(move |found| earlier.admits(filter, Entry::Source(found), Action::Replayed))
            .await?;
        let audit_ends = progress.audit_ends();
        // Before the handover, whose passes then skip what was just replayed.
        checkpoint_after_command(self.source, &self.log, progress, self.published).await;
        let freed: HashSet<Vec<u8>> = self.freed.difference(&self.stuck).cloned().collect();
        // A handover publishes later records too, and can pause the connector. Without it, the connector
        // releases the aggregate once none of its records is pending.
        let hands_over = self.by_aggregate && matches!(filter, Selection::Matching(_));
        let stays = if hands_over && !freed.is_empty() && self.is_running().await? {
            self.hand_over(freed, &audit_ends).await?
        } else {
            0
        };
        let text = format!("replayed {}", letters(self.published));
        if let Some(poison) = self.poison {
            return Err(poison.within(&text));
        }
        if stays > 0 {
            return Err(Failure::retriable(format!(
                "{text}, but the running connector has not released {stays} of their aggregates within {} s; \
                 order is preserved, so replay again",
                ANSWER.as_secs()
            )));
        }
        match (self.published, self.left) {
            (0, 0) => Err(filter.no_match()),
            (0, left) => Err(super::all_blocked(left)),
            (count, blocked) => Ok(Settled::Replayed {
                count,
                blocked,
                notes: Vec::new(),
            }),
        }
    }

    /// Reads the pending letters once and publishes what `wanted` takes.
    async fn pass(
        &mut self,
        mut wanted: impl FnMut(&FoundLetter) -> Result<bool, Failure>,
    ) -> Result<LetterCheckpoint, Failure> {
        let log = self.log.clone();
        let progress = log
            .read_pending(async |found| self.letter(&found.letter, wanted(&found)?).await)
            .await?;
        self.note().await?;
        Ok(progress)
    }

    async fn letter(&mut self, letter: &Letter, wanted: bool) -> Result<(), Failure> {
        let aggregate = letter.aggregate.as_ref().filter(|_| self.by_aggregate);
        if aggregate.is_some_and(|aggregate| self.stuck.contains(aggregate)) {
            self.left += usize::from(wanted);
            return Ok(());
        }
        let failure = if wanted {
            self.publish(letter).await?
        } else {
            None
        };
        let published = wanted && failure.is_none();
        if let Some(failure) = failure {
            self.poison.get_or_insert(failure);
        }
        match aggregate.cloned() {
            Some(aggregate) if published => self.freed.insert(aggregate),
            Some(aggregate) => self.stuck.insert(aggregate),
            None => false,
        };
        if self.sent.len() >= CHUNK {
            self.note().await?;
        }
        Ok(())
    }

    /// Routes a letter and sends its record. What is poison still comes back.
    async fn publish(&mut self, letter: &Letter) -> Result<Option<Failure>, Failure> {
        self.describe(letter).await?;
        let now = wall_clock_ms();
        let item = match &letter.body {
            Body::Message {
                transactional,
                prefix,
                content,
            } => Item::Message(LogicalMessage {
                transactional: *transactional,
                prefix,
                content,
                lsn: letter.lsn,
                commit: letter.commit,
            }),
            Body::Row { relation, .. } => {
                let Some((relation, _)) = self.bound.get(&relation.oid) else {
                    return Err(Failure::internal("a dead letter of an undescribed table"));
                };
                let change = Change {
                    relation,
                    operation: operation(&letter.body),
                    lsn: letter.lsn,
                    commit: letter.commit,
                };
                Item::Change(change)
            }
        };
        let mut audit = self.audits.of(letter, Action::Replayed);
        match self
            .resolver
            .record_of(&mut self.record_builder, &item, now)
            .await?
        {
            Err(poison) => return Ok(Some(failure_of(poison))),
            Ok(Outcome::Dropped(_)) => {
                note!(
                    "{}: the configuration publishes nothing for it",
                    letter.describe()
                );
            }
            Ok(Outcome::Record(record)) if self.repeats.is_copy(letter, &record) => {
                audit.outcome = Some(record.topic.into_owned());
            }
            Ok(Outcome::Record(mut record)) => {
                audit.outcome = Some(record.topic.clone().into_owned());
                self.audits.producer.prepare_for(&record).await?;
                let committed_us = letter.commit.map(|commit| commit.time_us);
                self.audits
                    .producer
                    .renew_if_late(&mut record, committed_us, Now::read());
                if let Err(failure) =
                    send(&mut self.audits.producer, &record, Some(letter.lsn)).await
                {
                    return match failure.class() {
                        crate::common::error::Class::Poison => Ok(Some(failure)),
                        _ => Err(failure),
                    };
                }
                audit.published_bytes = Some(record.size() as u64);
                self.repeats
                    .on_published(&self.session, letter, &record)
                    .await;
            }
        }
        self.sent.push(audit);
        Ok(None)
    }

    /// Tells the router of the letter's table as it was then.
    async fn describe(&mut self, letter: &Letter) -> Result<(), Failure> {
        let Body::Row { relation, .. } = &letter.body else {
            return Ok(());
        };
        // The stream may have rejected the event for a NULL payload, which today's publication cannot vouch for.
        let doubts_null = letter.stage == ErrorStage::Transformation && letter.commit.is_some();
        if self
            .bound
            .get(&relation.oid)
            .is_some_and(|(bound, doubted)| **bound == *relation && *doubted == doubts_null)
        {
            return Ok(());
        }
        let relation = Arc::new(relation.clone());
        let connector = self.record_builder.connector();
        let mut table = ResolvedTable::read(&self.session, connector, &relation, None).await?;
        if doubts_null {
            table.published_updates = Some(PublishedUpdates::default());
        }
        self.record_builder.bind_resolved(&relation, &table)?;
        self.bound.insert(relation.oid, (relation, doubts_null));
        Ok(())
    }

    /// Waits for what was sent, then notes it: a letter noted too early could be lost.
    async fn note(&mut self) -> Result<(), Failure> {
        if self.sent.is_empty() {
            return Ok(());
        }
        flush(&mut self.audits.producer).await?;
        let sent = std::mem::take(&mut self.sent);
        self.audits.write(&sent).await?;
        self.published += sent.len();
        Ok(())
    }

    async fn is_running(&self) -> Result<bool, Failure> {
        let slot = ReplicationSlot::of(&self.session, self.connector)
            .state()
            .await?;
        Ok(slot.is_some_and(|slot| slot.active_pid.is_some()))
    }

    /// Replays what still comes until the running connector has released every aggregate; how many
    /// it has not.
    async fn hand_over(
        &mut self,
        mut freed: HashSet<Vec<u8>>,
        audit_ends: &EndOffsets,
    ) -> Result<usize, Failure> {
        let mut tail = self.log.follow(audit_ends)?;
        let deadline = Instant::now() + ANSWER;
        let mut asked = false;
        loop {
            hear(&mut tail, &mut freed).await?;
            if freed.is_empty() || self.poison.is_some() {
                return Ok(0);
            }
            if Instant::now() >= deadline {
                return Ok(freed.len());
            }
            if !std::mem::replace(&mut asked, true) {
                let hold = |aggregate: &Vec<u8>| self.audits.hold(&self.connector.name, aggregate);
                let holds: Vec<Audit> = freed.iter().map(hold).collect();
                self.audits.write(&holds).await?;
            }
            self.pass(|found| {
                let aggregate = found.letter.aggregate.as_ref();
                Ok(aggregate.is_some_and(|aggregate| freed.contains(aggregate)))
            })
            .await?;
        }
    }
}

/// Listens for a while; what is released leaves `freed`.
async fn hear(tail: &mut Tail, freed: &mut HashSet<Vec<u8>>) -> Result<(), Failure> {
    let mut end = std::pin::pin!(sleep(LOOK));
    while !freed.is_empty() {
        tokio::select! {
            said = tail.next() => {
                let said = said?;
                if let (Action::Released, Some(aggregate)) = (said.action, said.aggregate) {
                    freed.remove(&aggregate);
                }
            }
            () = &mut end => break,
        }
    }
    Ok(())
}

/// The dead letter keeps a NULL payload, so only its row can provide the payload that an update has set.
fn failure_of(poison: Poison) -> Failure {
    let mut steps = Vec::new();
    if let (PoisonCause::NullPayload, Some(id)) = (poison.cause, &poison.event_id) {
        let id = format!("--id={id}");
        let instruction = "If the event's row has a payload, discard the dead letter";
        steps.push(Step::walpost(instruction, &["dlq", "discard", &id]).manual());
        steps.push(Step::walpost("Then resend the row", &["resend", &id]).manual());
    }
    steps.extend(poison.remedy.as_deref().cloned());
    Failure::poison(poison.to_string()).steps(steps)
}

/// What happened to the row of a letter.
fn operation(body: &Body) -> Operation<'_> {
    let Body::Row {
        operation,
        new: Some(new),
        old,
        ..
    } = body
    else {
        return Operation::Truncate;
    };
    let new = new.as_tuple();
    match operation {
        RowOperation::Insert => Operation::Insert { new },
        RowOperation::Read => Operation::Read { new },
        RowOperation::Update => Operation::Update {
            old: old.as_ref().map(|old| old.as_tuple()),
            new,
        },
        RowOperation::Truncate => Operation::Truncate,
    }
}
