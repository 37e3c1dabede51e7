//! What the status says of marked tables, and of the last comparison of change events. Pure.

use super::Seen;
use super::notes::{Level, Note};
use super::words::{many, timestamp};
use crate::config::table_expression;
use crate::observability::{
    ComparisonVerdict, LastComparison, MarkKind, MarkedTable, RepairObstacle,
};

/// With more tables, the note counts the others, and its command compares all.
const NAMED_TABLES: usize = 20;

/// No command can choose the key, and the former one may reject the application's writes.
const ADD_KEY: &str = "Add a primary key, because no repair works without one. The status then shows the \
    command that repairs the topic. To keep the topic as it is, run verify with --dismiss and --table.";

/// The only command that would work publishes the hidden values.
const HIDE_AGAIN: &str = "Hide the values again, because a repair would publish them. The status then \
    shows the command that repairs the topic.";

/// Tables that cannot be compared yet have notes of their own, so that the command for the others works.
pub(super) fn notes(seen: &Seen, marked: &[MarkedTable]) -> Vec<Note> {
    let mut notes = Vec::new();
    for obstacle in [
        Some(RepairObstacle::LostRule),
        Some(RepairObstacle::NoKey),
        None,
    ] {
        let tables = Vec::from_iter(marked.iter().filter(|it| it.no_repair == obstacle));
        let remedy = match obstacle {
            Some(RepairObstacle::LostRule) => HIDE_AGAIN.to_owned(),
            Some(RepairObstacle::NoKey) => ADD_KEY.to_owned(),
            None => repair_advice(seen, &tables),
        };
        notes.extend(note(&tables, remedy));
    }
    notes
}

fn note(marked: &[&MarkedTable], remedy: String) -> Option<Note> {
    let title = match marked {
        [] => return None,
        [only] => format!("The topic of {} may differ from the table", only.table),
        _ => format!(
            "The topics of {} may differ from them",
            many(marked.len() as u64, "table")
        ),
    };
    let named = &marked[..marked.len().min(NAMED_TABLES)];
    let mut causes = Vec::from_iter(
        named
            .iter()
            .map(|it| format!("{}: {}", it.table, it.explanation())),
    );
    let more = marked.len() - named.len();
    if more > 0 {
        causes.push(format!("and {more} more, which /status lists"));
    }
    Some(Note {
        level: Level::Attention,
        title,
        lasting: None,
        cause: Some(causes.join("; ")),
        remedy,
        runbook: "docs/alerts.md#walposttopicsmaydiffer".to_owned(),
    })
}

/// The command names the tables, so that it does not repair those whose marks were dismissed.
fn repair_advice(seen: &Seen, marked: &[&MarkedTable]) -> String {
    let expressions = Vec::from_iter(marked.iter().map(|it| table_expression(&it.table)));
    let mut words = vec!["verify", "--repair"];
    if marked.len() <= NAMED_TABLES {
        words.extend(expressions.iter().flat_map(|it| ["--table", it.as_str()]));
    }
    let command = seen.files.command(&words, &seen.status.name);
    let start = if marked.iter().any(|it| it.awaits_snapshot) {
        "Wait for the automatic snapshots. If this stays, run"
    } else {
        "Run"
    };
    let old_keys = if marked.iter().any(|it| it.has(MarkKind::OldKeys)) {
        " After a change of the key, the topic has each row under two keys until you run the second command \
         that it prints, with --delete-old-keys."
    } else {
        ""
    };
    format!(
        "{start} “{command}”, and follow its output.{old_keys} The repair publishes new columns, so hide any \
         secret one first. It also deletes from Kafka the rows that a table no longer has; to keep them, \
         use --dismiss instead of --repair."
    )
}

/// A sentence without its period.
pub(crate) fn comparison_text(last: &LastComparison) -> String {
    let tables = if last.all_tables {
        "all tables".to_owned()
    } else {
        many(last.tables, "table")
    };
    let result = match last.verdict {
        ComparisonVerdict::Different => "different",
        ComparisonVerdict::PartlyVerified => "partly verified",
        ComparisonVerdict::Verified => "verified",
    };
    let time = timestamp(last.timestamp_seconds as f64);
    format!("The last comparison, of {tables} at {time}, has the result: {result}")
}
