//! The offsets of the other connectors in a store. They show whose events wait in an inactive slot.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Backend, Mode, OffsetIdentity, OffsetStore, OwnTables, StoredOffset};
use crate::common::error::Failure;
use crate::common::lsn::{Lsn, ResumePoint};

/// The result of one read of a store.
pub(super) struct StoreContents {
    pub(super) own: Option<Map<String, Value>>,
    /// The offsets of other connectors or values of `topic.prefix`, by key.
    pub(super) others: BTreeMap<String, Map<String, Value>>,
}

/// An offset that walpost has stored under another name or `topic.prefix`.
#[derive(Debug, Clone)]
pub(crate) struct OtherOffset {
    pub(crate) connector: String,
    pub(crate) topic_prefix: String,
    pub(crate) mode: Mode,
    pub(crate) identity: OffsetIdentity,
    /// The LSN of the other connector's offset; `None` during a snapshot.
    pub(crate) lsn: Option<Lsn>,
    pub(crate) tables: OwnTables,
}

#[derive(Deserialize)]
struct SourcePartition {
    server: String,
}

impl OtherOffset {
    /// Decodes another connector's offset; `None` for one that is invalid or names no slot, such as
    /// Debezium's.
    fn decode(key: &str, members: &Map<String, Value>) -> Option<Self> {
        let (connector, partition): (String, SourcePartition) = serde_json::from_str(key).ok()?;
        let stored = StoredOffset::decode(members).ok()?;
        Some(Self {
            connector,
            topic_prefix: partition.server,
            mode: Mode::of_offset(members)?,
            identity: stored.identity?,
            lsn: stored.position.map(ResumePoint::lsn),
            tables: stored.tables,
        })
    }

    /// Whether this offset belongs to the cluster and database of `here`. The timeline does not
    /// count, because a slot can survive a failover.
    pub(crate) fn has_database_of(&self, here: &OffsetIdentity) -> bool {
        self.identity.system_id == here.system_id && self.identity.database == here.database
    }

    pub(crate) fn has_slot_of(&self, here: &OffsetIdentity) -> bool {
        self.has_database_of(here) && self.identity.slot == here.slot
    }
}

impl OffsetStore {
    /// Reads the connector's offset without decoding it, and keeps the other offsets.
    pub(super) async fn read_with_others(&mut self) -> Result<Option<Map<String, Value>>, Failure> {
        let contents = match &self.backend {
            Backend::Kafka(store) => store.read_all().await?,
            Backend::File(store) => store.read_all().await?,
        };
        let others = contents.others.iter();
        self.others = others
            .filter_map(|(key, members)| OtherOffset::decode(key, members))
            .collect();
        Ok(contents.own)
    }

    /// The other offsets that [`OffsetStore::load`] has read.
    pub(crate) fn loaded_others(&self) -> &[OtherOffset] {
        &self.others
    }

    /// The loaded offsets of other connectors that name the slot given to
    /// [`OffsetStore::identify`].
    pub(crate) fn others_of_slot(&self) -> Vec<&OtherOffset> {
        let here = self.metadata.identity.as_ref();
        let others = self.others.iter();
        others
            .filter(|other| here.is_some_and(|here| other.has_slot_of(here)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_valid_offset_of_walpost_names_a_slot() {
        let decode =
            |key: &str, value: &Value| OtherOffset::decode(key, value.as_object().unwrap());
        let key = r#"["a",{"server":"p"}]"#;
        let mut value = json!({
            "lsn": 7,
            "walpost_changes_system_id": "700",
            "walpost_changes_timeline": 1,
            "walpost_changes_slot": "s",
            "walpost_changes_database": "shop",
        });
        let other = decode(key, &value).unwrap();
        assert_eq!(other.connector, "a");
        assert_eq!(other.topic_prefix, "p");
        assert_eq!(other.mode, Mode::ChangeEvents);
        assert_eq!(other.identity.slot, "s");
        assert!(decode(r#"["a",null]"#, &value).is_none());
        assert!(decode(key, &json!({"lsn": 7})).is_none());
        value["lsn"] = json!("damaged");
        assert!(decode(key, &value).is_none());
    }
}
