//! Whether a connector's records are those of the old relay. No text here contains a payload or a key.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::differences::{
    best_column, column_names, count, differences, joined, key_advice, lost_headers,
    value_difference,
};
use super::pairs::{self, Message, Pair, Row, Topic};
use super::value::{Relation, Shape};
use crate::common::text::counted;
use crate::kafka::KeyPartitioner;

/// A column with more values does not divide the rows into kinds.
const MAX_KINDS: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Topic,
    Partition,
    Key,
    Value,
    Headers,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Likeness {
    /// For this many records. Added headers and the spelling of JSON do not count.
    Identical(usize),
    /// In these parts, each with what differs and the remedy.
    Different(Vec<(Part, String)>),
    NotProven(String),
}

impl fmt::Display for Likeness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identical(count) => write!(
                f,
                "identical for {} of the old relay",
                counted(count, "record", "records")
            ),
            Self::NotProven(reason) => write!(f, "not proven: {reason}"),
            Self::Different(parts) => {
                let name = |(part, _): &(Part, _)| format!("{part:?}").to_lowercase();
                let mut names: Vec<String> = parts.iter().map(name).collect();
                names.dedup();
                write!(f, "different from the old relay's: {}", names.join(", "))
            }
        }
    }
}

/// How Kafka contradicts the sent marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MarkerDoubt {
    /// Kafka has none of these recent rows, which count as sent.
    Lacking(usize),
    /// The topics have the relay's records, and no row counts as sent.
    Unused,
}

impl fmt::Display for MarkerDoubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lacking(rows) => write!(
                f,
                "Kafka lacks the {} as sent, so the marker, the topic or \
                 the payload is not the relay's, unless their records have expired or other producers \
                 have written thousands since",
                counted(rows, "recent row that counts", "recent rows that count")
            ),
            Self::Unused => f.write_str(
                "the topics have the relay's records, but no row has the sent marker, so the relay \
                 may delete sent rows",
            ),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Comparison {
    pub(crate) likeness: Likeness,
    pub(crate) marker: Option<MarkerDoubt>,
    /// The relay's records were found, so no header of theirs is unknown.
    pub(crate) is_conclusive: bool,
    /// The connector has computed columns, and cannot publish a row that the relay has sent.
    pub(crate) rejects_sent_rows: bool,
    pub(super) remarks: Vec<String>,
}

impl Comparison {
    pub(super) fn not_proven(reason: impl Into<String>) -> Self {
        Self {
            likeness: Likeness::NotProven(reason.into()),
            marker: None,
            is_conclusive: false,
            rejects_sent_rows: false,
            remarks: Vec::new(),
        }
    }

    fn differences(&self) -> &[(Part, String)] {
        match &self.likeness {
            Likeness::Different(parts) => parts,
            _ => &[],
        }
    }

    /// Whether consumers would get other values. Records in other topics may be another application's.
    pub(crate) fn changes_values(&self) -> bool {
        let differs = |part| self.differences().iter().any(|(its, _)| *its == part);
        differs(Part::Value) && !differs(Part::Topic)
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = &String> {
        let differences = self.differences().iter().map(|(_, text)| text);
        differences.chain(&self.remarks)
    }
}

/// The latest rows, the newest first, and the latest records.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    pub(super) sent: Vec<Row>,
    pub(super) unsent: Vec<Row>,
    /// The topics to which the connector sends the rows.
    pub(super) topics: BTreeMap<String, Topic>,
    pub(super) other_topics: BTreeMap<String, Topic>,
    /// The relay deletes sent rows.
    pub(super) deletes: bool,
    /// The table has no marker, so the relay may not have reached the `sent` rows yet.
    pub(super) is_unmarked: bool,
    /// The connector has a slot, so a record with an `id` header may be its own.
    pub(super) has_run: bool,
}

impl Evidence {
    pub(super) fn compare(&self, partitioner: KeyPartitioner) -> Comparison {
        if self.sent.is_empty() {
            return self.compare_shapes();
        }
        let found = self.pairs(&self.sent);
        if found.is_empty() {
            return self.explain_absence(partitioner);
        }
        // A record that may be walpost's counts only if nothing else does, and walpost has no slot.
        let (own, mut pairs): (Vec<_>, Vec<_>) = found.iter().partition(|it| it.may_be_own());
        let only_own = pairs.is_empty();
        if only_own && !self.has_run {
            pairs = own;
        }
        let differences = differences(&pairs, &self.topics, partitioner);
        let respelled = count(&pairs, |it| it.relation == Relation::Respelled);
        let (gap, separation) = self.lacking_rows(&found);
        let mut remarks = Vec::from_iter(separation);
        remarks.extend(gap.clone().filter(|_| !differences.is_empty()));
        if respelled > 0 {
            remarks.push(format!(
                "{} equal JSON in another spelling, such as spacing, the order of members, or 1.5 for \
                 1.50; that matters if consumers hash or sign the bytes; if a walpost sink gets an event \
                 from both relays with a number spelled differently, it stops with an id collision, so \
                 let the old relay finish its batch, or give the sink errors.tolerance=all and \
                 errors.deadletterqueue.topic.name",
                counted(respelled, "value is", "values are")
            ));
        }
        let likeness = match () {
            () if !differences.is_empty() => Likeness::Different(differences),
            () if only_own && respelled == 0 => Likeness::NotProven(format!(
                "the {} walpost's id header, so walpost may be the producer",
                counted(found.len(), "record of a recent row has", "records of recent rows have")
            )),
            () if pairs.iter().all(|it| it.has_rival) => Likeness::NotProven(
                "the topics have each payload both as it is and in another form; find out which of \
                 them the relay writes"
                    .to_owned(),
            ),
            () => gap.map_or(Likeness::Identical(pairs.len()), Likeness::NotProven),
        };
        Comparison {
            is_conclusive: !matches!(likeness, Likeness::NotProven(_)),
            rejects_sent_rows: false,
            likeness,
            marker: None,
            remarks,
        }
    }

    /// Whether there are sent rows to look for, and their topics have none of them.
    pub(super) fn finds_no_row(&self) -> bool {
        let mut values = self.sent.iter().map(|row| &row.record.value);
        values.any(|it| it.is_distinctive) && self.pairs(&self.sent).is_empty()
    }

    fn pairs<'a>(&'a self, rows: &'a [Row]) -> Vec<Pair<'a>> {
        let of_topic = |(name, topic): (&String, &'a Topic)| {
            let rows = rows.iter().enumerate();
            let rows: Vec<_> = rows.filter(|(_, it)| it.record.topic == *name).collect();
            pairs::find(&rows, topic)
        };
        self.topics.iter().flat_map(of_topic).collect()
    }

    fn records(&self) -> impl Iterator<Item = &Message> + Clone {
        self.topics.values().flat_map(|topic| &topic.records)
    }

    /// Whether the row's record should be among the latest ones. Nothing identifies a tombstone.
    fn expects(&self, row: &Row) -> bool {
        let topic = self.topics.get(&row.record.topic);
        !self.is_unmarked
            && row.record.value.shape != Shape::Null
            && topic.is_some_and(|it| !it.records.is_empty())
    }

    /// The result if no sent row is in its topic.
    fn explain_absence(&self, partitioner: KeyPartitioner) -> Comparison {
        let mut comparison = Comparison::not_proven(match self.records().next() {
            None => NO_RECORDS,
            Some(_) => "none of the recently sent rows is among the latest records of its topic",
        });
        let lacking = self.sent.iter().filter(|row| self.expects(row)).count();
        comparison.marker = (lacking > 0).then_some(MarkerDoubt::Lacking(lacking));

        let rows: Vec<_> = self.sent.iter().enumerate().collect();
        let elsewhere = self.other_topics.values();
        let mut elsewhere: Vec<_> = elsewhere.flat_map(|it| pairs::find(&rows, it)).collect();
        elsewhere.retain(|it| it.row.record.value.is_distinctive);
        elsewhere.sort_by_key(|it| (it.index, it.relation));
        elsewhere.dedup_by_key(|it| it.index);
        let keys: BTreeSet<&[u8]> = self.records().filter_map(|it| it.key.as_deref()).collect();
        let mut ours = self.sent.iter().filter_map(|it| it.record.key.as_deref());
        if 2 * elsewhere.len() > rows.len() {
            let differences = differences(&elsewhere, &self.other_topics, partitioner);
            comparison.likeness = Likeness::Different(differences);
        } else if !keys.is_empty() && ours.clone().count() > 0 && !ours.any(|it| keys.contains(it))
        {
            let rows: Vec<&Row> = self.sent.iter().collect();
            comparison.remarks.push(format!(
                "no sampled record has the key of a sent row, so keys and their partitions would \
                 change; {}",
                key_advice(&rows, |_, key| keys.contains(key))
            ));
        }
        comparison
    }

    /// If Kafka has only some of the sent rows: which it lacks, and a warning if a column tells them apart.
    fn lacking_rows(&self, found: &[Pair<'_>]) -> (Option<String>, Option<String>) {
        let found: BTreeSet<usize> = found.iter().map(|pair| pair.index).collect();
        let Some(&newest) = found.first() else {
            return (None, None);
        };
        // Without a marker, the relay may not have reached the newest rows.
        let start = if self.is_unmarked { newest } else { 0 };
        let rows = self.sent.iter().enumerate().skip(start);
        let rows = rows.filter(|(index, _)| !found.contains(index));
        // Only a row that is older than those that its own topic has may just precede the sample.
        let topic_of = |index: &usize| &self.sent[*index].record.topic;
        let oldest: BTreeMap<_, _> = found.iter().map(|it| (topic_of(it), *it)).collect();
        let is_unexplained =
            |index: &usize| oldest.get(topic_of(index)).is_none_or(|it| index < it);
        let unexplained = rows.clone().filter(|(index, _)| is_unexplained(index));
        let topics: Vec<&String> = unexplained.map(|(_, row)| &row.record.topic).collect();
        let gap = (!topics.is_empty()).then(|| {
            format!(
                "Kafka lacks {} of the {} latest sent rows, in topic {}",
                topics.len(),
                topics.len() + found.len(),
                joined(&topics)
            )
        });
        let is_whole = |row: &Row| {
            self.topics
                .get(&row.record.topic)
                .is_none_or(Topic::is_whole)
        };
        let lacking = rows.filter(|(index, row)| is_unexplained(index) || is_whole(row));
        let lacking: Vec<&Row> = lacking.map(|(_, row)| row).collect();
        let found: Vec<&Row> = found.iter().map(|index| &self.sent[*index]).collect();
        let separates = |name: &&str| {
            let [found, lacking] = [&found, &lacking].map(|rows| {
                let values = rows.iter().map(|row| row.columns.get(*name));
                (values.collect::<BTreeSet<_>>(), rows.len())
            });
            let kinds = found.0.len() + lacking.0.len();
            found.0.is_disjoint(&lacking.0) && kinds <= MAX_KINDS.min((found.1 + lacking.1) / 2)
        };
        let columns = column_names(&self.sent.iter().collect::<Vec<_>>());
        let columns: Vec<&str> = columns.into_iter().filter(separates).collect();
        let separation = (!lacking.is_empty() && !columns.is_empty()).then(|| {
            format!(
                "{} separates the {} that Kafka has from the {} that it lacks; either the \
                 relay sends only some rows (give --where), or it converts or routes the others \
                 differently, and --where would stop them",
                columns.join(", "),
                counted(found.len(), "sent row", "sent rows"),
                lacking.len()
            )
        });
        (gap, separation)
    }

    /// Without sent rows, compares unsent rows with the records of other events.
    fn compare_shapes(&self) -> Comparison {
        if self.unsent.is_empty() {
            let mut comparison = Comparison::not_proven("the table has no row to compare");
            if !self.deletes && !self.is_unmarked && self.records().next().is_some() {
                comparison.remarks.push(
                    "no row shows the sent marker, although the topics have records; if the relay \
                     deletes sent rows, give --delete-sent"
                        .to_owned(),
                );
            }
            return comparison;
        }
        let mut pairs = Vec::new();
        for record in self.records() {
            let rows = self.unsent.iter().enumerate();
            let rows = rows.filter(|(_, row)| row.record.topic == record.topic);
            let candidates = rows.map(|(index, row)| Pair {
                index,
                row,
                record,
                relation: row.record.value.shape_relation(&record.value),
                has_rival: false,
            });
            pairs.extend(candidates.min_by_key(|pair| pair.relation));
        }
        let is_own = |it: &Pair<'_>| it.relation == Relation::Same && it.record.id.is_some();
        let has_own = pairs.iter().any(is_own);
        let is_related = |it: &Pair<'_>| it.relation != Relation::Other;
        if has_own && (self.has_run || pairs.iter().any(|it| is_related(it) && !is_own(it))) {
            pairs.retain(|it| is_related(it) && !is_own(it));
        }
        let Some(best) = pairs.iter().min_by_key(|it| it.relation).copied() else {
            return Comparison::not_proven(if has_own {
                "no sent row is left, and the latest records may be walpost's own"
            } else {
                NO_RECORDS
            });
        };
        pairs.retain(|it| it.relation == best.relation);
        let kinds = |it: &Pair<'_>| {
            (
                it.record.value.shape.kind(),
                it.row.record.value.shape.kind(),
            )
        };
        let is_null = |it: &&Row| it.record.value.shape == Shape::Null;
        let has_kind = |pair: &Pair<'_>| {
            let mut rows = self.unsent.iter();
            rows.any(|row| row.record.value.shape.kind() == kinds(pair).0)
        };
        if !is_related(&best) {
            let mut comparison = Comparison::not_proven(
                "no sent row is left, and no record has the value shape of an unsent row",
            );
            // With a marker and without a sent row, the relay may never have written to the topic.
            if self.deletes
                && !pairs.iter().any(has_kind)
                && !self.unsent.iter().all(|it| is_null(&it))
            {
                let (theirs, ours) = kinds(&best);
                let text = format!(
                    "the relay's value is {theirs}, and walpost's would be {ours}; see \
                     --payload-column and --computed"
                );
                comparison.likeness = Likeness::Different(vec![(Part::Value, text)]);
            }
            return comparison;
        }
        let mut differences = Vec::from_iter(value_difference(&pairs));
        // Only some event types may have a header, so any row that has it counts.
        let names = pairs.iter().flat_map(|it| it.record.headers.keys());
        let is_lost = |name: &&String| {
            !self
                .unsent
                .iter()
                .any(|it| it.record.headers.contains_key(*name))
        };
        let lost: BTreeSet<&String> = names.filter(is_lost).collect();
        let rows: Vec<&Row> = self.unsent.iter().collect();
        differences.extend(lost_headers(&lost, |name| {
            let values = pairs
                .iter()
                .filter_map(|it| it.record.headers.get(name)?.as_deref());
            let values: BTreeSet<&[u8]> = values.collect();
            let (column, _) = best_column(&rows, |_, value| values.contains(value))?;
            Some(column)
        }));
        Comparison {
            likeness: if differences.is_empty() {
                Likeness::NotProven(format!(
                    "no sent row is left, but {} the header names and the value shape \
                     of unsent rows",
                    counted(pairs.len(), "record has", "records have")
                ))
            } else {
                Likeness::Different(differences)
            },
            marker: (!self.deletes && !self.has_run).then_some(MarkerDoubt::Unused),
            is_conclusive: true,
            rejects_sent_rows: false,
            remarks: Vec::new(),
        }
    }
}

const NO_RECORDS: &str = "the topics have no records";
