//! Business rows, events and read model compared.

use std::time::Duration;

use super::{Database, KafkaProperties, Topics};
use crate::config::{Parameter, SqlType, Statement};

/// What `walpost reconcile` compares, and how.
#[derive(Debug, Clone)]
pub(crate) struct Reconciliation {
    /// `name`.
    pub(crate) name: String,
    /// The file it came from, for messages.
    pub(crate) origin: String,
    /// `database.*`: where the business rows and the outbox are.
    pub(crate) database: Database,
    /// `reconcile.business`.
    pub(crate) business: Query,
    /// `reconcile.log`.
    pub(crate) log: Option<Query>,
    /// `reconcile.log.retention.ms`.
    pub(crate) log_retention: Option<Duration>,
    /// `reconcile.row.security`.
    pub(crate) row_security: bool,
    /// `reconcile.repair.log`.
    pub(crate) repair_log: Option<Statement>,
    /// `reconcile.read` and all that only it needs.
    pub(crate) read: Option<ReadModel>,
    /// `reconcile.window.ms`.
    pub(crate) window: Duration,
    /// `reconcile.wait.ms`.
    pub(crate) wait: Duration,
    /// `reconcile.interval.ms`.
    pub(crate) interval: Duration,
    /// `reconcile.all.interval.ms`.
    pub(crate) all_interval: Option<Duration>,
    /// `reconcile.keep.ms`.
    pub(crate) keep: Duration,
}

impl Reconciliation {
    /// The queries that the source answers.
    pub(crate) fn at_source(&self) -> Vec<&Query> {
        std::iter::once(&self.business).chain(&self.log).collect()
    }
}

/// The read side, and the way to it.
#[derive(Debug, Clone)]
pub(crate) struct ReadModel {
    /// `reconcile.read`.
    pub(crate) query: Query,
    /// `reconcile.repair.read`.
    pub(crate) repair: Option<Statement>,
    /// `connection.*`.
    pub(crate) database: Database,
    /// `slot.name`: the slot that events are published from.
    pub(crate) slot: String,
    /// `topics` or `topics.regex`: where they are published to.
    pub(crate) topics: Topics,
    /// Properties of the consumer that applies them, `group.id` included.
    pub(crate) consumer: KafkaProperties,
}

/// A query of the operator's for keys, versions and states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Query {
    /// The property that has it, for messages.
    pub(crate) property: &'static str,
    /// Its text, without a semicolon at the end.
    pub(crate) text: String,
}

impl Query {
    /// What it may name.
    pub(crate) const SINCE: Parameter = Parameter {
        name: "since",
        sql_type: SqlType::Timestamptz,
    };
}
