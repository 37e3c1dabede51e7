//! `walpost recover`.

use std::sync::Arc;

use crate::common::error::Failure;
use crate::comparison::recovery::horizon::LateTables;
use crate::comparison::recovery::{RecoverOptions, Recovery, StartupFacts, SwitchCheck};
use crate::config::internal::{Config, SourceConnector};
use crate::kafka::ReadEnd;
use crate::offset::Policy;
use crate::postgres::Session;
use crate::publish::ownership::resolve_stored_renames;
use crate::publish::{self, Recovered};

/// Closes the gap of a stopped source, and stores the offset from which it continues.
pub(crate) async fn recover(
    config: &Config,
    options: RecoverOptions,
) -> Result<Recovered, Failure> {
    let connector = config.single_source("recover")?;
    connector.require_outbox("recover")?;
    publish::recover(&config.worker, connector, &config.definition, options).await
}

/// What [`recover`] would do. Changes nothing.
pub(crate) async fn dry_run(
    config: &Config,
    options: RecoverOptions,
) -> Result<Recovered, Failure> {
    let configured = config.single_source("recover")?;
    let (session, connector) = connect(config, configured, "recover").await?;
    let mut facts = StartupFacts::read(&config.worker, &connector, &session).await?;
    publish::slot_owner::verify(&session, &connector, &facts).await?;
    facts
        .check_wal_preferring_copy(&connector, &session)
        .await?;
    facts
        .verify_publication_switch(&connector, &session, SwitchCheck::Recovery(options))
        .await?;
    facts.verify(&connector)?;
    facts.probe_publication(&connector, &session).await?;
    let late_tables = LateTables::stored(&connector, &facts);
    let policy = Policy::for_source(&connector);
    let decision = facts.decide(&policy);
    let recovery = Recovery::plan(
        &session,
        &facts,
        &policy,
        &decision,
        &late_tables,
        Some(options),
    )
    .await?;
    let recovery = recovery.ok_or_else(|| Failure::internal("no recovery was planned"))?;
    recovery.dry_run(&session, &late_tables).await
}

/// A session, and the connector with that session's server and the current names of its tables.
pub(super) async fn connect(
    config: &Config,
    connector: &SourceConnector,
    purpose: &str,
) -> Result<(Session, Arc<SourceConnector>), Failure> {
    connector.require_outbox(purpose)?;
    crate::comparison::id_header(connector)?;
    let session = Session::open(&connector.database, purpose).await?;
    let pinned = connector.at(session.host());
    let following =
        resolve_stored_renames(&session, &config.worker, &pinned, ReadEnd::LastStableOffset);
    let following = following.await?;
    Ok((session, Arc::new(following)))
}
