//! Which connector holds a slot. Its walsender carries a shared advisory lock that is derived from
//! the connector's offset key: every role can read `pg_locks`, and the lock ends with the connection.
//!
//! A lock also leaves `application_name` stable.
//!
//! A process exits with code 2 if the holder is another connector. If the holder is unknown, as Debezium is, the
//! process warns and waits as a standby.

use sha2::{Digest, Sha256};

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SourceConnector;
use crate::postgres::{Session, literal};

/// First key of the lock. Both keys must stay the same across versions.
const LOCK_CLASS: i32 = i32::from_be_bytes(*b"wlpc");

/// The answer of [`SlotHolder::verify`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotHolder {
    None,
    SameConnector,
    /// Another program, or a version of walpost that does not take the lock.
    Unidentified,
}

/// What is at stake with an unidentified holder.
pub(crate) const UNIDENTIFIED_HOLDER: &str = "cannot verify that the slot's holder is the same \
    connector; this is expected during a takeover or an upgrade, but a different connector would \
    confirm the slot past this connector's events: then give each its own slot.name";

fn lock_key(connector: &SourceConnector) -> u32 {
    let digest = Sha256::digest(format!("{}\0{}", connector.name, connector.topic_prefix));
    // 31 bits, so that the signed argument and the unsigned `objid` are the same number.
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]) >> 1
}

pub(super) fn lock_statement(connector: &SourceConnector) -> String {
    format!(
        "SELECT pg_try_advisory_lock_shared({LOCK_CLASS}, {})",
        lock_key(connector)
    )
}

impl SlotHolder {
    /// Identifies the holder of the connector's slot; a different connector is an error.
    pub(crate) async fn verify(
        session: &Session,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        let slot = &connector.slot.name;
        let sql = format!(
            "SELECT s.active_pid, l.objid = {} FROM pg_replication_slots s LEFT JOIN pg_locks l \
             ON l.pid = s.active_pid AND l.locktype = 'advisory' AND l.classid = {LOCK_CLASS} \
             WHERE s.active AND s.slot_name = {}",
            lock_key(connector),
            literal(slot)
        );
        let rows: Vec<(i32, Option<bool>)> =
            session.rows("identify the slot's holder", &sql).await?;
        match rows.first() {
            None => Ok(Self::None),
            Some((_, None)) => Ok(Self::Unidentified),
            Some((_, Some(true))) => Ok(Self::SameConnector),
            Some((pid, Some(false))) => Err(Failure::config(format!(
                "slot {slot:?} is in use by another connector (server process {pid}), which confirms \
                 it past the events of {:?}",
                connector.name
            ))
            .detail(
                "Give each connector its own slot.name. A standby needs the same name and topic.prefix as the \
                 active instance.",
            )
            .coded(LogCode::SlotShared)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_key_has_its_released_value() {
        let connector = SourceConnector::for_test(&[("topic.prefix", "shop")]);
        assert_eq!(
            lock_statement(&connector),
            "SELECT pg_try_advisory_lock_shared(2003595363, 79458730)"
        );
    }
}
