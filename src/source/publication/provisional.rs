//! The publication of an outbox connector that waits for its table.
//!
//! Only a publication `FOR ALL TABLES` covers a table from its creation on, and so the rows that are deleted at
//! once. It publishes only inserts, because Postgres would otherwise reject updates and deletes of every table
//! without a key.
//!
//! It is later dropped and created again in one transaction. pgoutput finds a publication by its name as of each
//! change, so no slot misses it.

use tracing::info;

use super::create_statements;
use super::updates::publish_option;
use crate::common::error::Failure;
use crate::config::{Autocreate, SourceConnector};
use crate::postgres::{LockWait, Session, identifier, is_refusal, literal};
use crate::source::ReplicationSlot;
use crate::source::catalog::{Catalog, Publication, Table};
use crate::source::change_events::publication::{comment_statement, selects_every_table};

const COMMENT: &str = "walpost narrows this publication once its outbox table exists";

/// Creates the publication, if it is missing, and the mode and the role allow it.
pub(crate) async fn create_provisional_publication(
    session: &Session,
    connector: &SourceConnector,
) -> Result<(), Failure> {
    let settings = &connector.publication;
    let existing = Catalog::new(session).publication(&settings.name).await?;
    if existing.is_some() || settings.autocreate != Autocreate::AllTables {
        return Ok(());
    }
    let name = identifier(&settings.name);
    let sql = format!(
        "CREATE PUBLICATION {name} FOR ALL TABLES WITH ({}, publish_via_partition_root = {}); \
         COMMENT ON PUBLICATION {name} IS {}",
        publish_option(false, connector.routing.truncate_events),
        settings.via_partition_root,
        literal(COMMENT)
    );
    let attempt = format!("create publication {name} for all tables");
    match session.run(&attempt, &sql).await {
        // The role is no superuser, or another connector was faster.
        Err(error) if is_refusal(&error) => {
            info!(%error, "waiting for the table without a publication of this connector");
            Ok(())
        }
        created => created,
    }
}

/// Replaces a provisional `publication` by the one that the connector would create now. It stays for good if
/// another slot may need it for another table.
pub(super) async fn narrow(
    session: &Session,
    connector: &SourceConnector,
    publication: &Publication,
) -> Result<(), Failure> {
    if !is_provisional(publication) || connector.change_events.is_some() {
        return Ok(());
    }
    let name = identifier(&publication.name);
    let slot = ReplicationSlot::of(session, connector);
    if slot.other_reader().await?.is_some() {
        let keep = format!("COMMENT ON PUBLICATION {name} IS NULL");
        return run_if_provisional(session, publication, &keep, &[]).await;
    }
    let tables = Catalog::new(session)
        .selected_tables(&connector.tables)
        .await?;
    if tables.is_empty() {
        return Ok(());
    }
    let creation = create_statements(connector, &tables, &[])?.join("; ");
    let sql = format!("DROP PUBLICATION {name}; {creation}");
    let locked: Vec<String> = tables.iter().map(Table::qualified).collect();
    run_if_provisional(session, publication, &sql, &locked).await
}

/// Replaces a provisional publication by an empty one, if a connector for change events is about to use it. Change
/// events need updates and deletes. Each connector then adds its own tables.
pub(crate) async fn release_provisional_publication(
    session: &Session,
    connector: &SourceConnector,
) -> Result<(), Failure> {
    if connector.change_events.is_none() {
        return Ok(());
    }
    let catalog = Catalog::new(session);
    let publication = catalog.publication(&connector.publication.name).await?;
    let (Some(publication), Some(comment)) = (
        publication.filter(is_provisional),
        comment_statement(connector),
    ) else {
        return Ok(());
    };
    if !selects_every_table(connector)
        && catalog.selected_tables(&connector.tables).await?.is_empty()
    {
        return Ok(());
    }
    let name = identifier(&publication.name);
    let sql = format!(
        "DROP PUBLICATION {name}; CREATE PUBLICATION {name} WITH (publish_via_partition_root = {}); {comment}",
        connector.publication.via_partition_root
    );
    run_if_provisional(session, &publication, &sql, &[]).await
}

fn is_provisional(publication: &Publication) -> bool {
    publication.owned && publication.all_tables && publication.comment.as_deref() == Some(COMMENT)
}

/// Runs `statements` in one transaction, unless another connector has just changed the publication. One migration
/// wakes all waiting connectors.
async fn run_if_provisional(
    session: &Session,
    publication: &Publication,
    statements: &str,
    locked_tables: &[String],
) -> Result<(), Failure> {
    let name = literal(&publication.name);
    let block = format!(
        "BEGIN PERFORM pg_advisory_xact_lock(hashtext('walpost publication'), hashtext({name})); \
         IF EXISTS (SELECT FROM pg_publication WHERE pubname = {name} \
         AND obj_description(oid, 'pg_publication') = {}) THEN {statements}; END IF; END",
        literal(COMMENT)
    );
    let attempt = format!(
        "change publication {:?} after the wait for a table",
        publication.name
    );
    LockWait::within_query_timeout(session)
        .run(
            session,
            &attempt,
            &format!("DO {}", literal(&block)),
            locked_tables,
        )
        .await
}
