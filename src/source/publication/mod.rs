//! Creating the publication, and the statements that change it.
//!
//! - The publication stays narrow, and is compared with the selected tables at startup and every 10 s. Periodic
//!   work that locks tables opens its own session, because the stream awaits the shared one.
//! - An outbox table without a replica identity gets `REPLICA IDENTITY FULL` no later than it is published.
//!   A start gives a publication of keyed tables all operations, but no deletes if the connector marks rows. See [`updates`].
//! - Nothing is removed from a publication while the database has another logical slot, or another connector
//!   holds its setup lock to create one: the catalog does not say who reads a publication.
//!
//! Connectors with `table.wait.enabled` share a publication that one of them has created, and recognize it
//! by its comment. If a table cannot get `REPLICA IDENTITY FULL`, a start in mode `filtered` narrows the
//! publication to inserts, unless there is another logical slot or the connector needs updates.
//!
//! A connector without a table list adds tables only in mode `filtered`, or to a publication that walpost created for
//! all tables.

pub(super) mod coverage;
pub(super) mod draft;
pub(super) mod other_readers;
pub(super) mod probe;
pub(super) mod provisional;
pub(super) mod replica_identity;
pub(super) mod row_filter;
pub(super) mod switch;
pub(super) mod updates;

use super::catalog::{Catalog, Publication, Table};
use super::change_events::publication::{Operations, comment_statement, is_left_out, members};
use super::preflight::{RouteTable, coverage_at_start, lists_as_read};
use super::tables::{LastListing, LostRestriction};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::table::TableName;
use crate::config::{Autocreate, InvalidOp, SourceConnector, TransformKind};
use crate::postgres::{
    LockWait, Session, identifier, is_refusal, is_unknown_table, try_with_locks,
};
use coverage::Coverage;
use draft::{TABLES_PER_TRANSACTION, create_in_batches};
use replica_identity::set_identities;
use row_filter::missing_row_filter;
use updates::{is_created_with_updates, publish_option};

/// For statements that an operator runs. The application's statements queue behind an exclusive lock request.
const EXCLUSIVE_LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '500ms'";

pub(super) const WAIT_FOR_SLOT: &str = "let the connector run with the old publication until every \
    transaction that was open at the new one's creation has ended and the slot has passed that point";

pub(super) const SWITCH_GUIDE: &str = "docs/postgres.md#replace-a-publication";

pub(super) const CHECK_FAILS: &str = "Until then, a check with the new name fails.";

/// What was done to the publication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PublicationReport {
    /// It did not exist before.
    pub(crate) created: bool,
    /// The statements that were run; empty when it was left as it was.
    pub(crate) statements: Vec<String>,
}

/// Creates the publication if the connector's mode says so, for the outbox tables only. Adds
/// tables that it lacks where mode and role allow; in mode `filtered`, also removes others. Call
/// it before the slot is created: a slot cannot decode rows older than its publication.
/// Also returns what is still wrong with individual tables. A table that has lost one of the `earlier`
/// restrictions is not added.
///
/// # Errors
/// It is missing and may not be created, no table matches, or a privilege is missing; its steps
/// are the statements to run.
pub(crate) async fn prepare_publication(
    session: &Session,
    connector: &SourceConnector,
    routing: RouteTable,
    earlier: &LastListing,
) -> Result<(PublicationReport, Coverage), Failure> {
    // First, because an identity may be what lets a table into the publication.
    let identities = set_identities(Catalog::new(session), connector).await?;
    let creation = match Catalog::new(session)
        .publication(&connector.publication.name)
        .await?
    {
        Some(state) => {
            verify_mode(connector, &state, switch_steps)?;
            Box::pin(provisional::narrow(session, connector, &state)).await?;
            None
        }
        None => Box::pin(create_publication(session, connector, routing, earlier)).await?,
    };
    let mut coverage = coverage_at_start(session, connector, routing, earlier).await?;
    coverage.add_problems(identities.problems);
    let changes = coverage.alter_publication(session).await?;
    let report = PublicationReport {
        created: creation.is_some(),
        statements: creation.into_iter().chain(changes).collect(),
    };
    Ok((report, coverage))
}

/// Returns the statement, or `None` if another process was faster.
async fn create_publication(
    session: &Session,
    connector: &SourceConnector,
    routing: RouteTable,
    earlier: &LastListing,
) -> Result<Option<String>, Failure> {
    let name = &connector.publication.name;
    let catalog = Catalog::new(session);
    let mut wait = LockWait::within_query_timeout(session);
    let mut previous = String::new();
    // Each try has its own plan, because the migration that it has waited for may have dropped a table or a key.
    loop {
        let losses = earlier.losses(session, connector, routing).await?;
        let (_, tables) = catalog.own_tables(&connector.tables).await?;
        let creation = plan_creation(connector, &members(connector, None, tables), &losses)?;
        let statement = creation.statements().join("; ");
        if connector.publication.autocreate == Autocreate::Disabled {
            let problem = creation_disabled(name, creation.statements());
            return Err(Failure::of(Class::Config, problem).coded(LogCode::PublicationMissing));
        }
        // One transaction for each table, because waits for exclusive locks would add up.
        for (table, sql) in &creation.identities {
            LockWait::within_query_timeout(session)
                .run_exclusive(
                    session,
                    &format!("set the replica identity of {table}"),
                    sql,
                    table,
                )
                .await
                .map_err(|failure| with_manual_steps(failure, vec![sql.clone()]))?;
        }
        let Err(failure) = creation.try_to_publish(session, name).await else {
            return Ok(Some(statement));
        };
        if catalog.publication(name).await?.is_some() {
            return Ok(None);
        }
        // A name that is unknown in two equal plans is not a migration's doing.
        if is_unknown_table(&failure) && statement != previous {
            previous = statement;
        } else {
            wait.retry_after(failure).await?;
        }
    }
}

/// The statements for a new publication.
struct Creation {
    /// `CREATE PUBLICATION` for the quoted `tables`, with the clause `with`.
    create: String,
    tables: Vec<String>,
    with: String,
    is_batched: bool,
    /// Quoted tables, each with the statement that gives it a replica identity.
    identities: Vec<(String, String)>,
    comment: Option<String>,
}

impl Creation {
    /// The statements, which must run in one transaction.
    fn statements(&self) -> Vec<String> {
        let mut statements = vec![self.create.clone()];
        if !self.identities.is_empty() {
            statements.push(EXCLUSIVE_LOCK_TIMEOUT.to_owned());
        }
        statements.extend(self.identities.iter().map(|(_, sql)| sql.clone()));
        statements.extend(self.comment.clone());
        statements
    }

    /// The tables must have their replica identities.
    async fn try_to_publish(&self, session: &Session, name: &str) -> Result<(), Failure> {
        let comment = self.comment.as_slice();
        if self.is_batched {
            return create_in_batches(session, name, &self.tables, &self.with, comment).await;
        }
        let sql = match &self.comment {
            Some(comment) => format!("{}; {comment}", self.create),
            None => self.create.clone(),
        };
        let attempt = format!("create publication \"{name}\"");
        let created = try_with_locks(session, &attempt, &sql, &self.tables).await;
        created.map_err(|failure| with_manual_steps(failure, self.statements()))
    }
}

/// The steps for statements that must take effect together.
pub(in crate::source) fn in_transaction(
    instruction: &str,
    mut statements: Vec<String>,
) -> Vec<Step> {
    if statements.len() > 1 {
        statements.insert(0, "BEGIN".to_owned());
        statements.push("COMMIT".to_owned());
    }
    Step::statements(instruction, statements)
}

/// Gives the operator the statements that Postgres has refused to run for the connector.
fn with_manual_steps(failure: Failure, statements: Vec<String>) -> Failure {
    if !is_refusal(&failure) {
        return failure;
    }
    failure.steps(in_transaction(
        "Remove the cause, or run this yourself",
        statements,
    ))
}

pub(super) fn creation_disabled(name: &str, statements: Vec<String>) -> Diagnostic {
    Diagnostic::new(format!(
        "publication \"{name}\" does not exist and publication.autocreate.mode is disabled"
    ))
    .steps(in_transaction(
        "Create it as the owner of the tables",
        statements,
    ))
}

/// A table in a publication's statement. Without `ONLY`, it would stand for its children too.
fn member(table: &TableName, has_children: bool) -> String {
    let only = if has_children { "ONLY " } else { "" };
    format!("{only}{}", table.quoted())
}

/// Rejects a publication that the connector's mode cannot maintain. `replacement` says how to get another one.
pub(super) fn verify_mode(
    connector: &SourceConnector,
    state: &Publication,
    replacement: impl FnOnce() -> String,
) -> Result<(), Failure> {
    if state.all_tables && connector.publication.autocreate == Autocreate::Filtered {
        return Err(Failure::config(format!(
            "publication \"{}\" is FOR ALL TABLES, so publication.autocreate.mode = filtered \
             cannot narrow it",
            connector.publication.name,
        ))
        .detail(format!("To replace it, {}", replacement()))
        .step(keep_publication())
        .see(SWITCH_GUIDE)
        .coded(LogCode::PublicationMismatch));
    }
    Ok(())
}

/// How the connector of an existing slot gets another publication without losing an event. It ends a sentence.
pub(super) fn switch_steps() -> String {
    format!(
        "create a second publication, {WAIT_FOR_SLOT}, and then switch publication.name. {CHECK_FAILS}"
    )
}

/// Rejects a publication of all tables in mode `filtered` beside an existing slot. The steps create one that sends the
/// rows of `tables` as `state` does.
pub(super) fn narrowing_problem(
    connector: &SourceConnector,
    state: &Publication,
    tables: &[Table],
    losses: &[LostRestriction],
) -> Option<Failure> {
    let rejection = verify_mode(connector, state, switch_steps).err()?;
    // Several connectors may share the publication, but not a slot.
    let name = format!("{:.54}_filtered", connector.slot.name);
    let mut second = connector.clone();
    second.publication.name.clone_from(&name);
    second.publication.via_partition_root = state.via_root;
    let tables = members(&second, None, tables.to_vec());
    let Ok(mut statements) = create_statements(&second, &tables, losses) else {
        return Some(rejection);
    };
    if state.generated_columns {
        statements.push(format!(
            "ALTER PUBLICATION {} SET (publish_generated_columns = stored)",
            identifier(&name)
        ));
    }
    let mut problem = rejection.diagnostic();
    problem.details = vec![format!(
        "To replace it, create a second publication, {WAIT_FOR_SLOT}, and then switch to \
         publication.name={name} and the mode filtered. {CHECK_FAILS}"
    )];
    problem.steps = vec![keep_publication()];
    let problem = problem.steps(in_transaction(
        "If you want to replace it later, create the second one now",
        statements,
    ));
    Some(Failure::of(Class::Config, problem).coded_like(&rejection))
}

fn keep_publication() -> Step {
    Step::setting(
        "Keep the publication as it is",
        "publication.autocreate.mode",
        "disabled",
    )
}

/// Whether the configuration asks for more than the default warning about updates, or counts updates
/// and deletes in transaction metadata.
pub(super) fn needs_updates(connector: &SourceConnector) -> bool {
    let routing = &connector.routing;
    let rejects = routing.transforms.iter().any(|transform| {
        matches!(&transform.kind, TransformKind::EventRouter(router)
            if matches!(router.invalid_op, InvalidOp::Error | InvalidOp::Fatal))
    });
    (routing.update_events && rejects)
        || (routing.transaction_topic.is_some() && (routing.update_events || routing.delete_events))
}

/// The statements with which a new publication can publish updates and deletes; `None` if it publishes
/// no deletes. A table is altered only for a connector that [`needs_updates`]. Each statement follows the
/// quoted name of its table.
pub(super) fn identity_statements(
    connector: &SourceConnector,
    tables: &[Table],
) -> Option<Vec<(String, String)>> {
    let marks_rows = connector.recovery.mark_statement.is_some();
    if marks_rows || (connector.publication.omits_deletes && !needs_updates(connector)) {
        return None;
    }
    let keyless = tables.iter().filter(|table| table.lacks_identity());
    keyless
        .map(|table| {
            table
                .identity_statement()
                .filter(|_| needs_updates(connector))
                .map(|statement| (table.qualified(), statement))
        })
        .collect()
}

/// One statement, or several that must run in one transaction. It omits the tables with `losses`.
pub(super) fn create_statements(
    connector: &SourceConnector,
    tables: &[Table],
    losses: &[LostRestriction],
) -> Result<Vec<String>, Failure> {
    Ok(plan_creation(connector, tables, losses)?.statements())
}

fn plan_creation(
    connector: &SourceConnector,
    tables: &[Table],
    losses: &[LostRestriction],
) -> Result<Creation, Failure> {
    let name = identifier(&connector.publication.name);
    if tables.is_empty() && !may_be_empty(connector) {
        let mut problem = Diagnostic::new(format!(
            "publication {name} does not exist and cannot be created, since no table of database \
             {:?} matches table.include.list",
            connector.database.dbname,
        ));
        problem.details = lists_as_read(&connector.tables);
        if connector.decodes_messages() {
            problem = problem.detail(
                "For only logical messages, replace the include lists with table.exclude.list=.* instead.",
            );
        }
        problem.details.extend(wait_advice(connector));
        return Err(Failure::of(Class::Config, problem).coded(LogCode::TableMissing));
    }
    let has_tables = connector.publication.autocreate != Autocreate::NoTables;
    let (publish, identities) = if connector.change_events.is_some() {
        let operations = Operations::for_new(connector, tables);
        (Some(operations.option()), None)
    } else if let Some(identities) = identity_statements(connector, tables) {
        (None, has_tables.then_some(identities))
    } else {
        let has_updates = is_created_with_updates(connector, tables);
        let option = publish_option(has_updates, connector.routing.truncate_events);
        (Some(option), None)
    };
    let mut options = Vec::from_iter(publish);
    if connector.publication.via_partition_root {
        options.push("publish_via_partition_root = true".to_owned());
    }
    let with = if options.is_empty() {
        String::new()
    } else {
        format!(" WITH ({})", options.join(", "))
    };
    let tables: Vec<&Table> = tables
        .iter()
        .filter(|table| has_tables && !is_left_out(connector, table))
        .filter(|table| !losses.iter().any(|loss| loss.withholds(table)))
        .collect();
    if let Some(problem) = tables
        .iter()
        .find_map(|table| missing_row_filter(connector, table, None))
    {
        return Err(Failure::of(Class::Config, problem).coded(LogCode::PublicationMissing));
    }
    let members: Vec<String> = tables
        .iter()
        .map(|table| member(&table.name, table.has_children))
        .collect();
    let members = if members.is_empty() {
        String::new()
    } else {
        format!(" FOR TABLE {}", members.join(", "))
    };
    Ok(Creation {
        create: format!("CREATE PUBLICATION {name}{members}{with}"),
        // An outbox that is added in another transaction than the publication's counts as published late.
        is_batched: connector.change_events.is_some() && tables.len() > TABLES_PER_TRANSACTION,
        tables: tables.into_iter().map(Table::qualified).collect(),
        with,
        identities: identities.unwrap_or_default(),
        comment: comment_statement(connector),
    })
}

/// Whether the publication may be created although no table matches. An include list expects tables.
pub(super) fn may_be_empty(connector: &SourceConnector) -> bool {
    let lists = &connector.tables;
    let expects_tables = !(lists.tables.include.is_empty() && lists.schemas.include.is_empty());
    connector.publication.autocreate == Autocreate::NoTables
        || (connector.wants_messages() && !expects_tables)
}

/// The last sentence of the error for a first start without a matching table.
pub(super) fn wait_advice(connector: &SourceConnector) -> Option<String> {
    let advice =
        "If a migration creates the table later, set the worker property table.wait.enabled=true.";
    (!connector.waits_for_table).then(|| advice.to_owned())
}

/// `verb` is ADD or DROP.
pub(super) fn alter_statement(
    publication: &str,
    verb: &str,
    table: &TableName,
    has_children: bool,
) -> String {
    format!(
        "ALTER PUBLICATION {} {verb} TABLE {}",
        identifier(publication),
        member(table, has_children)
    )
}
