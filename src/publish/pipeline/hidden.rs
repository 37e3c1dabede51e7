//! Applies `column.rule.mismatch.strategy` to the rows of the stream and of snapshots.
//!
//! A Relation message is judged when it arrives, but takes effect with its first row. Postgres also describes tables
//! for a `TRUNCATE`, and partitions whose rows it sends under their root's name.

use std::sync::Arc;

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::record::FastMap;
use crate::config::SourceConnector;
use crate::publish::context::Context;
use crate::publish::tasks::publication::TableLog;
use crate::records::{exposed_columns, route_table, verify_hidden};
use crate::source::row::{Event, Operation, Relation};
use crate::source::tables::{CapturedTables, ColumnGuard, ExposedColumn, Review};
use crate::source::{LostRestriction, ResolvedTable};

pub(in crate::publish) struct HiddenColumns {
    connector: Arc<SourceConnector>,
    log: TableLog,
    pub(in crate::publish) guard: ColumnGuard,
    /// By OID, the tables that have had no row since they were last judged.
    described: FastMap<u32, Verdict>,
    /// With `fail`, the last Relation message of each table, since a listing can find a loss after it.
    bound: FastMap<u32, (Relation, ResolvedTable)>,
    /// The last event that was read has stopped the connector, and was not published.
    pub(super) has_stopped: bool,
}

struct Verdict {
    /// The columns that have lost their rules, and those that their rules do not hide.
    exposed: Vec<ExposedColumn>,
    review: Option<Review>,
}

impl HiddenColumns {
    pub(super) fn new(context: &Context) -> Self {
        Self {
            connector: Arc::clone(&context.connector),
            log: context.table_log.clone(),
            guard: ColumnGuard::new(Arc::clone(&context.connector), route_table),
            described: FastMap::default(),
            bound: FastMap::default(),
            has_stopped: false,
        }
    }

    pub(super) fn bind(&mut self, relation: &Relation, table: &ResolvedTable) {
        if self.connector.hides_columns() {
            let verdict = self.judge(relation.oid, relation, table);
            if self.connector.routing.columns.mismatch.fails && verdict.review.is_some() {
                self.bound
                    .insert(relation.oid, (relation.clone(), table.clone()));
            }
            self.described.insert(relation.oid, verdict);
        }
    }

    /// Fails if `event` is a row that must not be published.
    pub(super) fn on_event(&mut self, event: &Event<'_>) -> Result<(), Failure> {
        if self.described.is_empty() {
            return Ok(());
        }
        let oid = match event {
            // The rows that a resumed transaction skips show its earlier names.
            Event::Skipped(event) => return self.on_event(event),
            Event::Change(change) if !matches!(change.operation, Operation::Truncate) => {
                change.relation.oid
            }
            _ => return Ok(()),
        };
        let Some(verdict) = self.described.remove(&oid) else {
            return Ok(());
        };
        let verified = verify_hidden(&self.connector, &verdict.exposed);
        self.has_stopped = verified.is_err();
        verified?;
        if let Some(review) = verdict.review {
            for column in &review.exposed {
                let text = format!("hidden values are being published: {}", column.text);
                self.log.warn_once(LogCode::TableWithheld, &text);
            }
            self.warn_of_added(&review.added);
            self.guard.admit(oid, review);
        }
        Ok(())
    }

    /// Fails if an incremental snapshot of the table `oid` must not be published.
    pub(in crate::publish) fn verify_chunks(
        &self,
        oid: u32,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<(), Failure> {
        if !self.connector.hides_columns() || !self.connector.routing.columns.mismatch.fails {
            return Ok(());
        }
        verify_hidden(&self.connector, &self.judge(oid, relation, table).exposed)
    }

    pub(in crate::publish) fn follow(
        &mut self,
        captured: &CapturedTables,
        losses: &[LostRestriction],
    ) {
        let added = self.guard.follow(captured, losses);
        self.warn_of_added(&added);
        self.bound.retain(|oid, _| !captured.shows_dropped(*oid));
        for loss in losses {
            if let Some((relation, table)) = self.bound.get(&loss.sender) {
                let verdict = self.judge(loss.sender, relation, table);
                if !verdict.exposed.is_empty() {
                    self.described.insert(loss.sender, verdict);
                }
            }
        }
    }

    fn judge(&self, oid: u32, relation: &Relation, table: &ResolvedTable) -> Verdict {
        let review = self.guard.review(oid, relation, table);
        let mut exposed = exposed_columns(&self.connector, relation, table);
        exposed.extend(review.iter().flat_map(|it| &it.exposed).cloned());
        Verdict { exposed, review }
    }

    fn warn_of_added(&self, paths: &[String]) {
        for path in paths {
            let text = format!(
                "the new column {path} is published, and its table hides another; if it gets sensitive values, \
                 hide it too, or use column.include.list, which leaves out every new column"
            );
            self.log.warn_once(LogCode::ColumnAdded, &text);
        }
    }
}
