//! The one interface through which marking, recovery and verification see the pipeline's events.

use super::streamed::StreamedEvents;
use super::unmarked::UndeliveredRows;
use crate::common::error::Failure;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::postgres::Session;
use crate::publish::context::Context;
use crate::records::Item;
use crate::source::row::Relation;
use crate::verify::outbox::horizon::{LateTables, WitnessCollector};
use crate::verify::outbox::requirements::background_interval;

/// Observes the pipeline of one attempt.
pub(in crate::publish) struct EventObserver {
    witnesses: WitnessCollector,
    late_tables: LateTables,
    /// `None` without `mark.sent.statement`.
    to_mark: Option<UndeliveredRows>,
    /// `None` without background verification.
    to_verify: Option<StreamedEvents>,
}

impl EventObserver {
    pub(in crate::publish) fn new(context: &Context, late_tables: LateTables) -> Self {
        let interval = background_interval(&context.connector);
        Self {
            to_verify: interval.map(|_| StreamedEvents::new(context.observers.horizon.clone())),
            witnesses: WitnessCollector::new(
                context.connector.clone(),
                context.ownership.clone(),
                context.observers.horizon.clone(),
            ),
            late_tables,
            to_mark: context
                .observers
                .mark_queue()
                .cloned()
                .map(UndeliveredRows::new),
        }
    }

    /// Precedes the rows of an outbox table. An error ends the attempt before they are read.
    pub(in crate::publish) async fn on_relation(
        &mut self,
        relation: &Relation,
        session: &Session,
        is_streaming: bool,
    ) -> Result<(), Failure> {
        self.witnesses.bind(relation);
        if let Some(rows) = &mut self.to_mark {
            rows.on_table(relation.oid);
        }
        if is_streaming {
            // New rows of a late table must not overtake its earlier ones.
            self.late_tables.find(session).await?;
            self.late_tables.restart_if_found()?;
        }
        Ok(())
    }

    /// An event was read. It may still be dropped, held or dead-lettered.
    pub(in crate::publish) fn on_event(&mut self, item: &Item<'_>) {
        if let Item::Change(change) = item {
            self.witnesses.on_change(change);
            if let Some(events) = &mut self.to_verify {
                events.on_change(change, &self.witnesses);
            }
        }
        if let Some(rows) = &mut self.to_mark {
            rows.on_event(item, &self.witnesses);
        }
    }

    /// The record of the last event was enqueued.
    pub(in crate::publish) fn on_enqueued(&mut self) {
        if let Some(rows) = &mut self.to_mark {
            rows.on_enqueued();
        }
    }

    /// A Postgres transaction or the snapshot ends at `end`.
    pub(in crate::publish) fn on_commit(&mut self, end: ResumePoint) {
        self.witnesses.on_commit(end);
        if let Some(events) = &mut self.to_verify {
            events.on_commit(end.lsn());
        }
    }

    /// All events so far precede the open batch's resume point.
    pub(in crate::publish) fn on_resume_point(&mut self) {
        if let Some(rows) = &mut self.to_mark {
            rows.on_resume_point();
        }
    }

    /// A batch is closed, with its last resume point if it has one.
    pub(in crate::publish) fn on_batch_sealed(
        &mut self,
        end: Option<ResumePoint>,
        is_transaction_open: bool,
    ) {
        self.witnesses.on_batch_sealed();
        if let Some(events) = &mut self.to_verify {
            events.on_batch_sealed();
        }
        if let Some((rows, end)) = self.to_mark.as_mut().zip(end) {
            rows.on_batch_sealed(end.lsn(), is_transaction_open);
        }
    }

    /// Kafka has acknowledged or committed everything up to `lsn`.
    pub(in crate::publish) fn on_delivered(&self, lsn: Lsn) {
        if let Some(rows) = &self.to_mark {
            rows.on_delivered(lsn);
        }
    }

    /// The offset `lsn` is durable.
    pub(in crate::publish) fn on_stored(&mut self, lsn: Lsn) {
        if let Some(rows) = &mut self.to_mark {
            rows.on_stored(lsn);
        }
    }
}
