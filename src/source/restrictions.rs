//! Remembers what was hidden of each table with change events, and finds the tables that have lost it.
//!
//! Rules match names, and column lists and row filters belong to an OID, so a rename, a detach or a
//! replacement can shed them. The names are remembered, and the present rules are applied to them: a rule
//! that an operator removes from the file no longer matches the earlier name either, and so is no loss.
//! Transforms match the names of topics and fields, and are treated in the same way.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, Publication, Selection, Table, TableName};
use super::exclusions::Exclusions;
use super::hiding::{Hiding, TableProbe};
use super::possible_roots::{PossibleRoot, possible_roots};
use super::resolved::RuleNames;
use super::{RouteTable, is_change_table};
use crate::common::error::Failure;
use crate::config::internal::SourceConnector;
use crate::config::{ColumnRules, TableFilter};
use crate::postgres::Session;

/// The tables that 0.5.0 or earlier has listed, which did not record what transforms hide. Each OID has the
/// name of that time, if the offset had it.
pub(crate) type UnprobedTables = BTreeMap<u32, Option<TableName>>;

/// What an offset says of the tables as they were last listed.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastListing {
    pub(crate) restrictions: Vec<Restriction>,
    /// The published tables and partitions; `None` before the first listing.
    pub(crate) tables: Option<BTreeSet<u32>>,
    pub(crate) unprobed: UnprobedTables,
}

impl LastListing {
    pub(crate) fn exists(&self) -> bool {
        self.tables.is_some()
    }

    /// Gives a table a loss that lasts until a request accepts it, because its earlier name cannot be probed.
    pub(crate) fn add_unknown_rename(&mut self, oid: u32, label: &str) {
        self.restrictions.push(Restriction::Table(TableRestriction {
            oid,
            name: label.to_owned(),
            rule_names: vec![label.to_owned()],
            had_unknown_name: true,
            ..TableRestriction::default()
        }));
    }

    fn has(&self, oid: u32) -> bool {
        self.tables.as_ref().is_some_and(|it| it.contains(&oid))
    }

    /// The restrictions that tables have lost since.
    pub(crate) async fn losses(
        &self,
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
    ) -> Result<Vec<Loss>, Failure> {
        if !self.exists() {
            return Ok(Vec::new());
        }
        let catalog = Catalog::new(session);
        let publication = catalog.publication_of(connector).await?;
        let (selection, tables) = catalog.own_tables(&connector.tables).await?;
        let selected = (&selection, &tables[..]);
        let now = Restrictions::of(catalog, connector, routing, selected, &publication).await?;
        Ok(now.losses(&connector.routing.columns, self))
    }
}

/// What hides values. It is stored with the offset.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Restriction {
    Table(TableRestriction),
    /// Of a partitioned table whose partitions are sent under their own names, for those that it gains.
    Root {
        root: TableRestriction,
    },
    Exclusions(Exclusions),
}

/// What hides values of one table or partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TableRestriction {
    /// 0 if it only waits for another table of this name.
    oid: u32,
    name: String,
    /// The first is the name under which its rows were sent.
    rule_names: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    column_list: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    row_filter: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    named_columns: Option<NamedColumns>,
    /// The table was never seen under the roots in `rule_names`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_guess: bool,
    /// The name under which the transforms hid a column.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    transformed_as: Option<TableName>,
    /// See [`LastListing::add_unknown_rename`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    had_unknown_name: bool,
}

/// The columns that a rule or a transform hides by their names, so that a rename would show them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct NamedColumns {
    /// The OID of the table whose column numbers these are. A partition may number them differently.
    of: u32,
    columns: Vec<NumberedColumn>,
}

type NumberedColumn = (i16, String);

/// The earlier restrictions of another partition of the same root.
type Sibling<'e> = Vec<&'e TableRestriction>;

/// A selected table or partition, whether or not it is published.
#[derive(Debug, Clone)]
struct Part {
    restriction: TableRestriction,
    /// The OID and the columns of the selected table.
    selected_oid: u32,
    columns: Arc<[NumberedColumn]>,
    /// The OID and the name under which its rows are sent.
    sender: (u32, String),
    /// The selected table that it is or belongs to.
    selected: String,
    /// The OIDs of the tables that it is a partition of.
    ancestors: Vec<u32>,
    /// `None` without transforms.
    probe: Option<Arc<TableProbe>>,
    /// What the transforms hide of each of the `columns`.
    transformed: Vec<Hiding>,
}

/// A column that is hidden less than under its earlier names.
struct UnhiddenColumn {
    /// Its name, with the earlier one if that differs.
    label: String,
    by_transform: bool,
}

/// A restriction that a table or its predecessor had, and that it lacks now.
#[derive(Debug)]
pub(crate) struct Loss {
    /// The table under whose name its rows are sent.
    pub(crate) sender: u32,
    /// The table that would be added to the publication.
    selected: String,
    /// What to remember while the loss lasts.
    restriction: Restriction,
    /// What is lost, and how to restore it.
    cause: String,
    remedy: &'static str,
}

/// The present restrictions of the selected tables. Outbox tables are left out: their events must arrive.
#[derive(Debug, Clone, Default)]
pub(crate) struct Restrictions {
    parts: Vec<Part>,
    /// See [`Restriction::Root`].
    roots: Vec<Part>,
    /// All tables of the database.
    existing: HashSet<u32>,
    filter: TableFilter,
    exclusions: Exclusions,
    /// By the OID of a selected table.
    possible_roots: HashMap<u32, Vec<PossibleRoot>>,
}

impl Restrictions {
    pub(super) async fn of(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        routing: RouteTable,
        (selection, tables): (&Selection, &[Table]),
        publication: &Publication,
    ) -> Result<Self, Failure> {
        let filter = &connector.tables;
        let mut parts = Vec::new();
        let mut roots = Vec::new();
        let probes = TableProbe::of_tables(catalog, connector, routing, tables).await?;
        for table in tables.iter().filter(|it| it.listed_parent.is_none()) {
            let columns = table.columns.iter().map(|it| (it.number, it.name.clone()));
            let columns: Arc<[NumberedColumn]> = columns.collect();
            let part_of = |sender: &Table| {
                let mut part = Part {
                    restriction: TableRestriction {
                        oid: sender.oid,
                        name: sender.label(),
                        named_columns: None,
                        rule_names: RuleNames::of(sender, filter).into_names(),
                        column_list: publication.has_column_list(sender),
                        row_filter: publication.has_row_filter(sender),
                        transformed_as: None,
                        is_guess: false,
                        had_unknown_name: false,
                    },
                    selected_oid: table.oid,
                    columns: Arc::clone(&columns),
                    sender: (sender.oid, sender.label()),
                    selected: table.label(),
                    ancestors: sender.ancestors.clone(),
                    probe: probes.get(&table.oid).cloned(),
                    transformed: Vec::new(),
                };
                part.find_hidden(&connector.routing.columns, sender.configured_name(filter));
                part
            };
            let has_change_events =
                |it: &&Table| is_change_table(connector, routing, &it.configured_name(filter));
            let senders = table.selected_senders(filter, publication.via_root);
            for sender in senders.into_iter().filter(has_change_events) {
                let sent = part_of(sender);
                parts.extend(sender.with_partitions().map(|it| sent.for_partition(it)));
            }
            let partitioned = table.with_partitions();
            let partitioned = partitioned.filter(|it| it.partitioned && !publication.via_root);
            for root in partitioned.filter(has_change_events) {
                let mut part = part_of(root);
                // If the publication lists the partitions and not their root, a new one lacks their column
                // lists and row filters.
                let listed = table.leaves().filter(|it| it.ancestors.contains(&root.oid));
                let listed = Vec::from_iter(listed.filter(|_| !publication.selects(root)));
                let restriction = &mut part.restriction;
                restriction.column_list = listed.iter().any(|it| publication.has_column_list(it));
                restriction.row_filter = listed.iter().any(|it| publication.has_row_filter(it));
                roots.push(part);
            }
        }
        let selected = parts.iter().map(|part| part.selected.as_str());
        let exclusions = Exclusions::new(selection.excluded.clone(), selected);
        let can_hide = connector.routing.columns.can_hide()
            || publication
                .tables
                .values()
                .any(|it| it.has_row_filter || it.column_list.is_some())
            || parts.iter().chain(&roots).any(Part::is_transformed);
        let possible_roots = if can_hide {
            possible_roots(catalog, connector, publication, tables).await?
        } else {
            HashMap::new()
        };
        Ok(Self {
            exclusions,
            filter: filter.clone(),
            parts,
            roots,
            existing: selection.existing.clone(),
            possible_roots,
        })
    }

    /// The OIDs of the senders that hide all or a part of a column.
    pub(super) fn with_hidden_columns(&self, rules: &ColumnRules) -> HashSet<u32> {
        let hiding = self.parts.iter().filter(|part| part.hides_columns(rules));
        hiding.map(|part| part.sender.0).collect()
    }

    /// The columns of a table of which the transforms leave nothing.
    pub(super) fn hidden_by_transforms(&self, sender: u32) -> Vec<&str> {
        let Some(part) = self.parts.iter().find(|part| part.sender.0 == sender) else {
            return Vec::new();
        };
        let columns = part.columns.iter().zip(&part.transformed);
        let hidden = columns.filter(|(_, hiding)| **hiding == Hiding::All);
        hidden.map(|((_, name), _)| name.as_str()).collect()
    }

    pub(crate) fn losses(&self, rules: &ColumnRules, earlier: &LastListing) -> Vec<Loss> {
        let mut by_oid: HashMap<u32, Vec<&TableRestriction>> = HashMap::new();
        let mut by_name: HashMap<&String, Vec<&TableRestriction>> = HashMap::new();
        let mut roots = HashMap::new();
        let mut exclusions = Vec::new();
        for restriction in &earlier.restrictions {
            let restriction = match restriction {
                Restriction::Table(restriction) => restriction,
                Restriction::Root { root } => {
                    roots.insert(root.oid, root);
                    continue;
                }
                Restriction::Exclusions(earlier) => {
                    exclusions.push(earlier);
                    continue;
                }
            };
            by_oid.entry(restriction.oid).or_default().push(restriction);
            by_name
                .entry(&restriction.name)
                .or_default()
                .push(restriction);
        }
        let unlisted = self.unlisted_roots(earlier);
        let partitions = self.listed_partitions(earlier, &by_oid);
        let mut losses = Vec::new();
        for part in &self.parts {
            let now = &part.restriction;
            let found = [
                by_oid.get(&now.oid),
                by_name.get(&now.name),
                by_name.get(&part.selected),
            ];
            let found: BTreeSet<&TableRestriction> =
                found.into_iter().flatten().flatten().copied().collect();
            let known = losses.len();
            losses.extend(found.into_iter().filter_map(|it| part.loss(rules, it)));
            if losses.len() == known && !by_oid.contains_key(&now.oid) {
                let is_new = !earlier.has(now.oid);
                let siblings = part.ancestors.iter().find_map(|oid| partitions.get(oid));
                let certain = part.ancestors.iter().filter_map(|oid| roots.get(oid));
                let certain = certain.filter(|_| is_new).map(|root| {
                    let mut before = part.under(root);
                    // No record has the root's topic, so its other partitions are the better evidence.
                    if siblings.is_some() {
                        before.transformed_as = None;
                    }
                    before
                });
                let possible = unlisted.get(&part.selected_oid).copied();
                let possible = possible.into_iter().flatten();
                let mut before = certain.chain(possible.map(|root| part.possibly_under(root)));
                let loss = before.find_map(|before| part.loss(rules, &before));
                let siblings = siblings.filter(|_| is_new);
                losses.extend(loss.or_else(|| part.loss_beside(rules, siblings?)));
            }
            if let Some(Some(name)) = earlier.unprobed.get(&now.oid) {
                let before = TableRestriction {
                    transformed_as: Some(name.clone()),
                    ..now.clone()
                };
                losses.extend(part.loss(rules, &before));
            }
            let lost = |earlier: &&Exclusions| part.lost_exclusion(&self.filter, earlier);
            losses.extend(exclusions.iter().filter_map(lost));
        }
        losses
    }

    /// By root, the earlier restrictions of each known partition that is sent under its own name.
    fn listed_partitions<'e>(
        &self,
        earlier: &LastListing,
        by_oid: &HashMap<u32, Vec<&'e TableRestriction>>,
    ) -> HashMap<u32, Vec<Sibling<'e>>> {
        let mut partitions: HashMap<u32, Vec<Sibling<'e>>> = HashMap::new();
        for part in &self.parts {
            let oid = part.restriction.oid;
            let restrictions = by_oid.get(&oid);
            if part.sender.0 == oid && (earlier.has(oid) || restrictions.is_some()) {
                for root in &part.ancestors {
                    let sibling = restrictions.cloned().unwrap_or_default();
                    partitions.entry(*root).or_default().push(sibling);
                }
            }
        }
        partitions
    }

    /// The possible roots of the selected tables of which the `earlier` listing has no part.
    fn unlisted_roots(&self, earlier: &LastListing) -> HashMap<u32, &[PossibleRoot]> {
        let Some(listed) = &earlier.tables else {
            return HashMap::new();
        };
        let roots = self.possible_roots.iter();
        let mut roots: HashMap<_, _> = roots.map(|(oid, roots)| (*oid, &roots[..])).collect();
        for part in &self.parts {
            if listed.contains(&part.restriction.oid) {
                roots.remove(&part.selected_oid);
            }
        }
        roots
    }

    /// The earlier names of the tables that are not selected now. They are probed once the lists follow a rename.
    pub(crate) fn still_unprobed(&self, earlier: &LastListing) -> UnprobedTables {
        let mut unprobed = earlier.unprobed.clone();
        unprobed.retain(|oid, name| name.is_some() && self.existing.contains(oid));
        for part in &self.parts {
            unprobed.remove(&part.restriction.oid);
        }
        unprobed
    }

    /// What to remember instead of `earlier`. A loss that is not among `losses` is forgotten.
    pub(crate) fn to_remember(
        &self,
        rules: &ColumnRules,
        earlier: &LastListing,
        losses: &[Loss],
    ) -> Vec<Restriction> {
        let hiding = self.parts.iter().filter(|part| part.hides(rules));
        let hiding = hiding.map(|part| Restriction::Table(part.restriction.clone()));
        let mut kept: BTreeSet<Restriction> = hiding.collect();
        let hiding = self.roots.iter().filter(|root| root.hides(rules));
        kept.extend(hiding.map(|it| Restriction::Root {
            root: it.restriction.clone(),
        }));
        if !self.exclusions.is_empty() {
            kept.insert(Restriction::Exclusions(self.exclusions.clone()));
        }
        kept.extend(losses.iter().map(|loss| loss.restriction.clone()));
        let selected: HashSet<u32> = self.parts.iter().map(|it| it.restriction.oid).collect();
        let names = self
            .parts
            .iter()
            .flat_map(|it| [&it.restriction.name, &it.selected]);
        let names: HashSet<&String> = names.collect();
        let of_tables = earlier
            .restrictions
            .iter()
            .filter_map(|restriction| match restriction {
                Restriction::Table(restriction) => Some(restriction),
                Restriction::Root { .. } | Restriction::Exclusions(_) => None,
            });
        for before in of_tables.filter(|it| !names.contains(&it.name)) {
            let was_sender = before.rule_names.first() == Some(&before.name);
            if self.existing.contains(&before.oid) && !selected.contains(&before.oid) {
                kept.insert(Restriction::Table(before.clone()));
            } else if was_sender && (before.column_list || before.row_filter) {
                kept.insert(Restriction::Table(TableRestriction {
                    oid: 0,
                    ..before.clone()
                }));
            }
        }
        Vec::from_iter(kept)
    }
}

/// Whether a rule hides the column by its name. An include list hides it under any other name too.
fn is_named_by_rule(rules: &ColumnRules, names: &RuleNames, column: &str) -> bool {
    if !rules.can_hide() {
        return false;
    }
    let rule = names.rule(rules, column);
    let is_unlisted = !rule.is_shown && !rules.filter.include.is_empty();
    Hiding::of(&rule) > Hiding::Nothing && !is_unlisted
}

impl Part {
    /// Finds what is hidden while its rows are sent under this name.
    fn find_hidden(&mut self, rules: &ColumnRules, name: TableName) {
        self.restriction.transformed_as = Some(name);
        self.transformed = self.probe_as(rules, &self.restriction, self.column_names());
        if self.transformed.iter().all(|it| *it == Hiding::Nothing) {
            self.restriction.transformed_as = None;
        }
        // The offset needs only the columns that another name would show.
        let renamed = self.column_names().zip(&self.transformed);
        let renamed = renamed.map(|(name, hiding)| name.filter(|_| *hiding == Hiding::Nothing));
        let if_renamed = self.probe_as(rules, &self.restriction, renamed);
        let names = RuleNames::from_names(self.restriction.rule_names.clone());
        let named = self.columns.iter().enumerate().filter(|(at, (_, column))| {
            if_renamed[*at] < self.transformed[*at] || is_named_by_rule(rules, &names, column)
        });
        let columns = Vec::from_iter(named.map(|(_, column)| column.clone()));
        let of = self.selected_oid;
        self.restriction.named_columns =
            (!columns.is_empty()).then_some(NamedColumns { of, columns });
    }

    fn column_names(&self) -> impl Iterator<Item = Option<&str>> {
        self.columns.iter().map(|(_, name)| Some(name.as_str()))
    }

    /// [`TableProbe::hiding`] under the names of `table`.
    fn probe_as<'n>(
        &self,
        rules: &ColumnRules,
        table: &TableRestriction,
        columns: impl Iterator<Item = Option<&'n str>>,
    ) -> Vec<Hiding> {
        let (Some(probe), Some(name)) = (&self.probe, &table.transformed_as) else {
            return vec![Hiding::Nothing; self.columns.len()];
        };
        // A transform may give the name of an excluded column to another field.
        let names = RuleNames::from_names(table.rule_names.clone());
        let is_shown = |column: &&str| !rules.can_hide() || names.rule(rules, column).is_shown;
        let columns = Vec::from_iter(columns.map(|column| column.filter(is_shown)));
        probe.hiding(name, &columns)
    }

    /// Whether the transforms hide any of its columns.
    fn is_transformed(&self) -> bool {
        self.restriction.transformed_as.is_some()
    }

    /// The same for a partition whose rows are sent under its name.
    fn for_partition(&self, partition: &Table) -> Self {
        let mut part = self.clone();
        part.restriction.oid = partition.oid;
        part.restriction.name = partition.label();
        part.ancestors.clone_from(&partition.ancestors);
        part
    }

    fn hides(&self, rules: &ColumnRules) -> bool {
        self.restriction.row_filter || self.hides_columns(rules)
    }

    fn hides_columns(&self, rules: &ColumnRules) -> bool {
        let now = &self.restriction;
        let names = RuleNames::from_names(now.rule_names.clone());
        let is_hidden =
            |(_, column): &NumberedColumn| Hiding::of(&names.rule(rules, column)) > Hiding::Nothing;
        now.column_list
            || self.is_transformed()
            || (rules.can_hide() && self.columns.iter().any(is_hidden))
    }

    /// What would have hidden its values while its `root` was as last listed.
    fn under(&self, root: &TableRestriction) -> TableRestriction {
        let own_name = self.restriction.rule_names.iter().take(1);
        TableRestriction {
            rule_names: own_name.chain(&root.rule_names).cloned().collect(),
            ..root.clone()
        }
    }

    /// What hid its values if it was a partition of `root`.
    fn possibly_under(&self, root: &PossibleRoot) -> TableRestriction {
        let mut before = self.restriction.clone();
        before.rule_names.extend_from_slice(&root.rule_names);
        before.column_list = root.column_list;
        before.row_filter = root.row_filter;
        before.is_guess = true;
        before.transformed_as = self.probe.is_some().then(|| root.name.clone());
        before
    }

    /// The loss of a new partition of which the transforms hide less than of each of its `siblings`. A
    /// predicate sees only a partition's own topic, so this is how a transform applies to a whole root.
    fn loss_beside(&self, rules: &ColumnRules, siblings: &[Sibling<'_>]) -> Option<Loss> {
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

    fn loss(&self, rules: &ColumnRules, before: &TableRestriction) -> Option<Loss> {
        const RESTORE: &str = "give it one with ALTER PUBLICATION";
        let now = &self.restriction;
        let mut names = before.rule_names.join(" of ");
        let (what, remedy) = if before.row_filter && !now.row_filter {
            ("the row filter".to_owned(), RESTORE)
        } else if before.column_list && !now.column_list {
            ("the column list".to_owned(), RESTORE)
        } else if before.had_unknown_name {
            let remedy =
                "check the predicates against its present name and then request a snapshot";
            ("a transform with a predicate".to_owned(), remedy)
        } else {
            let column = self.unhidden_column(rules, before)?;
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
        Some(Loss {
            sender: *sender,
            selected: self.selected.clone(),
            restriction: Restriction::Table(TableRestriction {
                oid: now.oid,
                name: now.name.clone(),
                ..before.clone()
            }),
            cause,
            remedy,
        })
    }

    fn lost_exclusion(&self, filter: &TableFilter, earlier: &Exclusions) -> Option<Loss> {
        let now = &self.restriction;
        let is_partition = now.oid != self.selected_oid;
        let (name, kept) = earlier.lost_by(filter, now.oid, &now.name, is_partition)?;
        Some(Loss {
            sender: self.sender.0,
            selected: self.selected.clone(),
            restriction: Restriction::Exclusions(kept),
            cause: format!("{} has lost the exclusion that it had as {name}", now.name),
            remedy: "give it its earlier name again",
        })
    }

    fn unhidden_column(
        &self,
        rules: &ColumnRules,
        before: &TableRestriction,
    ) -> Option<UnhiddenColumn> {
        let now = &self.restriction;
        if before.rule_names == now.rule_names
            && before.named_columns == now.named_columns
            && before.transformed_as == now.transformed_as
        {
            return None;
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
        for (at, (number, name)) in self.columns.iter().enumerate() {
            let (earlier_name, transformed) = match earlier_names.get(number) {
                Some(earlier_name) => (*earlier_name, with_earlier_names[at]),
                None => (name, with_present_names[at]),
            };
            let hiding = Hiding::of(&present.rule(rules, name)).max(self.transformed[at]);
            let by_transform = hiding < transformed;
            if by_transform || hiding < Hiding::of(&earlier.rule(rules, earlier_name)) {
                let label = if earlier_name == name {
                    name.clone()
                } else {
                    format!("{name} (formerly {earlier_name})")
                };
                return Some(UnhiddenColumn {
                    label,
                    by_transform,
                });
            }
        }
        None
    }
}

impl Loss {
    /// Whether adding this table to the publication would publish the one with the loss.
    pub(super) fn withholds(&self, table: &Table) -> bool {
        self.sender == table.oid || self.selected == table.label()
    }

    /// The warning for a table that the publication lacks.
    pub(super) fn without_publication(&self) -> String {
        format!(
            "{}, so walpost does not add it to the publication; {}, or leave it out of the table lists, or \
             add it to the publication yourself",
            self.cause, self.remedy
        )
    }

    /// The warning for a published table.
    pub(crate) fn without_snapshot(&self) -> String {
        format!(
            "{}, so walpost takes no snapshot of it, although its new changes are published; {}, or leave it \
             out of the table lists, or publish all its rows with \"walpost snapshot\" and its exact name",
            self.cause, self.remedy
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Pattern;

    fn part(oid: u32, name: &str, row_filter: bool) -> Part {
        Part {
            restriction: TableRestriction {
                oid,
                name: name.to_owned(),
                rule_names: vec![name.to_owned()],
                column_list: false,
                row_filter,
                transformed_as: None,
                named_columns: None,
                is_guess: false,
                had_unknown_name: false,
            },
            selected_oid: oid,
            columns: Arc::from([(1, "id".to_owned()), (2, "ssn".to_owned())]),
            sender: (oid, name.to_owned()),
            selected: name.to_owned(),
            ancestors: Vec::new(),
            probe: None,
            transformed: vec![Hiding::Nothing; 2],
        }
    }

    /// Lists the tables with these columns excluded, and returns those with a loss.
    fn list(memory: &mut Vec<Restriction>, excluded: &str, parts: &[Part]) -> Vec<u32> {
        let mut rules = ColumnRules::default();
        rules.filter.exclude = vec![Pattern::new(excluded).unwrap()];
        let mut now = Restrictions {
            parts: parts.to_vec(),
            existing: parts.iter().map(|it| it.restriction.oid).collect(),
            ..Restrictions::default()
        };
        for part in &mut now.parts {
            part.find_hidden(&rules, TableName::default());
        }
        let earlier = LastListing {
            restrictions: std::mem::take(memory),
            tables: Some(BTreeSet::new()),
            ..LastListing::default()
        };
        let losses = now.losses(&rules, &earlier);
        *memory = now.to_remember(&rules, &earlier, &losses);
        losses.iter().map(|loss| loss.sender).collect()
    }

    #[test]
    fn a_rename_loses_a_rule_until_the_file_has_both_names_or_neither() {
        for excluded in ["s.(a|b).ssn", "s.b.ssn", "none"] {
            let memory = &mut Vec::new();
            assert!(list(memory, "s.a.ssn", &[part(1, "s.a", false)]).is_empty());
            let renamed = [part(1, "s.b", false), part(2, "s.a", false)];
            for _ in 0..2 {
                assert_eq!(list(memory, "s.a.ssn", &renamed), [1]);
            }
            assert!(list(memory, excluded, &renamed).is_empty(), "{excluded}");
        }
    }

    #[test]
    fn a_renamed_column_loses_its_rule_and_a_dropped_one_does_not() {
        let with = |oid: u32, number: i16, name: &str| Part {
            columns: Arc::from([(1, "id".to_owned()), (number, name.to_owned())]),
            ..part(oid, "s.a", false)
        };
        for (now, expected) in [
            (with(1, 2, "tax"), vec![1]),
            (with(1, 3, "tax"), vec![]),
            (with(2, 2, "tax"), vec![]),
        ] {
            for remedy in ["s.a.(ssn|tax)", "s.a.tax", "none"] {
                let memory = &mut Vec::new();
                list(memory, "s.a.ssn", &[with(1, 2, "ssn")]);
                let now = std::slice::from_ref(&now);
                for _ in 0..2 {
                    assert_eq!(list(memory, "s.a.ssn", now), expected);
                }
                assert!(list(memory, remedy, now).is_empty(), "{remedy}");
            }
        }
    }

    #[test]
    fn a_row_filter_waits_for_the_next_table_of_its_name() {
        for between in [Vec::new(), vec![part(1, "s.old", true)]] {
            let memory = &mut Vec::new();
            assert!(list(memory, "none", &[part(1, "s.a", true)]).is_empty());
            assert!(list(memory, "none", &between).is_empty());
            assert_eq!(list(memory, "none", &[part(2, "s.a", false)]), [2]);
            assert_eq!(list(memory, "none", &[part(3, "s.a", false)]), [3]);
            assert!(list(memory, "none", &[part(3, "s.a", true)]).is_empty());
        }
    }

    #[test]
    fn a_possible_root_counts_only_for_a_table_that_is_new_since_a_listing() {
        let mut rules = ColumnRules::default();
        rules.filter.exclude = vec![Pattern::new("s.root.ssn").unwrap()];
        let root = |name: &str, column_list| PossibleRoot {
            name: TableName::default(),
            rule_names: vec![name.to_owned()],
            column_list,
            row_filter: false,
        };
        for (root, listed, is_lost) in [
            (root("s.root", false), Some(vec![]), true),
            (root("s.other", true), Some(vec![]), true),
            (root("s.other", false), Some(vec![]), false),
            (root("s.root", false), Some(vec![1]), false),
            (root("s.root", false), None, false),
        ] {
            let mut now = Restrictions {
                parts: vec![part(1, "s.a", false)],
                possible_roots: HashMap::from([(1, vec![root])]),
                ..Restrictions::default()
            };
            let mut earlier = LastListing {
                restrictions: Vec::new(),
                tables: listed.map(BTreeSet::from_iter),
                ..LastListing::default()
            };
            let losses = now.losses(&rules, &earlier);
            assert_eq!(losses.len(), usize::from(is_lost), "{earlier:?}");
            // The loss outlasts its root.
            earlier.restrictions = now.to_remember(&rules, &earlier, &losses);
            now.possible_roots.clear();
            assert_eq!(now.losses(&rules, &earlier).len(), losses.len());
        }
    }

    #[test]
    fn an_unprobed_name_is_kept_only_for_an_existing_table_that_is_not_selected() {
        let now = Restrictions {
            parts: vec![part(1, "s.a", false)],
            existing: HashSet::from([1, 2]),
            ..Restrictions::default()
        };
        let earlier = LastListing {
            unprobed: (1..=3)
                .map(|oid| (oid, Some(TableName::default())))
                .collect(),
            ..LastListing::default()
        };
        let kept = now.still_unprobed(&earlier);
        assert_eq!(Vec::from_iter(kept.into_keys()), [2]);
    }

    #[test]
    fn a_dropped_table_with_only_rules_is_forgotten() {
        let memory = &mut Vec::new();
        list(
            memory,
            "s.a.ssn",
            &[part(1, "s.a", false), part(2, "s.b", false)],
        );
        assert_eq!(memory.len(), 1);
        list(memory, "s.a.ssn", &[]);
        assert!(memory.is_empty());
    }
}
