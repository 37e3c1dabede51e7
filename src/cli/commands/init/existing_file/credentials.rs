//! Keeps a table out of the publication until the file decides on its columns whose names suggest a credential.

use super::{ADD_A_TABLE, Preparation};
use crate::cli::commands::init::credentials::suggests_credential;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::records::route_table;
use crate::source::{Catalog, Hiding, PublicationPlan, RuleNames, SelectedTables};

pub(super) async fn verify(
    preparation: &Preparation<'_>,
    plan: &PublicationPlan<'_>,
) -> Result<(), Failure> {
    let connector = plan.connector();
    if connector.change_events.is_none() || plan.added.is_empty() {
        return Ok(());
    }
    let rules = &connector.routing.columns;
    let mut added = plan.published.clone();
    added.retain(|table| plan.added.contains(&table.label()));
    let selected =
        SelectedTables::of(Catalog::new(&preparation.admin.session), connector, added).await?;
    let mut paths = Vec::new();
    let mut hideable = Vec::new();
    for table in &selected.tables {
        for sender in selected.senders(table) {
            let names = RuleNames::of(sender, &connector.tables).into_names();
            for (name, hiding) in selected.hiding(table, sender, route_table)? {
                let is_decided = hiding == Hiding::All
                    || rules.mismatch.accepts_by_pattern(&names, &name)
                    || rules
                        .filter
                        .include
                        .iter()
                        .any(|entry| entry.spells_column(&names, &name));
                let is_credential = table
                    .column(&name)
                    .is_some_and(|column| suggests_credential(&table.name.table, column));
                let path = format!("{}.{name}", table.label());
                if is_decided || !is_credential || paths.contains(&path) {
                    continue;
                }
                if !table.change_key_columns().contains(&&name) {
                    hideable.push(path.clone());
                }
                paths.push(path);
            }
        }
    }
    if paths.is_empty() {
        return Ok(());
    }
    let summary = format!(
        "the file would publish {}, which may hold credentials",
        paths.join(", ")
    );
    let mut problem = Diagnostic::new(summary)
        .detail("Decide on each column in the file, and repeat this command.")
        .see(ADD_A_TABLE);
    if hideable.len() < paths.len() {
        problem = problem.detail(
            "No rule hides a column of a key, so publish such a column or leave out its table.",
        );
    }
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    let hideable: Vec<&str> = hideable.iter().map(String::as_str).collect();
    Err(Failure::of(
        Class::Config,
        rules.with_decision(problem, &paths, &hideable),
    ))
}
