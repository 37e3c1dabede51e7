//! The rules that stop a connector before it publishes a hidden value, or a record with a wrong key or partition.
//!
//! A start and `walpost check` both use this type, so that `check` stops wherever the connector would.

use std::sync::Arc;

use super::hidden::HiddenColumns;
use super::keys::KeyGuard;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::SourceConnector;
use crate::observability::MarkCause;
use crate::offset::OffsetStore;
use crate::postgres::Session;
use crate::publish::combine_failures;
use crate::publish::incremental::{
    adopt_types, mark_streamed_causes, stored_listing, stored_topics,
};
use crate::publish::key_refusals::JudgedTables;
use crate::publish::partitioning::verify_partitioner;
use crate::publish::table_findings::TableFindings;
use crate::publish::tasks::publication::TableLog;
use crate::records::{ExposedColumn, RecordBuilder, route_table, verify_hidden};
use crate::source::row::{Details, Event, Relation};
use crate::source::tables::{Review, StreamedCauses};
use crate::source::{Catalog, ResolvedTable};
use crate::start::{StartupFacts, known_in};

pub(in crate::publish) struct Guards {
    pub(in crate::publish) hidden: HiddenColumns,
    pub(in crate::publish) keys: KeyGuard,
    /// The warnings for what was undecided at the start.
    pub(in crate::publish) undecided: Vec<Diagnostic>,
    has_change_events: bool,
}

/// What [`Guards::start`] judges.
pub(in crate::publish) struct GuardedStart<'a> {
    /// The connector with the names of its file, under which the stream returns its rows.
    pub(in crate::publish) configured: &'a Arc<SourceConnector>,
    /// The connector with the current names of its tables.
    pub(in crate::publish) connector: &'a SourceConnector,
    pub(in crate::publish) facts: &'a StartupFacts,
    pub(in crate::publish) store: &'a Arc<OffsetStore>,
    /// `None` if the rows are only examined, so that a warning about their fate would be untrue.
    pub(in crate::publish) log: Option<TableLog>,
    pub(in crate::publish) is_reconnect: bool,
}

impl Guards {
    /// Fails if the catalog already shows a reason to stop. Call this before anything is published or created.
    pub(in crate::publish) async fn start(
        catalog: Catalog<'_>,
        start: GuardedStart<'_>,
    ) -> Result<Self, Failure> {
        let GuardedStart {
            configured,
            connector,
            facts,
            store,
            log,
            is_reconnect,
        } = start;
        let session = catalog.session();
        let earlier = stored_listing(store);
        let review = Box::pin(Review::read(catalog, connector, route_table, &earlier)).await?;
        // No migration explains a rule that does not fit at a first start, even if the slot exists already.
        let is_first = earlier.tables.is_none() && !is_reconnect;
        if is_first && connector.change_events.is_some() && connector.hides_columns() {
            let mut exposed = Box::pin(TableFindings::read(catalog, connector))
                .await?
                .exposed_columns;
            exposed.retain(ExposedColumn::is_unfit);
            verify_hidden(connector, &exposed)?;
        }
        let known = known_in(facts);
        Box::pin(verify_partitioner(connector, store.topics(), &known)).await?;
        let mut judged = Box::pin(JudgedTables::read(catalog, connector)).await?;
        let refusals = std::mem::take(&mut judged.refusals);
        // After a reconnect, events keep flowing up to the first wrong record.
        if !is_reconnect && !refusals.is_empty() {
            return Err(combine_failures(refusals));
        }
        let position = facts.server.wal_position;
        let mut hidden = HiddenColumns::new(configured, log.clone(), Arc::clone(store));
        hidden.unseen.all_types =
            Box::pin(adopt_types(session, connector, store, position)).await?;
        let mut undecided = Vec::new();
        if let Some(mut review) = review {
            undecided = std::mem::take(&mut review.warnings);
            let outdated = review.tables_with_accepted_columns();
            Box::pin(hidden.guard.start(session, review)).await?;
            // The stream may have left a column out before any listing has shown it.
            if !outdated.is_empty() {
                let causes = outdated
                    .into_iter()
                    .map(|oid| ((oid, MarkCause::ColumnReplaced), Lsn::MIN));
                mark_streamed_causes(store, causes.collect());
            }
        }
        Ok(Self {
            undecided,
            hidden,
            keys: KeyGuard::new(configured, log, position, judged, stored_topics(store)),
            has_change_events: connector.change_events.is_some(),
        })
    }

    /// Takes a table's new layout.
    pub(in crate::publish) async fn bind(
        &mut self,
        session: &Session,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<(), Failure> {
        self.hidden.bind(session, relation, table).await?;
        self.keys.bind(session, relation, table).await
    }

    /// Whether the event may be published with the `builder`, which loses the undecided columns. Fails if it can be
    /// neither published nor skipped.
    #[inline]
    pub(in crate::publish) fn admits(
        &mut self,
        event: &Event<'_>,
        details: &Details<'_>,
        causes: &mut StreamedCauses,
        builder: &mut RecordBuilder,
    ) -> Result<bool, Failure> {
        if !self.hidden.admits(event, builder)? {
            return Ok(false);
        }
        match event {
            Event::Change(change) if self.has_change_events => {
                self.keys.admits(change, details, causes)
            }
            _ => Ok(true),
        }
    }

    /// Call this when every transaction that committed before `at` has been judged.
    pub(in crate::publish) fn advance(&self, at: Lsn) {
        self.hidden.guard.advance(at);
    }

    /// Whether the last event that was read has stopped the connector, and was not published.
    pub(super) fn has_stopped(&self) -> bool {
        self.hidden.has_stopped || self.keys.has_stopped
    }
}
