//! Finds the relay's record for each row, without assuming that the connector routes the row as the
//! relay did.
//!
//! The latest sent rows belong with the latest records; no clock is consulted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::value::{Relation, Shape, Value, hash};
use crate::common::record::Record;

/// Shorter ids, such as serial numbers, occur in unrelated records.
const MIN_ID_BYTES: usize = 12;

/// A record, from Kafka or from the router.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: String,
    pub(super) partition: Option<i32>,
    /// `None` for a record from the router.
    pub(super) offset: Option<i64>,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Value,
    pub(super) headers: BTreeMap<String, Option<Vec<u8>>>,
    /// The `id` header.
    pub(super) id: Option<String>,
}

impl Message {
    pub(super) fn new(record: &Record<'_>) -> Self {
        let headers = record.headers.iter();
        let headers = headers.map(|it| (it.name.to_string(), it.value.as_deref().map(Vec::from)));
        Self {
            topic: record.topic.to_string(),
            partition: record.partition,
            offset: None,
            key: record.key.as_deref().map(Vec::from),
            value: Value::new(record.value.as_deref()),
            headers: headers.collect(),
            id: record.event_id(),
        }
    }

    fn header_values(&self) -> impl Iterator<Item = &[u8]> {
        self.headers.values().filter_map(Option::as_deref)
    }

    fn mentions(&self, id: &str) -> bool {
        let mut places = self.header_values().chain(self.key.as_deref());
        places.any(|it| it == id.as_bytes()) || self.value.scalars.contains(&hash(id.as_bytes()))
    }
}

/// An outbox row with the record that the connector makes of it.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) record: Message,
    /// Without timestamps. NULL is absent.
    pub(super) columns: BTreeMap<String, Vec<u8>>,
}

impl Row {
    /// The columns that the record's value contains, which another envelope of this row would contain too.
    /// Empty unless the id or a JSON object is among them, since other rows may share the remaining ones.
    fn embedded_columns(&self) -> Vec<Value> {
        let id = self.record.id.as_deref().map(str::as_bytes);
        let mut embedded = Vec::new();
        let mut identifies_row = false;
        for bytes in self.columns.values().map(Vec::as_slice) {
            let column = Value::new(Some(bytes));
            if self.record.value.contains(&column) {
                let is_document = column.is_distinctive && matches!(column.shape, Shape::Object(_));
                identifies_row |= is_document || id == Some(bytes);
                embedded.push(column);
            }
        }
        if identifies_row { embedded } else { Vec::new() }
    }

    fn has(&self, bytes: &[u8]) -> bool {
        let mut values = self.columns.values().map(Vec::as_slice);
        values.any(|it| it == bytes) || self.record.header_values().any(|it| it == bytes)
    }
}

/// The latest records of a topic.
#[derive(Debug, Default)]
pub(super) struct Topic {
    pub(super) partition_count: u32,
    pub(super) records: Vec<Message>,
    /// The first sampled offset of each partition.
    starts: BTreeMap<Option<i32>, i64>,
}

impl Topic {
    /// A partition's records must arrive in order.
    pub(super) fn add(&mut self, record: &Record<'_>, offset: i64) {
        self.starts.entry(record.partition).or_insert(offset);
        self.records.push(Message {
            offset: Some(offset),
            ..Message::new(record)
        });
    }

    /// Whether the sample starts with the topic's first records.
    pub(super) fn is_whole(&self) -> bool {
        self.starts.values().all(|offset| *offset == 0)
    }
}

/// A row and a record that is probably its own.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pair<'a> {
    /// The row's position; the newest row is first.
    pub(super) index: usize,
    pub(super) row: &'a Row,
    pub(super) record: &'a Message,
    pub(super) relation: Relation,
    /// Another record with the row's content is as likely to be the relay's, and has another value.
    pub(super) has_rival: bool,
}

impl Pair<'_> {
    pub(super) fn has_equal_key(&self) -> bool {
        self.row.record.key == self.record.key
    }

    pub(super) fn has_equal_value(&self) -> bool {
        self.relation <= Relation::Respelled
    }

    /// The record has the `id` header that walpost writes.
    pub(super) fn may_be_own(&self) -> bool {
        self.record.id.is_some() && self.record.id == self.row.record.id
    }

    /// Whether more than a coincidence connects the record with the row, which has these `embedded` columns.
    fn is_plausible(&self, embedded: &[Value]) -> bool {
        let ours = &self.row.record;
        let theirs = self.record;
        let shares_key = self.has_equal_key() && ours.key.is_some();
        let has_id = ours.id.as_ref().is_some_and(|id| {
            (shares_key && self.may_be_own()) || (id.len() >= MIN_ID_BYTES && theirs.mentions(id))
        });
        let scalars = &ours.value.scalars;
        has_id
            || match self.relation {
                Relation::Same | Relation::Respelled => {
                    self.has_equal_key() || ours.value.is_distinctive
                }
                Relation::Wrapped => shares_key || ours.value.is_distinctive,
                Relation::Unwrapped => shares_key || theirs.value.is_distinctive,
                // The relay has added or renamed members, or its envelope differs from the template.
                Relation::Other => {
                    let has_scalars =
                        !scalars.is_empty() && scalars.is_subset(&theirs.value.scalars);
                    let has_columns =
                        !embedded.is_empty() && embedded.iter().all(|it| theirs.value.contains(it));
                    (shares_key && has_scalars) || (self.has_equal_key() && has_columns)
                }
            }
    }

    /// The lowest is the best. Headers tell the records of rows with equal payloads apart.
    fn rank(&self) -> impl Ord + use<> {
        let agreeing = self.record.header_values().filter(|it| self.row.has(it));
        (
            (!self.has_equal_value(), self.relation == Relation::Other),
            (!self.has_equal_key(), self.may_be_own()),
            (Reverse(agreeing.count()), self.index),
        )
    }
}

/// Pairs `rows`, each with its position, with the records of one topic. A record belongs to one row.
pub(super) fn find<'a>(rows: &[(usize, &'a Row)], topic: &'a Topic) -> Vec<Pair<'a>> {
    let mut candidates = Vec::new();
    for &(index, row) in rows {
        let value = &row.record.value;
        let twins = rows
            .iter()
            .filter(|(_, it)| value.relation(&it.record.value) == Relation::Same);
        let is_unique = twins.count() == 1;
        let embedded = row.embedded_columns();
        for (place, record) in topic.records.iter().enumerate().rev() {
            let pair = Pair {
                index,
                row,
                record,
                relation: value.relation(&record.value),
                has_rival: false,
            };
            // With another id, it may be walpost's record of another row with this payload.
            let fits_id = || {
                let id = record.id.as_ref().filter(|_| !is_unique);
                id.is_none_or(|id| row.has(id.as_bytes()))
            };
            if pair.is_plausible(&embedded) && fits_id() {
                candidates.push((place, pair));
            }
        }
    }
    candidates.sort_by_cached_key(|(_, pair)| pair.rank());
    let mut pairs = BTreeMap::<usize, Pair<'a>>::new();
    let mut taken = BTreeSet::new();
    for (place, pair) in candidates {
        match pairs.get_mut(&pair.index) {
            _ if taken.contains(&place) => {}
            Some(best) => {
                let is_nested = matches!(pair.relation, Relation::Wrapped | Relation::Unwrapped);
                let is_as_likely = pair.has_equal_key() || !best.has_equal_key();
                best.has_rival |= best.has_equal_value() && is_nested && is_as_likely;
            }
            None => {
                taken.insert(place);
                pairs.insert(pair.index, pair);
            }
        }
    }
    pairs.into_values().collect()
}
