//! The command line: its arguments here, their dispatch in `dispatch`, and the commands that run
//! once in [`commands`].

pub(crate) mod commands;
mod delivery;
mod dispatch;
mod dry_run;
mod help;
mod manual;
#[cfg(test)]
mod message_tests;
mod report;
mod snapshot;

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

use crate::cli::commands::init::{self, InitRequest};
use crate::cli::commands::{LetterFilter, OffsetArgument};
use crate::common::decoding::variable_text;
use crate::common::text::UNIX_EPOCH_UTC;
use crate::config::LoadRequest;
use crate::observability::LogFormat;
use crate::reconcile::{ReconcileRequest, Since};

pub use dispatch::main;

const EXIT_CODES: &str = "\
Exit codes:
  0  success, or clean shutdown
  1  internal error: please report it
  2  configuration: an invalid property, or a missing permission or object
  3  gap: rows may already be missing; the message describes the recovery
  4  poison: an event cannot be published or applied
  5  unavailable: `run` exceeded errors.max.retries or errors.retry.timeout,
     or another command cannot connect";

const RECONCILE_CODES: &str = "\
Exit codes:
  0  no difference, or all repaired
  1  internal error: please report it
  2  configuration error, or another run with this name is in progress
  3  differences found
  5  a database or Kafka is unreachable";

const STATUS_CODES: &str = "\
Exit codes:
  0  all is well; with --wait, the connectors are ready
  2  the file, the URL or the credentials are wrong, or that walpost does not run the connector
  3  a connector has failed, is stalled, waiting or paused, or needs attention; with --wait, it is not ready
  5  walpost is unreachable";

const RESTART_CODES: &str = "\
Exit codes:
  0  the connector runs again, or stands by because another process has its slot
  2  the file, the URL or the credentials are wrong, the listener is read-only, or that walpost does
     not run the connector
  3  the connector has failed again, is paused or stopped, or does not run again within 60 s
  5  walpost is unreachable, or has exited";

const EXAMPLES: &str = "\
Examples:
  walpost init                                    generate a connector file for an outbox
  walpost init --change-events --table TABLE      generate one for change events
  walpost validate orders.json                    validate it offline
  walpost check -w worker.properties orders.json  check it against Postgres and Kafka
  walpost preview orders.json                     print the records of ten rows
  walpost shadow --for 10m orders.json            compare with the live connector
  walpost run -w worker.properties orders.json    run it
  walpost status orders.json                      show whether it needs attention
  walpost offsets show orders.json                show the stored offset
  walpost verify orders.json                      check that recent rows are in Kafka
  walpost dlq list orders.json                    list dead-letter records
  walpost config | less                           list all properties";

const COMPLETIONS: &str = "\
Examples:
  walpost completions bash > /usr/share/bash-completion/completions/walpost
  walpost completions zsh > \"${fpath[1]}/_walpost\"
  walpost completions fish > ~/.config/fish/completions/walpost.fish";

/// Publishes outbox rows or change events from Postgres to Kafka, and applies them to Postgres as a sink.
///
/// walpost reads a connector file as Kafka Connect and Debezium read it. By default, it publishes each
/// row of an outbox table as Debezium's Outbox Event Router would. With change.events=true, it publishes
/// the inserts, updates and deletes of ordinary tables as Debezium's change events. A sink connector
/// consumes topics, and applies each event to a Postgres database exactly once.
#[derive(Debug, Parser)]
#[command(version, long_version = long_version(), after_help = EXAMPLES, after_long_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"))]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) logging: Logging,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// What `--version` prints: the version, the Kafka client's build, and the commit if `build.rs` knows it.
fn long_version() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let client = crate::producer::client_build();
        let commit = option_env!("WALPOST_COMMIT").filter(|commit| !commit.is_empty());
        let commit = commit.map_or(String::new(), |commit| format!("\ncommit {commit}"));
        format!("{}\n{client}{commit}", env!("CARGO_PKG_VERSION"))
    });
    &TEXT
}

/// How to log. Logs go to standard error.
#[derive(Debug, Clone, Args)]
pub(crate) struct Logging {
    /// Log from this level on: error, warn, info, debug or trace. WALPOST_LOG overrides it.
    #[arg(
        long,
        global = true,
        value_name = "LEVEL",
        help_heading = "Logging",
        hide_possible_values = true
    )]
    pub(crate) log_level: Option<Level>,
    /// Log as text or json. Only `run` logs without one of these options.
    #[arg(
        long,
        global = true,
        value_name = "FORMAT",
        help_heading = "Logging",
        hide_possible_values = true
    )]
    pub(crate) log_format: Option<LogFormat>,
}

/// A log level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Level {
    /// Failures, including skipped events.
    Error,
    /// Conditions that need attention.
    Warn,
    /// Normal operation.
    Info,
    /// Diagnostic detail.
    Debug,
    /// Everything.
    Trace,
}

impl Logging {
    /// The level as the log filter spells it.
    pub(crate) fn level(&self) -> Option<&'static str> {
        Some(match self.log_level? {
            Level::Error => "error",
            Level::Warn => "warn",
            Level::Info => "info",
            Level::Debug => "debug",
            Level::Trace => "trace",
        })
    }
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Inspect a database and generate a connector file.
    #[command(after_help = init::AFTER_HELP)]
    Init(Box<InitRequest>),
    /// Run connectors until stopped.
    ///
    /// SIGTERM, SIGINT and SIGHUP shut down gracefully: the current transaction is delivered and its offset
    /// stored. A second signal exits immediately. If one connector fails the others continue; the process
    /// exits when none is left.
    ///
    /// Without connector files it runs in cluster mode: it replaces Kafka Connect's distributed workers,
    /// runs the connectors in their config topic, and keeps running when they fail.
    #[command(after_help = EXIT_CODES)]
    Run {
        /// Keep the process running after an error has stopped its last connector.
        ///
        /// The process stays live and unready, and serves the status, the web UI and the metrics. The
        /// connector stays failed until you restart it or the process. At shutdown, the exit code is that of
        /// the failure. If the connector has not run yet, only a gap, a poison event or a hidden value keeps the
        /// process. The option has no effect in cluster mode.
        #[arg(long)]
        keep_running: bool,
        #[command(flatten)]
        files: Files,
    },
    /// Check the configuration against Postgres and Kafka, without changing anything.
    ///
    /// Checks the slot, publication, tables, permissions and stored offset. Reports what `run` would do,
    /// and a remedy for each problem.
    #[command(after_help = EXIT_CODES)]
    Check(FilesAndFormat),
    /// Show whether running connectors need attention.
    #[command(after_help = STATUS_CODES)]
    Status {
        /// Connector files, whose listener is asked about their connectors. With -w or --url, a connector's
        /// name also works. Without any, all connectors are shown.
        #[arg(value_name = "CONNECTOR")]
        connectors: Vec<String>,
        #[command(flatten)]
        listener: ListenerOptions,
        /// Wait up to this long, such as `60s`, until the connectors deliver an event that is written afterwards.
        ///
        /// The process need not listen yet. Exits with 0 once all connectors stream, even if one needs attention.
        /// A standby is not ready, and a failed connector ends the wait.
        #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
        wait: Option<Duration>,
        /// Output format.
        #[arg(long, default_value = "text")]
        format: OutputFormat,
    },
    /// Restart a connector of a running walpost.
    ///
    /// Restarts the connector and its tasks, and waits until it streams again. Files are not read again:
    /// after a change to a file, restart the process instead. An unfinished blocking snapshot starts over.
    #[command(after_help = RESTART_CODES)]
    Restart {
        /// Connector file, whose listener is asked, or connector name.
        connector: String,
        #[command(flatten)]
        listener: ListenerOptions,
    },
    /// Publish the rows of tables again while their change events keep flowing.
    ///
    /// Asks a running walpost to start, stop or list incremental snapshots.
    #[command(after_help = snapshot::CODES)]
    Snapshot(snapshot::Snapshot),
    /// Validate the configuration without connecting.
    ///
    /// Reports all problems at once. Placeholders are resolved, so the files and variables that they
    /// name must exist.
    #[command(after_help = help::VALIDATE_CODES)]
    Validate(FilesAndFormat),
    /// Print the records that rows would become.
    ///
    /// Reads the table only: it needs no Kafka, slot or replication privilege, and changes nothing.
    #[command(after_help = help::READ_CODES)]
    Preview(dry_run::Preview),
    /// Compare walpost's records with those of the live connector.
    ///
    /// Reads new events from a temporary slot and the live connector's records from Kafka, pairs them by
    /// event id, or by key for change events, and names the property that removes each difference. Changes
    /// nothing. Ctrl-C prints the report.
    #[command(after_help = dry_run::SHADOW_CODES)]
    Shadow(dry_run::Shadow),
    /// Show, set or reset a connector's offsets.
    #[command(after_help = help::OFFSETS_CODES)]
    Offsets {
        #[command(subcommand)]
        action: Offsets,
    },
    /// Close a gap: publish the rows that Kafka lacks, and store a new offset.
    ///
    /// For a stopped source whose slot is lost or ahead, after a failover or restore, and after a move to
    /// another cluster.
    #[command(after_help = delivery::RECOVER_CODES)]
    Recover(delivery::Recover),
    /// Compare outbox rows, or the tables of change events, with Kafka.
    ///
    /// Reports the missing events of an outbox, and the missing, stale and orphaned keys of change events.
    /// Safe under load: events in flight do not count as missing. Changes nothing without `--repair`.
    #[command(after_help = delivery::VERIFY_CODES)]
    Verify(delivery::Verify),
    /// Show how far an event, or each event of a key, has got: outbox, Kafka and sinks.
    ///
    /// Also finds an event whose row was cleaned up. Changes nothing.
    #[command(after_help = delivery::LOCATE_CODES)]
    Locate(delivery::Locate),
    /// Publish outbox rows again, with their ids and a `resend` header.
    ///
    /// Works with any outbox table, and changes no row. If the table has the SQL function `outbox_resend`,
    /// prefer that, because the slot orders its events. A compacted topic needs a stopped connector, and one
    /// id per key.
    #[command(after_help = delivery::RESEND_CODES)]
    Resend(delivery::Resend),
    /// List, show, replay or discard records in the dead-letter queue.
    ///
    /// Works while the connector runs.
    #[command(after_help = help::DLQ_CODES)]
    Dlq {
        #[command(subcommand)]
        action: Dlq,
    },
    /// Compare business rows, events and read model, and report differences.
    ///
    /// Safe under load: events in flight do not count as differences. Repairs nothing without
    /// `--repair`.
    #[command(after_help = RECONCILE_CODES)]
    Reconcile {
        #[command(flatten)]
        which: ReconcileOptions,
        /// Output format.
        #[arg(long, default_value = "text")]
        format: OutputFormat,
        /// Worker file, as for `run`.
        #[arg(short, long, value_name = "WORKER.properties")]
        worker: Option<PathBuf>,
        /// Connector files that set reconcile.business or, in cluster mode, connector names.
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Print the configuration reference.
    #[command(after_help = help::PRINT_CODES)]
    Config {
        /// Output format.
        #[arg(long, default_value = "md")]
        format: ReferenceFormat,
    },
    /// Print one of walpost's SQL files, such as outbox, inbox or cleanup.
    ///
    /// The file's header says what it requires, and which role must run it.
    #[command(after_help = help::with_example("walpost sql inbox | psql reports", help::PRINT_CODES))]
    Sql {
        /// The file's name, with or without `.sql`. Without it, the error lists the names.
        name: Option<String>,
    },
    /// Print a shell completion script.
    #[command(after_help = format!("{COMPLETIONS}\n\n{}", help::PRINT_CODES))]
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Write the man pages to a directory.
    #[command(hide = true)]
    ManPages {
        /// An existing directory.
        folder: PathBuf,
    },
    /// Query a health endpoint; exit with 0 on HTTP 200, otherwise 1.
    ///
    /// For container health checks, where there is no shell and no other HTTP client.
    #[command(hide = true)]
    Probe {
        /// For example http://127.0.0.1:8083/health/ready
        url: String,
    },
}

/// Which files to read.
#[derive(Debug, Clone, Args)]
pub(crate) struct Files {
    /// Worker file, in the format of connect-standalone or connect-distributed.
    ///
    /// Worker properties in the connector file override this file, which overrides CONNECT_*
    /// variables.
    #[arg(short, long, value_name = "WORKER.properties")]
    pub(crate) worker: Option<PathBuf>,
    /// Connector files: JSON as for Kafka Connect, or .properties.
    ///
    /// Without any, connectors are read from config.storage.topic (cluster mode).
    #[arg(value_name = "CONNECTOR")]
    pub(crate) connectors: Vec<PathBuf>,
}

/// Which files to read, and how to print the result.
#[derive(Debug, Args)]
pub(crate) struct FilesAndFormat {
    #[command(flatten)]
    pub(crate) files: Files,
    /// Output format.
    #[arg(long, default_value = "text")]
    pub(crate) format: OutputFormat,
}

/// How to find a running walpost.
#[derive(Debug, Args)]
pub(crate) struct ListenerOptions {
    /// Worker file, as for `run`.
    #[arg(short, long, value_name = "WORKER.properties")]
    pub(crate) worker: Option<PathBuf>,
    /// The listener of the running walpost [default: `WALPOST_URL`, `listeners` of the files, or
    /// http://localhost:8083]. With authentication, use http://user:password@host:8083.
    #[arg(long)]
    pub(crate) url: Option<String>,
}

/// The files of one connector.
#[derive(Debug, Clone, Args)]
pub(crate) struct OneFile {
    /// Worker file, as for `run`.
    #[arg(short, long, value_name = "WORKER.properties")]
    pub(crate) worker: Option<PathBuf>,
    /// Connector file or, in cluster mode, connector name.
    #[arg(value_name = "CONNECTOR")]
    pub(crate) connector: PathBuf,
}

/// Offset commands. Stop the connector before `set` and `reset`.
#[derive(Debug, Subcommand)]
pub(crate) enum Offsets {
    /// Show the stored offset, the slot's LSN and the server's LSN.
    #[command(after_help = help::OFFSETS_CODES)]
    Show {
        #[command(flatten)]
        file: OneFile,
        /// Output format.
        #[arg(long, default_value = "text")]
        format: OutputFormat,
    },
    /// Set the offset from which the next run resumes. Stop the connector first.
    ///
    /// Events before it are skipped. A source's slot cannot be rewound: by default, an LSN before its
    /// confirmed LSN stops the next run with exit code 3. A sink keeps its inbox, so a rewind applies
    /// nothing twice.
    #[command(after_help = help::with_example(
        "walpost offsets set orders.json 16/B374D848\n  walpost offsets set order-view.json outbox.event.order:0=42",
        help::OFFSETS_CODES,
    ))]
    Set {
        #[command(flatten)]
        file: OneFile,
        /// For a source, the end LSN of a commit, as `X/Y`. For a sink, `TOPIC[:PARTITION]=OFFSET`: the
        /// next record to apply, `earliest` or `latest`.
        #[arg(value_name = "OFFSET", required = true)]
        offsets: Vec<OffsetArgument>,
    },
    /// Delete the connector's offsets. Stop the connector first.
    ///
    /// A source resumes from its slot, if there is one. Events that the slot lacks are then no longer
    /// reported as a gap, and can be lost. For a sink this also deletes its inbox rows, so
    /// every event still in the topics is applied again.
    #[command(after_help = help::OFFSETS_CODES)]
    Reset {
        #[command(flatten)]
        file: OneFile,
        /// For a sink: delete nothing, and warn if its topics cannot rebuild the read model.
        #[arg(long)]
        dry_run: bool,
    },
    /// Take over the offsets of a renamed or retired connector. Stop it first.
    ///
    /// A sink gets the offsets and inbox rows of its old name. A source gets the offset and the slot of its
    /// old name or topic.prefix. The waiting events of tables that it does not publish are lost.
    #[command(after_help = help::with_example("walpost offsets adopt order-view.json --from orders", help::OFFSETS_CODES))]
    Adopt {
        #[command(flatten)]
        file: OneFile,
        /// The old name. If only a source's topic.prefix has changed, its present name.
        #[arg(long, value_name = "NAME")]
        from: String,
    },
}

/// What to do with dead letters.
#[derive(Debug, Subcommand)]
pub(crate) enum Dlq {
    /// List dead-letter records with time, origin, error and state, without payloads.
    #[command(after_help = help::READ_CODES)]
    List {
        #[command(flatten)]
        file: OneFile,
        #[command(flatten)]
        which: Which,
        /// Include replayed and discarded records.
        #[arg(long)]
        all: bool,
        /// Output format.
        #[arg(long, default_value = "text")]
        format: OutputFormat,
    },
    /// Show dead-letter records in full, including payloads.
    #[command(after_help = help::DLQ_CODES)]
    Show {
        #[command(flatten)]
        file: OneFile,
        #[command(flatten)]
        which: Which,
    },
    /// Replay dead-letter records in order, using the current configuration.
    ///
    /// A blocked key is released once it has no pending records. With
    /// errors.deadletterqueue.order=none, a replay can overwrite newer state.
    #[command(after_help = help::with_example("walpost dlq replay orders.json --key 4711", help::DLQ_CODES))]
    Replay {
        #[command(flatten)]
        file: OneFile,
        #[command(flatten)]
        which: Which,
        /// Select all pending records.
        #[arg(long, required_unless_present_any = CONDITIONS, conflicts_with_all = CONDITIONS)]
        all: bool,
    },
    /// Discard dead-letter records, so that they are never published.
    ///
    /// A blocked key is released once it has no pending records.
    #[command(after_help = help::with_example(
        "walpost dlq discard orders.json --id 0192f0c1-0000-7000-8000-000000000000",
        help::DLQ_CODES,
    ))]
    Discard {
        #[command(flatten)]
        file: OneFile,
        #[command(flatten)]
        which: Which,
        /// Select all pending records.
        #[arg(long, required_unless_present_any = CONDITIONS, conflicts_with_all = CONDITIONS)]
        all: bool,
    },
}

/// The options of [`Which`].
const CONDITIONS: [&str; 4] = ["id", "key", "since", "until"];

/// Which dead letters; with several conditions, those that meet all of them.
#[derive(Debug, Clone, Args)]
pub(crate) struct Which {
    /// The event with this id. Repeat it for more.
    #[arg(long, allow_negative_numbers = true)]
    id: Vec<String>,
    /// All events with this key (aggregate id). Repeat it for more.
    #[arg(long, allow_negative_numbers = true)]
    key: Vec<String>,
    /// Only records that failed at or after this time: `2026-01-31T12:00:00Z`, or `2h` for two hours ago.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<i64>,
    /// Only records that failed before this time.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    until: Option<i64>,
}

impl From<Which> for LetterFilter {
    fn from(which: Which) -> Self {
        Self {
            events: which.id,
            aggregates: which.key,
            since_ms: which.since,
            until_ms: which.until,
        }
    }
}

/// Milliseconds since the Unix epoch.
fn moment(text: &str) -> Result<i64, String> {
    let since_epoch = match humantime::parse_duration(text) {
        Ok(ago) => SystemTime::now()
            .checked_sub(ago)
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok()),
        Err(_) => parse_timestamp(text),
    };
    since_epoch
        .and_then(|since| i64::try_from(since.as_millis()).ok())
        .ok_or_else(|| {
            "expected a timestamp like 2026-01-31T12:00:00Z or a duration like 2h".to_owned()
        })
}

/// The time since the Unix epoch, from RFC 3339 or from what Postgres prints. Without an offset it is UTC.
fn parse_timestamp(text: &str) -> Option<Duration> {
    let pieces = Pieces::parse(text).ok()?;
    // No time zone database is linked, so a zone's name would be ignored.
    if pieces.time_zone_annotation().is_some() {
        return None;
    }
    let local = pieces.date().to_datetime(pieces.time()?);
    let offset = pieces.to_numeric_offset().unwrap_or(Offset::UTC);
    let since_epoch = local.duration_since(UNIX_EPOCH_UTC) - offset.duration_since(Offset::UTC);
    since_epoch.try_into().ok()
}

/// What to compare, and what to do about it.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReconcileOptions {
    /// Compare changes since this time: `2026-01-31T12:00:00Z`, or `2h` for two hours ago. Defaults to
    /// reconcile.window.ms.
    #[arg(long, value_name = "TIME", value_parser = moment, conflicts_with = "all")]
    since: Option<i64>,
    /// Compare all rows, regardless of age.
    #[arg(long)]
    all: bool,
    /// Run reconcile.repair.log for each MISSING_EVENT, or reconcile.repair.read for each MISMATCH_READ.
    #[arg(long, value_name = "SIDE")]
    repair: Vec<RepairSide>,
}

/// What can be repaired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RepairSide {
    /// Events that are missing.
    Log,
    /// The read model.
    Read,
}

impl From<ReconcileOptions> for ReconcileRequest {
    fn from(compared: ReconcileOptions) -> Self {
        Self {
            since: match compared.since {
                Some(moment) => Since::Moment(moment),
                None if compared.all => Since::Ever,
                None => Since::Window,
            },
            repair_log: compared.repair.contains(&RepairSide::Log),
            repair_read: compared.repair.contains(&RepairSide::Read),
            patient: false,
        }
    }
}

/// Form of a command's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Plain text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Form of the property reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReferenceFormat {
    /// Markdown, as in docs/configuration.md.
    Md,
    /// JSON, for programs.
    Json,
}

impl Files {
    /// What the loader is to read.
    pub(crate) fn request(&self) -> LoadRequest {
        request(self.worker.clone(), self.connectors.clone())
    }
}

impl OneFile {
    /// What the loader is to read.
    pub(crate) fn request(&self) -> LoadRequest {
        request(self.worker.clone(), vec![self.connector.clone()])
    }
}

/// What the loader is to read.
pub(crate) fn request(worker_file: Option<PathBuf>, connector_files: Vec<PathBuf>) -> LoadRequest {
    LoadRequest {
        worker_file,
        connector_files,
        environment: environment(),
    }
}

/// A variable whose name is not text cannot be named in a placeholder or be a property.
fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, variable_text(value))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split(' '))
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_moment_may_come_from_anywhere() {
        let noon = moment("2026-01-31T12:00:00Z");
        assert_eq!(noon, Ok(1_769_860_800_000));
        for same in [
            "2026-01-31 12:00:00",
            "2026-01-31 12:00:00+00",
            "2026-01-31T13:00:00+01:00",
            "2026-01-31 08:30:00.000-0330",
        ] {
            assert_eq!(moment(same), noon, "{same}");
        }
        assert_eq!(moment("9999-12-31T23:59:59Z"), Ok(253_402_300_799_000));
        for wrong in [
            "",
            "yesterday",
            "2026-01-31",
            "1969-12-31T23:59:59Z",
            "2026-01-31T12:00:00[Europe/Berlin]",
            "2026-01-31T12:00:00+1",
            "2026-01-31T12:00:00+x",
            "ˇ2026-01-31",
        ] {
            assert!(moment(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_documented_lines_parse() {
        for line in [
            "walpost run -w worker.properties a.json b.properties",
            "walpost run -w connect-distributed.properties",
            "walpost init",
            "walpost init --install --cleanup 7d",
            "walpost init --sample -y --url postgresql://db/shop -o folder",
            "walpost check a.json --log-level debug",
            "walpost validate a.json",
            "walpost offsets show a.json",
            "walpost offsets set -w w.properties a.json 16/B374D848",
            "walpost offsets set a.json t:0=5 t:1:earliest u=latest",
            "walpost offsets reset a.json",
            "walpost dlq list -w w.properties a.json --since 2h --format json",
            "walpost dlq show a.json --id 1 --id 2",
            "walpost dlq replay a.json --key 7 --until 2026-01-31T12:00:00Z",
            "walpost dlq discard a.json --all",
            "walpost dlq discard a.json --id -1 --key 7",
            "walpost status -w w.properties a.json b.json --url db:8083",
            "walpost reconcile -w w.properties a.json b.json --since 2h --format json",
            "walpost reconcile --all --repair log --repair read a.json",
            "walpost config --format json",
            "walpost completions zsh",
            "walpost --log-format json run a.json",
        ] {
            assert!(parse(line).is_ok(), "{line}");
        }
        for line in [
            "walpost",
            "walpost init --cleanup 7",
            "walpost init --owner app --change-events --table t",
            "walpost init --cleanup 7d --change-events --table t",
            "walpost offsets set a.json 12",
            "walpost offsets set a.json t:0",
            "walpost offsets set a.json t:x=1",
            "walpost dlq replay a.json",
            "walpost dlq discard a.json --all --id 1",
            "walpost dlq list a.json --since tomorrow",
            "walpost reconcile --all --since 2h a.json",
            "walpost reconcile --repair all a.json",
            "walpost reconcile --all",
            "walpost runn a",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn help_teaches_examples_and_exit_codes() {
        let help = Cli::command().render_long_help().to_string();
        assert!(help.contains("walpost validate orders.json"));
        assert!(help.contains("gap: rows may already be missing"));
    }
}
