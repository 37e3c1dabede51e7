//! Decides whether an earlier mask, filter or exclusion no longer applies to a table, and words the warning.

use std::collections::HashMap;

use super::exclusions::Exclusions;
use super::hiding::Hiding;
use super::part::Part;
use super::stored::{Restriction, TableRestriction};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::config::{ColumnRules, TableFilter};
use crate::source::catalog::Table;
use crate::source::resolved::RuleNames;

const PAGE: &str = "docs/hide-columns.md#a-mask-or-filter-no-longer-applies";

/// The remedy after a lost listing. The warning adds the command that confirms the rules.
const CONFIRM_RULES: &str = "check that the table lists, column rules, transforms and publication \
                 still hide what they should";

/// The stored masks and filters of another partition of the same partitioned table.
pub(super) type Sibling<'e> = Vec<&'e TableRestriction>;

/// A mask, filter or exclusion that applied to a table, or to an earlier table of its name, and no longer applies.
#[derive(Debug)]
pub(crate) struct LostRestriction {
    /// The OID of the table under whose name the exposed rows are published.
    pub(crate) sender: u32,
    /// The `schema.table` whose addition to the publication would publish the exposed rows.
    selected: String,
    /// The earlier mask or filter, which stays in the offset until it is restored or an operator accepts its loss.
    pub(super) restriction: Restriction,
    /// The part of the warning that says which mask or filter no longer applies to which table.
    cause: String,
    remedy: &'static str,
    /// The columns that have certainly lost a rule or a transform.
    pub(super) columns: Vec<UnhiddenColumn>,
    /// If the connector stops before it publishes those columns, how to accept them instead.
    accept_advice: Option<String>,
}

/// A column that is masked less, or is no longer excluded, since the column or its table got another name.
#[derive(Debug, Clone)]
pub(super) struct UnhiddenColumn {
    pub(super) name: String,
    /// The column's name for the warning, followed by its earlier name if it was renamed.
    pub(super) label: String,
    /// How well it was hidden.
    pub(super) hiding: Hiding,
    pub(super) by_transform: bool,
}

impl LostRestriction {
    /// Whether the table's next change stops the connector, instead of being published.
    pub(crate) fn stops_connector(&self) -> bool {
        self.accept_advice.is_some()
    }

    /// Whether adding `table` to the publication would publish the values that are no longer hidden.
    pub(in crate::source) fn withholds(&self, table: &Table) -> bool {
        self.sender == table.oid || self.selected == table.label()
    }

    /// Returns the warning that a table is not added to the publication, because a mask or filter no longer
    /// applies.
    pub(in crate::source) fn without_publication(&self) -> Diagnostic {
        self.warning(format!(
            "{}, so walpost does not add it to the publication",
            self.cause
        ))
        .detail(
            "You can also leave it out of the table lists, or add it to the publication yourself.",
        )
    }

    /// Returns why the offset, which records the loss, must not be reset.
    pub(crate) fn without_reset(&self) -> Diagnostic {
        self.warning(self.cause.clone()).detail(
            "Only the stored offset records that, so after a reset the next snapshot would publish those values.",
        )
    }

    /// Returns the warning that a published table gets no snapshot, because a mask or filter no longer applies.
    pub(crate) fn without_snapshot(&self) -> Diagnostic {
        if let Some(advice) = &self.accept_advice {
            return self
                .warning(format!(
                    "{}, so walpost takes no snapshot of it, and stops at its next change",
                    self.cause
                ))
                .detail(format!("To publish the values instead, {advice}."));
        }
        if self.restriction.is_unknown() {
            // The text names no table, so that thousands of them share one warning.
            return self.warning(
                "the offset has lost its record of earlier masks and filters, so walpost takes no snapshot of \
                 the tables of that time and repairs none, although their new changes are published",
            );
        }
        self.warning(format!(
            "{}, so walpost takes no snapshot of it, although its new changes are published",
            self.cause
        ))
        .detail(
            "You can also leave it out of the table lists. A snapshot that you request by its exact name \
             publishes all its rows.",
        )
    }

    /// `summary` with the remedy that keeps the values hidden.
    fn warning(&self, summary: impl Into<String>) -> Diagnostic {
        let warning = Diagnostic::new(summary)
            .detail(format!("To keep the values hidden, {}.", self.remedy))
            .see(PAGE);
        if !self.restriction.is_unknown() {
            return warning;
        }
        warning.step(Step::walpost(
            "Only after that check, confirm the rules. These tables then get automatic snapshots like newly \
             selected ones",
            &["verify", "--dismiss", "--table", ".*"],
        ).manual())
    }
}

impl Part {
    /// Returns the loss that is assumed while the table's earlier restrictions are unknown.
    pub(super) fn unknown_loss(&self) -> LostRestriction {
        let now = &self.restriction;
        let (sender, label) = &self.sender;
        LostRestriction {
            sender: *sender,
            selected: self.selected.clone(),
            restriction: Restriction::Table(TableRestriction {
                oid: now.oid,
                name: now.name.clone(),
                rule_names: now.rule_names.clone(),
                is_unknown: true,
                ..TableRestriction::default()
            }),
            cause: format!(
                "{label} may have lost a mask or filter that the offset no longer records"
            ),
            remedy: CONFIRM_RULES,
            columns: Vec::new(),
            accept_advice: None,
        }
    }

    /// Returns a lost restriction if the transforms hide less of this new partition than of each of its `siblings`.
    /// A predicate sees only a partition's own topic, so only the siblings show that a transform is meant for the
    /// whole table.
    pub(super) fn loss_beside(
        &self,
        rules: &ColumnRules,
        siblings: &[Sibling<'_>],
    ) -> Option<LostRestriction> {
        let compare = |sibling: &&TableRestriction| {
            let before = TableRestriction {
                transformed_as: Some(sibling.transformed_as.clone()?),
                named_columns: sibling.named_columns.clone(),
                ..self.restriction.clone()
            };
            self.loss(rules, &before)
        };
        let mut losses = siblings.iter().map(|it| it.iter().find_map(compare));
        let first = losses.next()??;
        losses.all(|loss| loss.is_some()).then_some(first)
    }

    pub(super) fn loss(
        &self,
        rules: &ColumnRules,
        before: &TableRestriction,
    ) -> Option<LostRestriction> {
        const RESTORE: &str = "give it one in the publication";
        if before.is_unknown {
            return Some(self.unknown_loss());
        }
        let now = &self.restriction;
        let mut names = before.rule_names.join(" of ");
        let mut columns = self.unhidden_columns(rules, before);
        let (what, remedy) = if before.row_filter && !now.row_filter {
            ("the row filter".to_owned(), RESTORE)
        } else if before.column_list && !now.column_list {
            ("the column list".to_owned(), RESTORE)
        } else if before.had_unknown_name {
            let remedy =
                "check the predicates against its present name and then request a snapshot";
            ("a transform with a predicate".to_owned(), remedy)
        } else {
            let column = columns.first()?;
            let remedy = match &before.transformed_as {
                Some((schema, table)) if column.by_transform => {
                    names = format!("{schema}.{table}");
                    "extend the transforms and their predicates to its present name"
                }
                _ => "extend the column rules to its present name",
            };
            (format!("the rule for column {}", column.label), remedy)
        };
        let (sender, label) = &self.sender;
        let cause = if before.is_guess {
            format!(
                "{label} may be a detached partition, and then has lost {what} that it had as {names}"
            )
        } else if before.had_unknown_name {
            format!("{label} may have lost {what} by a rename during the upgrade of walpost")
        } else {
            format!("{label} has lost {what} that it or its predecessor had as {names}")
        };
        if before.is_guess {
            columns.clear();
        }
        let paths = Vec::from_iter(columns.iter().map(|it| format!("{label}.{}", it.name)));
        let accept_advice = (rules.mismatch.fails && !paths.is_empty()).then(|| {
            rules
                .mismatch
                .accept_advice(paths.iter().map(String::as_str))
        });
        Some(LostRestriction {
            sender: *sender,
            selected: self.selected.clone(),
            restriction: Restriction::Table(TableRestriction {
                oid: now.oid,
                name: now.name.clone(),
                ..before.clone()
            }),
            cause,
            remedy,
            columns,
            accept_advice,
        })
    }

    pub(super) fn lost_exclusion(
        &self,
        filter: &TableFilter,
        earlier: &Exclusions,
    ) -> Option<LostRestriction> {
        let now = &self.restriction;
        let is_partition = now.oid != self.selected_oid;
        let (name, kept) = earlier.lost_by(filter, now.oid, &now.name, is_partition)?;
        Some(LostRestriction {
            sender: self.sender.0,
            selected: self.selected.clone(),
            restriction: Restriction::Exclusions(kept),
            cause: format!("{} has lost the exclusion that it had as {name}", now.name),
            remedy: "give it its earlier name again",
            columns: Vec::new(),
            accept_advice: None,
        })
    }

    fn unhidden_columns(
        &self,
        rules: &ColumnRules,
        before: &TableRestriction,
    ) -> Vec<UnhiddenColumn> {
        let now = &self.restriction;
        if before.rule_names == now.rule_names
            && before.named_columns == now.named_columns
            && before.transformed_as == now.transformed_as
        {
            return Vec::new();
        }
        let earlier = RuleNames::from_names(before.rule_names.clone());
        let present = RuleNames::from_names(now.rule_names.clone());
        let named = before.named_columns.iter();
        let named = named.filter(|it| it.of == self.selected_oid);
        let earlier_names: HashMap<i16, &String> = named
            .flat_map(|it| &it.columns)
            .map(|(number, name)| (*number, name))
            .collect();
        // Another column may have taken an earlier name, and a row cannot have a name twice.
        let restored = self.columns.iter().map(|(number, name)| {
            let is_free = earlier_names.values().all(|it| *it != name);
            let earlier_name = earlier_names.get(number).copied();
            earlier_name.or(is_free.then_some(name)).map(String::as_str)
        });
        let with_earlier_names = self.probe_as(rules, before, restored);
        let with_present_names = self.probe_as(rules, before, self.column_names());
        let mut unhidden = Vec::new();
        for (at, (number, name)) in self.columns.iter().enumerate() {
            let (earlier_name, transformed) = match earlier_names.get(number) {
                Some(earlier_name) => (*earlier_name, with_earlier_names[at]),
                None => (name, with_present_names[at]),
            };
            let hiding = Hiding::of(&present.rule(rules, name)).max(self.transformed[at]);
            let by_transform = hiding < transformed;
            let earlier_hiding = Hiding::of(&earlier.rule(rules, earlier_name)).max(transformed);
            if hiding < earlier_hiding && !rules.mismatch.accepts(&now.rule_names, name) {
                let label = if earlier_name == name {
                    name.clone()
                } else {
                    format!("{name} (formerly {earlier_name})")
                };
                unhidden.push(UnhiddenColumn {
                    name: name.clone(),
                    label,
                    hiding: earlier_hiding,
                    by_transform,
                });
            }
        }
        unhidden
    }
}
