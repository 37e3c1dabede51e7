//! The row that a run leaves behind in `reconcile_report`, and the lock that keeps other runs of its name out.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Since;
use super::database::BEGINNING;
use super::finding::{KeyFinding, RunTotals, json};
use super::verdict::FindingClass;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, note};
use crate::config::{Parameter, Reconciliation, SqlType, Statement};
use crate::postgres::{Session, WRITE, literal};

/// Findings in a report, at most.
const KEPT: usize = 10_000;

/// Between two looks at the lock of another run.
const PAUSE: Duration = Duration::from_millis(200);

/// So long the server may take to notice that the last run is over.
const ENDING: Duration = Duration::from_secs(2);

const INSERT: &str = "INSERT INTO reconcile_report \
    (name, started_at, finished_at, since, keys, differences, in_flight, findings) \
    VALUES (:name, :started, clock_timestamp(), :since, :keys, :differences, :in_flight, :findings)";

const DELETE: &str = "DELETE FROM reconcile_report WHERE name = :name AND started_at < :oldest";

const PARAMETERS: [Parameter; 8] = [
    Parameter::new("name", SqlType::Text),
    Parameter::new("started", SqlType::Timestamptz),
    Parameter::new("since", SqlType::Timestamptz),
    Parameter::new("oldest", SqlType::Timestamptz),
    Parameter::new("keys", SqlType::Bigint),
    Parameter::new("differences", SqlType::Bigint),
    Parameter::new("in_flight", SqlType::Bigint),
    Parameter::new("findings", SqlType::Jsonb),
];

/// A run under way.
pub(super) struct RunReport {
    /// Has the lock.
    session: Session,
    started: String,
    since: String,
    oldest: String,
    has_table: bool,
    totals: RunTotals,
    findings: Vec<String>,
}

impl RunReport {
    /// Takes the lock and the server's time.
    pub(super) async fn begin(
        reconciliation: &Reconciliation,
        since: Since,
        patient: bool,
    ) -> Result<Self, Failure> {
        let name = &reconciliation.name;
        let session = Session::open(&reconciliation.database, "reconcile").await?;
        // A report need not wait for a standby that is away.
        let local = format!("SET synchronous_commit = local; {WRITE}");
        session.run("configure the report session", &local).await?;
        lock(&session, name, patient).await?;
        let has_table = has_table(&session).await?;
        let window = ago(reconciliation.window);
        let ever = format!("timestamptz '{BEGINNING}'");
        let since = match since {
            Since::Moment(ms) => format!("to_timestamp({ms} / 1000.0)"),
            Since::Ever => ever,
            Since::EverAfter(time) if has_table => format!(
                "CASE WHEN EXISTS (SELECT FROM reconcile_report WHERE name = {} AND since = {ever} \
                 AND started_at > {}) THEN {window} ELSE {ever} END",
                literal(name),
                ago(time)
            ),
            Since::Window | Since::EverAfter(_) => window,
        };
        let sql = format!(
            "SELECT clock_timestamp(), {since}, {}",
            ago(reconciliation.keep)
        );
        let (started, since, oldest) = session.row("read the server's time", &sql).await?;
        Ok(Self {
            started,
            since,
            oldest,
            has_table,
            totals: RunTotals {
                name: name.clone(),
                ..RunTotals::default()
            },
            findings: Vec::new(),
            session,
        })
    }

    /// What the operator's queries call `:since`.
    pub(super) fn since(&self) -> &str {
        &self.since
    }

    /// Counts a finding, and keeps it if there is room.
    pub(super) fn add(&mut self, finding: &KeyFinding) {
        match finding.class {
            _ if finding.repaired => {}
            FindingClass::InFlight => self.totals.in_flight += 1,
            _ => self.totals.differences += 1,
        }
        if self.has_table && self.findings.len() < KEPT {
            self.findings.push(json(finding));
        }
    }

    /// Writes the report and removes old ones. The lock ends with the session.
    pub(super) async fn finish(mut self, keys: u64, unknown: u64) -> Result<RunTotals, Failure> {
        self.totals.unknown = unknown;
        self.totals.keys = keys;
        if !self.has_table {
            let note = Diagnostic::new("no report is kept: there is no table reconcile_report")
                .step(Step::walpost_exactly(
                    "To keep reports, print the table's SQL, and run it in this database",
                    &["sql", "reconcile"],
                ));
            note!(message = note.as_field());
            return Ok(self.totals);
        }
        let findings = format!("[{}]", self.findings.join(","));
        for sql in [INSERT, DELETE] {
            self.run(sql, &findings).await?;
        }
        Ok(self.totals)
    }

    async fn run(&self, sql: &str, findings: &str) -> Result<(), Failure> {
        let statement = Statement::new(sql, &PARAMETERS).map_err(Failure::internal)?;
        let RunTotals {
            name,
            keys,
            differences,
            in_flight,
            ..
        } = &self.totals;
        let counts = [keys, differences, in_flight].map(u64::to_string);
        let values = statement.parameters.iter().map(|parameter| {
            Some(match parameter.name {
                "name" => &**name,
                "started" => &*self.started,
                "since" => &*self.since,
                "oldest" => &*self.oldest,
                "keys" => &*counts[0],
                "differences" => &*counts[1],
                "in_flight" => &*counts[2],
                _ => findings,
            })
        });
        let values: Vec<Option<&str>> = values.collect();
        let prepared = self.session.prepare("store the report", &statement).await?;
        prepared.run(&values).await.map(drop)
    }
}

/// So long ago by the server's clock.
fn ago(time: Duration) -> String {
    let ms = time.as_millis();
    // Before Postgres 15, a number within an interval literal must fit into 32 bits.
    format!("clock_timestamp() - interval '1 ms' * {ms}")
}

/// Whether there is a table for reports, which this user then has to be able to use: a right that is
/// missing would cost a whole run.
async fn has_table(session: &Session) -> Result<bool, Failure> {
    let sql = "SELECT has_table_privilege(report, 'SELECT') AND has_table_privilege(report, 'INSERT') \
               AND has_table_privilege(report, 'DELETE'), \
               row_security_active(report) AND NOT EXISTS (SELECT FROM pg_policy WHERE polrelid = report), \
               (SELECT format('%s.%I TO %I', relnamespace::regnamespace, relname, current_user) \
               FROM pg_class WHERE oid = report) \
               FROM to_regclass('reconcile_report') AS report";
    let (has_privileges, lacks_policy, grantee): (Option<bool>, Option<bool>, Option<String>) =
        session.row("look up table reconcile_report", sql).await?;
    match has_privileges.zip(grantee) {
        None => Ok(false),
        Some(_) if lacks_policy == Some(true) => Err(Failure::config(
            "store reports: table reconcile_report has row-level security and no policy; create one for \
             database.user",
        )
        .coded(LogCode::RowSecurityHidesRows)),
        Some((true, _)) => Ok(true),
        Some((false, grantee)) => Err(Failure::config("store reports: permission denied for table reconcile_report")
        .step(Step::sql("As the table's owner, grant the privileges", format!("GRANT SELECT, INSERT, DELETE ON {grantee}")))
        .coded(LogCode::PostgresPrivilegeMissing)),
    }
}

/// What there is to say of the server before a run.
pub(super) async fn check(session: &Session) -> Result<String, Failure> {
    let reports = if has_table(session).await? {
        "reports are kept"
    } else {
        "no reports are kept, because there is no table reconcile_report"
    };
    Ok(format!("{} can be compared; {reports}", session.host()))
}

/// Keeps other runs of this name out, or waits until they are over.
async fn lock(session: &Session, name: &str, patient: bool) -> Result<(), Failure> {
    let sql = format!(
        "SELECT pg_try_advisory_lock(hashtext('walpost reconcile'), hashtext({}))",
        literal(name)
    );
    let began = Instant::now();
    loop {
        if session.row("acquire the reconciliation lock", &sql).await? {
            return Ok(());
        }
        if !patient && began.elapsed() > ENDING {
            return Err(Failure::config(format!(
                "another run of {name:?} is in progress; wait until it has finished"
            )));
        }
        #[cfg(debug_assertions)]
        crate::common::pause::at("reconcile_lock_busy").await;
        sleep(PAUSE).await;
    }
}
