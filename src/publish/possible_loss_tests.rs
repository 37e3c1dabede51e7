//! What each action does to each stored possible loss. A comparison, a repair and a recovery account for every row,
//! and a forced recovery does not.

use serde_json::{Map, Value, json};

use super::*;
use crate::common::lsn::Lsn;
use crate::config::SourceConnector;
use crate::observability::{About, Direction, Observability};
use crate::offset::{Mode, PossibleLosses};

#[derive(Debug, Clone, Copy)]
enum Column {
    Comparison,
    Repair,
    WholeSnapshot,
    Recovery,
    ForcedRecovery,
    Restart,
    Move,
    Dismissal,
}

const COLUMNS: [Column; 8] = [
    Column::Comparison,
    Column::Repair,
    Column::WholeSnapshot,
    Column::Recovery,
    Column::ForcedRecovery,
    Column::Restart,
    Column::Move,
    Column::Dismissal,
];

/// The members of `walpost_drift` after its id and time.
#[rustfmt::skip]
const OF_CONNECTOR: [(Mode, &str, &str); 15] = [
    (Mode::ChangeEvents, r#""has_gap":true,"has_skipped_row":false"#,                                "ends ends stays stays stays stays stays ends"),
    (Mode::ChangeEvents, r#""has_gap":false,"has_skipped_row":true"#,                                "ends ends stays stays stays stays stays ends"),
    (Mode::ChangeEvents, r#""has_gap":true,"has_skipped_row":false,"has_lost_tables":true"#,         "ends ends stays stays stays stays stays ends"),
    (Mode::ChangeEvents, r#""has_gap":true,"has_skipped_row":false,"doubt":"no_offset""#,            "ends ends changes changes stays stays stays ends"),
    (Mode::ChangeEvents, r#""has_gap":false,"has_skipped_row":false,"doubt":"unknown_rules""#,       "ends ends ends ends stays stays stays ends"),
    (Mode::ChangeEvents, r#""has_gap":false,"has_skipped_row":false,"doubt":"incomplete_load""#,     "ends ends ends ends stays stays stays ends"),
    (Mode::ChangeEvents, r#""has_gap":false,"has_skipped_row":false,"doubt":"offset_set""#,          "ends ends ends ends stays stays stays ends"),
    (Mode::ChangeEvents, r#""has_gap":false,"has_skipped_row":false,"has_later":true"#,              "stays stays stays stays stays stays stays ends"),
    (Mode::Outbox,       r#""has_gap":false,"has_skipped_row":false,"doubt":"later""#,               "stays stays stays stays stays stays stays ends"),
    (Mode::Outbox,       r#""has_gap":false,"has_skipped_row":false,"doubt":"offset_set""#,          "changes changes changes changes stays stays stays ends"),
    (Mode::Outbox,       r#""has_gap":false,"has_skipped_row":false,"doubt":"abandoned_snapshot""#,  "ends ends ends ends stays stays stays ends"),
    (Mode::Outbox,       r#""has_gap":false,"has_skipped_row":false,"doubt":"renamed""#,             "ends ends ends ends stays stays stays ends"),
    (Mode::Outbox,       r#""has_gap":false,"has_skipped_row":false,"doubt":"skipped_snapshot""#,    "ends ends ends ends stays stays stays ends"),
    (Mode::Outbox,       r#""has_gap":false,"has_skipped_row":false,"doubt":"other_transforms""#,    "ends ends ends ends stays stays stays ends"),
    (Mode::Outbox,       r#""has_gap":false,"has_skipped_row":false,"doubt":"other_host""#,          "ends ends ends ends stays stays stays ends"),
];

/// The kinds of `walpost_losses`, with their members.
#[rustfmt::skip]
const LISTED: [(Mode, &str, &str); 10] = [
    (Mode::Outbox,       r#""unproven","incident":{"lost_log":"t"},"oids":[],"reason":"table_gone""#, "stays stays stays stays ends stays stays ends"),
    (Mode::Outbox,       r#""deleted_before_publication","table":"a.b""#,                             "stays stays stays stays stays stays stays ends"),
    (Mode::Outbox,       r#""incomplete_gap""#,                                                       "stays stays stays stays stays stays stays ends"),
    (Mode::Outbox,       r#""unknown_table","table":"a.b","root":"a.c""#,                             "stays stays stays stays stays stays stays ends"),
    (Mode::ChangeEvents, r#""vanished_value","table":"a.b""#,                                         "stays stays stays stays stays stays stays ends"),
    (Mode::Outbox,       r#""lost_offset""#,                                                          "ends ends ends stays stays stays stays ends"),
    (Mode::Outbox,       r#""skipped_events""#,                                                       "stays stays stays stays stays stays stays ends"),
    (Mode::ChangeEvents, r#""skipped_events""#,                                                       "ends ends stays stays stays stays stays ends"),
    (Mode::Outbox,       r#""lost_dead_letters""#,                                                    "stays stays stays stays stays stays stays ends"),
    (Mode::Outbox,       r#""later","table":"a.b""#,                                                  "stays stays stays stays stays stays stays ends"),
];

/// The offset that follows `column`, if the connector has started from an offset with `members`.
async fn offset_after(column: Column, mode: Mode, members: Value) -> Map<String, Value> {
    let connector = match mode {
        Mode::Outbox => SourceConnector::for_test(&[]),
        Mode::ChangeEvents => {
            SourceConnector::for_test(&[("change.events", "true"), ("table.include.list", "")])
        }
    };
    let telemetry = Observability::new().connector(About {
        name: connector.name.clone(),
        direction: Direction::Source,
        slot: None,
        topic_prefix: None,
        database: String::new(),
        offsets: String::new(),
        dead_letters: None,
    });
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("offsets");
    let losses = &PossibleLosses::reporting_to(&telemetry);
    let mut store = OffsetStore::started_from(&path, &connector, members, losses).await;
    let at = Lsn::new(100).unwrap();
    match column {
        Column::Comparison | Column::Repair => drop(clear(&store, Some("d"))),
        Column::WholeSnapshot => on_snapshot(&store, true),
        Column::Recovery => end(&store, Ending::AllRowsPublished),
        Column::ForcedRecovery => end(&store, Ending::ForcedRecovery),
        Column::Restart => {
            let members = Value::Object(store.members_at(at));
            store = OffsetStore::started_from(&path, &connector, members, losses).await;
        }
        Column::Move => {
            store.set(at).await.unwrap();
            return store.written().await.unwrap().unwrap();
        }
        Column::Dismissal => drop(clear(&store, None)),
    }
    store.members_at(at)
}

async fn row(mode: Mode, member: &str, text: &str) -> String {
    let mut results = Vec::new();
    for column in COLUMNS {
        let offset = offset_after(column, mode, json!({ "lsn": 100, member: text })).await;
        results.push(match offset.get(member).and_then(Value::as_str) {
            None => "ends",
            Some(after) if after == text => "stays",
            Some(_) => "changes",
        });
    }
    results.join(" ")
}

#[tokio::test]
async fn each_action_ends_only_its_possible_losses() {
    for (mode, members, expected) in OF_CONNECTOR {
        let text = format!(r#"{{"id":"d","since_ms":1,{members}}}"#);
        let found = row(mode, "walpost_drift", &text).await;
        assert_eq!(found, expected, "{mode:?} {text}");
    }
    for (mode, kind, expected) in LISTED {
        let text = format!(r#"[{{"loss":{{"kind":{kind}}},"since_ms":1,"count":1}}]"#);
        let found = row(mode, "walpost_losses", &text).await;
        assert_eq!(found, expected, "{mode:?} {text}");
    }
}

#[tokio::test]
async fn a_comparison_ends_only_the_losses_that_preceded_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("offsets");
    let connector = SourceConnector::for_test(&[]);
    let losses = PossibleLosses::default();
    let store = OffsetStore::started_from(&path, &connector, json!({ "lsn": 100 }), &losses).await;
    losses.raise(PossibleLoss::Gap);
    let before = losses.stored().unwrap().id;
    losses.raise(PossibleLoss::SkippedRow);
    assert_eq!(clear(&store, Some(&before)).refused.len(), 1);
    assert!(losses.stored().unwrap().has_gap);
}
