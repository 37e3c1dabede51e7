//! What outlasts a reset of the offset: the ledger of topics, because the topics do, and the hidden names, because
//! the next snapshot would otherwise accept any name.
//!
//! The record has the key of the tables record, so that every reader, also Debezium and an earlier release, finds no
//! offset. It counts only while there is none.

use std::sync::Arc;

use serde_json::{Map, Value};

use super::codec::names::{KEPT_DATABASE, KEPT_NAMES, TOPICS};
use super::{HiddenNames, Offset, OffsetIdentity, OffsetStore, split};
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

    /// The names are compressed, because they may have fitted into a record only in that form.
    fn encode(&self) -> Result<Map<String, Value>, Failure> {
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
        Ok(members)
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
    /// The offset may still exist.
    pub(crate) async fn reset(&mut self, of_all: bool) -> Result<(), Failure> {
        let had_record = !self.kept.is_empty();
        if let Some(offset) = self.loaded_unless_table_wait() {
            self.kept = self.kept.after(offset);
        }
        self.backend.delete(of_all).await?;
        if had_record || !self.kept.is_empty() {
            self.store_kept(&self.kept).await?;
        }
        Ok(())
    }

    /// Deletes the names that a reset has kept, so that the next start accepts those that exist.
    pub(crate) async fn forget_kept_names(&mut self) -> Result<(), Failure> {
        if self.kept.hidden_names.take().is_some() {
            self.store_kept(&self.kept).await?;
        }
        Ok(())
    }

    /// Replaces the names that a reset has kept with the present ones.
    pub(super) async fn keep_present_names(&self) -> Result<(), Failure> {
        let record = KeptRecord {
            topics: self.kept.topics.clone(),
            hidden_names: self.state.hidden_names.for_offset(),
            database: self.state.identity.as_ref().map(database_of),
        };
        self.store_kept(&record).await
    }

    pub(super) fn loaded_unless_table_wait(&self) -> Option<&Offset> {
        self.loaded()
            .filter(|loaded| !loaded.members.is_only_table_wait())
    }

    async fn store_kept(&self, record: &KeptRecord) -> Result<(), Failure> {
        let members = if record.is_empty() {
            None
        } else {
            Some(record.encode()?)
        };
        self.backend.write_kept(members).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::offset::{UNKNOWN_OID, codec};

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
        let kept = KeptRecord::decode(&members);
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
}
