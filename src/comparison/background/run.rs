//! The snapshot of one run, and the rows that it selects in each table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Request;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::comparison::decision::{Moment, Window};
use crate::comparison::recovery::horizon::Reading;
use crate::comparison::{Comparison, wait_for_connector};
use crate::config::Autocreate;
use crate::offset::{Horizon, Updates, Verified, Witness};
use crate::postgres::Session;
use crate::source::{ComparedTable, Condition, Selection, Server, TableActivity, counted_deletes};

/// An idle connector stores its offset once a second. If it takes longer, the WAL may not be flushed.
const FLUSH_AFTER: Duration = Duration::from_millis(1_500);

pub(super) struct Run<'a> {
    pub(super) session: &'a Session,
    pub(super) comparison: Comparison,
    pub(super) previous: Verified,
    pub(super) horizon: Horizon,
    pub(super) now: Moment,
    pub(super) window: Window,
    pub(super) server_start_ms: i64,
    /// Otherwise it may have been restored or promoted, and may use transaction ids again.
    pub(super) is_same_server: bool,
    /// Of the previous run's members, read before the snapshot.
    pub(super) counted_deletes: Option<u64>,
    /// By the OID of a table, as of this run.
    pub(super) updates: BTreeMap<u32, Updates>,
    /// Some rows may be absent because their table is about to be published and recovered.
    pub(super) awaits_recovery: bool,
    pub(super) parts: Vec<Part>,
    /// The time that the server has spent on surveys.
    pub(super) survey_time: Duration,
}

/// A table's members that earlier runs have compared, or its other members.
pub(super) struct Part {
    pub(super) table: Arc<ComparedTable>,
    pub(super) is_new: bool,
    pub(super) activity: TableActivity,
    pub(super) window: Window,
    /// The table's last event that was delivered since the previous run, and that the snapshot sees.
    pub(super) witness: Option<Witness>,
    pub(super) rows: PartRows,
    pub(super) selected: Condition,
}

/// What a survey has counted.
#[derive(Default)]
pub(super) struct PartRows {
    pub(super) selected: u64,
    /// Those of transactions that the previous run has settled, and that this run settles.
    pub(super) verified: u64,
    pub(super) settled: u64,
    pub(super) unsettled: u64,
    /// Those that a rewrite has kept, and that a truncation has not.
    pub(super) before_replacement: u64,
    pub(super) witnesses: u64,
}

impl Part {
    /// The transaction that may have truncated or rewritten the table since the previous run.
    pub(super) fn replaced_by(&self) -> Option<u64> {
        self.activity
            .replaced_by
            .filter(|xid| *xid >= self.window.below)
    }
}

impl<'a> Run<'a> {
    /// Takes the snapshot, and waits for the connector to deliver it.
    pub(super) async fn open(
        request: &Request<'a>,
        previous: Verified,
        earlier: [Moment; 2],
    ) -> Result<Self, Failure> {
        let session = request.session;
        let connector = request.connector;
        let publication = &connector.publication.name;
        let version = session.version().await?;
        let server_start_ms = Server::new(session).start_ms().await?;
        let counted_deletes = counted_deletes(session, &previous.members).await?;
        let (_, horizon_before) = request.horizon.current();
        let before = Reading::take(session, publication, version).await?;
        let mut comparison = Comparison::open(session, connector, None).await?;
        comparison.keep_verified_tables(request.tables, &previous.members)?;
        let after = Reading::take(session, publication, version).await?;
        let end = after.lsn;
        let stored = wait_until_stored(request, end).await?;
        let (_, horizon) = request.horizon.current();
        let sample = stored.and_then(|stored| horizon.sample_at(stored));
        let delivered_below = (stored < Some(end)).then(|| sample.map_or(0, |one| one.xmin));
        let now = Moment {
            xmin: before.xmin,
            xmax: before.xmax,
            time_ms: before.time_ms,
        };
        let is_same_server =
            previous.server_start_ms == server_start_ms && previous.below <= now.xmax;
        let (below, earlier) = if is_same_server {
            (previous.below, earlier)
        } else {
            (0, Default::default())
        };
        let start = (below, previous.through_ms);
        let mut window = Window::after(start, now, delivered_below, earlier, &horizon);
        window.below = previous.below.min(window.settled);
        window.counted_until_ms = previous.counted_until_ms;
        let is_unpublished =
            |table: &ComparedTable| table.published_members().count() < table.member_count();
        let mut run = Self {
            awaits_recovery: connector.recovery.recovers_gaps
                && (!horizon.late.is_empty()
                    || horizon.members != after.members
                    || comparison.tables.iter().any(is_unpublished)),
            session,
            comparison,
            previous,
            horizon,
            now,
            window,
            server_start_ms,
            is_same_server,
            counted_deletes,
            updates: BTreeMap::new(),
            parts: Vec::new(),
            survey_time: Duration::ZERO,
        };
        run.find_parts(&horizon_before, before.lsn).await?;
        run.updates = run.date_updates().await?;
        Ok(run)
    }

    /// The snapshot sees the commits up to `visible`.
    async fn find_parts(&mut self, horizon_before: &Horizon, visible: Lsn) -> Result<(), Failure> {
        for table in &self.comparison.tables {
            let witnesses = [horizon_before, &self.horizon].map(|it| it.witnesses_of(&table.label));
            let witnesses = witnesses
                .into_iter()
                .flatten()
                .filter(|one| one.lsn <= visible && one.commit_ms > self.previous.through_ms);
            let witness = witnesses.max_by_key(|one| one.lsn);
            for is_new in [false, true] {
                let known = &self.previous.members;
                let Some(table) =
                    table.with_members(|oid| known.binary_search(&oid).is_err() == is_new)
                else {
                    continue;
                };
                self.parts.push(Part {
                    activity: self.comparison.router.reader.activity(&table, None).await?,
                    table: Arc::new(table),
                    is_new,
                    window: Window::default(),
                    witness: witness.cloned(),
                    rows: PartRows::default(),
                    selected: Condition::All,
                });
            }
        }
        Ok(())
    }

    /// Sorted.
    pub(super) fn members(&self) -> Vec<u32> {
        let members = self.parts.iter().flat_map(|part| part.table.member_oids());
        let mut members = Vec::from_iter(members);
        members.sort_unstable();
        members
    }

    pub(super) fn compare_all_rows(&mut self) {
        let window = &mut self.window;
        window.from = 0;
        window.unsettled_from = window.unsettled_from.map(|_| window.settled);
    }

    /// Scans the tables for the rows of the window, and for those of the missing events.
    pub(super) async fn survey(&mut self) -> Result<(), Failure> {
        let missing = self.previous.missing.as_ref();
        let missing = missing.map_or(&[][..], |missing| &missing.xids.0);
        let oldest = missing.iter().map(|(from, _)| *from);
        let oldest = oldest.fold(self.window.from, u64::min);
        let missing: Vec<_> = missing
            .iter()
            .map(|(from, to)| Condition::XidRange(*from, *to))
            .collect();
        if oldest == 0 || !self.comparison.router.reader.is_recent_xid(oldest) {
            self.compare_all_rows();
        }
        for part in &mut self.parts {
            part.window = part_window(part, self.window);
            let mut selected = part.window.conditions();
            if !missing.is_empty() {
                selected.extend(missing.iter().cloned());
                // An update may have moved a missing row among those that are still pending.
                let is_lagging = self.window.unsettled_from.is_none();
                selected.extend(is_lagging.then_some(Condition::XidFrom(self.window.settled)));
            }
            let selected = Condition::Any(selected);
            let none = || Condition::Any(Vec::new());
            let counted = [
                Condition::XidBelow(part.window.below),
                Condition::XidBelow(part.window.settled),
                Condition::All,
                part.replaced_by()
                    .map_or_else(none, |xid| Condition::XidBelow(xid + 1)),
                Condition::IdIn(part.witness.iter().map(|one| one.id.clone()).collect()),
            ];
            let reader = &mut self.comparison.router.reader;
            let survey = reader.survey(&part.table, &selected, counted).await?;
            self.survey_time += survey.duration;
            let [verified, settled, all, before_replacement, witnesses] = survey.counts;
            part.rows = PartRows {
                selected: survey.selected,
                verified,
                settled,
                unsettled: all - settled,
                before_replacement,
                witnesses,
            };
            part.selected = Condition::Blocks(survey.blocks.0, survey.blocks.1).and(selected);
        }
        self.find_renewed_rows();
        Ok(())
    }

    /// The parts that have selected rows, with their indexes.
    pub(super) fn selections(&self) -> (Vec<usize>, Vec<Selection>) {
        let parts = self.parts.iter().enumerate();
        let selection = |part: &Part| Selection {
            table: Arc::clone(&part.table),
            conditions: vec![part.selected.clone()],
        };
        parts
            .filter(|(_, part)| part.rows.selected > 0)
            .map(|(index, part)| (index, selection(part)))
            .unzip()
    }
}

fn part_window(part: &Part, mut window: Window) -> Window {
    if part.is_new {
        // An attached partition, or a table that the configuration did not include, has old rows too.
        window.from = 0;
        window.below = 0;
        window.unsettled_from = window.unsettled_from.map(|_| window.settled);
        window.has_only_new_rows = false;
    }
    window
}

/// Returns the stored offset once it has reached `end`, or the connector takes too long.
async fn wait_until_stored(request: &Request<'_>, end: Lsn) -> Result<Option<Lsn>, Failure> {
    let mut flush_at = Some(Instant::now() + FLUSH_AFTER);
    let stored = async || {
        if flush_at.take_if(|at| Instant::now() >= *at).is_some() {
            Server::new(request.session).request_wal_flush(end).await?;
        }
        Ok(request.horizon.stored().or(Some(Lsn::MIN)))
    };
    wait_for_connector(end, stored).await?;
    Ok(request.horizon.stored())
}

impl Comparison {
    /// With `wanted` OIDs, keeps only their tables and those that have a `known` member.
    fn keep_verified_tables(
        &mut self,
        wanted: Option<&[u32]>,
        known: &[u32],
    ) -> Result<(), Failure> {
        let connector = &self.connector;
        // Without lists, the publication chooses the tables.
        if !connector.tables.has_lists() && connector.publication.autocreate != Autocreate::Filtered
        {
            self.keep_published_tables();
        }
        let Some(wanted) = wanted else {
            return self.require_tables();
        };
        self.tables.retain(|table| {
            let mut oids = table.member_oids().chain([table.oid()]);
            oids.any(|oid| wanted.contains(&oid) || known.binary_search(&oid).is_ok())
        });
        Ok(())
    }
}
