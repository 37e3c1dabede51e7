//! Row-level security. Rows that a policy hides would pass as compared, so the queries run with
//! `row_security = off`, which makes a policy an error, unless the policies hide nothing.

use crate::error::Failure;
use crate::source::catalog::POLICIES_ALLOW_ALL;

/// Whether the policies of the tables that the open transaction has locked show this role every row; NULL if
/// none applies. Behind a view the policies of its owner apply instead, so a view makes it false.
pub(super) fn policies_hide_nothing() -> String {
    format!(
        "SELECT bool_and({POLICIES_ALLOW_ALL}) \
         FROM pg_class c JOIN pg_locks l ON l.relation = c.oid AND l.pid = pg_backend_pid() \
         WHERE row_security_active(c.oid) OR relkind = 'v' AND relnamespace <> 'pg_catalog'::regnamespace"
    )
}

/// Adds the remedies that the server's error lacks.
pub(super) fn with_remedy(failure: Failure) -> Failure {
    match failure.to_string().contains("affected by row-level security") {
        true => Failure::config(format!(
            "{failure}; give the role BYPASSRLS or a policy FOR SELECT USING (true) on each such table, or set \
             reconcile.row.security=true to compare only the visible rows"
        ))
        .about_access(),
        false => failure,
    }
}
