//! Business rows, events and read model compared.

use std::time::Duration;

use super::{Database, KafkaProperties, Topics};
use crate::config::{Parameter, SqlType, Statement};

/// What `walpost reconcile` compares, and how.
#[derive(Debug, Clone)]
pub struct Reconciliation {
    /// `name`.
    pub name: String,
    /// The file it came from, for messages.
    pub origin: String,
    /// `database.*`: where the business rows and the outbox are.
    pub database: Database,
    /// `reconcile.business`.
    pub business: Query,
    /// `reconcile.log`.
    pub log: Option<Query>,
    /// `reconcile.log.retention.ms`.
    pub log_retention: Option<Duration>,
    /// `reconcile.row.security`.
    pub row_security: bool,
    /// `reconcile.repair.log`.
    pub repair_log: Option<Statement>,
    /// `reconcile.read` and all that only it needs.
    pub read: Option<ReadModel>,
    /// `reconcile.window.ms`.
    pub window: Duration,
    /// `reconcile.wait.ms`.
    pub wait: Duration,
    /// `reconcile.interval.ms`.
    pub interval: Duration,
    /// `reconcile.all.interval.ms`.
    pub all_interval: Option<Duration>,
    /// `reconcile.keep.ms`.
    pub keep: Duration,
}

impl Reconciliation {
    /// The queries that the source answers.
    pub fn at_source(&self) -> Vec<&Query> {
        std::iter::once(&self.business).chain(&self.log).collect()
    }
}

/// The read side, and the way to it.
#[derive(Debug, Clone)]
pub struct ReadModel {
    /// `reconcile.read`.
    pub query: Query,
    /// `reconcile.repair.read`.
    pub repair: Option<Statement>,
    /// `connection.*`.
    pub database: Database,
    /// `slot.name`: the slot that events are published from.
    pub slot: String,
    /// `topics` or `topics.regex`: where they are published to.
    pub topics: Topics,
    /// Properties of the consumer that applies them, `group.id` included.
    pub consumer: KafkaProperties,
}

/// A query of the operator's for keys, versions and states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    /// The property that has it, for messages.
    pub property: &'static str,
    /// Its text, without a semicolon at the end.
    pub text: String,
}

impl Query {
    /// What it may name.
    pub const SINCE: Parameter = Parameter {
        name: "since",
        sql_type: SqlType::Timestamptz,
    };
}
