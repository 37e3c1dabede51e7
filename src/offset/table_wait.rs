//! The record that a first start has waited for its table.
//!
//! It is stored in place of an offset, and stays beside the mark of the snapshot that follows. A restart
//! therefore still knows that the table's rows are newer than the connector, also with `snapshot.mode=no_data`.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::value::{OffsetMetadata, encode_unfinished_snapshot};
use super::{Mode, OffsetStore};
use crate::common::error::Failure;

/// The offset's member that records a wait for the connector's tables to be created. Its value is a
/// [`TableWait`] as JSON text, because Connect allows no nested members.
const MEMBER: &str = "walpost_table_wait";

/// The state of the database when a connector was registered, or began to wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableWait {
    pub(crate) system_id: String,
    pub(crate) database: String,
    /// The patterns of the include and exclude lists for schemas, then of those for tables.
    pub(crate) lists: [Vec<String>; 4],
    /// The highest OID of any table in the database; 0 if it had none.
    pub(crate) newest_oid: u32,
    /// The lists matched a table already. The connector then does not wait, and only newer tables get a snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) had_tables: bool,
}

impl TableWait {
    /// Whether the `selected` tables are what the connector has waited for, as of `now`. They are not if
    /// the operator has instead corrected the configuration, so that it selects tables that are older.
    pub(crate) fn is_for(&self, now: &Self, selected: &[u32]) -> bool {
        !self.had_tables
            && self.has_database_of(now)
            && (self.lists == now.lists || selected.iter().any(|oid| *oid > self.newest_oid))
    }

    fn has_database_of(&self, other: &Self) -> bool {
        self.system_id == other.system_id && self.database == other.database
    }

    pub(super) fn add_to_offset(&self, members: &mut Map<String, Value>) {
        members.insert(MEMBER.to_owned(), json!(self).to_string().into());
    }

    /// Whether a stored value records nothing but a wait. It is then no offset, and binds the connector to
    /// no server, slot or mode.
    pub(super) fn is_all_of(members: &Map<String, Value>) -> bool {
        Self::decode(members).is_some() && Mode::of_offset(members).is_none()
    }

    fn decode(members: &Map<String, Value>) -> Option<Self> {
        // An operator may have made an offset of the record by adding an LSN.
        if members.contains_key("lsn") || members.contains_key("lsn_proc") {
            return None;
        }
        serde_json::from_str(members.get(MEMBER)?.as_str()?).ok()
    }
}

impl OffsetStore {
    /// The record that the connector has waited for its tables to be created, if
    /// [`OffsetStore::load`] has read one.
    pub(crate) fn loaded_table_wait(&self) -> Option<TableWait> {
        self.loaded.as_ref().and_then(TableWait::decode)
    }

    /// Stores `wait`, unless the connector has an offset. The caller must hold the slot's setup lock.
    pub(crate) async fn begin_table_wait(&mut self, mut wait: TableWait) -> Result<(), Failure> {
        if self.load().await?.is_some() {
            return Ok(());
        }
        if let Some(earlier) = self.loaded_table_wait()
            && earlier.has_database_of(&wait)
        {
            if wait.had_tables {
                return Ok(());
            }
            wait.newest_oid = earlier.newest_oid;
        }
        // Debezium and earlier releases read this as an unfinished snapshot.
        let mut members = encode_unfinished_snapshot(&OffsetMetadata::default()).into_members();
        wait.add_to_offset(&mut members);
        self.write(Some(members.clone().into())).await?;
        self.loaded = Some(members);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(system_id: &str, database: &str, table: &str) -> TableWait {
        TableWait {
            system_id: system_id.to_owned(),
            database: database.to_owned(),
            lists: [vec![], vec![], vec![table.to_owned()], vec![]],
            newest_oid: 100,
            had_tables: false,
        }
    }

    #[test]
    fn a_corrected_configuration_does_not_make_old_rows_new() {
        let stored = wait("7", "shop", "a");
        for (now, selected, expected) in [
            (wait("7", "shop", "a"), &[101][..], true),
            // An older table was renamed.
            (wait("7", "shop", "a"), &[99], true),
            (wait("7", "shop", "b"), &[99, 101], true),
            (wait("7", "shop", "b"), &[100], false),
            (wait("7", "other", "a"), &[101], false),
            (wait("8", "shop", "a"), &[101], false),
        ] {
            assert_eq!(stored.is_for(&now, selected), expected, "{now:?}");
        }
    }

    #[test]
    fn the_stored_form_is_no_offset_until_it_has_an_identity_or_an_lsn() {
        let mut members = Map::new();
        wait("7", "shop", "a").add_to_offset(&mut members);
        assert_eq!(
            members[MEMBER],
            r#"{"system_id":"7","database":"shop","lists":[[],[],["a"],[]],"newest_oid":100}"#
        );
        assert!(TableWait::is_all_of(&members));
        for name in ["walpost_system_id", "lsn", "lsn_proc", MEMBER] {
            let mut members = members.clone();
            members.insert(name.to_owned(), json!("7"));
            assert!(!TableWait::is_all_of(&members), "{name}");
        }
    }
}
