//! Whether business rows, events and read model agree, while all of them move.
//!
//! Owns: what a difference is, when it is certain, and what is done about it. Never: a finding where time
//! alone would mend it, a key in a log line. A run compares all sides in one pass (`compare`), looks again at
//! each key that seems to differ (`judge`), where the read model is behind only after everything committed by
//! then has reached it (`pipeline`), and keeps a report.
//!
//! The first pass merges sorted streams in constant memory. The second rechecks suspects by key, in
//! batches, so window boundaries cause no false differences. Keys keep their native type to use
//! indexes.
//!
//! One statement reads business rows and events, so they share a snapshot. Cleanup records its cutoff before
//! deleting, and reconcile reads it after finding an event absent, so both can run at once.
//!
//! A key whose events the cleanup may have deleted is unknown, and its read model is compared with the business row.
//! A repair that changes no row leaves its key a difference.

mod check;
mod compare;
mod consumer;
mod cutoff;
mod database;
mod finding;
mod judge;
mod key_type;
mod pipeline;
mod repair;
mod report;
mod row_security;
pub(crate) mod schedule;

mod verdict;

pub(crate) use check::check;
pub(crate) use finding::json;
pub(crate) use finding::{KeyFinding, RunTotals};
pub(crate) use verdict::FindingClass;

use std::time::Duration;

use compare::Comparison;
use cutoff::Cutoff;
use database::ComparedDatabase;
use judge::Judge;
use pipeline::Pipeline;
use repair::Repairs;
use report::RunReport;
use row_security::with_remedy;
use verdict::ComparedSides;

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{Database, Host, Reconciliation};
use crate::postgres::transaction_pooler;

/// How far back a run looks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Since {
    /// By `reconcile.window.ms`.
    #[default]
    Window,
    /// To this moment, milliseconds since the Unix epoch.
    Moment(i64),
    /// To the beginning.
    Ever,
    /// To the beginning where no run of the last so much time did, else by the window.
    EverAfter(Duration),
}

/// What is asked of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ReconcileRequest {
    /// Which keys are compared.
    pub(crate) since: Since,
    /// Runs `reconcile.repair.log` for each [`FindingClass::MissingEvent`].
    pub(crate) repair_log: bool,
    /// Runs `reconcile.repair.read` for each [`FindingClass::MismatchRead`].
    pub(crate) repair_read: bool,
    /// Waits for another run of this name.
    pub(crate) patient: bool,
}

/// Compares once. Findings are told in the order of their keys.
///
/// # Errors
/// `Config` when a statement does not fit its database or another run of this name is under way,
/// `Retriable` when a side cannot be reached; what `tell` answers.
pub(crate) async fn run_once(
    reconciliation: &Reconciliation,
    request: &ReconcileRequest,
    tell: impl FnMut(&KeyFinding) -> Result<(), Failure>,
) -> Result<RunTotals, Failure> {
    let run = async {
        Run::open(reconciliation, request)
            .await?
            .compare(tell)
            .await
    };
    run.await.map_err(with_remedy)
}

/// A run whose sides have answered.
struct Run {
    report: RunReport,
    repairs: Repairs,
    judge: Judge,
}

impl Run {
    async fn open(
        reconciliation: &Reconciliation,
        request: &ReconcileRequest,
    ) -> Result<Self, Failure> {
        for database in databases(reconciliation) {
            if let Some(host) = transaction_pooler(database).await? {
                return Err(pooler_rejected(database, &host));
            }
        }
        Ok(Self {
            report: RunReport::begin(reconciliation, request.since, request.patient).await?,
            repairs: Repairs::prepare(reconciliation, request).await?,
            judge: judge(reconciliation, request).await?,
        })
    }

    async fn compare(
        self,
        mut tell: impl FnMut(&KeyFinding) -> Result<(), Failure>,
    ) -> Result<RunTotals, Failure> {
        let Self {
            mut report,
            mut repairs,
            mut judge,
        } = self;
        let read = async {
            match &judge.read {
                Some((read, _)) => read.scan(report.since()).await.map(Some),
                None => Ok(None),
            }
        };
        let (source, read) = tokio::try_join!(judge.source.scan(report.since()), read)?;
        let mut comparison = Comparison::new(judge.scope, source, read).await?;
        loop {
            let suspects = comparison.suspects().await?;
            let findings = judge.findings(suspects).await?;
            let findings = repairs.run(&mut judge, findings).await?;
            for finding in &findings {
                tell(finding)?;
                report.add(finding);
            }
            if comparison.is_done() {
                break;
            }
        }
        repairs.log_failures();
        report.finish(comparison.keys, judge.unknown).await
    }
}

fn databases(reconciliation: &Reconciliation) -> impl Iterator<Item = &Database> {
    let read = reconciliation.read.as_ref().map(|read| &read.database);
    std::iter::once(&reconciliation.database).chain(read)
}

/// A run depends on session state: its lock, prepared statements, read-only mode. A transaction pooler would
/// pass all of that on to the application's connections, so it is rejected before any other statement.
fn pooler_rejected(database: &Database, host: &Host) -> Failure {
    Failure::config(format!(
        "{host} is a connection pooler in transaction mode (such as PgBouncer), which reconcile does not \
         support; point database.hostname and its port at Postgres itself or at a pool in session mode"
    ))
    .coded(LogCode::PostgresConnectionRejected)
    .in_words(database.words())
}

async fn judge(
    reconciliation: &Reconciliation,
    request: &ReconcileRequest,
) -> Result<Judge, Failure> {
    let Reconciliation {
        database,
        log,
        read,
        row_security,
        ..
    } = reconciliation;
    let source =
        ComparedDatabase::open(database, reconciliation.at_source(), *row_security, "").await?;
    let formats = source.formats().await?;
    Ok(Judge {
        scope: ComparedSides {
            log: log.is_some(),
            read: read.is_some(),
        },
        cutoff: Cutoff::find(reconciliation, &source).await?,
        unknown: 0,
        source,
        read: match read {
            Some(read) => Some((
                ComparedDatabase::open(&read.database, vec![&read.query], *row_security, &formats)
                    .await?,
                Pipeline::open(database, read, reconciliation.wait, request.repair_read).await?,
            )),
            None => None,
        },
    })
}
