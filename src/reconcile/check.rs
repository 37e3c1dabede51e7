//! What a run needs, tried without one.

use super::cutoff::Cutoff;
use super::database::ComparedDatabase;
use super::pipeline::Pipeline;
use super::repair::Repairs;
use super::row_security::with_remedy;
use super::{ReconcileRequest, databases, pooler_rejected, report};
use crate::config::{ReadModel, Reconciliation};
use crate::error::Failure;
use crate::postgres::transaction_pooler;

/// Tries what a run needs and changes nothing. Each outcome stands by itself.
pub(crate) async fn check(
    reconciliation: &Reconciliation,
) -> Vec<(&'static str, Result<String, Failure>)> {
    // A failure to connect is reported below, for its side.
    for database in databases(reconciliation) {
        if let Ok(Some(host)) = transaction_pooler(database).await {
            return vec![("connection", Err(pooler_rejected(database, &host)))];
        }
    }
    let mut found = vec![("source", source(reconciliation).await.map_err(with_remedy))];
    if let Some(read) = &reconciliation.read {
        found.push((
            "read model",
            read_model(read, reconciliation.row_security)
                .await
                .map_err(with_remedy),
        ));
        found.push(("events", events(reconciliation, read).await));
    }
    let repairs = ReconcileRequest {
        repair_log: reconciliation.repair_log.is_some(),
        repair_read: reconciliation
            .read
            .as_ref()
            .is_some_and(|read| read.repair.is_some()),
        ..ReconcileRequest::default()
    };
    if repairs.repair_log || repairs.repair_read {
        let prepared = Repairs::prepare(reconciliation, &repairs).await;
        found.push((
            "repairs",
            prepared.map(|_| "the statements are valid".to_owned()),
        ));
    }
    found
}

async fn source(reconciliation: &Reconciliation) -> Result<String, Failure> {
    let server = ComparedDatabase::open(
        &reconciliation.database,
        reconciliation.at_source(),
        reconciliation.row_security,
        "",
    )
    .await?;
    Cutoff::find(reconciliation, &server).await?;
    report::check(server.session()).await
}

async fn read_model(read: &ReadModel, row_security: bool) -> Result<String, Failure> {
    let server =
        ComparedDatabase::open(&read.database, vec![&read.query], row_security, "").await?;
    Ok(format!("{} can be compared", server.session().host()))
}

async fn events(reconciliation: &Reconciliation, read: &ReadModel) -> Result<String, Failure> {
    let mut pipeline =
        Pipeline::open(&reconciliation.database, read, reconciliation.wait, false).await?;
    pipeline.describe().await
}
