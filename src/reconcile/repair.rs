//! The operator's own statements, run for what was found. Each is a transaction of its own: whatever ends the
//! run, the keys done are done.
//!
//! Repairs commit asynchronously, with one synchronous commit per chunk.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::ReconcileRequest;
use super::finding::KeyFinding;
use super::judge::Judge;
use super::pipeline::mark;
use super::verdict::{FindingClass, VersionedState};
use crate::common::check_result::Outcome;
use crate::common::error::Failure;
use crate::common::log::{LogCode, error, warn};
use crate::config::{Database, Reconciliation, Statement};
use crate::postgres::{Planning, Prepared, Session, Transactional, WRITE, row_security_message};
use crate::sink::explain_row_security;

/// The most keys that are repaired after one look at them. A repair writes what was seen, so it must not wait
/// behind many others.
const CHUNK_KEYS: usize = 5_000;

/// A repair need not wait for the disk: the last commit of many does for all of them.
const AT_ONCE: &str = "SET synchronous_commit = off";

/// As in a sink, a repair fails instead of missing the rows that a policy hides, unless `connection.url` has
/// set `row_security`.
const REJECT_POLICIES: &str = "SELECT set_config(name, 'off', false) FROM pg_settings \
    WHERE name = 'row_security' AND source <> 'session'";

/// The repairs that were asked for.
pub(super) struct Repairs {
    log: Option<RepairStatement>,
    read: Option<RepairStatement>,
    /// What the servers refused, its class, and how often.
    refused: BTreeMap<(String, &'static str), u64>,
    /// For each statement's property, the keys for which it changed no row.
    unchanged: BTreeMap<&'static str, u64>,
}

struct RepairStatement {
    property: &'static str,
    session: Session,
    statement: Prepared,
    configured: Statement,
}

impl Repairs {
    /// Has the servers read the statements.
    pub(super) async fn prepare(
        reconciliation: &Reconciliation,
        request: &ReconcileRequest,
    ) -> Result<Self, Failure> {
        let read = reconciliation.read.as_ref();
        let log = Some((&reconciliation.database, reconciliation.repair_log.as_ref()));
        let read = read.map(|read| (&read.database, read.repair.as_ref()));
        Ok(Self {
            log: if request.repair_log {
                Some(RepairStatement::prepare("reconcile.repair.log", log, false).await?)
            } else {
                None
            },
            read: if request.repair_read {
                let rejects_policies = !reconciliation.row_security;
                Some(
                    RepairStatement::prepare("reconcile.repair.read", read, rejects_policies)
                        .await?,
                )
            } else {
                None
            },
            refused: BTreeMap::new(),
            unchanged: BTreeMap::new(),
        })
    }

    /// Whether the run only compares.
    pub(super) fn is_empty(&self) -> bool {
        self.log.is_none() && self.read.is_none()
    }

    /// Plans the statements, for `walpost check`.
    pub(super) async fn check(&self) -> Result<Outcome, Failure> {
        let mut unplanned = Vec::new();
        for repair in self.log.iter().chain(&self.read) {
            let attempt = format!("plan {}", repair.property);
            repair.session.run(&attempt, "BEGIN").await?;
            let planning = repair.session.plan(&attempt, &repair.configured).await?;
            repair.session.run(&attempt, "ROLLBACK").await?;
            if matches!(planning, Planning::Unsupported) {
                unplanned.push(repair.property);
            }
        }
        Ok(if unplanned.is_empty() {
            Outcome::Passed("the statements are valid".to_owned())
        } else {
            let properties = unplanned.join(" and ");
            Outcome::not_checked(format!("Postgres parses, but cannot plan {properties}"))
        })
    }

    /// Repairs what can be repaired, and marks it. A key that changes before its turn is judged again.
    pub(super) async fn run(
        &mut self,
        judge: &mut Judge,
        findings: Vec<KeyFinding>,
    ) -> Result<Vec<KeyFinding>, Failure> {
        if self.is_empty() {
            return Ok(findings);
        }
        let mut done = Vec::new();
        let mut changed = Vec::new();
        let mut waiting = findings.into_iter();
        while waiting.len() > 0 {
            let mut chunk = waiting.by_ref().take(CHUNK_KEYS).collect();
            // The first chunk has just been looked at.
            if !done.is_empty() {
                changed.extend(judge.take_changed(&mut chunk).await?);
            }
            self.run_chunk(&mut chunk).await?;
            done.append(&mut chunk);
        }
        for suspects in changed.chunks(CHUNK_KEYS) {
            let mut chunk = judge.findings(suspects.to_vec()).await?;
            self.run_chunk(&mut chunk).await?;
            done.append(&mut chunk);
        }
        done.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(done)
    }

    async fn run_chunk(&mut self, findings: &mut [KeyFinding]) -> Result<(), Failure> {
        let repairs = [
            (FindingClass::MissingEvent, &self.log),
            (FindingClass::MismatchRead, &self.read),
        ];
        for (class, repair) in repairs {
            let Some(repair) = repair else { continue };
            let mut wrong: Vec<&mut KeyFinding> = findings
                .iter_mut()
                .filter(|finding| finding.class == class)
                .collect();
            let values: Vec<_> = wrong.iter().map(|finding| repair.values(finding)).collect();
            let values = values
                .iter()
                .map(|values| values.iter().map(Option::as_deref).collect::<Vec<_>>());
            let answers = repair.statement.run_each(values).await;
            for (finding, answer) in wrong.iter_mut().zip(answers) {
                match answer {
                    Ok(0) => *self.unchanged.entry(repair.property).or_default() += 1,
                    Ok(_) => finding.repaired = true,
                    Err(failure) if repair.session.is_closed() => return Err(failure),
                    Err(failure) => {
                        let refusal = (failure.to_string(), failure.class().label());
                        *self.refused.entry(refusal).or_default() += 1;
                    }
                }
            }
            if !wrong.is_empty() {
                repair
                    .session
                    .run("flush the repairs", &mark("local"))
                    .await?;
            }
        }
        Ok(())
    }

    /// Logs the repairs that the servers rejected, or that had no effect.
    pub(super) fn log_failures(&self) {
        for (property, keys) in &self.unchanged {
            warn!(
                LogCode::ReconcileRepairFailed,
                keys,
                "{property} changed no row for some keys, which are therefore not repaired; run reconcile \
                 again, since they may have changed meanwhile; if they remain, correct the statement's \
                 conditions, and let it insert a row that is absent"
            );
        }
        for ((refusal, class), keys) in &self.refused {
            error!(LogCode::ReconcileRepairFailed, class, keys, "{refusal}");
        }
    }
}

impl RepairStatement {
    async fn prepare(
        property: &'static str,
        configured: Option<(&Database, Option<&Statement>)>,
        rejects_policies: bool,
    ) -> Result<Self, Failure> {
        let Some((database, Some(statement))) = configured else {
            return Err(Failure::config(format!(
                "repair differences: {property} is not set"
            )));
        };
        let session = Session::open(database, "reconcile").await?;
        session.run("prepare repairs", AT_ONCE).await?;
        session.run("enable writes", WRITE).await?;
        if rejects_policies {
            session.run("prepare repairs", REJECT_POLICIES).await?;
        }
        let attempt = format!("run {property}");
        let prepared = match session.prepare(&attempt, statement).await {
            Err(failure) if rejects_policies && row_security_message(&failure).is_some() => {
                let db = Transactional::connect(database, "reconcile").await?;
                return Err(explain_row_security(&db, failure).await.within(&attempt));
            }
            prepared => prepared?,
        };
        // One that is missing is better known before the run than after it.
        session.check_rights(&attempt, statement).await?;
        Ok(Self {
            property,
            statement: prepared.for_events(),
            configured: statement.clone(),
            session,
        })
    }

    /// What the statement asks for.
    fn values<'f>(&self, finding: &'f KeyFinding) -> Vec<Option<Cow<'f, str>>> {
        let ((_, right), (_, wrong)) = finding.differing_sides();
        let version = |entry: Option<&VersionedState>| {
            let version = entry.and_then(|entry| entry.version)?;
            Some(Cow::Owned(version.to_string()))
        };
        let parameters = self.configured.parameters.iter();
        parameters
            .map(|parameter| match parameter.name {
                "key" => Some(Cow::Borrowed(&*finding.key)),
                "version" => version(right),
                "observed" => version(wrong),
                _ => right.and_then(|entry| entry.state.as_deref().map(Cow::Borrowed)),
            })
            .collect()
    }
}
