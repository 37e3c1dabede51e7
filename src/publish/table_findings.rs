//! What is wrong with the records of the selected tables, as far as the catalog shows it.

use std::collections::{BTreeMap, HashSet};

use super::key_refusals::JudgedTables;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::text::some_of;
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::records::{
    ExposedColumn, exposed_columns, incomplete_key, publishes_changes, verify_hidden,
};
use crate::source::catalog::Table;
use crate::source::{
    Catalog, IdentityConflict, LastListing, RuleNames, SelectedTables, full_identity_conflict,
    instead_of_full_identity, with_planned_identities,
};

/// How many tables a warning names.
const NAMED_TABLES: usize = 10;

#[derive(Default)]
pub(crate) struct TableFindings {
    /// The problems of tables whose change events would have an incomplete key.
    pub(crate) incomplete_keys: Vec<String>,
    /// The columns that would be published although a rule means to hide them.
    pub(crate) exposed_columns: Vec<ExposedColumn>,
    /// The warnings for tables on which `skip.messages.without.change` has no effect.
    pub(crate) unskipped: Vec<Diagnostic>,
}

impl TableFindings {
    pub(crate) async fn read(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        let mut findings = Self::default();
        let rules = &connector.routing.columns;
        if connector.change_events.is_none() && !rules.can_hide() {
            return Ok(findings);
        }
        let selected = SelectedTables::read(catalog, connector).await?;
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
        }
        findings.exposed_columns.sort();
        findings.exposed_columns.dedup();
        findings.unskipped = unskipped(catalog, connector).await?;
        Ok(findings)
    }

    /// Drops the exposures that a connector with this `earlier` listing leaves out, and reports as undecided.
    pub(crate) fn without_undecided(
        mut self,
        connector: &SourceConnector,
        earlier: &LastListing,
    ) -> Self {
        if let Some(published) = &earlier.tables
            && connector.routing.columns.mismatch.fails
        {
            self.exposed_columns
                .retain(|column| !column.is_undecided(published));
        }
        self
    }
}

/// Only a full replica identity gives an update the old values, from which it could differ.
async fn unskipped(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
) -> Result<Vec<Diagnostic>, Failure> {
    let options = connector.change_events.as_ref();
    if !options.is_some_and(|it| it.skips_unchanged) || !connector.routing.update_events {
        return Ok(Vec::new());
    }
    let own = catalog.publication_of(connector).await?;
    let publications = catalog.publications(None).await?;
    let mut by_conflict = BTreeMap::<_, Vec<String>>::new();
    for table in with_planned_identities(catalog, connector).await? {
        let mut senders = table.selected_senders(&connector.tables, own.via_root);
        senders.retain(|it| publishes_changes(connector, &it.name));
        let parts = senders.iter().flat_map(|it| it.published_as(false));
        let lacking = Vec::from_iter(parts.filter(|it| it.identity != 'f').map(Table::label));
        if !lacking.is_empty() {
            let conflict = full_identity_conflict(&table, &own, &publications);
            by_conflict.entry(conflict).or_default().extend(lacking);
        }
    }
    let warning = |(conflict, tables): (Option<IdentityConflict>, Vec<String>)| {
        let remedy = conflict.map_or_else(
            || {
                "Set REPLICA IDENTITY FULL, which writes more WAL, or remove the property."
                    .to_owned()
            },
            instead_of_full_identity,
        );
        Diagnostic::new(format!(
            "skip.messages.without.change skips no update of {}, because only a full replica identity has \
             the old values",
            some_of(tables, NAMED_TABLES)
        ))
        .detail(remedy)
    };
    Ok(by_conflict.into_iter().map(warning).collect())
}

/// For a start without a slot: a failure for each table with an incomplete or refused key and for rules that hide nothing, or
/// the one of a query.
pub(super) async fn verify_first_start(
    session: &Session,
    connector: &SourceConnector,
) -> Result<(), Vec<Failure>> {
    if connector.change_events.is_none() && !connector.routing.columns.mismatch.fails {
        return Ok(());
    }
    let findings = TableFindings::read(Catalog::new(session), connector).await;
    let findings = findings.map_err(|failure| vec![failure])?;
    let keys = findings.incomplete_keys.into_iter();
    let mut failures =
        Vec::from_iter(keys.map(|text| Failure::config(text).coded(LogCode::KeyIncomplete)));
    let judged = Box::pin(JudgedTables::read(Catalog::new(session), connector)).await;
    failures.extend(judged.map_err(|failure| vec![failure])?.refusals);
    failures.extend(verify_hidden(connector, &findings.exposed_columns).err());
    if failures.is_empty() {
        Ok(())
    } else {
        Err(failures)
    }
}
