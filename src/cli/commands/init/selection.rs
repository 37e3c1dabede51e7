//! Which tables and columns `init --change-events` publishes.
//!
//! A column whose name suggests a credential is excluded without a question. A table is left out only if the user says
//! so, and `--yes` does not say that.

use std::collections::HashSet;

use super::InitRequest;
use super::credentials::suggests_credential;
use super::dialogue::Dialogue;
use super::files::Pairs;
use super::schemas::{Schemas, escaped};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::shell::option;
use crate::common::table::Oid;
use crate::config::ColumnMismatch;
use crate::postgres::Session;
use crate::source::catalog::{Catalog, Column, Publication, Table};
use crate::source::full_identity_conflict;

const EXCLUDE_LIST: &str = "column.exclude.list";

pub(super) struct Selection {
    /// The published tables.
    pub(super) members: Vec<Table>,
    pub(super) left_out: Vec<Table>,
    /// The names of `--exclude`, and those from answers.
    excluded: Vec<String>,
    /// The same for `--publish-column`.
    published: Vec<String>,
}

impl Selection {
    pub(super) fn new(request: &InitRequest) -> Self {
        Self {
            members: Vec::new(),
            left_out: Vec::new(),
            excluded: request.excluded.clone(),
            published: request.published_columns.clone(),
        }
    }

    /// Selects the `named` tables, those of the schemas, and their children. Fails unless all of their changes can
    /// be published.
    pub(super) async fn select(
        &mut self,
        session: &Session,
        named: Vec<Table>,
        schemas: &Schemas,
        dialogue: &mut Dialogue,
    ) -> Result<(), Failure> {
        let others = schemas.other_tables(session, &named).await?;
        self.members = with_children(session, [named, others].concat()).await?;
        self.left_out.clear();
        self.check_names()?;
        self.leave_out_excluded()?;
        self.decide_on_unpublishable(session, schemas, dialogue)
            .await?;
        self.leave_out_excluded()?;
        self.decide_on_keys(dialogue)?;
        self.leave_out_excluded()?;
        // An empty table list would select every table.
        if self.members.is_empty() && schemas.names().next().is_none() {
            return Err(Failure::config("every table is left out"));
        }
        Ok(())
    }

    /// A misspelled name would hide nothing.
    fn check_names(&self) -> Result<(), Failure> {
        let tables: HashSet<String> = self.members.iter().flat_map(names).collect();
        let columns: HashSet<String> = self
            .columns()
            .flat_map(|(table, column)| self.column_names(table, column))
            .collect();
        let unknown = self
            .excluded
            .iter()
            .filter(|name| !tables.contains(*name))
            .chain(&self.published)
            .find(|name| !columns.contains(*name));
        match unknown {
            Some(name) => Err(Failure::config(format!(
                "there is no selected table or column {name:?}"
            ))
            .detail(
                "Give schema.table or schema.table.column, in the exact case and without quotes. Name a partitioned \
                 table instead of its partitions.",
            )),
            None => Ok(()),
        }
    }

    fn leave_out_excluded(&mut self) -> Result<(), Failure> {
        self.left_out.extend(self.members.extract_if(.., |table| {
            names(table).iter().any(|name| self.excluded.contains(name))
        }));
        for child in &self.left_out {
            if let Some(parent) = self.parents(child).next() {
                return Err(Failure::config(format!(
                    "cannot leave out {}, because a publication of its parent {} includes it",
                    child.label(),
                    parent.label()
                ))
                .step(with_options(
                    "Leave out both",
                    "--exclude",
                    &[child.label(), parent.label()],
                )));
            }
        }
        Ok(())
    }

    async fn decide_on_unpublishable(
        &mut self,
        session: &Session,
        schemas: &Schemas,
        dialogue: &mut Dialogue,
    ) -> Result<(), Failure> {
        let rejected: Vec<&Table> = self
            .members
            .iter()
            .filter(|table| is_unpublishable(table) || table.lacks_identity())
            .collect();
        if rejected.is_empty() {
            return Ok(());
        }
        let labels: Vec<String> = rejected.iter().map(|table| table.label()).collect();
        let publications = Catalog::new(session).publications(None).await?;
        let mut failure = Failure::config(format!("cannot publish {}", labels.join(", ")));
        for table in &rejected {
            failure = explain(failure, table, &publications);
        }
        if !rejected.iter().any(|table| schemas.contain(table)) {
            return Err(failure);
        }
        if dialogue.asks() {
            dialogue.reject(&failure);
        }
        if !dialogue.confirm(&format!("Leave out {}", labels.join(", ")))? {
            return Err(failure.step(with_options(
                "Or publish only the other tables",
                "--exclude",
                &labels,
            )));
        }
        self.excluded.extend(labels);
        Ok(())
    }

    /// No rule hides a column of the key.
    fn decide_on_keys(&mut self, dialogue: &mut Dialogue) -> Result<(), Failure> {
        let mut tables = Vec::new();
        let mut paths = Vec::new();
        let mut publishable = Vec::new();
        let mut accepted = Vec::new();
        for (table, column) in self.hidden_columns() {
            let is_in_key = table.change_key_columns().contains(&&column.name);
            if !is_in_key {
                continue;
            }
            let path = path(table, column);
            if !self.is_named(&self.excluded, table, column) {
                let question = format!(
                    "Column {path} may hold a credential, and every record's key would show it; what should happen"
                );
                let options = [
                    format!("leave out table {}", table.label()),
                    "publish the column".to_owned(),
                ];
                match dialogue.choose(&question, &options)? {
                    Some(0) => {
                        tables.push(table.label());
                        continue;
                    }
                    Some(_) => {
                        accepted.push(path);
                        continue;
                    }
                    None => publishable.push(path.clone()),
                }
            }
            tables.push(table.label());
            paths.push(path);
        }
        tables.dedup();
        if paths.is_empty() {
            self.excluded.extend(tables);
            self.published.extend(accepted);
            return Ok(());
        }
        let mut failure = Failure::config(format!(
            "cannot hide {}, because every record's key would show the value",
            paths.join(", ")
        ))
        .step(with_options(
            "Publish only the other tables",
            "--exclude",
            &tables,
        ));
        if !publishable.is_empty() {
            let goal = "Or, if the name only suggests a credential, publish the values";
            failure = failure.step(with_options(goal, "--publish-column", &publishable));
        }
        Err(failure)
    }

    fn parents<'s>(&'s self, child: &'s Table) -> impl Iterator<Item = &'s Table> {
        child
            .parents
            .iter()
            .filter_map(|oid| self.members.iter().find(|table| table.oid == *oid))
    }

    fn columns(&self) -> impl Iterator<Item = (&Table, &Column)> {
        self.members
            .iter()
            .flat_map(|table| table.columns.iter().map(move |column| (table, column)))
    }

    /// How an option can name the column. The name of a parent's column also stands for the inherited ones.
    fn column_names(&self, table: &Table, column: &Column) -> Vec<String> {
        self.parents(table)
            .filter(|parent| parent.column(&column.name).is_some())
            .chain([table])
            .flat_map(names)
            .map(|name| format!("{name}.{}", column.name))
            .collect()
    }

    fn is_named(&self, list: &[String], table: &Table, column: &Column) -> bool {
        self.column_names(table, column)
            .iter()
            .any(|name| list.contains(name))
    }

    fn hidden_columns(&self) -> impl Iterator<Item = (&Table, &Column)> {
        self.columns().filter(|(table, column)| {
            self.is_named(&self.excluded, table, column)
                || (suggests_credential(&table.name.table, column)
                    && !self.is_named(&self.published, table, column))
        })
    }

    /// A column that an earlier file has hidden stays hidden unless the accept list names it.
    fn accepted_columns(&self) -> impl Iterator<Item = (&Table, &Column)> {
        self.columns()
            .filter(|(table, column)| self.is_named(&self.published, table, column))
    }

    pub(super) fn column_rules(&self) -> Pairs {
        let mut pairs = vec![
            (EXCLUDE_LIST.to_owned(), exact_list(self.hidden_columns())),
            (
                ColumnMismatch::ACCEPT_LIST.to_owned(),
                exact_list(self.accepted_columns()),
            ),
        ];
        pairs.retain(|(_, list)| !list.is_empty());
        pairs
    }

    /// Lists the excluded columns, and says how to publish one.
    pub(super) fn hidden_note(&self) -> Option<Diagnostic> {
        let hidden: Vec<String> = self
            .hidden_columns()
            .map(|(table, column)| path(table, column))
            .collect();
        if hidden.is_empty() {
            return None;
        }
        let mut note = Diagnostic::new(format!("the file excludes the columns {}", hidden.join(", ")))
            .detail("init excludes the names that suggest a credential, and cannot recognize other secrets.")
            .detail("A new column of these tables stays out of the records until you decide on it.");
        let guessed = self
            .hidden_columns()
            .find(|(table, column)| !self.is_named(&self.excluded, table, column));
        if let Some((table, column)) = guessed {
            let instruction =
                "To publish one, repeat this command with --force and an option like this";
            let line = option("--publish-column", &path(table, column));
            note = note.step(Step::shell_line(instruction, line).manual()).caveat(format!(
                "Once you have edited the file, move the name from {EXCLUDE_LIST} to {} instead.",
                ColumnMismatch::ACCEPT_LIST
            ));
        }
        Some(note.see("docs/hide-columns.md"))
    }
}

/// How an option can name the table.
fn names(table: &Table) -> Vec<String> {
    let mut names = vec![table.label()];
    names.extend(table.is_visible.then(|| table.name.table.clone()));
    names
}

fn path(table: &Table, column: &Column) -> String {
    format!("{}.{}", table.label(), column.name)
}

fn exact_list<'t>(columns: impl Iterator<Item = (&'t Table, &'t Column)>) -> String {
    let entries: Vec<String> = columns
        .map(|(table, column)| {
            [&table.name.schema, &table.name.table, &column.name]
                .map(|name| escaped(name))
                .join(".")
        })
        .collect();
    entries.join(",")
}

/// Only the further options are shown, because the command may contain a password.
fn with_options(goal: &str, name: &str, values: &[String]) -> Step {
    let options: Vec<String> = values.iter().map(|value| option(name, value)).collect();
    Step::shell_line(
        format!("{goal}, by adding this to the command"),
        options.join(" "),
    )
    .manual()
}

/// The tables, and those that inherit from them: a publication gets these too.
pub(super) async fn with_children(
    session: &Session,
    mut tables: Vec<Table>,
) -> Result<Vec<Table>, Failure> {
    let catalog = Catalog::new(session);
    let named: HashSet<Oid> = tables.iter().map(|table| table.oid).collect();
    let mut children = catalog.all_tables().await?;
    children.retain(|table| {
        !named.contains(&table.oid) && table.parents.iter().any(|oid| named.contains(oid))
    });
    let children: Vec<Oid> = children.iter().map(|table| table.oid).collect();
    tables.extend(catalog.tables(&children).await?);
    Ok(tables)
}

fn is_unpublishable(table: &Table) -> bool {
    table.with_partitions().any(|part| part.is_unpublishable)
}

/// Adds to `failure` why `table` cannot be published.
fn explain(mut failure: Failure, table: &Table, publications: &[Publication]) -> Failure {
    let label = table.label();
    if is_unpublishable(table) {
        return failure.detail(format!(
            "Postgres cannot publish table {label}, because it or a partition is unlogged or foreign."
        ));
    }
    failure = failure.detail(format!(
        "Table {label} has no usable replica identity, so its updates and deletes would fail once it is published. \
         Give it a primary key."
    ));
    if table.partitioned {
        failure = failure.detail(
            "A connector file without init can also publish partitions that have their own keys.",
        );
    }
    if full_identity_conflict(table, &Publication::default(), publications).is_some() {
        return failure;
    }
    let instruction =
        format!("If {label} cannot have a primary key, identify its rows by all columns");
    failure.steps(
        table
            .identity_statement()
            .map(|statement| Step::sql(instruction, statement)),
    )
}
