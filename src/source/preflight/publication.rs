//! Whether the publication delivers what we need of it, or can be created.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::{Check, Severity};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::table::{Oid, TableName};
use crate::common::text::counted;
use crate::config::Autocreate;
use crate::postgres::identifier;
use crate::source::ReplicationSlot;
use crate::source::catalog::{Catalog, Publication, Table};
use crate::source::change_events::publication::{replaces_all_tables, takes_every_table};
use crate::source::publication::coverage::{MissingTable, PublicationChange};
use crate::source::publication::other_readers::OtherReaders;
use crate::source::publication::replica_identity::lacks_identity;
use crate::source::publication::row_filter::missing_row_filter;
use crate::source::publication::updates::{narrowing_statement, narrowing_step};
use crate::source::publication::{
    SWITCH_GUIDE, alter_statement, create_statements, creation_disabled, identity_statements,
    in_transaction, may_be_empty, narrowing_problem, needs_updates, switch_steps, verify_mode,
};

const NEEDS_IDENTITY: &str = "First give it a primary key as its replica identity, or let the \
    publication publish only inserts. Otherwise Postgres will reject its updates and deletes.";

/// An existing publication, and what it means for the connector.
struct Existing {
    state: Publication,
    /// By the OID of the sender; only a start reports them.
    row_filters: HashMap<Oid, String>,
    /// It publishes at least one of our tables.
    in_use: bool,
    /// The mode lets us add tables to it.
    extensible: bool,
    /// Who may use the publication too, so that nothing is removed from it.
    other_reader: Option<String>,
    /// Who could publish the hidden columns of a table that is added.
    readers: OtherReaders,
}

impl Check<'_> {
    pub(super) async fn publication(
        &mut self,
        state: Option<Publication>,
        tables: &[Table],
    ) -> Result<(), Failure> {
        let settings = &self.connector.publication;
        let Some(state) = state else {
            self.can_create(tables).await?;
            if self.connector.change_events.is_some() {
                self.new_for_change_events(tables);
            }
            if settings.autocreate != Autocreate::NoTables {
                for table in tables {
                    let reason = self.reason_to_withhold(table);
                    self.withheld.extend(reason);
                    let routers = self.routers(table, settings.via_partition_root);
                    self.add_problems(
                        table,
                        LogCode::ColumnMissing,
                        self.column_problems(table, &routers, None),
                    );
                }
            }
            return Ok(());
        };
        let existing = self.existing(state, tables).await?;
        if self.connector.change_events.is_some() {
            self.existing_for_change_events(&existing.state, tables, existing.in_use)
                .await?;
        } else if !existing.state.inserts {
            self.without_inserts(&existing);
            let sent = tables
                .iter()
                .filter(|it| existing.state.sender(it).is_some());
            self.unpublished
                .extend(sent.map(|table| (table.oid, table.label())));
        }
        if existing.state.all_tables {
            self.notes.push(format!(
                "publication \"{}\" is FOR ALL TABLES: every change of the database is sent and \
                 those of other tables discarded",
                settings.name
            ));
        }
        for table in tables {
            self.table(table, &existing);
        }
        if !self.streaming {
            let problem = if self.has_backlog {
                narrowing_problem(self.connector, &existing.state, tables, &self.losses)
            } else {
                verify_mode(self.connector, &existing.state, || {
                    "give publication.name an unused name before the first start.".to_owned()
                })
                .err()
            };
            self.problems.extend(problem);
            self.removals(&existing, tables);
        }
        Ok(())
    }

    async fn existing(&self, state: Publication, tables: &[Table]) -> Result<Existing, Failure> {
        let settings = &self.connector.publication;
        let mut senders = tables
            .iter()
            .flat_map(|table| table.published_as(state.via_root));
        let in_use = tables.iter().any(|table| state.sender(table).is_some());
        let is_filtered = senders.any(|sender| state.has_row_filter(sender));
        let extensible = match settings.autocreate {
            Autocreate::Filtered => true,
            // A publication without our tables may be another subscriber's. With a row filter it may be
            // one of several shards, each of which would publish all rows of an added table.
            Autocreate::AllTables => {
                let is_shared = self.connector.waits_for_table && replaces_all_tables(&state);
                let is_ours = in_use || is_shared || takes_every_table(self.connector, &state);
                (is_ours || (self.has_backlog && !self.tables_are_optional()))
                    && !settings.tolerate_mismatch
                    && !is_filtered
            }
            Autocreate::NoTables | Autocreate::Disabled => false,
        };
        let mut row_filters = HashMap::new();
        let mut other_reader = None;
        if !self.streaming {
            row_filters = Catalog::new(self.session)
                .row_filters(&state, tables)
                .await?;
        }
        let may_lose_updates =
            state.has_only_inserts_and_updates() && tables.iter().any(Table::lacks_identity);
        if may_lose_updates || (!self.streaming && settings.autocreate == Autocreate::Filtered) {
            other_reader = ReplicationSlot::of(self.session, self.connector)
                .other_reader()
                .await?;
        }
        let mut additions = Vec::new();
        if !self.asks_about_readers && !state.all_tables && !self.lets_publication_choose(&state) {
            additions.extend(tables.iter().filter(|table| state.sender(table).is_none()));
        }
        let readers = OtherReaders::read(self.catalog, self.connector, self.routing, &additions);
        Ok(Existing {
            readers: Box::pin(readers).await?,
            extensible: extensible && !state.all_tables,
            state,
            row_filters,
            other_reader,
            in_use,
        })
    }

    /// Whether the connector is useful without any table.
    fn tables_are_optional(&self) -> bool {
        self.connector.decodes_messages()
            || self.connector.publication.autocreate == Autocreate::NoTables
    }

    fn add_problems(
        &mut self,
        table: &Table,
        code: LogCode,
        problems: Vec<(Severity, Diagnostic)>,
    ) {
        let problems = problems.into_iter();
        self.table_problems
            .extend(problems.map(|(severity, text)| (table.oid, severity, code, text)));
    }

    fn without_inserts(&mut self, existing: &Existing) {
        let name = &self.connector.publication.name;
        let problem = Diagnostic::new(format!(
            "publication \"{name}\" does not publish inserts, so nothing would ever arrive"
        ))
        .step(Step::sql(
            "Publish them as the publication's owner",
            format!(
                "ALTER PUBLICATION {} SET (publish = '{}')",
                identifier(name),
                existing.state.with_inserts
            ),
        ));
        self.mismatch(problem, existing.in_use);
    }

    /// Reports a mismatch of the whole publication.
    pub(super) fn mismatch(&mut self, text: Diagnostic, in_use: bool) {
        match self.unless_accepted(text, in_use) {
            Some((Severity::Tolerated, text)) => self.isolated.push(text),
            Some((_, text)) => self.problem(LogCode::TableNotPublished, text),
            None => {}
        }
    }

    /// What keeps the publication from delivering is a problem, unless the configuration accepts it.
    pub(super) fn unless_accepted(
        &mut self,
        text: Diagnostic,
        in_use: bool,
    ) -> Option<(Severity, Diagnostic)> {
        if self.connector.publication.tolerate_mismatch {
            self.warnings.push(
                text.detail(
                    "The connector is continuing because publication.mismatch.strategy=warn.",
                ),
            );
        } else if !self.tables_are_optional() {
            return Some((Severity::Fatal, text));
        } else if in_use {
            return Some((Severity::Tolerated, text));
        } else if self.connector.decodes_messages() {
            self.remarks.push(text);
        } else {
            self.warnings.push(text);
        }
        None
    }

    pub(super) fn undeliverable(&mut self, table: &Table, text: Diagnostic, in_use: bool) {
        let problem = self.unless_accepted(text, in_use);
        self.add_problems(
            table,
            LogCode::TableNotPublished,
            problem.into_iter().collect(),
        );
    }

    /// Without lists, the publication chooses the tables.
    pub(super) fn lets_publication_choose(&self, state: &Publication) -> bool {
        !self.connector.tables.has_lists()
            && self.connector.publication.autocreate != Autocreate::Filtered
            && !takes_every_table(self.connector, state)
    }

    /// One table of ours in an existing publication.
    fn table(&mut self, table: &Table, existing: &Existing) {
        let state = &existing.state;
        let mode = self.connector.publication.autocreate;
        let senders = table.published_as(state.via_root);
        let entry = state.sender(table);
        if entry.is_none() && self.lets_publication_choose(state) {
            return;
        }
        let mut unfit = Vec::new();
        if entry.is_some() || existing.extensible {
            let routers = self.routers(table, state.via_root);
            if mode != Autocreate::NoTables {
                let sent = entry.map(|_| state.columns(table));
                unfit = self.column_problems(table, &routers, sent.as_deref());
            }
        }
        let missing: Vec<String> = senders
            .iter()
            .filter(|sender| sender.oid == table.oid || !self.excludes(sender))
            .filter(|sender| !state.has(sender) && !sender.is_unpublishable)
            .map(|sender| sender.label())
            .collect();
        if !missing.is_empty() {
            self.unpublished.push((table.oid, table.label()));
        }
        let breaks_writes = self.connector.change_events.is_some()
            && state.needs_identity
            && lacks_identity(table, state);
        // Whether it may be published at all comes before its replica identity.
        let is_undecided = !missing.is_empty()
            && self
                .losses
                .iter()
                .any(|loss| loss.skips_rows() && loss.withholds(table));
        // With a slot, the operator may have removed the filter on purpose.
        if (entry.is_none() || !self.has_backlog)
            && let Some(problem) = missing_row_filter(self.connector, table, Some(state))
        {
            let problems = vec![(Severity::Fatal, problem)];
            self.add_problems(table, LogCode::TableNotPublished, problems);
        } else if unfit.is_empty() && breaks_writes && !is_undecided {
            self.without_identity(table, state, missing.is_empty(), existing.in_use);
        } else if unfit.is_empty() {
            self.addition(table, &missing, existing);
        } else if entry.is_some() || mode == Autocreate::Filtered {
            self.add_problems(table, LogCode::ColumnMissing, unfit);
        } else {
            // Its first row would be poison, and stop the other tables.
            for (_, reason) in unfit {
                let place = format!("{}, and walpost does not add it", self.lacks(&missing));
                self.undeliverable(table, reason.within(&place), existing.in_use);
            }
        }
        self.note_withheld_snapshots(&senders, state);
        self.table_notes(table, entry, existing);
        if table.partitioned && !state.via_root {
            self.by_name_only(table, &senders);
        }
        self.excluded_partitions(table, state.via_root);
    }

    fn excludes(&self, table: &Table) -> bool {
        self.connector.tables.excludes(&table.name)
    }

    /// Warns where an exclusion has no effect, or skips outbox events.
    fn excluded_partitions(&mut self, table: &Table, via_root: bool) {
        let Some(leaf) = table.leaves().find(|leaf| self.excludes(leaf)) else {
            return;
        };
        let subject = format!(
            "a list excludes partition {} of {}",
            leaf.label(),
            table.label()
        );
        if via_root {
            let warning = Diagnostic::new(format!(
                "{subject}, but its rows are published, because the publication sends them under the \
                 root's name"
            ));
            self.warnings.push(
                warning
                    .detail("Either set publish_via_partition_root = false, or use a row filter."),
            );
        } else if self.connector.change_events.is_none() && self.connector.tables.partitions {
            self.warnings.push(Diagnostic::new(format!(
                "{subject}, so the events of each excluded partition are skipped"
            )));
        }
    }

    fn lacks(&self, missing: &[String]) -> String {
        format!(
            "publication \"{}\" does not contain {}, whose events are therefore missing",
            self.connector.publication.name,
            missing.join(", ")
        )
    }

    /// Plans to add the table, or reports why its `missing` parts stay unpublished.
    fn addition(&mut self, table: &Table, missing: &[String], existing: &Existing) {
        let settings = &self.connector.publication;
        let state = &existing.state;
        let statement = alter_statement(&settings.name, "ADD", &table.name, table.has_children);
        let may_alter = self.assumes_privileges || (state.owned && table.owned);
        let at_start = settings.autocreate == Autocreate::Filtered && !self.streaming;
        // With change events, only tables that need no safeguard get here.
        let keyless = self.connector.change_events.is_none()
            && state.needs_identity
            && table.lacks_identity();
        let safeguard = if keyless {
            self.safeguard(table, existing, at_start)
        } else {
            None
        };
        let breaks_writes = keyless && safeguard.is_none();
        if missing.is_empty() {
            // Its present partitions are published, but only the root covers later ones.
            let unnamed = table.partitioned && !state.tables.contains_key(&table.oid);
            if unnamed && at_start && existing.extensible && may_alter && !breaks_writes {
                self.change(&table.name, statement, safeguard, None);
            }
            return;
        }
        let mut lacks = Diagnostic::new(self.lacks(missing));
        if keyless {
            lacks = lacks.detail(NEEDS_IDENTITY);
        }
        let steps = self.addition_steps(table, &statement, existing, keyless);
        let problem = if state.via_root && state.includes(table) {
            Diagnostic::new(format!(
                "publication \"{}\" publishes partitions under their root's name, so \
                 table.include.list must name the root of {}",
                settings.name,
                table.label()
            ))
        } else if let Some(reason) = self.reason_to_withhold(table) {
            if existing.extensible && may_alter {
                self.withheld.insert(reason);
                return;
            }
            lacks.caused_by(reason)
        } else if state.all_tables {
            lacks.detail(
                "Take it out of the publication's EXCEPT clause, by setting the publication to all tables \
                 with the exceptions that remain.",
).see("docs/table-changes.md")
        } else if let Some(risk) = existing.readers.risk(self.connector, &[table]) {
            lacks
                .caused_by(risk)
                .steps(steps.into_iter().map(Step::manual))
        } else if !existing.extensible || breaks_writes {
            lacks.steps(steps)
        } else if !may_alter {
            lacks.summary = format!("{}, and {}", lacks.summary, self.may_not_alter());
            lacks.steps(steps)
        } else {
            let missing = MissingTable {
                label: table.label(),
                problem: lacks.steps(steps),
            };
            return self.change(&table.name, statement, safeguard, Some(missing));
        };
        self.undeliverable(table, problem, existing.in_use);
    }

    /// The statement that keeps the updates and deletes of a `table` without a replica identity working once it is added.
    fn safeguard(&self, table: &Table, existing: &Existing, at_start: bool) -> Option<String> {
        let state = &existing.state;
        if existing.other_reader.is_some() || needs_updates(self.connector) {
            return table.identity_statement();
        }
        // The first table of a publication that is altered with it would not count as published late.
        if state.has_only_inserts_and_updates() && !state.tables.is_empty() {
            return Some(narrowing_statement(&state.name, false));
        }
        let has_truncates = self.connector.routing.truncate_events;
        table
            .identity_statement()
            .or_else(|| at_start.then(|| narrowing_statement(&state.name, has_truncates)))
    }

    /// Precedes a statement that publishes `table` with the privileges that snapshots and comparisons need.
    fn addition_steps(
        &self,
        table: &Table,
        statement: &str,
        existing: &Existing,
        is_keyless: bool,
    ) -> Vec<Step> {
        let state = &existing.state;
        let mut steps = Vec::new();
        if !table.may_select {
            steps = table.grant_steps(&self.connector.database.user);
        }
        let addition = Step::sql(
            "As the owner of the publication and the table, add it",
            statement,
        );
        if !is_keyless {
            steps.push(addition);
            return steps;
        }
        let both = [narrowing_step(&state.name, state.truncates), addition];
        if state.has_only_inserts_and_updates()
            && existing.other_reader.is_none()
            && !needs_updates(self.connector)
        {
            steps.extend(both);
        } else {
            // A reader may need the updates or the deletes.
            steps.extend(both.map(Step::manual));
        }
        steps
    }

    fn may_not_alter(&self) -> String {
        format!(
            "role {:?} may not alter it (it must own the publication and the tables)",
            self.connector.database.user
        )
    }

    fn change(
        &mut self,
        table: &TableName,
        statement: String,
        safeguard: Option<String>,
        missing: Option<MissingTable>,
    ) {
        let statements = safeguard.iter().chain([&statement]);
        self.planned.extend(statements.cloned());
        self.changes.push(PublicationChange {
            table: table.quoted(),
            statement,
            safeguard,
            missing,
        });
    }

    /// In mode `filtered`, a start removes the tables that are not ours.
    fn removals(&mut self, existing: &Existing, tables: &[Table]) {
        let state = &existing.state;
        let settings = &self.connector.publication;
        // Nothing matches: a typing error must not empty a publication that others may use.
        if settings.autocreate != Autocreate::Filtered || tables.is_empty() {
            return;
        }
        let ours = tables.iter().flat_map(Table::with_partitions);
        let ours: HashSet<&TableName> = ours.map(|table| &table.name).collect();
        let members = state.tables.values();
        let members: BTreeMap<_, _> = members.map(|it| (&it.name, it.has_children)).collect();
        for (table, has_children) in members {
            if ours.contains(table) {
                continue;
            }
            let statement = alter_statement(&settings.name, "DROP", table, has_children);
            if let Some(reader) = &existing.other_reader {
                let warning = Diagnostic::new(format!(
                    "publication \"{}\" keeps {table}, which table.include.list does not match, because \
                     {reader} may need it",
                    settings.name

                ))
                .detail(format!("To give each connector its own publication.name, {}", switch_steps()))
                .detail("Removing the table from the publication loses its later events for every reader.")
.step(Step::sql("Instead, remove it only if none uses it", statement).manual())
                .see(SWITCH_GUIDE);
                self.warnings.push(warning);
                continue;
            }
            if state.owned {
                self.change(table, statement, None, None);
                continue;
            }
            let text = Diagnostic::new(format!(
                "publication \"{}\" does not match table.include.list and {}",
                settings.name,
                self.may_not_alter()
            ))
            .step(Step::sql(
                "As the publication's owner, remove the table",
                statement,
            ));
            if self.has_backlog {
                self.warnings.push(text);
            } else {
                self.problem(LogCode::PublicationMismatch, text);
            }
        }
    }

    fn table_notes(&mut self, table: &Table, entry: Option<&Table>, existing: &Existing) {
        let state = &existing.state;
        let keyless = self.connector.change_events.is_none() && table.lacks_identity();
        if let Some(filter) = entry.and_then(|entry| existing.row_filters.get(&entry.oid)) {
            // The expression is the operator's own text, from the catalog.
            self.notes.push(format!(
                "the publication has a row filter on {}: rows outside of {filter} never arrive",
                table.label()
            ));
        }
        if entry.is_some() && state.needs_identity && keyless {
            let warning = Diagnostic::new(format!(
                "{} or its new partitions have no usable replica identity, so Postgres rejects the \
                 updates and deletes that the publication publishes",
                table.label()
            ));
            self.advice
                .push(warning.detail("Either give it a primary key, or publish only inserts."));
        } else if !state.needs_identity && keyless && needs_updates(self.connector) {
            let warning = Diagnostic::new(format!(
                "table.op.invalid.behavior and transaction metadata do not see updates and deletes of {}",
                table.label()
            ));
            self.advice.push(
                warning.detail("Give it a primary key, and let the publication publish them."),
            );
        }
    }

    /// Partitions count under their own names, and some are not taken by them.
    fn by_name_only(&mut self, table: &Table, leaves: &[&Table]) {
        let takes = |leaf: &Table| self.connector.tables.takes_leaf(&leaf.name);
        let passed_over = leaves.iter().filter(|leaf| !takes(leaf)).count();
        if passed_over > 0 && !self.connector.tables.partitions {
            self.notes.push(format!(
                "rows of {} of {} are skipped, since the publication sends them under \
                 names that table.include.list does not match and include.partitions is false",
                counted(passed_over, "partition", "partitions"),
                table.label()
            ));
        }
    }

    /// Whether the publication can be created, as far as rights can be read.
    async fn can_create(&mut self, tables: &[Table]) -> Result<(), Failure> {
        if tables.is_empty() && !self.tables_are_optional() && !may_be_empty(self.connector) {
            return Ok(()); // said already
        }
        let statements = match create_statements(self.connector, tables, &self.losses) {
            Ok(statements) => statements,
            Err(failure) => {
                self.problems.push(failure);
                return Ok(());
            }
        };
        let name = &self.connector.publication.name;
        if self.streaming {
            let problem = Diagnostic::new(format!("publication \"{name}\" is gone")).steps(
                in_transaction("Create it again as the owner of the tables", statements),
            );
            self.problem(LogCode::PublicationMissing, problem);
            return Ok(());
        }
        if self.connector.publication.autocreate == Autocreate::Disabled {
            self.problem(
                LogCode::PublicationMissing,
                creation_disabled(name, statements),
            );
            return Ok(());
        }
        let sql = "SELECT has_database_privilege(current_database(), 'CREATE')";
        let may_create: bool = self.session.row("read the role's privileges", sql).await?;
        let foreign: Vec<String> = tables
            .iter()
            .filter(|table| !table.owned)
            .map(Table::label)
            .collect();
        if self.assumes_privileges || (may_create && foreign.is_empty()) {
            self.planned.extend(statements);
            if self.connector.change_events.is_none()
                && needs_updates(self.connector)
                && identity_statements(self.connector, tables).is_none()
            {
                self.advice.push(Diagnostic::new(format!(
                    "publication \"{name}\" will not publish updates and deletes, because a table has no \
                     usable replica identity; table.op.invalid.behavior and transaction metadata will \
                     not see them"
                )));
            }
        } else {
            let problem = Diagnostic::new(format!(
                "publication \"{name}\" does not exist and role {:?} may not create it",
                self.connector.database.user
            ))
            .detail("A role needs CREATE on the database and must own the tables.")
            .steps(in_transaction("Create it as their owner", statements));
            self.problem(LogCode::PostgresPrivilegeMissing, problem);
        }
        Ok(())
    }
}
