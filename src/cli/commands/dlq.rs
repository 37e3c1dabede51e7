//! `walpost dlq`: the output of list, show, replay and discard.

use crate::admin::dlq::{Entry, LetterFilter, Queue, none};
use crate::cli::OutputFormat;
use crate::common::diagnostic::Layout;
use crate::common::error::Failure;
use crate::common::log::note;
use crate::common::text::line;
use crate::config::Config;

/// Lists pending records without their payloads; with `all`, also replayed and discarded ones.
///
/// # Errors
/// The topic is not configured or cannot be read, or `print` failed.
pub(crate) async fn list_letters(
    config: &Config,
    filter: &LetterFilter,
    all: bool,
    format: OutputFormat,
    mut print: impl FnMut(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let visit = |entry: Entry<'_>| match format {
        OutputFormat::Text => print(&describe(entry)),
        OutputFormat::Json => print(&format!("{}\n", entry.summary())),
    };
    log_foreign(Queue::of(config)?.read(&filter.into(), all, visit).await?);
    Ok(())
}

/// Prints records in full, payloads included.
///
/// # Errors
/// As [`list_letters`], and when no record matches.
pub(crate) async fn show_letters(
    config: &Config,
    filter: &LetterFilter,
    mut print: impl FnMut(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut shown = false;
    let visit = |entry: Entry<'_>| {
        shown = true;
        print(&format!("{:#}\n", entry.details()?))
    };
    log_foreign(Queue::of(config)?.read(&filter.into(), true, visit).await?);
    shown.then_some(()).ok_or_else(none)
}

/// Publishes or applies pending records with the current configuration, and releases aggregates that
/// have none left.
///
/// # Errors
/// `Poison` when a record is rejected again. `Config` when none matches, an earlier record of the aggregate
/// is pending or another replay is running. `Retriable` when the running connector does not respond.
pub(crate) async fn replay_letters(
    config: &Config,
    filter: &LetterFilter,
) -> Result<String, Failure> {
    let by = user_of_shell();
    let settled = Queue::of(config)?.replay(&filter.into(), &by).await?;
    Ok(wrapped(&settled.to_string()))
}

/// Discards pending records, and releases aggregates that have none left.
///
/// # Errors
/// `Config` when none matches.
pub(crate) async fn discard_letters(
    config: &Config,
    filter: &LetterFilter,
) -> Result<String, Failure> {
    let by = user_of_shell();
    let settled = Queue::of(config)?.discard(&filter.into(), &by).await?;
    Ok(wrapped(&settled.to_string()))
}

/// Who uses the command line, for the audit topic.
fn user_of_shell() -> String {
    let user = std::env::var("USER").unwrap_or_else(|_| "unknown".to_owned());
    format!("walpost dlq, user {user}")
}

fn log_foreign(records: u64) {
    if records > 0 {
        note!(
            records,
            "skipped records in the dead-letter topic that walpost did not write"
        );
    }
}

fn describe(entry: Entry<'_>) -> String {
    let summary = entry.summary();
    let text = |name: &str| summary[name].as_str().unwrap_or("-");
    let [time, state, cause, key, id, reason] =
        ["time", "state", "cause", "aggregate", "event_id", "reason"].map(text);
    // The manual documents the value `waiting` for JSON output.
    let state = if state == "waiting" { "pending" } else { state };
    let common = format!("{state} {cause} key={key} id={id}");
    let columns = match entry {
        Entry::Source(_) => {
            let [lsn, table] = ["lsn", "table"].map(text);
            format!("{time} {lsn} {common} table={table}")
        }
        Entry::Sink(_) => {
            let record = ["topic", "partition", "offset"].map(text).join("-");
            format!("{time} {common} {record}")
        }
    };
    // A record stays on one line whatever the terminal's width, unless its reason is too long even for a pipe.
    let whole = Layout::PIPE.paragraph(0, &format!("{columns} {reason}"));
    if whole.lines().count() == 1 {
        return whole;
    }
    line(&columns) + &Layout::stdout().paragraph(2, reason)
}

fn wrapped(text: &str) -> String {
    let layout = Layout::stdout();
    text.lines().map(|prose| layout.item(0, prose)).collect()
}
