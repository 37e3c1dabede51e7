//! With which settings the holder of a slot runs, which may no longer be those of its file.
//!
//! The walsender has a shared advisory lock for each of three checksums. Unlike the stored offset, these locks always
//! describe the present holder, and `init --for` can read them without Kafka.

use sha2::{Digest, Sha256};

use crate::common::error::Failure;
use crate::config::{SourceConnector, TableFilter};
use crate::postgres::{Session, literal};

/// The first keys of the locks.
const RULES_CLASS: i32 = i32::from_be_bytes(*b"wlpr");
const LISTS_CLASS: i32 = i32::from_be_bytes(*b"wlpl");
const PUBLICATION_CLASS: i32 = i32::from_be_bytes(*b"wlpp");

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
        let locks: Vec<String> = session
            .rows("read the settings of the slot's holder", &sql)
            .await?;
        Ok(Self { locks })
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

/// The other slots of the database whose readers may take a table that is added to the connector's publication.
/// Temporary slots are those of previews and of snapshots beside a permanent slot.
pub(in crate::source) async fn possible_readers(
    session: &Session,
    connector: &SourceConnector,
) -> Result<Vec<String>, Failure> {
    let sql = format!(
        "SELECT slot_name FROM pg_replication_slots s WHERE database = current_database() AND slot_name <> {} \
         AND plugin = 'pgoutput' AND NOT temporary AND NOT EXISTS (SELECT FROM pg_locks l \
         WHERE l.locktype = 'advisory' AND l.pid = s.active_pid AND l.classid = {PUBLICATION_CLASS} \
         AND l.classid || ', ' || l.objid <> '{}') ORDER BY 1",
        literal(&connector.slot.name),
        publication_keys(&connector.publication.name)
    );
    session.rows("look for other slots", &sql).await
}

/// The expressions of a `SELECT` that take the locks.
pub(super) fn lock_calls(connector: &SourceConnector) -> String {
    // A connector that spells out its tables takes no other one from any publication.
    let included = &connector.tables.tables.include;
    let has_only_names =
        !included.is_empty() && included.iter().all(|entry| is_one_name(entry.as_str()));
    let publication = if has_only_names {
        ""
    } else {
        &connector.publication.name
    };
    format!(
        "pg_try_advisory_lock_shared({}), pg_try_advisory_lock_shared({}), pg_try_advisory_lock_shared({})",
        rules_keys(connector),
        lists_keys(&connector.tables),
        publication_keys(publication)
    )
}

/// Whether an entry of a list spells out a name. A pattern may be meant for tables that come later.
pub(in crate::source) fn is_one_name(entry: &str) -> bool {
    !entry
        .replace(r"\.", ".")
        .contains(['*', '+', '?', '|', '[', '{', '\\'])
}

fn publication_keys(name: &str) -> String {
    keys(PUBLICATION_CLASS, checksum(name))
}

fn checksum(text: &str) -> u32 {
    let digest = Sha256::digest(text);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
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
    let text = serde_json::json!([lists, filter.partitions]).to_string();
    keys(LISTS_CLASS, checksum(&text))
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
