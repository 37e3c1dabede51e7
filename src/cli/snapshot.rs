//! The arguments of `snapshot`.

use std::path::PathBuf;

use clap::Args;

use super::{ListenerOptions, OutputFormat};
use crate::config::syntax::key_list::DEFAULT_MAX_DELETES;

pub(super) const CODES: &str = "\
Exit codes:
  0  the request is stored; with --wait or --keys, the snapshots are complete
  2  the file, the request, the keys, the URL or the credentials are wrong
  3  some tables were refused; with --wait or --keys, a snapshot has failed or was stopped;
     more keys have no row than --max-deletes allows, or a key has no partition
  5  walpost is unreachable, or does not stream the connector";

#[derive(Debug, Args)]
pub(crate) struct Snapshot {
    /// Connector file, whose listener is asked, or connector name.
    pub(super) connector: String,
    /// A regular expression for schema.table. Repeat it for more. Without it, the snapshots are listed.
    #[arg(long = "table", value_name = "TABLE")]
    pub(super) tables: Vec<String>,
    /// Only the rows that meet this SQL condition.
    #[arg(long = "where", value_name = "SQL", requires = "tables")]
    pub(super) condition: Option<String>,
    /// Only the keys in this CSV or JSON file, of one table. A key without a row gets a delete. Implies --wait.
    #[arg(long, value_name = "FILE", requires = "tables", conflicts_with_all = ["condition", "stop"])]
    pub(super) keys: Option<PathBuf>,
    /// The most deletes that --keys may publish.
    #[arg(long, value_name = "N", requires = "keys", default_value_t = DEFAULT_MAX_DELETES)]
    pub(super) max_deletes: u64,
    /// Wait until Kafka has the rows. Without --table, wait for the initial snapshot and all others.
    #[arg(long)]
    pub(super) wait: bool,
    /// Stop the snapshots of these tables, or without --table of all.
    #[arg(long, conflicts_with_all = ["wait", "condition"])]
    pub(super) stop: bool,
    #[command(flatten)]
    pub(super) listener: ListenerOptions,
    /// Output format.
    #[arg(long, default_value = "text")]
    pub(super) format: OutputFormat,
}
