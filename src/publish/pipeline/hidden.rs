//! Applies `column.rule.mismatch.strategy` to the rows of the stream and of snapshots.
//!
//! A Relation message is judged with its first row. Postgres also describes tables for a `TRUNCATE`, and partitions
//! whose rows it sends under their root's name.

use std::sync::Arc;

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::record::FastMap;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::offset::OffsetStore;
use crate::postgres::Session;
use crate::publish::tasks::publication::TableLog;
use crate::publish::unseen_columns::UnseenColumns;
use crate::records::{ExposedColumn, RecordBuilder, exposed_columns, route_table, verify_hidden};
use crate::source::row::{Change, Event, Operation, Relation};
use crate::source::tables::{NameGuard, SeenTable};
use crate::source::{LostRestriction, ResolvedTable};

pub(in crate::publish) struct HiddenColumns {
    connector: Arc<SourceConnector>,
    log: Option<TableLog>,
    pub(in crate::publish) guard: Arc<NameGuard>,
    pub(in crate::publish) unseen: UnseenColumns,
    /// By OID, the tables whose next row needs a check.
    watched: FastMap<Oid, Watch>,
    /// The last event that was read has stopped the connector, and was not published.
    pub(super) has_stopped: bool,
}

enum Watch {
    /// The table has had no row since its Relation message.
    Described(Box<DescribedTable>),
    /// The changes of earlier transactions may have been written without the table's row filter.
    FilteredSince(Box<SeenTable>, Xid),
    /// It may be a copy of an excluded table, or it has no listed column. It gets a snapshot once the file accepts it.
    Withheld,
}

struct DescribedTable {
    seen: SeenTable,
    /// A rule does not hide these columns.
    exposed: Vec<ExposedColumn>,
    resolved: ResolvedTable,
    /// The columns that its present binding lacks.
    left_out: Vec<String>,
}

impl DescribedTable {
    fn leave_out(
        &mut self,
        columns: Vec<String>,
        relation: &Relation,
        builder: &mut RecordBuilder,
    ) -> Result<(), Failure> {
        if columns == self.left_out {
            return Ok(());
        }
        let mut resolved = self.resolved.clone();
        resolved.leave_out(relation, &columns);
        self.left_out = columns;
        builder.bind_resolved(relation, &resolved)
    }
}

impl HiddenColumns {
    pub(super) fn new(
        connector: &Arc<SourceConnector>,
        log: Option<TableLog>,
        store: Arc<OffsetStore>,
    ) -> Self {
        let connector = Arc::clone(connector);
        Self {
            guard: Arc::new(NameGuard::new(Arc::clone(&connector), route_table, store)),
            connector,
            log,
            unseen: UnseenColumns::default(),
            watched: FastMap::default(),
            has_stopped: false,
        }
    }

    pub(super) async fn bind(
        &mut self,
        session: &Session,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<(), Failure> {
        self.unseen.bind(&self.connector, relation, table);
        self.watched.remove(&relation.oid);
        if let Some(mut seen) = self.guard.see(relation.oid, relation, table) {
            Box::pin(self.guard.look_up_filter(session, &mut seen)).await?;
            Box::pin(self.guard.look_up_excluded(session, &seen)).await?;
            let described = DescribedTable {
                seen,
                exposed: self.exposed(relation, table),
                resolved: table.clone(),
                left_out: Vec::new(),
            };
            self.watched
                .insert(relation.oid, Watch::Described(Box::new(described)));
        }
        Ok(())
    }

    /// Returns whether `event` may be published, and takes the undecided columns of its table out of the `builder`.
    /// Fails if it can be neither published nor skipped.
    pub(super) fn admits(
        &mut self,
        event: &Event<'_>,
        builder: &mut RecordBuilder,
    ) -> Result<bool, Failure> {
        if let Err(failure) = self.unseen.verify(event) {
            self.has_stopped = true;
            return Err(failure);
        }
        if self.watched.is_empty() {
            return Ok(true);
        }
        match event {
            // The rows that a resumed transaction skips show its earlier names.
            Event::Skipped(event) => self.admits(event, builder),
            Event::Change(change) => {
                let admitted = match change.operation {
                    Operation::Truncate => self.admits_truncate(change, builder),
                    _ => self.admits_row(change, builder),
                };
                self.has_stopped = admitted.is_err();
                admitted
            }
            _ => Ok(true),
        }
    }

    /// Its record has no values, but its schema must be that of the table's other records.
    fn admits_truncate(
        &mut self,
        change: &Change<'_>,
        builder: &mut RecordBuilder,
    ) -> Result<bool, Failure> {
        match self.watched.get_mut(&change.relation.oid) {
            Some(Watch::Withheld) => return Ok(false),
            Some(Watch::Described(table)) => {
                let columns = self.guard.undecided_columns(&table.seen);
                table.leave_out(columns, change.relation, builder)?;
            }
            Some(Watch::FilteredSince(..)) | None => {}
        }
        Ok(true)
    }

    fn admits_row(
        &mut self,
        change: &Change<'_>,
        builder: &mut RecordBuilder,
    ) -> Result<bool, Failure> {
        let oid = change.relation.oid;
        if let Some(Watch::Described(table)) = self.watched.get_mut(&oid) {
            self.guard.advance(change.lsn);
            if !table.exposed.is_empty() && !self.guard.skips_rows(&table.seen) {
                verify_hidden(&self.connector, &table.exposed)?;
            }
            let watch = match self.guard.admit(table.seen.clone()) {
                Ok(admission) => {
                    if let Some(log) = &self.log {
                        warn_of_former_names(log, change.relation, table, &admission.left_out);
                    }
                    table.leave_out(admission.left_out, change.relation, builder)?;
                    admission
                        .unfiltered_before
                        .map(|xid| Watch::FilteredSince(Box::new(table.seen.clone()), xid))
                }
                Err(loss) if loss.skips_rows() && loss.awaits_decision() => {
                    if let Some(log) = &self.log {
                        log.warn_once(LogCode::ColumnUndecided, loss.without_snapshot());
                    }
                    Some(Watch::Withheld)
                }
                Err(loss) => {
                    self.report(&loss)?;
                    None
                }
            };
            match watch {
                Some(watch) => self.watched.insert(oid, watch),
                None => self.watched.remove(&oid),
            };
        }
        match self.watched.get(&oid) {
            Some(Watch::Withheld) => return Ok(false),
            Some(Watch::FilteredSince(seen, since))
                if change
                    .commit
                    .is_some_and(|commit| Xid::new(commit.xid).precedes(*since)) =>
            {
                self.report(&self.guard.unfiltered_changes(seen, change.lsn))?;
                self.watched.remove(&oid);
            }
            _ => {}
        }
        Ok(true)
    }

    /// Returns `table` without its undecided columns. Fails if an incremental snapshot of the table `oid` must not be
    /// published.
    pub(in crate::publish) fn admit_chunks(
        &self,
        oid: Oid,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<ResolvedTable, Failure> {
        self.unseen
            .verify_chunks(&self.connector, oid, relation, table)?;
        let mut admitted = table.clone();
        if let Some(seen) = self.guard.see(oid, relation, table) {
            verify_hidden(&self.connector, &self.exposed(relation, table))?;
            match self.guard.admit(seen) {
                Ok(admission) => admitted.leave_out(relation, &admission.left_out),
                Err(loss) => self.report(&loss)?,
            }
        }
        Ok(admitted)
    }

    /// The exposed columns, apart from those that the guard leaves out.
    fn exposed(&self, relation: &Relation, table: &ResolvedTable) -> Vec<ExposedColumn> {
        let mut exposed = exposed_columns(&self.connector, relation, table);
        exposed.retain(|column| !column.is_unfit());
        exposed
    }

    fn report(&self, loss: &LostRestriction) -> Result<(), Failure> {
        if loss.awaits_decision() {
            return LostRestriction::stop(&self.connector, &[loss]).map_or(Ok(()), Err);
        }
        if let Some(log) = &self.log {
            log.warn_once(LogCode::TableWithheld, loss.published_anyway());
        }
        Ok(())
    }
}

/// The status has only the undecided columns that the catalog still shows.
fn warn_of_former_names(
    log: &TableLog,
    relation: &Relation,
    table: &DescribedTable,
    left_out: &[String],
) {
    let present = &table.resolved.numbered_columns;
    for name in left_out {
        if present.iter().all(|(_, other)| other != name) {
            let warning = format!(
                "walpost leaves the undecided column {}.{name} out of the waiting changes that have it; the \
                 catalog no longer has that name",
                relation.name
            );
            log.warn_once(LogCode::ColumnUndecided, warning);
        }
    }
}
