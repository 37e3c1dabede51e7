//! The connector's role, and the privileges that it lacks. An existing role keeps its password.

use std::collections::BTreeSet;

use postgres_protocol::password::scram_sha_256;
use serde::Deserialize;

use super::marking::Marking;
use crate::cli::commands::init::dialogue::Dialogue;
use crate::cli::commands::init::survey::{ROLE_ON_NEON, replication_grant};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::config::{Secret, SourceConnector};
use crate::postgres::{
    LockWait, Session, identifier, is_refusal, literal, lock_against_migrations,
};
use crate::source::Server;
use crate::source::catalog::{Catalog, Table, oid_array};

const READ: &str = "read the privileges of the connector's role";

pub(super) struct Privileges {
    role: String,
    password: Option<Secret>,
    role_exists: bool,
    grants: Vec<Grant>,
    /// The OIDs of the tables that the role can read only after the grants.
    opened: BTreeSet<Oid>,
}

struct Grant {
    statement: String,
    /// An SQL condition on the role's `pg_roles` row, which is true once it has the privilege.
    condition: String,
    /// The quoted table, if the administrator owns it and may therefore lock it.
    owned_table: Option<String>,
}

#[derive(Deserialize)]
struct Role {
    can_replicate: bool,
    can_connect: bool,
    /// Those of the tables in whose schema the role lacks USAGE.
    without_usage: BTreeSet<Oid>,
    unreadable: BTreeSet<Oid>,
}

const CAN_REPLICATE: &str = "(rolsuper OR rolreplication OR EXISTS (SELECT FROM pg_roles managed \
    WHERE managed.rolname = 'rds_replication' AND pg_has_role(r.oid, managed.oid, 'MEMBER')))";
const CAN_CONNECT: &str = "has_database_privilege(r.oid, current_database(), 'CONNECT')";

impl Privileges {
    /// Finds what the role of `source` lacks for these `tables`. Changes nothing.
    pub(super) async fn read(
        session: &Session,
        source: &SourceConnector,
        tables: &[Table],
    ) -> Result<Self, Failure> {
        let database = &source.database;
        let role = identifier(&database.user);
        let existing = Role::read(session, &database.user, tables).await?;
        let role_exists = existing.is_some();
        if !role_exists && Server::new(session).is_neon().await {
            return Err(
                Failure::config(format!("role {} does not exist", database.user))
                    .detail(ROLE_ON_NEON)
                    .detail("Then repeat this command."),
            );
        }
        let found = existing.unwrap_or_else(|| Role::new(tables));
        let mut grants = Vec::new();
        if !found.can_replicate {
            let statement = replication_grant(session, &role, role_exists).await?;
            let statement = statement.unwrap_or_else(|| format!("ALTER ROLE {role} REPLICATION"));
            grants.push(Grant::new(statement, CAN_REPLICATE.to_owned()));
        }
        if !found.can_connect {
            let statement = format!(
                "GRANT CONNECT ON DATABASE {} TO {role}",
                identifier(&database.dbname)
            );
            grants.push(Grant::new(statement, CAN_CONNECT.to_owned()));
        }
        let without_usage = tables
            .iter()
            .filter(|table| found.without_usage.contains(&table.oid));
        for schema in BTreeSet::from_iter(without_usage.map(|table| &table.name.schema)) {
            grants.push(Grant::new(
                format!("GRANT USAGE ON SCHEMA {} TO {role}", identifier(schema)),
                format!("has_schema_privilege(r.oid, {}, 'USAGE')", literal(schema)),
            ));
        }
        for table in tables
            .iter()
            .filter(|table| found.unreadable.contains(&table.oid))
        {
            grants.push(Grant::on_table("SELECT", table, &role));
        }
        let mut privileges = Self {
            role: database.user.clone(),
            password: database.password.clone(),
            role_exists,
            grants,
            opened: &found.unreadable | &found.without_usage,
        };
        let statement = source.recovery.mark_statement.as_ref();
        if let Some(marking) = statement.and_then(|statement| Marking::of(&statement.sql)) {
            for grant in marking_grants(session, &marking, tables, &role).await? {
                if !privileges.has(session, &grant).await? {
                    privileges.grants.push(grant);
                }
            }
        }
        Ok(privileges)
    }

    /// Whether the grants let the role read the `table`.
    pub(super) fn opens(&self, table: &Table) -> bool {
        self.opened.contains(&table.oid)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.role_exists && self.grants.is_empty()
    }

    /// The statements without the password, which not even a verifier may stand for.
    fn statements(&self) -> Vec<String> {
        let mut statements = Vec::new();
        if !self.role_exists {
            statements.push(self.creation());
        }
        statements.extend(self.grants.iter().map(|grant| grant.statement.clone()));
        statements
    }

    pub(super) fn printed_statements(&self, dialogue: &Dialogue) -> Vec<String> {
        if !self.role_exists {
            dialogue.note(
                Diagnostic::new(format!(
                    "these statements create role {} without a password",
                    self.role
                ))
                .detail("Afterwards, give it the password that the file has in database.password."),
            );
        }
        self.statements()
    }

    fn creation(&self) -> String {
        format!("CREATE ROLE {} LOGIN", identifier(&self.role))
    }

    /// Grants what the administrator can, and returns what is left for another one.
    pub(super) async fn grant(
        &self,
        session: &Session,
        dialogue: &Dialogue,
    ) -> Result<Vec<Diagnostic>, Failure> {
        let role = &self.role;
        if !self.role_exists {
            if let Some(obstacle) = self.create_role(session).await? {
                let problem =
                    Diagnostic::new(format!("role {role} does not exist")).caused_by(obstacle);
                let instruction = "Create it as an administrator, and then set its password";
                return Ok(vec![
                    problem.steps(Step::statements(instruction, self.statements())),
                ]);
            }
            dialogue.tell(format!("created role {role} with the file's password"));
        }
        let mut remaining = Vec::new();
        for grant in &self.grants {
            match grant.run(session).await {
                Err(failure) if !is_refusal(&failure) => return Err(failure),
                // Postgres only warns of a GRANT that the grantor may not give, so the catalog has the result.
                _ => {}
            }
            if !self.has(session, grant).await? {
                remaining.push(grant.statement.clone());
            }
        }
        if remaining.len() < self.grants.len() {
            dialogue.tell(format!("granted privileges to role {role}"));
        }
        if remaining.is_empty() {
            return Ok(Vec::new());
        }
        let problem = Diagnostic::new(format!(
            "role {role} lacks privileges that could not be granted"
        ));
        let instruction = "Grant them as a superuser, or as the owner of each object";
        Ok(vec![
            problem.steps(Step::statements(instruction, remaining)),
        ])
    }

    /// Returns why the role was not created. The server and its log see only the password's verifier.
    async fn create_role(&self, session: &Session) -> Result<Option<Diagnostic>, Failure> {
        let Some(password) = &self.password else {
            return Ok(Some(Diagnostic::new("its password is not known here")));
        };
        let verifier = literal(&scram_sha_256(password.reveal().as_bytes()));
        let sql = format!("{} PASSWORD {verifier}", self.creation());
        match session.run("create it", &sql).await {
            Ok(()) => Ok(None),
            Err(failure) if is_refusal(&failure) => {
                Ok(Some(Diagnostic::new(failure.diagnostic().summary)))
            }
            Err(failure) => Err(failure),
        }
    }

    async fn has(&self, session: &Session, grant: &Grant) -> Result<bool, Failure> {
        let sql = format!(
            "SELECT {} FROM pg_roles r WHERE rolname = {}",
            grant.condition,
            literal(&self.role)
        );
        session.query(READ, &sql).await?.is_true()
    }
}

impl Role {
    /// A role that is still to be created.
    fn new(tables: &[Table]) -> Self {
        let oids = BTreeSet::from_iter(tables.iter().map(|table| table.oid));
        Self {
            can_replicate: false,
            can_connect: false,
            without_usage: oids.clone(),
            unreadable: oids,
        }
    }

    /// A role that may read some columns of a table was limited on purpose, so the table counts as readable.
    async fn read(
        session: &Session,
        name: &str,
        tables: &[Table],
    ) -> Result<Option<Self>, Failure> {
        let oids = oid_array(tables.iter().map(|table| table.oid));
        let lacking =
            format!("SELECT c.oid::bigint FROM pg_class c WHERE c.oid = ANY ({oids}) AND NOT");
        let sql = format!(
            "SELECT to_json(t) FROM (SELECT {CAN_REPLICATE} AS can_replicate, {CAN_CONNECT} AS can_connect, \
             ARRAY({lacking} has_schema_privilege(r.oid, relnamespace, 'USAGE')) AS without_usage, \
             ARRAY({lacking} has_any_column_privilege(r.oid, c.oid, 'SELECT')) AS unreadable \
             FROM pg_roles r WHERE rolname = {}) t",
            literal(name)
        );
        Ok(Catalog::new(session).rows(READ, &sql).await?.pop())
    }
}

impl Grant {
    fn new(statement: String, condition: String) -> Self {
        Self {
            statement,
            condition,
            owned_table: None,
        }
    }

    fn on_table(privilege: &str, table: &Table, role: &str) -> Self {
        Self {
            statement: format!("GRANT {privilege} ON {} TO {role}", table.qualified()),
            condition: format!(
                "has_table_privilege(r.oid, {}::oid, '{privilege}')",
                table.oid
            ),
            owned_table: table.owned.then(|| table.qualified()),
        }
    }

    /// `GRANT` locks no table, so a migration that overlaps it would fail with "tuple concurrently updated".
    async fn run(&self, session: &Session) -> Result<(), Failure> {
        const ATTEMPT: &str = "grant a privilege to the connector's role";
        let tables = self.owned_table.as_slice();
        if tables.is_empty() {
            return session.run(ATTEMPT, &self.statement).await;
        }
        let sql = format!("{}; {}", lock_against_migrations(tables), self.statement);
        LockWait::within_query_timeout(session)
            .run(session, ATTEMPT, &sql, tables)
            .await
    }
}

/// There are none unless the statement changes one of the connector's `tables`.
async fn marking_grants(
    session: &Session,
    marking: &Marking<'_>,
    tables: &[Table],
    role: &str,
) -> Result<Vec<Grant>, Failure> {
    let Some(table) = tables
        .iter()
        .find(|table| spells_table(marking.table(), table))
    else {
        return Ok(Vec::new());
    };
    let Marking::Update { columns, .. } = marking else {
        return Ok(vec![Grant::on_table("DELETE", table, role)]);
    };
    let described = Catalog::new(session).tables(&[table.oid]).await?;
    let mut grants = Vec::new();
    for column in described.iter().flat_map(|table| &table.columns) {
        if columns.iter().any(|written| spells(written, &column.name)) {
            grants.push(Grant {
                condition: format!(
                    "has_column_privilege(r.oid, {}::oid, {}::smallint, 'UPDATE')",
                    table.oid, column.number
                ),
                ..Grant::on_table(
                    &format!("UPDATE ({})", identifier(&column.name)),
                    table,
                    role,
                )
            });
        }
    }
    Ok(grants)
}

/// Whether the SQL name `written` stands for `name`.
fn spells(written: &str, name: &str) -> bool {
    written == identifier(name) || written.to_ascii_lowercase() == name
}

fn spells_table(written: &str, table: &Table) -> bool {
    let TableName {
        schema,
        table: name,
    } = &table.name;
    let mut dots = written.match_indices('.');
    (table.is_visible && spells(written, name))
        || dots.any(|(at, _)| spells(&written[..at], schema) && spells(&written[at + 1..], name))
}
