//! The registry of the connectors that report in this process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use super::clock::Now;
use super::reports::{About, Direction, State};
use super::status::actions::ActionLog;
use super::status::role::SlotRole;
use super::telemetry::{Reporter, Telemetry};
use crate::common::error::Class;
use crate::common::log::LogCode;

/// The registry of this process's connectors, from which metrics, health checks and `/status` are
/// derived. Clones share the registry.
#[derive(Debug, Clone)]
pub(crate) struct Observability {
    pub(super) process: Arc<Process>,
}

#[derive(Debug)]
pub(super) struct Process {
    pub(super) started: Instant,
    pub(super) started_unix_us: i64,
    connectors: Mutex<Vec<Arc<Reporter>>>,
    actions: ActionLog,
    /// Whether the worker answers REST requests for its whole cluster, which makes it always ready.
    pub(super) serves_cluster: AtomicBool,
}

impl Observability {
    /// Creates a registry without connectors. The uptime of the process counts from this call.
    pub(crate) fn new() -> Self {
        let now = Now::read();
        Self {
            process: Arc::new(Process {
                started: now.monotonic,
                started_unix_us: now.unix_us,
                connectors: Mutex::default(),
                actions: ActionLog::default(),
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
    pub(crate) fn connector(&self, about: About) -> Telemetry {
        let reporter = Arc::new(Reporter::new(about, Now::read()));
        self.process.connectors.lock().push(Arc::clone(&reporter));
        Telemetry::new(reporter)
    }

    /// Removes the connector that reports through `telemetry` from the metrics, health checks and
    /// status.
    pub(crate) fn forget(&self, telemetry: &Telemetry) {
        self.process
            .connectors
            .lock()
            .retain(|reporter| !Arc::ptr_eq(&telemetry.reporter, reporter));
    }

    pub(crate) fn actions(&self) -> &ActionLog {
        &self.process.actions
    }

    /// The topics to which connector `name` has written.
    pub(crate) fn topics(&self, name: &str) -> Vec<String> {
        let reporters = self.connectors();
        let own = reporters
            .iter()
            .filter(|reporter| reporter.about.name == name);
        own.flat_map(|reporter| reporter.topics.lock().keys().cloned().collect::<Vec<_>>())
            .collect()
    }

    /// Whether connector `name` holds its replication slot in this process; `None` if the name is
    /// unknown. A sink has the role [`SlotRole::None`], because several processes run it at once.
    pub(crate) fn role(&self, name: &str) -> Option<SlotRole> {
        let own = self.reporter_of(name)?;
        Some(if own.about.slot.is_some() {
            SlotRole::of(own.board.lock().current_state())
        } else {
            SlotRole::None
        })
    }

    /// The class and the code of the error that has stopped connector `name`. They are known before its thread ends.
    pub(crate) fn failure(&self, name: &str) -> Option<(Class, LogCode)> {
        let own = self.reporter_of(name)?;
        let board = own.board.lock();
        match board.current_state() {
            State::Stopped { class, .. } => class.map(|class| (class, board.error_code)),
            _ => None,
        }
    }

    /// Whether connector `name` has got past its start since it was added, if only as a standby.
    pub(crate) fn has_run(&self, name: &str) -> bool {
        self.connectors()
            .iter()
            .any(|reporter| reporter.about.name == name && reporter.board.lock().has_run)
    }

    /// Whether connector `name` could miss an event that is committed now. A wait for a table does
    /// not count, because a client may run its migrations only once the task is running.
    pub(crate) fn awaits_slot(&self, name: &str) -> bool {
        // A connector is briefly unknown while its configuration is replaced.
        self.reporter_of(name).is_none_or(|own| {
            let source = &own.board.lock().source;
            own.about.direction == Direction::Source
                && !source.is_capturing
                && !source.waits_for_table()
        })
    }

    /// How often connector `name` has taken on work through a consumer group rebalance or a
    /// reconciliation run.
    pub(crate) fn assignments(&self, name: &str) -> u64 {
        self.reporter_of(name)
            .map_or(0, |reporter| reporter.assignments.load(Ordering::Relaxed))
    }

    fn reporter_of(&self, name: &str) -> Option<Arc<Reporter>> {
        self.connectors()
            .into_iter()
            .find(|reporter| reporter.about.name == name)
    }

    pub(super) fn connectors(&self) -> Vec<Arc<Reporter>> {
        self.process.connectors.lock().clone()
    }
}
