//! The snapshot of one run, and the rows that it selects in each table.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::Instant;

use super::VerificationRequest;
use super::requirements::check_size;
use super::row_class::{Census, RunStart, TableFacts};
use super::window::{Moment, Window};
use crate::common::error::Failure;
use crate::common::hash::fnv1a;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::table::Oid;
use crate::common::xid::{FullXid, XidTime};
use crate::config::{Autocreate, SourceConnector};
use crate::offset::{ChangeCounts, Horizon, NewestRow, VerifiedPosition, Witness};
use crate::postgres::Session;
use crate::records::id_header;
use crate::source::{
    Catalog, ComparedTable, Condition, OutboxReader, Server, TableActivity, TableSurvey,
    counted_changes,
};
use crate::verify::outbox::decision::MAX_ZONE_OFFSET_MS;
use crate::verify::outbox::horizon::ServerReading;
use crate::verify::outbox::rows::RowRouter;
use crate::verify::outbox::{
    check_tables, listed_outbox_tables, no_table, outbox_tables, wait_for_connector,
};

/// How long to wait for the stored offset before asking Postgres to flush its WAL. A connector with events
/// stores its offset once a second.
const FLUSH_AFTER: Duration = Duration::from_millis(1_500);

pub(super) struct Snapshot {
    pub(super) connector: Arc<SourceConnector>,
    pub(super) router: RowRouter,
    pub(super) tables: Vec<ComparedTable>,
    pub(super) parts: Vec<Part>,
    /// The updates and deletes in the server's statistics, read before the snapshot was taken.
    pub(super) counted: Option<ChangeCounts>,
    pub(super) unnamed_before: u64,
    /// The connector is configured for outbox tables or partitions that this verification run does
    /// not compare, such as those that the publication lacks.
    pub(super) has_other_tables: bool,
    /// Some rows may be absent from Kafka only because their table was recently added to the
    /// publication, or has yet to be added. An automatic recovery will then publish them.
    pub(super) awaits_recovery: bool,
    /// The time that the server has spent scanning the tables for new rows in this run.
    pub(super) survey_time: Duration,
}

/// A part of an outbox table: either the partitions and children that earlier runs have compared, or the new
/// ones.
pub(super) struct Part {
    pub(super) table: Arc<ComparedTable>,
    pub(super) is_new: bool,
    pub(super) activity: TableActivity,
    /// The table's last event that was delivered since the previous run, and that the snapshot sees.
    pub(super) witness: Option<Witness>,
    pub(super) selected: Condition,
    pub(super) survey: TableSurvey,
    pub(super) rows: PartRows,
}

/// Row counts from the scan of a table, which reveal deletes, truncations and restores.
#[derive(Default, Deserialize)]
pub(super) struct PartRows {
    kept_in_proof: u64,
    /// The number of rows whose `xmin` is below the position that the previous verification run
    /// reached.
    pub(super) kept: u64,
    /// The number of rows whose `xmin` is below the previous verified position, but is an id that a
    /// restored server may have assigned again.
    pub(super) restored: u64,
    /// The number of rows that are no newer than a recent replacement of the table's file. A rewrite keeps
    /// such rows, and a truncation does not.
    pub(super) before_replacement: u64,
    pub(super) witnesses: u64,
}

impl Snapshot {
    /// Takes the database snapshot for a verification run, and waits for the connector to deliver
    /// the commits that the snapshot sees.
    pub(super) async fn open(
        request: &VerificationRequest<'_>,
        mut previous: VerifiedPosition,
        earlier: &mut [Moment; 2],
    ) -> Result<(Self, RunStart), Failure> {
        let session = request.session;
        let connector = Arc::new(request.connector.at(session.host()));
        let header = id_header(&connector)?;
        let catalog = Catalog::listed(session, request.listing);
        let tables = listed_outbox_tables(catalog, &connector).await?;
        let routed_members = members(&tables);
        let tables = compared_tables(tables, &connector, request.tables, &previous.members)?;
        if request.is_optional {
            check_size(session, &tables).await?;
        }
        let server_start_ms = Server::new(session).start_ms().await?;
        let counted = counted_changes(session, &members(&tables)).await?;
        let unnamed_before = request.horizon.unnamed_events().unwrap_or(0);
        let (_, horizon_before) = request.horizon.current();
        let before = read_server(session, &connector).await?;
        // The run proves the time of `before`, so it must not lack a table that existed by then.
        if !request.listing.is_current(session).await? {
            let current_members = members(&outbox_tables(session, &connector).await?);
            verify_no_new_member(&routed_members, &current_members)?;
        }
        #[cfg(debug_assertions)]
        crate::common::pause::at("verification_before_snapshot").await;
        let mut reader =
            OutboxReader::open(&connector.database, None, ResumePoint::slot_start(Lsn::MIN))
                .await?;
        reader.yield_to_locks(session).await?;
        let after = read_server(session, &connector).await?;
        let stored = wait_until_stored(request, after.lsn).await?;
        let (_, horizon) = request.horizon.current();

        let has_restarted = previous.server_start_ms != server_start_ms && previous.has_run();
        let has_rewound =
            previous.below > before.xmax || (has_restarted && previous.below > before.xmin);
        let mut restored_from = None;
        if has_rewound || has_restarted {
            *earlier = Default::default();
            if has_rewound {
                previous.rewind(before.xmin);
            }
            restored_from = Some(first_reused_xid(&mut reader, &tables, &previous).await?);
        }
        if previous.below > FullXid::ZERO && !reader.is_recent_xid(previous.below) {
            previous.baseline = None;
        }
        // Rows that another filter has hidden have no record.
        let row_filters = row_filters_checksum(&tables);
        if previous
            .routing
            .row_filters
            .is_some_and(|known| Some(known) != row_filters)
        {
            previous.routing.changed = Some(before.xid_time());
        }
        previous.routing.row_filters = row_filters;
        let now = Moment {
            xmin: before.xmin,
            xmax: before.xmax,
            time_ms: before.time_ms,
        };
        // A sample from before a restart may be of another history.
        let sample = stored.and_then(|stored| horizon.sample_at(stored));
        let sample = sample.filter(|sample| sample.time_ms >= server_start_ms);
        let delivered_below =
            (stored < Some(after.lsn)).then(|| sample.map_or(FullXid::ZERO, |one| one.xmin));
        let position = XidTime::new(previous.below, previous.through_ms);
        let window = Window::after(position, now, delivered_below, *earlier);
        let current = counted_changes(session, &previous.members).await?;
        let baseline = previous.baseline.unwrap_or_default();

        let may_publish_table = !request.has_checked_publication
            && tables
                .iter()
                .any(|table| table.published_members().count() < table.member_count());
        let may_notice_table = horizon.members != after.members;
        let is_recovery_due = !horizon.late.is_empty() && !request.horizon.is_recovery_postponed();
        let awaits_recovery = connector.recovery.requires_recovery()
            && (may_publish_table || may_notice_table || is_recovery_due);
        let horizons = [&horizon_before, &horizon];
        let parts = find_parts(&mut reader, &tables, &previous, horizons, before.lsn).await?;
        let snapshot = Self {
            has_other_tables: members(&tables).len() < routed_members.len(),
            router: RowRouter::new(session, &connector, header, reader),
            connector,
            tables,
            parts,
            counted,
            unnamed_before,
            awaits_recovery,
            survey_time: Duration::ZERO,
        };
        let start = RunStart {
            previous,
            horizon,
            now,
            window,
            delivered: request.horizon.delivered_events(),
            server_start_ms,
            restored_from,
            updates: baseline.updates_until(current),
            deletes: baseline.deletes_until(current),
        };
        Ok((snapshot, start))
    }

    /// The OIDs of all compared tables, partitions and children, sorted.
    pub(super) fn members(&self) -> Vec<Oid> {
        members(&self.tables)
    }

    pub(super) fn has_lost_member(&self, previous: &VerifiedPosition) -> bool {
        let members = self.members();
        let is_member = |oid: &Oid| members.binary_search(oid).is_ok();
        !previous.members.iter().all(is_member)
    }

    /// Reads the server's current `xmax`: neither that transaction nor a later one has ended.
    pub(super) async fn current_xmax(&self) -> Result<FullXid, Failure> {
        Ok(read_server(&self.router.session, &self.connector)
            .await?
            .xmax)
    }

    /// Scans the tables for the rows to compare. If a topic has lost records, those are all rows that
    /// verification covers.
    pub(super) async fn survey(
        &mut self,
        start: &RunStart,
        has_lost_log: bool,
    ) -> Result<Census, Failure> {
        let has_lost_member = self.has_lost_member(&start.previous);
        let reader = &mut self.router.reader;
        let mut census = Census::default();
        for part in &mut self.parts {
            let window = if part.is_new {
                start.window.of_new_member()
            } else {
                start.window
            };
            part.selected = selection(reader, start, window, &part.table, has_lost_log);
            let replaced_by = part.activity.replaced_by;
            let proof_from = if has_lost_log {
                start.previous.beginning.xid
            } else {
                FullXid::MAX
            };
            let restored_from = start.restored_from.unwrap_or(FullXid::MAX);
            let replaced_below = replaced_by
                .filter(|xid| *xid >= window.below)
                .map_or(FullXid::ZERO, FullXid::next);
            let witness_ids = part.witness.iter().map(|one| one.id.clone()).collect();
            let counted = [
                ("kept", reader.between(FullXid::ZERO, window.below)),
                ("kept_in_proof", reader.between(proof_from, window.below)),
                ("restored", reader.between(restored_from, window.below)),
                (
                    "before_replacement",
                    reader.between(FullXid::ZERO, replaced_below),
                ),
                ("witnesses", Condition::IdIn(witness_ids)),
            ];
            let surveying = reader.survey(&part.table, &part.selected, window.settled, &counted);
            let (survey, counts) = surveying.await?;
            part.survey = survey;
            part.rows = counts.row()?;
            self.survey_time += survey.duration;
            census.kept += part.rows.kept;
            census.kept_in_proof += part.rows.kept_in_proof;
            census.settled += survey.settled;
            census.unsettled += survey.all - survey.settled;
            census.newest_us = census.newest_us.max(survey.newest_us);
            census.has_null_time |= survey.has_null_time;
            // The column of an added table is new, but so are its rows, unless the table replaces another.
            let is_added = part.is_new && !has_lost_member;
            census.tables.push(TableFacts {
                is_new: part.is_new,
                has_new_time_column: survey.time_column_xid >= Some(start.window.below)
                    && !is_added,
                zone_ms: MAX_ZONE_OFFSET_MS * i64::from(part.table.columns.time_is_local),
                was_never_updated: !part.activity.has_updates,
                replaced_by,
            });
        }
        Ok(census)
    }

    pub(super) fn oldest_row(&self) -> Option<FullXid> {
        let parts = self.parts.iter();
        parts.filter_map(|part| part.survey.oldest_xid).min()
    }

    /// Remembers the newest row that the verification run has finished with. After a restart, that
    /// row shows whether the server was restored to an earlier point.
    pub(super) async fn note_newest_row(
        &mut self,
        start: &RunStart,
        position: &mut VerifiedPosition,
    ) -> Result<(), Failure> {
        let newest = self.parts.iter().max_by_key(|part| part.survey.newest_xid);
        let Some((part, xid)) = newest.and_then(|part| Some((part, part.survey.newest_xid?)))
        else {
            position.newest_rows.clear();
            return Ok(());
        };
        let reader = &mut self.router.reader;
        if let Some(from) = start.restored_from {
            position.newest_rows.retain(|row| row.xid < from);
        }
        // After a dropped column, the checksum would match no row.
        let columns = part.table.published_column_count();
        let is_current = |row: &NewestRow| row.xid == xid && row.checksum.columns == columns;
        if position.newest_rows.last().is_some_and(is_current) {
            return Ok(());
        }
        let mut rows = reader.between(xid, xid.next());
        if xid >= start.window.below && !part.survey.is_wide {
            rows = Condition::Blocks(part.survey.blocks).and(rows);
        }
        if let Some(checksum) = reader.row_checksum(&part.table, &rows).await? {
            position.add_newest_row(NewestRow {
                xid,
                checksum,
                time_ms: start.now.time_ms,
            });
        }
        Ok(())
    }
}

/// A condition for the rows that this run compares for the first time, and for earlier rows whose result may
/// change.
fn selection(
    reader: &OutboxReader,
    start: &RunStart,
    window: Window,
    table: &ComparedTable,
    has_lost_log: bool,
) -> Condition {
    let previous = &start.previous;
    let questioned_from = has_lost_log
        .then_some(previous.beginning.xid)
        .or(start.restored_from);
    let from = questioned_from.map_or(window.below, |xid| xid.min(window.below));
    let mut selected = vec![reader.between(from, window.settled)];
    selected.extend(window.unsettled_from.map(Condition::XidFrom));
    if let Some(missing) = &previous.missing {
        let ranges = missing.xids.ranges();
        selected.extend(ranges.map(|range| reader.between(range.start, range.end)));
        // An update may have moved a missing row among those that a later run settles.
        selected.push(Condition::XidFrom(window.settled));
    }
    // Of the earlier rows, an initial snapshot has published these.
    if !previous.has_run() && table.unsent_condition.is_some() {
        selected.push(Condition::Unsent);
    }
    Condition::Any(selected)
}

/// The first transaction id that a restarted server may have used again, since a restore from a disk snapshot
/// looks like a restart. A remembered row that is unchanged proves that everything before it has survived.
async fn first_reused_xid(
    reader: &mut OutboxReader,
    tables: &[ComparedTable],
    previous: &VerifiedPosition,
) -> Result<FullXid, Failure> {
    for row in previous.newest_rows.iter().rev() {
        let rows = reader.between(row.xid, row.xid.next());
        for table in tables {
            if reader.has_checksum(table, &rows, row.checksum).await? {
                return Ok(previous.beginning.xid.max(row.xid.next()));
            }
        }
    }
    Ok(previous.beginning.xid)
}

/// The outbox tables that a verification run compares with Kafka. If `wanted` is set, these are
/// only the tables that have one of the `wanted` or `known` OIDs.
fn compared_tables(
    mut tables: Vec<ComparedTable>,
    connector: &SourceConnector,
    wanted: Option<&[Oid]>,
    known: &[Oid],
) -> Result<Vec<ComparedTable>, Failure> {
    check_tables(connector, &tables)?;
    // Without lists, the publication chooses the tables.
    if !connector.tables.has_lists() && connector.publication.autocreate != Autocreate::Filtered {
        tables.retain_mut(ComparedTable::keep_published);
    }
    match wanted {
        Some(wanted) => tables.retain(|table| {
            let mut oids = table.member_oids().chain([table.oid()]);
            oids.any(|oid| wanted.contains(&oid) || known.binary_search(&oid).is_ok())
        }),
        None if tables.is_empty() => return Err(no_table()),
        None => {}
    }
    Ok(tables)
}

fn members(tables: &[ComparedTable]) -> Vec<Oid> {
    let mut members = Vec::from_iter(tables.iter().flat_map(ComparedTable::member_oids));
    members.sort_unstable();
    members
}

/// Fails if `current` has the OID of a table or partition that the sorted `listed` lacks.
fn verify_no_new_member(listed: &[Oid], current: &[Oid]) -> Result<(), Failure> {
    if current.iter().all(|oid| listed.binary_search(oid).is_ok()) {
        return Ok(());
    }
    Err(Failure::retriable(
        "an outbox table or partition was added while the comparison began",
    ))
}

/// A checksum of the publication's row filters for these tables; `None` if they have no row filter.
fn row_filters_checksum(tables: &[ComparedTable]) -> Option<u32> {
    checksum_of_filters(tables.iter().flat_map(ComparedTable::row_filters).collect())
}

fn checksum_of_filters(filters: BTreeSet<&str>) -> Option<u32> {
    (!filters.is_empty()).then(|| fnv1a(Vec::from_iter(filters).join("\0").as_bytes()))
}

/// Splits each table into the partitions or children that earlier runs have compared, and the new ones. The
/// reader's snapshot must see the commits up to `visible`.
async fn find_parts(
    reader: &mut OutboxReader,
    tables: &[ComparedTable],
    previous: &VerifiedPosition,
    horizons: [&Horizon; 2],
    visible: Lsn,
) -> Result<Vec<Part>, Failure> {
    let is_new = |oid: Oid| previous.has_run() && previous.members.binary_search(&oid).is_err();
    let mut parts = Vec::new();
    for table in tables {
        let witnesses = horizons.iter().flat_map(|it| it.witnesses_of(&table.label));
        let witnesses =
            witnesses.filter(|one| one.lsn <= visible && one.commit_ms > previous.through_ms);
        let witness = witnesses.max_by_key(|one| one.lsn);
        for wants_new in [false, true] {
            let Some(table) = table.with_members(|oid| is_new(oid) == wants_new) else {
                continue;
            };
            parts.push(Part {
                activity: reader.activity(&table, None).await?,
                table: Arc::new(table),
                is_new: wants_new,
                witness: witness.cloned(),
                selected: Condition::All,
                survey: TableSurvey::default(),
                rows: PartRows::default(),
            });
        }
    }
    Ok(parts)
}

async fn read_server(
    session: &Session,
    connector: &SourceConnector,
) -> Result<ServerReading, Failure> {
    ServerReading::take(
        session,
        &connector.publication.name,
        session.version().await?,
    )
    .await
}

/// Waits until the connector's stored offset reaches `end` or stops advancing, or the wait times
/// out. Returns the stored offset.
async fn wait_until_stored(
    request: &VerificationRequest<'_>,
    end: Lsn,
) -> Result<Option<Lsn>, Failure> {
    let mut flush_at = Some(Instant::now() + FLUSH_AFTER);
    let stored = async || {
        if flush_at.take_if(|at| Instant::now() >= *at).is_some() {
            Server::new(request.session).request_wal_flush(end).await?;
        }
        Ok(request.horizon.stored().or(Some(Lsn::MIN)))
    };
    let waiting = wait_for_connector(end, stored);
    request.wait_timer.time(waiting).await?;
    Ok(request.horizon.stored())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_was_not_listed_ends_a_run() {
        assert!(verify_no_new_member(&[Oid(1), Oid(2)], &[Oid(1), Oid(2)]).is_ok());
        assert!(verify_no_new_member(&[Oid(1), Oid(2)], &[Oid(2)]).is_ok());
        assert!(verify_no_new_member(&[Oid(1), Oid(2)], &[Oid(2), Oid(3)]).is_err());
    }

    #[test]
    fn the_checksum_of_row_filters_has_its_released_value() {
        let filters = BTreeSet::from(["(b = 2)", "(a = 1)"]);
        assert_eq!(checksum_of_filters(filters), Some(0x80c0_5043));
    }
}
