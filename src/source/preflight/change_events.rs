//! What change events need of tables and their publication: every wanted operation, and a replica
//! identity wherever updates or deletes are published.

use super::{Check, Severity};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::Autocreate;
use crate::postgres::identifier;
use crate::source::catalog::{Publication, Table};
use crate::source::change_events::publication::{Operations, is_left_out, needs_identity};
use crate::source::is_change_table;
use crate::source::publication::replica_identity::{
    Autoset, lacks_identity, may_reject_writes, remedy,
};
use crate::source::publication::switch_steps;

impl Check<'_> {
    /// Removes the tables that are selected only because they inherit from a table of change events. This
    /// prevents every start, because a snapshot would publish their rows in the parent's topic.
    pub(super) fn reject_children(&mut self, tables: &mut Vec<Table>) {
        let connector = self.connector;
        let routing = self.routing;
        let is_child = |table: &mut Table| {
            table.listed_parent.is_some()
                && is_change_table(
                    connector,
                    routing,
                    &table.configured_name(&connector.tables),
                )
        };
        let children: Vec<Table> = tables.extract_if(.., is_child).collect();
        if !children.is_empty() {
            let text = format!(
                "a child by INHERITS is not published in its parent's topic, where their keys could \
                 collide: {}; select it by its own name, or set include.partitions=false to leave it out",
                labels(&Vec::from_iter(&children))
            );
            self.problem(LogCode::TableNotPublished, text);
        }
    }

    /// Reports what `replica.identity.autoset.values` will do, and what it cannot.
    pub(super) async fn plan_identities(&mut self, tables: &mut [Table]) -> Result<(), Failure> {
        let Some(autoset) = Autoset::read(self.catalog, self.connector).await? else {
            return Ok(());
        };
        for table in tables {
            match autoset.plan(table) {
                Ok(changes) if self.is_before_changes => {
                    for change in changes {
                        change.assume(table);
                        self.notes.push(format!("will run: {}", change.statement));
                    }
                }
                Ok(_) => {}
                Err(text) => self.reject_table(table, text),
            }
        }
        Ok(())
    }

    /// Without a slot nothing is lost yet. With one, an exit would only delay the other tables.
    fn reject_table(&mut self, table: &Table, text: String) {
        let severity = if self.has_backlog {
            Severity::Tolerated
        } else {
            Severity::Fatal
        };
        self.table_problems
            .push((table.oid, severity, LogCode::TableNotPublished, text));
    }

    fn find_signal_table(&mut self, tables: &[Table]) {
        let options = self.connector.change_events.as_ref();
        if let Some(signals) = options.and_then(|it| it.signals.as_ref())
            && !tables.iter().any(|it| signals.is(&it.name.0, &it.name.1))
        {
            self.warnings.push(
                "the table of signal.data.collection does not exist; signals are lost until it does and \
                 is in the publication"
                    .to_owned(),
            );
        }
    }

    /// For a publication that does not exist.
    pub(super) fn new_for_change_events(&mut self, tables: &[Table]) {
        let connector = self.connector;
        self.find_signal_table(tables);
        self.key_changes(Operations::for_new(connector, tables));
        if connector.publication.autocreate == Autocreate::NoTables {
            return;
        }
        for table in tables.iter().filter(|table| is_left_out(connector, table)) {
            self.reject_table(
                table,
                self.not_published(table, &Publication::planned(connector)),
            );
        }
    }

    /// For a table that lacks the identity which an existing publication needs.
    pub(super) fn without_identity(
        &mut self,
        table: &Table,
        publication: &Publication,
        is_published: bool,
        in_use: bool,
    ) {
        if is_published {
            // No event is missing, and stopping would not make the statements work.
            let text = format!(
                "{} has no usable replica identity, so Postgres rejects its updates and deletes, which \
                 publication \"{}\" publishes; {}",
                subject(table),
                publication.name,
                remedy(table, publication, &self.publications)
            );
            // Postgres checks only the tables that hold rows, so a root alone makes no statement fail yet.
            let mut parts = table.parts_without_identity(publication.generated_columns);
            if parts.any(|part| !part.partitioned && publication.includes(part)) {
                self.rejected_writes.insert(text);
            } else {
                self.warnings.push(text);
            }
            return;
        }
        match self.unless_accepted(self.not_published(table, publication), in_use) {
            Some((Severity::Fatal, text)) => self.reject_table(table, text),
            Some((severity, text)) => {
                self.table_problems
                    .push((table.oid, severity, LogCode::TableNotPublished, text))
            }
            None => {}
        }
    }

    /// For a publication that exists.
    pub(super) async fn existing_for_change_events(
        &mut self,
        publication: &Publication,
        tables: &[Table],
        in_use: bool,
    ) -> Result<(), Failure> {
        self.find_signal_table(tables);
        let name = &publication.name;
        let published = Operations::of(publication);
        let missing = Operations::wanted(self.connector).without(published);
        if missing.names().is_empty() {
            self.key_changes(published);
            self.unseen_truncates(publication);
        } else {
            let widened = published.with(missing).with(Operations::TRUNCATES);
            let delivered = Operations::wanted(self.connector).without(missing);
            let text = format!(
                "publication \"{name}\" does not publish {}, so those change events are missing; accept \
                 that with skipped.operations={}, or {}",
                missing.names().join(", "),
                delivered.as_skipped(),
                self.widening(publication, widened).await?
            );
            self.mismatch(text, in_use);
        }
        let others = tables
            .iter()
            .filter(|table| publication.sender(table).is_none());
        let others: Vec<&Table> = others.collect();
        if !others.is_empty() && self.lets_publication_choose(publication) {
            self.warnings.push(format!(
                "publication \"{name}\" does not contain {}, of which only a snapshot publishes rows; \
                 name the wanted tables in table.include.list",
                labels(&others)
            ));
        }
        Ok(())
    }

    /// How to let the publication have these operations. There is no statement while it could make
    /// statements of the application fail, also on tables that the connector does not select.
    async fn widening(
        &self,
        publication: &Publication,
        operations: Operations,
    ) -> Result<String, Failure> {
        let name = identifier(&publication.name);
        let option = operations.option();
        let statement = format!("run: ALTER PUBLICATION {name} SET ({option})");
        if publication.needs_identity || !needs_identity(self.connector) {
            return Ok(statement);
        }
        if publication.all_tables || !publication.schemas.is_empty() {
            let text = "replace it with a publication that names its tables, because Postgres would \
                reject the updates and deletes of any new table without a replica identity";
            return Ok(if self.has_backlog {
                format!("{text}: accept it for now, {}", switch_steps())
            } else {
                format!("{text}; use another publication.name, since other slots may read this one")
            });
        }
        let mut oids: Vec<u32> = publication.tables.keys().copied().collect();
        oids.sort_unstable();
        let members = self.catalog.tables(&oids).await?;
        let harmed = members
            .iter()
            .filter(|table| may_reject_writes(table, publication));
        let harmed: Vec<&Table> = harmed.collect();
        let Some(first) = harmed.first() else {
            return Ok(statement);
        };
        let remedy = if lacks_identity(first, publication) {
            remedy(first, publication, &self.publications)
        } else {
            "its identity must be in the column list, and have the row filter's columns".to_owned()
        };
        Ok(format!(
            "publish them once Postgres would not reject the updates and deletes of {}; for {}, {remedy}",
            labels(&harmed),
            first.label()
        ))
    }

    fn unseen_truncates(&mut self, publication: &Publication) {
        if !publication.truncates {
            self.truncate_advice = Some(format!(
                "publication \"{}\" does not publish truncates, so walpost cannot notice that a TRUNCATE \
                 leaves rows in a topic; run: ALTER PUBLICATION {} SET ({})",
                publication.name,
                identifier(&publication.name),
                Operations::of(publication)
                    .with(Operations::TRUNCATES)
                    .option()
            ));
        }
    }

    fn key_changes(&mut self, published: Operations) {
        if published.has_updates() {
            return;
        }
        let text = format!(
            "publication \"{}\" leaves out updates, so a change of a row's key gives no records",
            self.connector.publication.name
        );
        if self.connector.routing.delete_events {
            self.advice.push(text);
        } else {
            self.notes.push(text);
        }
    }

    fn not_published(&self, table: &Table, publication: &Publication) -> String {
        format!(
            "{} has no usable replica identity, so walpost does not publish it: Postgres would reject its \
             updates and deletes; leave it out with table.include.list or table.exclude.list, or {}",
            subject(table),
            remedy(table, publication, &self.publications)
        )
    }
}

fn subject(table: &Table) -> String {
    if table.partitioned {
        format!("a present or future partition of {}", table.label())
    } else {
        table.label()
    }
}

/// Names the first few tables.
fn labels(tables: &[&Table]) -> String {
    const NAMED: usize = 10;
    let named: Vec<String> = tables.iter().take(NAMED).map(|it| it.label()).collect();
    match tables.len() {
        ..=NAMED => named.join(", "),
        count => format!("{} and {} more", named.join(", "), count - NAMED),
    }
}
