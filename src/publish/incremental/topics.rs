//! Watches the topics of the tables: a recreated one marks its tables, and added partitions show in the status.
//!
//! The producer looks up only the topics that get records, so the others are looked up here.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use tracing::info;

use super::IncrementalSnapshots;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::log::{LogCode, warn};
use crate::config::{ChangeTransform, SourceConnector, TransformKind, table_expression};
use crate::kafka::TopicLedger;
use crate::observability::{UnusedPartitions, UnusedPartitionsStatus};
use crate::producer::TopicProbe;
use crate::publish::new_topic_settings;
use crate::publish::partitioning::{NAMED_TOPICS, has_key, topic_of};
use crate::publish::timer::Timer;
use crate::source::tables::{CapturedTable, CapturedTables, snapshot_exclusion};

const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct TableTopics {
    ledger: TopicLedger,
    probe: TopicProbe,
    /// The topics of the listed tables, unless they depend on the row.
    listed: BTreeSet<String>,
    /// Those of them whose records have a key.
    keyed: BTreeSet<String>,
    /// Whether the topic of some table depends on the row.
    has_unlisted: bool,
    lookup_at: Instant,
    timer: Timer,
    /// Whether tables were marked for a recreated topic, and no offset has those marks yet.
    has_unstored_marks: bool,
}

impl TableTopics {
    pub(super) fn new(ledger: TopicLedger, probe: TopicProbe) -> Self {
        Self {
            ledger,
            probe,
            listed: BTreeSet::new(),
            keyed: BTreeSet::new(),
            has_unlisted: false,
            lookup_at: Instant::now() + LOOKUP_INTERVAL,
            timer: Timer::new(),
            has_unstored_marks: false,
        }
    }

    /// Starts the lookups that are due, until the ledger changes. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        loop {
            tokio::select! {
                biased;
                () = self.timer.until(Some(self.lookup_at)) => {}
                () = self.ledger.changed() => return,
            }
            self.look_up();
        }
    }

    fn look_up(&mut self) {
        self.lookup_at = Instant::now() + LOOKUP_INTERVAL;
        self.ledger.forget_deleted(&self.listed);
        let mut topics = self.ledger.names();
        topics.extend(self.listed.iter().cloned());
        if !topics.is_empty() {
            self.probe.refresh(self.ledger.clone(), topics);
        }
    }

    /// Takes the topics from a listing of the `tables`, and looks them up at once if some are new.
    fn follow(&mut self, connector: &SourceConnector, tables: &[CapturedTable]) {
        let earlier = std::mem::take(&mut self.listed);
        self.keyed.clear();
        self.has_unlisted = false;
        for table in tables {
            let Some(topic) = topic_of(connector, table) else {
                self.has_unlisted |= table.has_change_events;
                continue;
            };
            if has_key(table) {
                self.keyed.insert(topic.clone());
            }
            self.listed.insert(topic);
        }
        if !self.listed.is_subset(&earlier) {
            self.look_up();
        }
    }

    pub(super) fn unused_partitions(&self, connector: &SourceConnector) -> UnusedPartitionsStatus {
        let names_partitions = connector.routing.transforms.iter().any(|transform| {
            matches!(
                transform.kind,
                TransformKind::Change(ChangeTransform::Partition(_))
            )
        });
        if names_partitions {
            return UnusedPartitionsStatus::default();
        }
        let topics: Vec<UnusedPartitions> = self
            .ledger
            .grown_topics()
            .into_iter()
            .filter(|topic| {
                self.keyed.contains(&topic.name)
                    || (self.has_unlisted && !self.listed.contains(&topic.name))
            })
            .map(|topic| UnusedPartitions {
                topic: topic.name,
                used: topic.key_partitions,
                partitions: topic.partitions,
            })
            .collect();
        if topics.is_empty() {
            return UnusedPartitionsStatus::default();
        }
        let named = topics
            .iter()
            .take(NAMED_TOPICS)
            .map(|unused| unused.topic.as_str());
        let steps = new_topic_settings(connector, named);
        UnusedPartitionsStatus { topics, steps }
    }
}

impl IncrementalSnapshots {
    pub(super) fn on_topics_changed(&mut self) {
        let ledger = &self.topics.ledger;
        if ledger.is_unstored() {
            self.store.write_requests().add();
        }
        self.cycle.must_list |= !ledger.recreated_topics().is_empty();
        self.report();
    }

    /// After a listing, marks the tables whose topics were created again as lacking rows.
    pub(super) fn follow_topics(&mut self, captured: &CapturedTables) {
        self.topics.follow(&self.connector, &captured.tables);
        for topic in self.topics.ledger.recreated_topics() {
            let is_listed = self.topics.listed.contains(&topic);
            for table in &captured.tables {
                let writes_to_it = match topic_of(&self.connector, table) {
                    Some(own) => own == topic,
                    None => table.has_change_events && !is_listed,
                };
                if writes_to_it {
                    self.on_topic_recreated(table, &topic);
                }
            }
            self.topics.ledger.on_marked(&topic);
            self.topics.has_unstored_marks = true;
            self.store_marks();
            self.checkpoints.store_before_publishing();
        }
    }

    fn on_topic_recreated(&mut self, table: &CapturedTable, topic: &str) {
        let summary = format!(
            "topic {topic:?} was deleted and created again, so it may lack the existing rows of {}",
            table.label
        );
        if let Some(property) = snapshot_exclusion(&self.connector, table) {
            info!("{summary}; {property} rules out a snapshot");
            return;
        }
        self.queue.known.mark_recreated_topic(table.origin.oid);
        // The copy of an empty table's topic in another cluster looks like a new topic too.
        if table
            .definition
            .live_rows
            .max(table.estimated_rows.unwrap_or(0))
            == 0
        {
            info!("{summary}; the table seems to be empty");
            return;
        }
        let warning = Diagnostic::new(summary).step(Step::walpost(
            "Unless a snapshot of the table follows by itself, take one",
            &["snapshot", "--table", &table_expression(&table.label)],
        ));
        warn!(
            LogCode::RowsChangedWithoutEvents,
            message = warning.as_field()
        );
    }

    /// Lets the ledger forget the recreated topics once an offset has the marks of their tables.
    pub(super) fn on_topic_marks_stored(&mut self) {
        if self.topics.has_unstored_marks && self.checkpoints.allow_publishing() {
            self.topics.has_unstored_marks = false;
            self.topics.ledger.on_marks_stored();
        }
    }
}
