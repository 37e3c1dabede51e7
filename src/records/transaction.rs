//! Transaction metadata: the BEGIN and END records of `provide.transaction.metadata`.

use std::sync::Arc;

use super::draft::{Draft, Part};
use super::schema::{Kind, Schema};
use super::value::Value;
use super::{Conversion, Dropped, Op, RecordBuilder, changes, described, java, transform};
use crate::common::error::Failure;
use crate::source::row::{Boundary, Event, Operation};

/// The collection under which logical messages are counted.
pub(super) const MESSAGES: &str = "LOGICAL_DECODING_MESSAGE";

/// The records' topic and schemas, and the counts of the open transaction.
pub(super) struct Metadata {
    topic: String,
    key: Arc<Schema>,
    value: Arc<Schema>,
    collection: Arc<Schema>,
    counts: Vec<(String, i64)>,
}

impl RecordBuilder {
    /// Counts an event for its transaction's END record. Debezium counts change events before the
    /// router, so updates and deletes count although they are not published.
    pub(crate) fn count(&mut self, event: &Event<'_>) {
        let Some(metadata) = &mut self.transaction else {
            return;
        };
        let routing = &self.connector.routing;
        match event {
            Event::Skipped(event) => self.count(event),
            Event::Message(message)
                if message.transactional && routing.message_prefixes.takes(message.prefix) =>
            {
                metadata.add(MESSAGES);
            }
            // A snapshot's rows and deletes belong to no transaction.
            Event::Change(change) if change.commit.is_some() => {
                let Some(bound) = described(&self.tables, &self.by_oid, change.relation.oid) else {
                    return;
                };
                if bound.changes.as_ref().is_some_and(|it| it.is_hidden) {
                    return;
                }
                // Marking may update keys, and its updates are no events.
                if !self.splits_key_updates && matches!(change.operation, Operation::Update { .. })
                {
                    return;
                }
                let ops = changes::operations(&self.connector, &bound.table, &change.operation);
                for _ in ops.filter(|op| !matches!(op, Op::Read | Op::Tombstone)) {
                    metadata.add(&bound.table.name);
                }
            }
            _ => {}
        }
    }

    /// The BEGIN or END record, unless a transform drops it.
    ///
    /// # Errors
    /// `Config` when a transform or a converter cannot handle it.
    pub(crate) fn boundary(
        &mut self,
        boundary: Boundary,
        now_ms: i64,
    ) -> Result<Conversion<'static>, Failure> {
        let time_ms = self.record_time(Some(boundary.commit), now_ms);
        let Some(metadata) = &mut self.transaction else {
            return Ok(Conversion::Dropped(Dropped::Skipped));
        };
        let routed = transform::run_draft(
            &self.connector,
            &mut self.chain,
            metadata.draft(boundary, time_ms),
        );
        let converted = routed.and_then(|routed| match routed {
            Ok(draft) => draft
                .finish(&self.connector.routing.converters, &mut self.avro, now_ms)
                .map(|(record, pending)| Conversion::Record(record.into_owned(), pending)),
            Err(dropped) => Ok(Conversion::Dropped(dropped)),
        });
        converted.map_err(|problem| Failure::config(format!(
                "write transaction metadata for topic {:?}: {}; transforms and converters must accept \
                 these records, or set provide.transaction.metadata=false",
                metadata.topic, problem.reason
)))
    }
}

impl Metadata {
    pub(super) fn new(topic: String) -> Self {
        let text = || Schema::new(Kind::String);
        let number = || Schema::new(Kind::Int64);
        let collection = Arc::new(
            Schema::record(
                "event.collection",
                [("data_collection", text()), ("event_count", number())],
            )
            .or_null(),
        );
        let value = [
            ("status", text()),
            ("id", text()),
            ("event_count", number().or_null()),
            (
                "data_collections",
                Schema::optional(Kind::Array(Arc::clone(&collection))),
            ),
            ("ts_ms", number()),
        ];
        Self {
            topic,
            key: Arc::new(Schema::record(
                "io.debezium.connector.common.TransactionMetadataKey",
                [("id", text())],
            )),
            value: Arc::new(Schema::record(
                "io.debezium.connector.common.TransactionMetadataValue",
                value,
            )),
            collection,
            counts: Vec::new(),
        }
    }

    /// The number of an event in its transaction and in its collection. `later` events of the collection were
    /// counted after it.
    pub(super) fn order(&self, collection: &str, later: usize) -> (i64, i64) {
        let later = i64::try_from(later).unwrap_or_default();
        let total: i64 = self.counts.iter().map(|(_, count)| count).sum();
        let own = self.counts.iter().find(|(name, _)| name == collection);
        (total - later, own.map_or(0, |(_, count)| *count) - later)
    }

    fn add(&mut self, collection: &str) {
        match self.counts.iter_mut().find(|(name, _)| name == collection) {
            Some((_, count)) => *count += 1,
            None => self.counts.push((collection.to_owned(), 1)),
        }
    }

    fn draft<'a>(&mut self, boundary: Boundary, timestamp_ms: i64) -> Draft<'a> {
        let mut counts = std::mem::take(&mut self.counts);
        java::sort_like_hash_map(&mut counts);
        let total = Value::Int64(counts.iter().map(|(_, count)| count).sum());
        let collections = counts.into_iter().map(|(name, count)| {
            Part::of_struct(
                &self.collection,
                vec![Value::String(name.into()), Value::Int64(count)],
            )
            .value
        });
        let (status, total, collections) = if boundary.is_end {
            ("END", total, Value::List(collections.collect()))
        } else {
            ("BEGIN", Value::Null, Value::Null)
        };
        let id = Value::String(format!("{}:{}", boundary.commit.xid, boundary.lsn).into());
        let committed_ms = Value::Int64(boundary.commit.time_us / 1000);
        Draft {
            topic: self.topic.clone(),
            partition: None,
            key: Part::of_struct(&self.key, vec![id.clone()]),
            value: Part::of_struct(
                &self.value,
                vec![
                    Value::String(status.into()),
                    id,
                    total,
                    collections,
                    committed_ms,
                ],
            ),
            headers: Vec::new(),
            timestamp_ms,
            altered: false,
        }
    }
}
