//! What a database lacks, installed from the files of `sql/`, which are part of the binary.

use postgres_protocol::password::scram_sha_256;

use super::InitRequest;
use super::cleanup::{self, Cleanup};
use super::owner::handover;
use super::polled::Polled;
use super::schemas::Schemas;
use super::server::address;
use super::survey::{PUBLICATION, Rights, Stream};
use crate::cli::commands::sql::{INBOX, OUTBOX, PUBLICATION as PUBLICATION_SQL, ROLE as ROLE_SQL};
use crate::common::diagnostic::{Diagnostic, Layout, Step};
use crate::common::error::Failure;
use crate::common::shell::{join, program};
use crate::common::table::TableName;
use crate::config::Database;
use crate::postgres::{LockWait, Session, identifier, literal, lock_against_migrations};
use crate::source::catalog::Table;
use crate::source::{OutboxTable, TABLES_PER_TRANSACTION, create_in_batches};

/// The role that [`ROLE_SQL`] creates, unless another one has the name.
pub(super) const ROLE: &str = "walpost";

const ATTEMPT: &str = "install the missing database objects";

const VIA_ROOT: &str = " WITH (publish_via_partition_root = true)";

/// The sample's read model.
const READ_MODEL: &str = "\
-- The read model: one row for each order. The sink writes it by its apply.statement.
-- NOT NULL stops the sink at an event without a state, which would otherwise erase the order's state.
CREATE TABLE IF NOT EXISTS order_view (id text PRIMARY KEY, state text NOT NULL);
";

/// The files as they stand, for whoever runs them by himself.
pub(super) fn everything(request: &InitRequest) -> String {
    let mut files = vec![OUTBOX, PUBLICATION_SQL, ROLE_SQL];
    if request.sample {
        files.extend([INBOX, READ_MODEL]);
    }
    let handover = handover(request.owner.as_deref(), true, request.sample);
    files.push(&handover);
    files.join("\n")
}

/// The sample's inbox and read model.
pub(super) fn read_model() -> String {
    format!("{INBOX}\n{READ_MODEL}")
}

/// What is to be installed, in this order.
#[derive(Debug, Clone, Default)]
pub(super) struct Plan {
    table: bool,
    publication: Option<String>,
    role: Option<String>,
    /// The role only gets privileges.
    is_reused: bool,
    /// See [`Rights::replication_grant`].
    replication_grant: Option<String>,
    sample: bool,
    /// The role of `--owner`.
    owner: Option<String>,
    cleanup: bool,
    /// The statements that create the publication. There are none if [`PUBLICATION_SQL`] does.
    statements: Vec<String>,
    /// For change events: the part of `statements` that follows `CREATE PUBLICATION`.
    after_creation: Option<Vec<String>>,
    /// What the role needs to mark sent rows.
    marking: Option<String>,
    /// Quoted.
    schemas: Vec<String>,
    /// Each as `"schema"."table"`.
    tables: Vec<String>,
}

impl Plan {
    pub(super) fn new(
        table: Option<&OutboxTable>,
        stream: &Stream,
        rights: &Rights,
        request: &InitRequest,
        polled: Option<&Polled>,
        cleanup: Option<&Cleanup>,
    ) -> Self {
        let marking = polled.and_then(|polled| polled.privilege.clone());
        let needs_grants = !rights.can_read || marking.is_some();
        let role = (rights.can_create_role && needs_grants).then(|| rights.role.clone());
        // A role that owns nothing cannot publish the table by itself.
        let for_role = rights.can_create_role || rights.is_reused || polled.is_some();
        let publication =
            !stream.published && (table.is_none() || (for_role && rights.can_publish));
        let schema = table.map_or(&rights.schema, |table| &table.name.schema);
        Self {
            table: table.is_none(),
            publication: publication.then(|| stream.publication.clone()),
            role,
            is_reused: rights.is_reused,
            replication_grant: rights.replication_grant.clone(),
            sample: request.sample,
            owner: request.owner.clone(),
            cleanup: cleanup.is_some_and(Cleanup::needs_installation),
            statements: Vec::from_iter(
                polled.map(|polled| polled.publication(&stream.publication)),
            ),
            after_creation: None,
            marking,
            schemas: vec![identifier(schema)],
            tables: vec![table.map_or_else(
                || TableName::new(schema, "outbox").quoted(),
                OutboxTable::qualified,
            )],
        }
    }

    /// The statements `after_creation` run only for a new publication.
    pub(super) fn for_change_events(
        tables: &[Table],
        schemas: &Schemas,
        after_creation: &[String],
        stream: &Stream,
        rights: &Rights,
    ) -> Self {
        let names = tables
            .iter()
            .map(|it| &it.name.schema)
            .chain(schemas.names());
        let mut schemas: Vec<String> = names.map(|name| identifier(name)).collect();
        schemas.sort();
        schemas.dedup();
        let tables: Vec<String> = tables.iter().map(Table::qualified).collect();
        let members = if tables.is_empty() {
            String::new()
        } else {
            format!(" FOR TABLE {}", tables.join(", "))
        };
        let mut statements = vec![format!(
            "CREATE PUBLICATION {}{members}{VIA_ROOT}",
            identifier(&stream.publication)
        )];
        statements.extend_from_slice(after_creation);
        Self {
            publication: (!stream.published && rights.can_publish)
                .then(|| stream.publication.clone()),
            role: rights.can_create_role.then(|| rights.role.clone()),
            is_reused: rights.is_reused,
            replication_grant: rights.replication_grant.clone(),
            statements,
            after_creation: Some(after_creation.to_vec()),
            schemas,
            tables,
            ..Self::default()
        }
    }

    /// The generated statements for the publication, under one `instruction`.
    pub(super) fn publication_steps(&self, instruction: &str) -> Vec<Step> {
        Step::statements(instruction, self.statements.clone())
    }

    pub(super) fn creates_publication(&self) -> bool {
        self.publication.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_needed() && self.publication.is_none() && self.role.is_none()
    }

    /// Whether the connector cannot do without it, or an option asks for it.
    pub(super) fn is_needed(&self) -> bool {
        self.table
            || self.sample
            || self.cleanup
            || (!self.statements.is_empty() && self.publication.is_some())
    }

    /// Adds to `lack` how to install it without `init`. `--print-sql` knows no polled table, and would also create
    /// an outbox beside one that only lacks its cleanup.
    pub(super) fn with_manual_steps(
        &self,
        lack: Diagnostic,
        user: &str,
        admin: &Database,
    ) -> Diagnostic {
        const INSTRUCTION: &str = "Or install it yourself";
        let is_polled = !self.statements.is_empty() && self.after_creation.is_none();
        if is_polled {
            let statements = one_per_line(&self.shown(user));
            return lack.steps(Step::statements(INSTRUCTION, statements));
        }
        if self.cleanup && !self.table && !self.sample {
            let url = address(admin, Some(&admin.user));
            let path = format!("SET search_path = {}", self.schemas.concat());
            let psql = join(&["psql", "-Xq", &url, "-c", &path, "-f", "-"]);
            return lack.step(Step::shell_line(
                INSTRUCTION,
                format!("{} sql cleanup | {psql}", program()),
            ));
        }
        lack.detail("With --print-sql, it prints the SQL instead.")
    }

    /// The role that the connector gets for itself.
    pub(super) fn role(&self) -> Option<&str> {
        self.role.as_deref()
    }

    pub(super) fn sets_password(&self) -> bool {
        self.role.is_some() && !self.is_reused
    }

    /// In a few words.
    pub(super) fn summary(&self) -> String {
        let tables = match self.tables.len() {
            1 => "that table",
            _ => "those tables",
        };
        let privileges = match &self.marking {
            Some(privilege) => format!("SELECT and {privilege} on {tables}"),
            None if self.tables.is_empty() => "USAGE on the selected schemas".to_owned(),
            None => format!("SELECT on {tables}"),
        };
        let describe_role = |role| {
            if self.is_reused {
                format!("privileges of role {role} ({privileges})")
            } else {
                format!("role {role} (has REPLICATION, and {privileges})")
            }
        };
        let parts = [
            self.table
                .then(|| format!("table {}", self.tables.concat().replace('"', ""))),
            self.publication
                .as_ref()
                .map(|name| format!("publication {name}")),
            self.role.as_ref().map(describe_role),
            self.sample
                .then(|| "the sample's inbox and read model".to_owned()),
            self.cleanup.then(|| "cleanup routines".to_owned()),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    /// Where to read the SQL. A generated statement is shown, because no file has it.
    pub(super) fn overview(&self, layout: Layout) -> String {
        let publishes = self.publication.is_some();
        let files = [
            self.table.then_some("outbox"),
            (publishes && self.statements.is_empty()).then_some("publication"),
            self.role.is_some().then_some("role"),
            self.sample.then_some("inbox"),
            self.cleanup.then_some("cleanup"),
        ];
        let mut steps = Vec::new();
        let mut instruction = "The installation is based on the SQL that these commands print";
        for name in files.into_iter().flatten() {
            steps.push(Step::walpost_exactly(
                std::mem::take(&mut instruction),
                &["sql", name],
            ));
        }
        if publishes {
            steps.extend(self.publication_steps("The publication is created with"));
        }
        let mut text = layout.steps(0, &steps);
        if self.table && self.owner.is_none() {
            text += &layout.paragraph(
                0,
                "The outbox will belong to the database's owner. If your application has another role, give --owner.",
            );
        }
        if self.cleanup && !self.table {
            text += &layout.paragraph(
                0,
                "Inserts into the outbox wait while the cleanup's index is built.",
            );
        }
        text
    }

    /// The statements; `user` is whom the connector will log in as.
    fn sql(&self, user: &str) -> String {
        let mut sql = String::new();
        let tables = self.tables.join(", ");
        if self.table {
            sql.push_str(OUTBOX);
        }
        if self.publication.is_some() && !self.statements.is_empty() {
            sql.push_str(&format!("{};\n", self.statements.join(";\n")));
        } else if let Some(name) = &self.publication {
            // The file names the table inside a dollar-quoted block, which `$$` in that name would end.
            let mut quote = "$$".to_owned();
            while tables.contains(&quote) {
                quote.insert(1, 'x');
            }
            let text = PUBLICATION_SQL
                .replace(PUBLICATION, name)
                .replace("$$", &quote);
            sql.push_str(&text.replace(" TABLE outbox", &format!(" TABLE {tables}")));
        }
        if let Some(role) = &self.role {
            let schema = format!("ON SCHEMA {}", self.schemas.join(", "));
            let mut text = ROLE_SQL.replace(ROLE, role);
            if self.tables.is_empty() {
                text = text.replace(&format!("GRANT SELECT ON outbox TO {role};"), "");
            }
            let text = text.replace("ON SCHEMA public", &schema);
            sql.push_str(&text.replace("ON outbox", &format!("ON {tables}")));
            if let Some(grant) = &self.replication_grant {
                sql.push_str(&format!("{grant};\n"));
            }
            if let Some(privilege) = &self.marking {
                sql.push_str(&format!("GRANT {privilege} ON {tables} TO {role};\n"));
            }
        }
        if self.sample {
            sql.push_str(&read_model());
            sql.push_str(&format!(
                "GRANT SELECT, INSERT, UPDATE, DELETE\n    \
                 ON inbox, inbox_aggregate, inbox_waiting, order_view TO {user};\n\
                 GRANT INSERT ON {tables} TO {user};\n",
                user = identifier(user)
            ));
        }
        sql.push_str(&handover(self.owner.as_deref(), self.table, self.sample));
        if self.cleanup {
            // It comes last, so that its search path affects no other file.
            sql.push_str(&cleanup::installation(&self.schemas.concat()));
        }
        sql
    }

    /// The statements without their explanations.
    pub(super) fn shown(&self, user: &str) -> String {
        let sql = self.sql(user);
        let lines = sql.lines().filter(|line| {
            let line = line.trim_start();
            !line.is_empty() && !line.starts_with("--")
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Installs everything in one transaction, unless that would lock too many tables. A new role gets this
    /// password, of which the server and its log only see the verifier.
    pub(super) async fn run(
        &self,
        session: &Session,
        user: &str,
        password: Option<&str>,
    ) -> Result<(), Failure> {
        if self.tables.len() <= TABLES_PER_TRANSACTION {
            return self.run_at_once(session, user, password).await;
        }
        if let (Some(name), Some(further)) = (&self.publication, &self.after_creation) {
            create_in_batches(session, name, &self.tables, VIA_ROOT, further).await?;
        }
        let Some(role) = &self.role else {
            return Ok(());
        };
        let only_role = Self {
            publication: None,
            tables: Vec::new(),
            ..self.clone()
        };
        only_role.run_at_once(session, user, password).await?;
        for batch in self.tables.chunks(TABLES_PER_TRANSACTION) {
            let lock = self.lock_for_grant(batch);
            let sql = format!("{lock}GRANT SELECT ON {} TO {role}", batch.join(", "));
            let wait = LockWait::within_query_timeout(session);
            wait.run(session, ATTEMPT, &sql, batch).await?;
        }
        Ok(())
    }

    /// `GRANT` locks no table, so a migration that overlaps it fails with "tuple concurrently updated". Only a
    /// plan for change events is known to run as the tables' owner, who may lock them.
    fn lock_for_grant(&self, tables: &[String]) -> String {
        if self.after_creation.is_none() || self.role.is_none() || tables.is_empty() {
            return String::new();
        }
        format!("{};\n", lock_against_migrations(tables))
    }

    async fn run_at_once(
        &self,
        session: &Session,
        user: &str,
        password: Option<&str>,
    ) -> Result<(), Failure> {
        let mut sql = self.lock_for_grant(&self.tables);
        sql.push_str(&self.sql(user));
        if let (Some(role), Some(password)) = (&self.role, password) {
            let verifier = literal(&scram_sha_256(password.as_bytes()));
            sql.push_str(&format!("ALTER ROLE {role} PASSWORD {verifier};"));
        }
        let wait = LockWait::within_query_timeout(session);
        wait.run(session, ATTEMPT, &sql, &self.tables).await
    }
}

/// The statements of `sql`, which has no comments. A statement ends at a semicolon that ends an unindented line.
fn one_per_line(sql: &str) -> Vec<String> {
    let mut statements = Vec::new();
    let mut lines = Vec::new();
    for line in sql.lines() {
        lines.push(line.trim());
        if line.ends_with(';') && !line.starts_with(' ') {
            statements.push(std::mem::take(&mut lines).join(" "));
        }
    }
    if !lines.is_empty() {
        statements.push(lines.join(" "));
    }
    statements
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_becomes_one_line() {
        let sql = "GRANT a;\nDO $$\nBEGIN\n    CREATE b;\nEND\n$$;\nGRANT c;";
        assert_eq!(
            one_per_line(sql),
            ["GRANT a;", "DO $$ BEGIN CREATE b; END $$;", "GRANT c;"]
        );
    }

    /// The files name what they create in their own ways.
    #[test]
    fn the_files_are_about_the_table_that_is_meant() {
        let plan = Plan {
            table: false,
            publication: Some("mine".to_owned()),
            role: Some("walpost_2".to_owned()),
            is_reused: false,
            replication_grant: None,
            sample: false,
            owner: None,
            cleanup: false,
            statements: Vec::new(),
            after_creation: None,
            marking: None,
            schemas: vec!["\"Sales\"".to_owned()],
            tables: vec!["\"Sales\".\"Events\"".to_owned()],
        };
        let sql = plan.shown("walpost_2");
        for part in [
            "CREATE PUBLICATION mine",
            "FOR TABLE \"Sales\".\"Events\"",
            "GRANT USAGE ON SCHEMA \"Sales\" TO walpost_2",
            "GRANT SELECT ON \"Sales\".\"Events\" TO walpost_2",
            "CREATE ROLE walpost_2",
        ] {
            assert!(sql.contains(part), "{part} is not in {sql}");
        }
        assert!(
            !sql.contains("outbox") && !sql.contains("dbz_publication"),
            "{sql}"
        );
    }
}
