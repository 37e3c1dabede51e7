//! Row-level security. Rows that a policy hides would pass as compared, so the queries run with
//! `row_security = off`, which makes a policy an error, unless the policies hide nothing.
//!
//! If a policy is what lets the role see all rows, the tables that the queries read inside functions cannot be checked.

use crate::common::error::Failure;
use crate::common::log::LogCode;

/// Adds the remedies that the server's error lacks.
pub(super) fn with_remedy(failure: Failure) -> Failure {
    if failure
        .to_string()
        .contains("affected by row-level security")
    {
        Failure::config(format!(
            "{failure}; give the role BYPASSRLS or a policy FOR SELECT USING (true) on each such table, or set \
             reconcile.row.security=true to compare only the visible rows"
        ))
        .coded(LogCode::RowSecurityHidesRows)
        .about_access()
    } else {
        failure
    }
}
