//! Which entries of a report decide on a table's mark. The connector marks single tables and roots, whereas a
//! report merges partitions, and has a root only for some causes. Pure.

use super::report::Report;
use super::tables::Inspection;
use super::units::Scope;
use crate::source::tables::CapturedTables;

/// A selected table or root, which the connector may have marked.
#[derive(Debug)]
pub(crate) struct Subject {
    /// Names in [`Report::tables`], which need not have all of them.
    pub(crate) entries: Vec<String>,
    pub(crate) snapshot: SnapshotEffect,
    /// Its topic lacks no event, and a snapshot would repeat them.
    pub(crate) is_event_log: bool,
    /// `None` for a root, and if the topic depends on the record.
    pub(crate) topic: Option<String>,
}

/// A table whose records all go to one topic, and so move if that topic is replaced.
#[derive(Debug)]
pub(crate) struct TopicSource {
    pub(crate) topic: String,
    pub(crate) snapshot: SnapshotEffect,
}

/// What the catalog and the file alone show of a whole snapshot.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SnapshotEffect {
    Harmless,
    ReplacesNull,
    /// It would be refused, or publish rows that are not wanted.
    Unsuitable,
}

impl Report {
    pub(super) fn add_subjects(
        &mut self,
        scope: &Scope<'_>,
        captured: &CapturedTables,
        inspection: &Inspection<'_>,
    ) {
        for table in &captured.tables {
            if let Some(topic) = inspection.fixed_topic(table) {
                let source = TopicSource {
                    topic,
                    snapshot: inspection.snapshot_effect(table),
                };
                self.sources.insert(table.label.clone(), source);
            }
        }
        for unit in &scope.units {
            for table in unit.tables() {
                let subject = Subject {
                    entries: vec![unit.label().to_owned()],
                    snapshot: inspection.snapshot_effect(table),
                    is_event_log: inspection.is_event_log(table),
                    topic: inspection.fixed_topic(table),
                };
                self.subjects.insert(table.label.clone(), subject);
            }
        }
        for root in &captured.partitioned {
            let Some(left) = scope.left_behind.iter().find(|it| it.root == root.oid) else {
                continue;
            };
            let mut entries = vec![left.label.clone()];
            for unit in &scope.units {
                if root.leaves.contains_key(&unit.first.origin.oid) {
                    entries.push(unit.label().to_owned());
                }
            }
            let subject = Subject {
                entries,
                snapshot: SnapshotEffect::Unsuitable,
                is_event_log: false,
                topic: None,
            };
            self.subjects.insert(root.label.clone(), subject);
        }
    }
}
