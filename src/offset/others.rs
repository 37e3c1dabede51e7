//! The offsets of the other connectors in a store. They show whose events wait in an inactive slot.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use super::kept::KeptRecord;
use super::lineage::StartStamp;
use super::{Mode, Offset, OffsetIdentity, OffsetStore, OwnTables, WalEvidence, codec};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;

/// Which offsets a read must find. Only those of other connectors need all of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadScope {
    /// For a request, which can wait neither for a large topic nor for another connector's transaction. The
    /// offset may be uncommitted, and is missed if the topic has gained partitions since it was stored.
    OwnPartition,
    Own,
    /// Also the other offsets, if the connector has none.
    Start,
    All,
}

/// An offset as a store has it.
pub(super) struct FoundOffset {
    pub(super) members: Map<String, Value>,
    /// Its [tables record](super::split) is missing or damaged.
    pub(super) lacks_tables: bool,
}

impl FoundOffset {
    pub(super) fn whole(members: Map<String, Value>) -> Self {
        Self {
            members,
            lacks_tables: false,
        }
    }
}

/// The result of one read of a store.
#[derive(Default)]
pub(super) struct StoreContents {
    pub(super) own: Option<FoundOffset>,
    /// The offsets of other connectors or values of `topic.prefix`, by key.
    pub(super) others: BTreeMap<String, FoundOffset>,
    /// What a reset has kept. It is read together with the other offsets.
    pub(super) kept: KeptRecord,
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
    /// The record with its tables is missing or damaged, so it may have any table.
    pub(crate) lacks_tables: bool,
    pub(crate) stamp: StartStamp,
    /// The whole offset if it has the connector's `slot.name`.
    pub(super) offset: Option<Arc<Offset>>,
}

impl OtherOffset {
    /// Decodes another connector's offset; `None` for one that is invalid or names no slot, such as
    /// Debezium's.
    pub(super) fn decode(key: &str, found: FoundOffset, slot: &str) -> Option<Self> {
        let (connector, topic_prefix) = codec::decode_key(key.as_bytes())?;
        let offset = codec::decode(found.members);
        let stored = offset.stored.clone().ok()?;
        let identity = stored.identity?;
        Some(Self {
            connector,
            topic_prefix,
            mode: offset.metadata.mode?,
            stamp: offset.metadata.stamp,
            lsn: offset.lsn(),
            offset: (identity.slot == slot).then(|| Arc::new(offset)),
            identity,
            tables: stored.tables,
            lacks_tables: found.lacks_tables,
        })
    }

    #[cfg(test)]
    pub(crate) fn for_test(connector: &str, lsn: u64) -> Self {
        Self {
            connector: connector.to_owned(),
            topic_prefix: "p".to_owned(),
            mode: Mode::Outbox,
            identity: OffsetIdentity {
                system_id: "700".to_owned(),
                timeline: 1,
                slot: "s".to_owned(),
                database: "shop".to_owned(),
            },
            lsn: Lsn::new(lsn),
            tables: OwnTables::new(),
            lacks_tables: false,
            stamp: StartStamp::default(),
            offset: None,
        }
    }

    /// Whether this offset belongs to the cluster and database of `here`. The timeline does not
    /// count, because a slot can survive a failover.
    pub(crate) fn has_database_of(&self, here: &OffsetIdentity) -> bool {
        self.identity.system_id == here.system_id && self.identity.database == here.database
    }

    /// Whether an initial or incremental snapshot was unfinished.
    pub(super) fn has_unfinished_snapshot(&self) -> bool {
        let has_queue = |offset: &Offset| offset.metadata.snapshots.work.is_some();
        self.lsn.is_none() || self.offset.as_deref().is_some_and(has_queue)
    }

    pub(crate) fn has_slot_of(&self, here: &OffsetIdentity) -> bool {
        self.identity.has_slot_of(here)
    }

    pub(crate) fn wal_evidence(&self) -> Option<WalEvidence> {
        self.offset.as_ref()?.wal_evidence()
    }
}

impl OffsetStore {
    /// Reads the connector's offset without decoding it, and keeps the other offsets.
    pub(super) async fn read_with_others(
        &mut self,
        scope: ReadScope,
    ) -> Result<Option<FoundOffset>, Failure> {
        let contents = self.backend.read(scope).await?;
        self.kept = contents.kept;
        let others = contents.others.into_iter();
        self.others = others
            .filter_map(|(key, offset)| OtherOffset::decode(&key, offset, &self.slot))
            .collect();
        Ok(contents.own)
    }

    /// Reads the other offsets, also if the connector has one of its own.
    pub(crate) async fn load_others(&mut self) -> Result<(), Failure> {
        self.read_with_others(ReadScope::All).await?;
        self.follow_renamed_database();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_valid_offset_of_walpost_names_a_slot() {
        let decode = |key: &str, value: &Value| {
            OtherOffset::decode(
                key,
                FoundOffset::whole(value.as_object().unwrap().clone()),
                "s",
            )
        };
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
