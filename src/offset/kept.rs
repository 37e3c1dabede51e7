//! What outlasts a reset of the offset: the ledger of topics, because the topics do, and the hidden names, because
//! the next snapshot would otherwise accept any name.
//!
//! The record has the key of the tables record, so that every reader, also Debezium, finds no offset.
//! It counts only while there is none.
//!
//! That key must have the names whenever the offset is gone. The record is therefore stored before the offset is
//! deleted, unless the offset still needs its tables record. A tables record without an offset stands in for it.
//!
//! The names are stored as the base64 of a Zstandard frame, beside the system identifier and the database that their
//! OIDs belong to.

use std::sync::Arc;

use serde_json::{Map, Value};

use super::codec::names::{KEPT_DATABASE, KEPT_NAMES, TOPICS};
use super::split::{self, TablesRecord};
use super::{HiddenNames, Offset, OffsetIdentity, OffsetStore, codec};
use crate::common::error::Failure;

#[derive(Debug, Clone, Default)]
pub(super) struct KeptRecord {
    /// The text of a [`TopicLedger`](crate::kafka::TopicLedger).
    pub(super) topics: Option<Arc<str>>,
    hidden_names: Option<Arc<str>>,
    /// The cluster and the database to which the OIDs among the names refer.
    database: Option<String>,
}

impl KeptRecord {
    pub(super) fn decode(members: &Map<String, Value>) -> Self {
        let text = |name: &str| members.get(name).and_then(Value::as_str);
        let hidden_names = text(KEPT_NAMES)
            .and_then(split::decompress)
            .and_then(|json| String::from_utf8(json).ok());
        Self {
            topics: text(TOPICS).map(Arc::from),
            hidden_names: hidden_names.map(Arc::from),
            database: text(KEPT_DATABASE).map(str::to_owned),
        }
    }

    /// Decodes a topic's record under the shared key, which may be a tables record.
    pub(super) fn from_topic(value: &[u8]) -> Self {
        let members: Map<String, Value> = serde_json::from_slice(value).unwrap_or_default();
        let kept = Self::decode(&members);
        match TablesRecord::from_members(members) {
            Some(tables) => kept.after(&codec::decode(tables.join(Map::new()))),
            None => kept,
        }
    }

    /// `None` if nothing is kept. The names are compressed, because they may have fitted into a record only in that form.
    fn encode(&self) -> Result<Option<Map<String, Value>>, Failure> {
        if self.is_empty() {
            return Ok(None);
        }
        let mut members = Map::new();
        if let Some(topics) = &self.topics {
            members.insert(TOPICS.to_owned(), Value::from(&**topics));
        }
        if let Some(names) = &self.hidden_names {
            let compressed = split::compress(names.as_bytes())?;
            members.insert(KEPT_NAMES.to_owned(), compressed.into());
            if let Some(database) = &self.database {
                members.insert(KEPT_DATABASE.to_owned(), database.as_str().into());
            }
        }
        Ok(Some(members))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_none() && self.hidden_names.is_none()
    }

    /// The names for a connector that is `here`.
    pub(super) fn hidden_names(&self, here: Option<&OffsetIdentity>) -> HiddenNames {
        let is_of_this_database = here.is_some() && self.database == here.map(database_of);
        HiddenNames::decode(self.hidden_names.as_deref(), is_of_this_database)
    }

    /// What replaces this record when `offset` is deleted. The operator has given up names that are unreadable.
    fn after(&self, offset: &Offset) -> Self {
        let metadata = &offset.metadata;
        Self {
            topics: metadata.topics.clone().or_else(|| self.topics.clone()),
            hidden_names: offset.hidden_names(true).encode(),
            database: metadata.identity.as_ref().map(database_of),
        }
    }
}

fn database_of(identity: &OffsetIdentity) -> String {
    format!("{}/{}", identity.system_id, identity.database)
}

impl OffsetStore {
    /// Deletes the offset, apart from what outlasts a reset. `of_all` also deletes offsets under other values of
    /// `topic.prefix`.
    ///
    /// # Errors
    /// The offset may still exist. Nothing is lost, and the call can be repeated.
    pub(crate) async fn reset(&mut self, of_all: bool) -> Result<(), Failure> {
        self.kept = self.kept_after_reset();
        self.backend.delete(of_all, self.kept.encode()?).await
    }

    /// As [`OffsetStore::reset`], but also deletes the hidden names, so that the next start accepts those that exist.
    pub(crate) async fn reset_and_forget_names(&mut self) -> Result<(), Failure> {
        self.kept = KeptRecord {
            topics: self.kept_after_reset().topics,
            ..KeptRecord::default()
        };
        self.backend.delete(false, self.kept.encode()?).await
    }

    fn kept_after_reset(&self) -> KeptRecord {
        match self.loaded_unless_table_wait() {
            Some(offset) => self.kept.after(offset),
            None => self.kept.clone(),
        }
    }

    /// Replaces the names that a reset has kept with the present ones.
    pub(super) async fn keep_present_names(&self) -> Result<(), Failure> {
        let record = KeptRecord {
            topics: self.kept.topics.clone(),
            hidden_names: self.state.hidden_names.for_offset(),
            database: self.state.identity.as_ref().map(database_of),
        };
        self.backend.write_kept(record.encode()?).await
    }

    pub(super) fn loaded_unless_table_wait(&self) -> Option<&Offset> {
        self.loaded()
            .filter(|loaded| !loaded.members.is_only_table_wait())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::common::recorded;
    use crate::offset::UNKNOWN_OID;

    const NAMES: &str =
        r#"{"rules":9,"tables":{"s.a":{"oid":7,"columns":{"ssn":{"is":"hidden","n":3}}}}}"#;

    fn offset(names: Option<&str>) -> Offset {
        let mut members = json!({
            "lsn": 7,
            "walpost_changes_system_id": "700",
            "walpost_changes_timeline": 1,
            "walpost_changes_slot": "s",
            "walpost_changes_database": "shop",
        });
        if let Some(names) = names {
            members[codec::names::HIDDEN_NAMES] = names.into();
        }
        codec::decode(serde_json::from_value(members).unwrap())
    }

    #[test]
    fn the_kept_names_have_their_oids_only_in_their_database() {
        let offset = offset(Some(NAMES));
        let members = KeptRecord::default().after(&offset).encode().unwrap();
        let kept = KeptRecord::decode(&members.unwrap());
        let mut here = offset.metadata.identity.unwrap();
        assert_eq!(
            kept.hidden_names(Some(&here)).encode().as_deref(),
            Some(NAMES)
        );
        here.database = "copy".to_owned();
        let elsewhere = kept.hidden_names(Some(&here));
        assert_eq!(elsewhere.tables["s.a"].oid, UNKNOWN_OID);
        assert!(elsewhere.hides_anything());
    }

    #[test]
    fn an_offset_without_readable_names_ends_those_of_an_earlier_reset() {
        let kept = KeptRecord::default().after(&offset(Some(NAMES)));
        assert!(!kept.is_empty());
        assert!(kept.after(&offset(None)).is_empty());
        assert!(kept.after(&offset(Some("{"))).is_empty());
    }

    #[test]
    fn what_every_release_has_kept_at_a_reset_is_read_whole() {
        for deployment in recorded::deployments("hidden-names.json") {
            let values: Vec<&str> = recorded::records(&deployment, "-offsets")
                .iter()
                .filter_map(|record| record["value"].as_str())
                .collect();
            let text = values.iter().rfind(|text| text.contains(KEPT_NAMES));
            let kept = KeptRecord::from_topic(text.unwrap().as_bytes());
            let database = format!(
                "{}/{}",
                deployment["system_id"],
                deployment["name"].as_str().unwrap()
            );
            assert_eq!(kept.database, Some(database));
            let names = &*kept.hidden_names.unwrap();
            assert!(names.contains("public.people"), "{names}");
            assert!(recorded::offset_texts(codec::names::HIDDEN_NAMES).contains(names));
            assert!(recorded::offset_texts(TOPICS).contains(&*kept.topics.unwrap()));
        }
    }
}
