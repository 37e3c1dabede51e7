//! Counts delivered records by topic, and counts and logs dropped events and replaced values.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::log::{LogCode, error, warn};
use crate::common::record::{FastMap, Record};
use crate::common::table::Oid;
use crate::config::{InvalidOp, SourceConnector};
use crate::observability::{MarkCause, Telemetry, TopicCounter};
use crate::offset::PossibleLosses;
use crate::publish::context::Context;
use crate::publish::tasks::publication::TableLog;
use crate::records::{
    Dropped, Item, Op, RecordBuilder, Replaced, publishes_changes, unrouted_warning,
};
use crate::source::row::Operation;
use crate::source::tables::StreamedCauses;

/// The minimum time between two log messages about updates of outbox rows.
const UPDATE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Counts records by topic, and adds them to the metrics once their batch is acknowledged.
#[derive(Default)]
pub(super) struct DeliveryCounters {
    index: FastMap<String, usize>,
    topics: Vec<(TopicCounter, TopicCounts)>,
    /// Topics with records in the open batch.
    touched: Vec<usize>,
    /// Records enqueued so far.
    enqueued: u64,
    /// Sealed batches, oldest first: the total enqueued at the end of each, and its counts by topic
    /// index.
    sealed: VecDeque<(u64, Vec<(usize, TopicCounts)>)>,
    /// The open batch's change events.
    operations: OperationCounts,
    /// Like `sealed`, for the batches that have change events.
    sealed_operations: VecDeque<(u64, OperationCounts)>,
}

type OperationCounts = Vec<(Op, u64)>;

/// The values of the label `operation`.
const OPERATIONS: [(Op, &str); 7] = [
    (Op::Read, "read"),
    (Op::Create, "create"),
    (Op::Update, "update"),
    (Op::Delete, "delete"),
    (Op::Tombstone, "tombstone"),
    (Op::Truncate, "truncate"),
    (Op::Message, "message"),
];

/// Marks a connector as one of change events, with a count of 0 for each operation.
pub(crate) fn announce_change_events(telemetry: &Telemetry) {
    telemetry.change_events(OPERATIONS.map(|(_, label)| (label, 0)));
}

/// One topic's counts in a batch.
#[derive(Default)]
struct TopicCounts {
    records: u64,
    bytes: u64,
    unkeyed: u64,
}

impl DeliveryCounters {
    /// The index of a registered topic.
    pub(super) fn find(&self, topic: &str) -> Option<usize> {
        self.index.get(topic).copied()
    }

    pub(super) fn has_topics(&self) -> bool {
        !self.topics.is_empty()
    }

    /// Registers a new topic, and returns its index.
    pub(super) fn add_topic(&mut self, topic: &str, counter: TopicCounter) -> usize {
        let index = self.topics.len();
        self.topics.push((counter, TopicCounts::default()));
        self.index.insert(topic.to_owned(), index);
        index
    }

    /// Counts a record of the topic with this index in the open batch.
    pub(super) fn count(&mut self, topic: usize, record: &Record<'_>) {
        let (_, counts) = &mut self.topics[topic];
        if counts.records == 0 {
            self.touched.push(topic);
        }
        counts.records += 1;
        counts.bytes += record.size() as u64;
        counts.unkeyed += u64::from(record.key.is_none() && record.partition.is_none());
        self.enqueued += 1;
    }

    /// Counts the operation of a record in the open batch.
    pub(super) fn count_operation(&mut self, op: Op) {
        match self.operations.iter_mut().find(|(known, _)| *known == op) {
            Some((_, count)) => *count += 1,
            None => self.operations.push((op, 1)),
        }
    }

    /// Closes the open batch, whose counts then wait for its acknowledgement.
    pub(super) fn seal(&mut self) {
        if self.touched.is_empty() {
            return;
        }
        let mut batch = Vec::with_capacity(self.touched.len());
        for topic in self.touched.drain(..) {
            batch.push((topic, std::mem::take(&mut self.topics[topic].1)));
        }
        self.sealed.push_back((self.enqueued, batch));
        if !self.operations.is_empty() {
            let operations = std::mem::take(&mut self.operations);
            self.sealed_operations
                .push_back((self.enqueued, operations));
        }
    }

    /// Adds the acknowledged batches to the metrics. Only the newest `outstanding` records are
    /// unacknowledged.
    pub(super) fn acknowledged(&mut self, outstanding: u64, telemetry: &Telemetry) {
        let acknowledged = self.enqueued.saturating_sub(outstanding);
        let batches = &mut self.sealed_operations;
        let done = batches.partition_point(|(end, _)| *end <= acknowledged);
        for (op, count) in batches.drain(..done).flat_map(|(_, counts)| counts) {
            let label = OPERATIONS.iter().find(|(known, _)| *known == op);
            telemetry.change_events(label.map(|(_, label)| (*label, count)));
        }
        while let Some((_, batch)) = self.sealed.pop_front_if(|(end, _)| *end <= acknowledged) {
            for (topic, counts) in batch {
                let (counter, _) = &self.topics[topic];
                counter.add(counts.records, counts.bytes);
                counter.add_unkeyed(counts.unkeyed);
            }
        }
    }
}

/// Counts dropped events and replaced values, and logs them at a bounded rate.
pub(super) struct DropReporter {
    connector: Arc<SourceConnector>,
    table_log: TableLog,
    losses: PossibleLosses,
    /// OIDs of the unrouted tables that were reported to `table_log`.
    unrouted: HashSet<Oid>,
    /// Dropped events that are not in the metrics yet, by reason.
    dropped: Vec<(Dropped, u64)>,
    /// The changes that have outdated a topic, and that have not marked their tables yet.
    pub(super) causes: StreamedCauses,
    updates: u64,
    last: Option<Instant>,
    /// The columns that have been warned about, with their table.
    warned_columns: HashSet<(String, Arc<str>, Replaced)>,
}

impl DropReporter {
    pub(super) fn new(context: &Context) -> Self {
        Self {
            connector: Arc::clone(&context.connector),
            table_log: context.table_log.clone(),
            losses: context.losses.clone(),
            unrouted: HashSet::new(),
            dropped: Vec::new(),
            causes: StreamedCauses::new(),
            updates: 0,
            last: None,
            warned_columns: HashSet::new(),
        }
    }

    /// Adds a batch's dropped events and replaced values to the metrics, and logs the first replacement
    /// in each column.
    pub(super) fn report(&mut self, telemetry: &Telemetry, record_builder: &mut RecordBuilder) {
        for (reason, count) in self.dropped.drain(..) {
            // The other reasons concern no event, or one that the configuration asks to drop.
            if reason == Dropped::NotRouted {
                self.losses.add_skipped_events(label(reason), count);
            } else {
                telemetry.dropped(label(reason), count);
            }
        }
        let notices = record_builder.take_notices();
        let replaced = [("value", notices.values), ("timestamp", notices.times)];
        for (what, count) in replaced.into_iter().chain(record_builder.take_losses()) {
            if count > 0 {
                telemetry.replaced(what, count);
            }
        }
        for notice in &notices.kept {
            let warning = match notice.what { Replaced::Value => { Diagnostic::new("a value is published as null, because it cannot be converted to its column's Connect schema \
                     (see event.converting.failure.handling.mode), or is an unchanged TOAST value whose type has \
                     no placeholder").step(Step::walpost("Show the remedy for TOAST values", &["check"]))
                }
                Replaced::Time => {
                    Diagnostic::new("an event's timestamp is out of range, record.timestamp applies instead, see \
                     event.timestamp.strict")
                }
            };
            let column = (
                notice.table.clone(),
                Arc::clone(&notice.column),
                notice.what,
            );
            if self.warned_columns.insert(column) {
                warn!(
                    LogCode::ValueReplaced,
                    table = notice.table,
                    column = &*notice.column,
                    event = notice.event_id,
                    lsn = %notice.lsn,
                    message = warning.as_field()
                );
            }
        }
    }

    /// Counts a dropped event, and logs unrouted tables and updates of outbox rows.
    pub(super) fn dropped(&mut self, item: &Item<'_>, dropped: Dropped) {
        match self.dropped.iter_mut().find(|(known, _)| *known == dropped) {
            Some((_, count)) => *count += 1,
            None => self.dropped.push((dropped, 1)),
        }
        if let (Dropped::NotRouted, Item::Change(change)) = (dropped, item)
            && self.unrouted.insert(change.relation.oid)
        {
            self.table_log.warn_once(
                LogCode::TableNotRouted,
                unrouted_warning(&self.connector, &change.relation.name),
            );
        }
        if let Item::Change(change) = item
            && matches!(change.operation, Operation::Truncate)
            && publishes_changes(&self.connector, &change.relation.name)
        {
            self.causes
                .insert((change.relation.oid, MarkCause::Truncated), change.lsn);
            let warning = Diagnostic::new(format!("a TRUNCATE of {} is not published, because of skipped.operations or a transform, so \
                 consumers keep its rows", change.relation.name))
            .step(Step::walpost("If the table has a key, delete them", &["verify", "--repair"]));
            self.table_log
                .warn_once(LogCode::RowsChangedWithoutEvents, warning);
        }
        let Dropped::Update(how @ (InvalidOp::Warn | InvalidOp::Error)) = dropped else {
            return;
        };
        self.updates += 1;
        if self
            .last
            .is_some_and(|last| last.elapsed() < UPDATE_LOG_INTERVAL)
        {
            return;
        }
        let text = "an UPDATE of an outbox row is not published, see table.op.invalid.behavior";
        if how == InvalidOp::Warn {
            warn!(LogCode::OutboxRowUpdated, updates = self.updates, "{text}");
        } else {
            error!(LogCode::OutboxRowUpdated, updates = self.updates, "{text}");
        }
        self.updates = 0;
        self.last = Some(Instant::now());
    }
}

fn label(dropped: Dropped) -> &'static str {
    match dropped {
        Dropped::Update(_) => "update",
        Dropped::Delete => "delete",
        Dropped::Truncate => "truncate",
        Dropped::Skipped => "skipped",
        Dropped::Prefix => "prefix",
        Dropped::Filtered => "filtered",
        Dropped::NotRouted => "not_routed",
    }
}
