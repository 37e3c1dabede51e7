//! Logs, metrics, health checks and `/status`.
//!
//! Connectors report through [`Telemetry`], and receive no commands from this module. It never
//! waits for Postgres, Kafka or a connector, so a probe is answered even if they hang. No function
//! takes a payload, a key or a secret.
//!
//! Lag uses the clock of Postgres, and stall timers survive retries. So does an error, until
//! delivery makes progress or nothing is left to deliver. Standbys are ready, or a rolling update
//! would deadlock.

mod board;
mod change_events;
mod clock;
mod comparisons;
mod concerns;
mod delays;
mod delivery_progress;
mod exposition;
mod familiar;
mod health;
mod history;
mod log_codes;
mod log_format;
mod log_queue;
mod log_targets;
mod loggers;
mod logging;
mod marking;
mod marks;
mod metrics;
mod obstacles;
mod process;
mod proof;
mod recent;
mod reconciliation;
mod remedies;
mod reports;
mod role;
mod series;
mod sink;
mod sink_telemetry;
mod source;
mod source_board;
mod source_telemetry;
mod stalls;
mod status;
mod telemetry;
mod unresolved;

pub(crate) use change_events::{InitialLoad, SnapshotPhase, StreamingGuard, TableSnapshot};
pub(crate) use comparisons::{Recoveries, VerificationStatus};
pub(crate) use concerns::{Concern, ConcernKind};
pub(crate) use exposition::MetricsFormat;
pub(crate) use familiar::ConnectStates;
pub(crate) use health::{Health, readiness_summary};
pub(crate) use log_codes::log_fatal;
pub use log_format::LogFormat;
#[doc(hidden)] // public for the binary
pub use log_queue::{flush_log, write_log};
pub use loggers::{Logger, loggers, set_logger};
pub use logging::init_logging;
#[doc(hidden)] // public for the binary
pub use logging::queue_logs;
pub(crate) use marking::{MarkProgress, MarkingStatus};
pub(crate) use marks::{
    ComparisonVerdict, LastComparison, MarkCause, MarkKind, MarkStatus, MarkedTable, RepairObstacle,
};
pub(crate) use metrics::{StatusLevel, render};
pub(crate) use obstacles::Obstacle;
pub use process::Observability;
pub(crate) use proof::{LossCause, LossCauseStatus, UnverifiedReport, VerificationReport};
pub(crate) use recent::RecentActivity;
pub(crate) use remedies::corrective_action;
pub use reports::{
    About, Awaited, Backlog, Direction, Progress, Queue, SAMPLE_INTERVAL, ServerHealth,
    SnapshotView, State, Trouble,
};
pub(crate) use role::SlotRole;
pub(crate) use source::TransportStatus;
pub use source_board::Stage;
pub(crate) use stalls::SinkStall;
pub(crate) use status::{ConnectorStatus, DeadLetterStatus, ProcessStatus};
pub use telemetry::{Telemetry, TopicCounter};
