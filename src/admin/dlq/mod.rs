//! Reading, replaying and discarding dead-letter records, also while the connector runs.

mod entry;
mod filter;
mod monitor;
mod repeats;
mod replay;
mod replay_counter;
mod sink;
mod source;
mod turn;

use std::collections::HashSet;
use std::fmt;

pub(crate) use entry::Entry;
pub(crate) use filter::LetterFilter;
pub(crate) use filter::Selection;
pub(crate) use monitor::Monitor;
pub(crate) use turn::EarlierLetters;

use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::record::wall_clock_ms;
use crate::common::text::{counted, rfc3339_millis};
use crate::config::{Config, Connector, DeadLetters, SinkConnector, Worker};
use crate::deadletter::{Action, DiscardedLetters, LetterId, Log};
use crate::mark::mark_published;
use crate::publish::requests::SourceRequests;
use crate::sink::visit_letters;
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

/// Which pending record precedes another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Earlier {
    None,
    SameAggregate,
    SameEvent,
}

/// The pending records that have been read so far.
#[derive(Default)]
struct Predecessors {
    ids: HashSet<LetterId>,
    aggregates: HashSet<Vec<u8>>,
}

impl Predecessors {
    /// Adds the next pending record, and returns what precedes it.
    fn add(&mut self, entry: Entry<'_>) -> Earlier {
        let is_follower = entry
            .aggregate()
            .is_some_and(|key| !self.aggregates.insert(key.to_vec()));
        match (self.ids.insert(entry.id()), is_follower) {
            (false, _) => Earlier::SameEvent,
            (true, true) => Earlier::SameAggregate,
            (true, false) => Earlier::None,
        }
    }

    /// Whether `filter` takes the next pending record. Fails if it names just this record, which must wait
    /// for an earlier one.
    fn admits(
        &mut self,
        filter: &Selection,
        entry: Entry<'_>,
        action: Action,
    ) -> Result<bool, Failure> {
        let is_taken = filter.takes(entry);
        if let Selection::Matching(_) = filter {
            return Ok(is_taken);
        }
        match (is_taken, self.add(entry), action) {
            // An audit record names the event, and so would settle the earlier copy.
            (true, Earlier::SameEvent, _) => Err(Failure::config(
                "an earlier copy of this dead-letter record is pending; replay or discard that copy first",
            )),
            (true, Earlier::SameAggregate, Action::Replayed) => Err(Failure::config(
                "an earlier dead-letter record with the same key is pending; to keep their order, \
                 replay or discard that record first",
            )),
            _ => Ok(is_taken),
        }
    }
}

/// The result of a replay or a discard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Settled {
    Replayed {
        count: usize,
        /// Matching records that remain behind an earlier record of their aggregate.
        blocked: usize,
        /// Further lines of the answer.
        notes: Vec<String>,
    },
    Discarded(DiscardedLetters),
}

impl<'c> Queue<'c> {
    /// The queue of the only connector in `config`.
    pub(crate) fn of(config: &'c Config) -> Result<Self, Failure> {
        Self::of_connector(&config.worker, config.single()?)
    }

    pub(crate) fn of_connector(
        worker: &'c Worker,
        connector: &'c Connector,
    ) -> Result<Self, Failure> {
        if let Connector::Source(source) = connector {
            source.require_outbox("the dead-letter queue (dlq)")?;
        }
        let name = connector.name();
        let queue = log_of(connector).and_then(|(log, topics)| {
            let owner = match connector {
                Connector::Source(source) => Owner::Source((worker, source, topics)),
                Connector::Sink(sink) => Owner::Sink(sink, topics),
                Connector::Reconciliation(_) => return None,
            };
            Some(Self { owner, log })
        });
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
        filter: &Selection,
        all: bool,
        mut visit: impl FnMut(Entry<'_>) -> Result<(), Failure>,
    ) -> Result<u64, Failure> {
        if let Owner::Sink(sink, _) = self.owner {
            visit_letters(sink, &self.log, |found| {
                if (all || found.settled.is_none()) && filter.takes(Entry::Sink(&found)) {
                    visit(Entry::Sink(&found))?;
                }
                Ok(())
            })
            .await?;
            return Ok(0);
        }
        let take = async |found| {
            if filter.takes(Entry::Source(&found)) {
                visit(Entry::Source(&found))
            } else {
                Ok(())
            }
        };
        if all {
            self.log.read(take).await
        } else {
            Ok(self.log.read_pending(take).await?.tally.foreign)
        }
    }

    /// Visits every pending record in order, with its predecessors.
    async fn read_pending(&self, mut visit: impl FnMut(Entry<'_>, Earlier)) -> Result<(), Failure> {
        let mut earlier = Predecessors::default();
        let visit = |entry: Entry<'_>| {
            visit(entry, earlier.add(entry));
            Ok(())
        };
        let all = Selection::Matching(LetterFilter::default());
        self.read(&all, false, visit).await.map(drop)
    }

    /// Fails if `filter` names one record, and that record is not pending or must wait for an earlier one.
    /// A source checks that during its only read of the queue.
    async fn check_turn(&self, filter: &Selection, action: Action) -> Result<(), Failure> {
        if let (Owner::Source(_), _) | (_, Selection::Matching(_)) = (&self.owner, filter) {
            return Ok(());
        }
        let mut earlier = Predecessors::default();
        let mut is_pending = false;
        let all = Selection::Matching(LetterFilter::default());
        self.read(&all, false, |entry| {
            is_pending |= earlier.admits(filter, entry, action)?;
            Ok(())
        })
        .await?;
        is_pending.then_some(()).ok_or_else(|| filter.no_match())
    }

    /// Publishes or applies the matching records. `by` names the user in the audit topic.
    pub(crate) async fn replay(self, filter: &Selection, by: &str) -> Result<Settled, Failure> {
        self.check_turn(filter, Action::Replayed).await?;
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
            Owner::Sink(sink, topics) => sink::replay(sink, topics, filter, by).await,
        }
    }

    /// Discards the matching records. `by` names the user in the audit topic.
    pub(crate) async fn discard(self, filter: &Selection, by: &str) -> Result<Settled, Failure> {
        self.check_turn(filter, Action::Discarded).await?;
        Ok(Settled::Discarded(match self.owner {
            Owner::Source(source) => source::discard(source, &self.log, filter, by).await?,
            Owner::Sink(sink, topics) => sink::discard(sink, topics, filter, by).await?,
        }))
    }
}

fn log_of(connector: &Connector) -> Option<(Log, &DeadLetters)> {
    let (errors, producer) = match connector {
        Connector::Source(source) => (&source.errors, &source.delivery.producer),
        Connector::Sink(sink) => (&sink.errors, &sink.producer),
        Connector::Reconciliation(_) => return None,
    };
    let topics = errors.dead_letters.as_ref()?;
    Some((Log::new(connector.name(), topics, producer), topics))
}

/// The maximum number of dead-letter records in a listing. Further records are only counted.
const MAX_LISTED_RECORDS: usize = 100;

/// A connector's pending dead-letter records, which have been neither replayed nor discarded.
#[derive(Debug, Default, serde::Serialize)]
pub(crate) struct WaitingLetters {
    /// The total number of pending dead-letter records.
    pub(crate) waiting: usize,
    /// Summaries of the oldest pending dead-letter records, without keys and payloads.
    pub(crate) letters: Vec<serde_json::Value>,
    /// The timestamp of the newest pending dead-letter record. A client passes it to a replay or
    /// discard to exclude records that arrived after the listing.
    pub(crate) until: Option<String>,
}

impl WaitingLetters {
    /// Leaves out the aggregate id, which is a key.
    fn add(&mut self, entry: Entry<'_>, earlier: Earlier, may_reorder: bool) {
        self.waiting += 1;
        self.until = self.until.take().max(Some(rfc3339_millis(entry.time_ms())));
        if self.letters.len() == MAX_LISTED_RECORDS {
            return;
        }
        let mut summary = entry.summary();
        if let Some(summary) = summary.as_object_mut() {
            summary.shift_remove("aggregate");
        }
        summary["record"] = entry.record().into();
        summary["age_ms"] = wall_clock_ms()
            .saturating_sub(entry.time_ms())
            .max(0)
            .into();
        summary["blocked"] = (earlier != Earlier::None).into();
        if let Entry::Sink(_) = entry {
            summary["replay_may_reorder"] = (may_reorder && entry.aggregate().is_some()).into();
        }
        self.letters.push(summary);
    }
}

/// Lists the pending records. It reads the whole queue unless a source's monitor names them. Blocks.
///
/// # Errors
/// The dead-letter topic is not configured or cannot be read.
pub(crate) async fn waiting_letters(
    config: &Config,
    requests: &SourceRequests,
) -> Result<WaitingLetters, Failure> {
    let queue = Queue::of(config)?;
    if let Owner::Source(_) = queue.owner
        && let Some(sample) = requests.letter_sample().await
    {
        let mut list = WaitingLetters::default();
        let mut earlier = Predecessors::default();
        for places in [&sample.oldest, &sample.newest] {
            queue.log.read_places(places, &mut |found| {
                let entry = Entry::Source(&found);
                list.add(entry, earlier.add(entry), false);
            })?;
        }
        // Otherwise, the topic has lost records of which the monitor does not know yet.
        if list.waiting == sample.oldest.len() + sample.newest.len() {
            list.waiting = sample.pending;
            return Ok(list);
        }
    }
    let may_reorder =
        matches!(queue.owner, Owner::Sink(sink, _) if crate::sink::replay_may_reorder(sink));
    let mut list = WaitingLetters::default();
    queue
        .read_pending(|entry, earlier| list.add(entry, earlier, may_reorder))
        .await?;
    Ok(list)
}

impl fmt::Display for Settled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Settled::Discarded(discarded) => write!(f, "discarded {}", letters(discarded.count)),
            Settled::Replayed {
                count,
                blocked,
                notes,
            } => {
                write!(f, "replayed {}", letters(*count))?;
                if *blocked > 0 {
                    let left = letters(*blocked);
                    write!(
                        f,
                        "\nleft {left} blocked by earlier records of the same key"
                    )?;
                }
                notes.iter().try_for_each(|note| write!(f, "\n{note}"))
            }
        }
    }
}

/// A replay has selected only records that must wait for earlier ones.
fn all_blocked(count: usize) -> Failure {
    Failure::config(format!(
        "{} behind an earlier one of the same key: replay them all with --key, \
         or discard the earlier record",
        match count {
            1 => "the dead-letter record is blocked".to_owned(),
            count => format!("{count} dead-letter records are blocked"),
        }
    ))
}

pub(crate) fn none() -> Failure {
    Failure::config("no dead letter matches").step(Step::walpost(
        "List every record",
        &["dlq", "list", "--all"],
    ))
}

fn letters(count: usize) -> String {
    counted(count, "dead letter", "dead letters")
}
