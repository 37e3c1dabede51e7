use serde_json::{Map, Value, json};

use super::*;
use crate::offset::SnapshotState;

/// An offset of change events at the LSN 100.
fn members() -> Map<String, Value> {
    let value = json!({
        "lsn": 100,
        "unknown": 1,
        "walpost_wal": r#"{"at":100,"since":10,"publication":"p","messages":false}"#,
        "walpost_changes_system_id": "700",
        "walpost_changes_timeline": 1,
        "walpost_changes_slot": "s",
        "walpost_changes_database": "shop",
        "walpost_publication": "p",
        "walpost_started_ms": 5,
        "walpost_routing": 0,
        "walpost_tables": r#"[[1,"s","t"]]"#,
        "walpost_snapshots": "work",
        "walpost_snapshot_tables": "known",
        "walpost_source_time_us": 7,
        "walpost_drift": r#"{"id":"d","since_ms":1,"has_gap":false,"has_skipped_row":true}"#,
        "walpost_stopped_behind": "7 0/70 1",
    });
    serde_json::from_value(value).unwrap()
}

fn recalled(loaded: &Offset, database: &str) -> OffsetState {
    let mut state = OffsetState {
        mode: Mode::ChangeEvents,
        identity: Some(OffsetIdentity {
            database: database.to_owned(),
            ..loaded.metadata.identity.clone().unwrap()
        }),
        ..OffsetState::default()
    };
    let stored = loaded.stored.as_ref().ok();
    state.recall(Ownership::default(), stored, loaded.metadata.clone());
    state
}

/// The names of the [`members`] that `draft` drops or changes, without their prefix.
fn changed(draft: Draft) -> String {
    let new = draft.into_members();
    let mut old = members();
    old.retain(|name, value| new.get(name) != Some(value));
    Vec::from_iter(old.keys().map(|name| name.trim_start_matches("walpost_"))).join(" ")
}

#[test]
fn a_set_offset_keeps_what_still_holds() {
    let loaded = codec::decode(members());
    for (database, at, expected) in [
        ("shop", 100, "unknown wal stopped_behind"),
        ("shop", 99, "lsn unknown wal stopped_behind"),
        (
            "shop",
            101,
            "lsn unknown wal source_time_us drift stopped_behind",
        ),
        (
            "other",
            100,
            "unknown wal changes_database started_ms routing tables snapshot_tables stopped_behind",
        ),
    ] {
        let draft = recalled(&loaded, database).set(Some(&loaded), Lsn::new(at).unwrap());
        assert_eq!(changed(draft), expected, "{database} {at}");
    }
}

#[test]
fn a_supplied_offset_keeps_its_members_unless_they_mislead() {
    let loaded = codec::decode(members());
    for (database, at, expected) in [
        ("shop", 100, ""),
        ("shop", 101, "lsn source_time_us drift"),
        ("other", 100, "wal changes_database snapshot_tables"),
    ] {
        let mut supplied = members();
        supplied["lsn"] = at.into();
        let draft = recalled(&loaded, database).put(Some(&loaded), codec::decode(supplied));
        assert_eq!(changed(draft), expected, "{database} {at}");
    }
}

#[test]
fn an_adopted_offset_keeps_every_member_but_the_stamp() {
    let offset = codec::decode(members());
    let stamp = StartStamp {
        started_ms: 6,
        routing: 1,
        ..StartStamp::default()
    };
    let draft = offset.adopted(stamp, Adoption::default());
    assert_eq!(changed(draft), "started_ms");

    let for_other_topics = Adoption {
        needs_snapshot: true,
        has_gap: true,
    };
    let draft = offset.adopted(stamp, for_other_topics);
    let stored = codec::decode(draft.clone().into_members()).stored.unwrap();
    assert_eq!(stored.snapshot, SnapshotState::Unfinished);
    assert_eq!(changed(draft), "started_ms drift");
}
