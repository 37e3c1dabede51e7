//! The options of `walpost init`.

use std::fmt;
use std::path::PathBuf;

use clap::{ArgGroup, Args};

use super::cleanup::Retention;
use super::polled::RelayOptions;

pub(crate) const AFTER_HELP: &str = "\
Examples:
  walpost init --url postgresql://postgres@db/shop --bootstrap-servers kafka:9092 --install
  walpost init --table public.outbox --topic orders --sent-value SENT
  walpost init --topic orders --computed 'json.value={\"eventId\":${id},\"data\":${payload}}'
  walpost init --change-events --table public.orders --table public.customers --install
  walpost init --print-sql | psql shop
  walpost init --for shop.json --url postgresql://postgres@db/shop

Exit codes:
  0  the file passes `check`, except that Kafka may be unreachable
  2  an option is missing, the records differ from the old relay's, or a reported step remains
  3  an earlier offset of the file's connector has a gap
  5  the database is unreachable, or --for cannot read or reset the offset";

/// Every prompt has an option. Without a terminal, missing options are reported instead.
// With a second paragraph in any option, clap would print three lines for each.
#[derive(Clone, Default, Args)]
#[command(group(ArgGroup::new("selection").args(["tables", "schemas"]).multiple(true)))]
pub(crate) struct InitRequest {
    /// Output file, by default named after the database; a directory with --sample.
    #[arg(short, long, value_name = "FILE")]
    pub(super) output: Option<PathBuf>,
    /// Do not prompt: accept the defaults and create missing objects.
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Overwrite files, except that of another connector on the same database.
    #[arg(long)]
    pub(super) force: bool,
    /// Generate a complete example: an outbox, a read model and a script.
    #[arg(long)]
    pub(super) sample: bool,
    /// Write no file, and create what this source connector lacks. Without a database option or variable, connect as
    /// the file does.
    #[arg(long = "for", value_name = "FILE", help_heading = "Existing file")]
    #[arg(conflicts_with_all = [
        "output", "force", "sample", "bootstrap_servers", "tables", "change_events", "schemas", "slot",
        "owner",
        "RelayOptions",
    ])]
    pub(super) for_file: Option<PathBuf>,
    /// Also drop the slot with its undelivered events and delete the offset, so that the next start
    /// publishes the existing rows. Asks first.
    #[arg(long, help_heading = "Existing file")]
    pub(super) start_over: bool,
    /// Add a table with hidden columns although another slot may read it.
    #[arg(long, requires = "for_file", help_heading = "Existing file")]
    pub(super) accept_other_readers: bool,
    /// libpq or JDBC URL [default: PGHOST, PGPORT, PGUSER and PGDATABASE]. As in psql, PGSSLMODE,
    /// PGSSLROOTCERT, PGCHANNELBINDING and PGREQUIREAUTH also apply to a libpq URL that lacks them.
    #[arg(long, value_name = "URL", help_heading = "Database")]
    pub(super) url: Option<String>,
    /// Database host, or Unix socket directory.
    #[arg(long, value_name = "HOST", help_heading = "Database")]
    pub(super) host: Option<String>,
    /// Database port.
    #[arg(long, value_name = "PORT", help_heading = "Database")]
    pub(super) port: Option<u16>,
    /// Role to connect as.
    #[arg(long, value_name = "ROLE", help_heading = "Database")]
    pub(super) user: Option<String>,
    /// Database name.
    #[arg(long, value_name = "DATABASE", help_heading = "Database")]
    pub(super) dbname: Option<String>,
    /// Variable with the password, now and at run time [default: PGPASSWORD]. Any other is saved
    /// in a file that only you can read.
    #[arg(long, value_name = "VARIABLE", help_heading = "Database")]
    pub(super) password_env: Option<String>,
    /// Kafka bootstrap servers.
    #[arg(long, value_name = "HOST:PORT,…", help_heading = "Kafka")]
    pub(super) bootstrap_servers: Option<String>,
    /// Worker file with the connection settings, as for `run`.
    #[arg(short, long, value_name = "WORKER.properties", help_heading = "Kafka")]
    pub(super) worker: Option<PathBuf>,
    /// The outbox, as `schema.table`. Repeatable with --change-events.
    #[arg(long = "table", value_name = "TABLE", help_heading = "Tables")]
    pub(super) tables: Vec<String>,
    /// Publish the changes of each --table and --schema, not an outbox.
    #[arg(long, requires = "selection", help_heading = "Tables")]
    #[arg(conflicts_with_all = ["sample", "RelayOptions"])]
    pub(super) change_events: bool,
    /// For --change-events, its present and future tables. Repeatable.
    #[arg(long = "schema", value_name = "NAME", help_heading = "Tables")]
    pub(super) schemas: Vec<String>,
    /// Leave out a `schema.table` or `schema.table.column`. Repeatable.
    #[arg(long = "exclude", value_name = "NAME", help_heading = "Tables")]
    pub(super) excluded: Vec<String>,
    /// Publish a column whose name suggests a credential. Repeatable.
    #[arg(
        long = "publish-column",
        value_name = "COLUMN",
        help_heading = "Tables"
    )]
    pub(super) published_columns: Vec<String>,
    /// Create what is missing: outbox, publication and a least-privilege role.
    #[arg(long, help_heading = "Database objects")]
    pub(super) install: bool,
    /// Role that owns and may write a new outbox [default: the database's owner].
    #[arg(
        long,
        value_name = "ROLE",
        conflicts_with = "change_events",
        help_heading = "Database objects"
    )]
    pub(super) owner: Option<String>,
    /// Print the SQL that --install or --for would run, and exit.
    #[arg(long, help_heading = "Database objects")]
    pub(super) print_sql: bool,
    /// Replication slot to take over or create.
    #[arg(long, value_name = "SLOT", help_heading = "Database objects")]
    pub(super) slot: Option<String>,
    /// Install cleanup.sql for rows older than AGE, such as `7d`, and print how to schedule it. Inserts wait
    /// while its index is built. For a table with other names, print the SQL instead.
    #[arg(long, value_name = "AGE", value_parser = Retention::parse)]
    #[arg(conflicts_with = "change_events", help_heading = "Database objects")]
    pub(super) cleanup: Option<Retention>,
    #[command(flatten)]
    pub(super) relay: RelayOptions,
    #[arg(skip = crate::cli::environment())]
    pub(super) environment: Vec<(String, String)>,
}

// The URL and the environment can contain passwords.
impl fmt::Debug for InitRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InitRequest").finish_non_exhaustive()
    }
}
