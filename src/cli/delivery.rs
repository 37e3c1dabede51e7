//! The arguments of `recover`, `verify`, `locate` and `resend`.

use std::path::PathBuf;

use crate::config::LoadRequest;
use crate::verify::outbox::Target;
use clap::Args;

use super::{ListenerOptions, OneFile, OutputFormat, moment};

pub(super) const RECOVER_CODES: &str = "\
Exit codes:
  0  recovered, or a dry run could proceed
  1  internal error: please report it
  2  configuration error, a missing privilege or ACL, or the connector is running
  3  no evidence that the gap can be closed; see --force
  4  poison: a row cannot be published
  5  Postgres or Kafka is unreachable";

pub(super) const VERIFY_CODES: &str = "\
Exit codes:
  0  nothing was found missing or different, or all was repaired; see the last line
  1  internal error: please report it
  2  configuration error, a missing privilege or ACL, or no table can be compared
  3  events are missing, topics differ from their tables, the slot has a gap, or --repair has
     overwritten a newer record or cannot publish existing rows that Kafka may lack
  4  Kafka has rejected an outbox event that --repair sent
  5  Postgres or Kafka is unreachable; with change events, also if the connector does not stream
     or is taking a snapshot";

pub(super) const LOCATE_CODES: &str = "\
Exit codes:
  0  the search has finished, whatever it has found
  1  internal error: please report it
  2  configuration error, or a missing privilege or ACL
  5  a database or Kafka is unreachable";

pub(super) const RESEND_CODES: &str = "\
Exit codes:
  0  all events were published
  1  internal error: please report it
  2  configuration error, or a missing privilege or ACL; or an id was refused, and nothing was published
  3  the slot has a gap, or a newer record of a compacted key has arrived meanwhile
  4  poison: a row cannot be published
  5  Postgres or Kafka is unreachable";

#[derive(Debug, Args)]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) file: OneFile,
    /// Report what would be published, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Also compare the rows since this time: `2026-01-31T12:00:00Z`, or `2h` for two hours ago. If
    /// the stored offset does not record the delivered rows, compare only those since this time.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub(crate) since: Option<i64>,
    /// Proceed although rows may have been deleted, and publish rows that Kafka may once have had.
    ///
    /// Undelivered logical messages and events of deleted rows are lost, unless the slot can still deliver them.
    #[arg(long)]
    pub(crate) force: bool,
    /// Output format.
    #[arg(long, default_value = "text")]
    pub(crate) format: OutputFormat,
}

#[derive(Debug, Args)]
pub(crate) struct Verify {
    #[command(flatten)]
    pub(crate) file: OneFile,
    /// Compare the outbox rows since this time: `2026-01-31T12:00:00Z`, or `2h` for two hours ago.
    /// Change events are always compared whole.
    #[arg(long, value_name = "TIME", value_parser = moment, default_value = "1h", conflicts_with = "all")]
    since: i64,
    /// Compare all rows, regardless of age.
    #[arg(long)]
    all: bool,
    /// Publish the missing outbox events, with a `resend` header. With change events, the running
    /// connector publishes the rows and deletes that the topics lack.
    #[arg(long)]
    pub(crate) repair: bool,
    /// Also repair the outbox events of a key whose order is unknown, unless their topic is compacted.
    #[arg(long, requires = "repair")]
    pub(crate) force: bool,
    /// Output format.
    #[arg(long, default_value = "text")]
    pub(crate) format: OutputFormat,
    #[command(flatten)]
    pub(crate) changes: VerifyChanges,
}

#[derive(Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Change events")]
pub(crate) struct VerifyChanges {
    /// Only the tables that match this regular expression for schema.table. Repeat it for more.
    #[arg(long = "table", value_name = "TABLE")]
    pub(crate) tables: Vec<String>,
    /// The most deletes that --repair may publish [default: 100].
    /// It also lets --repair replace records that could be another connector's.
    #[arg(long, value_name = "N", requires = "repair")]
    pub(crate) max_deletes: Option<u64>,
    /// For each table whose key has changed, publish a tombstone for each old key, and then a snapshot.
    /// Until the snapshot arrives, a consumer may see live rows deleted.
    /// A JDBC sink may stop or empty its table. If the consumers were migrated too, use --dismiss instead.
    #[arg(long, requires = "repair")]
    pub(crate) delete_old_keys: bool,
    /// Accept the topics as they are: clear every warning that Kafka may lack data or differs from the tables.
    /// Nothing is compared or repaired. With --table, clear only the warnings about those tables' topics.
    /// If walpost withholds snapshots after `offsets set`, check that your masks and filters still hide what
    /// they should. Then allow the snapshots with `--dismiss --table '.*'`.
    #[arg(long, conflicts_with = "repair", help_heading = None)]
    pub(crate) dismiss: bool,
    /// The listener of the running walpost, for a repair and to clear its warning [default: `WALPOST_URL`,
    /// or from `listeners`]. With authentication, use http://user:password@host:8083.
    #[arg(long, help_heading = None)]
    pub(crate) url: Option<String>,
}

impl VerifyChanges {
    pub(crate) fn needs_change_events(&self) -> bool {
        !self.tables.is_empty() || self.max_deletes.is_some() || self.delete_old_keys
    }
}

impl Verify {
    /// `None` compares all rows.
    pub(crate) fn since_ms(&self) -> Option<i64> {
        (!self.all).then_some(self.since)
    }
}

#[derive(Debug, Args)]
pub(crate) struct Locate {
    /// The event with this id.
    #[arg(
        long,
        required_unless_present = "key",
        conflicts_with = "key",
        allow_negative_numbers = true
    )]
    id: Option<String>,
    /// All events with this key (aggregate id).
    #[arg(long, allow_negative_numbers = true)]
    key: Option<String>,
    /// Also print the key, headers and value of each record.
    #[arg(long)]
    pub(crate) show_values: bool,
    /// Output format.
    #[arg(long, default_value = "text")]
    pub(crate) format: OutputFormat,
    #[command(flatten)]
    pub(crate) listener: ListenerOptions,
    /// The source's file, and the files of any sinks.
    #[arg(value_name = "CONNECTOR", required = true)]
    pub(crate) files: Vec<PathBuf>,
}

impl Locate {
    pub(crate) fn request(&self) -> LoadRequest {
        super::request(self.listener.worker.clone(), self.files.clone())
    }

    pub(crate) fn target(&self) -> Target {
        match &self.id {
            Some(id) => Target::Id(id.clone()),
            None => Target::Key(self.key.clone().unwrap_or_default()),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Resend {
    #[command(flatten)]
    pub(crate) file: OneFile,
    /// The event with this id. Repeat it for more.
    #[arg(long, required = true, allow_negative_numbers = true)]
    id: Vec<String>,
    /// Further ids, as in `walpost resend FILE --id 17 18 19`.
    // Positional, because an option with several values would consume a file that follows it.
    #[arg(value_name = "ID", allow_negative_numbers = true)]
    further_ids: Vec<String>,
    /// Output format.
    #[arg(long, default_value = "text")]
    pub(crate) format: OutputFormat,
}

impl Resend {
    pub(crate) fn ids(&self) -> Vec<String> {
        self.id.iter().chain(&self.further_ids).cloned().collect()
    }
}
