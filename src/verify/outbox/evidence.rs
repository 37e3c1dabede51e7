//! Gathers what the decision needs to know about tables, topics and keys.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::background::known_missing;
use super::bounded::{HashFilter, HashRange, RangeMap};
use super::decision::{Evidence, Gap, LastRecord, Rules, TableRules};
use super::fingerprints::Fingerprints;
use super::letters::LetteredEvent;
use super::rows::{Row, RowRouter};
use super::topics::LastOfKey;
use super::{Comparison, last_routing_change, letters};
use crate::common::error::Failure;
use crate::config::{SnapshotMode, SourceConnector};
use crate::kafka::BrokerSettings;
use crate::offset::{Checkpoint, Horizon, RowScope, XminSample};
use crate::producer::creation_group;
use crate::source::{ComparedTable, Condition, Selection, counted_changes};

/// The most event ids that one SQL statement looks up.
const IDS_AT_ONCE: usize = 50_000;

/// The most keys in one round of a [`KeySearch`]: about 30 MB.
const KEYS_AT_ONCE: usize = 57_000;

impl TableRules {
    pub(super) fn of(table: &ComparedTable) -> Self {
        Self {
            time_is_local: table.columns.time_is_local,
            ..Self::default()
        }
    }

    /// Collects what verification needs to estimate when the rows of `table` were committed: the
    /// table's statistics, and the transaction history that the stored offset has in `horizon`.
    pub(super) async fn for_verification(
        comparison: &mut Comparison,
        table: &ComparedTable,
        horizon: &Horizon,
    ) -> Result<Self, Failure> {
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
            gap.row = comparison
                .router
                .reader
                .find_row(table, &witness.id)
                .await?;
        }
        let mut rules = Self::with_dates(
            comparison,
            table,
            gap,
            horizon.samples.clone(),
            &horizon.checkpoints,
            horizon.scope,
        )
        .await?;
        // Background verification knows when a table was last updated. Marking updates every row.
        if let Some(verified) = horizon
            .verified
            .as_ref()
            .filter(|_| table.unsent_condition.is_none())
            && let Some(baseline) = verified.baseline
            && (rules.activity.has_updates || baseline.updates > Some(0))
        {
            let counted = counted_changes(&comparison.router.session, &verified.members).await?;
            let has_later =
                rules.activity.has_updates && baseline.updates_until(counted) != Some(0);
            rules.activity.limit_updates(baseline.updated_below);
            rules.activity.has_updates = has_later;
            rules.note_updated_witness();
        }
        Ok(rules)
    }

    /// Reads the update and delete statistics of `table`, and combines them with the stored history
    /// from which the commit times of its rows are estimated. The transaction ids in `samples`,
    /// `checkpoints` and `scope` must be valid on this server.
    pub(super) async fn with_dates(
        comparison: &mut Comparison,
        table: &ComparedTable,
        gap: Gap,
        samples: Vec<XminSample>,
        checkpoints: &[Checkpoint],
        scope: RowScope,
    ) -> Result<Self, Failure> {
        let mut rules = Self::of(table);
        rules.gap = gap;
        rules.samples = samples;
        rules.activity = comparison.router.reader.activity(table, None).await?;
        rules.set_dates(checkpoints, scope);
        // Marking updates every row, also that of the last delivered event, but these rows can be told by their marker.
        rules.activity.has_updates &= table.unsent_condition.is_none();
        Ok(rules)
    }
}

impl Rules {
    /// The rules for verifying rows, from what the stored offset says about the connector and its topics.
    pub(super) fn for_verification(connector: &SourceConnector, horizon: &Horizon) -> Self {
        let verified = horizon.verified.as_ref();
        Self {
            known_missing: known_missing(verified),
            lost_topics: verified
                .and_then(|it| Some(it.missing.as_ref()?.lost_topics.clone()))
                .unwrap_or_default(),
            compacted_until_ms: verified
                .map(|it| it.compacted_until_ms())
                .unwrap_or_default(),
            scope: horizon.scope,
            rerouted: last_routing_change(connector, horizon),
            checkpoints: horizon.checkpoints.clone(),
            ..Self::default()
        }
    }
}

impl Evidence {
    /// The evidence that follows from the connector's configuration alone, for a comparison of `tables`
    /// tables.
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

/// Reads the topic settings, dead letters and published rows that may explain the `absent` records. The
/// returned search adds the last records of the wanted rows' keys.
pub(super) async fn gather_evidence(
    comparison: &mut Comparison,
    absent: &Fingerprints,
    tables: &[TableRules],
    rules: &Rules,
    is_wanted: impl Fn(&Row) -> bool,
) -> Result<(Evidence, KeySearch), Failure> {
    let connector = &comparison.connector;
    let names = comparison.router.topic_names().to_vec();
    let mut evidence = Evidence::of(connector, tables.len());
    evidence.topics = comparison
        .topics
        .describe(&names, &rules.checkpoints)
        .await?;
    let may_create_topic = rules.publishes
        && evidence
            .topics
            .iter()
            .any(|topic| topic.partitions.is_empty());
    let broker = if may_create_topic {
        comparison.topics.broker_settings().await?
    } else {
        BrokerSettings::default()
    };
    for (name, topic) in names.iter().zip(&mut evidence.topics) {
        topic.compacted_until_ms = rules.compacted_until_ms.get(name).copied();
        topic.has_lost_records = rules.lost_topics.contains(name);
        let group = creation_group(connector.delivery.topic_creation.as_ref(), name)?;
        let overrides = group.map(|group| group.settings).unwrap_or_default();
        // Many principals may not read the broker's settings. Kafka's own default is not to compact.
        topic.will_be_compacted = topic.partitions.is_empty()
            && broker.new_topic(&overrides).is_compacted() == Some(true);
    }
    evidence.add_letters(letters::read(connector, &comparison.tables).await?);
    let mut keys = HashFilter::for_count(absent.len());
    let mut topics = HashSet::new();
    let reading = comparison.for_each_row(|row, _| {
        if row.is_published(absent) {
            evidence.add_published(row);
        } else if let Some(record) = row.record()
            && let Some(key) = record.key
            && is_wanted(row)
            && !tables[row.table].is_pending(row)
            && (rules.publishes || evidence.topics[record.topic].may_be_compacted)
        {
            keys.insert(key);
            topics.insert(record.topic);
        }
    });
    reading.await?;
    // Only the whole log shows where compaction has left holes.
    let may_be_compacted = |topic: &usize| evidence.topics[*topic].may_be_compacted;
    let reads_all = rules.is_recovery && topics.iter().any(may_be_compacted);
    let search = KeySearch {
        keys: Arc::new(keys),
        topics: topics.iter().map(|index| names[*index].clone()).collect(),
        from_ms: comparison.topics.last_start_ms.filter(|_| !reads_all),
        // Rows to publish take memory anyway, and are chosen all at once.
        capacity: if rules.publishes {
            usize::MAX
        } else {
            KEYS_AT_ONCE
        },
        next: Some(HashRange::ALL),
    };
    Ok((evidence, search))
}

/// Searches the topics for the last record of each key that has an outbox row without a record. It
/// takes one range of key hashes at a time, to bound memory.
pub(super) struct KeySearch {
    keys: Arc<HashFilter>,
    topics: Vec<String>,
    from_ms: Option<i64>,
    capacity: usize,
    next: Option<HashRange>,
}

impl KeySearch {
    /// Reads the last Kafka record of each key in the next range of key hashes into `evidence`, in
    /// place of the previous range's records. Returns the range, or `None` if none is left.
    pub(super) async fn read_next(
        &mut self,
        comparison: &mut Comparison,
        evidence: &mut Evidence,
    ) -> Result<Option<HashRange>, Failure> {
        let Some(range) = self.next else {
            return Ok(None);
        };
        evidence.last_records = HashMap::new();
        let keys = Arc::clone(&self.keys);
        let reading = comparison.topics.last_records(
            self.topics.clone(),
            self.from_ms,
            move |key| keys.may_contain(key),
            RangeMap::new(range, self.capacity),
        );
        let found = reading.await?;
        self.next = found.range.next();
        evidence.last_records = with_rows(
            &mut comparison.router,
            &comparison.selections,
            found.entries,
        )
        .await?;
        Ok(Some(found.range))
    }
}

/// Gives each key's last records their rows, which are looked up by id in the whole tables of `selections`.
pub(super) async fn with_rows(
    router: &mut RowRouter,
    selections: &[Selection],
    found: HashMap<u64, Vec<LastOfKey>>,
) -> Result<HashMap<u64, Vec<LastRecord>>, Failure> {
    let records = found.values().flatten();
    let events = records.filter_map(|found| found.event.as_ref());
    let ids: Vec<String> = events.map(|(id, _)| id.clone()).collect();
    let mut rows = HashMap::new();
    for ids in ids.chunks(IDS_AT_ONCE) {
        let with_ids = |selection: &Selection| Selection {
            conditions: vec![Condition::IdIn(ids.to_vec())],
            ..selection.clone()
        };
        let selections: Vec<_> = selections.iter().map(with_ids).collect();
        let reading = router.read(&selections, |row, _| {
            rows.extend(row.fingerprints().map(|print| (print, row.in_table())));
        });
        reading.await?;
    }
    let mut by_key = HashMap::new();
    for (key, records) in found {
        let records = records
            .into_iter()
            .map(|LastOfKey { last, event }| LastRecord {
                row: event.and_then(|(_, fingerprint)| rows.get(&fingerprint).copied()),
                ..last
            });
        by_key.insert(key, records.collect());
    }
    Ok(by_key)
}
