//! Rolls back a marking statement that inserts into an outbox table.
//!
//! Postgres streams such a row as a new event, so it would be published again. That happens when an
//! update moves a row to another partition, and when a trigger or function copies it. The statement's
//! text cannot show this, but the transaction's statistics do.
//!
//! Skipping the session's transactions in the stream instead would need a privilege, for a
//! replication origin, and would lose an event that a trigger inserts.

use super::tables::with_descendants;
use crate::common::error::Failure;
use crate::postgres::{Prepared, Session, sqlstate};
use crate::source::ComparedTable;
use crate::source::catalog::oid_array;

const INSERTED: &str = "WP010";

pub(super) struct InsertGuard {
    before: String,
    after: String,
}

impl InsertGuard {
    pub(super) async fn new(session: &Session, tables: &[ComparedTable]) -> Result<Self, Failure> {
        const ATTEMPT: &str = "count the inserts into the outbox";
        if session.row::<String>(ATTEMPT, "SHOW track_counts").await? != "on" {
            return Err(Failure::config(
                "mark.sent.statement needs track_counts = on, to verify that it inserts no event",
            ));
        }
        let relations = with_descendants(tables);
        // Exclusions are listed, so that a partition that is created later is guarded too.
        let sql = format!(
            "SELECT ARRAY({relations} EXCEPT SELECT unnest({}))",
            oid_array(tables.iter().flat_map(ComparedTable::published_members))
        );
        let unpublished: String = session.row(ATTEMPT, &sql).await?;
        // The counters can include earlier transactions of the session.
        let inserted = format!(
            "SELECT coalesce(sum(pg_stat_get_xact_tuples_inserted(oid)), 0)::text \
             FROM ({relations}) r WHERE oid <> ALL ('{unpublished}')"
        );
        let guard = Self {
            before: format!("SELECT set_config('walpost.inserted', ({inserted}), true)"),
            after: format!(
                "SET CONSTRAINTS ALL IMMEDIATE; DO $$ BEGIN \
                 IF current_setting('walpost.inserted') <> ({inserted}) THEN \
                 RAISE 'mark.sent.statement inserted into an outbox table' USING ERRCODE = '{INSERTED}'; \
                 END IF; END $$"
            ),
        };
        let trial = format!("{}; {}", guard.before, guard.after);
        session.run(ATTEMPT, &trial).await?;
        Ok(guard)
    }

    /// Runs `statement` for an array of ids, and returns the number of rows that it has changed.
    pub(super) async fn run(&self, statement: &Prepared, ids: &str) -> Result<u64, Failure> {
        let values = [Some(ids)];
        let running = statement.run_between(&self.before, &values, &self.after);
        running.await.map_err(|failure| match sqlstate(&failure) {
            Some(INSERTED) => failure.within(
                "marking was rolled back, because it moves a row to another published partition or \
                 inserts into an outbox table, which would publish the event again; see \
                 docs/outbox-reference.md#partitioned-tables",
            ),
            _ => failure,
        })
    }
}
