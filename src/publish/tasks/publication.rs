//! Keeps the publication in sync with the outbox tables, and reports tables whose events are not
//! published.
//!
//! A table is reported, but not fixed, if it is unlogged or foreign, or has such a partition or child; if it lacks
//! a column that its router needs; or if the publication excludes it or does not publish inserts.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tracing::info;

use super::heartbeat::LastWarning;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, OngoingError, warn};
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::observability::{ConcernKind, Telemetry, Trouble};
use crate::offset::{HorizonTracker, OffsetStore, Ownership};
use crate::outbound::credentials::CredentialSource;
use crate::postgres::{Session, SessionPermits};
use crate::publish::catalog_change::CatalogChange;
use crate::publish::context::Context;
use crate::publish::hiding_entries::follow_entries;
use crate::publish::incremental::stored_listing;
use crate::publish::observers::OutboxLosses;
use crate::publish::ownership::{report_deselected, track_renames};
use crate::publish::record_warnings::record_warnings;
use crate::publish::startup::Prepared;
use crate::publish::table_findings::TableFindings;
use crate::records::route_table;
use crate::source::tables::{NameGuard, Review};
use crate::source::{
    Catalog, Coverage, LastListing, LateTable, PublicationReport, UpdateCount, list_catalog,
    merge_problems, prepare_publication, read_coverage, set_identities,
};
use crate::verify::outbox::horizon::postpone_recovery;

/// How often the publication is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Problems that the readiness probe lists; the log has all of them.
const LISTED_PROBLEMS: usize = 5;

/// Logs each finding about a table once, across attempts. Cheap to clone.
#[derive(Clone)]
pub(in crate::publish) struct TableLog {
    logged: Arc<Mutex<Logged>>,
    earlier_rows: EarlierRows,
    causes: OutboxLosses,
    /// No comparison can clear a cause of change events, so none is recorded.
    has_change_events: bool,
}

/// What becomes of the earlier rows of a table that enters the publication late.
#[derive(Clone, Copy)]
enum EarlierRows {
    RecoveredAutomatically,
    /// This process is `walpost recover`, which must not advise itself.
    BeingRecovered,
    Missing,
}

#[derive(Default)]
struct Logged {
    warnings: HashSet<String>,
    /// Whether an attempt has logged the warnings of `walpost check` about records, so that a retry need not read them.
    has_record_warnings: bool,
    /// Only the current ones, so that a problem that returns is logged again.
    problems: BTreeSet<Diagnostic>,
    /// Tables that were reported as missing from the publication, and not seen in it since.
    unpublished: HashSet<Oid>,
    /// Membership and OID of the late tables that need no report; `None` before the first check.
    late: Option<HashSet<(Oid, Oid)>>,
}

impl TableLog {
    pub(in crate::publish) fn new(connector: &SourceConnector, causes: OutboxLosses) -> Self {
        let has_change_events = connector.change_events.is_some();
        Self {
            logged: Arc::default(),
            earlier_rows: if connector.recovery.requires_recovery() {
                EarlierRows::RecoveredAutomatically
            } else {
                EarlierRows::Missing
            },
            causes,
            has_change_events,
        }
    }

    /// Makes it the log of `walpost recover`.
    pub(crate) fn note_manual_recovery(&mut self) {
        self.earlier_rows = EarlierRows::BeingRecovered;
    }

    pub(in crate::publish) fn warn_once(&self, code: LogCode, warning: impl Into<Diagnostic>) {
        let warning = warning.into();
        if self.logged.lock().warnings.insert(warning.to_string()) {
            warn!(code, message = warning.as_field());
        }
    }

    /// Completes `start` with what becomes of the earlier events of a table that has entered the publication late.
    fn warn_of_late_table(&self, start: &str) {
        let warning = match self.earlier_rows {
            EarlierRows::RecoveredAutomatically => Diagnostic::new(format!(
                "{start} its earlier rows are recovered automatically (offset.gap.strategy=recover)"
            )),
            EarlierRows::BeingRecovered => Diagnostic::new(format!(
                "{start} its earlier rows are part of this recovery"
            )),
            EarlierRows::Missing => {
                Diagnostic::new(format!("{start} its earlier events are missing")).step(
                    Step::walpost("To publish them, stop the connector and run", &["recover"]),
                )
            }
        };
        warn!(LogCode::TablePublishedLate, message = warning.as_field());
    }

    async fn report_records(
        &self,
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        earlier: &LastListing,
        telemetry: &Telemetry,
    ) -> Result<(), Failure> {
        let findings = TableFindings::read(catalog, connector).await?;
        let findings = findings.without_undecided(connector, earlier);
        for text in &findings.unskipped {
            self.warn_once(LogCode::ReplicaIdentityNotFull, text.clone());
        }
        let kind = if connector.routing.columns.mismatch.fails {
            ConcernKind::GuardedColumn
        } else {
            ConcernKind::ExposedColumn
        };
        let exposed = findings.exposed_columns.into_iter();
        telemetry.set_concerns(kind, exposed.map(|it| it.text));
        Ok(())
    }

    /// Logs what is new, and fails readiness while there are problems.
    fn report(&self, coverage: &Coverage, telemetry: &Telemetry) {
        for text in &coverage.warnings {
            self.warn_once(LogCode::PublicationMismatch, text.clone());
        }
        telemetry.set_concerns(ConcernKind::WithheldTable, coverage.withheld.clone());
        telemetry.set_concerns(
            ConcernKind::RejectedWrites,
            coverage.rejected_writes.clone(),
        );
        for table in &coverage.added_late {
            // An incremental snapshot follows, or a warning that none does.
            if self.has_change_events {
                info!("added {table} to the publication");
                continue;
            }
            self.warn_of_late_table(&format!(
                "changed the publication of an existing slot: added {table};"
            ));
        }
        self.logged.lock().unpublished.extend(&coverage.unpublished);
        let mut problems = coverage.problems();
        if coverage.slot_exists && !self.has_change_events {
            self.note_causes(coverage, &problems);
        }
        let current = problems.iter().cloned().collect();
        let known = std::mem::replace(&mut self.logged.lock().problems, current);
        for text in problems.iter().filter(|text| !known.contains(*text)) {
            warn!(LogCode::TableNotPublished, message = text.as_field());
        }
        if problems.len() > LISTED_PROBLEMS {
            let more = problems.split_off(LISTED_PROBLEMS).len();
            problems.push(format!("and {more} more in the log").into());
        }
        let trouble = merge_problems(problems);
        let trouble = trouble.map(|problem| OngoingError::new(LogCode::TableNotPublished, problem));
        telemetry.coded_trouble(Trouble::Publication, trouble);
    }

    fn note_causes(&self, coverage: &Coverage, problems: &[Diagnostic]) {
        let unpublished = &coverage.unpublished;
        // A further problem, such as a publication without inserts, may concern any table.
        let has_others = problems.len() + coverage.added_late.len() > unpublished.len();
        self.causes.set_current(problems, coverage, has_others);
        if !coverage.added_late.is_empty() {
            self.causes
                .add_late_table(&coverage.added_late.join(", "), unpublished);
        }
    }

    /// Counts each outbox table that has entered the publication late, also if an operator added it. The tables
    /// that are `newly_selected` count however long ago that was, because no earlier process has reported them.
    async fn report_late(
        &self,
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        newly_selected: &[Oid],
        ownership: &Ownership,
        telemetry: &Telemetry,
    ) -> Result<(), Failure> {
        // Incremental snapshots find and count the late tables of change events.
        if self.has_change_events {
            return Ok(());
        }
        let key = |table: &LateTable| (table.membership, table.oid);
        let tables = catalog.late_tables(connector).await?;
        let is_settled = |table: &&LateTable| {
            !newly_selected.contains(&table.oid)
                && (!table.recent || self.causes.is_dismissed(table))
        };
        let earlier = tables.iter().filter(is_settled).map(key);
        let known = self
            .logged
            .lock()
            .late
            .get_or_insert_with(|| earlier.collect())
            .clone();
        for table in &tables {
            if ownership.find(table.oid).is_none() || known.contains(&key(table)) {
                continue;
            }
            let was_reported = self.logged.lock().unpublished.remove(&table.oid);
            let is_late = was_reported || catalog.may_have_missed_rows(table).await?;
            let is_new = self
                .logged
                .lock()
                .late
                .get_or_insert_default()
                .insert(key(table));
            if !(is_late && is_new) {
                continue;
            }
            telemetry.update_source(|figures| figures.late_tables += 1);
            self.causes.add_late_table(&table.label, &[table.oid]);
            if !was_reported {
                self.warn_of_late_table(&format!(
                    "{} existed before it was added to the publication. Unless it had no events or only its \
                     column list or row filter was changed,",
                    table.label
                ));
            }
        }
        self.causes.checked_late_tables(&tables);
        Ok(())
    }
}

/// Creates or updates the publication before an attempt reads from it.
pub(in crate::publish) async fn prepare(
    context: &Context,
    ready: &Prepared,
    with_snapshot: bool,
) -> Result<PublicationReport, Failure> {
    let session = &ready.session;
    let connector = &context.connector;
    let horizon = &context.observers.horizon;
    context.telemetry.startup_reached("tables checked");
    let catalog = Catalog::new(session);
    let known = context.ownership.all();
    // First, because the next step may remove these tables from the publication.
    let deselected = report_deselected(catalog, connector, &known, &context.table_log).await?;
    let earlier = stored_listing(&ready.store);
    let (report, mut coverage) =
        prepare_publication(session, connector, route_table, &earlier).await?;
    coverage.add_problems(postpone_recovery(catalog, connector, horizon).await?);
    let log = &context.table_log;
    let telemetry = &context.telemetry;
    coverage.add_problems(deselected);
    if with_snapshot && log.has_change_events {
        // The snapshot has the rows of every table that the publication has by now.
        coverage.added_late.clear();
    }
    log.causes.recall();
    log.report(&coverage, telemetry);
    let stored = ready.facts.stored_tables().all();
    let mut newly_selected = Vec::new();
    if !with_snapshot && known.keys().any(|oid| !stored.contains_key(oid)) {
        let late_tables = context.late_tables(&ready.connector, ready.facts.server.version);
        newly_selected = Box::pin(late_tables.find_newly_selected(session, &stored)).await?;
    }
    log.report_late(
        catalog,
        &context.connector,
        &newly_selected,
        &context.ownership,
        telemetry,
    )
    .await?;
    log.report_records(catalog, connector, &earlier, telemetry)
        .await?;
    if !log.logged.lock().has_record_warnings {
        for (code, warning) in Box::pin(record_warnings(catalog, connector, &earlier)).await? {
            log.warn_once(code, warning);
        }
        log.logged.lock().has_record_warnings = true;
    }
    telemetry.startup_reached("publication prepared");
    Ok(report)
}

/// Detects renamed outbox tables while the connector runs, and adds tables that have begun to match.
pub(super) struct PublicationCheck {
    connector: Arc<SourceConnector>,
    credentials: Arc<CredentialSource>,
    ownership: Ownership,
    store: Arc<OffsetStore>,
    guard: Arc<NameGuard>,
    horizon: HorizonTracker,
    log: TableLog,
    telemetry: Telemetry,
    /// The stream awaits this session, so it only reads the catalog version, which locks no table.
    shared_session: Session,
    /// The catalog version at the last check, if that found no problem.
    verified_catalog: Option<String>,
    /// The count of updates of publications at the last check.
    update_count: Option<UpdateCount>,
    catalog_change: Arc<CatalogChange>,
}

impl PublicationCheck {
    pub(super) fn new(
        context: &Context,
        connector: Arc<SourceConnector>,
        ready: &Prepared,
    ) -> Self {
        Self {
            connector,
            credentials: context.credential_source.clone(),
            ownership: context.ownership.clone(),
            store: Arc::clone(&ready.store),
            guard: Arc::clone(&ready.pipeline.guards.hidden.guard),
            horizon: context.observers.horizon.clone(),
            log: context.table_log.clone(),
            telemetry: context.telemetry.clone(),
            shared_session: ready.session.clone(),
            verified_catalog: None,
            update_count: None,
            catalog_change: Arc::clone(&context.catalog_change),
        }
    }

    /// The first check is due one interval after `checked`, and so at once after a long wait for the slot.
    pub(super) async fn run(mut self, mut checked: Instant) {
        let mut warning = LastWarning::default();
        #[cfg(debug_assertions)]
        let mut trigger = crate::common::pause::Trigger::new();
        loop {
            let interval = sleep_until(checked + CHECK_INTERVAL);
            #[cfg(debug_assertions)]
            let interval = trigger.shorten(interval);
            interval.await;
            warning.log_if_new(self.check_if_changed().await);
            checked = Instant::now();
        }
    }

    async fn check_if_changed(&mut self) -> Result<(), Failure> {
        if self.shared_session.is_closed() {
            self.shared_session = self.connect().await?;
        }
        // Read first, so that a change during the check leads to another check.
        let tables = self.ownership.all().into_keys();
        let began = std::time::Instant::now();
        let now = self.log.causes.now();
        let catalog = Catalog::new(&self.shared_session).version(tables).await?;
        if self.connector.change_events.is_some() {
            // A late report or a reset would otherwise leave the stored count unfit for the next alteration.
            let count = Catalog::new(&self.shared_session).update_count().await?;
            if std::mem::replace(&mut self.update_count, count) != count {
                self.verified_catalog = None;
            }
        }
        if self.verified_catalog.as_ref() != Some(&catalog) || self.horizon.is_recovery_postponed()
        {
            let _permit = SessionPermits::of(&self.connector.database).query().await;
            // Changing the publication may wait for a lock or a standby.
            let session = self.connect().await?;
            self.verified_catalog = self.check(&session).await?.then_some(catalog);
        }
        self.log.causes.checked(began, now);
        Ok(())
    }

    /// Returns whether no problem is left. It lists the catalog once, and again after statements of its own.
    async fn check(&self, session: &Session) -> Result<bool, Failure> {
        let ownership = &self.ownership;
        let telemetry = &self.telemetry;
        // Neither may be newer than the listing, or its tables would seem to have changed back.
        let known = ownership.all();
        let mut earlier = stored_listing(&self.store);
        let mut listing = list_catalog(session, &self.connector, &known).await?;
        let catalog = Catalog::listed(session, &listing);
        let connector =
            track_renames(catalog, &self.connector, &known, ownership, telemetry).await?;
        let identities = set_identities(catalog, &connector).await?;
        if identities.has_run {
            earlier = stored_listing(&self.store);
            listing = list_catalog(session, &self.connector, &known).await?;
        }
        let catalog = Catalog::listed(session, &listing);
        let mut coverage = read_coverage(catalog, &connector, route_table, &earlier).await?;
        coverage.add_problems(report_deselected(catalog, &connector, &known, &self.log).await?);
        coverage.add_problems(identities.problems);
        coverage.add_problems(postpone_recovery(catalog, &connector, &self.horizon).await?);
        let has_changes = coverage.has_changes();
        let altered = coverage.alter_publication(session).await;
        self.log.report(&coverage, telemetry);
        let listing = match altered {
            Ok(_) if has_changes => list_catalog(session, &self.connector, &known).await,
            Ok(_) => Ok(listing),
            Err(failure) => Err(failure),
        };
        if connector.change_events.is_some() {
            self.catalog_change.announce(listing.as_ref().ok().cloned());
        }
        let listing = listing?;
        let catalog = Catalog::listed(session, &listing);
        let review = Review::read(catalog, &connector, route_table, &earlier);
        let mut undecided = Vec::new();
        if let Some(mut review) = Box::pin(review).await? {
            undecided = std::mem::take(&mut review.warnings);
            self.guard.follow(session, review).await?;
        }
        telemetry.set_concerns(ConcernKind::Undecided, undecided);
        follow_entries(catalog, &connector, &self.store, telemetry).await?;
        self.log
            .report_late(catalog, &connector, &[], ownership, telemetry)
            .await?;
        self.log
            .report_records(catalog, &connector, &earlier, telemetry)
            .await?;
        Ok(coverage.problems().is_empty())
    }

    async fn connect(&self) -> Result<Session, Failure> {
        let database = self.credentials.database(&self.connector.database);
        Session::open(&database, "publication").await
    }
}
