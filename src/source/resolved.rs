//! A table with everything that decides on its records. The stream, both snapshots and the commands take
//! its key and the `column.*` rules from here, so that they cannot differ in what they hide.
//!
//! A partition is selected by its root, so the root's rules apply too. They come from the catalog and from the
//! offset, because a partition may be detached while its changes wait. The offset keeps a lost root until it
//! has passed those changes.
//!
//! The former root's rules also apply to the changes after a detach, but only until the connector restarts.

use super::catalog::{Catalog, Description, Hints, LooseKey, Publication, Table, text_type};
use super::publication::updates::PublishedUpdates;
use super::row::{PgTypeKind, Relation, TableFacts};
use super::stream::facts::StreamFacts;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::table::{Oid, TableName};
use crate::config::{ColumnRules, Pattern, SourceConnector, TableFilter};
use crate::offset::{Own, Ownership};
use crate::postgres::Session;
use crate::postgres::row::Column;

#[derive(Clone, Default)]
pub(crate) struct ResolvedTable {
    pub(crate) facts: TableFacts,
    /// For each column of the relation.
    pub(crate) rules: Vec<ColumnRule>,
    pub(crate) unsent: Vec<UnsentColumn>,
    /// The name and type OID of each column that the table has now. Empty if the table is gone, or if queries
    /// do not see its migration yet.
    pub(crate) catalog_columns: Vec<(String, Oid)>,
    /// The `attnum` and name of those columns, without the generated ones that the relation lacks.
    pub(crate) numbered_columns: Vec<(i16, String)>,
    /// The `schema.table` names under which the rules have matched: its own, and then those of its roots.
    pub(crate) rule_names: Vec<String>,
    /// The table or its key is gone, and neither the WAL nor another table says what the key was.
    pub(crate) is_key_unknown: bool,
    /// Set if the index that provides its key does not tell all rows apart.
    pub(crate) loose_key: Option<LooseKey>,
    /// The stream has the rows of its partitions under its name.
    pub(crate) is_partitioned: bool,
    /// `None` if a NULL payload counts as the committed one. Reading this needs a session.
    pub(crate) published_updates: Option<PublishedUpdates>,
}

/// A generated column that the relation lacks.
#[derive(Clone)]
pub(crate) struct UnsentColumn {
    pub(crate) name: String,
    /// The lists would let it into the value.
    pub(crate) is_shown: bool,
    /// It belongs to the key of change events.
    pub(crate) is_key: bool,
}

/// What the `column.*` properties say of one column.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ColumnRule {
    /// The lists let it into the value.
    pub(crate) is_shown: bool,
    pub(crate) mask: Option<usize>,
    pub(crate) truncate: Option<usize>,
    /// The `schema.table.column` by which a list or a mask means to hide it. A root's name is preferred, so
    /// that its partitions share one message.
    pub(crate) hidden_as: Option<String>,
    /// In a snapshot of change events, the name under which its type is propagated.
    pub(crate) snapshot_type: Option<String>,
}

/// The `schema.table` names under which rules match a table's columns: its own, and then those of the
/// tables that it is a partition of.
pub(crate) struct RuleNames {
    names: Vec<String>,
    /// Possible roots of a dropped or detached table. Their rules can hide a column, but not include one.
    guessed: Vec<String>,
}

impl ResolvedTable {
    /// `ownership` knows the roots of partitions that were dropped or detached since their changes.
    pub(crate) async fn read(
        session: &Session,
        connector: &SourceConnector,
        relation: &Relation,
        ownership: Option<&Ownership>,
    ) -> Result<Self, Failure> {
        Self::read_streamed(session, connector, relation, ownership, None).await
    }

    /// [`ResolvedTable::read`] for a relation that may come from a `stream`. It can wait for seconds.
    pub(crate) async fn read_streamed(
        session: &Session,
        connector: &SourceConnector,
        relation: &Relation,
        ownership: Option<&Ownership>,
        stream: Option<&StreamFacts>,
    ) -> Result<Self, Failure> {
        let catalog = Catalog::new(session);
        let mut hints = Hints {
            roots: ownership.map_or_else(Vec::new, |it| it.roots(relation.oid)),
            ..Hints::default()
        };
        if let Some(stream) = stream {
            hints.type_names = stream.type_names(relation);
            hints.is_catalog_behind = !stream.wait_for_catalog(session, relation).await?;
        }
        let options = connector.change_events.as_ref();
        let description = catalog.description(relation, options, &hints).await?;
        let mut names = RuleNames::own(relation);
        if connector.hides_columns() {
            let recorded = &hints.roots;
            let mut lineage = catalog.lineage(relation.oid).await?;
            let was_partition_of = ownership.and_then(|it| it.find(relation.oid));
            if lineage.len() <= 1
                && let Some(Own::PartitionOf(root)) = was_partition_of
            {
                // The recorded root may itself be a partition of a table that is not selected.
                lineage = catalog.lineage(root).await?;
            }
            let slot = stream.map(|_| connector.slot.name.as_str());
            let roots = lineage.iter().skip(1).filter(|table| table.partitioned);
            let roots = roots.map(|table| &table.name).chain(recorded);
            names.add_roots(&connector.tables, roots);
            if connector.routing.columns.can_hide()
                && has_unknown_root(catalog, &lineage, recorded, slot).await?
            {
                let guessed = guess_roots(catalog, relation, ownership).await?;
                names.add_guesses(&connector.routing.columns, relation, guessed);
            }
        }
        let table = match stream {
            Some(_) => Self::described(connector, relation, description, &names),
            None => Self::for_snapshot(connector, relation, description, &names),
        };
        table.with_session_facts(session, connector, stream).await
    }

    /// For the relation of a snapshot, whose `description` and `names` are known.
    pub(super) async fn read_as(
        session: &Session,
        connector: &SourceConnector,
        relation: &Relation,
        description: Description,
        names: &RuleNames,
    ) -> Result<Self, Failure> {
        let table = Self::for_snapshot(connector, relation, description, names);
        table.with_session_facts(session, connector, None).await
    }

    async fn with_session_facts(
        mut self,
        session: &Session,
        connector: &SourceConnector,
        stream: Option<&StreamFacts>,
    ) -> Result<Self, Failure> {
        if connector.doubts_null_payloads() {
            let reading = PublishedUpdates::read(Catalog::new(session), connector, stream);
            self.published_updates = Some(Box::pin(reading).await?);
        }
        Ok(self)
    }

    pub(crate) fn new(
        connector: &SourceConnector,
        relation: &Relation,
        facts: TableFacts,
        names: &RuleNames,
    ) -> Self {
        Self {
            facts,
            rules: names.rules(connector, relation),
            rule_names: names.names.clone(),
            ..Self::default()
        }
    }

    /// Takes the `columns` of `relation` out of the values of its records, as an exclude list would.
    pub(crate) fn leave_out(&mut self, relation: &Relation, columns: &[String]) {
        for (column, rule) in relation.columns.iter().zip(&mut self.rules) {
            rule.is_shown &= !columns.contains(&column.name);
        }
    }

    /// An outbox keeps the type names of the stream, because a comparison must find the records of both.
    fn for_snapshot(
        connector: &SourceConnector,
        relation: &Relation,
        mut description: Description,
        names: &RuleNames,
    ) -> Self {
        let types = std::mem::take(&mut description.snapshot_types);
        let mut table = Self::described(connector, relation, description, names);
        if connector.change_events.is_some() {
            for (rule, name) in table.rules.iter_mut().zip(types) {
                rule.snapshot_type = Some(name);
            }
        }
        table
    }

    pub(super) fn described(
        connector: &SourceConnector,
        relation: &Relation,
        description: Description,
        names: &RuleNames,
    ) -> Self {
        let mut table = Self::new(connector, relation, description.facts, names);
        // A mask does not apply to an array, and the dropped type may have kept the column out of records.
        for index in description.substituted {
            let pg_type = &mut table.facts.columns[index].pg_type;
            if table.rules[index].mask.is_some()
                && let PgTypeKind::Domain(base, _) = &pg_type.kind
                && matches!(base.kind, PgTypeKind::Array(_))
            {
                *pg_type = text_type();
            }
        }
        let unsent = description.unsent.into_iter().map(|column| UnsentColumn {
            is_shown: names
                .rule(&connector.routing.columns, &column.name)
                .is_shown,
            is_key: column.is_key,
            name: column.name,
        });
        table.unsent = unsent.collect();
        table.catalog_columns = description.catalog_columns;
        table.numbered_columns = description.numbered_columns;
        table.is_key_unknown = description.is_key_unknown;
        table.loose_key = description.loose_key;
        table.is_partitioned = description.is_partitioned;
        table
    }
}

impl RuleNames {
    /// For a table that is no partition.
    pub(crate) fn own(relation: &Relation) -> Self {
        Self::from_names(vec![relation.name.to_string()])
    }

    /// For a table under whose name the publication sends rows.
    pub(crate) fn of(sender: &Table, filter: &TableFilter) -> Self {
        Self::with_roots(
            &sender.configured_name(filter),
            &sender.ancestor_names,
            filter,
        )
    }

    /// For the table with the configured `name`, which is a partition of the `roots`.
    pub(super) fn with_roots(name: &TableName, roots: &[TableName], filter: &TableFilter) -> Self {
        let mut names = Self::from_names(vec![name.to_string()]);
        names.add_roots(filter, roots.iter());
        names
    }

    pub(super) fn from_names(names: Vec<String>) -> Self {
        Self {
            names,
            guessed: Vec::new(),
        }
    }

    pub(crate) fn into_names(self) -> Vec<String> {
        self.names
    }

    fn add_roots<'t>(&mut self, filter: &TableFilter, roots: impl Iterator<Item = &'t TableName>) {
        for root in roots {
            let name = filter.known_as(root).to_string();
            if !self.names.contains(&name) {
                self.names.push(name);
            }
        }
    }

    fn add_guesses(&mut self, rules: &ColumnRules, relation: &Relation, guessed: Vec<String>) {
        let columns = relation.columns.iter().map(|it| it.name.as_str());
        let certain = Vec::from_iter(columns.map(|name| (name, self.rule(rules, name))));
        self.guessed = guessed;
        for (column, certain) in certain {
            let rule = self.rule(rules, column);
            if let Some(path) = rule.hidden_as.filter(|_| certain.hidden_as.is_none()) {
                warn!(
                    LogCode::TablePartitionUnknown,
                    "{} may have been a partition, so the rule for {path} applies to its waiting changes",
                    self.names[0]
                );
            }
        }
    }

    pub(super) fn rules(
        &self,
        connector: &SourceConnector,
        relation: &Relation,
    ) -> Vec<ColumnRule> {
        let rules = &connector.routing.columns;
        let columns = relation.columns.iter();
        columns.map(|it| self.rule(rules, &it.name)).collect()
    }

    pub(crate) fn rule(&self, rules: &ColumnRules, column: &str) -> ColumnRule {
        let path = |table: &String| format!("{table}.{column}");
        let is_included = self.names.iter().any(|it| rules.filter.takes(&path(it)));
        let mut rule = ColumnRule {
            is_shown: is_included,
            hidden_as: self.names.last().filter(|_| !is_included).map(path),
            mask: None,
            truncate: None,
            snapshot_type: None,
        };
        for path in self.names.iter().chain(&self.guessed).map(path) {
            let is_excluded = rules.filter.excludes(&path);
            rule.is_shown &= !is_excluded;
            let mask = first_length(&rules.mask, &path);
            // As in Debezium, a truncation takes precedence over a mask of the same name.
            match first_length(&rules.truncate, &path) {
                Some(length) => rule.truncate = Some(length.min(rule.truncate.unwrap_or(length))),
                None => rule.mask = rule.mask.or(mask),
            }
            if is_excluded || mask.is_some() {
                rule.hidden_as = Some(path);
            }
        }
        rule
    }
}

/// Whether a table may have been a partition of another than its `recorded` roots. Its `lineage` is empty if it
/// is gone. A table that was detached only counts for its waiting changes.
async fn has_unknown_root(
    catalog: Catalog<'_>,
    lineage: &[Table],
    recorded: &[TableName],
    slot: Option<&str>,
) -> Result<bool, Failure> {
    let is_former = |name: &TableName| lineage.iter().all(|table| table.name != *name);
    let oids = Vec::from_iter(lineage.iter().map(|table| table.oid));
    Ok(if recorded.iter().any(is_former) {
        false
    } else if lineage.is_empty() {
        true
    } else {
        slot.is_some() && !catalog.possibly_detached(oids, slot).await?.is_empty()
    })
}

/// The names of the tables that the relation may have been a partition of. A root that was dropped or renamed
/// has no columns to compare, so it always counts.
async fn guess_roots(
    catalog: Catalog<'_>,
    relation: &Relation,
    ownership: Option<&Ownership>,
) -> Result<Vec<String>, Failure> {
    let columns = relation.columns.iter();
    let columns = Vec::from_iter(columns.map(|it| (it.name.as_str(), it.type_oid)));
    let present = catalog.partitioned_tables().await?;
    let mut vanished = ownership.map(Ownership::root_names).unwrap_or_default();
    vanished.retain(|name| present.iter().all(|root| root.name != *name));
    let vanished = vanished.iter().map(TableName::to_string);
    let similar = present.iter().filter(|root| root.may_be_root_of(&columns));
    Ok(similar.map(Table::label).chain(vanished).collect())
}

fn first_length(rules: &[(usize, Vec<Pattern>)], path: &str) -> Option<usize> {
    let mut rules = rules.iter();
    let found = rules.find(|(_, patterns)| patterns.iter().any(|it| it.matches(path)));
    found.map(|(length, _)| *length)
}

/// The table as the stream would describe it, without type modifiers.
pub(super) fn expected_relation(
    table: &Table,
    name: TableName,
    publication: &Publication,
) -> Relation {
    let columns = publication.columns(table).into_iter().map(|column| Column {
        type_modifier: -1,
        ..column.as_sent()
    });
    table.relation(name, columns.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patterns(text: &str) -> Vec<Pattern> {
        vec![Pattern::new(text).unwrap()]
    }

    fn partition() -> RuleNames {
        RuleNames {
            names: vec!["s.leaf".to_owned(), "s.root".to_owned()],
            guessed: vec!["s.guess".to_owned()],
        }
    }

    #[test]
    fn any_name_hides_a_column_and_only_a_certain_name_includes_one() {
        for (table, is_included) in [("leaf", true), ("root", true), ("guess", false)] {
            let column = patterns(&format!("s.{table}.a"));
            let mut rules = ColumnRules::default();
            rules.filter.exclude.clone_from(&column);
            assert!(!partition().rule(&rules, "a").is_shown, "{table}");
            assert!(partition().rule(&rules, "b").is_shown, "{table}");

            let mut rules = ColumnRules::default();
            rules.filter.include = column;
            assert_eq!(partition().rule(&rules, "a").is_shown, is_included);
            assert!(!partition().rule(&rules, "b").is_shown, "{table}");
        }
    }

    #[test]
    fn a_truncation_replaces_only_a_mask_of_the_same_name() {
        let rules = ColumnRules {
            mask: vec![(3, patterns("s.root.a|s.leaf.b"))],
            truncate: vec![(9, patterns("s.leaf.[ab]")), (5, patterns("s.root.b"))],
            ..ColumnRules::default()
        };
        assert_eq!(partition().rule(&rules, "a").mask, Some(3));
        let rule = partition().rule(&rules, "b");
        assert_eq!((rule.mask, rule.truncate), (None, Some(5)));
    }
}
