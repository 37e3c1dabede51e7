//! Logs, metrics, health checks and `/status`.
//!
//! Connectors report through [`Telemetry`], and receive no commands from this module. It never
//! waits for Postgres, Kafka or a connector, so a probe is answered even if they hang. No function
//! takes a payload, a key or a secret.
//!
//! Lag uses the clock of Postgres, and stall timers survive retries. So does an error, until
//! delivery makes progress or nothing is left to deliver. Standbys are ready, or a rolling update
//! would deadlock.

mod clock;
mod logs;
mod metrics;
mod process;
mod reports;
mod scrape;
mod sink_telemetry;
mod source_telemetry;
mod status;
mod telemetry;

pub(crate) use logs::console::{has_log_filter, init_console, print_error, print_run_error};
pub(crate) use logs::format::LogFormat;
pub(crate) use logs::loggers::{Logger, loggers, set_logger};
pub(crate) use logs::queue::flush_log;
pub(crate) use logs::subscriber::{init_logging, queue_logs};
pub(crate) use metrics::exposition::MetricsFormat;
pub(crate) use process::Observability;
pub(crate) use reports::{
    About, Awaited, Backlog, Direction, Progress, Queue, SAMPLE_INTERVAL, ServerHealth,
    SnapshotView, State, Trouble,
};
pub(crate) use scrape::familiar::ConnectStates;
pub(crate) use scrape::{StatusLevel, render};
pub(crate) use status::actions::{OperatorAction, RunningAction};
pub(crate) use status::change_events::{InitialLoad, SnapshotPhase, StreamingGuard, TableSnapshot};
pub(crate) use status::comparisons::{DeadLetterOutcomes, Recoveries, VerificationStatus};
pub(crate) use status::concerns::ConcernKind;
pub(crate) use status::document::{ConnectorStatus, DeadLetterStatus, ProcessStatus};
#[cfg(test)]
pub(crate) use status::examples::examples;
pub(crate) use status::health::{Health, readiness_summary};
pub(crate) use status::lasting::{describe_incident, warn_of_loss};
pub(crate) use status::marking::{MarkProgress, MarkingStatus};
pub(crate) use status::marks::{
    CHANGED_COLUMN_LIST, ComparisonVerdict, KEEP_EVENTS, LastComparison, MarkCause, MarkKind,
    MarkStatus, MarkedTable, REPEATS_EVENTS, RepairObstacle, UnusedPartitions,
    UnusedPartitionsStatus,
};
pub(crate) use status::problems::{Problem, ProblemKind, Severity};
pub(crate) use status::proof::{
    PossibleLossReport, PossibleLossStatus, UnverifiedReport, VerificationReport,
};
pub(crate) use status::recent::RecentActivity;
pub(crate) use status::reconciliation::ReconciliationScope;
pub(crate) use status::remedies::corrective_action;
pub(crate) use status::role::SlotRole;
pub(crate) use status::run::RunStatus;
pub(crate) use status::servers::Servers;
pub(crate) use status::source::TransportStatus;
pub(crate) use status::source_board::Stage;
pub(crate) use status::stalls::SinkStall;
pub(crate) use telemetry::{Telemetry, TopicCounter};
