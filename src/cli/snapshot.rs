//! The arguments of `snapshot`.

use clap::Args;

pub(super) const CODES: &str = "\
Exit codes:
  0  the request is stored; with --wait, the snapshots are complete
  2  the request, the URL or the credentials are wrong
  3  some tables were refused; with --wait, a snapshot has failed or was stopped
  5  walpost is unreachable, or does not stream the connector";

#[derive(Debug, Args)]
pub(crate) struct Snapshot {
    /// The name of the connector.
    pub(super) connector: String,
    /// A regular expression for schema.table. Repeat it for more. Without it, the snapshots are listed.
    #[arg(long = "table", value_name = "TABLE")]
    pub(super) tables: Vec<String>,
    /// Only the rows that meet this SQL condition.
    #[arg(long = "where", value_name = "SQL", requires = "tables")]
    pub(super) condition: Option<String>,
    /// Wait until Kafka has the rows.
    #[arg(long, requires = "tables")]
    pub(super) wait: bool,
    /// Stop the snapshots of these tables, or without --table of all.
    #[arg(long, conflicts_with_all = ["wait", "condition"])]
    pub(super) stop: bool,
    /// The listener of a running walpost. With authentication, use http://user:password@host:8083.
    #[arg(long, default_value = "http://localhost:8083")]
    pub(super) url: String,
}
