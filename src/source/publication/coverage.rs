//! Where the publication and the outbox tables differ, and the statements that bring them together.
//!
//! One query sums the `xmin` of the catalog rows involved; the comparison runs only if that sum has
//! changed or a problem is open. A missing table is added in a separate session with a lock
//! timeout, and only if it has its router's columns, since its first row would otherwise stop the
//! connector.
//!
//! A table without a replica identity enters a publication of updates or deletes only together with a
//! statement that keeps those working: see [`PublicationChange::safeguard`].

use std::collections::BTreeSet;
use std::time::Duration;

use super::with_manual_steps;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::note;
use crate::common::table::Oid;
use crate::postgres::{LockWait, Session, is_refusal, sqlstate};

/// How long a locked table may delay the events of the others.
const LOCK_WAIT_WITH_SLOT: Duration = Duration::from_secs(2);

/// The SQLSTATE for a table that the publication already contains.
const DUPLICATE_OBJECT: &str = "42710";

/// The result of comparing the publication with the outbox tables.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    /// Why events are missing or cannot be published. Other tables may be unaffected.
    pub(in crate::source) problems: Vec<Diagnostic>,
    /// Probable mistakes that do not fail readiness.
    pub(crate) warnings: Vec<Diagnostic>,
    pub(in crate::source) changes: Vec<PublicationChange>,
    /// OIDs of the outbox tables that the publication lacked.
    pub(crate) unpublished: Vec<Oid>,
    /// The `schema.table` of those tables.
    pub(crate) unpublished_labels: Vec<String>,
    /// Without a slot, no event can have been lost yet.
    pub(crate) slot_exists: bool,
    /// The tables that were added although the slot already existed.
    pub(crate) added_late: Vec<String>,
    /// Why tables are not added although they could be.
    pub(crate) withheld: BTreeSet<Diagnostic>,
    /// Why Postgres rejects the updates and deletes of published tables. No event is missing for that.
    pub(crate) rejected_writes: Vec<Diagnostic>,
}

/// An `ALTER PUBLICATION` for one table, which mode and role allow.
#[derive(Debug)]
pub(in crate::source) struct PublicationChange {
    /// The quoted name.
    pub(in crate::source) table: String,
    pub(in crate::source) statement: String,
    /// Runs first, in the same transaction: gives the table a replica identity, or narrows the publication to
    /// inserts.
    pub(in crate::source) safeguard: Option<String>,
    /// `None` if the table's events arrive without the change.
    pub(in crate::source) missing: Option<MissingTable>,
}

/// An outbox table that the publication lacks.
#[derive(Debug)]
pub(in crate::source) struct MissingTable {
    pub(in crate::source) label: String,
    /// What to report until it is added.
    pub(in crate::source) problem: Diagnostic,
}

/// The retries of a statement that changes one table. Without a slot, no event is waiting for it.
pub(super) fn lock_wait(session: &Session, slot_exists: bool) -> LockWait {
    if slot_exists {
        LockWait::new(Some(LOCK_WAIT_WITH_SLOT))
    } else {
        LockWait::within_query_timeout(session)
    }
}

/// One message with the parts of all `problems`, or `None` if there is none.
pub(crate) fn merge_problems(problems: Vec<Diagnostic>) -> Option<Diagnostic> {
    problems.into_iter().reduce(|mut merged, next| {
        merged = merged.caveat(next.caveats());
        merged.summary = format!("{}; {}", merged.summary, next.summary);
        for detail in next.details {
            if !merged.details.contains(&detail) {
                merged.details.push(detail);
            }
        }
        merged.steps.extend(next.steps);
        merged.page = merged.page.or(next.page);
        merged
    })
}

impl Coverage {
    /// The problems, including tables that are not added yet.
    pub(crate) fn problems(&self) -> Vec<Diagnostic> {
        let missing = self.changes.iter().flat_map(|change| &change.missing);
        let missing = missing.map(|table| &table.problem);
        self.problems.iter().chain(missing).cloned().collect()
    }

    pub(crate) fn add_problems(
        &mut self,
        problems: impl IntoIterator<Item = impl Into<Diagnostic>>,
    ) {
        self.problems.extend(problems.into_iter().map(Into::into));
    }

    /// Whether [`Self::alter_publication`] has statements to run.
    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Runs the changes, and returns the statements that succeeded. Once there is a slot,
    /// a rejected or blocked statement becomes a problem of its table, and the other tables continue.
    ///
    /// # Errors
    /// The connection broke, or there is no slot yet and a statement failed.
    pub(crate) async fn alter_publication(
        &mut self,
        session: &Session,
    ) -> Result<Vec<String>, Failure> {
        let mut done = Vec::new();
        // Each change stays listed until its outcome is known, so that an error hides no table.
        while let Some(PublicationChange {
            table,
            statement,
            safeguard,
            missing,
        }) = self.changes.first()
        {
            let wait = lock_wait(session, self.slot_exists);
            let attempt = format!("alter the publication for table {table}");
            let result = if let Some(safeguard) = safeguard {
                let sql = format!("{safeguard}; {statement}");
                wait.run_exclusive(session, &attempt, &sql, table).await
            } else {
                let tables = std::slice::from_ref(table);
                wait.run(session, &attempt, statement, tables).await
            };
            let statements = safeguard.iter().chain([statement]).cloned();
            match result.map_err(|failure| with_manual_steps(failure, statements.collect())) {
                Ok(()) => {
                    if let Some(statement) = safeguard {
                        note!(
                            statement,
                            "kept updates and deletes working on a table without a replica identity"
                        );
                    }
                    match missing {
                        Some(table) if self.slot_exists => {
                            self.added_late.push(table.label.clone())
                        }
                        _ => note!(statement, "updated the publication"),
                    }
                    done.push(statement.clone());
                }
                Err(failure) if sqlstate(&failure) == Some(DUPLICATE_OBJECT) => {}
                Err(failure) if self.slot_exists && is_refusal(&failure) => match missing {
                    Some(table) => self.problems.push(failure.diagnostic().within(&format!(
                        "events of {} are missing until it is in the publication",
                        table.label
                    ))),
                    None => self.warnings.push(failure.diagnostic()),
                },
                Err(failure) => return Err(failure),
            }
            self.changes.remove(0);
        }
        Ok(done)
    }
}
