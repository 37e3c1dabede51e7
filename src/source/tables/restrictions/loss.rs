//! Why a table must not be published as it is, and how to decide on it.

use super::current::ListedTable;
use super::seen::SeenTable;
use super::undecided::{self, UndecidedColumn};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::config::{ColumnMismatch, SourceConnector};
use crate::offset::{Doubt, ExcludedTable, HiddenNames, RowFilter, Treatment};
use crate::postgres::identifier;
use crate::source::catalog::Table;
use crate::source::publication::in_transaction;
use crate::source::publication::updates::narrowing_step;

const TABLES_PAGE: &str = "docs/hide-columns.md#a-mask-or-filter-no-longer-applies";

#[derive(Debug, Clone)]
pub(super) enum Cause {
    Columns(Vec<UndecidedColumn>),
    Exclusion(ExcludedTable),
    /// The table is new, and `column.include.list` names none of its columns.
    NoListedColumn,
    RowFilter(RowFilter),
    /// The slot has changes from a time without the row filter. They precede this LSN, if that is known.
    UnfilteredChanges(Option<Lsn>),
    /// The offset has lost its record of the table's restrictions.
    Unconfirmed,
}

impl Cause {
    pub(super) fn skips_rows(&self) -> bool {
        match self {
            Self::Exclusion(excluded) => excluded.is_copy,
            _ => matches!(self, Self::NoListedColumn),
        }
    }

    /// The columns without which the table can be published, if nothing else speaks against it.
    pub(super) fn left_out(&self, connector: &SourceConnector) -> Option<&[UndecidedColumn]> {
        let Self::Columns(columns) = self else {
            return None;
        };
        let are_unused = columns.iter().all(|column| column.usage.is_none());
        (connector.routing.columns.mismatch.fails && are_unused).then_some(columns.as_slice())
    }
}

/// A table that would publish what nobody has decided on.
#[derive(Debug, Clone)]
pub(crate) struct LostRestriction {
    /// The OID of the table under whose name the rows are published.
    pub(crate) sender: Oid,
    /// The `schema.table` whose addition to the publication would publish the rows.
    selected: String,
    pub(super) cause: Cause,
    /// The cause, and the ways to decide.
    problem: Diagnostic,
    fails: bool,
    pub(super) urgency: Urgency,
}

/// When a loss that a listing has found stops the connector, apart from the table's next change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    AtOnce,
    /// The publication lacks the table.
    IfAdded,
    /// A snapshot or a recovery would read this outbox, although the publication lacks it.
    AtStart,
    /// A detached partition usually gets no further change, and a migration may still attach an empty table, or add a
    /// table with its filter.
    Never,
}

impl LostRestriction {
    pub(super) fn new(
        connector: &SourceConnector,
        names: &HiddenNames,
        seen: &SeenTable,
        cause: Cause,
    ) -> Self {
        Self {
            sender: seen.oid,
            selected: seen.label().clone(),
            problem: describe(connector, names, seen, &cause),
            fails: connector.routing.columns.mismatch.fails && !matches!(cause, Cause::Unconfirmed),
            cause,
            urgency: Urgency::AtOnce,
        }
    }

    pub(super) fn of_listed(
        connector: &SourceConnector,
        names: &HiddenNames,
        table: &ListedTable,
        cause: Cause,
    ) -> Self {
        let seen = &table.seen;
        let is_detached = names.is_detached(seen);
        let awaits_publication =
            matches!(cause, Cause::RowFilter(_)) || names.had_column_list(seen);
        let urgency = if is_detached || cause.skips_rows() {
            Urgency::Never
        } else if seen.is_published() {
            Urgency::AtOnce
        } else if table.is_outbox && awaits_publication {
            Urgency::AtStart
        } else if awaits_publication {
            Urgency::Never
        } else {
            Urgency::IfAdded
        };
        Self {
            selected: table.selected.clone(),
            urgency,
            ..Self::new(connector, names, seen, cause)
        }
    }

    /// Whether none of the table's changes is published until the file decides. The next one stops the connector,
    /// unless the stream [skips its rows](Self::skips_rows).
    pub(crate) fn awaits_decision(&self) -> bool {
        self.fails
    }

    /// Whether it is a copy of an excluded table, or a new one without a listed column. No consumer has any of its rows
    /// yet, so the stream may skip them.
    pub(crate) fn skips_rows(&self) -> bool {
        self.cause.skips_rows()
    }

    pub(in crate::source::tables) fn is_unconfirmed(&self) -> bool {
        matches!(self.cause, Cause::Unconfirmed)
    }

    /// Whether nothing speaks against the table but the names of its columns.
    pub(super) fn may_be_copy(&self) -> bool {
        let is_elsewhere = |it: &UndecidedColumn| matches!(it.doubt, Doubt::HiddenElsewhere(_));
        matches!(&self.cause, Cause::Columns(columns) if columns.iter().all(is_elsewhere))
    }

    /// Whether adding `table` to the publication would publish the values.
    pub(in crate::source) fn withholds(&self, table: &Table) -> bool {
        self.sender == table.oid || self.selected == table.label()
    }

    /// Returns the warning that the table is not added to the publication.
    pub(in crate::source) fn without_publication(&self) -> Diagnostic {
        self.with_effect("so walpost does not add the table to the publication")
    }

    /// Returns why the offset, which records the loss, must not be reset.
    pub(crate) fn without_reset(&self) -> Diagnostic {
        self.with_effect("and after a reset of the offset, a snapshot would publish those values")
    }

    /// Returns the warning that a published table gets no snapshot.
    pub(crate) fn without_snapshot(&self) -> Diagnostic {
        if self.fails && self.skips_rows() {
            return self.with_effect("so walpost publishes none of its rows");
        }
        if self.fails {
            return self.with_effect(
                "so walpost takes no snapshot of the table, and stops before its next change",
            );
        }
        if self.is_unconfirmed() {
            return self.with_effect(
                "so walpost takes no snapshot of the tables of that time and repairs none, although their \
                 new changes are published",
            );
        }
        self.with_effect(
            "so walpost takes no snapshot of the table, although its new changes are published",
        )
        .detail("A snapshot that you request by the table's exact name publishes all its rows.")
    }

    /// Returns the warning that the table's changes are published under `warn`.
    pub(crate) fn published_anyway(&self) -> Diagnostic {
        let problem = self.problem.clone();
        problem.within("hidden values are being published")
    }

    /// Returns the error for the first of the `losses`. If that is about columns, it names those of all tables.
    pub(crate) fn stop(connector: &SourceConnector, losses: &[&Self]) -> Option<Failure> {
        let first = losses.first()?;
        let mut problem = first.problem.clone();
        if losses.len() > 1 && matches!(first.cause, Cause::Columns(_)) {
            let mut columns: Vec<UndecidedColumn> = Vec::new();
            for loss in losses {
                if let Cause::Columns(own) = &loss.cause {
                    columns.extend_from_slice(own);
                }
            }
            problem = undecided::describe(connector, &columns, None);
        }
        let problem = problem.within(ColumnMismatch::STOPS);
        Some(Failure::of(Class::Config, problem).coded(LogCode::ColumnRuleMismatch))
    }

    fn with_effect(&self, effect: &str) -> Diagnostic {
        let mut problem = self.problem.clone();
        problem.summary = format!("{}, {effect}", problem.summary);
        problem
    }
}

fn describe(
    connector: &SourceConnector,
    names: &HiddenNames,
    seen: &SeenTable,
    cause: &Cause,
) -> Diagnostic {
    let mismatch = &connector.routing.columns.mismatch;
    let label = seen.label();
    match cause {
        Cause::Columns(columns) => {
            let mut problem = undecided::describe(connector, columns, None);
            // Waiting changes would still have the column, so this helps only a table that is not published yet.
            if !seen.is_published() && names.had_column_list(seen) {
                let steps = restore_steps(connector, names, seen, None);
                if !steps.is_empty() {
                    // They take the place of the line that hides the columns.
                    let acceptance = problem.steps.pop();
                    problem.steps = steps.into_iter().chain(acceptance).collect();
                }
            }
            problem
        }
        Cause::Exclusion(excluded) => of_exclusion(connector, seen, excluded),
        Cause::NoListedColumn => {
            let problem = Diagnostic::new(format!("column.include.list names no column of the new table {label}"));
            let names: Vec<&str> = seen.names.iter().map(String::as_str).collect();
            let listed = ColumnMismatch::extended(&connector.routing.columns.filter.include, []);
            let root = ColumnMismatch::expression(seen.names.last().unwrap_or(label));
            let instruction = "Or, to publish all its columns, set this instead";
            let publish = Step::setting(instruction, "column.include.list", &format!("{listed},{root}[.].*"));
            keep_table_hidden(connector, problem, &names)
                .step(publish.manual())
                .see("docs/change-events-tables.md#withheld-tables")
        }
        Cause::RowFilter(filter) => {
            let mut problem = Diagnostic::new(format!("{label} has lost its row filter"));
            let steps = restore_steps(connector, names, seen, Some(filter));
            if steps.is_empty() {
                let condition = filter.condition.as_deref();
                problem = problem.detail(format!(
                    "Give it its filter in publication \"{}\" again{}.",
                    connector.publication.name,
                    condition.map_or_else(String::new, |it| format!(", which was {it}"))
                ));
            }
            problem = problem.steps(steps);
            if seen.is_published() {
                problem = with_skip(connector, problem, None);
            }
            let accept = mismatch.accept_advice([label.as_str()]);
            problem
                .caveat(format!("If you have removed the filter on purpose, {accept} instead."))
                .see(TABLES_PAGE)
        }
        Cause::UnfilteredChanges(before) => {
            let summary = format!("{label} has waiting changes that may have been written without its row filter");
            let accept = mismatch.accept_advice([label.as_str()]);
            with_skip(connector, Diagnostic::new(summary), *before)
                .caveat(format!("If they may be published, {accept} instead."))
                .see(TABLES_PAGE)
        }
        // The text names no table, so that thousands of them share one warning.
        Cause::Unconfirmed => Diagnostic::new("the offset has lost its record of earlier masks and filters")
            .detail("Check that the table lists, column rules, transforms and publication still hide what they should.")
            .step(Step::walpost(
                "Only after that check, confirm the rules. These tables then get automatic snapshots like newly \
                 selected ones",
                &["verify", "--dismiss", "--table", ".*"],
            ).manual())
            .see(TABLES_PAGE),
    }
}

fn of_exclusion(
    connector: &SourceConnector,
    seen: &SeenTable,
    excluded: &ExcludedTable,
) -> Diagnostic {
    let label = seen.label().as_str();
    let table = &excluded.name;
    let problem = Diagnostic::new(if excluded.is_copy {
        format!("{label} was created with exactly the columns of the excluded table {table}")
    } else if excluded.oid == seen.oid {
        format!("{label} has lost the exclusion that it had as {table}")
    } else {
        format!("{label} may be the excluded table {table}")
    });
    let mismatch = &connector.routing.columns.mismatch;
    keep_table_hidden(connector, problem, &[label])
        .step(mismatch.accept_step("Or, to publish the table, set this instead", [label]))
        .see(TABLES_PAGE)
}

/// Adds the way to publish nothing of the tables with these `labels`.
pub(super) fn keep_table_hidden(
    connector: &SourceConnector,
    problem: Diagnostic,
    labels: &[&str],
) -> Diagnostic {
    match connector
        .tables
        .removal_step("Keep the table hidden", labels)
    {
        Some(step) => problem.step(step),
        None => problem.detail("To keep the table hidden, leave it out of table.include.list."),
    }
}

/// The statements that give the table its column list and its row `filter` again. There are none if that is not
/// possible, or could make Postgres reject the table's updates and deletes.
fn restore_steps(
    connector: &SourceConnector,
    names: &HiddenNames,
    seen: &SeenTable,
    filter: Option<&RowFilter>,
) -> Vec<Step> {
    let Some(membership) = &seen.membership else {
        return Vec::new();
    };
    let Some(table) = &membership.restrictable else {
        return Vec::new();
    };
    let mut steps = Vec::new();
    let mut identity = membership.identity;
    if connector.change_events.is_none() && membership.has_only_inserts_and_updates {
        steps.push(narrowing_step(&connector.publication.name, false));
        identity = None;
    }
    let mut statements = Vec::new();
    let mut member = format!("ONLY {table}");
    let earlier = names.earlier(seen);
    let listed = earlier.iter().find(|it| it.has_column_list).map(|earlier| {
        let is_listed = |name: &String| {
            let known = earlier.columns.get(name);
            known.is_some_and(|it| it.treatment != Treatment::Unlisted)
        };
        let columns = seen.columns.iter();
        let columns = columns.filter(|it| it.is_key || is_listed(&it.name));
        Vec::from_iter(columns.map(|it| it.name.clone()))
    });
    if let Some(columns) = membership.column_list.clone().or(listed) {
        if columns.is_empty() || identity == Some('f') {
            return Vec::new();
        }
        let columns = Vec::from_iter(columns.iter().map(|it| identifier(it)));
        member = format!("{member} ({})", columns.join(", "));
    }
    if let Some(filter) = filter {
        let Some(condition) = &filter.condition else {
            return Vec::new();
        };
        if identity.is_some() && identity != filter.identity {
            if filter.identity != Some('f') {
                return Vec::new();
            }
            statements.push(format!("ALTER TABLE {table} REPLICA IDENTITY FULL"));
        }
        member = format!("{member} WHERE ({condition})");
    }
    let publication = identifier(&connector.publication.name);
    if membership.is_named {
        statements.push(format!(
            "ALTER PUBLICATION {publication} DROP TABLE ONLY {table}"
        ));
    }
    statements.push(format!(
        "ALTER PUBLICATION {publication} ADD TABLE {member}"
    ));
    steps.extend(in_transaction(
        "As the owner of the publication and the table, hide its values again",
        statements,
    ));
    steps
}

/// Adds the steps that skip the changes before the LSN `before`, and publish what the row filter passes.
fn with_skip(
    connector: &SourceConnector,
    mut problem: Diagnostic,
    before: Option<Lsn>,
) -> Diagnostic {
    problem = problem.detail(
        "Postgres does not filter waiting changes again, so the steps skip the waiting changes of all tables, \
         and then publish the rows that still exist.",
    );
    let set = |instruction: &str, lsn: &str| {
        Step::walpost_with_operands(instruction, &["offsets", "set"], &[lsn]).manual()
    };
    problem = match before {
        Some(lsn) => problem.step(set("Skip the waiting changes", &lsn.to_string())),
        None => problem
            .step(Step::sql(
                "Look up the server's LSN",
                "SELECT pg_current_wal_lsn()",
            ))
            .step(set(
                "Skip the waiting changes, with that value in place of LSN",
                "LSN",
            )),
    };
    problem.step(if connector.change_events.is_some() {
        let instruction = "Start walpost. Once the connector streams and has finished its snapshots, publish what was skipped";
        Step::walpost(instruction, &["verify", "--repair"]).once_streaming()
    } else {
        Step::walpost("Publish what was skipped", &["recover"])
    })
}
