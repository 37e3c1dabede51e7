use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::offset::StoredOffset;
use crate::offset::codec::names::KNOWN;
use crate::offset::codec::tables_key;

type Members = Map<String, Value>;

/// The table state of [`RELEASED`], which is a tables record that another encoder has produced.
const STATE: &str = r#"{"walpost_tables":"[[1,\"s\",\"t\"]]"}"#;
const RELEASED: &[u8] = br#"{"lsn":7,"walpost_tables":"[[0,\"\",\"\",1]]","walpost_tables_sha256":"6d67290feed15ff2a3a3024858cc7dad989cb14610c806612c57401fe3184250","walpost_tables_ms":1,"walpost_tables_zstd":"KLUv/SAmMQEAeyJ3YWxwb3N0X3RhYmxlcyI6IltbMSxcInNcIixcInRcIl1dIn0="}"#;

fn splitter(threshold: usize) -> Splitter {
    Splitter {
        threshold,
        stored: None,
    }
}

fn parse(bytes: &[u8]) -> Members {
    serde_json::from_slice(bytes).unwrap()
}

fn join(offset_record: &Members, tables_record: &[u8]) -> Option<Members> {
    Some(TablesRecord::decode(tables_record)?.join(offset_record.clone()))
}

fn offset(lsn: u64, known: &str, work: Option<&str>) -> Members {
    let mut value = json!({ "lsn": lsn, KNOWN: known, "walpost_drift": "d" });
    if let Some(work) = work {
        value[WORK] = work.into();
    }
    serde_json::from_value(value).unwrap()
}

/// Returns the offset record, and the tables record if there is one.
fn store(splitter: &mut Splitter, offset: &Members) -> (Members, Option<Vec<u8>>) {
    let values = splitter.split(offset.clone().into()).unwrap();
    let tables = values.tables.map(|(value, receipt)| {
        splitter.on_stored(receipt);
        value
    });
    (parse(&values.offset), tables)
}

#[test]
fn a_small_offset_keeps_its_bytes() {
    let small = offset(1, &"k".repeat(THRESHOLD), Some("w"));
    let values = splitter(THRESHOLD).split(small.clone().into()).unwrap();
    assert!(values.tables.is_none());
    assert_eq!(values.offset, serde_json::to_vec(&small).unwrap());
    assert_eq!(store(&mut splitter(0), &parse(br#"{"lsn":1}"#)).1, None);
}

#[test]
fn the_tables_record_has_its_released_value() {
    assert_eq!(
        tables_key("c", "p"),
        br#"["c",{"server":"p","walpost_tables_of":"p"}]"#
    );
    let mut whole = parse(STATE.as_bytes());
    whole.insert("lsn".to_owned(), 7.into());
    assert_eq!(join(&Members::new(), RELEASED).unwrap(), whole);
    let (record, tables) = store(&mut splitter(0), &whole);
    let released = parse(RELEASED);
    assert_eq!(
        record[TABLES],
        format!("sha256:{}", released[HASH].as_str().unwrap())
    );
    assert_eq!(parse(&tables.unwrap())[HASH], released[HASH]);
}

#[test]
fn both_records_are_valid_for_connect_and_the_offset_record_does_not_decode_without_a_join() {
    let mut whole = offset(1, "k", Some("w"));
    whole.insert(
        TABLES.to_owned(),
        r#"[[20,"s","a",-5],[30,"s","b"]]"#.into(),
    );
    let (record, tables) = store(&mut splitter(0), &whole);
    let tables = parse(&tables.unwrap());
    for members in [&record, &tables] {
        assert!(members.values().all(|it| it.is_string() || it.is_i64()));
    }
    let problem = StoredOffset::decode(&record).unwrap_err();
    assert_eq!(problem, "walpost_tables is not a list of tables");
}

#[tokio::test(start_paused = true)]
async fn the_tables_are_written_after_a_change_and_after_an_interval() {
    let mut splitter = splitter(3);
    let mut writes_tables = |known, work| store(&mut splitter, &offset(1, known, work)).1.is_some();
    assert!(writes_tables("first", None));
    assert!(!writes_tables("first", None));
    assert!(!writes_tables("first", Some("w")), "a chunk's progress");
    assert!(writes_tables("first", Some("long queue")));
    assert!(writes_tables("first", None));
    assert!(writes_tables("other", None));
    tokio::time::advance(REPEAT_INTERVAL / 2).await;
    assert!(!writes_tables("other", None));
    tokio::time::advance(REPEAT_INTERVAL / 2).await;
    assert!(writes_tables("other", None));
    assert!(!writes_tables("other", None));
}

#[test]
fn after_a_write_of_unknown_outcome_no_tables_record_is_relied_on() {
    for next in ["old", "new"] {
        let mut splitter = splitter(0);
        store(&mut splitter, &offset(1, "old", None));
        splitter.split(offset(2, "new", None).into()).unwrap();
        assert!(store(&mut splitter, &offset(3, next, None)).1.is_some());
    }
}

#[test]
fn a_damaged_tables_record_is_rejected() {
    let huge = [&b"\x28\xb5\x2f\xfd\xe0"[..], &(1_u64 << 60).to_le_bytes()].concat();
    let record = parse(RELEASED);
    let truncated = &record[COMPRESSED].as_str().unwrap()[..24];
    for damage in [
        json!(1),
        json!("no base64"),
        json!(truncated),
        json!(STANDARD.encode(huge)),
        json!(compress(b"{}").unwrap()),
    ] {
        let mut damaged = record.clone();
        damaged[COMPRESSED] = damage;
        assert_eq!(join(&record, &serde_json::to_vec(&damaged).unwrap()), None);
    }
}

proptest! {
    /// Crashes, frozen processes and compaction can leave any pair of records.
    #[test]
    fn any_two_records_join_to_an_offset_that_was_written(
        states in prop::collection::vec(("a\"é[xy]", prop::option::of("w{1,5}")), 1..8),
    ) {
        let mut splitter = splitter(3);
        let mut offset_records = Vec::new();
        let mut tables_records = Vec::new();
        for (lsn, (known, work)) in (1..).zip(&states) {
            let whole = offset(lsn, known, work.as_deref());
            let (record, tables) = store(&mut splitter, &whole);
            tables_records.extend(tables.map(|value| (value, whole.clone())));
            let (newest, _) = tables_records.last().unwrap();
            prop_assert_eq!(&join(&record, newest).unwrap(), &whole);
            offset_records.push((record, whole));
        }
        for (record, of_record) in &offset_records {
            for (tables, of_tables) in &tables_records {
                let is_pair = Reference::of(record).unwrap().resolve(tables).is_some();
                let expected = if is_pair { of_record } else { of_tables };
                prop_assert_eq!(&join(record, tables).unwrap(), expected);
            }
        }
    }

    #[test]
    fn a_changed_byte_never_alters_the_tables(at in 0..RELEASED.len(), byte: u8) {
        let (record, _) = store(&mut splitter(0), &parse(STATE.as_bytes()));
        let mut changed = RELEASED.to_vec();
        changed[at] = byte;
        let joined = join(&record, &changed);
        prop_assert!(joined.is_none() || joined == join(&record, RELEASED));
    }
}

#[test]
fn a_backlog_is_stored_once_and_read_as_a_part_of_the_queue() {
    let draft = |work: &str, cursor| {
        let mut draft = Draft::from(offset(1, "k", Some(work)));
        draft.backlog = Some(Backlog {
            text: ",b,c".into(),
            cursor,
            insert_at: 2,
        });
        draft
    };
    let whole = |work: &str| offset(1, "k", Some(work));
    let unsplit = splitter(THRESHOLD).split(draft("[a]", 0)).unwrap();
    assert_eq!(parse(&unsplit.offset), whole("[a,b,c]"));

    let mut splitter = splitter(0);
    let (tables, receipt) = splitter.split(draft("[a]", 0)).unwrap().tables.unwrap();
    splitter.on_stored(receipt);
    assert_eq!(join(&Members::new(), &tables), Some(whole("[a,b,c]")));
    for (work, cursor, expected) in [("[b,a]", 2, "[b,c,a]"), ("[c]", 4, "[c]"), ("[c]", 5, "")] {
        let values = splitter.split(draft(work, cursor)).unwrap();
        assert!(values.tables.is_none());
        let record = parse(&values.offset);
        assert_eq!(record["walpost_snapshots_cursor"], cursor);
        assert_eq!(join(&record, &tables), Some(whole(expected)));
    }
}
