//! One table under whose name rows are published, with what would be hidden of it.

use super::hiding::{Hiding, by_transforms, is_coarsened, is_named_by_rule};
use super::undecided::UndecidedColumn;
use super::usage::Usage;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::offset::{Doubt, Treatment};
use crate::source::catalog::{Publication, Table};
use crate::source::resolved::{ColumnRule, ResolvedTable};
use crate::source::row::{Relation, TableFacts};
use crate::source::{RouteTable, TableRouting};

#[derive(Debug, Clone, Default)]
pub(crate) struct SeenTable {
    pub(super) oid: Oid,
    /// The `schema.table` names by which rules match it: its own, and then those of its roots.
    pub(super) names: Vec<String>,
    pub(super) output: Output,
    pub(super) columns: Vec<SeenColumn>,
    /// The number and the name of each column in the catalog, which may be migrations ahead of `columns`. It is empty
    /// if the table is gone.
    pub(super) catalog: Vec<(i16, String)>,
    /// The generated columns that the stream lacks.
    pub(super) unsent: Vec<String>,
    /// `None` unless the publication was looked up.
    pub(super) membership: Option<Membership>,
    /// It may be a detached partition. Only a listing under `column.rule.mismatch.strategy=warn` finds that out.
    pub(super) may_be_detached: bool,
    /// The `columns` are from the same moment as the `catalog`.
    pub(super) is_listed: bool,
    pub(super) is_named_by_rule: bool,
    pub(super) has_change_events: bool,
    /// Its change events would have no values, because `column.include.list` names none of its columns.
    pub(super) has_no_listed_column: bool,
}

/// Which of a table's columns can reach Kafka.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Output {
    /// As change events or in dead letters.
    #[default]
    AnyColumn,
    /// Those that the router names.
    RoutedColumns,
    Nothing,
}

#[derive(Debug, Clone)]
pub(super) struct SeenColumn {
    pub(super) name: String,
    /// `None` if `column.include.list` has no column of the table, which says nothing about its values.
    pub(super) treatment: Option<Treatment>,
    pub(super) is_outside_include_list: bool,
    pub(super) by_transform: Hiding,
    pub(super) is_key: bool,
    /// A list of the columns to publish has its name.
    pub(super) is_chosen: bool,
    /// The accept list has its exact name.
    pub(super) is_accepted: bool,
    /// Nothing hides a part of it but a transform that coarsens dates.
    pub(super) is_coarsened: bool,
    /// Its mask or truncation does not hide it, and the file does not accept that.
    pub(super) is_unfit: bool,
    pub(super) usage: Option<Usage>,
    /// Why it is left out. Only [`SeenTable::without`] sets this.
    pub(super) doubt: Option<Doubt>,
}

/// How the publication has a table now.
#[derive(Debug, Clone, Default)]
pub(super) struct Membership {
    pub(super) is_published: bool,
    pub(super) column_list: Option<Vec<String>>,
    pub(super) row_filter: Option<SeenFilter>,
    /// Its `relreplident`, if the publication has updates or deletes.
    pub(super) identity: Option<char>,
    /// See [`Publication::has_only_inserts_and_updates`].
    pub(super) has_only_inserts_and_updates: bool,
    /// Its quoted name, if the publication can give it a column list or a row filter.
    pub(super) restrictable: Option<String>,
    /// The publication names the table itself.
    pub(super) is_named: bool,
}

#[derive(Debug, Clone)]
pub(super) struct SeenFilter {
    /// The transaction that set it.
    pub(super) since: Xid,
    /// That transaction also created or renamed the table, so the table has never had its name without the filter.
    pub(super) came_with_name: bool,
    /// It is read only where it is stored, because that needs a lock.
    pub(super) condition: Option<String>,
}

impl Membership {
    pub(super) fn of(table: &Table, publication: &Publication) -> Self {
        let member = publication.tables.get(&table.oid);
        let with_list = member.filter(|_| publication.has_column_list(table));
        let with_filter = member.filter(|_| publication.has_row_filter(table));
        let is_restrictable = !publication.name.is_empty()
            && !publication.all_tables
            && publication.schemas.is_empty();
        Self {
            is_published: publication.has(table),
            column_list: with_list.and_then(|it| it.column_list.clone()),
            row_filter: with_filter.map(|member| SeenFilter {
                since: member.xid,
                came_with_name: member.xid == table.renamed.0,
                condition: None,
            }),
            identity: publication.needs_identity.then_some(table.identity),
            has_only_inserts_and_updates: publication.has_only_inserts_and_updates(),
            restrictable: is_restrictable.then(|| table.qualified()),
            is_named: member.is_some(),
        }
    }
}

impl SeenTable {
    /// For the `relation` of the stream or of a snapshot. That of an incremental snapshot lacks the table's `oid`.
    pub(super) fn of_relation(
        connector: &SourceConnector,
        routing: RouteTable,
        oid: Oid,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Self {
        let names = table.rule_names.clone();
        let facts = Some(&table.facts);
        Self {
            oid,
            catalog: table.numbered_columns.clone(),
            unsent: table.unsent.iter().map(|it| it.name.clone()).collect(),
            ..Self::new(connector, routing, relation, facts, &table.rules, names)
        }
    }

    /// `rules` has one for each column of `relation`.
    pub(super) fn new(
        connector: &SourceConnector,
        routing: RouteTable,
        relation: &Relation,
        facts: Option<&TableFacts>,
        rules: &[ColumnRule],
        names: Vec<String>,
    ) -> Self {
        let routing = routing(connector, &relation.name);
        // A transform may give the name of an excluded column to another field.
        let transformed = by_transforms(connector, &routing, relation, facts, |at| {
            !rules[at].is_shown
        });
        let if_unnamed = if transformed.contains(&Hiding::All) {
            by_transforms(connector, &routing, relation, facts, |_| true)
        } else {
            transformed.clone()
        };
        let lists = &connector.routing.columns.filter;
        let has_change_events = matches!(routing, TableRouting::ChangeEvents(_));
        let is_table_listed = lists.include.is_empty() || rules.iter().any(|rule| rule.is_shown);
        let mismatch = &connector.routing.columns.mismatch;
        let unfit = match (&routing, facts) {
            (TableRouting::ChangeEvents(probes), Some(facts)) if mismatch.fails => {
                (probes.unfit)(connector, relation, facts, rules)
            }
            _ => Vec::new(),
        };
        let mut columns = Vec::new();
        for (at, (column, rule)) in relation.columns.iter().zip(rules).enumerate() {
            let is_coarsened = has_change_events
                && Hiding::of(rule).max(transformed[at]) == Hiding::Nothing
                && is_coarsened(connector, column);
            let by_transform = if is_coarsened {
                Hiding::Part
            } else {
                transformed[at]
            };
            let hiding = Hiding::of(rule).max(by_transform);
            let mut included = lists.include.iter();
            columns.push(SeenColumn {
                name: column.name.clone(),
                treatment: is_table_listed.then(|| hiding.treatment()),
                is_outside_include_list: !rule.is_shown && !lists.include.is_empty(),
                by_transform,
                is_coarsened,
                is_unfit: unfit.contains(&at) && !mismatch.accepts_column(&names, &column.name),
                usage: Usage::of(connector, &routing, relation, facts, at),
                doubt: None,
                is_key: column.key && relation.replica_identity != b'f',
                is_accepted: mismatch.accepts_exactly(&names, &column.name),
                is_chosen: if_unnamed[at] > transformed[at]
                    || included.any(|it| it.spells_column(&names, &column.name)),
            });
        }
        let is_dropped = !columns.is_empty() && transformed.iter().all(|it| *it == Hiding::All);
        let output = match routing {
            _ if is_dropped || connector.reads_only_signals(&relation.name) => Output::Nothing,
            TableRouting::Filtered | TableRouting::Unrouted(_) => Output::Nothing,
            TableRouting::Routed(_) if connector.errors.letters_in_use().is_none() => {
                Output::RoutedColumns
            }
            TableRouting::Routed(_) | TableRouting::ChangeEvents(_) => Output::AnyColumn,
        };
        Self {
            oid: relation.oid,
            is_named_by_rule: output == Output::AnyColumn
                && is_table_listed
                && is_named_by_rule(connector, &names),
            has_change_events,
            has_no_listed_column: has_change_events && !is_table_listed && !rules.is_empty(),
            names,
            output,
            columns,
            ..Self::default()
        }
    }

    /// The table as its records show it while the `undecided` columns are left out.
    pub(super) fn without(&self, undecided: &[UndecidedColumn]) -> Self {
        let mut seen = self.clone();
        for column in &mut seen.columns {
            if let Some(found) = undecided.iter().find(|found| found.name == column.name) {
                column.treatment = Some(Treatment::Unlisted);
                column.is_coarsened = false;
                column.doubt = Some(found.doubt.clone());
            }
        }
        seen
    }

    /// Its own `schema.table`.
    pub(super) fn label(&self) -> &String {
        &self.names[0]
    }

    /// The `schema.table.column` by which a rule matches `column` in all partitions.
    pub(super) fn path(&self, column: &str) -> String {
        format!("{}.{column}", self.names.last().unwrap_or(self.label()))
    }

    pub(super) fn column(&self, name: &str) -> Option<&SeenColumn> {
        self.columns.iter().find(|it| it.name == name)
    }

    /// Whether its rows have the column `name`, or lack it only because it is generated.
    pub(super) fn has(&self, name: &str) -> bool {
        self.column(name).is_some() || self.unsent.iter().any(|it| it == name)
    }

    pub(super) fn number_in_catalog(&self, name: &str) -> Option<i16> {
        let found = self.catalog.iter().find(|(_, other)| other == name);
        found.map(|(number, _)| *number)
    }

    pub(super) fn is_published(&self) -> bool {
        self.membership.as_ref().is_some_and(|it| it.is_published)
    }

    /// The columns of which records have all or a part.
    pub(super) fn shown_columns(&self) -> impl Iterator<Item = (&SeenColumn, Treatment)> {
        let columns = self.columns.iter();
        let columns = columns.filter_map(|column| Some((column, column.treatment?)));
        columns.filter(|(column, treatment)| column.is_unfit || *treatment < Treatment::Hidden)
    }
}
