//! Change events. A row can have several records, and an offset counts rows. So all records of a row are
//! enqueued without yielding, after everything that could reject one of them.
//!
//! A row that the broker rejects cannot be skipped, because the rows of a `COPY` share an LSN and have no id.

use smallvec::SmallVec;

use super::held::HeldPart;
use super::poison::report_skipped;
use super::sender::PreparedTopic;
use super::{EventSource, Pipeline, resume_point_after};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::record::{Now, Origin, TableIndex};
use crate::observability::MarkCause;
use crate::postgres::Session;
use crate::records::{Item, Op, omission_warnings, route_table};
use crate::source::row::{Details, Event, Relation, SnapshotPlace};
use crate::source::tables::StreamedCauses;
use crate::source::{ResolvedTable, is_change_table, toast_remedy};

enum RowOutcome {
    Dropped,
    Enqueued,
    /// A topic or schema id is not known yet.
    Hold(Vec<HeldPart>, Vec<Op>),
    /// `errors.tolerance=all` skips all of its records.
    Poison(Failure),
}

impl Pipeline {
    /// Returns the changes that have outdated a topic since the previous call.
    pub(in crate::publish) fn take_causes(&mut self) -> StreamedCauses {
        std::mem::take(&mut self.drop_reporter.causes)
    }

    /// Outdates the topic of an update that lacks a value. A skipped one counts too, because the offset of a part of
    /// its transaction may have been stored without the mark.
    pub(super) fn mark_unread_value(&mut self, event: &Event<'_>) {
        match event {
            Event::Skipped(event) => self.mark_unread_value(event),
            Event::Change(change) => {
                let cause = (change.relation.oid, MarkCause::ValueUnread);
                self.drop_reporter.causes.insert(cause, change.lsn);
            }
            _ => {}
        }
    }

    /// Binds a table's new layout, and warns if its change events get another key.
    pub(super) fn bind(
        &mut self,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<(), Failure> {
        self.warn_of_omissions(relation, table);
        self.poison.columns.bind(relation, table);
        let before = self.record_builder.change_key(relation.oid);
        self.record_builder.bind_resolved(relation, table)?;
        if let Some((before, now)) = before.zip(self.record_builder.change_key(relation.oid))
            && before != now
        {
            let warning = Diagnostic::new(format!(
                "the key columns of {} have changed from ({}) to ({})",
                relation.name,
                before.join(", "),
                now.join(", ")
            ))
            .detail("Records with the old key stay in the topic.")
            .step(Step::walpost(
                "Compare the topic, and follow the advice on --delete-old-keys",
                &["verify"],
            ));
            warn!(LogCode::KeyChanged, message = warning.as_field());
        }
        Ok(())
    }

    /// Logs the remedy for each table whose updates have begun to lack TOAST values. It depends on the
    /// publications, which are read only now because few tables need it.
    pub(super) async fn advise_on_toast(
        &mut self,
        events: &mut impl EventSource,
        session: &Session,
    ) -> Result<(), Failure> {
        while let Some((oid, table)) = self.record_builder.next_toast_gap() {
            let connector = self.record_builder.connector();
            // The message about the value itself points to `walpost check`, so advice is not worth an error.
            let lookup = async { Ok(toast_remedy(session, connector, oid).await.ok().flatten()) };
            if let Some(remedy) = events.with_keepalive(lookup).await? {
                warn!(
                    LogCode::ToastValueOmitted,
                    "updates of {table} omit unchanged TOAST values whose type has no placeholder; for later \
                     updates, {remedy}"
                );
            }
        }
        Ok(())
    }

    pub(super) fn warn_of_omissions(&self, relation: &Relation, table: &ResolvedTable) {
        for (code, text) in omission_warnings(self.record_builder.connector(), relation, table) {
            self.table_log.warn_once(code, &text);
        }
    }

    /// Enqueues, drops, skips or holds the records of one row or message. Returns whether they are held.
    pub(super) fn process_change(
        &mut self,
        item: &Item<'_>,
        details: &Details<'_>,
        now: Now,
    ) -> Result<bool, Failure> {
        let mut origin = self.tables.origin(item);
        if matches!(&details.snapshot, Some(row) if row.place == SnapshotPlace::Incremental) {
            origin.table = TableIndex::CHUNK;
        }
        let outcome = self.enqueue_row(item, details, origin, now)?;
        if matches!(outcome, RowOutcome::Enqueued | RowOutcome::Hold(..))
            && let Some(commit) = item.commit()
        {
            self.store.source_time().raise(commit.time_us);
        }
        let is_enqueued = match outcome {
            RowOutcome::Dropped => return Ok(false),
            RowOutcome::Hold(parts, ops) => {
                self.hold(item, parts, origin);
                if let Some(held) = &mut self.held {
                    held.ops = ops;
                    if let Item::Change(change) = item {
                        held.is_of_table = is_change_table(
                            self.record_builder.connector(),
                            route_table,
                            &change.relation.name,
                        );
                    }
                }
                return Ok(true);
            }
            RowOutcome::Enqueued => true,
            RowOutcome::Poison(failure) if self.poison.tolerates(&failure) => {
                report_skipped(&self.sender, &failure);
                false
            }
            RowOutcome::Poison(failure) => return Err(failure),
        };
        self.finish_event(is_enqueued, resume_point_after(item))?;
        Ok(false)
    }

    fn enqueue_row(
        &mut self,
        item: &Item<'_>,
        details: &Details<'_>,
        origin: Origin,
        now: Now,
    ) -> Result<RowOutcome, Failure> {
        let mut converted =
            match self
                .record_builder
                .convert_change_event(item, details, now.unix_us)
            {
                Ok(converted) => converted,
                Err(poison) => {
                    let failure = self.poison.columns.failure(item, poison);
                    return Ok(RowOutcome::Poison(failure));
                }
            };
        if let Some(dropped) = converted.dropped.filter(|_| converted.records.is_empty()) {
            self.drop_reporter.dropped(item, dropped);
            return Ok(RowOutcome::Dropped);
        }
        let mut topics = SmallVec::<PreparedTopic, 3>::new();
        for change in &mut converted.records {
            // The rows of a COPY share an LSN, so this may not be the rejected row. It is never skipped for that.
            if let Some(rejection) = self.poison.earlier_rejection(item, &change.record)
                && !self.poison.tolerate
            {
                return Err(rejection.failure());
            }
            self.sender.renew_if_late(&mut change.record, origin, now);
            if change.pending.is_none() {
                topics.extend(self.sender.prepared_topic(&change.record, now));
            }
        }
        if topics.len() < converted.records.len() {
            let ops = converted.records.iter().map(|change| change.op).collect();
            let records = converted.into_owned().records.into_iter();
            let parts = records.map(|change| (change.record, change.pending));
            return Ok(RowOutcome::Hold(parts.collect(), ops));
        }
        let records = converted.records.iter().map(|change| &change.record);
        if let Err(failure) = self.sender.enqueue_all(&topics, records, origin, now) {
            return Ok(RowOutcome::Poison(failure));
        }
        self.sender
            .count_operations(converted.records.iter().map(|change| change.op));
        Ok(RowOutcome::Enqueued)
    }
}
