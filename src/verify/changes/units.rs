//! What a verdict covers: the tables that the connector selects, and the partitions that it has published.
//!
//! The name of a topic shows neither, because a transform can choose any, and so can another producer.
//!
//! Without any table or schema list, a publication that walpost does not extend is the selection.
//!
//! The offset records the last 250 tables that are no longer published. If more partitions are removed, their root
//! is only partly verified until the next `--dismiss`.

use std::collections::{BTreeMap, BTreeSet};

use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::common::text::and_more;
use crate::config::{Autocreate, SnapshotRequest, SourceConnector};
use crate::records::{fixed_change_topic, route_table};
use crate::source::TableRouting;
use crate::source::tables::{
    CapturedTable, CapturedTables, KnownPartitions, PartitionedTable, PublishedTable,
    PublishedTables,
};

/// How many topics of former partitions the report names for one table.
const MAX_NAMED_TOPICS: usize = 10;

pub(crate) enum Selection {
    All,
    /// As for `walpost snapshot`.
    Matching(SnapshotRequest),
    /// By the labels of an earlier report.
    Named(BTreeSet<String>),
    /// A partitioned table stands for its partitions.
    Oids(BTreeSet<Oid>),
}

/// The rows that are compared with one topic: those of a table, or of all partitions that are merged into it.
pub(super) struct Unit<'c> {
    /// The table, or the first of the partitions.
    pub(super) first: &'c CapturedTable,
    pub(super) merged: Option<Merged<'c>>,
}

pub(super) struct Merged<'c> {
    pub(super) root: &'c PartitionedTable,
    pub(super) siblings: Vec<&'c CapturedTable>,
    /// The dropped, detached or renamed partitions whose records are in the topic too.
    pub(super) former: Vec<&'c PublishedTable>,
}

impl<'c> Unit<'c> {
    /// Its `schema.table` in the report.
    pub(super) fn label(&self) -> &'c str {
        match &self.merged {
            Some(merged) => &merged.root.label,
            None => &self.first.label,
        }
    }

    /// The names by which a snapshot selects all its rows. The lists may select partitions without their root.
    pub(super) fn snapshot_names(&self) -> BTreeSet<String> {
        match &self.merged {
            Some(_) => self.tables().map(|it| it.selected_as.clone()).collect(),
            None => BTreeSet::from([self.first.label.clone()]),
        }
    }

    pub(super) fn includes(&self, label: &str) -> bool {
        self.label() == label || self.tables().any(|it| it.label == label)
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &'c CapturedTable> {
        let siblings = self.merged.iter().flat_map(|it| &it.siblings);
        std::iter::once(self.first).chain(siblings.copied())
    }
}

/// The former partitions of a table, where no unit has their topic.
pub(super) struct LeftBehind {
    /// The OID of the table.
    pub(super) root: Oid,
    pub(super) label: String,
    /// Each with the `schema.table` of such a partition. They need not exist.
    pub(super) topics: BTreeMap<String, String>,
    has_forgotten: bool,
}

impl LeftBehind {
    /// Why the table is not verified, if the topics `written` have had records.
    pub(super) fn cause(&self, written: &BTreeSet<String>) -> Option<String> {
        const FORGOTTEN: &str = "it has lost partitions whose names the offset lacks; check that consumers \
            have removed their rows, and then dismiss this with the option --dismiss";
        let mut topics = self.topics.iter().filter(|it| written.contains(it.0));
        let named = topics.by_ref().take(MAX_NAMED_TOPICS);
        let named = Vec::from_iter(named.map(|(topic, table)| format!("{topic} (of {table})")));
        let (noun, each) = match named.len() {
            0 => return self.has_forgotten.then(|| FORGOTTEN.to_owned()),
            1 => ("topic", "the topic"),
            _ => ("topics", "each topic"),
        };
        let named = named.join(", ");
        let more = and_more(topics.count() as u64);
        Some(format!(
            "consumers may keep the rows of a dropped or detached partition, because no table has the {noun} \
             {named}{more}; remove its rows there, and delete {each} unless another \
             producer writes to it"
        ))
    }
}

pub(super) struct Scope<'c> {
    pub(super) units: Vec<Unit<'c>>,
    /// The `schema.table` of the selected tables that are not published.
    pub(super) unpublished: Vec<String>,
    pub(super) left_behind: Vec<LeftBehind>,
}

/// What the catalog and the offset say of a connector's tables.
pub(super) struct ConnectorTables<'c> {
    pub(super) connector: &'c SourceConnector,
    pub(super) captured: &'c CapturedTables,
    /// Must be up to date with `captured`.
    pub(super) published: &'c PublishedTables,
    pub(super) partitions: &'c KnownPartitions,
}

impl<'c> ConnectorTables<'c> {
    pub(super) fn select(&self, selection: &Selection) -> Result<Scope<'c>, Failure> {
        let mut units = self.units();
        let mut unpublished = self.unpublished();
        let mut roots = Vec::from_iter(&self.captured.partitioned);
        match selection {
            Selection::All => {}
            Selection::Matching(request) => {
                let matcher = request.matcher();
                let roots_by_leaf = self.captured.roots_by_leaf();
                let mut names = Vec::from_iter(
                    units
                        .iter()
                        .flat_map(|it| Self::names_of(it, &roots_by_leaf)),
                );
                names.extend(unpublished.iter().map(String::as_str));
                names.extend(roots.iter().map(|it| it.label.as_str()));
                if let Some(text) = matcher.unmatched(&names).first() {
                    return Err(Failure::config(format!("no selected table matches {text}")));
                }
                units.retain(|it| matcher.selects(&Self::names_of(it, &roots_by_leaf)));
                roots.retain(|it| matcher.selects(&[it.label.as_str()]));
                let leaves = roots.iter().flat_map(|it| it.leaves.values());
                let leaves = BTreeSet::from_iter(leaves.map(TableName::to_string));
                unpublished.retain(|it| leaves.contains(it) || matcher.selects(&[it.as_str()]));
            }
            Selection::Named(labels) => {
                units.retain(|it| labels.contains(it.label()));
                let found = BTreeSet::from_iter(units.iter().map(Unit::label));
                let is_gone = |name: &&String| !found.contains(name.as_str());
                unpublished = labels.iter().filter(is_gone).cloned().collect();
                roots.clear();
            }
            Selection::Oids(oids) => {
                roots.retain(|root| oids.contains(&root.oid));
                let mut oids = oids.clone();
                oids.extend(roots.iter().flat_map(|root| root.leaves.keys()));
                units.retain(|unit| unit.tables().any(|table| oids.contains(&table.origin.oid)));
                unpublished.clear();
            }
        }
        Ok(Scope {
            left_behind: self.left_behind(&roots, &units),
            units,
            unpublished,
        })
    }

    /// The names by which `--table` selects a unit.
    fn names_of(
        unit: &Unit<'c>,
        roots_by_leaf: &BTreeMap<Oid, &'c PartitionedTable>,
    ) -> Vec<&'c str> {
        let root = roots_by_leaf.get(&unit.first.origin.oid).copied();
        let names = unit.tables().flat_map(|it| [&it.label, &it.selected_as]);
        names
            .chain(root.map(|it| &it.label))
            .map(String::as_str)
            .collect()
    }

    fn unpublished(&self) -> Vec<String> {
        // Without any list, a publication that walpost does not maintain selects the tables.
        if self.connector.tables.has_lists()
            || self.captured.takes_every_table
            || self.connector.publication.autocreate == Autocreate::Filtered
        {
            let detached = self.partitions.detached_labels(self.captured);
            let mut labels = self.captured.unpublished.clone();
            labels.retain(|it| !detached.contains(it.as_str()));
            labels
        } else {
            Vec::new()
        }
    }

    fn units(&self) -> Vec<Unit<'c>> {
        let mut tables = Vec::from_iter(&self.captured.tables);
        tables.retain(|it| {
            let routing = route_table(self.connector, &it.name);
            !matches!(routing, TableRouting::Filtered)
        });
        let positions = tables.iter().enumerate();
        let mut unmerged = BTreeMap::from_iter(positions.map(|(at, it)| (it.origin.oid, at)));
        let mut former = self.former_partitions();
        let mut units = Vec::new();
        for root in &self.captured.partitioned {
            let positions = BTreeSet::from_iter(
                root.leaves
                    .keys()
                    .filter_map(|oid| unmerged.get(oid).copied()),
            );
            let leaves = Vec::from_iter(positions.into_iter().map(|at| tables[at]));
            let former = former.remove(&root.oid).unwrap_or_default();
            if let Some(unit) = self.merge(root, &leaves, former) {
                for oid in root.leaves.keys() {
                    unmerged.remove(oid);
                }
                units.push(unit);
            }
        }
        tables.retain(|it| unmerged.contains_key(&it.origin.oid));
        units.extend(tables.into_iter().map(|first| Unit {
            first,
            merged: None,
        }));
        units
    }

    /// `None` unless the `leaves` share a topic, in which the key of `root` keeps their rows apart.
    fn merge(
        &self,
        root: &'c PartitionedTable,
        leaves: &[&'c CapturedTable],
        mut former: Vec<&'c PublishedTable>,
    ) -> Option<Unit<'c>> {
        let (&first, siblings) = leaves.split_first()?;
        let topic = self.topic(&first.name)?;
        let has_topic = |name: &TableName| self.topic(name).as_ref() == Some(&topic);
        if root.key.is_none() || leaves.iter().any(|it| it.is_outbox || !has_topic(&it.name)) {
            return None;
        }
        former.retain(|it| has_topic(&it.name));
        if siblings.is_empty() && former.is_empty() {
            return None;
        }
        let merged = Some(Merged {
            root,
            siblings: siblings.to_vec(),
            former,
        });
        Some(Unit { first, merged })
    }

    fn left_behind(&self, roots: &[&PartitionedTable], units: &[Unit<'_>]) -> Vec<LeftBehind> {
        let tables = self.captured.tables.iter();
        let used = BTreeSet::from_iter(tables.filter_map(|it| self.topic(&it.name)));
        let former = self.former_partitions();
        let labels = BTreeSet::from_iter(units.iter().map(Unit::label));
        let of_root = |root: &&PartitionedTable| {
            let options = self.connector.change_events.as_ref();
            let is_pruned = options.is_some_and(|it| it.is_pruned(&root.label));
            let former = former.get(&root.oid).into_iter().flatten();
            let former = former.filter(|_| !is_pruned);
            let topics = former.filter_map(|it| Some((self.topic(&it.name)?, it.name.to_string())));
            let is_merged = labels.contains(root.label.as_str());
            LeftBehind {
                root: root.oid,
                label: if is_merged {
                    format!("{} (former partitions)", root.label)
                } else {
                    root.label.clone()
                },
                topics: topics.filter(|(topic, _)| !used.contains(topic)).collect(),
                // The comparison of a merged topic finds the records of any partition.
                has_forgotten: !is_merged && !is_pruned && self.published.has_forgotten(root),
            }
        };
        roots.iter().map(of_root).collect()
    }

    fn former_partitions(&self) -> BTreeMap<Oid, Vec<&'c PublishedTable>> {
        self.published
            .former_partitions_by_root(&self.captured.partitioned)
    }

    fn topic(&self, name: &TableName) -> Option<String> {
        fixed_change_topic(self.connector, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_topics_are_named_before_forgotten_partitions() {
        let topics = ["a", "b", "c"].map(|it| (it.to_owned(), format!("public.{it}")));
        let mut left = LeftBehind {
            root: Oid(1),
            label: "public.parts".to_owned(),
            topics: topics.into(),
            has_forgotten: false,
        };
        assert_eq!(left.cause(&BTreeSet::new()), None);
        left.has_forgotten = true;
        assert!(left.cause(&BTreeSet::new()).unwrap().contains("--dismiss"));
        let written = BTreeSet::from(["b", "c", "other"].map(str::to_owned));
        let cause = left.cause(&written).unwrap();
        assert!(
            cause.contains("topics b (of public.b), c (of public.c);"),
            "{cause}"
        );

        let written = BTreeSet::from_iter(('a'..='l').map(String::from));
        left.topics = written.iter().map(|it| (it.clone(), it.clone())).collect();
        let cause = left.cause(&written).unwrap();
        assert!(cause.contains("j (of j) and 2 more;"), "{cause}");
    }
}
