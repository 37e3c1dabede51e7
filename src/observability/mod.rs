//! Logs, metrics, health and status: what an operator sees from outside.
//!
//! Owns: the log format, the names of all metrics, the verdicts "live" and
//! "ready". It is told through [`Telemetry`] and never asks: nothing here touches Postgres, Kafka
//! or the loop, so a probe answers at once whatever else is stuck. Never: a payload, a key, a
//! secret; no function here takes one.
//!
//! Lag uses the server's clock, and stall timers survive retries. So does an error, until delivery makes
//! progress or nothing is left to deliver. Standbys are ready, or a rolling update would deadlock.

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
pub(crate) use exposition::Format;
pub(crate) use familiar::Standing;
pub(crate) use health::{Health, summary};
pub(crate) use log_codes::log_fatal;
#[doc(hidden)] // public for the binary
pub use log_queue::{flush_log, queue_logs, write_log};
pub use loggers::{Logger, loggers, set_logger};
pub use logging::{LogFormat, init_logging};
pub(crate) use marking::{MarkProgress, MarkingStatus};
pub(crate) use marks::{
    ComparisonVerdict, LastComparison, MarkCause, MarkKind, MarkStatus, MarkedTable, RepairObstacle,
};
pub(crate) use metrics::render;
pub(crate) use obstacles::Obstacle;
pub(crate) use proof::{LossCause, LossCauseStatus, Proof, Unproven};
pub(crate) use recent::Activity;
pub use reports::{
    About, Awaited, Backlog, Direction, Progress, Queue, SAMPLE_INTERVAL, ServerHealth,
    SnapshotView, State, Trouble,
};
pub use source_board::Stage;
pub(crate) use stalls::Stall;
pub(crate) use status::{ConnectorStatus, DeadLetterStatus, ProcessStatus, Role};
pub use telemetry::{Telemetry, TopicCounter};

use clock::Now;
use telemetry::Reporter;

/// What the process shows of itself: its connectors and when it started. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Observability {
    process: Arc<Process>,
}

#[derive(Debug)]
struct Process {
    started: Instant,
    started_unix_us: i64,
    connectors: Mutex<Vec<Arc<Reporter>>>,
    /// See [`Observability::serves_cluster`].
    serves_cluster: AtomicBool,
}

impl Default for Observability {
    fn default() -> Self {
        Self::new()
    }
}

impl Observability {
    /// No connectors yet. The process counts as started now.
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

    /// The process knows its cluster's connectors and answers for all of them. From here on it is ready
    /// whatever they do: nobody could mend one that failed through a process that gets no requests.
    pub(crate) fn serves_cluster(&self) {
        self.process.serves_cluster.store(true, Ordering::Relaxed);
    }

    /// Makes the connector visible and returns the handle through which it reports.
    pub fn connector(&self, about: About) -> Telemetry {
        let reporter = Arc::new(Reporter::new(about, Now::read()));
        self.process
            .connectors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(Arc::clone(&reporter));
        Telemetry::new(reporter)
    }

    /// The connector that reports through `telemetry` is no longer to be seen.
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

    /// Whether connector `name` has its slot. Of those without one several may work at once.
    pub(crate) fn role(&self, name: &str) -> Option<Role> {
        let reporters = self.connectors();
        let own = reporters
            .iter()
            .find(|reporter| reporter.about.name == name)?;
        Some(if own.about.slot.is_some() {
            Role::of(own.board().current_state())
        } else {
            Role::None
        })
    }

    /// How often connector `name` has reported [`Telemetry::assigned`].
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
