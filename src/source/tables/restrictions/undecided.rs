//! The columns that nobody has decided on: how they are left out of records, and the lines that decide on them.
//!
//! A first start accepts the columns that exist. After that, these are undecided: a new column of a table that hides
//! one, a new column with a name that another table hides, a hidden column that no rule matches any more, and a column
//! that its mask or truncation does not hide. A wildcard in the accept list accepts only new columns.
//!
//! A copy and a restored dump leave no trace in the catalog, so a harmless new column is undecided too. Most are
//! harmless, so the column is left out and the stream continues: a snapshot can add a missing column, whereas a
//! published value cannot be taken back. The connector stops instead if a key, the router or a transform needs the
//! column.
//!
//! An undecided column is stored like a hidden one, so that it stays undecided under any later name. Only the file ends
//! that, and the start that finds the column accepted marks the topic as outdated. Removing a rule decides nothing,
//! because an older file looks the same. A column outside `column.include.list` is stored as hidden too. Its exact name
//! in that list is a decision, unless something else has hidden it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::current::{ListedTable, Restrictions};
use super::hiding::is_included;
use super::judge::Judge;
use super::loss::{Cause, keep_table_hidden};
use super::seen::SeenTable;
use super::stored::LastListing;
use super::usage::Usage;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::table::Oid;
use crate::common::text::some_of;
use crate::config::{ColumnMismatch, SourceConnector};
use crate::offset::{Doubt, HiddenNames, Treatment};
use crate::source::RouteTable;
use crate::source::resolved::{ResolvedTable, RuleNames};
use crate::source::row::Relation;

const PAGE: &str = "docs/change-events-tables.md#undecided-columns";

/// How many columns a summary describes. The settings name all of them.
const DESCRIBED_COLUMNS: usize = 5;

/// By the OID of each table that has some, the names of the columns that are left out.
pub(crate) type LeftOutColumns = HashMap<Oid, Vec<String>>;

#[derive(Debug, Clone)]
pub(super) struct UndecidedColumn {
    pub(super) name: String,
    /// The `schema.table` by which a rule matches it in all partitions.
    pub(super) table: String,
    pub(super) doubt: Doubt,
    pub(super) usage: Option<Usage>,
}

impl UndecidedColumn {
    fn path(&self) -> String {
        format!("{}.{}", self.table, self.name)
    }

    fn describe(&self) -> String {
        let cause = match &self.doubt {
            Doubt::WasHidden(_) => "is no longer hidden".to_owned(),
            Doubt::Renamed(name) => format!("was hidden as {name}"),
            Doubt::MayBeRenamed(name) | Doubt::TookAcceptedName(name) => {
                format!("may be the hidden column {name}")
            }
            Doubt::Unfit => "is not hidden by its mask or truncation".to_owned(),
            Doubt::MayBeUnlisted => "may have been outside a column list".to_owned(),
            Doubt::New => "is new in a table that hides another".to_owned(),
            Doubt::MayReplace(name) => {
                format!("may have the values of the dropped hidden column {name}")
            }
            Doubt::HiddenElsewhere(table) => {
                format!("has the name of the hidden {table}.{}", self.name)
            }
        };
        format!("column {} {cause}", self.path())
    }
}

/// The names by which a command leaves out the same columns as the connector.
#[derive(Default)]
pub(crate) struct ColumnDecisions {
    /// `None` if the offset was not read, or nothing is hidden.
    names: Option<HiddenNames>,
}

impl ColumnDecisions {
    pub(crate) fn new(
        connector: &SourceConnector,
        earlier: &LastListing,
        listed: &Restrictions,
    ) -> Self {
        if !earlier.is_read() || listed.tables.is_empty() {
            return Self::default();
        }
        let mut names = earlier.names_at_start(connector, listed);
        // A command reads present rows, so no waiting change needs the earlier names.
        names.follow(connector, listed);
        Self {
            names: names.hides_anything().then_some(names),
        }
    }

    /// For the `names` of a running connector.
    pub(crate) fn of_stream(names: &HiddenNames) -> Self {
        Self {
            names: names.hides_anything().then(|| names.clone()),
        }
    }

    /// Takes the undecided columns of the table `oid` out of the records. Returns whether it has any.
    pub(crate) fn leave_out(
        &self,
        connector: &SourceConnector,
        routing: RouteTable,
        oid: Oid,
        relation: &Relation,
        table: &mut ResolvedTable,
    ) -> bool {
        let Some(names) = &self.names else {
            return false;
        };
        let seen = SeenTable::of_relation(connector, routing, oid, relation, table);
        let columns = left_out_of(connector, names, &seen);
        table.leave_out(relation, &columns);
        !columns.is_empty()
    }
}

/// Returns the names of the undecided columns of `seen`, unless the strategy publishes them.
pub(super) fn left_out_of(
    connector: &SourceConnector,
    names: &HiddenNames,
    seen: &SeenTable,
) -> Vec<String> {
    match Judge::new(connector, names).cause(seen) {
        Some(Cause::Columns(columns)) if connector.routing.columns.mismatch.fails => {
            columns.into_iter().map(|column| column.name).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the warning for the `undecided` columns of the `listed` tables.
pub(super) fn warning(
    connector: &SourceConnector,
    undecided: &[(&ListedTable, Vec<UndecidedColumn>)],
    listed: &Restrictions,
    earlier: &LastListing,
) -> Diagnostic {
    let mut columns = Vec::new();
    let mut unreviewed = BTreeSet::new();
    for (ListedTable { seen, .. }, own) in undecided {
        columns.extend_from_slice(own);
        for (number, name) in &seen.catalog {
            if earlier
                .unreviewed
                .contains(&(seen.oid, number.unsigned_abs()))
                && seen
                    .shown_columns()
                    .any(|(column, _)| column.name == *name && !column.is_accepted)
                && own.iter().all(|column| column.name != *name)
            {
                unreviewed.insert(seen.path(name));
            }
        }
    }
    let mut problem = describe(connector, &columns, Some(listed));
    if !unreviewed.is_empty() {
        let instruction = format!(
            "Or, to publish the values, set this instead. It also names {}, which only a wildcard has accepted, \
             because the snapshot publishes all columns",
            some_of(&unreviewed, DESCRIBED_COLUMNS)
        );
        unreviewed.extend(columns.iter().map(UndecidedColumn::path));
        let paths = unreviewed.iter().map(String::as_str);
        problem.steps.pop();
        let mismatch = &connector.routing.columns.mismatch;
        problem = problem.step(mismatch.accept_step(&instruction, paths));
    }
    problem
        .within("walpost leaves out undecided columns")
        .detail(
            "Their tables keep streaming without them, and get no automatic snapshot or repair. Put one of these \
             lines into the connector file, and restart walpost.",
        )
}

/// Returns the warning for the published columns that `column.include.list` has only by their former names.
pub(super) fn renamed_out_of_list(
    connector: &SourceConnector,
    names: &HiddenNames,
    listed: &Restrictions,
) -> Option<Diagnostic> {
    let mut renamed = BTreeMap::new();
    for seen in listed.with_output().map(|table| &table.seen) {
        let earlier = names.tables.get(seen.label());
        let Some(earlier) = earlier.filter(|earlier| earlier.oid == seen.oid) else {
            continue;
        };
        let table = RuleNames::from_names(seen.names.clone());
        for (former, remembered) in &earlier.columns {
            if remembered.treatment == Treatment::Published
                && !seen.has(former)
                && is_included(connector, &table, former)
                && let Some(number) = remembered.number
                && let Some((_, name)) = seen.catalog.iter().find(|(other, _)| *other == number)
                && !is_included(connector, &table, name)
            {
                renamed.insert(seen.path(name), seen.path(former));
            }
        }
    }
    if renamed.is_empty() {
        return None;
    }
    let causes = renamed
        .iter()
        .map(|(path, former)| format!("column {path} was published as {former}"));
    let include = &connector.routing.columns.filter.include;
    let value = ColumnMismatch::extended(include, renamed.keys().map(String::as_str));
    let step = Step::setting(
        "Or, to publish the values again, set this instead",
        "column.include.list",
        &value,
    );
    let problem = Diagnostic::new(some_of(causes, DESCRIBED_COLUMNS))
        .within("walpost leaves out renamed columns that column.include.list lacks");
    let former: Vec<String> = renamed.into_values().collect();
    let problem = keep_columns_hidden(connector, problem, &former, Some(listed));
    Some(problem.step(step.manual()).see(PAGE))
}

/// Returns why the `columns` are undecided, with the line that hides them and the line that publishes them. If some
/// stop the connector, it covers only those.
pub(super) fn describe(
    connector: &SourceConnector,
    columns: &[UndecidedColumn],
    listed: Option<&Restrictions>,
) -> Diagnostic {
    let mut columns = columns.to_vec();
    let fails = connector.routing.columns.mismatch.fails;
    if fails && columns.iter().any(|column| column.usage.is_some()) {
        columns.retain(|column| column.usage.is_some());
    }
    // Partitions share the paths of their root.
    columns.sort_by_key(UndecidedColumn::path);
    columns.dedup_by_key(|column| column.path());
    let causes = columns.iter().map(UndecidedColumn::describe);
    let mut problem = Diagnostic::new(some_of(causes, DESCRIBED_COLUMNS));
    for column in columns.iter().take(DESCRIBED_COLUMNS) {
        problem = explain(problem, column);
    }
    let paths: Vec<String> = columns.iter().map(UndecidedColumn::path).collect();
    let mut keyed_tables: Vec<&str> = columns
        .iter()
        .filter(|column| column.usage == Some(Usage::Key))
        .map(|column| column.table.as_str())
        .collect();
    keyed_tables.dedup();
    problem = if keyed_tables.is_empty() {
        keep_columns_hidden(connector, problem, &paths, listed)
    } else {
        keep_table_hidden(connector, problem, &keyed_tables)
    };
    let mismatch = &connector.routing.columns.mismatch;
    let accepted = paths.iter().map(String::as_str);
    problem
        .step(mismatch.accept_step("Or, to publish the values, set this instead", accepted))
        .see(PAGE)
}

fn explain(mut problem: Diagnostic, column: &UndecidedColumn) -> Diagnostic {
    let path = column.path();
    if let Some(usage) = column.usage {
        let user = match usage {
            Usage::Key => "the key of its records has it",
            Usage::Router => "the Event Router reads it",
            Usage::Transform => "a transform reads it",
        };
        problem = problem.detail(format!(
            "The column {path} cannot be left out, because {user}."
        ));
    }
    match &column.doubt {
        Doubt::TookAcceptedName(hidden) => problem.detail(format!(
            "The accept list has {path} for an earlier column, so to publish the values, also take {hidden} out of \
             the rules."
        )),
        Doubt::MayReplace(hidden) => problem.detail(format!(
            "Since {hidden} was dropped, no wildcard accepts a new column of {}. Your decision on {path} ends that.",
            column.table
        )),
        Doubt::Unfit => problem.detail(format!(
            "The rule for {path} does not apply to its type, or a truncation takes the place of its mask."
        )),
        _ => problem,
    }
}

fn keep_columns_hidden(
    connector: &SourceConnector,
    problem: Diagnostic,
    paths: &[String],
    listed: Option<&Restrictions>,
) -> Diagnostic {
    const INSTRUCTION: &str = "Keep the values hidden";
    let lists = &connector.routing.columns.filter;
    if lists.include.is_empty() {
        let value = ColumnMismatch::extended(&lists.exclude, paths.iter().map(String::as_str));
        return problem.step(Step::setting(INSTRUCTION, "column.exclude.list", &value));
    }
    let Some(listed) = listed else {
        return problem.detail("To keep the values hidden, leave them out of column.include.list.");
    };
    // An entry that matches one of the paths is replaced by the other columns that it matches.
    let mut kept = Vec::new();
    let mut added = Vec::new();
    for entry in &lists.include {
        let mut matched = Vec::new();
        for seen in listed.tables.iter().map(|table| &table.seen) {
            for column in &seen.columns {
                if entry.matches_column(&seen.names, &column.name) {
                    matched.push(seen.path(&column.name));
                }
            }
        }
        if paths
            .iter()
            .any(|path| matched.contains(path) || entry.matches(path))
        {
            added.extend(matched.into_iter().filter(|path| !paths.contains(path)));
        } else {
            kept.push(entry.clone());
        }
    }
    added.sort_unstable();
    added.dedup();
    let value = ColumnMismatch::extended(&kept, added.iter().map(String::as_str));
    problem.step(Step::setting(INSTRUCTION, "column.include.list", &value))
}
