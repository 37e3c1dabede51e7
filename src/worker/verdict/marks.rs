//! The status texts about tables that may differ from their topics, and about the last `walpost
//! verify` of change events.

use super::words::{many, timestamp};
use crate::common::diagnostic::Step;
use crate::common::log::LogCode;
use crate::config::table_expression;
use crate::observability::{
    KEEP_EVENTS, LastComparison, MarkCause, MarkKind, MarkedTable, Problem, REPEATS_EVENTS,
    RepairObstacle, Severity,
};

/// The maximum number of differing tables that a status message names. Further tables are only
/// counted, and the recommended command then compares all tables.
const NAMED_TABLES: usize = 20;

/// The remedy for a table that cannot be repaired because it has no key. It has no SQL, because
/// only the user can choose the key, and the former key may reject the application's writes.
const ADD_KEY: &str = "Add a primary key that is not deferrable, because no repair works without one. The status then shows the \
    command that repairs the topic. To keep the topic as it is, run verify with --dismiss and --table.";

/// The remedy for a table whose mask or filter no longer applies. It has no repair command, because
/// a repair would publish the hidden values.
const HIDE_AGAIN: &str = "Hide the values again, because a repair would publish them. The status then \
    shows the command that repairs the topic.";

const AFTER_OLD_KEYS: &str = "A consumer that has read an old key's tombstone after the row's new record may have \
    deleted a live row. No comparison shows that, so only a snapshot ends this warning.";

/// Returns the problems for the tables that may differ from their topics. Tables that cannot be
/// repaired yet are reported separately, so that the repair command works for the others.
pub(super) fn notes(marked: &[MarkedTable], is_listing_tables: bool) -> Vec<Problem> {
    // Only a stream's first listing of the catalog decides which tables get an automatic snapshot.
    if is_listing_tables {
        let remedy = "Wait until walpost has read the catalog. The status then shows whether it corrects this by itself.";
        let note = note(&Vec::from_iter(marked), remedy);
        return Vec::from_iter(note.map(|note| note.at(Severity::Waiting)));
    }
    let (unknown, marked): (Vec<_>, Vec<_>) = marked
        .iter()
        .filter(|table| !is_corrected_automatically(table))
        .partition(|table| table.causes == [MarkCause::Unknown]);
    let (rekeyed, marked): (Vec<_>, Vec<_>) = marked
        .into_iter()
        .partition(|table| needs_only_snapshot(table));
    let (logs, marked): (Vec<_>, Vec<_>) = marked.into_iter().partition(|table| table.is_event_log);
    let mut notes = Vec::new();
    if let Some(note) = note(&rekeyed, "") {
        notes.push(note.with_caveat(AFTER_OLD_KEYS).step(step_for(
            "Once all consumers have caught up, take the snapshot",
            &["snapshot", "--wait"],
            &rekeyed,
        )));
    }
    if let Some(note) = note(&logs, "") {
        let instruction = format!("{KEEP_EVENTS}, clear this");
        let caveat = format!("The alternative is walpost snapshot with --table. {REPEATS_EVENTS}");
        let dismissal = step_for(&instruction, &["verify", "--dismiss"], &logs).manual();
        notes.push(note.with_caveat(&caveat).step(dismissal));
    }
    for obstacle in [
        Some(RepairObstacle::LostRule),
        Some(RepairObstacle::NoKey),
        None,
    ] {
        let tables = Vec::from_iter(marked.iter().copied().filter(|it| it.no_repair == obstacle));
        let remedy = match obstacle {
            Some(RepairObstacle::LostRule) => HIDE_AGAIN,
            Some(RepairObstacle::NoKey) => ADD_KEY,
            None => "",
        };
        let Some(note) = note(&tables, remedy) else {
            continue;
        };
        notes.push(match obstacle {
            Some(_) => note,
            None => note
                .step(repair_step(&tables))
                .with_caveat(&repair_caveat(&tables)),
        });
    }
    if let Some(note) = note(
        &unknown,
        "Run the release that has stored this, and follow its status.",
    ) {
        let instruction = "Only to accept the topics as they are, clear this";
        notes.push(note.step(Step::walpost(instruction, &["verify", "--dismiss"]).manual()));
    }
    notes
}

/// Returns the `command` with a `--table` for each of the `marked` tables.
fn step_for(instruction: &str, command: &[&str], marked: &[&MarkedTable]) -> Step {
    let expressions = Vec::from_iter(marked.iter().map(|table| table_expression(&table.table)));
    let mut words = command.to_vec();
    words.extend(
        expressions
            .iter()
            .flat_map(|table| ["--table", table.as_str()]),
    );
    Step::walpost(instruction, &words)
}

/// Whether an automatic snapshot or repair is due or running, and ends all causes of the table's mark. A
/// snapshot that fails or waits is a problem of its own.
fn is_corrected_automatically(table: &MarkedTable) -> bool {
    table.awaits_snapshot
        && table.no_repair.is_none()
        && table
            .causes
            .iter()
            .all(|cause| cause.kind() == MarkKind::StaleValues)
}

/// Returns the note on the tables whose topics the connector corrects by itself. They are no problem.
pub(super) fn automatic_note(marked: &[MarkedTable]) -> Option<Problem> {
    let tables: Vec<_> = marked
        .iter()
        .filter(|table| is_corrected_automatically(table))
        .collect();
    let remedy = "Do nothing, because walpost corrects this by itself. Until then, consumers may have outdated rows.";
    Some(note(&tables, remedy)?.at(Severity::Well))
}

/// Whether the table's old keys were deleted, and a snapshot ends all its causes.
fn needs_only_snapshot(table: &MarkedTable) -> bool {
    table.has(MarkKind::DeletedRows)
        && table.no_repair.is_none()
        && !table.has(MarkKind::OldKeys)
        && !table.has(MarkKind::LeftoverRows)
}

fn note(marked: &[&MarkedTable], remedy: &str) -> Option<Problem> {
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
    let note = if marked.iter().all(|it| it.has(MarkKind::OldKeys)) {
        Problem::new(&title, remedy, LogCode::KeyChanged)
            .explained_in("alerts.md#walposttopicsmaydiffer")
    } else {
        Problem::new(&title, remedy, LogCode::RowsChangedWithoutEvents)
    };
    Some(note.caused_by(Some(causes.join("; "))))
}

/// Returns what to know about the repair of the `marked` tables.
fn repair_caveat(marked: &[&MarkedTable]) -> String {
    let mut advice = "The repair publishes new columns. It also deletes from Kafka the rows that a table no longer \
                      has; to keep them, use --dismiss instead of --repair."
        .to_owned();
    if marked.iter().any(|table| table.has(MarkKind::OldKeys)) {
        advice += " After a change of the key, the topic has each row under two keys until you take the steps \
                   that it prints: --delete-old-keys if it can delete the old keys, and otherwise a new topic.";
    }
    advice
}

/// The command names up to [`NAMED_TABLES`] tables, so that it skips those whose differences an operator
/// has dismissed.
fn repair_step(marked: &[&MarkedTable]) -> Step {
    let named = if marked.len() <= NAMED_TABLES {
        marked
    } else {
        &[]
    };
    let instruction = if marked
        .iter()
        .any(|table| table.awaits_snapshot || table.awaits_comparison)
    {
        "Wait for the automatic snapshot or comparison. If this stays, hide any new column that is secret, run the repair, and follow its output"
    } else {
        "Hide any new column that is secret. Then run the repair, and follow its output"
    };
    step_for(instruction, &["verify", "--repair"], named)
}

/// Describes the last `walpost verify` of change events, in a sentence without a final period.
pub(crate) fn comparison_text(last: &LastComparison) -> String {
    let tables = if last.all_tables {
        "all tables".to_owned()
    } else {
        many(last.tables, "table")
    };
    let result = last.verdict.text();
    let time = timestamp(last.timestamp_seconds as f64);
    format!("The last comparison, of {tables} at {time}, has the result: {result}")
}
