//! Row-level security in the read model's database.
//!
//! Under a policy, an update or a delete skips the hidden rows without an error, and its event would count as
//! applied. Every transaction therefore runs with `row_security = off`, so that Postgres rejects such a
//! statement. Only `connection.url` turns the setting on: it is the server's default, so a role's or a
//! database's value says nothing about the sink.

use serde::Deserialize;
use tracing::debug;

use super::inbox::text_array;
use super::targets::{Reach, with_reached};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::text::some_of;
use crate::config::SinkConnector;
use crate::postgres::{Transactional, identifier, row_security_message};

const ATTEMPT: &str = "look for row-level security policies";

/// How many tables, or policies of a table, a message names.
const NAMED: usize = 5;

/// What the translations of the server's messages put around a name.
const QUOTES: [char; 6] = ['"', '«', '»', '“', '”', '„'];

/// Some tables with row-level security, as the sink's session sees them.
#[derive(Deserialize)]
struct SecuredTables {
    role: String,
    /// Whether the session runs with `row_security = on`.
    accepts_policies: bool,
    tables: Vec<SecuredTable>,
}

#[derive(Deserialize)]
struct SecuredTable {
    name: String,
    policies: Vec<String>,
    applies_to_role: bool,
}

impl SecuredTables {
    /// Reads the rows `c` of `pg_class` that meet `condition`, which may refer to the clause `with`.
    async fn read(db: &Transactional, with: &str, condition: &str) -> Result<Self, Failure> {
        let sql = format!(
            "{with}SELECT json_build_object('role', current_user, \
             'accepts_policies', current_setting('row_security')::boolean, \
             'tables', ARRAY(SELECT json_build_object(\
             'name', format('%s.%I', c.relnamespace::regnamespace, c.relname), \
             'policies', ARRAY(SELECT quote_ident(polname) FROM pg_policy WHERE polrelid = c.oid ORDER BY 1), \
             'applies_to_role', row_security_active(c.oid)) \
             FROM pg_class c WHERE c.relrowsecurity AND {condition} ORDER BY c.oid))"
        );
        db.query(ATTEMPT, &sql).await?.row()
    }

    /// Names the tables and their policies, and gives the remedy.
    fn diagnostic(mut self) -> Diagnostic {
        let applies_to_role = self.tables.iter().any(|table| table.applies_to_role);
        self.tables
            .retain(|table| table.applies_to_role == applies_to_role);
        let tables = self.tables.iter().map(|table| match &table.policies[..] {
            [] => format!("{} (no policy, so every row is hidden)", table.name),
            policies => format!("{} (policy {})", table.name, some_of(policies, NAMED)),
        });
        let mut diagnostic = Diagnostic::new(format!(
            "row-level security applies to table {}",
            some_of(tables, NAMED)
        ));
        diagnostic = if self.accepts_policies {
            diagnostic.detail(
                "Postgres rejects the statement, although connection.url has row_security=on. Let the \
                 policies allow every row that the statement writes.",
            )
        } else {
            diagnostic
                .detail(
                    "An update or a delete could miss hidden rows without an error, so Postgres rejects \
                     the statement.",
                )
                .detail(
                    "If the policies show the statement every row that it needs, add \
                     options=-c%20row_security=on to the parameters of connection.url, or append \
                     %20-c%20row_security=on to its existing options, and restart.",
                )
        };
        if !applies_to_role {
            return diagnostic.detail(
                "The statement reaches the table through a view or a SECURITY DEFINER function. To exempt \
                 it from the policies, the owner of that view or function needs BYPASSRLS.",
            );
        }
        // With a role that the application shares, this would end the isolation of its tenants.
        let exempt = Step::sql(
            "Otherwise, if only walpost uses this role, exempt it from all policies as a superuser",
            format!("ALTER ROLE {} BYPASSRLS", identifier(&self.role)),
        );
        diagnostic.step(exempt.manual())
    }
}

/// Whether row-level security has caused `failure`, before or after [`explain`].
pub(in crate::sink) fn is_cause_of(failure: &Failure) -> bool {
    failure.code() == LogCode::RowSecurityHidesRows || row_security_message(failure).is_some()
}

/// If row-level security has caused `failure`, replaces it with one that names the table's policies. Call it
/// outside a transaction.
pub(crate) async fn explain(db: &Transactional, failure: Failure) -> Failure {
    let Some(message) = row_security_message(&failure) else {
        return failure;
    };
    let condition = format!("c.relname = ANY ({})", text_array(quoted_names(message)));
    match SecuredTables::read(db, "", &condition).await {
        Ok(found) if found.tables.is_empty() => failure,
        Ok(found) => Failure::of(Class::Config, found.diagnostic())
            .coded(LogCode::RowSecurityHidesRows)
            .about_access(),
        Err(error) => {
            debug!("{error}");
            failure
        }
    }
}

/// Passes the failure of `result` through [`explain`].
pub(in crate::sink) async fn explained<T>(
    db: &Transactional,
    result: Result<T, Failure>,
) -> Result<T, Failure> {
    match result {
        Ok(value) => Ok(value),
        Err(failure) => Err(explain(db, failure).await),
    }
}

/// The error has no field for its table, but every translation of its message quotes the name.
fn quoted_names(message: &str) -> Vec<&str> {
    let quoted = message.split(QUOTES).skip(1).step_by(2);
    quoted.map(str::trim).collect()
}

/// The warning of `walpost check` about tables that the statement writes through functions and triggers.
/// Planning the statement does not reach those.
pub(in crate::sink) async fn warning(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<Option<Diagnostic>, Failure> {
    let with = with_reached(sink, db.server_major(), Reach::OwnRole);
    let condition = "c.oid IN (SELECT relation FROM reached) AND row_security_active(c.oid)";
    let found = SecuredTables::read(db, &with, condition).await?;
    if found.accepts_policies || found.tables.is_empty() {
        return Ok(None);
    }
    let diagnostic = found.diagnostic();
    Ok(Some(diagnostic.within(
        "the sink would wait when a function or a trigger writes",
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_found_in_any_language() {
        for message in [
            r#"query would be affected by row-level security policy for table "order view""#,
            "Policy für Sicherheit auf Zeilenebene für Tabelle »order view« würde Auswirkung haben",
            "la politique de sécurité au niveau ligne pour la table « order view »",
            r#"テーブル"order view"に対する行レベルセキュリティポリシー"#,
        ] {
            assert_eq!(quoted_names(message), ["order view"], "{message}");
        }
        let violation = r#"new row violates row-level security policy "own" for table "t""#;
        assert_eq!(quoted_names(violation), ["own", "t"]);
    }

    fn found(accepts_policies: bool, applies_to_role: bool) -> Diagnostic {
        let table = |name: &str, applies_to_role| SecuredTable {
            name: name.to_owned(),
            policies: vec!["tenant".to_owned()],
            applies_to_role,
        };
        let found = SecuredTables {
            role: "the sink".to_owned(),
            accepts_policies,
            tables: vec![table("a.t", applies_to_role), table("b.t", false)],
        };
        found.diagnostic()
    }

    #[test]
    fn the_remedy_fits_the_role_and_the_setting() {
        let direct = found(false, true);
        assert!(direct.summary.ends_with("table a.t (policy tenant)"));
        assert_eq!(direct.steps[0].text, r#"ALTER ROLE "the sink" BYPASSRLS;"#);
        assert!(direct.to_string().contains("-c%20row_security=on"));
        assert!(!found(true, true).to_string().contains("-c%20"));
        let through_owner = found(false, false);
        assert!(through_owner.steps.is_empty());
        assert!(through_owner.to_string().contains("SECURITY DEFINER"));
    }
}
