//! What to do after a comparison, in the order in which to do it. Operators paste these commands, so a snapshot
//! that would do harm is not printed.

use super::output::Outcome;
use super::repair::Repaired;
use crate::cli::commands::delivery::{advice, command};
use crate::cli::commands::warning::Warning;
use crate::cli::delivery::VerifyChanges;
use crate::common::shell::quoted;
use crate::common::text::counted;
use crate::config::internal::{Config, SourceConnector};
use crate::config::syntax::key_list::DEFAULT_MAX_DELETES;
use crate::config::{printable, table_expression};
use crate::observability::{MarkKind, MarkedTable};
use crate::records::null_defaults;
use crate::verify::changes::{KeyStatus, SnapshotEffect, TableReport, Verdict};

const SHARED_TOPIC: &str = "some records could be another connector's, and a repair or a tombstone would then \
    delete or overwrite its live rows";
const ENABLE_HEADERS: &str = "to mark new records, set extended.headers.enabled=true and a distinct topic.prefix \
    in each connector that writes to these topics";
const OLDER_RECORDS: &str = "extended.headers.enabled is set, but older records lack the mark, as do those of a \
    connector without that property";
const ROW_FILTERS: &str = "several publications have a row filter for their table";
const UNMARKED_ROWS: &str =
    "a snapshot of the table would replace records that could be another connector's";
const LIVE_ROWS: &str = "a consumer that treats an old and a new key as one row sees live rows deleted until \
    the snapshot arrives";
const JDBC_SINKS: &str = "if this connector unwraps its records, the tombstones of old keys can stop a JDBC sink, \
    or empty its table if it lags; see docs/change-events-consumers.md#jdbc-sinks\n";
const KEEP_OLD_KEYS: &str = "if the consumers were migrated too, the old keys can stay; walpost then cannot delete \
    them later, and each comparison that finds them brings the warning back; to keep them and clear the warning";
const REPAIRED_ROWS: &str = "a consumer can ignore a repair's records or count them twice; \
    see docs/change-events-consumers.md\n";

pub(super) struct Advice<'a> {
    pub(super) outcome: &'a Outcome,
    pub(super) config: &'a Config,
    pub(super) connector: &'a SourceConnector,
    pub(super) options: &'a VerifyChanges,
}

/// How to keep NULL, if a repair or a snapshot would replace one with its column's default.
pub(super) fn null_remedy(outcome: &Outcome, connector: &SourceConnector) -> Option<String> {
    let mut tables = outcome.report.tables.values();
    let is_at_risk =
        outcome.found.replaced_nulls > 0 || tables.any(|it| it.risks.protected_nulls > 0);
    let remedies = null_defaults::remedies(connector);
    (is_at_risk && !remedies.is_empty()).then(|| remedies.join(", and "))
}

/// The risk and its cause, if records that differ from their tables could be another connector's.
pub(super) fn shared_topic_risk(outcome: &Outcome, connector: &SourceConnector) -> Option<String> {
    let tables = || outcome.report.tables.values();
    let has_unmarked = tables().any(|it| it.risks.unmarked_rows + it.risks.unmarked_orphans > 0);
    let detail = if has_unmarked && connector.routing.context_headers {
        OLDER_RECORDS
    } else if has_unmarked {
        ENABLE_HEADERS
    } else if tables()
        .any(|it| it.repair.may_be_shared && it.counts.contains_key(&KeyStatus::Orphaned))
    {
        ROW_FILTERS
    } else {
        return None;
    };
    Some(format!("{SHARED_TOPIC}; {detail}"))
}

impl Advice<'_> {
    pub(super) fn text(&self) -> String {
        [
            self.consumers(),
            self.nulls(),
            self.shared_topics(),
            self.old_keys().unwrap_or_else(|| self.repair()),
            self.refused_keys(),
            self.snapshots(),
            self.second_snapshots(),
            self.marks(),
            self.warning(),
        ]
        .concat()
    }

    fn consumers(&self) -> String {
        match &self.outcome.repaired {
            Some(done) if done.rows + done.deletes > 0 => REPAIRED_ROWS.to_owned(),
            _ => String::new(),
        }
    }

    fn nulls(&self) -> String {
        null_remedy(self.outcome, self.connector).map_or_else(String::new, |remedy| {
            format!(
                "some rows have a NULL that the connector publishes as the column's default; to keep NULL, \
                 {remedy}, restart the connector, and verify again\n"
            )
        })
    }

    fn shared_topics(&self) -> String {
        shared_topic_risk(self.outcome, self.connector).map_or_else(String::new, |risk| risk + "\n")
    }

    /// Its command also repairs everything else.
    fn old_keys(&self) -> Option<String> {
        let report = &self.outcome.report;
        let mut text = String::new();
        let mut may_be_shared = false;
        let mut rekeyed = Vec::new();
        for (name, table) in &report.tables {
            may_be_shared |= table.repair.may_be_shared || table.risks.unmarked_rows > 0;
            if let Ok(old) = table.deletable_old_keys() {
                may_be_shared |= old.may_be_shared;
                rekeyed.push(table_expression(name));
                let keys = counted(table.old_key_count(), "old key", "old keys");
                text += &format!("{}: its topic has {keys}", printable(name));
                if let Some(cause) = &table.without_snapshot {
                    text += &format!("; its snapshot will have all rows, although {cause}");
                }
                text.push('\n');
            }
        }
        if text.is_empty() {
            return None;
        }
        let deletes = report.count(|it| it == KeyStatus::Orphaned);
        let limit = deletes.to_string();
        let mut words = vec!["--repair", "--delete-old-keys"];
        if may_be_shared || deletes > DEFAULT_MAX_DELETES {
            words.extend(["--max-deletes", limit.as_str()]);
        }
        let mut purpose = format!(
            "{LIVE_ROWS}; to delete the old keys, and then take a snapshot of their tables"
        );
        let old: u64 = report.tables.values().map(TableReport::old_key_count).sum();
        if deletes > old {
            let others = counted(deletes - old, "other key", "other keys");
            purpose += &format!(
                ", and to delete {others} without a row, unless consumers are meant to keep them"
            );
        }
        if may_be_shared {
            purpose += ", provided that no other connector writes to these topics";
        }
        text += JDBC_SINKS;
        text += &advice(&purpose, &self.verify(&self.options.tables, &words));
        text += &advice(KEEP_OLD_KEYS, &self.verify(&rekeyed, &["--dismiss"]));
        Some(text)
    }

    /// For the tables whose old keys were deleted. No comparison shows whether consumers have lost rows by that.
    fn second_snapshots(&self) -> String {
        let marked = self.outcome.marks.tables.iter();
        let marked = marked.filter(|it| it.has(MarkKind::DeletedRows));
        let mut tables = Vec::from_iter(marked.map(|it| &it.table));
        // With `migration.strategy=log`, the connector reports no marks.
        if tables.is_empty() {
            tables.extend(
                self.outcome
                    .repaired
                    .iter()
                    .flat_map(|it| &it.second_snapshots),
            );
        }
        let commands = Vec::from_iter(tables.iter().map(|it| self.snapshot(it, &["--wait"])));
        if commands.is_empty() {
            return String::new();
        }
        let purpose = "a consumer that reads an old key's tombstone after the row's new record may delete a live row; \
                       once all consumers have caught up, to take a second snapshot and clear the warning";
        advice(purpose, &commands.join("\n  "))
    }

    fn repair(&self) -> String {
        let mut tables = self.outcome.report.tables.values();
        let has_more = tables.any(|it| !it.repair.is_empty());
        let purpose = match &self.outcome.repaired {
            None if has_more => "to repair the topics",
            Some(done) if done.needed_deletes.is_some() || done.withheld_rows > 0 => {
                return self.withheld(done);
            }
            Some(done) if has_more && done.failures.is_empty() => {
                "to repair the keys that have been found since"
            }
            _ => return String::new(),
        };
        advice(purpose, &self.verify(&self.options.tables, &["--repair"]))
    }

    /// For the rows and deletes that need `--max-deletes`.
    fn withheld(&self, done: &Repaired) -> String {
        let allowing = |deletes: u64| {
            let more = ["--repair", "--max-deletes", &deletes.to_string()];
            self.verify(&self.options.tables, &more)
        };
        let mut text = String::new();
        if done.withheld_rows > 0 {
            let rows = counted(done.withheld_rows, "row was", "rows were");
            let purpose = format!(
                "{rows} not published; unless another connector writes the same keys to these topics"
            );
            text += &advice(&purpose, &allowing(0));
        }
        if let Some(needed) = done.needed_deletes {
            let keys = counted(needed, "key has", "keys have");
            let doubt = if done.may_be_shared {
                " in this database; unless another connector writes to these topics, or"
            } else {
                ", more than --max-deletes allows; unless"
            };
            let purpose = format!(
                "no delete was published: {keys} no row{doubt} consumers are meant to keep these rows"
            );
            text += &advice(&purpose, &allowing(needed));
        }
        text
    }

    fn refused_keys(&self) -> String {
        let mut text = String::new();
        let mut has_refused = false;
        for (name, table) in &self.outcome.report.tables {
            if !table.counts.contains_key(&KeyStatus::Orphaned) || table.repair.refused.is_empty() {
                continue;
            }
            if let Err(cause) = table.deletable_old_keys() {
                has_refused = true;
                if self.options.delete_old_keys && table.old_key_count() == 0 {
                    text += &format!(
                        "{}: --delete-old-keys does not apply: {cause}\n",
                        printable(name)
                    );
                }
            }
        }
        if has_refused {
            text += "for refused keys, see docs/verify-changes-reference.md#limits-of-a-repair\n";
        }
        text
    }

    /// For topics that lack records, where no comparison can tell what consumers have.
    fn snapshots(&self) -> String {
        let mut text = String::new();
        let mut of_rows = Vec::new();
        let mut of_keys = Vec::new();
        for (name, table) in &self.outcome.report.tables {
            let has_expired = table.counts.contains_key(&KeyStatus::Expired);
            if !has_expired && !table.has_lost_start {
                continue;
            }
            let doubt = (table.risks.unmarked_rows > 0).then_some(UNMARKED_ROWS);
            if let Some(harm) = table.risks.snapshot_harm().or(doubt) {
                text += &format!(
                    "{}: {harm}; resolve that before you take one, with or without --keys\n",
                    printable(name)
                );
                continue;
            }
            if has_expired {
                let names = table.snapshot_names.iter();
                of_rows.extend(names.map(|it| self.snapshot(it, &["--wait"])));
            }
            of_keys.push(self.snapshot(name, &["--keys", "FILE"]));
        }
        if !of_rows.is_empty() {
            text += &advice(
                "to publish the rows that have no record",
                &of_rows.join("\n  "),
            );
        }
        if !of_keys.is_empty() {
            let purpose = "consumers may keep rows whose records have expired; \
                           to remove deleted rows that a consumer still has, export its keys of the table to FILE, \
                           without those of any other database; then";
            text += &advice(purpose, &of_keys.join("\n  "));
        }
        text
    }

    /// For the marks that stay, unless the advised repair clears them.
    pub(super) fn marks(&self) -> String {
        let Outcome {
            marks,
            report,
            repaired,
            ..
        } = self.outcome;
        if let Some(failure) = &marks.failure {
            if marks.tables.is_empty() && report.verdict() == Verdict::Different {
                return format!(
                    "the connector has not confirmed this result, so no alert may follow: {failure}\n"
                );
            }
            if marks.tables.is_empty() && repaired.is_none() {
                return String::new();
            }
            return format!(
                "the connector has not confirmed this result, so its status may still report outdated topics: {failure}\n"
            );
        }
        let mut text = String::new();
        for marked in &marks.tables {
            let Some(subject) = report.subjects.get(&marked.table) else {
                continue;
            };
            let found = Vec::from_iter(
                subject
                    .entries
                    .iter()
                    .filter_map(|it| report.tables.get(it)),
            );
            let needs_repair = found
                .iter()
                .any(|it| it.count(KeyStatus::is_difference) > 0 || !it.repair.is_empty());
            if !needs_repair && !marked.awaits_snapshot && !marked.has(MarkKind::DeletedRows) {
                text += &self.mark(marked, &found, subject.snapshot);
            }
        }
        text
    }

    fn mark(
        &self,
        marked: &MarkedTable,
        found: &[&TableReport],
        snapshot: SnapshotEffect,
    ) -> String {
        let mut text = format!(
            "{} still counts as outdated: {}\n",
            printable(&marked.table),
            marked.explanation()
        );
        let selection = [table_expression(&marked.table)];
        if found.iter().all(|it| it.limits().is_empty()) {
            return text
                + &advice(
                    "it has changed since the comparison began; to compare it again",
                    &self.verify(&selection, &[]),
                );
        }
        if marked.has(MarkKind::StaleValues)
            && !marked.has(MarkKind::OldKeys)
            && found.iter().copied().any(cannot_prove_values)
        {
            text += &match snapshot {
                SnapshotEffect::Harmless => advice(
                    "to publish its rows again",
                    &self.snapshot(&marked.table, &["--wait"]),
                ),
                SnapshotEffect::ReplacesNull => format!(
                    "a snapshot clears its stale values; to keep NULL in it, first {}, restart the connector, \
                     and verify again\n",
                    null_defaults::remedies(self.connector).join(", and ")
                ),
                SnapshotEffect::Unsuitable => String::new(),
            };
        }
        text + &advice(
            "finally, to accept what remains, and stop reporting it as outdated",
            &self.verify(&selection, &["--dismiss"]),
        )
    }

    fn warning(&self) -> String {
        match &self.outcome.warning {
            Warning::Cleared => {
                "the connector's status no longer warns of missing changes\n".to_owned()
            }
            Warning::Stays(Some(failure)) => format!("the connector's warning stays: {failure}\n"),
            Warning::Stays(None) if !self.options.tables.is_empty() => advice(
                "to clear the connector's warning, compare all tables",
                &self.verify(&[], &[]),
            ),
            Warning::Stays(None) if self.outcome.report.verdict() == Verdict::PartlyVerified => {
                advice(
                    "finally, to accept what remains unverified, and clear the connector's warning",
                    &self.verify(&[], &["--dismiss"]),
                )
            }
            Warning::Stays(None) | Warning::None => String::new(),
        }
    }

    fn verify(&self, tables: &[String], more: &[&str]) -> String {
        let url = self.options.url.as_deref().map(without_password);
        let mut words = vec!["verify"];
        words.extend(tables.iter().flat_map(|table| ["--table", table]));
        words.extend(url.iter().flat_map(|url| ["--url", url]));
        words.extend_from_slice(more);
        command(self.config, &words)
    }

    fn snapshot(&self, table: &str, more: &[&str]) -> String {
        let url = self.options.url.as_deref().map(without_password);
        let expression = table_expression(table);
        let mut options = vec!["--table", &expression];
        options.extend(url.iter().flat_map(|url| ["--url", url]));
        options.extend_from_slice(more);
        let start = command(self.config, &["snapshot"]);
        // No option can follow the `--` before a file whose name begins with a hyphen.
        if start.contains(" -- ") {
            return command(self.config, &[&["snapshot"], &options[..]].concat());
        }
        let options = Vec::from_iter(options.into_iter().map(quoted));
        format!("{start} {}", options.join(" "))
    }
}

/// Whether only a snapshot can clear stale values, and the topic shows no other producer. Expired keys have
/// their own advice.
fn cannot_prove_values(table: &TableReport) -> bool {
    let has = |state: KeyStatus| table.counts.contains_key(&state);
    table.refusal.is_some()
        || (has(KeyStatus::Unordered) && !has(KeyStatus::Foreign) && !has(KeyStatus::Expired))
}

fn without_password(url: &str) -> String {
    let Some((credentials, address)) = url.rsplit_once('@') else {
        return url.to_owned();
    };
    let scheme = credentials.split_once("://").map_or("http", |it| it.0);
    format!("{scheme}://USER:PASSWORD@{address}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_has_no_password() {
        assert_eq!(
            without_password("https://a:b@c@host:1"),
            "https://USER:PASSWORD@host:1"
        );
        assert_eq!(without_password("host:1"), "host:1");
    }
}
