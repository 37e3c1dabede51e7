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
mod proof;
mod recent;
mod reconciliation;
mod reports;
mod sink;
mod source_board;
mod source_metrics;
mod source_reports;
mod source_status;
mod stalls;
mod status;
mod telemetry;
mod unresolved;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

pub(crate) use change_events::{SnapshotPhase, StreamingGuard, TableSnapshot};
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
pub(crate) use metrics::render;
pub(crate) use obstacles::Obstacle;
pub(crate) use proof::{LossCause, LossCauseStatus, UnverifiedReport, VerificationReport};
pub(crate) use recent::RecentActivity;
pub use reports::{
    About, Awaited, Backlog, Direction, Progress, Queue, SAMPLE_INTERVAL, ServerHealth,
    SnapshotView, State, Trouble,
};
pub use source_board::Stage;
pub(crate) use stalls::SinkStall;
pub(crate) use status::{ConnectorStatus, DeadLetterStatus, ProcessStatus, SlotRole};
pub use telemetry::{Telemetry, TopicCounter};

use clock::Now;
use telemetry::Reporter;

/// The registry of this process's connectors, from which metrics, health checks and `/status` are
/// derived. Clones share the registry.
#[derive(Debug, Clone)]
pub struct Observability {
    process: Arc<Process>,
}

#[derive(Debug)]
struct Process {
    started: Instant,
    started_unix_us: i64,
    connectors: Mutex<Vec<Arc<Reporter>>>,
    /// Whether the worker answers REST requests for its whole cluster, which makes it always ready.
    serves_cluster: AtomicBool,
}

impl Default for Observability {
    fn default() -> Self {
        Self::new()
    }
}

impl Observability {
    /// Creates a registry without connectors. The uptime of the process counts from this call.
    pub fn new() -> Self {
        let now = Now::read();
        Self {
            process: Arc::new(Process {
                started: now.monotonic,
                started_unix_us: now.unix_us,
                connectors: Mutex::default(),
                serves_cluster: AtomicBool::new(false),
            }),
        }
    }

    /// Records that the worker answers REST requests for its whole cluster. It then stays ready
    /// even if connectors fail, because an operator needs the REST API to fix them.
    pub(crate) fn serves_cluster(&self) {
        self.process.serves_cluster.store(true, Ordering::Relaxed);
    }

    /// Adds a connector to the metrics, health checks and status, and returns the handle through
    /// which it reports.
    pub fn connector(&self, about: About) -> Telemetry {
        let reporter = Arc::new(Reporter::new(about, Now::read()));
        self.process
            .connectors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(Arc::clone(&reporter));
        Telemetry::new(reporter)
    }

    /// Removes the connector that reports through `telemetry` from the metrics, health checks and
    /// status.
    pub fn forget(&self, telemetry: &Telemetry) {
        self.process
            .connectors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|reporter| !telemetry.reports_as(reporter));
    }

    /// The topics to which connector `name` has written.
    pub fn topics(&self, name: &str) -> Vec<String> {
        let reporters = self.connectors();
        let own = reporters
            .iter()
            .filter(|reporter| reporter.about.name == name);
        own.flat_map(|reporter| reporter.topics().keys().cloned().collect::<Vec<_>>())
            .collect()
    }

    /// Whether connector `name` holds its replication slot in this process; `None` if the name is
    /// unknown. A sink has the role [`SlotRole::None`], because several processes run it at once.
    pub(crate) fn role(&self, name: &str) -> Option<SlotRole> {
        let reporters = self.connectors();
        let own = reporters
            .iter()
            .find(|reporter| reporter.about.name == name)?;
        Some(if own.about.slot.is_some() {
            SlotRole::of(own.board().current_state())
        } else {
            SlotRole::None
        })
    }

    /// How often connector `name` has taken on work through a consumer group rebalance or a
    /// reconciliation run.
    pub(crate) fn assignments(&self, name: &str) -> u64 {
        let reporters = self.connectors();
        let own = reporters
            .iter()
            .find(|reporter| reporter.about.name == name);
        own.map_or(0, |reporter| reporter.assignments.load(Ordering::Relaxed))
    }

    fn connectors(&self) -> Vec<Arc<Reporter>> {
        self.process
            .connectors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}
