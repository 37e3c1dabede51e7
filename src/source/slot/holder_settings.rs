//! With which settings the holder of a slot runs, which may no longer be those of its file.
//!
//! The walsender has a shared advisory lock for each of two checksums. Unlike the stored offset, these locks always
//! describe the present holder, and `init --for` can read them without Kafka.

use sha2::{Digest, Sha256};

use crate::common::error::Failure;
use crate::config::{SourceConnector, TableFilter};
use crate::postgres::Session;

/// The first keys of the locks.
const RULES_CLASS: i32 = i32::from_be_bytes(*b"wlpr");
const LISTS_CLASS: i32 = i32::from_be_bytes(*b"wlpl");

/// The locks of a slot's holder. Another program has none, and so matches no settings.
pub(crate) struct HolderSettings {
    /// Both keys of each lock.
    locks: Vec<String>,
}

impl HolderSettings {
    /// `pid` is that of the walsender.
    pub(crate) async fn read(session: &Session, pid: i32) -> Result<Self, Failure> {
        let sql = format!(
            "SELECT classid || ', ' || objid FROM pg_locks WHERE locktype = 'advisory' AND pid = {pid} \
             AND classid IN ({RULES_CLASS}, {LISTS_CLASS})"
        );
        let rows = session
            .rows("read the settings of the slot's holder", &sql)
            .await?;
        let locks = rows.iter().filter_map(|row| row.get(0)).map(str::to_owned);
        Ok(Self {
            locks: locks.collect(),
        })
    }

    pub(crate) fn is_known(&self) -> bool {
        !self.locks.is_empty()
    }

    /// Whether the holder publishes the same values of a table as `connector`, if both select it.
    pub(crate) fn has_rules_of(&self, connector: &SourceConnector) -> bool {
        self.locks.contains(&rules_keys(connector))
    }

    pub(crate) fn has_lists(&self, filter: &TableFilter) -> bool {
        self.locks.contains(&lists_keys(filter))
    }
}

/// The expressions of a `SELECT` that take the locks.
pub(super) fn lock_calls(connector: &SourceConnector) -> String {
    format!(
        "pg_try_advisory_lock_shared({}), pg_try_advisory_lock_shared({})",
        rules_keys(connector),
        lists_keys(&connector.tables)
    )
}

fn rules_keys(connector: &SourceConnector) -> String {
    keys(RULES_CLASS, connector.recovery.rules_checksum)
}

fn lists_keys(filter: &TableFilter) -> String {
    let lists = [&filter.schemas, &filter.tables].map(|names| {
        [&names.include, &names.exclude].map(|list| {
            let mut entries = Vec::from_iter(list.iter().map(|entry| entry.as_str()));
            entries.sort_unstable();
            entries
        })
    });
    let digest = Sha256::digest(serde_json::json!([lists, filter.partitions]).to_string());
    let checksum = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
    keys(LISTS_CLASS, checksum)
}

/// The second key has 31 bits, so that the signed argument and the unsigned `objid` are the same number.
fn keys(class: i32, checksum: u32) -> String {
    format!("{class}, {}", checksum >> 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_rule_changes_the_lock_but_an_include_list_does_not() {
        let with = |more: &[(&str, &str)]| {
            let pairs = [&[("change.events", "true")], more].concat();
            rules_keys(&SourceConnector::for_test(&pairs))
        };
        assert_eq!(with(&[("table.include.list", "s.t")]), with(&[]));
        let replace = "org.apache.kafka.connect.transforms.ReplaceField$Value";
        for rule in [
            &[("column.exclude.list", "s.t.c")][..],
            &[("column.mask.with.3.chars", "s.t.c")],
            &[("schema.exclude.list", "secret")],
            &[("message.key.columns", "s.t:id")],
            &[("transforms", "r"), ("transforms.r.type", replace)],
        ] {
            assert_ne!(with(rule), with(&[]), "{rule:?}");
        }
    }
}
