//! The replica identities of tables with change events: what to advise, and what
//! `replica.identity.autoset.values` sets. An identity is never set if Postgres would then reject updates
//! or deletes, under any publication of the database.
//!
//! Only code that asks this module may advise `REPLICA IDENTITY FULL`. `records` cannot, so the pipeline logs
//! that advice beside the error of `records`.

use std::fmt;

use super::coverage::lock_wait;
use super::with_manual_steps;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::note;
use crate::common::table::Oid;
use crate::config::{ReplicaIdentity, SourceConnector};
use crate::postgres::{Session, identifier, is_refusal};
use crate::source::catalog::{Catalog, Key, Publication, Table};
use crate::source::change_events::publication::needs_identity;
use crate::source::slot::ReplicationSlot;

/// Why Postgres would reject updates and deletes of a table with some identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IdentityConflict {
    ColumnList,
    DeferrableKey,
    RowFilter,
    NoColumns,
    GeneratedColumn,
}

impl fmt::Display for IdentityConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ColumnList => "its column list would not cover the identity",
            Self::DeferrableKey => "its primary key is deferrable",
            Self::RowFilter => "its row filter may use columns outside the identity",
            Self::NoColumns => "no column would identify its rows",
            Self::GeneratedColumn => {
                "the identity would have a generated column that is not published"
            }
        })
    }
}

/// An identity that a table or partition could have.
#[derive(Clone, Copy)]
struct Identity<'t> {
    table: &'t Table,
    /// `relreplident`.
    setting: char,
    key: Option<&'t Key>,
}

impl<'t> Identity<'t> {
    fn new(table: &'t Table, setting: char) -> Self {
        let key = table.identity_key(setting);
        Self {
            table,
            setting,
            key,
        }
    }

    /// `None` if Postgres does not accept the index. `root` has the table's columns.
    fn of_index(root: &Table, table: &'t Table, key: &'t Key) -> Option<Self> {
        let is_required = |name: &String| root.column(name).is_some_and(|it| it.not_null);
        let fits = key.is_immediate && key.is_valid && !key.is_partial;
        (fits && key.key_columns().all(is_required)).then_some(Self {
            table,
            setting: 'i',
            key: Some(key),
        })
    }

    fn is_set(self) -> bool {
        self.table.identity == self.setting
            && (self.setting != 'i' || self.key.is_some_and(|key| key.is_identity))
    }

    fn is_usable(self, root: &Table, publication: &Publication) -> bool {
        root.accepts_identity(self.setting, self.key, publication.generated_columns)
    }

    /// Why Postgres would reject updates and deletes under a publication that publishes them.
    fn conflict(self, root: &Table, publication: &Publication) -> Option<IdentityConflict> {
        let is_full = self.setting == 'f';
        if !self.is_usable(root, publication) {
            return Some(match self.key {
                None if !is_full => IdentityConflict::NoColumns,
                Some(key) if !key.is_immediate => IdentityConflict::DeferrableKey,
                _ => IdentityConflict::GeneratedColumn,
            });
        }
        let covers = |list: &Vec<String>| {
            self.key
                .is_some_and(|key| key.key_columns().all(|name| list.contains(name)))
        };
        publication.members_of(self.table).find_map(|member| {
            if !member.column_list.as_ref().is_none_or(covers) {
                Some(IdentityConflict::ColumnList)
            } else if member.has_row_filter && !is_full {
                Some(IdentityConflict::RowFilter)
            } else {
                None
            }
        })
    }

    fn statement(self) -> String {
        let clause = match (self.setting, self.key) {
            ('i', Some(key)) => format!("USING INDEX {}", identifier(&key.name)),
            ('d', _) => "DEFAULT".to_owned(),
            ('f', _) => "FULL".to_owned(),
            _ => "NOTHING".to_owned(),
        };
        let table = self.table.qualified();
        format!("ALTER TABLE ONLY {table} REPLICA IDENTITY {clause}")
    }
}

/// Whether Postgres may reject updates or deletes of the table if the publication publishes them.
pub(in crate::source) fn may_reject_writes(table: &Table, publication: &Publication) -> bool {
    let conflicts = |part: &Table| {
        let identity = Identity::new(part, part.identity);
        !part.partitioned && identity.conflict(table, publication).is_some()
    };
    lacks_identity(table, publication) || table.with_partitions().any(conflicts)
}

/// Why Postgres would reject the table's updates and deletes under `REPLICA IDENTITY FULL`. That can be due
/// to the connector's `own` publication, which need not have the table yet, or to any of `all` publications
/// of the database. No message may advise that identity without asking this.
pub(crate) fn full_identity_conflict(
    table: &Table,
    own: &Publication,
    all: &[Publication],
) -> Option<IdentityConflict> {
    table.with_partitions().find_map(|part| {
        let others = all
            .iter()
            .filter(|it| it.needs_identity && it.includes(part));
        let mut publications = others.chain([own]);
        publications.find_map(|it| Identity::new(part, 'f').conflict(table, it))
    })
}

/// How updates of the table with this OID can get their unchanged TOAST values. `None` if the table is gone,
/// or has a full identity by now.
pub(crate) async fn toast_remedy(
    session: &Session,
    connector: &SourceConnector,
    oid: Oid,
) -> Result<Option<String>, Failure> {
    let catalog = Catalog::new(session);
    let table = catalog.tables(&[oid]).await?.pop();
    let omits_values = |it: &Table| it.published_as(false).iter().any(|it| it.identity != 'f');
    let Some(table) = table.filter(omits_values) else {
        return Ok(None);
    };
    let own = catalog.publication_of(connector).await?;
    let all = catalog.publications(None).await?;
    Ok(Some(match full_identity_conflict(&table, &own, &all) {
        Some(conflict) => format!(
            "leave those columns out with column.exclude.list. {}",
            instead_of_full_identity(conflict)
        ),
        None if table.partitioned => {
            "set REPLICA IDENTITY FULL on each partition, which writes more WAL".to_owned()
        }
        None => "set REPLICA IDENTITY FULL, which writes more WAL".to_owned(),
    }))
}

/// A sentence that explains why a message does not advise a full identity.
pub(crate) fn instead_of_full_identity(conflict: IdentityConflict) -> String {
    format!(
        "With a full replica identity, Postgres would reject updates under a publication, because \
         {conflict}."
    )
}

pub(in crate::source) fn lacks_identity(table: &Table, publication: &Publication) -> bool {
    let mut parts = table.parts_without_identity(publication.generated_columns);
    parts.next().is_some()
}

/// Adds to `problem` how to give an identity to a table that [lacks one](lacks_identity).
pub(in crate::source) fn with_remedy(
    problem: Diagnostic,
    table: &Table,
    publication: &Publication,
    all: &[Publication],
) -> Diagnostic {
    let allows_full = full_identity_conflict(table, publication, all).is_none();
    let cheapest = |part: &Table| {
        let indexes = part
            .keys
            .iter()
            .filter_map(|key| Identity::of_index(table, part, key))
            .filter(|it| it.conflict(table, publication).is_none());
        let full = allows_full.then(|| Identity::new(part, 'f'));
        let mut identities = std::iter::once(Identity::new(part, 'd'))
            .chain(indexes)
            .chain(full);
        let found = identities.find(|it| !part.partitioned && it.is_usable(table, publication))?;
        Some((found.setting, found.statement()))
    };
    let is_deferrable = table.identity_key('d').is_some_and(|key| !key.is_immediate);
    let problem = if is_deferrable {
        problem.detail(
            "Its primary key is deferrable, and Postgres accepts no such key as an identity.",
        )
    } else {
        problem
    };
    let parts = table.parts_without_identity(publication.generated_columns);
    match parts.map(cheapest).collect::<Option<Vec<_>>>() {
        Some(found) => {
            let is_full = found.iter().any(|(setting, _)| *setting == 'f');
            let instruction = if is_full && is_deferrable {
                "Make the key NOT DEFERRABLE, or name it in message.key.columns and log whole rows, which costs \
                 more WAL and lets an update that shifts keys delete live rows from the topic"
            } else if is_full {
                "Give it a primary key as its identity, or log whole rows at the cost of more WAL"
            } else {
                "Give it a replica identity"
            };
            problem.steps(Step::statements(instruction, found.into_iter().map(|(_, sql)| sql)))
        }
        None if is_deferrable => problem.detail("Make the key NOT DEFERRABLE."),
        None if table.partitioned => problem.detail(format!(
            "Give it a primary key that is neither deferrable nor generated, because new partitions \
             inherit no other identity, or give each partition an identity, and publish the \
             partitions{}.",
            if publication.via_root {
                " without publish.via.partition.root"
            } else {
                ""
            }
        )),
        None => problem.detail("Give it a primary key that is neither deferrable nor generated."),
    }
}

/// Returns the steps after which Postgres logs the `key` columns with each delete, or `None` if it does already. There
/// are no steps if every such identity would make Postgres reject updates under one of `all` publications.
pub(crate) fn key_identity_steps(
    table: &Table,
    key: &[&str],
    own: &Publication,
    all: &[Publication],
) -> Option<Vec<Step>> {
    let lacking: Vec<&Table> = table
        .with_partitions()
        .filter(|part| {
            !key.iter()
                .all(|name| part.is_in_identity(part.identity, name))
        })
        .collect();
    if lacking.is_empty() {
        return None;
    }
    if full_identity_conflict(table, own, all).is_none() {
        return Some(Step::statements(
            "As the table's owner, extend its replica identity to whole rows, at the cost of more WAL",
            lacking
                .iter()
                .map(|part| Identity::new(part, 'f').statement()),
        ));
    }
    let mut statements = Vec::new();
    for part in lacking.into_iter().filter(|part| !part.partitioned) {
        let Some(indexing) = wider_identity(table, part, key, own, all) else {
            return Some(Vec::new());
        };
        statements.extend(indexing);
    }
    Some(Step::statements(
        "As the table's owner, make an index with the key's columns its replica identity",
        statements,
    ))
}

/// Returns the statements that add the `key` columns to the identity of `part`. The new index has the columns of the
/// present identity too, so it rejects no row.
fn wider_identity(
    root: &Table,
    part: &Table,
    key: &[&str],
    own: &Publication,
    all: &[Publication],
) -> Option<[String; 2]> {
    let present = part.identity_key(part.identity)?;
    let mut columns: Vec<String> = present.key_columns().cloned().collect();
    columns.extend(
        key.iter()
            .filter(|name| !part.is_in_identity(part.identity, name))
            .map(ToString::to_string),
    );
    let index = Key {
        name: format!("walpost_identity_{}_{}", part.oid, columns.len()),
        key_count: columns.len(),
        columns,
        ..present.clone()
    };
    let identity = Identity::of_index(root, part, &index)?;
    let has_conflict = all
        .iter()
        .filter(|publication| publication.needs_identity && publication.includes(part))
        .chain([own])
        .any(|publication| {
            // A row filter can use only columns of the present identity, which stay.
            identity
                .conflict(root, publication)
                .is_some_and(|conflict| conflict != IdentityConflict::RowFilter)
        });
    if has_conflict {
        return None;
    }
    let columns: Vec<String> = index.columns.iter().map(|name| identifier(name)).collect();
    let creation = format!(
        "CREATE UNIQUE INDEX CONCURRENTLY {} ON {} ({})",
        identifier(&index.name),
        part.qualified(),
        columns.join(", ")
    );
    Some([creation, identity.statement()])
}

/// An `ALTER TABLE` for a table or partition whose identity differs from the configured one.
pub(in crate::source) struct IdentityChange {
    pub(in crate::source) statement: String,
    oid: Oid,
    /// Quoted for SQL.
    table: String,
    setting: char,
    index: Option<String>,
}

impl IdentityChange {
    /// Makes the model of a selected table what it will be after the statement.
    pub(in crate::source) fn assume(&self, table: &mut Table) {
        if table.oid == self.oid {
            table.identity = self.setting;
            for key in &mut table.keys {
                key.is_identity = self.setting == 'i' && self.index.as_ref() == Some(&key.name);
            }
        }
        for partition in &mut table.partitions {
            self.assume(partition);
        }
    }
}

/// Finds the changes that `replica.identity.autoset.values` asks for.
pub(in crate::source) struct Autoset<'c> {
    connector: &'c SourceConnector,
    /// Those that publish updates or deletes.
    publications: Vec<Publication>,
    /// The connector's publication, also if it does not exist yet.
    own: Publication,
}

impl<'c> Autoset<'c> {
    /// `None` if the property is not set.
    pub(in crate::source) async fn read(
        catalog: Catalog<'_>,
        connector: &'c SourceConnector,
    ) -> Result<Option<Self>, Failure> {
        if connector
            .change_events
            .as_ref()
            .is_none_or(|it| it.identities.is_empty())
        {
            return Ok(None);
        }
        let mut publications = catalog.publications(None).await?;
        publications.retain(|publication| publication.needs_identity);
        let mut own = catalog.publication_of(connector).await?;
        own.name.clone_from(&connector.publication.name);
        Ok(Some(Self {
            connector,
            publications,
            own,
        }))
    }

    /// The changes for a selected table and its partitions, or why none is made.
    pub(in crate::source) fn plan(&self, root: &Table) -> Result<Vec<IdentityChange>, Diagnostic> {
        let plan_part = |table: &Table| {
            self.plan_part(root, table).map_err(|reason| {
                let label = table.label();
                reason.within(&format!(
                    "replica.identity.autoset.values is not applied to {label}"
                ))
            })
        };
        let changes = root.with_partitions().map(plan_part);
        changes.filter_map(Result::transpose).collect()
    }

    fn plan_part(&self, root: &Table, table: &Table) -> Result<Option<IdentityChange>, Diagnostic> {
        let Some(identity) = self.wanted(root, table)?.filter(|it| !it.is_set()) else {
            return Ok(None);
        };
        let own = needs_identity(self.connector).then_some(&self.own);
        let others = self.publications.iter().filter(|it| it.includes(table));
        // Postgres checks only the tables that hold rows.
        for publication in others.chain(own).filter(|_| !table.partitioned) {
            if let Some(reason) = identity.conflict(root, publication) {
                return Err(Diagnostic::new(format!(
                    "Postgres would reject its updates and deletes under publication \"{}\", because \
                     {reason}",
                    publication.name
                ))
                .detail("Choose another identity."));
            }
        }
        let statement = identity.statement();
        if !table.owned {
            let user = &self.connector.database.user;
            return Err(
                Diagnostic::new(format!("role {user:?} does not own the table"))
                    .step(Step::sql("Set the identity as its owner", statement)),
            );
        }
        Ok(Some(IdentityChange {
            statement,
            oid: table.oid,
            table: table.qualified(),
            setting: identity.setting,
            index: identity.key.map(|key| key.name.clone()),
        }))
    }

    /// A partition without an entry of its own follows its root.
    fn wanted<'t>(&self, root: &Table, table: &'t Table) -> Result<Option<Identity<'t>>, String> {
        let (entry, owner) = match self.entry(table)? {
            None => (self.entry(root)?, root),
            own => (own, table),
        };
        let name = match entry {
            None => return Ok(None),
            Some(ReplicaIdentity::Default) => return Ok(Some(Identity::new(table, 'd'))),
            Some(ReplicaIdentity::Full) => return Ok(Some(Identity::new(table, 'f'))),
            Some(ReplicaIdentity::Nothing) => return Ok(Some(Identity::new(table, 'n'))),
            Some(ReplicaIdentity::Index(name)) => name,
        };
        // Debezium does not quote the name, so Postgres folds it.
        let named = |name: &str| owner.keys.iter().find(|key| key.name == name);
        let index = named(name).or_else(|| named(&name.to_lowercase()));
        let is_it = |key: &&Key| {
            index.is_some_and(|index| {
                if owner.oid == table.oid {
                    key.name == index.name
                } else {
                    key.key_columns().eq(index.key_columns())
                }
            })
        };
        let mut keys = table.keys.iter().filter(is_it);
        let identity = keys.find_map(|key| Identity::of_index(root, table, key));
        identity.map(Some).ok_or_else(|| {
            format!(
                "it has no valid index {name:?} that is unique, neither partial nor deferrable, and only \
                 on NOT NULL columns"
            )
        })
    }

    fn entry(&self, table: &Table) -> Result<Option<&'c ReplicaIdentity>, String> {
        let connector = self.connector;
        let label = connector.tables.known_as(&table.name).to_string();
        let entries = connector.change_events.iter().flat_map(|it| &it.identities);
        let matching = entries.filter(|(pattern, _)| pattern.matches(&label));
        let mut identities = matching.map(|(_, identity)| identity);
        let first = identities.next();
        if identities.all(|other| Some(other) == first) {
            Ok(first)
        } else {
            Err("entries with different identities match it".to_owned())
        }
    }
}

/// The selected tables as they will be after [`set_identities`].
pub(crate) async fn with_planned_identities(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
) -> Result<Vec<Table>, Failure> {
    let (_, mut tables) = catalog.own_tables(&connector.tables).await?;
    if let Some(autoset) = Autoset::read(catalog, connector).await? {
        for table in &mut tables {
            for change in autoset.plan(table).unwrap_or_default() {
                change.assume(table);
            }
        }
    }
    Ok(tables)
}

#[derive(Default)]
pub(crate) struct SetIdentities {
    /// Statements were run, so a listing from before them is outdated.
    pub(crate) has_run: bool,
    /// Why statements failed.
    pub(crate) problems: Vec<Diagnostic>,
}

/// Applies `replica.identity.autoset.values`. The preflight check reports the changes that are not attempted.
///
/// # Errors
/// The connection broke, or there is no slot yet and a statement failed.
pub(crate) async fn set_identities(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
) -> Result<SetIdentities, Failure> {
    let Some(autoset) = Autoset::read(catalog, connector).await? else {
        return Ok(SetIdentities::default());
    };
    let session = catalog.session();
    let slot = ReplicationSlot::of(session, connector).state().await?;
    let (_, tables) = catalog.own_tables(&connector.tables).await?;
    let changes: Vec<_> = tables
        .iter()
        .flat_map(|it| autoset.plan(it))
        .flatten()
        .collect();
    let has_run = !changes.is_empty();
    let mut problems = Vec::new();
    for IdentityChange {
        statement, table, ..
    } in changes
    {
        let wait = lock_wait(session, slot.is_some());
        let attempt = format!("apply replica.identity.autoset.values to {table}");
        match wait
            .run_exclusive(session, &attempt, &statement, &table)
            .await
            .map_err(|failure| with_manual_steps(failure, vec![statement.clone()]))
        {
            Ok(()) => note!(statement, "changed a replica identity"),
            Err(failure) if slot.is_some() && is_refusal(&failure) => {
                problems.push(failure.diagnostic());
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(SetIdentities { has_run, problems })
}
