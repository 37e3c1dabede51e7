//! What an administrator creates or adds so that the publication has a connector's tables, for `init --for`.
//!
//! The connector's own checks decide which tables are safe to publish. `publication.autocreate.mode` limits what the
//! connector does by itself, so it does not limit the administrator. Nothing is ever removed from a publication,
//! and its row filters and column lists stay. So do its options, except that it may lose `update` for an outbox table
//! without a key.

use super::{Check, RouteTable};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::config::{Autocreate, NamedEntry, SourceConnector};
use crate::postgres::{Session, identifier};
use crate::source::catalog::{Catalog, Publication, Table};
use crate::source::named::unmatched_entries;
use crate::source::publication::other_readers::OtherReaders;
use crate::source::publication::replica_identity::set_identities;
use crate::source::publication::row_filter::missing_row_filter;
use crate::source::publication::{create_statements, in_transaction, prepare_publication};
use crate::source::slot::holder_settings::is_one_name;
use crate::source::tables::LastListing;

/// What a [`PublicationPlan`] is made for.
#[derive(Clone, Copy)]
pub(crate) struct PlanRequest<'a> {
    /// The administrator's session.
    pub(crate) session: &'a Session,
    /// The connector, with the administrator as its `database.user`.
    pub(crate) connector: &'a SourceConnector,
    pub(crate) routing: RouteTable,
    pub(crate) earlier: &'a LastListing,
    pub(crate) has_slot: bool,
    /// Another role will run the statements, so the privileges of this session do not count.
    pub(crate) assumes_privileges: bool,
}

pub(crate) struct PublicationPlan<'a> {
    request: PlanRequest<'a>,
    connector: SourceConnector,
    /// The publication does not exist yet.
    pub(crate) is_new: bool,
    /// They must run in one transaction. A new publication has none if a problem prevents it.
    pub(crate) statements: Vec<String>,
    /// The `schema.table` of each table that the statements publish.
    pub(crate) added: Vec<String>,
    /// The tables and partitions that the connector reads, once the statements have run.
    pub(crate) published: Vec<Table>,
    /// What the statements do not solve.
    pub(crate) problems: Vec<Diagnostic>,
    /// Why the plan must not be applied: it would guess the publication's row filter or tables.
    pub(crate) guess: Option<Diagnostic>,
    /// Why the operator must confirm the additions.
    pub(crate) other_readers: Option<Diagnostic>,
}

impl<'a> PublicationPlan<'a> {
    /// Changes nothing.
    pub(crate) async fn read(request: PlanRequest<'a>) -> Result<Self, Failure> {
        let catalog = Catalog::new(request.session);
        let mut connector = request.connector.clone();
        let existing = catalog.publication(&connector.publication.name).await?;
        let is_new = existing.is_none();
        let may_choose_tables = match &existing {
            Some(publication) => may_extend(request, publication).await?,
            None => may_fill(&connector)?,
        };
        if may_choose_tables {
            connector.publication.autocreate = Autocreate::Filtered;
        } else if !is_new
            && connector.publication.tolerate_mismatch
            && connector.publication.autocreate == Autocreate::Filtered
        {
            // The administrator could add a table that the connector's own role must leave out.
            connector.publication.autocreate = Autocreate::Disabled;
        }
        if is_new && connector.change_events.is_none() {
            // As `init --install` creates it, so that `publication.sql` can fill it again.
            connector.publication.omits_deletes = true;
            let tables = catalog.selected_tables(&connector.tables).await?;
            connector.publication.via_partition_root |=
                !may_need_partition_names(&connector, &tables);
        }
        let publication = existing.unwrap_or_else(|| Publication::planned(&connector));
        let mut check = request.check(&connector, is_new);
        check.is_before_changes = true;
        let tables = check.tables().await?;

        let mut problems = check.take_problems();
        let is_blocked = is_new && !problems.is_empty();
        let is_added = |table: &Table| {
            if !is_new {
                let name = table.qualified();
                return check.changes.iter().any(|change| change.table == name);
            }
            !is_blocked
                && connector.publication.autocreate != Autocreate::NoTables
                && check.reason_to_withhold(table).is_none()
        };
        let mut added = Vec::new();
        let mut published = Vec::new();
        for table in &tables {
            let is_added = is_added(table);
            if is_added {
                added.push(table);
            } else if publication.sender(table).is_none() {
                continue;
            }
            // A privilege on a root does not extend to the partitions that are read under their own names.
            let senders = table.selected_senders(&connector.tables, publication.via_root);
            let partitions = senders.into_iter().filter(|sender| {
                sender.oid != table.oid
                    && !sender.is_unpublishable
                    && (is_added || publication.has(sender))
            });
            published.push(table.clone());
            published.extend(partitions.cloned());
        }
        problems.extend(std::mem::take(&mut check.withheld));
        if !tables.is_empty() && !connector.waits_for_table {
            let absent = unmatched_entries(catalog, &connector, names_one_table).await?;
            problems.extend(absent.into_iter().map(|text| {
                Diagnostic::new(text)
                    .detail("Run the migration that creates the table, or correct the list.")
            }));
        }
        let existing = (!is_new).then_some(&publication);
        let mut guess = tables
            .iter()
            .find_map(|table| missing_row_filter(&connector, table, existing));
        let mut other_readers = None;
        if !is_new {
            let readers = OtherReaders::read(catalog, &connector, request.routing, &added);
            other_readers = Box::pin(readers).await?.risk(&connector, &added);
        } else if connector.publication.tolerate_mismatch && !added.is_empty() {
            guess = Some(unknown_tables(&connector, &tables)?);
        }
        let added = added.into_iter().map(Table::label).collect();
        let statements = if is_blocked {
            Vec::new()
        } else {
            check.planned
        };
        Ok(Self {
            request,
            connector,
            is_new,
            statements,
            added,
            published,
            problems,
            guess,
            other_readers,
        })
    }

    /// The connector in the mode that allows the statements.
    pub(crate) fn connector(&self) -> &SourceConnector {
        &self.connector
    }

    /// Changes the publication, and returns the problems of the tables that Postgres has rejected. The caller makes
    /// sure that no slot precedes a new publication.
    pub(crate) async fn apply(&self) -> Result<Vec<Diagnostic>, Failure> {
        let PlanRequest {
            session,
            routing,
            earlier,
            ..
        } = self.request;
        if self.statements.is_empty() {
            return Ok(Vec::new());
        }
        let mut problems = if self.is_new {
            let (_, coverage) =
                prepare_publication(session, &self.connector, routing, earlier).await?;
            coverage.problems()
        } else {
            let identities = set_identities(Catalog::new(session), &self.connector).await?;
            // The plan has counted on those identities, so it is made again with the ones that were really set.
            let mut check = self.request.check(&self.connector, false);
            check.tables().await?;
            check.isolated = check.take_problems();
            let mut coverage = check.into_coverage();
            coverage.add_problems(identities.problems);
            coverage.alter_publication(session).await?;
            coverage.problems()
        };
        problems.retain(|problem| !self.problems.contains(problem));
        Ok(problems)
    }
}

impl<'a> PlanRequest<'a> {
    /// An existing publication is checked as by a streaming connector, which only ever adds tables.
    fn check<'c>(self, connector: &'c SourceConnector, is_new: bool) -> Check<'c>
    where
        'a: 'c,
    {
        Check {
            streaming: !is_new,
            has_backlog: self.has_slot && !is_new,
            assumes_privileges: self.assumes_privileges,
            asks_about_readers: true,
            ..Check::new(self.session, connector, self.routing, self.earlier)
        }
    }
}

impl Check<'_> {
    fn take_problems(&mut self) -> Vec<Diagnostic> {
        let failures = self.problems.drain(..).chain(self.outdated.drain(..));
        let mut problems = Vec::from_iter(failures.map(|failure| failure.diagnostic()));
        problems.append(&mut self.isolated);
        problems
    }
}

/// Whether a list, a column rule or a predicate may match a partition of the `tables` by its own name, which a
/// publication via the root does not send.
fn may_need_partition_names(connector: &SourceConnector, tables: &[Table]) -> bool {
    let filter = &connector.tables;
    let mut transforms = connector.routing.transforms.iter();
    let has_rules = connector.hides_columns()
        || transforms.any(|transform| transform.predicate.is_some())
        || !connector.snapshot.select_overrides.is_empty();
    tables.iter().any(|table| {
        let leaves_out = table.leaves().any(|leaf| !filter.takes_leaf(&leaf.name));
        !table.ancestors.is_empty()
            || (table.partitioned && (has_rules || leaves_out || !filter.takes(&table.name)))
    })
}

/// Whether a new publication gets the selected tables, although the connector's mode would not give them to it.
fn may_fill(connector: &SourceConnector) -> Result<bool, Failure> {
    let has_lists = connector.tables.has_lists();
    match connector.publication.autocreate {
        Autocreate::AllTables | Autocreate::Filtered => Ok(false),
        Autocreate::NoTables => Ok(has_lists),
        Autocreate::Disabled if has_lists || connector.change_events.is_none() => Ok(true),
        Autocreate::Disabled => Err(Failure::config(format!(
            "publication {:?} does not exist, and the file leaves the choice of tables to it",
            connector.publication.name
        ))
        .detail(
            "A publication of every table could disclose rows. Name the tables in table.include.list, or create \
             the publication yourself.",
        )),
    }
}

/// Why a file that accepts a publication without some of its `tables` gets no new one.
fn unknown_tables(connector: &SourceConnector, tables: &[Table]) -> Result<Diagnostic, Failure> {
    let name = &connector.publication.name;
    let mut empty = connector.clone();
    empty.publication.autocreate = Autocreate::NoTables;
    let statements = create_statements(&empty, tables, &[])?;
    let addition = Step::sql(
        "Add each table that may be published, and repeat this command",
        format!(
            "ALTER PUBLICATION {} ADD TABLE table_name",
            identifier(name)
        ),
    );
    Ok(Diagnostic::new(format!(
        "publication {name:?} does not exist, and the file does not say which tables it leaves out"
    ))
    .detail(
        "With publication.mismatch.strategy=warn, a publication may lack selected tables on purpose. If it should \
         have them all, remove that property.",
    )
    .steps(in_transaction("Otherwise create it without tables", statements))
    .step(addition.manual())
    .see("docs/routine-changes.md#set-up-the-next-environment"))
}

/// Whether an existing publication gets the selected tables in every mode.
async fn may_extend(request: PlanRequest<'_>, publication: &Publication) -> Result<bool, Failure> {
    let connector = request.connector;
    // The file accepts a publication that lacks some of its tables.
    if connector.publication.tolerate_mismatch {
        return Ok(false);
    }
    let is_empty = publication.tables.is_empty() && publication.schemas.is_empty();
    if !connector.tables.has_lists() {
        // The publication chooses the tables, but an empty one is of no use to an outbox.
        let is_outbox = connector.change_events.is_none();
        return Ok(is_empty
            && is_outbox
            && connector.publication.autocreate != Autocreate::NoTables);
    }
    if is_empty || request.has_slot {
        return Ok(true);
    }
    // A publication with only other tables may be another subscriber's.
    let tables = Catalog::new(request.session)
        .selected_tables(&connector.tables)
        .await?;
    Ok(tables
        .iter()
        .any(|table| publication.sender(table).is_some()))
}

fn names_one_table(entry: &NamedEntry) -> bool {
    entry.property == "table.include.list" && is_one_name(&entry.text)
}

pub(super) fn assume_ownership(table: &mut Table) {
    table.owned = true;
    table.partitions.iter_mut().for_each(assume_ownership);
}
