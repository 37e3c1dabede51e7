//! The result of `walpost verify` for change events, as text or JSON.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::advice::{null_remedy, shared_topic_risk};
use super::marks::Marks;
use super::repair::Repaired;
use crate::cli::OutputFormat;
use crate::cli::commands::delivery::line;
use crate::cli::commands::printout::Printout;
use crate::cli::commands::warning::Warning;
use crate::common::diagnostic::Layout;
use crate::common::error::{Class, Failure};
use crate::common::text::counted;
use crate::config::{SourceConnector, printable};
use crate::verify::changes::{KeyStatus, Report, TableReport, Verdict};

/// The states whose keys are listed.
const LISTED: [KeyStatus; 5] = [
    KeyStatus::Missing,
    KeyStatus::Stale,
    KeyStatus::Orphaned,
    KeyStatus::Poison,
    KeyStatus::Incomplete,
];

/// How many keys of a table and state the text names. More would hide the advice, and JSON has them.
const SHOWN_KEYS: usize = 3;

/// What the first comparison has found, which a repair then changes.
pub(super) struct Findings {
    text: String,
    json: Map<String, Value>,
    differences: u64,
    /// How many of the differing keys a repair publishes with a default for a NULL.
    pub(super) replaced_nulls: u64,
}

pub(super) struct Outcome {
    pub(super) found: Findings,
    pub(super) repaired: Option<Repaired>,
    /// After any repair.
    pub(super) report: Report,
    pub(super) warning: Warning,
    pub(super) marks: Marks,
}

pub(super) fn gap(failure: &Failure, format: OutputFormat) -> String {
    match format {
        OutputFormat::Text => {
            Layout::stdout().diagnostic(&format!("{:<15}", "gap"), &failure.diagnostic())
                + "verdict: the slot has a gap\n"
        }
        OutputFormat::Json => format!(
            "{}\n",
            json!({ "verdict": "gap", "gap": failure.to_string(), "steps": failure.diagnostic().steps })
        ),
    }
}

fn counts(count: impl Fn(KeyStatus) -> u64) -> Map<String, Value> {
    let member = |state: KeyStatus| (state.label().to_owned(), count(state).into());
    KeyStatus::ALL.into_iter().map(member).collect()
}

impl Findings {
    pub(super) fn of(report: &Report) -> Self {
        let total = |state| report.count(|it| it == state);
        let lines: String = KeyStatus::ALL
            .into_iter()
            .filter(|state| *state == KeyStatus::Equal || total(*state) > 0)
            .map(|state| line(state.label(), &total(state).to_string()))
            .collect();
        let compared = report.tables.values().filter(|it| it.refusal.is_none());
        let tables = format!("{} of {}", compared.count(), report.tables.len());
        let details = report
            .tables
            .iter()
            .map(|(name, table)| table_text(name, table));
        let mut json = counts(total);
        let members = report
            .tables
            .iter()
            .map(|(name, table)| table_json(name, table));
        json.insert("tables".to_owned(), members.collect());
        Self {
            text: lines + &line("tables", &tables) + &String::from_iter(details),
            json,
            differences: report.count(KeyStatus::is_difference),
            replaced_nulls: report
                .tables
                .values()
                .map(|it| it.risks.replaced_nulls)
                .sum(),
        }
    }
}

fn table_text(name: &str, table: &TableReport) -> String {
    let name = printable(name);
    let mut text = String::new();
    for state in LISTED {
        let what = format!("{name}: {}", state.label());
        let total = table.count(|it| it == state);
        let columns = table.columns.iter().filter(|((of, _), _)| *of == state);
        let columns =
            columns.map(|((_, column), count)| format!("{} ({count})", printable(column)));
        let columns = Vec::from_iter(columns).join(", ");
        if !columns.is_empty() {
            text += &format!("{what} columns: {columns}\n");
        }
        for key in table
            .keys
            .get(&state)
            .into_iter()
            .flatten()
            .take(SHOWN_KEYS)
        {
            text += &format!("{what}: {}\n", printable(key));
        }
        if let more @ 1.. = total.saturating_sub(SHOWN_KEYS as u64) {
            text += &format!("{what}: {more} more; --format json lists up to 1,000\n");
        }
    }
    text
}

fn table_json(name: &str, table: &TableReport) -> Value {
    let mut json = json!({
        "table": name,
        "topic": table.topic,
        "refused": table.refusal.as_ref().map(|refusal| refusal.message.to_string()),
        "lost_start": table.has_lost_start,
        "old_keys": table.old_key_count(),
    });
    for state in KeyStatus::ALL {
        json[state.label()] = json!(table.count(|it| it == state));
    }
    for state in [KeyStatus::Stale, KeyStatus::Incomplete] {
        let columns = table.columns.iter().filter(|((of, _), _)| *of == state);
        let columns = BTreeMap::from_iter(columns.map(|((_, column), count)| (column, count)));
        json[format!("{}_columns", state.label())] = json!(columns);
    }
    for state in LISTED {
        let keys = table.keys.get(&state).cloned().unwrap_or_default();
        json[format!("{}_keys", state.label())] = json!(keys);
    }
    json
}

impl Outcome {
    pub(super) fn exit_code(&self) -> u8 {
        match self.report.verdict() {
            Verdict::Different => Class::Gap.exit_code(),
            Verdict::PartlyVerified | Verdict::Verified => 0,
        }
    }

    /// Its label, and a sentence.
    fn verdict(&self) -> (&'static str, String) {
        let keys = |count| counted(count, "key", "keys");
        let repaired = match self.found.differences {
            0 => String::new(),
            count => format!("{} repaired; ", counted(count, "key was", "keys were")),
        };
        let expired = self.report.count(|it| it == KeyStatus::Expired);
        let without_record = format!("{} no record", counted(expired, "row has", "rows have"));
        match self.report.verdict() {
            Verdict::Different => {
                let count = keys(self.report.count(KeyStatus::is_difference));
                let mut text = format!("the topics differ from their tables in {count}");
                if expired > 0 {
                    text += &format!("; in addition, {without_record}");
                }
                ("different", text)
            }
            Verdict::PartlyVerified => {
                let text = match expired {
                    0 => "no key differs, but not everything could be compared".to_owned(),
                    _ => format!("{without_record}, and may never have reached consumers"),
                };
                (
                    "partly_verified",
                    format!("partly verified: {repaired}{text}"),
                )
            }
            Verdict::Verified => {
                let label = if repaired.is_empty() {
                    "verified"
                } else {
                    "repaired"
                };
                (
                    label,
                    format!("verified: {repaired}the topics equal their tables"),
                )
            }
        }
    }

    /// Each with its table.
    fn limits(&self) -> Vec<(&String, String)> {
        let tables = self.report.tables.iter();
        let limits =
            tables.flat_map(|(name, it)| it.limits().into_iter().map(move |text| (name, text)));
        limits.collect()
    }

    /// Why keys were not repaired, each with its table.
    fn unrepaired(&self) -> Vec<(&String, String)> {
        let mut causes = Vec::new();
        for (name, table) in &self.report.tables {
            let refused = table.repair.refused.iter();
            causes.extend(refused.map(|(cause, count)| {
                (
                    name,
                    format!("{} refused: {cause}", counted(count, "key is", "keys are")),
                )
            }));
            if table.old_key_count() > 0
                && let Err(cause) = table.deletable_old_keys()
            {
                causes.push((name, format!("its old keys cannot be deleted: {cause}")));
            }
        }
        let failures = self.repaired.iter().flat_map(|it| &it.failures);
        causes.extend(
            failures.map(|(table, cause)| (table, format!("a repair has not completed: {cause}"))),
        );
        causes
    }

    pub(super) fn json(&self, connector: &SourceConnector, advice: &Printout) -> Value {
        let listed = |causes: Vec<(&String, String)>| {
            Value::from_iter(
                causes
                    .iter()
                    .map(|(table, cause)| json!({ "table": table, "cause": cause })),
            )
        };
        let repair = self.repaired.as_ref().map(|repaired| {
            json!({
                "rows": repaired.rows, "deletes": repaired.deletes, "withheld_rows": repaired.withheld_rows,
                "needed_max_deletes": repaired.needed_deletes, "unrepaired": listed(self.unrepaired()),
                "remaining": counts(|state| self.report.count(|it| it == state)),
            })
        });
        let mut json = Value::Object(self.found.json.clone());
        json["limits"] = listed(self.limits());
        json["null_remedy"] = json!(null_remedy(self, connector));
        json["shared_topic_risk"] = json!(shared_topic_risk(self, connector));
        json["repaired"] = json!(self.repaired.as_ref().map_or(0, |it| it.rows + it.deletes));
        json["repair"] = json!(repair);
        self.warning.add_to_json(&mut json);
        json["marked_tables"] = json!(self.marks.tables);
        json["marks_error"] = json!(self.marks.failure.as_ref().map(Failure::to_string));
        json["gap"] = Value::Null;
        json["steps"] = json!(advice.steps);
        json["verdict"] = json!(self.verdict().0);
        json
    }

    pub(super) fn text(&self, advice: &Printout) -> String {
        let mut text = self.found.text.clone();
        if let Some(repaired) = &self.repaired {
            let rows = counted(repaired.rows, "row", "rows");
            text += &format!(
                "published {rows} and {}\n",
                counted(repaired.deletes, "delete", "deletes")
            );
        }
        for (table, cause) in self.unrepaired().into_iter().chain(self.limits()) {
            text += &Layout::stdout().paragraph(0, &format!("{}: {cause}", printable(table)));
        }
        text + &advice.text + &format!("verdict: {}\n", self.verdict().1)
    }
}
