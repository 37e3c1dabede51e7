//! The offsets that releases have stored, from `tests/releases`.

use std::fs;
use std::path::Path;

use super::*;
use crate::common::lasting_losses::{LastingLoss, LossEntry};
use crate::common::recorded::assert_read_whole;
use crate::offset::split::Reference;
use crate::offset::{HiddenNames, Horizon, StoredLosses, TableWait};

/// The values in an offsets file, or in the offsets topics of a recorded deployment.
fn offsets_in(file: &Path) -> Vec<String> {
    let name = file.file_name().unwrap().to_str().unwrap();
    if name.starts_with("offsets") {
        let text = fs::read_to_string(file).unwrap();
        let (_header, body) = text.split_once('\n').unwrap();
        let offsets: Map<String, Value> = serde_json::from_str(body).unwrap();
        return offsets.values().map(Value::to_string).collect();
    }
    if !name.ends_with(".json") {
        return Vec::new();
    }
    let recorded: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    let topics = recorded["topics"].as_object().unwrap().values();
    let records = topics.flat_map(|records| records.as_array().unwrap());
    let offset = |record: &Value| {
        decode_key(record["key"].as_str()?.as_bytes())?;
        Some(record["value"].as_str()?.to_owned())
    };
    records.filter_map(offset).collect()
}

fn assert_survives(text: &str) {
    let mut members: Map<String, Value> = serde_json::from_str(text).unwrap();
    // The store joins a split offset before it is decoded.
    if Reference::of(&members).is_some() {
        return;
    }
    let text_of = |draft: Draft| String::from_utf8(draft.into_bytes()).unwrap();
    let offset = decode(members.clone());
    assert_eq!(text_of(encode_again(&offset, Metadata::default())), text);

    // The typed fields alone give the same bytes, apart from the members that no supported release reads.
    for retired in ["walpost_transforms", "walpost_snapshot_skipped"] {
        members.shift_remove(retired);
    }
    // One event is also what an absent count means.
    members.retain(|name, value| name != "lsn_events_processed" || *value != 1);
    let text = Value::Object(members).to_string();
    let stored = offset.stored.unwrap();
    let draft = match stored.position {
        Some(at) => encode(at, stored.partial, offset.metadata),
        None => encode_unfinished_snapshot(offset.metadata),
    };
    assert_eq!(text_of(draft), text);
}

#[test]
fn recorded_offsets_survive_decoding_and_encoding() {
    let entries = |path: &Path| fs::read_dir(path).unwrap().map(|it| it.unwrap().path());
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases");
    for release in entries(&releases).filter(|path| path.is_dir()) {
        let offsets = Vec::from_iter(entries(&release).flat_map(|file| offsets_in(&file)));
        assert!(offsets.len() > 1, "{release:?}");
        offsets.iter().for_each(|text| assert_survives(text));
    }
}

#[test]
fn recorded_hidden_names_are_read_whole() {
    let facts = [
        "roots",
        "partial",
        "unlisted",
        "is_former",
        r#""is_dropped""#,
        "is_accepted",
        "has_column_list",
        "condition",
        "identity",
        "was_absent",
        "displaced",
        "is_partition",
        "is_dropped_by_transform",
    ];
    assert_read_whole(names::HIDDEN_NAMES, &facts, |text| {
        serde_json::to_string(&HiddenNames::decode(Some(text), true)).unwrap()
    });
}

#[test]
fn recorded_horizons_are_read_whole() {
    assert_read_whole(names::HORIZON, &["vanished", "skipped"], |text| {
        Horizon::decode(text).unwrap().encode()
    });
}

#[test]
fn recorded_waits_for_a_table_are_read_whole() {
    assert_read_whole(names::TABLE_WAIT, &["early_slot"], |text| {
        serde_json::to_string(&serde_json::from_str::<TableWait>(text).unwrap()).unwrap()
    });
}

/// An unknown loss would be stored again too, so each must also be a known one.
#[test]
fn recorded_losses_are_read_whole() {
    assert_read_whole(names::POSSIBLE_LOSSES, &["repaired", "displaced"], |text| {
        let losses = StoredLosses::decode(&text.into());
        assert!(!losses.has_unknown_loss(), "{text}");
        serde_json::to_string(&losses).unwrap()
    });
    assert_read_whole(names::LASTING_LOSSES, &["vanished_value"], |text| {
        let entries = LossEntry::decode_all(text);
        for entry in &entries {
            assert!(!matches!(entry.loss, LastingLoss::Unknown(_)), "{text}");
        }
        LossEntry::encode_all(&entries).unwrap()
    });
}
