//! Judges the status by comparing the tables with the topics that the connector's file names.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::deleted_events::DeletedEvents;
use super::deployment::Deployment;
use super::growth::Growth;
use super::plan::Operation;
use super::tables::{CHANGE_TABLES, Load, POISON_NUMBERS_FROM, Tables};
use crate::support::advice::{Step, describe};
use crate::support::table_oracle::problems;
use crate::support::{Record, Tail};

/// The codes of the problems that say what may be missing.
const LOSS_CODES: [&str; 7] = [
    "events_missing",
    "events_may_be_missing",
    "existing_rows_unverified",
    "rows_deleted_before_publication",
    "event_dead_lettered",
    "topics_may_differ",
    "rows_changed_without_events",
];

/// The code of a problem that explains only the absence of a poison event.
const SKIP_CODE: &str = "event_dropped";

/// The `n` of each row, by table and id.
type Rows = BTreeMap<String, i64>;

#[derive(Default)]
pub(super) struct Oracle {
    /// The operations since the status was last well.
    operations: Vec<Operation>,
    /// One of those operations has left the database without a slot.
    has_lost_slot: bool,
    /// The operations since the connector last streamed; `None` if it never has.
    since_stream: Option<Vec<Operation>>,
    /// One of the operations has renamed the database at a time when the slot cannot prove that it is the same.
    has_unprovable_rename: bool,
    /// An operation of the round can leave a row of change events unpublished until an operator acts.
    may_need_repair: bool,
    pub(super) deleted_events: DeletedEvents,
    /// The records that were delivered and have expired, each partition's in their order.
    pub(super) expired: Vec<Record>,
    /// The rows that were marked as sent when their topic was deleted. No snapshot publishes them again.
    pub(super) sent_before_wipe: BTreeSet<String>,
    growth: Growth,
    /// The keys that a connector which has started over has found in its topics without a row.
    inherited_orphans: Vec<String>,
    /// How many of the first events may be out of order. `None` while a snapshot or a step can add to them.
    unordered_events: Option<usize>,
}

impl Oracle {
    pub(super) fn note_stream(&mut self, load: &Load) {
        self.unordered_events
            .get_or_insert_with(|| load.lock_order().len());
        self.deleted_events.note_stream();
        self.since_stream = Some(Vec::new());
    }

    /// `earlier_events` were written before the growth began, at which time the connector streamed.
    pub(super) fn note_growth(&mut self, growth: Growth, earlier_events: usize) {
        self.unordered_events.get_or_insert(earlier_events);
        self.growth = growth;
    }

    pub(super) fn note_operation(&mut self, operation: Operation, has_slot: bool) {
        self.operations.push(operation);
        self.has_lost_slot |= !has_slot;
        self.may_need_repair |= !is_corrected_by_itself(operation);
        if self.can_lead_to_snapshot(operation) {
            self.unordered_events = None;
        }
        // docs/offsets-reference.md names these limits: an unfinished first snapshot, and a new host as well.
        self.has_unprovable_rename |= match &mut self.since_stream {
            Some(operations) => {
                operations.push(operation);
                operations.contains(&Operation::RenameDatabase)
                    && operations.contains(&Operation::NewHost)
            }
            None => operation == Operation::RenameDatabase,
        };
        self.deleted_events.note_operation(operation);
        if operation == Operation::WipeKafka {
            self.expired.clear();
            self.growth = Growth::default();
        }
    }

    /// A connector takes a snapshot only without an offset.
    fn can_lead_to_snapshot(&self, operation: Operation) -> bool {
        let has_other_name = self
            .operations
            .iter()
            .any(|operation| matches!(operation, Operation::Rename | Operation::NewPrefix));
        matches!(operation, Operation::Reset | Operation::WipeKafka)
            || (has_other_name && self.has_lost_slot)
    }

    /// The stream has passed over events, and may deliver later ones of their keys before anyone recovers them.
    /// From then on, no step can publish them in their order.
    pub(super) fn note_skipped_events(&mut self) {
        self.unordered_events = None;
    }

    /// With these steps, the operator accepts that events arrive after later ones of their keys.
    pub(super) fn note_step(&mut self, step: &Step) {
        self.deleted_events.note_step(step);
        let accepts_disorder = ["--force", "--repair", "snapshot."]
            .iter()
            .any(|part| step.text.contains(part));
        if accepts_disorder {
            self.unordered_events = None;
        }
    }

    /// Panics unless each key's events have first arrived in the order of their commits. Returns whether it has
    /// compared any.
    pub(super) fn judge_order(&mut self, deployment: &Deployment<'_>, load: &Load) -> bool {
        let order = load.lock_order();
        let unordered = *self.unordered_events.get_or_insert(order.len());
        let mut seen = BTreeSet::new();
        let mut last_places = BTreeMap::new();
        let present = read(deployment);
        let mut records: Vec<&Record> = self.expired.iter().chain(&present).collect();
        self.growth.sort_by_arrival(&mut records);
        for record in records {
            let n = number(record);
            let place = order[unordered..].iter().position(|other| *other == n);
            if let Some(place) = place
                && seen.insert(n)
                && let Some(last) = last_places.insert(record.key_text().to_owned(), place)
            {
                let later = order[unordered + last];
                assert!(
                    last < place,
                    "event {n} has arrived after event {later}, which was committed later"
                );
            }
        }
        !seen.is_empty()
    }

    /// Panics unless an operation explains a stop, a warning or a recovery.
    pub(super) fn expect_cause(&self, alarm: &str) {
        let has_cause = !self.operations.iter().copied().all(is_harmless);
        assert!(
            has_cause || self.has_unprovable_rename,
            "a false alarm: {alarm}"
        );
    }

    /// Panics if Kafka differs from the tables, and `status` does not say so. Returns what differs, with the status's
    /// problems. The writers must have stopped, and the connector must have confirmed their last commit.
    pub(super) fn judge(
        &mut self,
        deployment: &mut Deployment<'_>,
        status: &Value,
    ) -> Option<String> {
        let rows = rows(deployment);
        let topics = deployment.event_topics();
        let present = read(deployment);
        let delivered = self
            .expired
            .iter()
            .filter(|record| topics.contains(&record.topic))
            .chain(&present);
        if deployment.plan.tables == Tables::Outbox {
            compare_payloads(deployment, delivered.clone());
        }
        let (published, orphans) = match deployment.plan.tables {
            // An outbox event whose commit a restore has lost cannot be withdrawn.
            Tables::Outbox => (outbox_events(delivered), Vec::new()),
            // A key whose records have all expired needs no delete.
            Tables::ChangeEvents => (
                folded_changes(delivered),
                self.new_orphans(&rows, &folded_changes(present.iter())),
            ),
        };
        let mut missing = Vec::new();
        let mut skipped = Vec::new();
        for (id, n) in &rows {
            match published.get(id) {
                Some(other) if other == n => {}
                Some(other) => missing.push(format!("{id}, which has {other} instead of {n}")),
                None if self.sent_before_wipe.contains(id) => {}
                None if n.unsigned_abs() >= POISON_NUMBERS_FROM => skipped.push(id),
                None => missing.push(id.clone()),
            }
        }
        for id in self.deleted_events.ids() {
            if !published.contains_key(id) {
                missing.push(format!("{id}, whose row is deleted"));
            }
        }
        self.deleted_events.note_judgement();
        let problems = problems(status);
        let has_code = |code: &str| problems.iter().any(|problem| problem["code"] == code);
        let has_loss = !missing.is_empty() || !orphans.is_empty();
        let mut report = format!(
            "the status is {}, and Kafka lacks {} rows {:?} and {} poison events, and keeps {} deleted rows {:?}",
            status["verdict"]["headline"],
            missing.len(),
            &missing[..missing.len().min(5)],
            skipped.len(),
            orphans.len(),
            &orphans[..orphans.len().min(5)],
        );
        for problem in problems {
            report += &format!("\n  {}", describe(problem));
        }
        assert!(
            deployment.plan.tables == Tables::Outbox || self.may_need_repair || missing.is_empty(),
            "walpost has not published every row by itself: {report}"
        );
        let is_explained = !has_loss && (skipped.is_empty() || has_code(SKIP_CODE));
        assert!(
            is_explained || LOSS_CODES.into_iter().any(has_code),
            "{report}"
        );
        if problems.is_empty() && status["connectors"][0]["recoveries"]["last"].is_null() {
            self.operations.clear();
            self.has_lost_slot = false;
            self.has_unprovable_rename = false;
        }
        (has_loss || !skipped.is_empty()).then_some(report)
    }

    /// The keys of change events that have neither a row nor a delete.
    fn new_orphans(&mut self, rows: &Rows, published: &Rows) -> Vec<String> {
        let mut orphans = Vec::from_iter(published.keys().cloned());
        orphans.retain(|key| !rows.contains_key(key));
        // With neither a slot nor an offset, a connector starts over, and knows nothing of earlier records.
        let has_lost_offset = self
            .operations
            .iter()
            .any(|operation| matches!(operation, Operation::Rename | Operation::Reset));
        if self.has_lost_slot && has_lost_offset {
            self.inherited_orphans.clone_from(&orphans);
        }
        orphans.retain(|key| !self.inherited_orphans.contains(key));
        orphans
    }
}

/// Whether the connector must resume after it without a step or a recovery.
fn is_harmless(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::Kill | Operation::Crash | Operation::RenameDatabase | Operation::NewHost
    )
}

/// Whether a connector for change events that streams again must publish every row after it, whatever its status says.
fn is_corrected_by_itself(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::Kill
            | Operation::Crash
            | Operation::Rename
            | Operation::Reset
            | Operation::NewPrefix
            | Operation::WipeKafka
    )
}

fn rows(deployment: &mut Deployment<'_>) -> Rows {
    let query = match deployment.plan.tables {
        Tables::Outbox => "select id::text, (payload ->> 'n')::bigint from outbox".to_owned(),
        Tables::ChangeEvents => CHANGE_TABLES
            .map(|table| format!("select '{table} ' || id, n from {table}"))
            .join(" union all "),
    };
    let rows = deployment.client.query(&query, &[]).unwrap();
    rows.iter().map(|row| (row.get(0), row.get(1))).collect()
}

pub(super) fn read(deployment: &Deployment<'_>) -> Vec<Record> {
    let topics = deployment.event_topics();
    let topics = Vec::from_iter(topics.iter().map(String::as_str));
    Tail::new(&deployment.kafka.bootstrap(), &topics).drain_existing()
}

/// The `n` of an outbox event. Every committed row has it, so a record without it has been altered.
fn number(record: &Record) -> u64 {
    assert!(record.value.is_some(), "an event has become a tombstone");
    record.json()["n"].as_u64().unwrap()
}

/// Panics unless each record, also a duplicate, has the payload that its transaction has committed.
fn compare_payloads<'a>(
    deployment: &mut Deployment<'_>,
    records: impl Iterator<Item = &'a Record>,
) {
    let query = "select id::text, payload::text from outbox";
    let rows = deployment.client.query(query, &[]).unwrap();
    let payloads: BTreeMap<&str, &str> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
    for record in records {
        let n = number(record);
        let published = record.json();
        assert!(
            published["draft"].is_null(),
            "event {n} was published as it was inserted, without its update"
        );
        if let Some(payload) = payloads.get(record.header("id").unwrap()) {
            let committed: Value = serde_json::from_str(payload).unwrap();
            assert!(published == committed, "event {n} differs from its row");
        }
    }
}

fn outbox_events<'a>(records: impl Iterator<Item = &'a Record>) -> Rows {
    let mut rows = Rows::new();
    for record in records {
        let id = record.header("id").unwrap().to_owned();
        rows.insert(id, number(record).try_into().unwrap());
    }
    rows
}

/// Keeps the last record of each key, as compaction would.
fn folded_changes<'a>(records: impl Iterator<Item = &'a Record>) -> Rows {
    let mut rows = Rows::new();
    for record in records {
        let (_, table) = record.topic.rsplit_once('.').unwrap();
        let key: Value = serde_json::from_str(record.key_text()).unwrap();
        let id = format!("{table} {}", key["id"]);
        let value = record.value.as_ref().map(|_| record.json());
        match value.and_then(|value| value["after"]["n"].as_i64()) {
            Some(n) => rows.insert(id, n),
            None => rows.remove(&id),
        };
    }
    rows
}
