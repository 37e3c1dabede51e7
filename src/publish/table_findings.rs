//! What is wrong with the records of the selected tables, as far as the catalog shows it.

use std::collections::HashSet;

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::internal::SourceConnector;
use crate::postgres::Session;
use crate::records::{exposed_columns, incomplete_key, shared_topics};
use crate::source::tables::ExposedColumn;
use crate::source::{RuleNames, SelectedTables};

#[derive(Default)]
pub(crate) struct TableFindings {
    /// The problems of tables whose change events would have an incomplete key.
    pub(crate) incomplete_keys: Vec<String>,
    /// The columns that would be published although a rule means to hide them.
    pub(crate) exposed_columns: Vec<ExposedColumn>,
    /// The warnings for tables whose change events share a topic by accident.
    pub(crate) shared_topics: Vec<String>,
}

impl TableFindings {
    pub(crate) async fn read(
        session: &Session,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        let mut findings = Self::default();
        let rules = &connector.routing.columns;
        if connector.change_events.is_none() && !rules.can_hide() {
            return Ok(findings);
        }
        let selected = SelectedTables::read(session, connector).await?;
        let mut names = Vec::new();
        for table in &selected.tables {
            let senders = selected.senders(table);
            // Partitions have the key of their root, and usually the same rules.
            let mut seen = HashSet::new();
            for sender in &senders {
                let rule_names = RuleNames::of(sender, &connector.tables);
                let columns = table.columns.iter();
                if seen.insert(Vec::from_iter(
                    columns.map(|it| rule_names.rule(rules, &it.name)),
                )) {
                    let (relation, resolved) = selected.resolve(table, sender)?;
                    let key =
                        (seen.len() == 1).then(|| incomplete_key(connector, &relation, &resolved));
                    findings.incomplete_keys.extend(key.flatten());
                    let exposed = exposed_columns(connector, &relation, &resolved);
                    findings.exposed_columns.extend(exposed);
                }
            }
            // A child by `INHERITS` that only its parent selects has no change events.
            if table.listed_parent.is_none() {
                names.extend(senders.into_iter().map(|sender| &sender.name));
            }
        }
        findings.exposed_columns.sort();
        findings.exposed_columns.dedup();
        if connector.change_events.is_some() {
            findings.shared_topics = shared_topics(connector, names.into_iter());
        }
        Ok(findings)
    }
}

/// A failure for each table with an incomplete key, or the one of a query.
pub(super) async fn verify_keys(
    session: &Session,
    connector: &SourceConnector,
) -> Result<(), Vec<Failure>> {
    if connector.change_events.is_none() {
        return Ok(());
    }
    let findings = TableFindings::read(session, connector).await;
    match findings.map_err(|failure| vec![failure])?.incomplete_keys {
        problems if problems.is_empty() => Ok(()),
        problems => Err(problems
            .into_iter()
            .map(|text| Failure::config(text).coded(LogCode::KeyIncomplete))
            .collect()),
    }
}
