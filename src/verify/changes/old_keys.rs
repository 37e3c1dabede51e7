//! The live records whose keys a table can no longer have, whether they may be deleted, and their tombstones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rdkafka::Message as _;
use rdkafka::message::{BorrowedMessage, Headers as _};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::format::CONNECTOR_HEADER;
use super::key_shape::RegistryAccess;
use super::repair::FOREIGN;
use super::report::{KeyStatus, RefusalCause, TableReport};
use super::round::blocking;
use super::{Comparison, Selection};
use crate::common::error::Failure;
use crate::common::record::{Header, Record};
use crate::config::syntax::key_list::DEFAULT_MAX_DELETES;
use crate::kafka::{ScanStart, TopicReader};
use crate::source::tables::TableVersion;

/// How many tombstones may wait for the stream.
const BUFFERED_TOMBSTONES: usize = 1_024;

/// Of a table whose key has changed. They are among its orphaned keys.
#[derive(Debug, Default)]
pub(crate) struct OldKeys {
    pub(super) count: u64,
    /// A bit for each key's last record, by partition and by offset divided by 64. There is one for each row.
    positions: BTreeMap<(i32, i64), u64>,
    /// How many rows would fail a snapshot, whatever their records.
    pub(super) unpublishable_rows: u64,
    /// Nothing shows that all the records are this connector's.
    pub(crate) may_be_shared: bool,
    pub(crate) has_several_partitions: bool,
}

impl OldKeys {
    pub(super) fn add(&mut self, (partition, offset): (i32, i64)) {
        self.count += 1;
        *self.positions.entry((partition, offset / 64)).or_default() |= 1_u64 << (offset % 64);
    }

    pub(super) fn contains(&self, (partition, offset): (i32, i64)) -> bool {
        let bits = self.positions.get(&(partition, offset / 64));
        bits.is_some_and(|bits| bits & (1_u64 << (offset % 64)) != 0)
    }
}

impl TableReport {
    pub(crate) fn old_key_count(&self) -> u64 {
        self.old_keys.as_ref().map_or(0, |it| it.count)
    }

    /// The old keys, or why no limit allows their deletion.
    pub(crate) fn deletable_old_keys(&self) -> Result<&OldKeys, &str> {
        if let Some(refusal) = &self.refusal {
            return Err(&refusal.message.summary);
        }
        let old = self
            .old_keys
            .as_ref()
            .ok_or("no change of its key is recorded")?;
        if old.count == 0 {
            Err("it has no old keys")
        } else if self.counts.contains_key(&KeyStatus::Foreign) {
            Err(FOREIGN)
        } else if old.unpublishable_rows > 0 {
            Err("some rows cannot be published, so consumers could lose them")
        } else {
            self.risks.snapshot_harm().map_or(Ok(old), Err)
        }
    }

    /// Whether no repair can remove the records that a change of the table's key has left in its topic.
    pub(crate) fn keeps_old_keys(&self) -> bool {
        if let Some(refusal) = &self.refusal {
            return !refusal.cause.is_fixable();
        }
        // A key in another format, such as JSON under an Avro converter, counts as foreign.
        self.counts.contains_key(&KeyStatus::Foreign) || self.repair.has_other_key_bytes
    }

    /// Whether no comparison will remove the rows whose deletes the topic lacks, although a new topic would get its
    /// deletes.
    pub(crate) fn keeps_deleted_rows(&self) -> bool {
        self.is_refused_for(RefusalCause::UnsupportedRecords)
    }

    /// Whether a key has a record that its later records do not replace, because they have another partition or
    /// other bytes.
    pub(crate) fn has_scattered_keys(&self) -> bool {
        let is_scattered =
            self.counts.contains_key(&KeyStatus::Unordered) || self.repair.has_other_partition;
        is_scattered && self.deletable_old_keys().is_err()
    }

    /// With `max_deletes`, the operator vouches that records without a mark are this connector's.
    fn check_deletion(&self, max_deletes: Option<u64>) -> Result<(), String> {
        let old = self.deletable_old_keys()?;
        if old.may_be_shared && max_deletes.is_none() {
            Err("its records could be another connector's, so it needs --max-deletes".to_owned())
        } else if old.count > max_deletes.unwrap_or(DEFAULT_MAX_DELETES) {
            Err(format!("its old keys need --max-deletes {}", old.count))
        } else {
            Ok(())
        }
    }
}

/// A request to publish tombstones for the keys that remain in a topic from before its table's key
/// was changed.
#[derive(Debug)]
pub(crate) struct OldKeyDeletion {
    /// The table whose old keys are deleted, or its partitions if they share the topic.
    pub(crate) tables: Vec<TableVersion>,
    pub(crate) has_several_partitions: bool,
    /// The tombstones for the old keys. Once this channel is closed, a snapshot publishes the
    /// table's rows again.
    pub(crate) tombstones: mpsc::Receiver<Record<'static>>,
}

/// Feeds an [`OldKeyDeletion`] from the topic, so that no more than a few keys are in memory.
pub(crate) struct TombstoneReader {
    reader: Arc<TopicReader>,
    topic: String,
    old_keys: OldKeys,
    sender: mpsc::Sender<Record<'static>>,
}

impl Comparison<'_> {
    /// For the connector's own process: compares the table of this name, and registers its Avro schemas.
    ///
    /// # Errors
    /// `Config` if its old keys must not be deleted.
    pub(crate) async fn plan_deletion(
        mut self,
        label: &str,
        max_deletes: Option<u64>,
    ) -> Result<(OldKeyDeletion, TombstoneReader), Failure> {
        self.registry_access = RegistryAccess::Configured;
        let selection = Selection::Named(BTreeSet::from([label.to_owned()]));
        let mut report = Box::pin(self.compare(&selection)).await?;
        let table = report.tables.remove(label).unwrap_or_default();
        table.check_deletion(max_deletes).map_err(Failure::config)?;
        let old_keys = table.old_keys.unwrap_or_default();
        let (sender, tombstones) = mpsc::channel(BUFFERED_TOMBSTONES);
        let deletion = OldKeyDeletion {
            tables: table.versions,
            has_several_partitions: old_keys.has_several_partitions,
            tombstones,
        };
        let reader = TombstoneReader {
            reader: Arc::clone(&self.reader),
            topic: table.topic.unwrap_or_default(),
            old_keys,
            sender,
        };
        Ok((deletion, reader))
    }
}

impl TombstoneReader {
    /// Returns how many tombstones it has passed to the stream.
    pub(crate) async fn run(self) -> Result<u64, Failure> {
        blocking(move || self.scan()).await
    }

    fn scan(self) -> Result<u64, Failure> {
        let stop = CancellationToken::new();
        let mut count = 0;
        let topics = std::slice::from_ref(&self.topic);
        let scanned = self
            .reader
            .scan(topics, &ScanStart::Earliest, &stop, |record| {
                if self
                    .old_keys
                    .contains((record.partition(), record.offset()))
                {
                    match self.sender.blocking_send(tombstone(record)) {
                        Ok(()) => count += 1,
                        Err(_) => stop.cancel(),
                    }
                }
            });
        if self.sender.is_closed() {
            return Err(Failure::retriable(
                "the deletion of old keys was interrupted; try again once no snapshot is running",
            ));
        }
        scanned.map(|_| count)
    }
}

/// It keeps the headers that name the key's schema and the connector.
fn tombstone(record: &BorrowedMessage<'_>) -> Record<'static> {
    let is_kept = |name: &str| {
        name.starts_with("apicurio.key.") || name == "__key_schema_id" || name == CONNECTOR_HEADER
    };
    let headers = record.headers().into_iter().flat_map(|it| it.iter());
    let headers = headers.filter(|it| is_kept(it.key)).map(|it| Header {
        name: it.key.to_owned().into(),
        value: it.value.map(|value| value.to_vec().into()),
    });
    Record {
        topic: record.topic().to_owned().into(),
        partition: Some(record.partition()),
        key: record.key().map(|key| key.to_vec().into()),
        value: None,
        headers: headers.collect(),
        timestamp_ms: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::changes::report::TableRefusal;

    fn report(count: u64, change: impl FnOnce(&mut OldKeys)) -> TableReport {
        let mut old = OldKeys {
            count,
            ..OldKeys::default()
        };
        change(&mut old);
        TableReport {
            old_keys: Some(old),
            ..TableReport::default()
        }
    }

    #[test]
    fn only_added_positions_are_contained() {
        let mut old = OldKeys::default();
        for position in [(0, 0), (0, 63), (0, 129), (1, 5)] {
            old.add(position);
        }
        assert_eq!(
            Vec::from_iter((0..200).filter(|at| old.contains((0, *at)))),
            [0, 63, 129]
        );
    }

    #[test]
    fn a_limit_lifts_only_the_guards_on_number_and_owner() {
        let mut foreign = report(1, |_| {});
        foreign.counts.insert(KeyStatus::Foreign, 1);
        let mut nullable = report(1, |_| {});
        nullable.risks.protected_nulls = 1;
        for (table, cause, is_lifted) in [
            (
                TableReport::refused(TableRefusal::unsupported("no key")),
                "no key",
                false,
            ),
            (TableReport::default(), "is recorded", false),
            (report(0, |_| {}), "no old keys", false),
            (foreign, "another producer", false),
            (nullable, "NULL", false),
            (
                report(1, |it| it.unpublishable_rows = 1),
                "cannot be published",
                false,
            ),
            (
                report(1, |it| it.may_be_shared = true),
                "another connector's",
                true,
            ),
            (report(101, |_| {}), "--max-deletes 101", true),
        ] {
            assert!(
                table.check_deletion(None).unwrap_err().contains(cause),
                "{cause}"
            );
            assert_eq!(
                table.check_deletion(Some(101)).is_ok(),
                is_lifted,
                "{cause}"
            );
        }
    }
}
