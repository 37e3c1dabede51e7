//! What change events need of tables and their publication: every wanted operation, and a replica
//! identity wherever updates or deletes are published.

use super::{Check, Severity};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::table::Oid;
use crate::common::text::some_of;
use crate::config::Autocreate;
use crate::source::catalog::{Publication, Table};
use crate::source::change_events::publication::{Operations, is_left_out, widening_is_harmless};
use crate::source::is_change_table;
use crate::source::publication::replica_identity::{
    Autoset, lacks_identity, may_reject_writes, with_remedy,
};
use crate::source::publication::{SWITCH_GUIDE, switch_steps};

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
            let problem = Diagnostic::new(format!(
                "a child by INHERITS is not published in its parent's topic, where their keys could \
                 collide: {}",
                labels(&Vec::from_iter(&children))
            ))
            .detail("Either select it by its own name, or set include.partitions=false to leave it out.");
            self.problem(LogCode::TableNotPublished, problem);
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
                        self.planned.push(change.statement);
                    }
                }
                Ok(_) => {}
                Err(text) => self.reject_table(table, text),
            }
        }
        Ok(())
    }

    /// Without a slot nothing is lost yet. With one, an exit would only delay the other tables.
    fn reject_table(&mut self, table: &Table, text: Diagnostic) {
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
            && !tables.iter().any(|it| signals.is(&it.name))
        {
            self.warnings.push(
                "the table of signal.data.collection does not exist; signals are lost until it does and \
                 is in the publication"
                    .into(),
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
            let problem = Diagnostic::new(format!(
                "{} has no usable replica identity, so Postgres rejects its updates and deletes, which \
                 publication \"{}\" publishes",
                subject(table),
                publication.name,
            ));
            let text = with_remedy(problem, table, publication, &self.publications);
            // Postgres checks only the tables that hold rows, so a root alone makes no statement fail yet.
            let mut parts = table.parts_without_identity(publication.generated_columns);
            if parts.any(|part| !part.partitioned && publication.includes(part)) {
                self.rejected_writes.push(text);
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
            let problem = Diagnostic::new(format!(
                "publication \"{name}\" does not publish {}, so those change events are missing",
                missing.names().join(", "),
            ))
            .detail(format!(
                "You can accept that with skipped.operations={}, or publish them.",
                delivered.as_skipped()
            ));
            let problem = self.with_widening(problem, publication, widened).await?;
            self.mismatch(problem, in_use);
        }
        let others = tables
            .iter()
            .filter(|table| publication.sender(table).is_none());
        let others: Vec<&Table> = others.collect();
        if !others.is_empty() && self.lets_publication_choose(publication) {
            let warning = Diagnostic::new(format!(
                "publication \"{name}\" does not contain {}, of which only a snapshot publishes rows",
                labels(&others)
            ));
            self.warnings
                .push(warning.detail("Name the wanted tables in table.include.list."));
        }
        Ok(())
    }

    /// Adds how to let the publication have these operations. There is no statement while it could make
    /// statements of the application fail, also on tables that the connector does not select.
    async fn with_widening(
        &self,
        problem: Diagnostic,
        publication: &Publication,
        operations: Operations,
    ) -> Result<Diagnostic, Failure> {
        let step = operations.step(publication);
        if widening_is_harmless(self.connector, publication) {
            return Ok(problem.step(step));
        }
        if publication.all_tables || !publication.schemas.is_empty() {
            let problem = problem.detail(
                "To publish them, replace it with a publication that names its tables, because Postgres would \
                 reject the updates and deletes of any new table without a replica identity.",
            );
            return Ok(if self.has_backlog {
                problem
                    .detail(format!("Accept it for now, {}", switch_steps()))
                    .see(SWITCH_GUIDE)
            } else {
                problem.detail("Use another publication.name, since other slots may read this one.")
            });
        }
        let mut oids: Vec<Oid> = publication.tables.keys().copied().collect();
        oids.sort_unstable();
        let members = self.catalog.tables(&oids).await?;
        let harmed = members
            .iter()
            .filter(|table| may_reject_writes(table, publication));
        let harmed: Vec<&Table> = harmed.collect();
        let Some(first) = harmed.first() else {
            return Ok(problem.step(step));
        };
        let problem = problem.detail(format!(
            "Only publish them once Postgres would not reject the updates and deletes of {}. Begin with {}.",
            labels(&harmed),
            first.label()
        ));
        Ok(if lacks_identity(first, publication) {
            with_remedy(problem, first, publication, &self.publications)
        } else {
            problem.detail(
                "Its identity must be in the column list, and have the row filter's columns.",
            )
        })
    }

    fn unseen_truncates(&mut self, publication: &Publication) {
        if !publication.truncates {
            let widened = Operations::of(publication).with(Operations::TRUNCATES);
            let advice = Diagnostic::new(format!(
                "publication \"{}\" does not publish truncates, so walpost cannot notice that a TRUNCATE \
                 leaves rows in a topic",
                publication.name,
            ))
            .step(widened.step(publication));
            self.truncate_advice = Some(advice);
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
            self.advice.push(text.into());
        } else {
            self.notes.push(text);
        }
    }

    fn not_published(&self, table: &Table, publication: &Publication) -> Diagnostic {
        let problem = Diagnostic::new(format!(
            "{} has no usable replica identity, so walpost does not publish it: Postgres would reject its \
             updates and deletes",
            subject(table),
        ))
        .caveat("If you do not need it, leave it out with table.include.list or table.exclude.list.");
        with_remedy(problem, table, publication, &self.publications)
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
    some_of(tables.iter().map(|table| table.label()), NAMED)
}
