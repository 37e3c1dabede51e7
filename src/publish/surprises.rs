//! Finds what would surprise the consumers of change events, for `walpost check` and for each start.
//!
//! What the warnings about a table's definition mean for its records:
//!
//! | Warning | Effect |
//! |---|---|
//! | `REPLICA IDENTITY FULL` on a partitioned table alone | `before` still lacks the old values. Set it on each partition, also on new ones |
//! | Truncates in a compacted topic | A truncate has no key, so it is poison |
//! | No key | Null keys have no order across partitions, and a compacted topic rejects them |

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::common::check_result::Outcome;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::table::Oid;
use crate::common::text::some_of;
use crate::config::SourceConnector;
use crate::records::{
    ChangeColumns, UnchangedToast, keeps_removed_rows, replaces_keys, route_table,
};
use crate::source::catalog::{Publication, Storage, Table};
use crate::source::{
    Catalog, IdentityConflict, LastListing, SelectedTables, TableRouting, full_identity_conflict,
    instead_of_full_identity, with_planned_identities,
};

/// How many tables a finding names.
const NAMED_TABLES: usize = 20;

/// Reads the tables that the connector publishes, with the replica identities that a start gives them.
pub(crate) async fn change_tables<'c>(
    catalog: Catalog<'_>,
    connector: &'c SourceConnector,
    earlier: &LastListing,
) -> Result<SelectedTables<'c>, Failure> {
    let mut tables = with_planned_identities(catalog, connector).await?;
    let partitions = &earlier.partitions;
    if !partitions.is_empty()
        && let Some(publication) = catalog.publication(&connector.publication.name).await?
    {
        partitions.remove_detached(&mut tables, &publication, &connector.tables);
    }
    SelectedTables::of(catalog, connector, tables).await
}

/// Returns the findings about the `selected` tables, each with its log code. A table without an entry in `storage` has
/// no finding about TOAST values.
pub(crate) async fn find_surprises(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    selected: &SelectedTables<'_>,
    storage: &HashMap<Oid, Storage>,
) -> Result<Vec<(LogCode, Outcome)>, Failure> {
    let publications = catalog.publications(None).await?;
    let SelectedTables {
        publication,
        tables,
        ..
    } = selected;
    let ancestors = BTreeSet::from_iter(tables.iter().flat_map(|it| it.ancestors.clone()));
    let ancestors = catalog.tables(&Vec::from_iter(ancestors)).await?;
    let roots = tables
        .iter()
        .flat_map(Table::with_partitions)
        .chain(&ancestors);
    let full_roots = BTreeSet::from_iter(
        roots
            .filter(|it| it.partitioned && it.identity == 'f')
            .map(|it| it.oid),
    );
    let mut found = BTreeMap::<(Surprise, Option<IdentityConflict>), Vec<String>>::new();
    for table in tables {
        let senders = change_senders(connector, table, publication);
        let Some(first) = senders.first() else {
            continue;
        };
        let (relation, resolved) = selected.resolve(table, first)?;
        let Some(columns) = ChangeColumns::of(connector, &relation, &resolved) else {
            continue;
        };
        // A publication that walpost has yet to create has no name.
        let has_deletes = publication.deletes
            || publication.name.is_empty()
            || !connector.publication.tolerate_mismatch;
        let keeps_rows = keeps_removed_rows(connector, &relation, &resolved, has_deletes);
        let mut surprises = surprises(connector, table, &columns, storage, keeps_rows);
        let unsent = resolved.unsent.iter().filter(|column| column.is_shown);
        let generated: Vec<&str> = unsent.map(|column| column.name.as_str()).collect();
        surprises.extend((!generated.is_empty()).then_some((Surprise::Generated, generated)));
        if has_full_identity_only_above(connector, &senders, &full_roots) {
            surprises.push((Surprise::RootIdentity, Vec::new()));
        }
        for (surprise, names) in surprises {
            let mut entry = if names.is_empty() {
                table.label()
            } else {
                format!("{} ({})", table.label(), names.join(", "))
            };
            let mut conflict = None;
            if matches!(
                surprise,
                Surprise::Toast(_) | Surprise::VanishingToast | Surprise::RootIdentity
            ) {
                conflict = full_identity_conflict(table, publication, &publications);
                if conflict.is_none() {
                    entry += &partitions_to_alter(table);
                }
            }
            found.entry((surprise, conflict)).or_default().push(entry);
        }
    }
    Ok(found
        .into_iter()
        .map(|((surprise, conflict), tables)| {
            (LogCode::RecordsAtRisk, surprise.outcome(tables, conflict))
        })
        .collect())
}

/// The tables under whose names rows of the table become change events.
pub(crate) fn change_senders<'t>(
    connector: &SourceConnector,
    table: &'t Table,
    publication: &Publication,
) -> Vec<&'t Table> {
    let mut senders = table.selected_senders(&connector.tables, publication.via_root);
    senders.retain(|sender| {
        let name = sender.configured_name(&connector.tables);
        matches!(route_table(connector, &name), TableRouting::ChangeEvents(_))
    });
    senders
}

/// Whether a partition whose rows are sent lacks the full identity that one of its ancestors has. `full`
/// has the OIDs of the partitioned tables with a full identity.
fn has_full_identity_only_above(
    connector: &SourceConnector,
    senders: &[&Table],
    full: &BTreeSet<Oid>,
) -> bool {
    let mut leaves = senders.iter().flat_map(|it| it.published_as(false));
    (connector.routing.update_events || connector.routing.delete_events)
        && leaves.any(|it| it.identity != 'f' && it.ancestors.iter().any(|oid| full.contains(oid)))
}

/// Postgres logs a row under the replica identity of its partition, which `ALTER TABLE` on the root leaves
/// as it is.
fn partitions_to_alter(table: &Table) -> String {
    let leaves = table.leaves().filter(|leaf| leaf.identity != 'f');
    match some_of(leaves.map(Table::label), NAMED_TABLES) {
        names if names.is_empty() => names,
        names => format!(" (set the identity on each partition: {names})"),
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Surprise {
    NoKey,
    /// A partitioned table has a full replica identity, but one of its partitions does not.
    RootIdentity,
    Generated,
    Toast(UnchangedToast),
    /// The table has rows, but no value is stored out of line.
    FutureToast(UnchangedToast),
    /// Omitted values are read from a table whose rows the role may not see.
    UnreadableToast,
    /// Omitted values are read from a table whose rows can go without a published delete.
    VanishingToast,
}

/// The columns whose unchanged TOAST values an update can omit.
pub(crate) fn omittable_columns<'c>(
    connector: &SourceConnector,
    table: &Table,
    columns: &'c ChangeColumns,
    storage: &HashMap<Oid, Storage>,
) -> Vec<&'c (String, UnchangedToast)> {
    if !connector.routing.update_events {
        return Vec::new();
    }
    let parts = table.published_as(false);
    columns
        .unchanged
        .iter()
        .filter(|(name, _)| {
            parts.iter().any(|part| {
                !part.is_in_identity(part.identity, name)
                    && storage
                        .get(&part.oid)
                        .is_some_and(|files| files.toastable.contains(name))
            })
        })
        .collect()
}

/// Each with the columns that cause it. `keeps_rows` is whether the table's topic keeps removed rows.
fn surprises<'c>(
    connector: &SourceConnector,
    table: &Table,
    columns: &'c ChangeColumns,
    storage: &HashMap<Oid, Storage>,
    keeps_rows: bool,
) -> Vec<(Surprise, Vec<&'c str>)> {
    let parts = table.published_as(false);
    let files = || {
        parts
            .iter()
            .filter_map(|part| Some((*part, storage.get(&part.oid)?)))
    };
    // An empty table shows nothing about its values.
    let is_likely = files().any(|it| it.1.toast_bytes > 0) || files().all(|it| it.1.bytes == 0);
    let mut omitted = BTreeMap::<Surprise, Vec<&str>>::new();
    let is_unreadable = (!table.may_select || table.has_hidden_rows())
        && files().any(|(_, files)| files.toast_bytes > 0);
    for (name, effect) in omittable_columns(connector, table, columns, storage) {
        let surprise = if connector.reads_omitted_values() {
            if keeps_rows && is_likely {
                omitted
                    .entry(Surprise::VanishingToast)
                    .or_default()
                    .push(name);
            }
            if !is_unreadable {
                continue;
            }
            Surprise::UnreadableToast
        } else if is_likely {
            Surprise::Toast(*effect)
        } else {
            Surprise::FutureToast(*effect)
        };
        omitted.entry(surprise).or_default().push(name);
    }
    let mut found = Vec::new();
    found.extend(omitted);
    found.retain(|(_, names)| !names.is_empty());
    if columns.key.is_empty() && !replaces_keys(connector) {
        found.push((Surprise::NoKey, Vec::new()));
    }
    found
}

impl Surprise {
    /// `conflict` is why the tables cannot have `REPLICA IDENTITY FULL`.
    fn outcome(self, tables: Vec<String>, conflict: Option<IdentityConflict>) -> Outcome {
        let or_full = match conflict {
            None => ", or use REPLICA IDENTITY FULL, which writes more WAL.".to_owned(),
            Some(conflict) => format!(". {}", instead_of_full_identity(conflict)),
        };
        let tables = some_of(tables, NAMED_TABLES);
        Outcome::warning(match self {
            Self::NoKey => Diagnostic::new(format!(
                "the change events of {tables} have a null key, so they have no order across partitions, \
                 and a compacted topic rejects them"
            ))
            .detail("Add a primary key, or set message.key.columns."),
            Self::RootIdentity => Diagnostic::new(format!(
                "the full replica identity of a partitioned table has no effect on {tables}"
            ))
            .detail(
                "Postgres logs a row under the identity of its partition, so updates and deletes lack the \
                 old values.",
            )
            .detail(match conflict {
                None => "Set REPLICA IDENTITY FULL on each partition, also on new ones.".to_owned(),
                Some(_) => format!("Give the partitioned table its default identity again{or_full}"),
            }),
            Self::Generated => {
                return Outcome::Passed(format!(
                    "the change events of {tables} lack those generated columns, which Postgres does not \
                     stream; from Postgres 18, the publication's publish_generated_columns = stored adds \
                     stored ones"
                ));
            }
            Self::Toast(UnchangedToast::Placeholder) => Diagnostic::new(format!(
                "an update that leaves a TOAST value (above about 2 kB) unchanged has \
                 unavailable.value.placeholder instead of it in {tables}"
            ))
            .detail(format!(
                "Compaction then discards the real value. Remove that property, so that walpost reads the \
                 value from the table{or_full}"
            )),
            Self::Toast(UnchangedToast::Null) => Diagnostic::new(format!(
                "an update that leaves a TOAST value (above about 2 kB) unchanged has null instead of it in \
                 {tables}"
            ))
            .detail(format!(
                "Consumers cannot tell that from an update to NULL. Name the columns in \
                 column.exclude.list{or_full}"
            )),
            Self::Toast(UnchangedToast::Poison) => Diagnostic::new(format!(
                "an update that leaves a TOAST value (above about 2 kB) unchanged is poison in {tables}"
            ))
            .detail(format!(
                "Nothing can stand for that type in a NOT NULL column. Name the columns in \
                 column.exclude.list{or_full}"
            )),
            Self::UnreadableToast => Diagnostic::new(format!(
                "the role may not be able to read every row of {tables}, so an update that leaves a TOAST \
                 value (above about 2 kB) unchanged would stop the connector"
            ))
            .detail("Grant it SELECT on those tables, and BYPASSRLS if they have row-level security."),
            Self::VanishingToast => Diagnostic::new(format!(
                "if a row is removed before walpost has read a TOAST value (above about 2 kB) that its update \
                 left unchanged, its last record lacks that value in {tables}"
            ))
            .detail(format!(
                "The connector's settings let rows go without a delete, so that record stays. Name the columns \
                 in column.exclude.list{or_full}"
            )),
            Self::FutureToast(effect) => {
                let effect = match effect {
                    UnchangedToast::Placeholder => {
                        "have unavailable.value.placeholder instead of it"
                    }
                    UnchangedToast::Null => "have null instead of it",
                    UnchangedToast::Poison => "be poison",
                };
                return Outcome::Passed(format!(
                    "no TOAST value (above about 2 kB) is stored in {tables}; an update that left one \
                     unchanged would {effect}"
                ));
            }
        })
    }
}
