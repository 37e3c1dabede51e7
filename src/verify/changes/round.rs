//! One comparison of tables whose plans are made: reads both sides, folds them, and names the suspects.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::repair::{Orphan, POISON, Planner};
use super::report::{KeyStatus, TableReport};
use super::rows::{EncodedRow, RowReading, read_rows};
use super::scratch::ScratchWriter;
use super::tables::ComparedTable;
use super::tally::{Evidence, Extent, TableTally, Tally};
use super::topics::{RecordPosition, Topics};
use super::units::{Merged, Unit};
use super::{Comparison, waits};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::syntax::key_list::KeyTerms;
use crate::kafka::{Offsets, ScannedPartition};
use crate::postgres::Session;
use crate::producer::RecordLimits;
use crate::records::{record_shape, route_table};
use crate::source::ReplicationSlot;
use crate::source::incremental::ChunkConnection;
use crate::source::tables::{CapturedTable, captured_tables};
use crate::start::StartupFacts;
use crate::verify::outbox::log_reading;

/// Runs blocking work on another thread.
pub(super) fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> impl Future<Output = Result<T, Failure>> {
    let task: JoinHandle<_> = tokio::task::spawn_blocking(work);
    async {
        let failed =
            |error| Failure::internal("a thread of the comparison has failed").caused_by(error);
        task.await.map_err(failed)?
    }
}

pub(super) struct Round<'a, 'c> {
    comparison: &'a Comparison<'a>,
    /// An entry's table number is an index into these.
    tables: Vec<ComparedTable<'c>>,
    topics: Arc<Topics>,
    limits: RecordLimits,
    rows_read: Arc<AtomicU64>,
}

impl<'a, 'c> Round<'a, 'c> {
    /// `ends` are the topics' end offsets from before the plans were made.
    pub(super) fn new(
        comparison: &'a Comparison<'a>,
        tables: Vec<ComparedTable<'c>>,
        ends: Offsets,
        limits: RecordLimits,
    ) -> Self {
        let numbered = (0..).zip(&tables);
        let formats =
            numbered.map(|(number, it)| (it.topic.clone(), (number, Arc::clone(&it.format))));
        let topics = Topics {
            reader: Arc::clone(&comparison.reader),
            names: tables.iter().map(|it| it.topic.clone()).collect(),
            formats: formats.collect(),
            key_shapes: tables.iter().map(|it| Arc::clone(&it.key_shapes)).collect(),
            ends,
            converters: comparison.connector.routing.converters.clone(),
            hashes: Default::default(),
            records_read: Arc::default(),
            runtime: tokio::runtime::Handle::current(),
            cancel: CancellationToken::new(),
        };
        Self {
            comparison,
            tables,
            topics: Arc::new(topics),
            limits,
            rows_read: Arc::default(),
        }
    }

    /// Returns each table's name and report; `None` if its definition has changed.
    pub(super) async fn run(mut self) -> Result<Vec<(String, Option<TableReport>)>, Failure> {
        let _threads = self.topics.cancel.clone().drop_guard();
        let _progress = log_reading(
            Arc::clone(&self.rows_read),
            Arc::clone(&self.topics.records_read),
        );
        let finish = CancellationToken::new();
        let following = blocking({
            let topics = Arc::clone(&self.topics);
            let finish = finish.clone();
            move || topics.follow(&finish)
        });
        let (evidence, lsn) = self.read().await?;
        let evidence = Arc::new(evidence);
        let tally = |later: Option<_>| {
            let evidence = Arc::clone(&evidence);
            blocking(move || evidence.tally(later.as_ref()))
        };
        // If every key is equal, nothing that is in flight matters.
        let mut found = tally(None).await?;
        let mut regrouped = BTreeSet::new();
        if found.is_none() {
            let session = self.comparison.session().await?;
            let slot = ReplicationSlot::of(&session, &self.comparison.connector);
            slot.begin_wait().await?;
            let began = Instant::now();
            let waited =
                waits::wait_for_connector(lsn, async || self.delivered(&session).await).await;
            *self.comparison.waited.lock() += began.elapsed();
            waited?;
            slot.end_wait().await?;
            finish.cancel();
            found = tally(Some(following.await?)).await?;
            regrouped = self.with_other_partitions(&session).await?;
        }
        let tally = found.ok_or_else(|| Failure::internal("a comparison has no result"))?;
        self.report(tally, evidence.tables.clone(), &regrouped)
            .await
    }

    /// Also returns an LSN after all changes that the rows show.
    async fn read(&mut self) -> Result<(Evidence, Lsn), Failure> {
        let topics = Arc::clone(&self.topics);
        let max_records = self.comparison.max_records();
        let history = blocking(move || topics.read_history(max_records));
        let rows = async {
            let mut scratch = ScratchWriter::create()?;
            let mut lsns = Vec::new();
            let mut cells = Vec::new();
            let mut connection = ChunkConnection::new();
            let hashes = &self.topics.hashes;
            let reading = RowReading {
                limits: &self.limits,
                hashes,
                rows_read: &self.rows_read,
                only: None,
            };
            for (number, table) in (0..).zip(&mut self.tables) {
                let on_row =
                    |row: &EncodedRow<'_>| scratch.push(&row.entry(number, hashes, &mut cells));
                let lsn = read_rows(&mut connection, table, reading, on_row).await?;
                lsns.push(lsn);
            }
            connection.disconnect().await;
            Ok((scratch.finish()?, lsns))
        };
        let ((history, partitions), (rows, lsns)) = tokio::try_join!(history, rows)?;
        let extents = self.tables.iter().zip(&lsns).map(|(table, lsn)| Extent {
            is_read: lsn.is_some(),
            has_every_row: table.without_snapshot.is_none(),
            has_changed_key: !table.key_shapes.is_empty(),
            width: table.format.fields.len(),
            ..Extent::default()
        });
        let mut tables = Vec::from_iter(extents);
        self.note_starts(&partitions, &mut tables);
        let lsn = lsns.into_iter().flatten().max().unwrap_or(Lsn::MIN);
        let evidence = Evidence {
            rows,
            history,
            tables,
        };
        Ok((evidence, lsn))
    }

    fn note_starts(&self, partitions: &[ScannedPartition], extents: &mut [Extent]) {
        for scanned in partitions {
            let extent = &mut extents[self.topics.formats[&scanned.topic].0 as usize];
            extent.starts.insert(scanned.partition, scanned.log_start);
            extent.has_every_row &= scanned.log_start == 0;
        }
    }

    /// The LSN before which Kafka has all changes.
    async fn delivered(&self, session: &Session) -> Result<Option<Lsn>, Failure> {
        let connector = &self.comparison.connector;
        if !connector.confirm_to_slot {
            let facts = StartupFacts::read(self.comparison.worker, connector, session).await?;
            return Ok(facts.offset());
        }
        let slot = ReplicationSlot::of(session, connector).state().await?;
        Ok(slot.and_then(|slot| slot.confirmed))
    }

    /// The tables that have gained or lost a partition, which changes their rows without a record.
    async fn with_other_partitions(&self, session: &Session) -> Result<BTreeSet<String>, Failure> {
        if self
            .tables
            .iter()
            .all(|it| it.captured.partitions.is_empty() && it.unit.merged.is_none())
        {
            return Ok(BTreeSet::new());
        }
        let parts =
            |table: &CapturedTable| BTreeSet::from_iter(table.partitions.iter().map(|it| it.oid));
        let now = captured_tables(
            session,
            &self.comparison.connector,
            route_table,
            record_shape,
        )
        .await?;
        let differs = |unit: &&Unit<'_>| match &unit.merged {
            Some(Merged { root, .. }) => {
                let mut roots = now.partitioned.iter();
                !roots.any(|it| it.oid == root.oid && it.leaves == root.leaves)
            }
            None => {
                let mut tables = now.tables.iter();
                tables.any(|it| it.label == unit.first.label && parts(it) != parts(unit.first))
            }
        };
        let units = self.tables.iter().map(|it| it.unit);
        Ok(units
            .filter(differs)
            .map(|it| it.label().to_owned())
            .collect())
    }

    async fn report(
        &mut self,
        tally: Tally,
        mut extents: Vec<Extent>,
        regrouped: &BTreeSet<String>,
    ) -> Result<Vec<(String, Option<TableReport>)>, Failure> {
        let mut suspected = vec![0; self.tables.len()];
        for ((table, _), _) in &tally.orphans {
            suspected[*table as usize] += 1;
        }
        let topics = Arc::clone(&self.topics);
        let confirming = blocking(move || confirm_orphans(&topics, &tally.orphans));
        let mut reports = Vec::new();
        let mut connection = ChunkConnection::new();
        for (number, found) in tally.tables.into_iter().enumerate() {
            let label = self.tables[number].unit.label().to_owned();
            let mut report = None;
            if extents[number].is_read && !regrouped.contains(&label) && !found.has_late_old_keys {
                report = self.name_rows(&mut connection, number, found).await?;
            }
            reports.push((label, report));
        }
        connection.disconnect().await;
        let (orphans, partitions) = confirming.await?;
        // Retention may have removed some of them, instead of compaction.
        self.note_starts(&partitions, &mut extents);
        let mut session: Option<Session> = None;
        for (number, (_, report)) in reports.iter_mut().enumerate() {
            let Some(report) = report else { continue };
            let starts = &extents[number].starts;
            report.has_lost_start = starts.values().any(|start| *start > 0);
            report.drops_deletes = self.tables[number].format.drops_deletes;
            let orphans = &orphans[number];
            report.withdraw_orphans(suspected[number] - orphans.len() as u64);
            for orphan in orphans {
                report.list_key(KeyStatus::Orphaned, &orphan.decoded_key);
            }
            if report.count(|it| it.needs_row() || it.is_difference()) > 0 {
                let opened = match session.take() {
                    Some(opened) => opened,
                    None => self.comparison.session().await?,
                };
                let planner = Planner {
                    session: session.insert(opened),
                    connector: &self.comparison.connector,
                    hashes: &self.topics.hashes,
                };
                let stored = self
                    .comparison
                    .topics
                    .key_partitions(&self.tables[number].topic);
                let partitions =
                    stored.map_or(starts.len(), |count| starts.len().min(count as usize));
                planner
                    .plan(&self.tables[number], partitions, orphans, report)
                    .await?;
            }
            if self.tables[number].may_lack_rows {
                report.repair.needs_snapshot |= report.can_publish_expired_rows();
            }
        }
        Ok(reports)
    }

    /// The scratch files have no keys, so a table with suspects is read again. `None` if it has changed.
    async fn name_rows(
        &mut self,
        connection: &mut ChunkConnection,
        number: usize,
        found: TableTally,
    ) -> Result<Option<TableReport>, Failure> {
        let table = &mut self.tables[number];
        let fields = &table.format.fields;
        let columns = found.columns.into_iter();
        let columns = columns.map(|((state, at), count)| ((state, fields[at].name.clone()), count));
        let mut report = TableReport {
            topic: Some(table.topic.clone()),
            snapshot_names: table.unit.snapshot_names(),
            without_snapshot: table.without_snapshot.clone(),
            counts: found.counts,
            risks: found.risks,
            old_keys: (!table.key_shapes.is_empty()).then_some(found.old_keys),
            columns: columns.collect(),
            ..TableReport::default()
        };
        for plan in table.plans() {
            let terms = KeyTerms {
                columns: plan.key.clone(),
                order: plan.order.clone(),
                ..KeyTerms::default()
            };
            report
                .repair
                .key_terms
                .insert(plan.label.clone(), (plan.oid, terms));
        }
        if found.suspects.is_empty() {
            return Ok(Some(report));
        }
        let hashes = &self.topics.hashes;
        let reading = RowReading {
            limits: &self.limits,
            hashes,
            rows_read: &self.rows_read,
            only: Some(&found.suspect_rows),
        };
        let naming = read_rows(connection, table, reading, |row| {
            if let Some(&suspect) = found.suspects.get(&hashes.key(number as u32, row.key)) {
                report.add_suspect(suspect, row.key, row.table_key());
                if let (KeyStatus::Poison, Some(limit)) = (suspect.state, row.exceeded_limit) {
                    report.repair.refuse(&format!("{POISON}: {limit}"), 1);
                }
            }
            Ok(())
        });
        Ok(naming.await?.map(|_| report))
    }
}

/// Compaction may have removed a tombstone during the scan, and then also the record before it. So each of the
/// `suspected` records is read again. Returns those that still exist, by table. It blocks.
fn confirm_orphans(
    topics: &Topics,
    suspected: &[(RecordPosition, bool)],
) -> Result<(Vec<Vec<Orphan>>, Vec<ScannedPartition>), Failure> {
    let mut orphans = Vec::from_iter(topics.names.iter().map(|_| Vec::new()));
    if suspected.is_empty() {
        return Ok((orphans, Vec::new()));
    }
    let positions = Vec::from_iter(suspected.iter().map(|it| it.0));
    let partitions = topics.read_again(&positions, |position, key| {
        let (table, (partition, offset)) = position;
        let is_in_one = suspected.binary_search(&(position, false)).is_ok();
        orphans[table as usize].push(Orphan {
            decoded_key: key.decoded.into(),
            key_hash: topics.hashes.key(0, key.bytes),
            partition: is_in_one.then_some(partition),
            offset,
        });
    })?;
    Ok((orphans, partitions))
}
