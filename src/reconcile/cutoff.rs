//! How far back the log is complete. Before the cutoff, an absent event may have been deleted by the outbox
//! cleanup, so it proves nothing.
//!
//! If the queries also read another outbox table, the cutoff applies to all keys, because nothing shows which table
//! an absent event belongs to.

use std::collections::HashSet;
use std::time::Duration;

use super::database::ComparedDatabase;
use super::verdict::KeySides;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::{Query, Reconciliation, Statement};
use crate::source::catalog::locked::{CLEANUP_TABLES, policies_hide_nothing};

/// An event carries the start time of its transaction, and its business row often a later time from another
/// clock. Rows just after the cutoff therefore count as before it: 1 % of the retention, at most 5 minutes.
const WITH_MARGIN: &str = "max(cutoff + least((recorded_at - cutoff) / 100, interval '5 minutes'))";

/// Where the cutoff of a reconciliation comes from.
#[derive(Default)]
pub(super) struct Cutoff {
    /// Queries for `cutoff, recorded_at`; the latest cutoff counts.
    sources: Vec<String>,
    /// The business query uses `:since`, so it can tell when a row last changed.
    rows_are_dated: bool,
    /// A cleanup is installed that records no cutoff. Reported once.
    unrecorded: bool,
}

impl Cutoff {
    pub(super) async fn find(
        reconciliation: &Reconciliation,
        source: &ComparedDatabase,
    ) -> Result<Self, Failure> {
        let mut cutoff = Self::default();
        if reconciliation.log.is_none() {
            return Ok(cutoff);
        }
        let cleanups: Vec<(Option<String>, bool)> = source.inspect(CLEANUP_TABLES).await?.rows()?;
        for (table, is_installed) in cleanups {
            match table {
                // The server has quoted the name.
                Some(table) => cutoff
                    .sources
                    .push(format!("SELECT cutoff, recorded_at FROM {table}")),
                None => cutoff.unrecorded |= is_installed,
            }
        }
        if let Some(ms) = reconciliation
            .log_retention
            .as_ref()
            .map(Duration::as_millis)
        {
            cutoff
                .sources
                .push(format!("SELECT now() - interval '1 ms' * {ms}, now()"));
            cutoff.unrecorded = false;
        }
        let business = Statement::new(&reconciliation.business.text, &[Query::SINCE]);
        cutoff.rows_are_dated = !business.map_err(Failure::internal)?.parameters.is_empty();
        // A missing privilege should fail `check`, not the middle of a run.
        cutoff.read(source).await?;
        Ok(cutoff)
    }

    async fn read(&self, source: &ComparedDatabase) -> Result<Option<String>, Failure> {
        if self.sources.is_empty() {
            return Ok(None);
        }
        let sources = self.sources.join(" UNION ALL ");
        let sql = format!(
            "SET LOCAL row_security = on; SELECT {WITH_MARGIN} FROM ({sources}) AS c (cutoff, recorded_at); \
             {}",
            policies_hide_nothing()
        );
        let mut result = source
            .session()
            .query("read the outbox cleanup's cutoff", &sql)
            .await?;
        let cutoff = result.take_row()?;
        if result.row::<Option<bool>>()? == Some(false) {
            return Err(Failure::config("row-level security hides the cutoff")
                .step(Step::sql(
                    "As the table's owner, let every role read it",
                    "CREATE POLICY walpost ON walpost_cleanup FOR SELECT USING (true)",
                ))
                .coded(LogCode::RowSecurityHidesRows));
        }
        Ok(cutoff)
    }

    /// Of keys that were just seen to lack an event, those whose event the cleanup may have deleted. The cleanup
    /// records its cutoff before it deletes, so reading it afterwards also covers one that runs right now.
    pub(super) async fn expired(
        &mut self,
        source: &ComparedDatabase,
        lacking: &[(&String, &KeySides)],
    ) -> Result<HashSet<String>, Failure> {
        if lacking.is_empty() {
            return Ok(HashSet::new());
        }
        if std::mem::take(&mut self.unrecorded) {
            let warning = Diagnostic::new(
                "the installed outbox cleanup records no cutoff, so deleted events are reported as MISSING_EVENT",
            )
            .step(Step::walpost_exactly(
                "Unless you set reconcile.log.retention.ms, print the current cleanup, and run it in the outbox's database",
                &["sql", "cleanup"],
            ));
            warn!(
                LogCode::ReconcileCutoffUnknown,
                message = warning.as_field()
            );
        }
        let Some(cutoff) = self.read(source).await? else {
            return Ok(HashSet::new());
        };
        let keys: Vec<String> = lacking.iter().map(|(key, _)| (*key).clone()).collect();
        if !self.rows_are_dated {
            warn!(
                LogCode::ReconcileCutoffUnknown,
                keys = keys.len(),
                "cannot tell missing events from deleted ones; filter reconcile.business by :since"
            );
            return Ok(keys.into_iter().collect());
        }
        let changed = source.look(&cutoff, &keys).await?;
        // An event that was written between the two queries came with a new change, which does not date the
        // state that was seen first.
        let expired = lacking.iter().filter(|(key, seen)| {
            !changed.get(*key).is_some_and(|[business, log]| {
                business.is_some() && (log.is_none() || *log == seen.log)
            })
        });
        Ok(expired.map(|(key, _)| (*key).clone()).collect())
    }
}
