//! Finds the errors that a statement would meet with any values, without running it.

use tokio_postgres::types::Type;

use super::prepared::types;
use super::{Session, sqlstate};
use crate::common::error::Failure;
use crate::config::Statement;

const SYNTAX_ERROR: &str = "42601";

/// What the server has made of a statement that it has not rejected.
pub(crate) enum Planning {
    Succeeded,
    /// Statements such as `CALL` have no plan.
    Unsupported,
}

impl Session {
    /// Plans a statement that the server has already parsed. This also checks the privileges on its tables.
    /// Call it last in a transaction, which it may abort.
    pub(crate) async fn plan(
        &self,
        attempt: &str,
        statement: &Statement,
    ) -> Result<Planning, Failure> {
        let types = types(statement);
        let names = parenthesized(&Vec::from_iter(types.iter().map(Type::name)));
        let prepare = format!("PREPARE walpost_check{names} AS {}", statement.sql);
        match self.run(attempt, &prepare).await {
            Err(failure) if sqlstate(&failure) == Some(SYNTAX_ERROR) => {
                return Ok(Planning::Unsupported);
            }
            other => other?,
        }
        // A generic plan without pruning never evaluates the parameters, so the NULLs cause no error.
        let explain = format!(
            "SAVEPOINT walpost_check; SET LOCAL plan_cache_mode = force_generic_plan; \
             SET LOCAL enable_partition_pruning = off; EXPLAIN EXECUTE walpost_check{}",
            parenthesized(&vec!["NULL"; types.len()])
        );
        let planned = self.run(attempt, &explain).await;
        // A prepared statement outlives its transaction, so a pooler would pass it to another client.
        let release = "ROLLBACK TO walpost_check; DEALLOCATE walpost_check";
        let released = self.run(attempt, release).await;
        planned.and(released).map(|()| Planning::Succeeded)
    }
}

/// `PREPARE` and `EXECUTE` reject empty parentheses.
fn parenthesized(items: &[&str]) -> String {
    if items.is_empty() {
        String::new()
    } else {
        format!("({})", items.join(", "))
    }
}
