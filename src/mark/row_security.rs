//! Keeps row-level security from hiding rows from marking, which would leave them unsent without an error.
//!
//! The session runs with `row_security = off`, so that Postgres rejects a statement to which a policy applies,
//! also one that is created later. Only a session whose policies allow everything runs with them.

use serde::Deserialize;

use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::mentions;
use crate::postgres::{Session, identifier};
use crate::source::catalog::{oid_array, policies_allow_all};
use crate::source::{Catalog, ComparedTable};

/// The commands that marking needs, as in `pg_policy.polcmd`.
const SELECT: char = 'r';
const UPDATE: char = 'w';
const DELETE: char = 'd';

/// A table whose row-level security applies to our role.
#[derive(Deserialize)]
struct SecuredTable {
    label: String,
    allows_all: bool,
    role: String,
}

/// Fails if a policy may hide an outbox row from `statement`. Returns whether any policy applies.
pub(super) async fn verify_policies(
    session: &Session,
    tables: &[ComparedTable],
    statement: &str,
) -> Result<bool, Failure> {
    let mut oids = Vec::new();
    for table in tables {
        oids.push(table.oid());
        // Postgres applies only the policies of the table that a statement names.
        let state = &table.state;
        for (oid, name) in state.ancestors.iter().zip(&state.ancestor_names) {
            if mentions(statement, &name.table) {
                oids.push(*oid);
            }
        }
    }
    let conditions: Vec<String> = commands(statement)
        .iter()
        .map(|command| policies_allow_all(*command))
        .collect();
    let sql = format!(
        "SELECT json_build_object('label', n.nspname || '.' || c.relname, 'allows_all', {}, \
         'role', current_user) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
         WHERE c.oid = ANY ({}) AND row_security_active(c.oid) ORDER BY c.oid",
        conditions.join(" AND "),
        oid_array(oids)
    );
    let secured: Vec<SecuredTable> = Catalog::new(session)
        .rows("read the outbox's row-level security", &sql)
        .await?;
    let Some(table) = secured.iter().find(|table| !table.allows_all) else {
        return Ok(!secured.is_empty());
    };
    let role = identifier(&table.role);
    Err(Failure::config(format!(
        "row-level security may keep role {role} from marking rows of {} as sent",
        table.label
    ))
    .detail(
        "If the role cannot have BYPASSRLS, it needs a policy FOR ALL with USING (true), and no \
         restrictive policy.",
    )
    .step(Step::sql(
        "Let the role see every row",
        format!("ALTER ROLE {role} BYPASSRLS"),
    ))
    .coded(LogCode::RowSecurityHidesRows))
}

/// A statement that only calls a function may update or delete.
fn commands(statement: &str) -> &'static [char] {
    match (mentions(statement, "update"), mentions(statement, "delete")) {
        (true, false) => &[SELECT, UPDATE],
        (false, true) => &[SELECT, DELETE],
        _ => &[SELECT, UPDATE, DELETE],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_needs_the_policies_of_its_own_command() {
        for (statement, expected) in [
            ("UPDATE t SET deleted = true", &[SELECT, UPDATE][..]),
            ("delete from t where updated", &[SELECT, DELETE]),
            ("SELECT mark($1)", &[SELECT, UPDATE, DELETE]),
        ] {
            assert_eq!(commands(statement), expected, "{statement}");
        }
    }
}
