//! The record that a first start has waited for its table.
//!
//! It is stored in place of an offset, and stays beside the mark of the snapshot that follows. A restart
//! therefore still knows that the table's rows are newer than the connector, also with `snapshot.mode=no_data`.

use serde::{Deserialize, Serialize};

use super::others::ReadScope;
use super::{Metadata, Offset, OffsetStore, codec};
use crate::common::error::Failure;
use crate::common::table::Oid;

/// The state of the database when a connector was registered, or began to wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableWait {
    pub(crate) system_id: String,
    pub(crate) database: String,
    /// The patterns of the include and exclude lists for schemas, then of those for tables.
    pub(crate) lists: [Vec<String>; 4],
    /// The highest OID of any table in the database; 0 if it had none.
    pub(crate) newest_oid: Oid,
    /// The lists matched a table already. The connector then does not wait, and only newer tables get a snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) had_tables: bool,
    /// Set if the connector has created its slot during the wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) early_slot: Option<EarlySlot>,
}

/// A moment at which no table matched the lists. A slot that has not passed it has every row of a newer table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EarlySlot {
    /// 0 until the slot exists.
    pub(crate) lsn: u64,
    /// The highest OID of any table at that moment.
    pub(crate) newest_oid: Oid,
}

impl TableWait {
    /// Whether the `selected` tables are what the connector has waited for, as of `now`. They are not if
    /// the operator has instead corrected the configuration, so that it selects tables that are older.
    pub(crate) fn is_for(&self, now: &Self, selected: &[Oid]) -> bool {
        !self.had_tables
            && self.has_database_of(now)
            && (self.lists == now.lists || selected.iter().any(|oid| *oid > self.newest_oid))
    }

    fn has_database_of(&self, other: &Self) -> bool {
        self.system_id == other.system_id && self.database == other.database
    }
}

impl OffsetStore {
    /// Stores `wait`, unless the connector has an offset. Returns the wait that is stored afterwards. The caller
    /// must hold the slot's setup lock.
    pub(crate) async fn begin_table_wait(
        &self,
        mut wait: TableWait,
    ) -> Result<Option<TableWait>, Failure> {
        if let Some(own) = self.read_own_partition().await? {
            if !own.members.is_only_table_wait() {
                self.state.mode.verify(own.metadata.mode, &self.connector)?;
                return Ok(own.table_wait());
            }
            if let Some(earlier) = own.table_wait().filter(|it| it.has_database_of(&wait)) {
                if wait.had_tables {
                    return Ok(Some(earlier));
                }
                wait.newest_oid = earlier.newest_oid;
                wait.early_slot = earlier.early_slot;
            }
        }
        self.write_table_wait(wait.clone()).await?;
        Ok(Some(wait))
    }

    /// Adds `early_slot` to the stored wait. Returns `false` if the connector has an offset instead. The caller
    /// must hold the slot's setup lock.
    pub(crate) async fn set_early_slot(&self, early_slot: EarlySlot) -> Result<bool, Failure> {
        let own = self.read_own_partition().await?;
        let Some(mut wait) = own
            .filter(|own| own.members.is_only_table_wait())
            .and_then(|own| own.table_wait())
        else {
            return Ok(false);
        };
        wait.early_slot = Some(early_slot);
        self.write_table_wait(wait).await?;
        Ok(true)
    }

    async fn write_table_wait(&self, wait: TableWait) -> Result<(), Failure> {
        // Debezium reads this as an unfinished snapshot.
        let draft = codec::encode_unfinished_snapshot(Metadata {
            table_wait: Some(wait),
            ..Metadata::default()
        });
        self.backend.write(Some(draft)).await?;
        Ok(())
    }

    pub(crate) async fn read_table_wait(&self) -> Result<Option<TableWait>, Failure> {
        Ok(self
            .read_own_partition()
            .await?
            .and_then(|own| own.table_wait()))
    }

    async fn read_own_partition(&self) -> Result<Option<Offset>, Failure> {
        let own = self.backend.read(ReadScope::OwnPartition).await?.own;
        Ok(own.map(|own| codec::decode(own.members)))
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
            newest_oid: Oid(100),
            had_tables: false,
            early_slot: None,
        }
    }

    #[test]
    fn a_corrected_configuration_does_not_make_old_rows_new() {
        let stored = wait("7", "shop", "a");
        for (now, selected, expected) in [
            (wait("7", "shop", "a"), &[Oid(101)][..], true),
            // An older table was renamed.
            (wait("7", "shop", "a"), &[Oid(99)], true),
            (wait("7", "shop", "b"), &[Oid(99), Oid(101)], true),
            (wait("7", "shop", "b"), &[Oid(100)], false),
            (wait("7", "other", "a"), &[Oid(101)], false),
            (wait("8", "shop", "a"), &[Oid(101)], false),
        ] {
            assert_eq!(stored.is_for(&now, selected), expected, "{now:?}");
        }
    }
}
