//! Applies `column.rule.mismatch.strategy` to the rows of the stream and of snapshots.
//!
//! A Relation message is judged with its first row. Postgres also describes tables for a `TRUNCATE`, and partitions
//! whose rows it sends under their root's name.

use std::sync::Arc;

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::record::FastMap;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::offset::OffsetStore;
use crate::postgres::Session;
use crate::publish::tasks::publication::TableLog;
use crate::publish::unseen_columns::UnseenColumns;
use crate::records::{ExposedColumn, exposed_columns, route_table, verify_hidden};
use crate::source::row::{Change, Event, Operation, Relation};
use crate::source::tables::{NameGuard, SeenTable};
use crate::source::{LostRestriction, ResolvedTable};

pub(in crate::publish) struct HiddenColumns {
    connector: Arc<SourceConnector>,
    log: Option<TableLog>,
    pub(in crate::publish) guard: Arc<NameGuard>,
    pub(in crate::publish) unseen: UnseenColumns,
    /// By OID, the tables whose next row needs a check.
    watched: FastMap<u32, Watch>,
    /// The last event that was read has stopped the connector, and was not published.
    pub(super) has_stopped: bool,
}

enum Watch {
    /// The table has had no row since its Relation message. A rule does not hide the exposed columns.
    Described(SeenTable, Vec<ExposedColumn>),
    /// The changes of earlier transactions may have been written without the table's row filter.
    FilteredSince(SeenTable, Xid),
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
            let exposed = exposed_columns(&self.connector, relation, table);
            self.watched
                .insert(relation.oid, Watch::Described(seen, exposed));
        }
        Ok(())
    }

    /// Fails if `event` is a row that must not be published.
    pub(super) fn on_event(&mut self, event: &Event<'_>) -> Result<(), Failure> {
        if let Err(failure) = self.unseen.verify(event) {
            self.has_stopped = true;
            return Err(failure);
        }
        if self.watched.is_empty() {
            return Ok(());
        }
        match event {
            // The rows that a resumed transaction skips show its earlier names.
            Event::Skipped(event) => self.on_event(event),
            Event::Change(change) if !matches!(change.operation, Operation::Truncate) => {
                let verified = self.verify(change);
                self.has_stopped = verified.is_err();
                verified
            }
            _ => Ok(()),
        }
    }

    fn verify(&mut self, change: &Change<'_>) -> Result<(), Failure> {
        let oid = change.relation.oid;
        let (seen, filtered_since) = match self.watched.remove(&oid) {
            None => return Ok(()),
            Some(Watch::FilteredSince(seen, xid)) => (seen, xid),
            Some(Watch::Described(seen, exposed)) => {
                self.guard.advance(change.lsn);
                match self.admit(seen.clone(), &exposed)? {
                    Some(xid) => (seen, xid),
                    None => return Ok(()),
                }
            }
        };
        let xid = change.commit.map(|commit| Xid::new(commit.xid));
        if xid.is_some_and(|xid| xid.precedes(filtered_since)) {
            return self.report(&self.guard.unfiltered_changes(&seen, change.lsn));
        }
        self.watched
            .insert(oid, Watch::FilteredSince(seen, filtered_since));
        Ok(())
    }

    /// Fails if an incremental snapshot of the table `oid` must not be published.
    pub(in crate::publish) fn verify_chunks(
        &self,
        oid: u32,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<(), Failure> {
        self.unseen
            .verify_chunks(&self.connector, oid, relation, table)?;
        let Some(seen) = self.guard.see(oid, relation, table) else {
            return Ok(());
        };
        let exposed = exposed_columns(&self.connector, relation, table);
        self.admit(seen, &exposed).map(drop)
    }

    /// See [`NameGuard::admit`].
    fn admit(&self, seen: SeenTable, exposed: &[ExposedColumn]) -> Result<Option<Xid>, Failure> {
        verify_hidden(&self.connector, exposed)?;
        self.guard
            .admit(seen)
            .or_else(|loss| self.report(&loss).map(|()| None))
    }

    fn report(&self, loss: &LostRestriction) -> Result<(), Failure> {
        if loss.stops_connector() {
            return LostRestriction::stop(&self.connector, &[loss]).map_or(Ok(()), Err);
        }
        if let Some(log) = &self.log {
            log.warn_once(LogCode::TableWithheld, loss.published_anyway());
        }
        Ok(())
    }
}
