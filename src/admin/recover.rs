//! `walpost recover`.

use std::sync::Arc;

use crate::common::error::Failure;
use crate::config::{Config, SourceConnector};
use crate::kafka::ReadEnd;
use crate::postgres::Session;
use crate::publish::ownership::recall_tables;
use crate::publish::{self, Recovered, late_tables_of, plan_with_probes};
use crate::start::{Purpose, RecoverOptions, Request, Start, gather};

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
    let purpose = Purpose::DryRecovery(options);
    let facts = gather(&config.worker, &connector, &session, purpose).await?;
    let late_tables = late_tables_of(&facts, &connector);
    let request = Request::dry_run(&connector, Some(options));
    let plan = plan_with_probes(&session, &facts, &request, &late_tables).await?;
    let Start::Recover(recovery) = plan.start else {
        return Err(Failure::internal("no recovery was planned"));
    };
    recovery.dry_run(&session, &late_tables).await
}

/// A session, and the connector with that session's server and the current names of its tables.
pub(super) async fn connect(
    config: &Config,
    connector: &SourceConnector,
    purpose: &str,
) -> Result<(Session, Arc<SourceConnector>), Failure> {
    connector.require_outbox(purpose)?;
    crate::records::id_header(connector)?;
    let session = Session::open(&connector.database, purpose).await?;
    let pinned = connector.at(session.host());
    let recalled = recall_tables(&session, &config.worker, &pinned, ReadEnd::LastStableOffset);
    let (following, _) = recalled.await?;
    Ok((session, Arc::new(following)))
}
