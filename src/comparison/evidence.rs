//! Gathers what the decision needs to know about tables, topics and keys.

use std::collections::{HashMap, HashSet};

use super::decision::{Evidence, Gap, Rules, TableRules};
use super::fingerprints::Fingerprints;
use super::letters::LetteredEvent;
use super::{Comparison, letters};
use crate::common::error::Failure;
use crate::config::SnapshotMode;
use crate::config::internal::SourceConnector;
use crate::offset::{Checkpoint, Horizon, Sample, Scope};
use crate::producer::creation_group;
use crate::source::{ComparedTable, Condition, Selection, counted_changes};

/// The most ids in one statement.
const IDS_AT_ONCE: usize = 50_000;

impl TableRules {
    pub(super) fn of(table: &ComparedTable) -> Self {
        Self {
            time_is_local: table.columns.time_is_local,
            ..Self::default()
        }
    }
}

impl Evidence {
    /// What the configuration tells, for a comparison of so many tables.
    pub(super) fn of(connector: &SourceConnector, tables: usize) -> Self {
        let setting = |name| {
            connector
                .delivery
                .producer
                .get(name)
                .map(|text| text.trim())
        };
        Self {
            is_exactly_once: connector.delivery.exactly_once.is_some(),
            skips_existing_rows: connector.snapshot.mode == SnapshotMode::NoData,
            skips_poison: connector.errors.tolerate && connector.errors.dead_letters.is_none(),
            max_request_bytes: setting("max.request.size").and_then(|text| text.parse().ok()),
            compresses: setting("compression.type").is_some_and(|codec| codec != "none"),
            published: vec![None; tables],
            ..Self::default()
        }
    }

    pub(super) fn add_letters(&mut self, letters: Vec<LetteredEvent>) {
        for letter in letters {
            self.letters.entry(letter.key()).or_default().push(letter);
        }
    }
}

impl Comparison {
    /// The rules for verifying `table`, whose server has the history that `horizon` describes.
    pub(super) async fn table_rules(
        &mut self,
        table: &ComparedTable,
        horizon: &Horizon,
        pending_from: Option<u64>,
    ) -> Result<TableRules, Failure> {
        let mut gap = Gap {
            witness: horizon.witnesses_of(&table.label).last().cloned(),
            ..Gap::default()
        };
        // A time column reveals updates by itself.
        if let Some(witness) = gap
            .witness
            .as_ref()
            .filter(|_| table.columns.time.is_none())
        {
            gap.row = self.router.reader.find_row(table, &witness.id).await?;
        }
        let dates = (
            horizon.samples.clone(),
            &horizon.checkpoints[..],
            horizon.scope,
        );
        let mut rules = self.rules_with(table, gap, dates).await?;
        // Background verification knows when a table was last updated. Marking updates every row.
        if let Some(verified) = horizon
            .verified
            .as_ref()
            .filter(|_| table.unsent_condition.is_none())
            && let Some(baseline) = verified.baseline
            && (rules.activity.has_updates || baseline.updates > Some(0))
        {
            let counted = counted_changes(&self.router.session, &verified.members).await?;
            let has_later =
                rules.activity.has_updates && baseline.changes_until(counted).0 != Some(0);
            rules.activity.limit_updates(baseline.updated_below);
            rules.activity.has_updates = has_later;
            rules.note_updated_witness();
        }
        rules.pending_from = pending_from;
        Ok(rules)
    }

    /// Takes the samples, checkpoints and scope that hold on this server.
    pub(super) async fn rules_with(
        &mut self,
        table: &ComparedTable,
        gap: Gap,
        (samples, checkpoints, scope): (Vec<Sample>, &[Checkpoint], Scope),
    ) -> Result<TableRules, Failure> {
        let mut rules = TableRules::of(table);
        rules.gap = gap;
        rules.samples = samples;
        rules.activity = self.router.reader.activity(table, None).await?;
        // Marking updates every row, but these rows can be told by their marker.
        rules.activity.has_updates &= table.unsent_condition.is_none();
        rules.set_dates(checkpoints, scope);
        Ok(rules)
    }

    /// Whether the last scan must be repeated, because a broker has wrongly called a topic unknown.
    pub(super) async fn has_missed_topic(
        &mut self,
        absent: &Fingerprints,
        tables: &[TableRules],
    ) -> Result<bool, Failure> {
        let names = self.router.topic_names().to_vec();
        if absent.is_empty() || names.iter().all(|name| self.topics.exists(name)) {
            return Ok(false);
        }
        let mut needed = HashSet::new();
        self.for_each_row(|row, _| {
            let record = row.record().filter(|_| !tables[row.table].is_pending(row));
            needed.extend(record.map(|record| record.topic));
        })
        .await?;
        let needed = needed.into_iter().map(|index| names[index].clone());
        let unknown = needed.filter(|name| !self.topics.exists(name)).collect();
        self.topics.wait_for_any(unknown).await
    }

    pub(super) async fn gather_evidence(
        &mut self,
        absent: &Fingerprints,
        tables: &[TableRules],
        rules: &Rules,
    ) -> Result<Evidence, Failure> {
        let connector = &self.connector;
        let names = self.router.topic_names().to_vec();
        let mut evidence = Evidence::of(connector, tables.len());
        evidence.topics = self.topics.describe(&names, &rules.checkpoints).await?;
        for (name, topic) in names.iter().zip(&mut evidence.topics) {
            topic.compacted_until_ms = rules.compacted_until_ms.get(name).copied();
            topic.has_lost_records = rules.lost_topics.contains(name);
            let group = creation_group(connector.delivery.topic_creation.as_ref(), name)?;
            let policy = group
                .as_ref()
                .and_then(|it| it.settings.get("cleanup.policy"));
            topic.will_be_compacted =
                topic.partitions.is_empty() && policy.is_some_and(|it| it.contains("compact"));
        }
        evidence.add_letters(letters::read(connector, &self.tables).await?);
        let mut keys = HashSet::new();
        let mut topics = HashSet::new();
        self.for_each_row(|row, _| {
            if row.is_published(absent) {
                evidence.add_published(row);
            } else if let Some(record) = row.record().filter(|_| !tables[row.table].is_pending(row))
                && (rules.publishes || evidence.topics[record.topic].may_be_compacted)
            {
                keys.extend(record.key);
                topics.extend(record.key.map(|_| record.topic));
            }
        })
        .await?;
        // Only the whole log shows where compaction has left holes.
        let may_be_compacted = |topic: &usize| evidence.topics[*topic].may_be_compacted;
        let reads_all = rules.is_recovery && topics.iter().any(may_be_compacted);
        let from_ms = self.topics.last_start_ms.filter(|_| !reads_all);
        let topics = topics
            .into_iter()
            .map(|index| names[index].clone())
            .collect();
        let mut found = self.topics.last_records(topics, from_ms, keys).await?;

        let events = found.iter().filter_map(|(_, _, event)| event.as_ref());
        let ids: Vec<String> = events.map(|(id, _)| id.clone()).collect();
        let mut rows = HashMap::new();
        for ids in ids.chunks(IDS_AT_ONCE) {
            let with_ids = |selection: &Selection| Selection {
                conditions: vec![Condition::IdIn(ids.to_vec())],
                ..selection.clone()
            };
            let selections: Vec<_> = self.selections.iter().map(with_ids).collect();
            let reading = self.router.read(&selections, |row, _| {
                rows.extend(
                    row.record()
                        .map(|one| (one.fingerprint, (row.table, row.order))),
                );
            });
            reading.await?;
        }
        for (key, mut record, event) in found.drain(..) {
            record.row = event.and_then(|(_, fingerprint)| rows.get(&fingerprint).copied());
            evidence.last_records.entry(key).or_default().push(record);
        }
        Ok(evidence)
    }
}
