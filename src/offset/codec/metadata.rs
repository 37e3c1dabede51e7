//! The members with the prefix `walpost_`. Connect allows only primitive values, so a structure is
//! stored as JSON text. An invalid member counts as absent, except for the possible losses and the hidden names.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::{decode_mode, names, position};
use crate::common::lasting_losses::{LastingLoss, LossEntry};
use crate::offset::draft::Draft;
use crate::offset::lineage::StartStamp;
use crate::offset::{
    Horizon, Metadata, Partial, PublicationNames, Release, SnapshotMembers, StoredLosses, TableWait,
};

pub(super) fn decode(members: &Map<String, Value>) -> Metadata {
    let text = |name: &str| members.get(name).and_then(Value::as_str);
    let number = |name: &str| members.get(name).and_then(Value::as_i64);
    let checksum = |name: &str| u32::try_from(number(name)?).ok();
    Metadata {
        mode: decode_mode(members),
        identity: position::decode_identity(members).ok().flatten(),
        wal_evidence: text(names::WAL).and_then(|text| serde_json::from_str(text).ok()),
        publications: PublicationNames {
            current: text(names::PUBLICATION).map(str::to_owned),
            previous: text(names::PREVIOUS_PUBLICATION).map(str::to_owned),
        },
        former_databases: text(names::FORMER_DATABASES)
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default(),
        stamp: StartStamp {
            started_ms: number(names::STARTED_MS).unwrap_or(0),
            routing: checksum(names::ROUTING).unwrap_or(0),
            host: checksum(names::HOST),
            release: text(names::RELEASE).and_then(Release::parse),
        },
        tables: text(names::TABLES).map(Arc::from),
        lost_roots: text(names::LOST_ROOTS).map(Arc::from),
        hidden_names: members
            .get(names::HIDDEN_NAMES)
            .map(|member| Arc::from(member.as_str().unwrap_or_default())),
        snapshots: SnapshotMembers {
            work: text(names::WORK).map(Arc::from),
            known: text(names::KNOWN).map(Arc::from),
            backlog: None,
        },
        topics: text(names::TOPICS).map(Arc::from),
        source_time_us: number(names::SOURCE_TIME_US).filter(|time_us| *time_us > 0),
        possible_losses: members
            .get(names::POSSIBLE_LOSSES)
            .map(StoredLosses::decode),
        lasting_losses: decode_lasting_losses(members),
        horizon: text(names::HORIZON).map(str::to_owned),
        stopped_behind: text(names::STOPPED_BEHIND).and_then(decode_poison_position),
        table_wait: decode_table_wait(members),
    }
}

/// Adds `metadata` to `members`. A member that is there already keeps its place, and also its value if
/// `metadata` has none.
pub(super) fn encode(mut members: Map<String, Value>, metadata: Metadata) -> Draft {
    let Metadata {
        mode,
        identity,
        wal_evidence,
        publications,
        former_databases,
        stamp,
        tables,
        lost_roots,
        hidden_names,
        snapshots,
        topics,
        source_time_us,
        possible_losses,
        lasting_losses,
        horizon,
        stopped_behind,
        table_wait,
    } = metadata;
    let wal_evidence = wal_evidence.and_then(|it| serde_json::to_string(&it).ok());
    add(&mut members, names::WAL, wal_evidence);
    if let (Some(mode), Some(identity)) = (mode, identity) {
        let [system_id, timeline, slot, database] = names::identity(mode);
        members.insert(system_id.to_owned(), identity.system_id.into());
        members.insert(timeline.to_owned(), identity.timeline.into());
        members.insert(slot.to_owned(), identity.slot.into());
        members.insert(database.to_owned(), identity.database.into());
    }
    add(&mut members, names::PUBLICATION, publications.current);
    add(
        &mut members,
        names::PREVIOUS_PUBLICATION,
        publications.previous,
    );
    if !former_databases.is_empty() {
        let text = json!(former_databases).to_string();
        members.insert(names::FORMER_DATABASES.to_owned(), text.into());
    }
    add_stamp(&mut members, stamp);

    let mut draft = Draft::from(members);
    for (name, text) in [
        (names::TABLES, tables),
        (names::LOST_ROOTS, lost_roots),
        (names::WORK, snapshots.work),
        (names::KNOWN, snapshots.known),
        (names::HIDDEN_NAMES, hidden_names),
        (names::TOPICS, topics),
    ] {
        if let Some(text) = text {
            draft.share(name, text);
        }
    }
    draft.backlog = snapshots.backlog;

    let members = &mut draft.members;
    add(members, names::SOURCE_TIME_US, source_time_us);
    let possible_losses =
        possible_losses.map(|mark| serde_json::to_string(&mark).unwrap_or_default());
    add(members, names::POSSIBLE_LOSSES, possible_losses);
    add(
        members,
        names::LASTING_LOSSES,
        LossEntry::encode_all(&lasting_losses),
    );
    add(members, names::HORIZON, horizon);
    let stopped_behind = stopped_behind.map(encode_poison_position);
    add(members, names::STOPPED_BEHIND, stopped_behind);
    let table_wait = table_wait.map(|wait| json!(wait).to_string());
    add(members, names::TABLE_WAIT, table_wait);
    draft
}

fn add(members: &mut Map<String, Value>, name: &str, value: Option<impl Into<Value>>) {
    if let Some(value) = value {
        members.insert(name.to_owned(), value.into());
    }
}

fn add_stamp(members: &mut Map<String, Value>, stamp: StartStamp) {
    if stamp.started_ms != 0 {
        members.insert(names::STARTED_MS.to_owned(), stamp.started_ms.into());
        members.insert(names::ROUTING.to_owned(), stamp.routing.into());
    }
    add(members, names::HOST, stamp.host);
    let release = stamp.release.map(|release| release.to_string());
    add(members, names::RELEASE, release);
}

fn decode_lasting_losses(members: &Map<String, Value>) -> Vec<LossEntry> {
    let mut entries = match members.get(names::LASTING_LOSSES) {
        Some(Value::String(text)) => LossEntry::decode_all(text),
        Some(other) => LossEntry::decode_all(&other.to_string()),
        None => Vec::new(),
    };
    // A horizon that this release cannot read counts as empty, but its possible loss must stay.
    if let Some(Value::String(text)) = members.get(names::HORIZON)
        && Horizon::decode(text).is_none()
        && let Ok(horizon) = serde_json::from_str::<Value>(text)
        && let Some(loss) = horizon.get("open_cause")
    {
        entries.push(LossEntry::new(LastingLoss::Unknown(loss.clone())));
    }
    entries
}

fn encode_poison_position(behind: Partial) -> String {
    let xid = behind.xid.unwrap_or_default();
    let events = behind.events.unwrap_or(1);
    format!("{xid} {} {events}", behind.lsn)
}

fn decode_poison_position(text: &str) -> Option<Partial> {
    let mut parts = text.split(' ');
    Some(Partial {
        xid: Some(parts.next()?.parse().ok()?),
        lsn: parts.next()?.parse().ok()?,
        events: Some(parts.next()?.parse().ok()?),
        // Only the event after this position is checked, so no row before it may be repeated.
        is_merged: true,
    })
}

pub(super) fn decode_table_wait(members: &Map<String, Value>) -> Option<TableWait> {
    // An operator may have made an offset of the record by adding an LSN.
    if position::has_lsn(members) {
        return None;
    }
    serde_json::from_str(members.get(names::TABLE_WAIT)?.as_str()?).ok()
}
