//! `walpost recover` and `walpost verify`: their results as text or JSON.

use serde_json::{Map, Value, json};

use super::ListFormat;
use super::warning::Warning;
use crate::admin;
use crate::admin::shell;
use crate::admin::verify::Verified;
use crate::admin::verify::findings::{Conclusion, Findings};
use crate::common::error::{Class, Failure};
use crate::common::shell::HOW_TO_RESEND;
use crate::common::text::counted;
use crate::config::internal::Config;
use crate::config::printable;
use crate::offset::{Doubt, SlotFate};
use crate::source::{TableSummary, rfc3339};
use crate::start::{RecoverOptions, RecoveryCause};
use crate::verify::outbox::{AbsenceReason, ComparisonReport, RowState};

/// The most ids in a text result.
const SHOWN_IDS: usize = 20;
const SHOWN_UNKNOWN_IDS: usize = 3;

/// The most ids in a list of a JSON result.
const LISTED_IDS: usize = 1_000;

/// The options of `walpost recover`.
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

/// The options of `walpost verify`.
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
pub(crate) async fn recover(
    config: &Config,
    request: RecoverRequest,
    format: ListFormat,
) -> Result<String, Failure> {
    let options = RecoverOptions {
        since_ms: request.since_ms,
        force: request.force,
    };
    let since = request.since_ms.map(rfc3339);
    let again = |force: bool| {
        let mut words = vec!["recover"];
        words.extend(since.iter().flat_map(|time| ["--since", time]));
        words.extend(force.then_some("--force"));
        command(config, &words)
    };
    let recovered = if request.dry_run {
        admin::recover::dry_run(config, options).await
    } else {
        admin::recover::recover(config, options).await
    };
    let recovered = recovered.map_err(|failure| {
        failure.in_words(&[
            ("walpost recover --force", &again(true)),
            (
                "walpost verify --repair",
                &command(config, &["verify", "--all", "--repair"]),
            ),
        ])
    })?;
    let report = &recovered.report;
    let cause = recovered.cause.label();
    let slot = slot_state(recovered.slot, false);
    if format == ListFormat::Json {
        let more = json!({
            "cause": cause, "dry_run": request.dry_run, "removed_rows": report.removed_rows,
            "since": since, "slot": slot, "tables": tables_json(&recovered.tables),
            "previous_slot": recovered.previous_slot,
        });
        return Ok(json_line(report, more));
    }
    let mut period = match recovered.offset_ms {
        Some(ms) => format!("after the stored offset of {}", rfc3339(ms)),
        None => "no stored offset dates the gap".to_owned(),
    };
    period.extend(since.iter().map(|time| format!("; --since {time}")));
    // The counts are from before the recovery, whose result is the last line.
    let found = if request.dry_run {
        RowState::Published.label()
    } else {
        "found in Kafka"
    };
    let mut text = line("gap", cause) + &count_lines(report, found) + &line("period", &period);
    text += &(line("slot", &format!("was {slot}")) + &table_lines(&recovered.tables));
    if let Some(slot) = &recovered.previous_slot {
        text += &format!("{}\n", crate::start::slot_owner::left_behind(slot));
    }
    if report.removed_rows > 0 {
        text += &format!(
            "{} no row any more; on a shared topic, this is an upper bound\n",
            counted(
                report.removed_rows,
                "event in Kafka has",
                "events in Kafka have"
            )
        );
    }
    let rows = report.count(RowState::Missing);
    text += &(unknown_lines(report) + &overtaken_lines(report));
    let what = "in an unknown order; resend the newest event of its key";
    text += &id_lines(what, &report.unordered_ids, report.unordered);
    if report.unordered > 0 {
        text += &format!("to resend, {HOW_TO_RESEND}\n");
    }
    if request.dry_run && (rows > 0 || recovered.cause != RecoveryCause::NoGap) {
        text += &advice("to recover", &again(request.force));
    }
    let rows = counted(rows, "row", "rows");
    text += &if request.dry_run {
        format!("would publish {rows}; nothing was changed\n")
    } else {
        format!("published {rows}; the connector can be started\n")
    };
    Ok(text)
}

/// Compares outbox rows with Kafka. Returns what to print, and the exit code.
///
/// # Errors
/// The comparison or the repair failed.
pub(crate) async fn verify(
    config: &Config,
    request: VerifyRequest,
    url: Option<&str>,
    format: ListFormat,
) -> Result<(String, u8), Failure> {
    let verified = admin::verify::verify(config, request.since_ms, request.repair).await?;
    let Verified {
        report,
        slot,
        conflicts,
        repaired,
        tables,
        ..
    } = &verified;
    let warning = match verified.disproved_warning() {
        Some(id) => Warning::clear(config, url, id).await,
        None if verified.has_doubt => Warning::Stays(None),
        None => Warning::None,
    };
    let findings = Findings::of(&verified);
    let (conclusion, sentence) = findings.conclusion();
    let code = if conclusion.is_failure() || (request.repair && verified.has_doubtful_rows()) {
        Class::Gap.exit_code()
    } else {
        0
    };
    let since = request.since_ms.map(rfc3339);
    let state = slot_state(slot.fate, slot.is_active);
    if format == ListFormat::Json {
        let listed = |ids: &[String]| json!(ids[..ids.len().min(LISTED_IDS)]);
        let mut more = json!({
            "repaired": repaired, "verdict": conclusion.label(), "since": since, "slot": state,
            "gap": slot.gap, "tables": tables_json(tables),
            "withheld_ids": listed(&conflicts.withheld), "overwriting_ids": listed(&conflicts.overwriting),
        });
        warning.add_to_json(&mut more);
        return Ok((json_line(report, more), code));
    }
    let period = since
        .as_ref()
        .map_or("all".to_owned(), |time| format!("since {time}"));
    let mut text = count_lines(report, RowState::Published.label());
    text += &(line("period", &period) + &line("slot", state));
    text.extend(slot.gap.iter().map(|gap| line("gap", gap)));
    text += &(table_lines(tables) + &unknown_lines(report));
    if report.unknown.contains_key(&AbsenceReason::Rerouted) {
        text += "to find the records of rerouted rows, verify with the configuration that published them\n";
    }
    text += &id_lines("missing", &report.missing_ids, findings.missing);
    if request.repair {
        text += &overtaken_lines(report);
        let what = "not repaired, because its order on a compacted topic is unknown; resend the newest event of its key";
        text += &id_lines(what, &report.unordered_ids, report.unordered);
        for (what, ids) in [
            (
                "not repaired, because a newer record of its key has just arrived",
                &conflicts.withheld,
            ),
            (
                "has overwritten a newer record of its key; resend that record",
                &conflicts.overwriting,
            ),
        ] {
            text += &id_lines(what, ids, ids.len() as u64);
        }
        if report.unordered > 0 || !conflicts.overwriting.is_empty() {
            text += &format!("to resend, {HOW_TO_RESEND}\n");
        }
        text += &format!("repaired {}\n", counted(repaired, "event", "events"));
    }
    let same_period = since
        .as_deref()
        .map_or(vec!["--all"], |time| vec!["--since", time]);
    let again = |more: &[&str]| command(config, &[&["verify"], &same_period[..], more].concat());
    text += &match conclusion {
        _ if findings.has_gap => advice("to close the gap", &command(config, &["recover"])),
        Conclusion::Missing if !request.repair => {
            advice("to publish the missing events", &again(&["--repair"]))
        }
        Conclusion::Missing if !conflicts.withheld.is_empty() => {
            advice("to compare with the newer records", &again(&[]))
        }
        Conclusion::NothingVerified if findings.unverified == 0 && since.is_some() => advice(
            "to compare older rows",
            &command(config, &["verify", "--all"]),
        ),
        _ => String::new(),
    };
    text += &warning_lines(config, &warning, &verified);
    Ok((format!("{text}verdict: {sentence}\n"), code))
}

/// What has become of the warning that Kafka may lack existing rows.
fn warning_lines(config: &Config, warning: &Warning, verified: &Verified) -> String {
    match warning {
        Warning::None => String::new(),
        Warning::Cleared => "the connector's status no longer warns of existing rows\n".to_owned(),
        Warning::Stays(Some(failure)) => format!("the connector's warning stays: {failure}\n"),
        Warning::Stays(None) if verified.has_doubtful_rows() => format!(
            "Kafka may never have had the unverified rows; to publish them, {}\n",
            Doubt::SNAPSHOT
        ),
        Warning::Stays(None) => advice(
            "to clear the warning that Kafka may lack existing rows, while the connector streams",
            &command(config, &["verify", "--all", "--repair"]),
        ),
    }
}

/// For the configuration's only connector.
pub(super) fn command(config: &Config, words: &[&str]) -> String {
    let connector = config.connectors.first();
    connector.map_or_else(String::new, |connector| {
        shell::command(config, connector, words)
    })
}

pub(super) fn advice(purpose: &str, command: &str) -> String {
    format!("{purpose}, run:\n  {command}\n")
}

fn slot_state(fate: SlotFate, is_active: bool) -> &'static str {
    match fate {
        _ if is_active => "active",
        SlotFate::Create => "absent",
        SlotFate::Replace => "invalidated",
        _ => "inactive",
    }
}

pub(super) fn line(label: &str, value: &str) -> String {
    format!("{label:<15}{value}\n")
}

/// Tables that were compared alike share their lines, since there may be one for each tenant.
fn table_lines(tables: &[TableSummary]) -> String {
    let mut groups: Vec<(&TableSummary, usize)> = Vec::new();
    for table in tables {
        let is_alike =
            |first: &TableSummary| (&first.rows, &first.columns) == (&table.rows, &table.columns);
        match groups.iter_mut().find(|(first, _)| is_alike(first)) {
            Some((_, others)) => *others += 1,
            None => groups.push((table, 0)),
        }
    }
    let lines = groups.into_iter().map(|(first, others)| {
        let mut names = first.table.clone();
        names.extend((others > 0).then(|| format!(" and {others} more")));
        let column = |(role, name): &(&str, Option<String>)| {
            format!("{role}: {}", name.as_deref().unwrap_or("none"))
        };
        let columns: Vec<String> = first.columns.iter().map(column).collect();
        line("table", &printable(&format!("{names}, {}", first.rows)))
            + &line("columns", &printable(&columns.join(", ")))
    });
    lines.collect()
}

fn tables_json(tables: &[TableSummary]) -> Value {
    let table = |one: &TableSummary| {
        let columns = one
            .columns
            .iter()
            .map(|(role, name)| ((*role).to_owned(), json!(name)));
        json!({"table": one.table, "rows": one.rows, "columns": columns.collect::<Map<_, _>>()})
    };
    tables.iter().map(table).collect()
}

fn json_line(report: &ComparisonReport, more: Value) -> String {
    let count = |state: RowState| (state.label().to_owned(), report.count(state).into());
    let mut object: Map<String, Value> = RowState::ALL.into_iter().map(count).collect();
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
    object.insert("unordered_ids".to_owned(), json!(report.unordered_ids));
    object.insert("left_out".to_owned(), json!(report.superseded));
    if let Value::Object(more) = more {
        object.extend(more);
    }
    format!("{}\n", Value::Object(object))
}

/// `found` labels the rows whose records the comparison has found in Kafka.
fn count_lines(report: &ComparisonReport, found: &str) -> String {
    let count = |state: RowState| {
        let label = match state {
            RowState::Published => found,
            _ => state.label(),
        };
        line(label, &report.count(state).to_string())
    };
    RowState::ALL.into_iter().map(count).collect()
}

fn unknown_lines(report: &ComparisonReport) -> String {
    let mut text = String::new();
    for (reason, rows) in &report.unknown {
        let ids = rows.ids.iter().take(SHOWN_UNKNOWN_IDS);
        let ids: Vec<_> = ids.map(|id| printable(id)).collect();
        text += &format!(
            "unknown: {} ({}), such as {}\n",
            reason.describe_rows(rows.count),
            reason.label(),
            ids.join(", ")
        );
    }
    text
}

fn overtaken_lines(report: &ComparisonReport) -> String {
    let mut text = id_lines(
        "behind a later event of its key",
        &report.overtaken_ids,
        report.overtaken,
    );
    if report.superseded > 0 {
        text += &format!(
            "left out {} of these, because their topic is compacted, or may be and the DescribeConfigs ACL is missing\n",
            report.superseded
        );
    }
    text
}

pub(super) fn id_lines(what: &str, ids: &[String], total: u64) -> String {
    let shown = ids.iter().take(SHOWN_IDS);
    let mut text: String = shown
        .map(|id| format!("{what}: {}\n", printable(id)))
        .collect();
    if total > SHOWN_IDS as u64 {
        text += &format!("{what}: {} more\n", total - SHOWN_IDS as u64);
    }
    text
}
