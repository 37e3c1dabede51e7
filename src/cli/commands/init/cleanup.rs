//! `init --cleanup`: installs `sql/cleanup.sql`, and prints the lines that schedule it. For a table with other
//! names, it prints `sql/recipe_cleanup.sql` filled in, and installs nothing.
//!
//! The job runs as the table's owner, so the connector's role needs no further privilege. If the owner cannot log in,
//! it runs as the role that ran `init`.

use std::time::Duration;

use serde::Deserialize;

use super::InitRequest;
use super::dialogue::Dialogue;
use super::polled::CREATED;
use super::server::address;
use crate::cli::commands::sql::{CLEANUP, RECIPE_CLEANUP};
use crate::common::diagnostic::{Layout, Step};
use crate::common::error::Failure;
use crate::common::shell::quoted;
use crate::common::table::TableName;
use crate::common::text::counted;
use crate::config::Database;
use crate::postgres::{LockWait, Session, identifier, literal};
use crate::source::{CLEANUP_AGE_DAYS, CleanupParts};

const HOURLY: &str = "0 * * * *";

/// Keeps `now() - max_age` within the range of a timestamp.
const MAX_HOURS: u64 = 36_500 * 24;

/// How long the outbox keeps a row.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Retention {
    hours: u64,
}

impl Retention {
    const PROPOSED: Self = Self {
        hours: CLEANUP_AGE_DAYS * 24,
    };

    /// Accepts only whole hours: the job runs hourly, and `3m`, meant as months, would empty the table.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let duration = humantime::parse_duration(text).unwrap_or_default();
        let hours = duration.as_secs() / 3600;
        if (1..=MAX_HOURS).contains(&hours) && duration == Duration::from_secs(hours * 3600) {
            Ok(Self { hours })
        } else {
            Err("expected whole days or hours from 1h to 36500d, such as 7d".to_owned())
        }
    }

    fn interval(self) -> String {
        match self.hours % 24 {
            0 => counted(self.hours / 24, "day", "days"),
            _ => counted(self.hours, "hour", "hours"),
        }
    }

    /// For `--print-sql`, which does not connect, and so knows neither database nor schema.
    pub(super) fn printed_sql(self) -> String {
        let age = self.interval();
        format!(
            "\n{CLEANUP}\n-- Schedule this statement hourly:\n--   CALL outbox_delete_older_than('{age}');\n"
        )
    }
}

/// What the catalog says about an outbox, which may not exist yet, and about the role that runs `init`.
#[derive(Debug, Default, Deserialize)]
struct Facts {
    schema: String,
    /// The schema's name, quoted where necessary.
    schema_sql: String,
    table: String,
    /// The table's name, quoted where necessary.
    table_sql: String,
    exists: bool,
    columns: Vec<String>,
    timestamp_columns: Vec<String>,
    /// The table is that of `sql/outbox_partitioned.sql`. Other partitions are cleaned row by row.
    has_daily_partitions: bool,
    /// The procedure of `sql/recipe_cleanup.sql` exists for the table.
    has_recipe: bool,
    /// The role owns the table, and may create objects in its schema.
    may_install: bool,
    job_role: String,
    /// The job's role is a superuser.
    is_superuser: bool,
    /// pg_cron is installed in the outbox's own database.
    has_pg_cron: bool,
}

impl Facts {
    async fn read(session: &Session, table: Option<TableName>) -> Result<Self, Failure> {
        const ATTEMPT: &str = "look for cleanup routines";
        let (schema, name) = match table {
            Some(name) => (literal(&name.schema), literal(&name.table)),
            None => (
                "coalesce(current_schema(), 'public')".to_owned(),
                literal("outbox"),
            ),
        };
        let sql = format!(
            "SELECT json_build_object('schema', s, 'schema_sql', quote_ident(s), \
             'table', t, 'table_sql', quote_ident(t), 'exists', c.oid IS NOT NULL, \
             'columns', ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid), \
             'timestamp_columns', ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid \
             AND atttypid IN ('timestamptz'::regtype, 'timestamp'::regtype) ORDER BY attnum), \
             'has_daily_partitions', pg_partition_root(c.oid) IS NOT NULL AND EXISTS (SELECT FROM pg_proc \
             WHERE pronamespace = n.oid AND proname = 'outbox_create_partitions'), \
             'has_recipe', EXISTS (SELECT FROM pg_proc \
             WHERE pronamespace = n.oid AND proname = ('cleanup_' || t)::name), \
             'may_install', coalesce(has_schema_privilege(n.oid, 'CREATE'), false) \
             AND coalesce(pg_has_role(c.relowner, 'USAGE'), true), \
             'job_role', job.rolname, 'is_superuser', job.rolsuper, \
             'has_pg_cron', EXISTS (SELECT FROM pg_proc \
             WHERE proname = 'schedule' AND pronamespace = to_regnamespace('cron'))) \
             FROM (SELECT {schema}::text, {name}::text) wanted (s, t) \
             LEFT JOIN pg_namespace n ON nspname = s \
             LEFT JOIN pg_class c ON relnamespace = n.oid AND relname = t \
             JOIN pg_roles job ON job.rolname = coalesce(\
             (SELECT rolname FROM pg_roles o WHERE o.oid = c.relowner AND rolcanlogin), session_user)"
        );
        session.row(ATTEMPT, &sql).await
    }

    /// Fails if neither file can be used for the table.
    fn method(&self) -> Result<Method, Failure> {
        // A crontab cannot quote a line break, and implementations differ on backslashes.
        let is_unquotable = |c: char| c.is_control() || c == '\\';
        if self.schema.contains(is_unquotable) || self.table.contains(is_unquotable) {
            return Err(rejected(
                "needs schema and table names without control characters and backslashes",
            ));
        }
        if self.fits_kit() {
            return Ok(Method::Kit);
        }
        let Some(time_column) = self.time_column() else {
            return Err(self.lacks_time_column());
        };
        for quote in ["$recipe$", "$body$"] {
            if self.schema.contains(quote) || self.table.contains(quote) {
                return Err(rejected(&format!(
                    "needs schema and table names without {quote}, which quotes the SQL that it prints"
                )));
            }
        }
        Ok(Method::Recipe {
            time_column: time_column.clone(),
        })
    }

    /// `sql/cleanup.sql` checks this only at its first installation, and its routines outlive a dropped table.
    fn fits_kit(&self) -> bool {
        let has_columns = ["id", "aggregatetype", "aggregateid", "type", "payload"]
            .iter()
            .all(|name| self.has_column(name));
        let has_time = self
            .timestamp_columns
            .iter()
            .any(|name| name == "created_at");
        self.table == "outbox" && (!self.exists || (has_columns && has_time))
    }

    fn has_column(&self, name: &str) -> bool {
        self.columns.iter().any(|column| column == name)
    }

    /// The timestamp whose name says that it is the time of the insert. Any other may be a due date.
    fn time_column(&self) -> Option<&String> {
        CREATED.split_whitespace().find_map(|name| {
            self.timestamp_columns
                .iter()
                .find(|column| column.to_lowercase().replace('_', "") == name)
        })
    }

    fn lacks_time_column(&self) -> Failure {
        let column = if self.has_column("created_at") {
            "inserted_at"
        } else {
            "created_at"
        };
        Failure::config(format!(
            "nothing was changed: --cleanup needs the time of the insert, such as a timestamp created_at, in table {}.{}",
            self.schema, self.table
        ))
        .detail("If another column has that time, omit --cleanup, and fill in recipe_cleanup.sql.")
        .step(Step::sql(
            "If no column has the time of the insert, add one",
            format!(
                "ALTER TABLE {}.{} ADD {column} timestamptz NOT NULL DEFAULT now()",
                self.schema_sql, self.table_sql
            ),
        ))
        .see("docs/outbox.md#cleanup")
    }

    /// The procedure that `sql/recipe_cleanup.sql` creates, quoted where necessary.
    fn recipe_procedure(&self) -> String {
        let name = format!("cleanup_{}", self.table);
        if self.table_sql == self.table {
            return format!("{}.{name}", self.schema_sql);
        }
        format!("{}.{}", self.schema_sql, identifier(&name))
    }
}

/// Which file of `sql/` cleans the table.
#[derive(Debug, PartialEq, Eq)]
enum Method {
    /// `cleanup.sql`, which `init` installs.
    Kit,
    /// `recipe_cleanup.sql`, which `init` prints. Such a table belongs to the application's migrations.
    Recipe { time_column: String },
}

/// The cleanup of one outbox.
pub(super) struct Cleanup {
    retention: Retention,
    facts: Facts,
    method: Method,
    /// All objects of the method exist.
    is_installed: bool,
    admin: Database,
}

impl Cleanup {
    /// For `--cleanup`. Fails if a cleanup by age is not possible for this outbox.
    pub(super) async fn read(
        session: &Session,
        table: Option<TableName>,
        is_polled: bool,
        admin: &Database,
        retention: Retention,
    ) -> Result<Self, Failure> {
        if is_polled {
            return Err(rejected(
                "would also delete the unsent rows of a polling relay's table",
            ));
        }
        let facts = Facts::read(session, table).await?;
        let method = facts.method()?;
        Self::new(session, facts, method, admin, retention).await
    }

    /// The cleanup with the usual age, unless the table cannot have one.
    pub(super) async fn proposed(
        session: &Session,
        table: Option<TableName>,
        admin: &Database,
    ) -> Result<Option<Self>, Failure> {
        let facts = Facts::read(session, table).await?;
        let Ok(method) = facts.method() else {
            return Ok(None);
        };
        Self::new(session, facts, method, admin, Retention::PROPOSED)
            .await
            .map(Some)
    }

    /// Asks whether a table that no polling relay reads should get the cleanup that it lacks.
    pub(super) async fn offer(
        session: &Session,
        request: &InitRequest,
        table: Option<TableName>,
        admin: &Database,
        dialogue: &mut Dialogue,
    ) -> Result<Option<Self>, Failure> {
        // A script that gives every answer as an option may run on a terminal, and must not start to wait there.
        let is_scripted = request.install && dialogue.asked() == 0;
        if !dialogue.asks() || is_scripted || request.sample {
            return Ok(None);
        }
        let Some(cleanup) = Self::proposed(session, table, admin).await? else {
            return Ok(None);
        };
        if cleanup.is_installed || (cleanup.needs_installation() && !cleanup.facts.may_install) {
            return Ok(None);
        }
        dialogue.tell(
            "walpost deletes no rows, so the outbox grows until a job cleans it. To choose another age, use --cleanup.",
        );
        if cleanup.needs_installation() && cleanup.facts.exists {
            dialogue.tell("Inserts into the outbox wait while the cleanup's index is built.");
        }
        let action = match cleanup.method {
            Method::Kit => "Install",
            Method::Recipe { .. } => "Print the SQL for",
        };
        let age = cleanup.retention.interval();
        let question = format!("{action} a cleanup of rows older than {age}");
        Ok(dialogue.confirm(&question)?.then_some(cleanup))
    }

    async fn new(
        session: &Session,
        facts: Facts,
        method: Method,
        admin: &Database,
        retention: Retention,
    ) -> Result<Self, Failure> {
        let is_installed = match method {
            Method::Kit => {
                let mut found = CleanupParts::read(session, &[&facts.schema]).await?;
                let parts = found.remove(&facts.schema).unwrap_or_default();
                // The printed job calls the routines in the schema of the outbox.
                parts.is_installed() && parts.missing().is_empty() && parts.routine_schema.is_none()
            }
            Method::Recipe { .. } => facts.has_recipe,
        };
        Ok(Self {
            retention,
            facts,
            method,
            is_installed,
            admin: admin.clone(),
        })
    }

    /// Reads the facts again after the installation, which gives a new table its owner.
    pub(super) async fn refresh(&mut self, session: &Session) -> Result<(), Failure> {
        let table = TableName::new(&self.facts.schema, &self.facts.table);
        self.facts = Facts::read(session, Some(table)).await?;
        Ok(())
    }

    /// Whether `init` has to run `sql/cleanup.sql`.
    pub(super) fn needs_installation(&self) -> bool {
        self.method == Method::Kit && !self.is_installed
    }

    pub(super) fn is_installed(&self) -> bool {
        self.is_installed
    }

    /// The statements that are still to be run, without the last semicolon.
    pub(super) fn statements(&self) -> Option<String> {
        if !self.needs_installation() {
            return None;
        }
        let sql = installation(&self.facts.schema_sql);
        Some(sql.trim_end().trim_end_matches(';').to_owned())
    }

    /// Runs [`Cleanup::statements`] for a table that exists.
    pub(super) async fn install(
        &self,
        session: &Session,
        dialogue: &Dialogue,
    ) -> Result<(), Failure> {
        let Some(sql) = self.statements() else {
            return Ok(());
        };
        let table = TableName::new(&self.facts.schema, &self.facts.table).quoted();
        LockWait::within_query_timeout(session)
            .run(session, "install the cleanup routines", &sql, &[table])
            .await?;
        dialogue.tell("installed cleanup routines");
        Ok(())
    }

    fn drops_partitions(&self) -> bool {
        self.method == Method::Kit && self.facts.has_daily_partitions
    }

    /// The filled-in recipe, and its limits.
    fn recipe(&self, time_column: &str, layout: Layout) -> String {
        let facts = &self.facts;
        let introduction = format!(
            "cleanup.sql does not fit table {}.{}, so init has installed no cleanup. Add this SQL to your \
             migrations, or run it as the table's owner:",
            facts.schema, facts.table
        );
        let limits = [
            format!("It deletes by the age in column {time_column} alone, whether or not a row was delivered."),
            "It creates no index. A large table needs one on that column.".to_owned(),
            "It records no cutoff. After a lost slot, a recovery therefore needs --force once the row of the last \
             delivered event is deleted, and a reconciliation needs reconcile.log.retention.ms."
                .to_owned(),
        ];
        let mut text = layout.paragraph(0, &introduction);
        text += &format!(
            "\n{}\n",
            filled_in_recipe(facts, time_column, self.retention)
        );
        text += &layout.paragraph(0, "This procedure has limits:");
        for limit in limits {
            text += &layout.item(2, &limit);
        }
        text + "\n"
    }

    /// The lines for pg_cron and for cron, with their explanations. A recipe precedes them.
    pub(super) fn schedule(&self) -> String {
        let schema = &self.facts.schema_sql;
        let age = self.retention.interval();
        let statement = if self.drops_partitions() {
            format!("SELECT {schema}.outbox_drop_partitions_older_than('{age}')")
        } else if self.method == Method::Kit {
            format!("CALL {schema}.outbox_delete_older_than('{age}')")
        } else {
            format!("CALL {}('{age}')", self.facts.recipe_procedure())
        };
        let instruction =
            "For pg_cron, an administrator first runs this in the database that has the extension";
        let mut steps = Step::statements(instruction, self.pg_cron_grants());
        steps.push(Step::sql(
            format!(
                "With pg_cron, run this as role {:?} in the database that has the extension",
                self.facts.job_role
            ),
            self.pg_cron_job(&statement),
        ));
        let url = address(&self.admin, Some(&self.facts.job_role));
        // cron ends a command at an unescaped %.
        let command = format!("psql -Xq {} -c {}", quoted(&url), quoted(&statement));
        steps.push(Step::shell_line(
            "Or add this line to a crontab, with the password in ~/.pgpass",
            format!("{HOURLY} {}", command.replace('%', "\\%")),
        ));
        let layout = Layout::stdout();
        let mut text = "\n".to_owned();
        if let Method::Recipe { time_column } = &self.method {
            text += &self.recipe(time_column, layout);
        }
        text += &layout.paragraph(0, "walpost deletes no rows. Once it has delivered the existing ones, schedule the cleanup.");
        text += &layout.steps(0, &steps);
        if self.drops_partitions() {
            text += &layout.paragraph(
                0,
                "The job creates no partitions, so also schedule outbox_create_partitions daily.",
            );
        }
        text
    }

    /// pg_cron lets only superusers use its schema, and its function for other databases.
    fn pg_cron_grants(&self) -> Vec<String> {
        if self.facts.is_superuser {
            return Vec::new();
        }
        let role = identifier(&self.facts.job_role);
        let mut grants = vec![format!("GRANT USAGE ON SCHEMA cron TO {role}")];
        if !self.facts.has_pg_cron {
            grants.push(format!(
                "GRANT EXECUTE ON FUNCTION cron.schedule_in_database TO {role}"
            ));
        }
        grants
    }

    /// The statement that makes pg_cron run `statement` every hour.
    fn pg_cron_job(&self, statement: &str) -> String {
        // pg_cron replaces a job of the same name, whatever its database.
        let name = format!(
            "{}.{}.{}",
            self.admin.dbname, self.facts.schema_sql, self.facts.table_sql
        );
        let arguments = [name.as_str(), HOURLY, statement].map(literal).join(", ");
        if self.facts.has_pg_cron {
            return format!("SELECT cron.schedule({arguments})");
        }
        format!(
            "SELECT cron.schedule_in_database({arguments}, {})",
            literal(&self.admin.dbname)
        )
    }
}

/// `sql/cleanup.sql` for the outbox in the quoted `schema`. The file names no schema, so this changes the search path
/// for the rest of the transaction.
pub(super) fn installation(schema: &str) -> String {
    format!("SET LOCAL search_path = {schema};\n{CLEANUP}")
}

/// `sql/recipe_cleanup.sql` for a table without a sent marker.
fn filled_in_recipe(facts: &Facts, time_column: &str, retention: Retention) -> String {
    let table = format!("{}.{}", facts.schema_sql, facts.table_sql);
    let call = format!(
        "{}(interval '{}')",
        facts.recipe_procedure(),
        retention.interval()
    );
    let values = [
        (
            "the three values under \"Fill in\"",
            "nothing; the values under \"Fill in\" are set".to_owned(),
        ),
        ("cleanup_your_outbox(interval '7 days')", call),
        ("'your_outbox'", literal(&table)),
        ("$$your_time$$", literal(&identifier(time_column))),
        ("$$your_marker IS NOT NULL$$", literal("true")),
    ];
    let mut sql = String::new();
    // One replacement for each line, so that a name is never taken for a placeholder.
    for line in RECIPE_CLEANUP.lines() {
        match values
            .iter()
            .find(|(placeholder, _)| line.contains(placeholder))
        {
            Some((placeholder, value)) => sql += &line.replace(placeholder, value),
            None => sql += line,
        }
        sql.push('\n');
    }
    sql
}

fn rejected(problem: &str) -> Failure {
    Failure::config(format!("nothing was changed: --cleanup {problem}")).step(
        Step::walpost_exactly(
            "Omit that option, and fill in the SQL that this prints",
            &["sql", "recipe_cleanup"],
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::{Facts, Method, Retention, filled_in_recipe};

    fn table(name: &str, timestamps: &[&str]) -> Facts {
        let columns = ["id", "aggregatetype", "aggregateid", "type", "payload"];
        Facts {
            schema: "public".to_owned(),
            schema_sql: "public".to_owned(),
            table: name.to_owned(),
            table_sql: name.to_owned(),
            exists: true,
            columns: columns
                .iter()
                .chain(timestamps)
                .map(ToString::to_string)
                .collect(),
            timestamp_columns: timestamps.iter().map(ToString::to_string).collect(),
            ..Facts::default()
        }
    }

    #[test]
    fn the_recipe_is_for_other_names_and_needs_the_time_of_the_insert() {
        assert_eq!(
            table("outbox", &["created_at"]).method().unwrap(),
            Method::Kit
        );
        for (name, timestamps, expected) in [
            ("shop_outbox", &["created_at"][..], "created_at"),
            ("outbox", &["due_at", "OccurredOn"][..], "OccurredOn"),
            ("events", &["timestamp", "date_created"][..], "date_created"),
        ] {
            let time_column = expected.to_owned();
            assert_eq!(
                table(name, timestamps).method().unwrap(),
                Method::Recipe { time_column }
            );
        }
        for (name, timestamp, problem) in [
            ("events", "due_at", "ADD created_at"),
            ("a\nb", "created_at", "control characters"),
            ("a$body$", "created_at", "$body$"),
            ("a$recipe$", "created_at", "$recipe$"),
        ] {
            let rejection = table(name, &[timestamp]).method().unwrap_err().diagnostic();
            assert!(rejection.to_string().contains(problem), "{rejection}");
        }
        let mut numeric = table("outbox", &[]);
        numeric.columns.push("created_at".to_owned());
        let rejection = numeric.method().unwrap_err().diagnostic();
        assert!(
            rejection.to_string().contains("ADD inserted_at"),
            "{rejection}"
        );
    }

    #[test]
    fn the_filled_in_recipe_has_no_placeholder() {
        let retention = Retention::parse("36h").unwrap();
        let sql = filled_in_recipe(&table("shop_outbox", &[]), "created", retention);
        assert!(
            sql.contains("CALL public.cleanup_shop_outbox(interval '36 hours')"),
            "{sql}"
        );
        assert!(
            !sql.contains("your_") && !sql.contains("three values"),
            "{sql}"
        );
    }

    #[test]
    fn a_retention_is_whole_days_or_hours() {
        for (text, interval) in [
            ("7d", "7 days"),
            ("2 weeks", "14 days"),
            ("24h", "1 day"),
            ("1d 12h", "36 hours"),
        ] {
            assert_eq!(Retention::parse(text).unwrap().interval(), interval);
        }
        for text in ["", "7", "0d", "-1d", "3m", "90m", "36501d", "7d'"] {
            assert!(Retention::parse(text).is_err(), "{text}");
        }
    }
}
