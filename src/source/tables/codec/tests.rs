use serde_json::{Value, json};

use super::*;
use crate::common::recorded;
use crate::observability::MarkCause;
use crate::source::tables::known::destination::{FormerTopic, StoredDestination};
use crate::source::tables::known::facts::{ColumnFact, ColumnType, Layout, StoredTable, TypeFact};
use crate::source::tables::listing::Destination;

const OID: Oid = Oid(7);

fn column(name: u16) -> ColumnFact {
    ColumnFact {
        name,
        column_type: ColumnType {
            oid: Oid(u32::from(name % 20) + 1),
            modifier: -1,
        },
    }
}

fn unpack(text: &str) -> Option<KnownTables> {
    let migrations: Migrations = serde_json::from_str(text).unwrap();
    let mut state = KnownTables::default();
    migrations.add_to(&mut state).map(|()| state)
}

#[test]
fn the_encoding_has_its_released_value() {
    let mut state = KnownTables::default();
    let table = StoredTable {
        file: OID.0,
        hides_columns: true,
        columns: vec![column(22)],
        key: vec![column(22)],
        key_schemas: 9,
        partitions: vec![Oid(8)],
        destination: None,
        history: None,
    };
    state.entry(OID).definition = Some(table);
    state.raise(OID, MarkCause::KeyChanged, 50);
    state.doubts.end(OID);
    state.add_mark(OID).has_snapshot_begun = true;
    state.types.insert(Oid(6), TypeFact { count: 2, hash: 3 });
    state.layouts.push(Layout {
        oid: OID,
        name: 4,
        lsn: 51,
        columns: vec![column(22)],
        ..Layout::default()
    });
    let mut stored = json!({ "publication": "", "types": [[3, -1]], "packed": "AQcAAQkBloAEAQABDwEPgBAyAQEBAgMBAQQBAQAA" });
    assert_eq!(json!(Migrations::of(&state)), stored);
    assert_eq!(unpack(&stored.to_string()).unwrap(), state);
    for damaged in ["", "!", "AQcA", "////////////////"] {
        stored["packed"] = json!(damaged);
        assert!(unpack(&stored.to_string()).is_none());
    }
}

#[test]
fn a_thousand_marked_tables_without_a_common_column_stay_small() {
    let mut state = KnownTables::default();
    for number in 0..1_000_u16 {
        let oid = Oid(5_000_000 + u32::from(number) * 10);
        let table = StoredTable {
            file: oid.0 + 100_000,
            columns: (0..15).map(|at| column(number * 15 + at)).collect(),
            key: vec![column(number * 15)],
            key_schemas: u16::MAX,
            ..StoredTable::default()
        };
        state.entry(oid).definition = Some(table);
        for cause in MarkCause::ALL {
            state.raise(oid, cause, u64::from(oid.0) << 10);
        }
        state.doubts.end(oid);
    }
    let text = json!(Migrations::of(&state)).to_string();
    assert!(text.len() < 90_000, "{}", text.len());
    assert_eq!(unpack(&text).unwrap(), state);
}

/// Every member of the released formats, in its order.
fn every_member() -> Value {
    let root = json!({ "root": [5, "s.root"] });
    json!({
        "lists": 1,
        "tables": { "7": [2, [3, 10]], "12": [4, [0, 0]] },
        "newest_oid": 20,
        "newest_oid_at_start": 6,
        "restrictions": [
            { "oid": 0, "name": "s.gone", "rule_names": ["s.gone"], "row_filter": true },
            { "oid": 7, "name": "s.a", "rule_names": ["s.a"], "column_list": true },
            {
                "oid": 7, "name": "s.b", "rule_names": ["s.b", "s.root"], "column_list": true, "row_filter": true,
                "named_columns": { "of": 5, "columns": [[2, "ssn"]] },
                "is_guess": true, "transformed_as": ["s", "b"], "had_unknown_name": true,
            },
            { "root": { "oid": 5, "name": "s.root", "rule_names": ["s.root"] } },
            { "excluded": [[9, ["s", "x"], false]], "selected": [11, 13] },
        ],
        "unprobed": { "7": null, "14": ["s", "old"] },
        "columns": { "7": [2, 15] },
        "attached": { "12": 500 },
        "published": {
            "present": [[root, "s", [[7, "a"], [12, "c"]]], ["unknown", "s", [[16, "d"]]]],
            "former": [["none", "t", [[18, "f"], [17, "e"]]]],
            "dismissed": [["none", "s", [[7, "b"]]]],
            "forgotten": [root, "unknown"],
            "unnamed": { "19": root },
        },
        "migrations": {
            "publication": "p",
            "types": [[3, -1]],
            "packed": "AQcAAQkBloAEAQABDwEPgBAyAQEBAgMBAQQBAQAA",
            "last_comparison": { "timestamp_seconds": 1, "verdict": "partly_verified", "tables": 2, "all_tables": true },
        },
        "guarded": {
            "7": { "table": ["s", "a"], "root": 5, "root_names": ["s.t"], "columns": [[1, "id"], [null, "ssn"]] },
        },
        "unconfirmed": [12],
    })
}

#[test]
fn every_member_has_its_released_value() {
    let text = every_member().to_string();
    let known = KnownTables::decode(&text).unwrap();
    assert_eq!(known.encode().as_deref(), Some(&*text));
    let entry = &known.entries[&OID];
    assert_eq!(entry.membership.unwrap().renamed, (Xid::new(3), Oid(10)));
    assert_eq!(known.released.tables().count(), 3);
    assert_eq!(known.marked()[&OID].causes, [MarkCause::KeyChanged]);
}

#[test]
fn the_options_of_the_publication_have_their_released_value() {
    let stored =
        json!({ "publication": "p", "options": [11, 740, 3], "types": [], "packed": "AAAAAA==" });
    let state = unpack(&stored.to_string()).unwrap();
    let options = state.options.unwrap();
    assert_eq!(options.operations.names(), ["insert", "update", "truncate"]);
    assert_eq!(options.xid, Xid::new(740));
    assert_eq!(options.wanted.names(), ["insert", "update"]);
    assert_eq!(json!(Migrations::of(&state)), stored);
}

#[test]
fn a_list_without_names_keeps_asking_for_its_upgrade() {
    let mut stored = json!({ "lists": 1, "tables": { "7": [2, [3, 10]] }, "newest_oid": 7 });
    let known = KnownTables::decode(&stored.to_string()).unwrap();
    stored["published"] = Value::Null;
    stored["migrations"] = json!({ "publication": "", "types": [], "packed": "AAAAAA==" });
    assert_eq!(known.encode().as_deref(), Some(&*stored.to_string()));
    assert_eq!(KnownTables::default().encode(), None);
}

#[test]
fn a_damaged_text_is_rejected_or_can_be_stored_again() {
    let text = every_member().to_string();
    for at in 0..text.len() {
        assert_eq!(KnownTables::decode(&text[..at]), None);
        for character in ["0", "/"] {
            let mut damaged = text.clone();
            damaged.replace_range(at..=at, character);
            if let Some(known) = KnownTables::decode(&damaged) {
                assert_eq!(KnownTables::decode(&known.encode().unwrap()), Some(known));
            }
        }
    }
}

#[test]
fn a_deferred_snapshot_is_still_needed_after_a_restart_until_it_has_ended() {
    let pack = |state: &KnownTables| json!(Migrations::of(state)).to_string();
    let mut state = KnownTables::default();
    state.raise(OID, MarkCause::ColumnAdded, 0);
    let marked = pack(&state);

    state.note_queued_snapshot(OID);
    state.defer_progress(OID);
    state.begin_snapshot(OID);
    assert!(!state.needs_snapshot(OID));
    assert_eq!(pack(&state), marked);
    assert!(unpack(&marked).unwrap().needs_snapshot(OID));

    assert!(state.end_deferral(OID));
    let failed = unpack(&pack(&state)).unwrap();
    assert!(failed.is_marked(OID) && !failed.needs_snapshot(OID));
    state.complete_snapshot(OID);
    assert!(!unpack(&pack(&state)).unwrap().is_marked(OID));
}

#[test]
fn the_member_of_destinations_has_its_released_value() {
    let mut stored = every_member();
    let without = KnownTables::decode(&stored.to_string()).unwrap();
    assert_eq!(without.destination(OID), None);

    stored["migrations"]["destinations"] = json!("AQcBAgMIAQQGAQE=");
    let known = KnownTables::decode(&stored.to_string()).unwrap();
    let expected = StoredDestination {
        name: 1,
        current: Destination {
            topic: 2,
            key: 3,
            drops: 8,
        },
        former: vec![FormerTopic {
            destination: Destination {
                topic: 4,
                key: 5,
                drops: 9,
            },
            has_old_keys: true,
        }],
    };
    assert_eq!(known.destination(OID), Some(&expected));
    let encoded: Value = serde_json::from_str(&known.encode().unwrap()).unwrap();
    assert_eq!(encoded, stored);
    for damaged in ["!", "AQcB", "AQgBAgMAAA=="] {
        stored["migrations"]["destinations"] = json!(damaged);
        assert_eq!(KnownTables::decode(&stored.to_string()), None);
    }
}

#[test]
fn a_cause_of_a_later_release_is_stored_again_until_a_dismissal() {
    let mut known = KnownTables::new(ListingScope::default());
    known.raise(OID, MarkCause::Unknown, 0);
    known.add_mark(OID).unknown_bits = 1 << 40;
    let text = known.encode().unwrap();
    let mut known = KnownTables::decode(&text).unwrap();
    known.begin_snapshot(OID);
    known.complete_snapshot(OID);
    assert_eq!(known.add_mark(OID).unknown_bits, 1 << 40);
    assert_eq!(Vec::from_iter(known.causes(OID)), [MarkCause::Unknown]);
    known.dismiss(|_| true);
    assert!(!known.is_marked(OID));
}

#[test]
fn the_tables_of_every_release_are_read_whole() {
    let mut members = BTreeSet::new();
    let mut causes = BTreeSet::new();
    for text in recorded::offset_texts("walpost_snapshot_tables") {
        assert!(KnownTables::decode(&text).is_some(), "{text}");
        let listing = text.trim_start_matches(SnapshotMembers::OF_OTHER_DATABASE);
        let known = KnownTables::decode(listing).unwrap();
        recorded::assert_has_all(&known.encode().unwrap(), listing);
        let stored: BTreeMap<String, Value> = serde_json::from_str(listing).unwrap();
        members.extend(stored.into_keys());
        causes.extend(known.moved.into_values().flatten());
    }
    for member in [
        "all_types",
        "column_history",
        "moved",
        "publication_updates",
        "unconfirmed",
    ] {
        assert!(members.contains(member), "no release has {member}");
    }
    assert!(!causes.contains(&MarkCause::Unknown));
    for cause in [MarkCause::KeyReplaced, MarkCause::ValueUnread] {
        assert!(causes.contains(&cause), "no release has {cause:?}");
    }
}
