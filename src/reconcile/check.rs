//! What a run needs, tried without one.

use super::cutoff::Cutoff;
use super::database::ComparedDatabase;
use super::pipeline::Pipeline;
use super::repair::Repairs;
use super::row_security::with_remedy;
use super::{ReconcileRequest, databases, pooler_rejected, report};
use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::error::Failure;
use crate::config::{ReadModel, Reconciliation};
use crate::postgres::transaction_pooler;

/// Tries what a run needs and changes nothing. Each outcome stands by itself.
pub(crate) async fn check(reconciliation: &Reconciliation, checks: &mut Checks) {
    // A failure to connect is reported below, for its side.
    for database in databases(reconciliation) {
        if let Ok(Some(host)) = transaction_pooler(database).await {
            let failure = pooler_rejected(database, &host);
            return checks.add(Subject::Connection, Outcome::Failed(failure));
        }
    }
    checks.add(
        Subject::Source,
        source(reconciliation).await.map_err(with_remedy),
    );
    if let Some(read) = &reconciliation.read {
        let outcome = read_model(read, reconciliation.row_security).await;
        checks.add(Subject::ReadModel, outcome.map_err(with_remedy));
        if let Err(failure) = events(reconciliation, read, checks).await {
            checks.add(Subject::Events, Outcome::Failed(failure));
        }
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
        let outcome = match Repairs::prepare(reconciliation, &repairs).await {
            Ok(prepared) => prepared.check().await,
            Err(failure) => Err(failure),
        };
        checks.add(Subject::Repairs, outcome);
    }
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

async fn events(
    reconciliation: &Reconciliation,
    read: &ReadModel,
    checks: &mut Checks,
) -> Result<(), Failure> {
    let mut pipeline =
        Pipeline::open(&reconciliation.database, read, reconciliation.wait, false).await?;
    let (progress, warning) = pipeline.describe().await?;
    checks.add(Subject::Events, progress);
    if let Some(warning) = warning {
        checks.warn(Subject::Events, warning);
    }
    Ok(())
}
