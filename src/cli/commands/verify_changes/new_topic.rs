//! The remedy for records that no repair can remove: the table gets a new topic, which a snapshot fills.
//!
//! There are no steps for a table whose records are routed by content or by time, or that cannot have an incremental
//! snapshot. Its topic must be renamed in the file, and filled by one start with `snapshot.mode=always`.

use std::collections::{BTreeMap, BTreeSet};

use super::output::Outcome;
use crate::common::diagnostic::Step;
use crate::config::SourceConnector;
use crate::observability::{MarkCause, MarkKind};
use crate::publish::new_topic_settings;
use crate::verify::changes::{SnapshotEffect, Subject};

const OLD_KEYS: &str = "walpost cannot delete the records with its old keys, so consumers may keep deleted \
    rows, and have other rows twice";
const MISSED_DELETES: &str = "its topic may lack deletes, which walpost cannot repair for this table, so \
    consumers may keep deleted rows";
const SCATTERED: &str = "some keys have records in several partitions or under several key schemas, as after a \
    move of the keys. Consumers read those in any order, so they may keep a deleted row, or an older \
    version of a row. No repair can remove those records";

/// The tables that need new topics.
#[derive(Default)]
pub(super) struct NewTopics<'a> {
    /// What consumers of the present topic may keep, by the name of the table in the report.
    pub(super) causes: BTreeMap<&'a str, &'static str>,
    /// The names by which snapshots select the tables.
    pub(super) tables: BTreeSet<&'a str>,
    /// The tables that move too, but whose existing rows no snapshot can publish.
    pub(super) without_snapshot: Vec<&'a str>,
    /// Whether a snapshot of one of them publishes a column's default in place of NULL.
    pub(super) replaces_null: bool,
    present_topics: BTreeSet<&'a str>,
}

impl<'a> NewTopics<'a> {
    pub(super) fn of(outcome: &'a Outcome) -> Self {
        let mut needed = Self::default();
        for (name, subject) in &outcome.report.subjects {
            if let Some(topic) = &subject.topic
                && !matches!(subject.snapshot, SnapshotEffect::Unsuitable)
                && let Some((entry, cause)) = cause(outcome, name, subject)
            {
                needed.causes.insert(entry, cause);
                needed.present_topics.insert(topic);
            }
        }
        // The router moves all tables of a topic, whether or not they were compared.
        for (name, source) in &outcome.report.sources {
            if !needed.present_topics.contains(source.topic.as_str()) {
                continue;
            }
            if matches!(source.snapshot, SnapshotEffect::Unsuitable) {
                needed.without_snapshot.push(name);
            } else {
                needed.tables.insert(name);
            }
            needed.replaces_null |= matches!(source.snapshot, SnapshotEffect::ReplacesNull);
        }
        needed
    }

    /// The settings of a last transform that appends `.v2` to the names of the topics.
    pub(super) fn settings(&self, connector: &SourceConnector) -> Vec<Step> {
        new_topic_settings(connector, self.present_topics.iter().copied())
    }
}

/// Returns the report's entry for the table `name`, and why the table needs a new topic.
fn cause<'a>(
    outcome: &'a Outcome,
    name: &str,
    subject: &'a Subject,
) -> Option<(&'a str, &'static str)> {
    let entry = subject.entries.first()?;
    let table = outcome.report.tables.get(entry)?;
    let has_changed_key = outcome
        .marks
        .tables
        .iter()
        .any(|marked| marked.table == name && marked.has(MarkKind::OldKeys));
    let may_lack_deletes = outcome
        .marks
        .tables
        .iter()
        .filter(|marked| marked.table == name)
        .flat_map(|marked| &marked.causes)
        .any(|cause| {
            matches!(
                cause,
                MarkCause::KeyInvented | MarkCause::ChangesUnpublished
            )
        });
    if has_changed_key && table.keeps_old_keys() {
        Some((entry, OLD_KEYS))
    } else if may_lack_deletes && table.keeps_deleted_rows() {
        Some((entry, MISSED_DELETES))
    } else if table.has_scattered_keys() {
        Some((entry, SCATTERED))
    } else {
        None
    }
}
