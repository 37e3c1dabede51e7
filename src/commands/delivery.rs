//! `walpost recover` and `walpost verify`: their results as text or JSON.

use serde_json::{Map, Value, json};

use super::ListFormat;
use crate::admin;
use crate::config::{Config, printable};
use crate::error::{Class, Failure};
use crate::publish::RecoverOptions;
use crate::recovery::{Report, State};

/// The most ids in a text result.
const SHOWN_IDS: usize = 20;
const SHOWN_UNKNOWN_IDS: usize = 3;

/// The options of [`recover`].
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct RecoverRequest {
    /// Change nothing.
    pub dry_run: bool,
    /// Also compare the rows since this time, in milliseconds since the epoch.
    pub since_ms: Option<i64>,
    /// Proceed without evidence.
    pub force: bool,
}

/// The options of [`verify`].
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct VerifyRequest {
    /// Compare the rows since this time, in milliseconds since the epoch; `None` compares all.
    pub since_ms: Option<i64>,
    /// Publish the missing events.
    pub repair: bool,
}

/// Publishes the rows of a gap that Kafka lacks, and returns what to print.
///
/// # Errors
/// `Gap` without evidence that this closes the gap; `Config` if the connector is running.
pub async fn recover(
    config: &Config,
    request: RecoverRequest,
    format: ListFormat,
) -> Result<String, Failure> {
    let options = RecoverOptions {
        since_ms: request.since_ms,
        force: request.force,
    };
    let recovered = match request.dry_run {
        true => admin::recover::dry_run(config, options).await?,
        false => admin::recover::recover(config, options).await?,
    };
    let (report, cause) = (&recovered.report, recovered.cause);
    if format == ListFormat::Json {
        let more = json!({"cause": cause, "dry_run": request.dry_run, "removed_rows": report.removed_rows});
        return Ok(json_line(report, more));
    }
    let mut text = format!("{:<15}{cause}\n{}", "gap", count_lines(report));
    if report.removed_rows > 0 {
        text += &format!(
            "{} events in Kafka have no row any more\n",
            report.removed_rows
        );
    }
    let rows = report.count(State::Missing);
    text += &(unknown_lines(report) + &overtaken_lines(report));
    text += &match request.dry_run {
        true => format!("would publish {rows} rows; nothing was changed\n"),
        false => format!("published {rows} rows; the connector can be started\n"),
    };
    Ok(text)
}

/// Compares outbox rows with Kafka. Returns what to print, and the exit code.
///
/// # Errors
/// The comparison or the repair failed.
pub async fn verify(
    config: &Config,
    request: VerifyRequest,
    format: ListFormat,
) -> Result<(String, u8), Failure> {
    let verified = admin::verify::verify(config, request.since_ms, request.repair).await?;
    let (report, repaired) = (&verified.report, verified.repaired);
    let missing = report.count(State::Missing);
    let code = if missing > repaired {
        Class::Gap.exit_code()
    } else {
        0
    };
    if format == ListFormat::Json {
        return Ok((json_line(report, json!({"repaired": repaired})), code));
    }
    let mut text = count_lines(report)
        + &unknown_lines(report)
        + &id_lines("missing", &report.missing_ids, missing);
    if request.repair {
        text += &format!("{}repaired {repaired} events\n", overtaken_lines(report));
    } else if missing > 0 {
        text += "\"walpost verify --repair\" publishes the missing events\n";
    }
    Ok((text, code))
}

fn json_line(report: &Report, more: Value) -> String {
    let count = |state: State| (state.label().to_owned(), report.count(state).into());
    let mut object: Map<String, Value> = State::ALL.into_iter().map(count).collect();
    object.insert("missing_ids".to_owned(), json!(report.missing_ids));
    object.insert("out_of_order".to_owned(), json!(report.overtaken));
    object.insert("out_of_order_ids".to_owned(), json!(report.overtaken_ids));
    let reasons = report.unknown.iter().map(|(reason, rows)| {
        let rows = json!({"count": rows.count, "ids": rows.ids});
        (reason.label().to_owned(), rows)
    });
    object.insert(
        "unknown_reasons".to_owned(),
        Value::Object(reasons.collect()),
    );
    object.insert("left_out".to_owned(), json!(report.superseded));
    if let Value::Object(more) = more {
        object.extend(more);
    }
    format!("{}\n", Value::Object(object))
}

fn count_lines(report: &Report) -> String {
    let line = |state: State| format!("{:<15}{}\n", state.label(), report.count(state));
    State::ALL.into_iter().map(line).collect()
}

fn unknown_lines(report: &Report) -> String {
    let mut text = String::new();
    for (reason, rows) in &report.unknown {
        let ids = rows.ids.iter().take(SHOWN_UNKNOWN_IDS);
        let ids: Vec<_> = ids.map(|id| printable(id)).collect();
        text += &format!(
            "unknown: {} rows that {} ({}), such as {}\n",
            rows.count,
            reason.explanation(),
            reason.label(),
            ids.join(", ")
        );
    }
    text
}

fn overtaken_lines(report: &Report) -> String {
    let mut text = id_lines(
        "behind a later event of its key",
        &report.overtaken_ids,
        report.overtaken,
    );
    if report.superseded > 0 {
        text += &format!(
            "left out {} of these, because their topic is compacted\n",
            report.superseded
        );
    }
    text
}

fn id_lines(what: &str, ids: &[String], total: u64) -> String {
    let shown = ids.iter().take(SHOWN_IDS);
    let mut text: String = shown
        .map(|id| format!("{what}: {}\n", printable(id)))
        .collect();
    if total > SHOWN_IDS as u64 {
        text += &format!("{what}: {} more\n", total - SHOWN_IDS as u64);
    }
    text
}
