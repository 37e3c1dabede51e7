//! Everything that `run` needs of the server, tried before anything is changed, with all problems
//! reported at once and the statement that mends each.

mod change_events;
mod columns;
mod lists;
mod losses;
mod preparation;
mod publication;
mod unpublishable;
mod updates;

use std::collections::{BTreeSet, HashSet};

use tracing::info;

use super::catalog::{Catalog, Publication, Table};
use super::change_events::publication::members;
use super::named::unmatched_entries;
use super::outbox::discovery::OutboxTable;
use super::publication::coverage::{Coverage, PublicationChange, merge_problems};
use super::publication::{may_be_empty, wait_advice};
use super::server::{Server, UNMANAGED};
use super::slot::replication::{Foreign, Replication};
use super::slot::{ReplicationSlot, SlotState};
use super::snapshot::is_read_with_parent;
use super::stream::messages::check_messages;
use super::tables::{LastListing, LostRestriction};
use crate::common::check_result::Outcome;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::losses::{OF_DROPPED_SLOT, OF_NO_SNAPSHOT};
use crate::common::table::Oid;
use crate::config::{NamedEntry, SnapshotMode, SourceConnector};
use crate::postgres::{ServerIdentity, Session};
pub(crate) use columns::{RouteTable, TableRouter, TableRouting, UnroutedTable};
pub(super) use lists::lists_as_read;
pub(crate) use preparation::{PlanRequest, PublicationPlan};

/// What a server that is fit looks like.
#[derive(Debug)]
pub(crate) struct Preflight {
    /// The server.
    pub(crate) identity: ServerIdentity,
    /// The slot; `None` when it is still to be created.
    pub(crate) slot: Option<SlotState>,
    /// The outbox tables, `schema.table`.
    pub(crate) tables: Vec<String>,
    /// What `run` will do, and what an operator may want to know.
    pub(crate) notes: Vec<String>,
    /// Wanted tables and columns that the catalog no longer has, although the slot is there: rows
    /// that were written before they were renamed or dropped may still wait in it and are fit.
    pub(crate) outdated: Vec<Failure>,
}

impl Preflight {
    /// What [`Preflight::outcomes`] finds, before it becomes text.
    #[cfg(all(test, target_os = "linux"))]
    pub(crate) async fn run(
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
    ) -> Result<Self, Vec<Failure>> {
        let earlier = LastListing::default();
        let mut check = Check::new(session, connector, routing, &earlier);
        let found = check.run_strictly().await;
        check.finish(found)
    }

    /// Checks the server against the connector's needs, and changes nothing. Returns a summary and the warnings,
    /// or else the failures. The tables that have lost one of the `earlier` restrictions are named in both cases.
    pub(crate) async fn outcomes(
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
        earlier: &LastListing,
    ) -> Vec<Outcome> {
        let mut check = Check::new(session, connector, routing, earlier);
        let found = check.run_strictly().await;
        let warnings = std::mem::take(&mut check.advice);
        let remarks = std::mem::take(&mut check.remarks);
        let planned = std::mem::take(&mut check.planned);
        let mut withheld = std::mem::take(&mut check.withheld);
        withheld.append(&mut check.withheld_snapshots);
        let mut outcomes: Vec<Outcome> = match check.finish(found) {
            Ok(preflight) if preflight.outdated.is_empty() => {
                let summary = Diagnostic::new(preflight.summary())
                    .steps(Step::statements("A start will run", planned));
                std::iter::once(Outcome::WouldRun(summary))
                    .chain(remarks.into_iter().map(Outcome::Noted))
                    .chain(warnings.into_iter().map(Outcome::Warning))
                    .collect()
            }
            Ok(Self {
                outdated: failures, ..
            })
            | Err(failures) => failures.into_iter().map(Outcome::Failed).collect(),
        };
        outcomes.extend(withheld.into_iter().map(Outcome::warning));
        outcomes
    }

    /// The checks of [`Preflight::outcomes`], without the problems of individual tables, which must not stop the
    /// others. `run` reports those from its [`Coverage`].
    pub(crate) async fn for_run(
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
        earlier: &LastListing,
    ) -> Result<Self, Vec<Failure>> {
        let mut check = Check::new(session, connector, routing, earlier);
        let found = check.run().await;
        check.finish(found)
    }

    /// The fatal problems that [`Preflight::for_run`] has found, or else the outdated tables and columns.
    pub(crate) fn failures(found: &Result<Self, Vec<Failure>>) -> &[Failure] {
        match found {
            Ok(preflight) => &preflight.outdated,
            Err(failures) => failures,
        }
    }

    /// The problems that keep a first start from publishing all rows of its tables.
    ///
    /// # Errors
    /// The problems of the server, the role and the slot, which no migration solves.
    pub(crate) async fn table_problems(
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
    ) -> Result<Vec<Diagnostic>, Vec<Failure>> {
        let earlier = LastListing::default();
        let mut check = Check::new(session, connector, routing, &earlier);
        let checked = check.server_and_slot().await;
        check.problems.extend(checked.err());
        if !check.problems.is_empty() {
            return Err(check.problems);
        }
        check.is_before_changes = true;
        let tables = check.tables().await.map_err(|failure| vec![failure])?;
        let problems = check.problems.iter().map(Failure::diagnostic);
        Ok(problems.chain(check.unreadable(&tables)).collect())
    }

    /// Whether the slot exists, but none of the tables that the connector needs.
    pub(crate) fn has_lost_all_tables(&self) -> bool {
        self.tables.is_empty() && !self.outdated.is_empty()
    }

    /// What rows of tables mean that are not ours.
    pub(crate) fn foreign(&self) -> Foreign {
        if self.has_lost_all_tables() {
            Foreign::Stop
        } else {
            Foreign::PassOver
        }
    }

    /// One line for people.
    pub(crate) fn summary(&self) -> String {
        let mut parts = vec![format!("tables: {}", self.tables.join(", "))];
        parts.extend(self.notes.iter().cloned());
        parts.join("; ")
    }
}

/// What keeps the publication from delivering rows of our tables now; `None` when nothing does.
/// Looked at from time to time, since anybody may alter a publication while we stream.
///
/// # Errors
/// The catalog cannot be read.
pub(crate) async fn publication_problems(
    session: &Session,
    connector: &SourceConnector,
    routing: RouteTable,
    earlier: &LastListing,
) -> Result<Option<Diagnostic>, Failure> {
    if connector.publication.tolerate_mismatch {
        return Ok(None);
    }
    let problems = read_coverage(Catalog::new(session), connector, routing, earlier)
        .await?
        .problems();
    Ok(merge_problems(problems))
}

/// Compares the publication with the outbox tables while the slot is in use. It plans no addition of a table
/// that has lost one of the `earlier` restrictions.
pub(crate) async fn read_coverage(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    routing: RouteTable,
    earlier: &LastListing,
) -> Result<Coverage, Failure> {
    let mut check = Check {
        catalog,
        streaming: true,
        has_backlog: true,
        ..Check::new(catalog.session(), connector, routing, earlier)
    };
    check.tables().await?;
    let fatal = check.problems.iter().chain(&check.outdated);
    check.isolated.extend(fatal.map(Failure::diagnostic));
    Ok(check.into_coverage())
}

/// The same after the pre-flight check, which has dealt with all that stops the connector.
pub(super) async fn coverage_at_start(
    session: &Session,
    connector: &SourceConnector,
    routing: RouteTable,
    earlier: &LastListing,
) -> Result<Coverage, Failure> {
    let mut check = Check::new(session, connector, routing, earlier);
    check.has_backlog = ReplicationSlot::of(session, connector)
        .state()
        .await?
        .is_some();
    check.tables().await?;
    // Not a warning, because walpost itself has created many such publications, which are still in use.
    if let Some(advice) = &check.truncate_advice {
        info!("{advice}");
    }
    Ok(check.into_coverage())
}

struct Check<'a> {
    session: &'a Session,
    catalog: Catalog<'a>,
    connector: &'a SourceConnector,
    routing: RouteTable,
    /// The restrictions in the offset, and those of them that tables have lost.
    earlier: &'a LastListing,
    losses: Vec<LostRestriction>,
    /// With change events, all publications of the database.
    publications: Vec<Publication>,
    problems: Vec<Failure>,
    outdated: Vec<Failure>,
    /// Problems of individual tables, until [`Check::classify`] has sorted them.
    table_problems: Vec<(Oid, Severity, LogCode, Diagnostic)>,
    /// Problems of individual tables with which the connector runs.
    isolated: Vec<Diagnostic>,
    /// Tables whose rows become events.
    routed: Vec<Oid>,
    /// See [`Coverage::unpublished`]. Each OID has its label.
    unpublished: Vec<(Oid, String)>,
    changes: Vec<PublicationChange>,
    /// See [`Coverage::withheld`].
    withheld: BTreeSet<Diagnostic>,
    /// Why published tables get no snapshot. A running connector finds them when it lists its tables.
    withheld_snapshots: BTreeSet<Diagnostic>,
    /// See [`Coverage::rejected_writes`].
    rejected_writes: Vec<Diagnostic>,
    warnings: Vec<Diagnostic>,
    /// Warnings that only the preflight check reports; a running connector does not log them.
    advice: Vec<Diagnostic>,
    /// The advice for a publication without truncates, which a start logs too.
    truncate_advice: Option<Diagnostic>,
    /// The statements that a start will run.
    planned: Vec<String>,
    /// Notes that have parts.
    remarks: Vec<Diagnostic>,
    notes: Vec<String>,
    /// Rows that were written under older names may wait in the slot.
    has_backlog: bool,
    /// The connector has started: it creates no publication and removes no table any more.
    streaming: bool,
    /// Nothing has been changed yet, so planned replica identities count as set.
    is_before_changes: bool,
    /// The planned statements are printed for another role, which is taken to own the tables and the publication.
    assumes_privileges: bool,
    /// The caller asks before it adds a table that [another reader](super::publication::other_readers) could expose.
    asks_about_readers: bool,
}

/// What the problem of a table means when there is no slot yet, or no other table works.
#[derive(Debug, Clone, Copy)]
enum Severity {
    /// The connector does not start.
    Fatal,
    /// See [`Preflight::outdated`].
    Outdated,
    /// The connector starts.
    Tolerated,
}

type Found = (ServerIdentity, Option<SlotState>, Vec<String>);

impl<'a> Check<'a> {
    fn new(
        session: &'a Session,
        connector: &'a SourceConnector,
        routing: RouteTable,
        earlier: &'a LastListing,
    ) -> Self {
        Self {
            session,
            catalog: Catalog::new(session),
            connector,
            routing,
            earlier,
            losses: Vec::new(),
            publications: Vec::new(),
            problems: Vec::new(),
            outdated: Vec::new(),
            table_problems: Vec::new(),
            isolated: Vec::new(),
            routed: Vec::new(),
            unpublished: Vec::new(),
            changes: Vec::new(),
            withheld: BTreeSet::new(),
            withheld_snapshots: BTreeSet::new(),
            rejected_writes: Vec::new(),
            warnings: Vec::new(),
            advice: Vec::new(),
            truncate_advice: None,
            planned: Vec::new(),
            remarks: Vec::new(),
            notes: Vec::new(),
            has_backlog: false,
            streaming: false,
            is_before_changes: false,
            assumes_privileges: false,
            asks_about_readers: false,
        }
    }

    fn finish(mut self, found: Result<Found, Failure>) -> Result<Preflight, Vec<Failure>> {
        match found {
            Ok((identity, slot, tables)) if self.problems.is_empty() => {
                let planned = self.planned.iter();
                self.notes
                    .extend(planned.map(|statement| format!("will run: {statement}")));
                self.notes
                    .extend(self.remarks.iter().map(ToString::to_string));
                let warnings = self.advice.into_iter().map(Outcome::warning);
                self.notes.extend(warnings.map(|it| it.to_string()));
                Ok(Preflight {
                    identity,
                    slot,
                    tables,
                    notes: self.notes,
                    outdated: self.outdated,
                })
            }
            Ok(_) => {
                self.problems.append(&mut self.outdated);
                Err(self.problems)
            }
            // Whatever broke the check itself comes last: the problems before it may explain it.
            Err(failure) => {
                self.problems.push(failure);
                Err(self.problems)
            }
        }
    }

    fn into_coverage(mut self) -> Coverage {
        if self.connector.publication.tolerate_mismatch {
            self.warnings.append(&mut self.isolated);
        }
        Coverage {
            added_late: Vec::new(),
            withheld: self.withheld,
            rejected_writes: self.rejected_writes,
            problems: self.isolated,
            warnings: self.warnings,
            changes: self.changes,
            unpublished: self.unpublished.iter().map(|(oid, _)| *oid).collect(),
            unpublished_labels: self
                .unpublished
                .into_iter()
                .map(|(_, label)| label)
                .collect(),
            slot_exists: self.has_backlog,
        }
    }

    /// Checks the connector's tables and their publication; having no table is a problem.
    async fn tables(&mut self) -> Result<Vec<Table>, Failure> {
        let catalog = self.catalog;
        let (selection, mut tables) = catalog.own_tables(&self.connector.tables).await?;
        self.reject_children(&mut tables);
        if self.assumes_privileges {
            tables.iter_mut().for_each(preparation::assume_ownership);
        }
        self.plan_identities(&mut tables).await?;
        let settings = &self.connector.publication;
        let publication = catalog.publication(&settings.name).await?;
        if self.connector.change_events.is_some() {
            self.publications = catalog.publications(None).await?;
        }
        self.find_losses(&selection, &tables, publication.as_ref())
            .await?;
        if let Some(publication) = &publication {
            self.leave_out_detached(&mut tables, publication);
        }
        let unpublishable = self
            .unpublishable(&selection, &tables, publication.as_ref())
            .await?;
        // `init` has found these schemas, so the lists are not mistyped.
        let has_empty_schemas = publication
            .as_ref()
            .is_some_and(|it| it.is_for_schemas() && it.tables.is_empty());
        if tables.is_empty() && has_empty_schemas {
            self.notes
                .push("the selected schemas have no table to publish yet".to_owned());
            self.warnings.extend(unpublishable);
        } else if tables.is_empty() {
            self.no_tables(unpublishable).await?;
        }
        let tables = members(self.connector, publication.as_ref(), tables);
        self.publication(publication.clone(), &tables).await?;
        if self.is_before_changes {
            let publication = publication.as_ref();
            let via_root = publication.map_or(settings.via_partition_root, |state| state.via_root);
            self.require_routed_table(&tables, via_root);
            let warning = updates::missing_updates(self, publication, &tables, via_root);
            let warning = Box::pin(warning).await?;
            self.advice.extend(warning);
        }
        self.classify();
        Ok(tables)
    }

    /// A detached partition is no new table, so it is neither added to the publication nor missing from it.
    fn leave_out_detached(&mut self, tables: &mut Vec<Table>, publication: &Publication) {
        let selected = tables.len();
        let partitions = &self.earlier.partitions;
        partitions.remove_detached(tables, publication, &self.connector.tables);
        let detached = selected - tables.len();
        if detached > 0 {
            self.notes.push(format!(
                "detached partitions that are no longer published: {detached}"
            ));
        }
    }

    /// One table never stops the others, whose events wait in the slot.
    fn classify(&mut self) {
        let problems = std::mem::take(&mut self.table_problems);
        let affected: HashSet<Oid> = problems.iter().map(|(oid, ..)| *oid).collect();
        let others_work = self.has_backlog && self.routed.iter().any(|oid| !affected.contains(oid));
        for (_, severity, code, text) in problems {
            match severity {
                Severity::Fatal if !others_work => self.problem(code, text),
                Severity::Outdated if !others_work => self.gone(code, text),
                _ => self.isolated.push(text),
            }
        }
    }

    async fn server_and_slot(&mut self) -> Result<(ServerIdentity, Option<SlotState>), Failure> {
        // First, because it explains why some services reject the queries that follow.
        self.server().await?;
        let identity = self.replication().await?;
        let slot = ReplicationSlot::of(self.session, self.connector)
            .state()
            .await?;
        self.slot(slot.as_ref()).await?;
        Ok((identity, slot))
    }

    async fn run(&mut self) -> Result<Found, Failure> {
        let (identity, slot) = self.server_and_slot().await?;
        self.has_backlog = slot.is_some();
        self.is_before_changes = true;
        let tables = self.tables().await?;
        for table in &self.connector.tables.renamed {
            self.notes.push(format!("{} is now {}; its rows are still published; put the new name into table.include.list", table.before, table.now));
        }
        if slot.is_none() && self.connector.snapshot.mode != SnapshotMode::NoData {
            for problem in self.unreadable(&tables) {
                let alternative =
                    format!("You can also set snapshot.mode=no_data, but {OF_NO_SNAPSHOT}.");
                self.problem(
                    LogCode::PostgresPrivilegeMissing,
                    problem.detail(alternative),
                );
            }
        }
        self.advice.extend(self.truncate_advice.take());
        self.advice.append(&mut self.warnings);
        self.advice.extend(self.rejected_writes.iter().cloned());
        if self.has_backlog {
            let missing = self.changes.iter().flat_map(|change| &change.missing);
            self.advice
                .extend(missing.map(|table| table.problem.clone()));
        }
        let labels = tables.iter().map(Table::label).collect();
        Ok((identity, slot, labels))
    }

    /// [`Check::run`], with the problems of individual tables as failures.
    async fn run_strictly(&mut self) -> Result<Found, Failure> {
        let found = self.run().await;
        for text in std::mem::take(&mut self.isolated) {
            self.problem(LogCode::TableNotPublished, text);
        }
        found
    }

    fn problem(&mut self, code: LogCode, problem: Diagnostic) {
        self.problems
            .push(Failure::of(Class::Config, problem).coded(code));
    }

    /// A problem with what is gone from the catalog.
    fn gone(&mut self, code: LogCode, problem: Diagnostic) {
        if self.has_backlog {
            self.outdated
                .push(Failure::of(Class::Config, problem).coded(code));
        } else {
            self.problem(code, problem);
        }
    }

    async fn server(&mut self) -> Result<(), Failure> {
        const OLDEST: u32 = 13;
        let version = self.session.version().await?;
        match check_messages(self.connector, version) {
            Ok(warning) => self.advice.extend(warning.map(Diagnostic::from)),
            Err(failure) => self.problems.push(failure),
        }
        if version / 10_000 < OLDEST {
            self.notes.push(format!(
                "the server is older than Postgres {OLDEST}, the oldest version that is tested"
            ));
        }
        self.problems
            .extend(Server::new(self.session).wal_level_problem().await?);
        Ok(())
    }

    async fn slot(&mut self, slot: Option<&SlotState>) -> Result<(), Failure> {
        const ATTEMPT: &str = "count replication slots";
        let name = &self.connector.slot.name;
        if let Some(slot) = slot {
            // That it belongs to this database is part of the start-up decision.
            if slot.plugin.as_deref() != Some("pgoutput") {
                let plugin = slot.plugin.as_deref().unwrap_or("none, it is physical");
                let problem =
                    Diagnostic::new(format!("slot \"{name}\" exists with another output plugin ({plugin})"))
                        .detail("Set another slot.name. To keep the slot's pending events, follow the manual first.")
                        .see("docs/debezium-compatibility.md#decoderbufs-slots");
                self.problem(LogCode::SlotUnsuitable, problem);
            } else if slot.two_phase {
                let copy = format!("{name:.58}_copy");
                let problem = Diagnostic::new(format!(
                    "slot \"{name}\" was created with two_phase, so it sends the rows of a prepared \
                     transaction before they are committed"
                ))
                .detail(
                    "A new slot would lose its undelivered events, but a copy keeps them and has no two_phase. \
                     Afterwards, drop the original unless another client reads it.",
                )
                .step(Step::sql(
                    "Copy the slot",
                    format!("SELECT pg_copy_logical_replication_slot('{name}', '{copy}')"),
                ))
                .step(Step::setting("Use the copy", "slot.name", &copy));
                self.problem(LogCode::SlotUnsuitable, problem);
            }
            return Ok(());
        }
        // The slots of REPACK (CONCURRENTLY) have a limit of their own.
        let sql = "SELECT count(*), current_setting('max_replication_slots') \
                   FROM pg_replication_slots WHERE plugin IS DISTINCT FROM 'pgrepack'";
        let (used, most): (u64, u64) = self.session.row(ATTEMPT, sql).await?;
        if used >= most {
            let problem = Diagnostic::new(format!(
                "slot \"{name}\" does not exist and cannot be created: all {most} replication slots are in use"
            ))
            .detail(format!("Either raise max_replication_slots or drop an unused slot, but {OF_DROPPED_SLOT}."));
            self.problem(LogCode::SlotLimitReached, problem);
        } else {
            self.notes.push(format!(
                "slot \"{name}\" does not exist and will be created"
            ));
        }
        Ok(())
    }

    /// Tries the replication connection itself: managed services have roles of their own for it,
    /// and a pooler in between shows here.
    async fn replication(&mut self) -> Result<ServerIdentity, Failure> {
        let database = &self.connector.database;
        match Replication::open(database).await {
            Ok(mut replication) => {
                let identity = replication.identify(self.session).await;
                replication.close().await;
                identity
            }
            Err(failure) => {
                let service = Server::new(self.session)
                    .service()
                    .await
                    .unwrap_or(&UNMANAGED);
                let failure = failure.within("open a replication connection");
                let failure = service.with_replication_remedy(failure, &database.user);
                // Continue where possible, to report the other problems too.
                let Ok(identity) = self.session.identify().await else {
                    return Err(failure);
                };
                self.problems.push(failure);
                Ok(identity)
            }
        }
    }

    /// No table matches: show those that look as if they were meant.
    async fn no_tables(&mut self, unpublishable: Option<Diagnostic>) -> Result<(), Failure> {
        let needless = may_be_empty(self.connector) || self.connector.decodes_messages();
        if needless && self.streaming {
            return Ok(());
        }
        let found = OutboxTable::find_all(self.session).await?;
        let found: Vec<String> = found.iter().take(20).map(OutboxTable::label).collect();
        let hint = if self.connector.change_events.is_some() {
            "Each expression must match the whole of schema.table.".to_owned()
        } else if found.is_empty() {
            "In this database, none of the tables has the columns of an outbox.".to_owned()
        } else {
            format!("These look like an outbox: {}.", found.join(", "))
        };
        let database = &self.connector.database.dbname;
        let lists = lists_as_read(&self.connector.tables);
        let mut unmatched = Diagnostic::new(format!(
            "no table of database {database:?} matches table.include.list"
        ));
        unmatched.details.clone_from(&lists);
        unmatched.details.push(hint);
        // Such a start ends before it warns of any entry.
        if !needless && !self.has_backlog && !self.connector.waits_for_table {
            let selects = |entry: &NamedEntry| {
                matches!(
                    &*entry.property,
                    "schema.include.list" | "table.include.list"
                )
            };
            let entries = unmatched_entries(self.catalog, self.connector, selects).await?;
            for text in entries.iter().take(20) {
                unmatched.details.push(format!("{text}."));
            }
        }
        let text = unpublishable.unwrap_or_else(|| {
            if self.connector.change_events.is_some() && may_be_empty(self.connector) {
                let mut remark =
                    Diagnostic::new(format!("database {database:?} has no selected table yet"));
                remark.details = lists;
                return remark;
            }
            if !needless && !self.has_backlog {
                unmatched.details.extend(wait_advice(self.connector));
            }
            unmatched
        });
        if needless {
            self.remarks.push(text);
        } else {
            self.gone(LogCode::TableMissing, text);
        }
        Ok(())
    }

    /// The problem of each table that the role may not read for a snapshot.
    fn unreadable(&self, tables: &[Table]) -> Vec<Diagnostic> {
        let connector = self.connector;
        let denied = |table: &&Table| !table.may_select && !is_read_with_parent(connector, table);
        let problem = |table: &Table| {
            Diagnostic::new(format!(
                "permission denied: the snapshot cannot read {}",
                table.label()
            ))
            .steps(table.grant_steps(&connector.database.user))
        };
        tables.iter().filter(denied).map(problem).collect()
    }
}
