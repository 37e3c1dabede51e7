//! `walpost recover` and `walpost verify`: their results as text or JSON.

use serde_json::{Map, Value, json};

use super::printout::{Printout, command};
use super::warning::Warning;
use crate::admin;
use crate::admin::verify::Verified;
use crate::admin::verify::findings::{Conclusion, Findings};
use crate::cli::OutputFormat;
use crate::cli::delivery::{Recover, Verify};
use crate::common::diagnostic::{Diagnostic, Layout, Step};
use crate::common::error::{Class, Failure};
use crate::common::text::{and_more, counted, rfc3339};
use crate::config::{Config, printable};
use crate::offset::NextStep;
use crate::source::TableSummary;
use crate::start::{RecoverOptions, RecoveryCause, SlotFate};
use crate::verify::outbox::{AbsenceReason, ComparisonReport, RowState};

/// The most ids in a text result.
const SHOWN_IDS: usize = 20;
const SHOWN_UNKNOWN_IDS: usize = 3;

/// The most ids in a list of a JSON result.
const LISTED_IDS: usize = 1_000;

/// Publishes the rows of a gap that Kafka lacks, and returns what to print.
///
/// # Errors
/// `Gap` without evidence that this closes the gap; `Config` if the connector is running.
pub(crate) async fn recover(config: &Config, request: &Recover) -> Result<String, Failure> {
    let options = RecoverOptions {
        since_ms: request.since,
        force: request.force,
    };
    let since = request.since.map(rfc3339);
    let again = |force: bool| {
        let mut words = vec!["recover"];
        words.extend(since.iter().flat_map(|time| ["--since", time]));
        words.extend(force.then_some("--force"));
        command(config, "To recover", &words)
    };
    let recovered = if request.dry_run {
        admin::recover::dry_run(config, options).await
    } else {
        admin::recover::recover(config, options).await
    };
    // The error's commands must cover the same rows as this one.
    let plain = |words: &[&str]| command(config, "", words).text;
    let recovered = recovered.map_err(|failure| {
        failure.in_words(&[
            (&plain(&["recover", "--force"]), &again(true).text),
            (
                &plain(&["verify", "--repair"]),
                &plain(&["verify", "--all", "--repair"]),
            ),
        ])
    })?;
    let report = &recovered.report;
    let cause = recovered.cause.label();
    let slot = slot_state(recovered.slot, false);
    let rows = report.count(RowState::Missing);
    let mut advice = Printout::default();
    if report.unordered > 0 {
        advice.alternative(&resend_step(config));
    }
    if request.dry_run && (rows > 0 || recovered.cause != RecoveryCause::NoGap) {
        advice.step(again(request.force));
    }
    if recovered.may_lack_rows {
        let warning = Diagnostic::new("the status will still warn that Kafka may lack rows")
            .detail("This recovery has not accounted for every row of the outbox.")
            .step(NextStep::repair_of_rows());
        advice.diagnostic(warning);
    } else if recovered.needs_dismissal {
        advice.diagnostic(deleted_rows_warning().detail("Dismiss it once the connector streams."));
        advice.alternative(&dismissal(config));
    }
    if let Some(reason) = &recovered.possible_loss {
        let warning = Diagnostic::new(format!("events may be lost: {reason}"))
            .detail("After the recovery, the status warns of that until you dismiss the warning.");
        advice.diagnostic(warning);
    }
    if let Some(slot) = &recovered.previous_slot {
        advice.diagnostic(crate::start::slot_owner::left_behind(slot));
    }
    if request.format == OutputFormat::Json {
        let more = json!({
            "cause": cause, "dry_run": request.dry_run, "removed_rows": report.removed_rows,
            "since": since, "slot": slot, "tables": tables_json(&recovered.tables),
            "previous_slot": recovered.previous_slot, "steps": advice.steps,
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
    text += &(unknown_lines(report) + &overtaken_lines(report));
    let what = "in an unknown order; resend the newest event of its key";
    text += &id_lines(what, &report.unordered_ids, report.unordered);
    text += &advice.text;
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
pub(crate) async fn verify(config: &Config, request: &Verify) -> Result<(String, u8), Failure> {
    let url = request.changes.url.as_deref();
    let verified =
        admin::verify::verify(config, request.since_ms(), request.repair, request.force).await?;
    let Verified {
        report,
        slot,
        conflicts,
        repaired,
        tables,
        ..
    } = &verified;
    let warning = match verified.disproved_warning() {
        Some(id) => match Warning::clear(config, url, id).await {
            Warning::Cleared if verified.needs_dismissal => Warning::Stays(None),
            warning => warning,
        },
        None if verified.existing_rows_loss.is_some() => Warning::Stays(None),
        None => Warning::None,
    };
    let findings = Findings::of(&verified);
    let (conclusion, sentence) = findings.conclusion();
    let code = if conclusion.is_failure() || (request.repair && verified.has_unproven_rows()) {
        Class::Gap.exit_code()
    } else {
        0
    };
    let since = request.since_ms().map(rfc3339);
    let state = slot_state(slot.fate, slot.is_active);
    let mut advice = Printout::default();
    if request.repair && (report.unordered > 0 || !conflicts.overwriting.is_empty()) {
        advice.alternative(&resend_step(config));
    }
    if let Some(step) = next_step(config, &verified, request) {
        advice.step(step);
    }
    advise_on_warning(config, &warning, &verified, &mut advice);
    if request.format == OutputFormat::Json {
        let listed = |ids: &[String]| json!(ids[..ids.len().min(LISTED_IDS)]);
        let mut more = json!({
            "repaired": repaired, "verdict": conclusion.label(), "since": since, "slot": state,
            "gap": slot.gap, "tables": tables_json(tables), "steps": advice.steps,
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
    text.extend(
        slot.gap
            .iter()
            .map(|gap| Layout::stdout().item(0, &format!("{:<15}{gap}", "gap"))),
    );
    text += &(table_lines(tables) + &unknown_lines(report));
    if report.unknown.contains_key(&AbsenceReason::Rerouted) {
        text += "to find the records of rerouted rows, verify with the configuration that published them\n";
    }
    text += &id_lines("missing", &report.missing_ids, findings.missing);
    if request.repair {
        text += &overtaken_lines(report);
        let what = if request.force {
            "in an unknown order, and not repaired if its topic is compacted; resend the newest event of its key"
        } else {
            "not repaired, because its order is unknown; on a compacted topic, resend the newest event of its key"
        };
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
        text += &format!("repaired {}\n", counted(repaired, "event", "events"));
    }
    Ok((format!("{text}{}verdict: {sentence}\n", advice.text), code))
}

/// The command that follows from a comparison. It covers the same period.
fn next_step(config: &Config, verified: &Verified, request: &Verify) -> Option<Step> {
    let findings = Findings::of(verified);
    if findings.has_gap {
        return Some(command(config, "To close the gap", &["recover"]));
    }
    let since = request.since_ms().map(rfc3339);
    let mut words = match &since {
        Some(time) => vec!["verify", "--since", time],
        None => vec!["verify", "--all"],
    };
    match findings.conclusion().0 {
        Conclusion::Missing if verified.report.left_out_for_order > 0 => {
            words.extend(["--repair", "--force"]);
            let purpose = "To publish the remaining events in the order of their inserts";
            Some(command(config, purpose, &words))
        }
        Conclusion::Missing if !request.repair => {
            words.push("--repair");
            Some(command(config, "To publish the missing events", &words))
        }
        Conclusion::Missing if !verified.conflicts.withheld.is_empty() => {
            Some(command(config, "To compare with the newer records", &words))
        }
        Conclusion::NothingVerified if findings.unverified == 0 && since.is_some() => Some(
            command(config, "To compare older rows", &["verify", "--all"]),
        ),
        _ => None,
    }
}

/// Adds what has become of the warning that Kafka may lack existing rows.
fn advise_on_warning(
    config: &Config,
    warning: &Warning,
    verified: &Verified,
    advice: &mut Printout,
) {
    match warning {
        Warning::None => {}
        Warning::Cleared => {
            advice.paragraph("the connector's status no longer warns of existing rows")
        }
        Warning::Stays(Some(failure)) => {
            advice.diagnostic(failure.diagnostic().within("the connector's warning stays"));
        }
        Warning::Stays(None) if verified.disproved_warning().is_some() => {
            advice.diagnostic(deleted_rows_warning());
            advice.alternative(&dismissal(config));
        }
        Warning::Stays(None) if verified.has_unproven_rows() => {
            advice.diagnostic(
                Diagnostic::new("Kafka may never have had the unverified rows").detail(
                    "To publish them, start once with snapshot.mode=always. That snapshot publishes every row, \
                     so consumers get duplicates.",
                ),
            );
            advice.alternative(&dismissal(config));
        }
        Warning::Stays(None) if verified.is_final() => {
            advice.diagnostic(
                Diagnostic::new("the connector's warning stays, because the outbox cannot account for every event")
                    .detail("Rows of the events that may be missing may have been deleted, or may be among the unknown rows."),
            );
            advice.alternative(&dismissal(config));
        }
        Warning::Stays(None) => advice.step(command(
            config,
            "To clear the warning that Kafka may lack existing rows, while the connector streams",
            &["verify", "--all", "--repair"],
        )),
    }
}

fn deleted_rows_warning() -> Diagnostic {
    Diagnostic::new("every row that still exists is in Kafka, but the connector's warning stays")
        .detail("No comparison can find skipped logical messages, or skipped events whose rows were deleted.")
}

fn dismissal(config: &Config) -> Step {
    let purpose = "Only if the consumers need no other events, dismiss the warning";
    command(config, purpose, &["verify", "--dismiss"]).manual()
}

/// Only the operator knows which event is the newest of a key, so the command has a placeholder.
fn resend_step(config: &Config) -> Step {
    let purpose = "To resend an event, use outbox_resend if the table has it. Otherwise, with the event's id as ID";
    command(config, purpose, &["resend", "--id", "ID"])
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
        let names = first.table.clone() + &and_more(others as u64);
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
        let prose = format!(
            "unknown: {} ({}), such as {}",
            reason.describe_rows(rows.count),
            reason.label(),
            ids.join(", ")
        );
        text += &Layout::stdout().item(0, &prose);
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
