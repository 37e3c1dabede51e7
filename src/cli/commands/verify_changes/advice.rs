//! What to do after a comparison, in the order in which to do it. Operators paste these commands, so a snapshot
//! that would do harm is not printed.

use super::new_topic::NewTopics;
use super::output::Outcome;
use super::repair::Repaired;
use crate::cli::commands::printout::{Printout, command, command_with};
use crate::cli::commands::warning::Warning;
use crate::cli::delivery::VerifyChanges;
use crate::common::diagnostic::Step;
use crate::common::text::counted;
use crate::common::url::{split_credentials, split_scheme};
use crate::config::syntax::key_list::DEFAULT_MAX_DELETES;
use crate::config::{Config, SourceConnector, printable, table_expression};
use crate::observability::{KEEP_EVENTS, MarkKind, MarkedTable, REPEATS_EVENTS};
use crate::records::null_defaults;
use crate::verify::changes::{
    KeyStatus, RefusalCause, Report, SnapshotEffect, Subject, TableReport, Verdict,
};

const SHARED_TOPIC: &str = "some records could be another connector's, and a repair or a tombstone would then \
    delete or overwrite its live rows";
const ENABLE_HEADERS: &str = "to mark new records, set extended.headers.enabled=true and a distinct topic.prefix \
    in each connector that writes to these topics";
const OLDER_RECORDS: &str = "extended.headers.enabled is set, but older records lack the mark, as do those of a \
    connector without that property";
const ROW_FILTERS: &str = "several publications have a row filter for their table";
const UNMARKED_ROWS: &str =
    "a snapshot of the table would replace records that could be another connector's";
const LIVE_ROWS: &str = "A consumer that treats an old and a new key as one row sees live rows deleted until \
    the snapshot arrives.";
const JDBC_SINKS: &str = "If this connector unwraps its records, the tombstones of old keys can stop a JDBC sink, \
    or empty its table if it lags. See docs/change-events-records.md#jdbc-sinks";
const KEEP_OLD_KEYS: &str = "If the consumers were migrated too, the old keys can stay instead; walpost then cannot \
    delete them later, and each comparison that finds them brings the warning back.";
const NEW_TOPIC: &str = "The remedy is a new topic and a snapshot. The present topic then gets no more records, so \
    move its consumers to the new one, and let them start empty. Create that topic first, unless the connector \
    creates its topics. See docs/change-events-tables.md#a-new-topic";
const MOVES_WITHOUT_ROWS: &str = "its records move to the new topic too, but no incremental snapshot can publish its \
    existing rows there. To publish them, start once with snapshot.mode=always.";
const REPAIRED_ROWS: &str = "warning: a repair can mislead consumers that sum records or sort them by source.lsn; \
    see docs/change-events-records.md#consumers";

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

/// The steps after which the refused tables can be compared, and the refused keys repaired, each step once.
pub(super) fn refusal_steps(report: &Report) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let refusals = report
        .tables
        .values()
        .filter_map(|table| table.refusal.as_ref());
    let of_keys = report.tables.values().flat_map(|table| &table.repair.steps);
    for step in refusals
        .flat_map(|refusal| &refusal.message.steps)
        .chain(of_keys)
    {
        if steps.iter().all(|earlier| earlier.text != step.text) {
            steps.push(step.clone());
        }
    }
    steps
}

impl Advice<'_> {
    pub(super) fn all(&self) -> Printout {
        let mut out = Printout::default();
        self.risks(&mut out);
        for step in refusal_steps(&self.outcome.report) {
            out.step(step);
        }
        if !self.old_keys(&mut out) {
            self.repair(&mut out);
        }
        self.refused_keys(&mut out);
        self.snapshots(&mut out);
        self.second_snapshots(&mut out);
        self.marks(&mut out);
        self.warning(&mut out);
        let repaired = self.outcome.repaired.as_ref();
        if repaired.is_some_and(|done| done.rows + done.deletes > 0) {
            out.paragraph(REPAIRED_ROWS);
        }
        out
    }

    fn risks(&self, out: &mut Printout) {
        if let Some(remedy) = null_remedy(self.outcome, self.connector) {
            out.paragraph(&format!(
                "some rows have a NULL that the connector publishes as the column's default; to keep NULL, \
                 {remedy}, restart the connector, and verify again"
            ));
        }
        if let Some(risk) = shared_topic_risk(self.outcome, self.connector) {
            out.paragraph(&risk);
        }
    }

    /// Returns whether there are old keys to delete. Their command also repairs everything else.
    fn old_keys(&self, out: &mut Printout) -> bool {
        let report = &self.outcome.report;
        let mut may_be_shared = false;
        let mut rekeyed = Vec::new();
        for (name, table) in &report.tables {
            may_be_shared |= table.repair.may_be_shared || table.risks.unmarked_rows > 0;
            if let Ok(old) = table.deletable_old_keys() {
                may_be_shared |= old.may_be_shared;
                rekeyed.push(table_expression(name));
                let keys = counted(table.old_key_count(), "old key", "old keys");
                let mut text = format!("{}: its topic has {keys}", printable(name));
                if let Some(cause) = &table.without_snapshot {
                    text += &format!("; its snapshot will have all rows, although {cause}");
                }
                out.paragraph(&text);
            }
        }
        if rekeyed.is_empty() {
            return false;
        }
        let deletes = report.count(|state| state == KeyStatus::Orphaned);
        let limit = deletes.to_string();
        let mut words = vec!["--repair", "--delete-old-keys"];
        if may_be_shared || deletes > DEFAULT_MAX_DELETES {
            words.extend(["--max-deletes", limit.as_str()]);
        }
        let mut purpose =
            "To delete the old keys, and then take a snapshot of their tables".to_owned();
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
        out.step(self.verify(&purpose, &self.options.tables, &words));
        out.paragraph(LIVE_ROWS);
        out.paragraph(JDBC_SINKS);
        out.paragraph(KEEP_OLD_KEYS);
        out.alternative(&self.verify(
            "To keep them and clear the warning",
            &rekeyed,
            &["--dismiss"],
        ));
        true
    }

    /// For the tables whose old keys were deleted. No comparison shows whether consumers have lost rows by that.
    fn second_snapshots(&self, out: &mut Printout) {
        let marked = self.outcome.marks.tables.iter();
        let marked = marked.filter(|marked| marked.has(MarkKind::DeletedRows));
        let mut tables = Vec::from_iter(marked.map(|marked| &marked.table));
        // With `migration.strategy=log`, the connector reports no marks.
        if tables.is_empty() {
            let repaired = self.outcome.repaired.iter();
            tables.extend(repaired.flat_map(|done| &done.second_snapshots));
        }
        if tables.is_empty() {
            return;
        }
        out.paragraph(
            "A consumer that reads an old key's tombstone after the row's new record may delete a live row.",
        );
        let purpose =
            "Once all consumers have caught up, to take a second snapshot and clear the warning";
        let steps = tables
            .iter()
            .map(|table| self.snapshot(purpose, table, &["--wait"]));
        out.similar_steps(steps.collect());
    }

    fn repair(&self, out: &mut Printout) {
        let mut tables = self.outcome.report.tables.values();
        let has_more = tables.any(|table| !table.repair.is_empty());
        let purpose = match &self.outcome.repaired {
            None if has_more => "To repair the topics",
            Some(done) if done.needed_deletes.is_some() || done.withheld_rows > 0 => {
                return self.withheld(done, out);
            }
            Some(done) if has_more && done.failures.is_empty() => {
                "To repair the keys that have been found since"
            }
            _ => return,
        };
        out.step(self.verify(purpose, &self.options.tables, &["--repair"]));
    }

    /// For the rows and deletes that need `--max-deletes`.
    fn withheld(&self, done: &Repaired, out: &mut Printout) {
        let allowing = |purpose: &str, deletes: u64| {
            let more = ["--repair", "--max-deletes", &deletes.to_string()];
            self.verify(purpose, &self.options.tables, &more)
        };
        if done.withheld_rows > 0 {
            let rows = counted(done.withheld_rows, "row was", "rows were");
            out.paragraph(&format!("{rows} not published"));
            out.step(allowing(
                "Unless another connector writes the same keys to these topics",
                0,
            ));
        }
        if let Some(needed) = done.needed_deletes {
            let keys = counted(needed, "key has", "keys have");
            let (doubt, condition) = if done.may_be_shared {
                (
                    " in this database",
                    "Unless another connector writes to these topics, or",
                )
            } else {
                (", more than --max-deletes allows", "Unless")
            };
            out.paragraph(&format!("no delete was published: {keys} no row{doubt}"));
            let purpose = format!("{condition} consumers are meant to keep these rows");
            out.step(allowing(&purpose, needed));
        }
    }

    fn refused_keys(&self, out: &mut Printout) {
        let mut has_refused = false;
        for (name, table) in &self.outcome.report.tables {
            if !table.counts.contains_key(&KeyStatus::Orphaned) || table.repair.refused.is_empty() {
                continue;
            }
            if let Err(cause) = table.deletable_old_keys() {
                has_refused = true;
                if self.options.delete_old_keys && table.old_key_count() == 0 {
                    let name = printable(name);
                    out.paragraph(&format!(
                        "{name}: --delete-old-keys does not apply: {cause}"
                    ));
                }
            }
        }
        if has_refused {
            out.paragraph("for refused keys, see docs/recovery-reference.md#limits-of-a-repair");
        }
    }

    /// For topics that lack records, where no comparison can tell what consumers have.
    fn snapshots(&self, out: &mut Printout) {
        const OF_ROWS: &str = "To publish the rows that have no record";
        const OF_KEYS: &str = "Export the consumer's keys of the table to FILE, without those of any other database. Then";
        let mut of_rows = Vec::new();
        let mut of_keys = Vec::new();
        for (name, table) in &self.outcome.report.tables {
            let has_expired = table.counts.contains_key(&KeyStatus::Expired);
            if !has_expired && !table.has_lost_start {
                continue;
            }
            let doubt = (table.risks.unmarked_rows > 0).then_some(UNMARKED_ROWS);
            if let Some(harm) = table.risks.snapshot_harm().or(doubt) {
                out.paragraph(&format!(
                    "{}: {harm}; resolve that before you take one, with or without --keys",
                    printable(name)
                ));
                continue;
            }
            if has_expired && !table.repair.needs_snapshot {
                let names = table.snapshot_names.iter();
                of_rows.extend(names.map(|name| self.snapshot(OF_ROWS, name, &["--wait"])));
            }
            of_keys.push(self.snapshot(OF_KEYS, name, &["--keys", "FILE"]));
        }
        out.similar_steps(of_rows);
        if !of_keys.is_empty() {
            out.paragraph(
                "consumers may keep rows whose records have expired; a snapshot of their keys removes the \
                 deleted rows that a consumer still has",
            );
            out.similar_steps(of_keys);
        }
    }

    /// For the records that no repair can remove.
    fn new_topics(&self, needed: &NewTopics<'_>, out: &mut Printout) {
        if needed.tables.is_empty() {
            return;
        }
        for (table, cause) in &needed.causes {
            out.paragraph(&format!("{}: {cause}.", printable(table)));
        }
        out.paragraph(NEW_TOPIC);
        if needed.replaces_null {
            out.paragraph(&format!(
                "The snapshot publishes a column's default in place of NULL. To keep NULL, also {}.",
                null_defaults::remedies(self.connector).join(", and ")
            ));
        }
        for table in &needed.without_snapshot {
            out.paragraph(&format!("{}: {MOVES_WITHOUT_ROWS}", printable(table)));
        }
        out.similar_steps(needed.settings(self.connector));
        let purpose = "Restart the process. Once the connector streams";
        let snapshots = needed
            .tables
            .iter()
            .map(|table| self.snapshot(purpose, table, &["--wait"]).once_streaming());
        out.similar_steps(snapshots.collect());
        let marked = Vec::from_iter(
            self.outcome
                .marks
                .tables
                .iter()
                .filter(|marked| needed.tables.contains(marked.table.as_str()))
                .filter(|marked| self.outcome.report.subjects.contains_key(&marked.table))
                .map(|marked| table_expression(&marked.table)),
        );
        if !marked.is_empty() {
            let purpose = "To keep the present topic instead, and stop reporting it as outdated";
            out.alternative(&self.verify(purpose, &marked, &["--dismiss"]));
        }
    }

    /// For the marks that stay, unless the advised repair clears them, and for the tables that need new topics.
    pub(super) fn marks(&self, out: &mut Printout) {
        let needed = NewTopics::of(self.outcome);
        self.new_topics(&needed, out);
        let Outcome {
            marks,
            report,
            repaired,
            ..
        } = self.outcome;
        if let Some(failure) = &marks.failure {
            let consequence = if marks.tables.is_empty() && report.verdict() == Verdict::Different {
                "no alert may follow"
            } else if marks.tables.is_empty() && repaired.is_none() {
                return;
            } else {
                "its status may still report outdated topics"
            };
            let place = format!("the connector has not confirmed this result, so {consequence}");
            return out.diagnostic(failure.diagnostic().within(&place));
        }
        for marked in &marks.tables {
            let Some(subject) = report.subjects.get(&marked.table) else {
                continue;
            };
            if needed.tables.contains(marked.table.as_str()) {
                continue;
            }
            let entries = subject.entries.iter();
            let found = Vec::from_iter(entries.filter_map(|name| report.tables.get(name)));
            let needs_repair = found
                .iter()
                .any(|table| table.count(KeyStatus::is_difference) > 0 || !table.repair.is_empty());
            if !needs_repair && !marked.awaits_snapshot && !marked.has(MarkKind::DeletedRows) {
                self.mark(marked, &found, subject, out);
            }
        }
    }

    fn mark(
        &self,
        marked: &MarkedTable,
        found: &[&TableReport],
        subject: &Subject,
        out: &mut Printout,
    ) {
        out.paragraph(&format!(
            "{} still counts as outdated: {}",
            printable(&marked.table),
            marked.explanation()
        ));
        let selection = [table_expression(&marked.table)];
        if subject.is_event_log && found.iter().any(|table| table.refusal.is_some()) {
            out.alternative(&self.verify(KEEP_EVENTS, &selection, &["--dismiss"]));
            if marked.has(MarkKind::StaleValues)
                && matches!(subject.snapshot, SnapshotEffect::Harmless)
            {
                out.paragraph(REPEATS_EVENTS);
                out.alternative(&self.snapshot(
                    "Only if consumers can bear that",
                    &marked.table,
                    &["--wait"],
                ));
            }
            return;
        }
        if found.iter().all(|table| table.limits().is_empty()) {
            let purpose = "It has changed since the comparison began. To compare it again";
            return out.step(self.verify(purpose, &selection, &[]));
        }
        if found
            .iter()
            .any(|table| table.is_refused_for(RefusalCause::LacksPrivilege))
        {
            let purpose = "Once the role has the privilege, to repair the topic";
            out.step(self.verify(purpose, &selection, &["--repair"]));
        } else if found
            .iter()
            .any(|table| table.is_refused_for(RefusalCause::LacksOperations))
        {
            let purpose = "Once the publication has those operations, to repair the topic";
            out.step(self.verify(purpose, &selection, &["--repair"]));
        } else if marked.has(MarkKind::StaleValues)
            && !marked.has(MarkKind::OldKeys)
            && found.iter().copied().any(cannot_prove_values)
        {
            match subject.snapshot {
                SnapshotEffect::Harmless => {
                    out.step(self.snapshot("To publish its rows again", &marked.table, &["--wait"]));
                }
                SnapshotEffect::ReplacesNull => out.paragraph(&format!(
                    "a snapshot clears its stale values; to keep NULL in it, first {}, restart the connector, \
                     and verify again",
                    null_defaults::remedies(self.connector).join(", and ")
                )),
                SnapshotEffect::Unsuitable => {}
            }
        }
        self.dismissal(
            "accept what remains, and stop reporting it as outdated",
            &selection,
            out,
        );
    }

    /// Offers `--dismiss`, as the last step if there are others.
    fn dismissal(&self, effect: &str, tables: &[String], out: &mut Printout) {
        let opening = if out.steps.is_empty() {
            "To"
        } else {
            "Finally, to"
        };
        out.alternative(&self.verify(&format!("{opening} {effect}"), tables, &["--dismiss"]));
    }

    fn warning(&self, out: &mut Printout) {
        match &self.outcome.warning {
            Warning::Cleared => {
                out.paragraph("the connector's status no longer warns of missing changes")
            }
            Warning::Stays(Some(failure)) => {
                out.diagnostic(failure.diagnostic().within("the connector's warning stays"));
            }
            Warning::Stays(None) if !self.options.tables.is_empty() => {
                let purpose = "To clear the connector's warning, compare all tables";
                out.step(self.verify(purpose, &[], &[]));
            }
            Warning::Stays(None) if self.outcome.report.verdict() == Verdict::PartlyVerified => {
                let effect = "accept what remains unverified, and clear the connector's warning";
                self.dismissal(effect, &[], out);
            }
            Warning::Stays(None) | Warning::None => {}
        }
    }

    fn verify(&self, purpose: &str, tables: &[String], more: &[&str]) -> Step {
        let url = self.options.url.as_deref().map(without_password);
        let mut words = vec!["verify"];
        words.extend(tables.iter().flat_map(|table| ["--table", table]));
        words.extend(url.iter().flat_map(|url| ["--url", url]));
        words.extend_from_slice(more);
        command(self.config, purpose, &words)
    }

    fn snapshot(&self, purpose: &str, table: &str, more: &[&str]) -> Step {
        let url = self.options.url.as_deref().map(without_password);
        let expression = table_expression(table);
        let mut options = vec!["--table", &expression];
        options.extend(url.iter().flat_map(|url| ["--url", url]));
        options.extend_from_slice(more);
        // No option can follow the `--` before a file whose name begins with a hyphen.
        let files = self
            .config
            .connectors
            .first()
            .map(|connector| self.config.definition.files_of(connector));
        if files.is_some_and(|files| files.connector.starts_with('-')) {
            return command(
                self.config,
                purpose,
                &[&["snapshot"], &options[..]].concat(),
            );
        }
        command_with(self.config, purpose, &["snapshot"], &options)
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
    let (scheme, rest) = split_scheme(url);
    let (Some(_), address) = split_credentials(rest) else {
        return url.to_owned();
    };
    format!("{}://USER:PASSWORD@{address}", scheme.unwrap_or("http"))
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
        assert_eq!(
            without_password("a:b://c@host:1"),
            "http://USER:PASSWORD@host:1"
        );
        assert_eq!(without_password("host:1"), "host:1");
    }
}
