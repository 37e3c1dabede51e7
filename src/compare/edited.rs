//! Finds delivered rows whose payload an update or a migration has changed since.
//!
//! Unless an id is a UUID, its record must also have the row's value, so such rows look absent.

use std::collections::{HashMap, HashSet};

use rdkafka::Message as _;

use super::Comparison;
use super::fingerprints::{Fingerprints, is_uuid};
use super::rows::topic_and_key;
use super::state::{Rules, TableRules};
use crate::error::Failure;
use crate::source::RowId;

impl Comparison {
    /// The absent rows up to the witness whose topic has a record with their id and key.
    pub(super) async fn find_edited(
        &mut self,
        absent: &Fingerprints,
        table_rules: &[TableRules],
        rules: &Rules,
    ) -> Result<HashSet<RowId>, Failure> {
        if !rules.ids_are_stable {
            return Ok(HashSet::new());
        }
        let mut candidates: HashMap<String, Vec<_>> = HashMap::new();
        self.for_each_row(|row, id| {
            if let Some(record) = row.record()
                && !row.is_published(absent)
                && !is_uuid(id)
                && table_rules[row.table].precedes_witness(row)
            {
                let rows = candidates.entry(id.to_owned()).or_default();
                rows.push((record.topic, record.key, row.id));
            }
        })
        .await?;
        if candidates.is_empty() {
            return Ok(HashSet::new());
        }
        let names = self.router.topic_names().to_vec();
        let (topics, from_ms) = (names.clone(), self.topics.last_start_ms);
        let reading = self.topics.read(
            topics,
            from_ms,
            HashSet::new(),
            move |edited, record, id, _| {
                let key = record.key().map(|key| topic_and_key(record.topic(), key));
                let rows = candidates.get(id).into_iter().flatten();
                let rows =
                    rows.filter(|(topic, own, _)| names[*topic] == record.topic() && *own == key);
                edited.extend(rows.map(|(_, _, row)| *row));
            },
        );
        reading.await
    }
}
