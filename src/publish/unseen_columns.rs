//! Keeps a column of an unknown type out of a table's records if earlier ones lacked it, until the file sets
//! `include.unknown.datatypes`. Consumers have never seen that column, so its values may not be meant for them.
//!
//! If the offset shows that such columns were left out, as Debezium's does, the connector runs as if the property were
//! `false`, for as long as its starts find one. Otherwise it stops, because leaving them out could lose values.
//!
//! A start examines the catalog. Rows are judged only for what the catalog could not show then: a column that was
//! dropped while its changes waited, and a table that returns to the publication.

use std::collections::HashMap;

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::common::text::some_of;
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::records::{record_shape, route_table, unknown_columns};
use crate::source::ResolvedTable;
use crate::source::row::{Event, Operation, Relation};
use crate::source::tables::{AllTypes, KnownTables, PartlyPublished, captured_tables};
use crate::start::{StartupFacts, has_omitted_unknown_types, known_in};

const PROPERTY: &str = "include.unknown.datatypes";

/// How many columns the error names.
const NAMED_COLUMNS: usize = 20;

/// What a start finds.
pub(super) enum TypeReview {
    /// With what the offset must store.
    Passed(Option<AllTypes>),
    /// The columns that records would gain.
    Unseen(Vec<String>),
}

impl TypeReview {
    /// `position` is the end of the WAL. No other task may use `session` meanwhile.
    pub(super) async fn read(
        session: &Session,
        connector: &SourceConnector,
        known: &KnownTables,
        has_offset: bool,
        position: Lsn,
    ) -> Result<Self, Failure> {
        if connector.change_events.is_none() {
            return Ok(Self::Passed(None));
        }
        let earlier = PartlyPublished::new(known, has_offset);
        if connector.routing.values.include_unknown.is_some() || earlier.is_empty() {
            let next = AllTypes::following(known.all_types.as_ref(), connector);
            return Ok(Self::Passed(next));
        }
        let listing = captured_tables(session, connector, route_table, record_shape);
        let captured = Box::pin(listing).await?;
        let mut paths = Vec::new();
        for table in &captured.tables {
            let relation = &table.definition.relation;
            let names = table.rule_names(&connector.tables);
            let rules: Vec<_> = relation
                .columns
                .iter()
                .map(|column| names.rule(&connector.routing.columns, &column.name))
                .collect();
            for column in unknown_columns(connector, relation, &table.definition.facts, &rules) {
                if earlier.has_left_out(table, column) {
                    paths.push(path(relation, column));
                }
            }
        }
        if !paths.is_empty() {
            return Ok(Self::Unseen(paths));
        }
        let next = earlier.after_examining(&captured, position);
        Ok(Self::Passed(Some(next)))
    }
}

/// Returns the warning if the connector must keep leaving out the columns of unknown types.
pub(super) async fn continued_omission(
    session: &Session,
    connector: &SourceConnector,
    facts: &StartupFacts,
) -> Result<Option<Diagnostic>, Failure> {
    if !has_omitted_unknown_types(connector, facts) {
        return Ok(None);
    }
    let position = facts.server.wal_position;
    let review = TypeReview::read(session, connector, &known_in(facts), true, position).await?;
    let TypeReview::Unseen(paths) = review else {
        return Ok(None);
    };
    let warning = Diagnostic::new(format!(
        "columns of types that Debezium's format lacks stay left out, as in the earlier records: {}",
        some_of(&paths, NAMED_COLUMNS)
    ))
    .detail(format!(
        "So does any new column of such a type. To publish them, set {PROPERTY}=true, and name any that must \
         stay out of Kafka in column.exclude.list. To end this warning instead, set it to false."
    ));
    Ok(Some(warning))
}

/// Judges the rows of one attempt.
#[derive(Default)]
pub(super) struct UnseenColumns {
    /// The result of the start's [`TypeReview`].
    pub(super) all_types: Option<AllTypes>,
    /// By the OID of a table, the WAL position before which its changes stop the connector, and the columns to name.
    watched: HashMap<Oid, (u64, Vec<String>)>,
}

impl UnseenColumns {
    pub(super) fn bind(
        &mut self,
        connector: &SourceConnector,
        relation: &Relation,
        table: &ResolvedTable,
    ) {
        self.watched.remove(&relation.oid);
        let Some(all_types) = &self.all_types else {
            return;
        };
        let is_unexamined = all_types.unexamined.contains(&relation.oid);
        let until = if is_unexamined {
            Some(u64::MAX)
        } else {
            all_types.since
        };
        let Some(until) = until else {
            return;
        };
        let mut paths = Vec::new();
        for position in unknown_columns(connector, relation, &table.facts, &table.rules) {
            let column = &relation.columns[position];
            let is_in_catalog = table
                .catalog_columns
                .iter()
                .any(|(name, type_oid)| *name == column.name && *type_oid == column.type_oid);
            if is_unexamined || !is_in_catalog {
                paths.push(path(relation, position));
            }
        }
        if !paths.is_empty() {
            self.watched.insert(relation.oid, (until, paths));
        }
    }

    /// Fails if `event` is a row that must not be published.
    pub(super) fn verify(&self, event: &Event<'_>) -> Result<(), Failure> {
        if let Event::Change(change) = event
            && let Some((until, paths)) = self.watched.get(&change.relation.oid)
            && change.lsn.as_u64() < *until
            && !matches!(change.operation, Operation::Truncate)
        {
            return Err(undecided(paths));
        }
        Ok(())
    }

    /// Fails if an incremental snapshot of the table `oid` must not be published.
    pub(super) fn verify_chunks(
        &self,
        connector: &SourceConnector,
        oid: Oid,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<(), Failure> {
        if let Some(all_types) = &self.all_types
            && all_types.unexamined.contains(&oid)
        {
            let paths: Vec<String> =
                unknown_columns(connector, relation, &table.facts, &table.rules)
                    .into_iter()
                    .map(|position| path(relation, position))
                    .collect();
            if !paths.is_empty() {
                return Err(undecided(&paths));
            }
        }
        Ok(())
    }
}

fn path(relation: &Relation, position: usize) -> String {
    let column = &relation.columns[position].name;
    format!("{}.{column}", relation.name)
}

pub(super) fn undecided(paths: &[String]) -> Failure {
    Failure::config(format!(
        "change events would gain columns that their consumers may never have seen: {}",
        some_of(paths, NAMED_COLUMNS)
    ))
    .coded(LogCode::ColumnUnseen)
    .detail(format!(
        "Debezium's format lacks their types, so earlier records have them only if {PROPERTY} was true."
    ))
    .detail(format!(
        "To publish them, set {PROPERTY}=true, and name any that must stay out of Kafka in \
         column.exclude.list. A row gets them with its next change or snapshot."
    ))
    .step(Step::setting(
        "Keep leaving out all columns of such types",
        PROPERTY,
        "false",
    ))
}
