//! The credentials for Kafka and the read model's database, shared by a sink's tasks and background
//! jobs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::error::Failure;
use crate::config::{Definition, SinkConnector};
use crate::outbound::credentials::{CredentialSource, Credentials};

/// The current credentials, and whether each server has ever accepted a connection.
#[derive(Clone)]
pub(super) struct SinkCredentials {
    source: Arc<CredentialSource>,
    /// The credentials last applied to the sink's configuration.
    current: Credentials,
    pub(super) postgres: AuthenticatedOnce,
    pub(super) kafka: AuthenticatedOnce,
}

impl SinkCredentials {
    pub(super) fn new(definition: Definition, sink: &SinkConnector) -> Self {
        let current = Credentials::of_sink(sink);
        Self {
            source: CredentialSource::new(definition, current.clone()),
            current,
            postgres: AuthenticatedOnce::default(),
            kafka: AuthenticatedOnce::default(),
        }
    }

    /// Updates `sink` with the current credentials and addresses from the configuration files.
    /// Returns whether they have changed.
    pub(super) fn refresh(&mut self, sink: &mut Arc<SinkConnector>) -> bool {
        let now = self.source.now();
        if now == self.current {
            return false;
        }
        now.apply_to_sink(sink);
        self.current = now;
        true
    }
}

/// Whether a server has ever authenticated the sink. After that, an authentication failure suggests
/// a credential rotation rather than a configuration mistake, and is retried.
#[derive(Debug, Clone, Default)]
pub(super) struct AuthenticatedOnce(Arc<AtomicBool>);

impl AuthenticatedOnce {
    pub(super) fn record_success(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// Makes an authentication failure retriable once a connection has succeeded.
    pub(super) fn reclassify(&self, failure: Failure) -> Failure {
        if self.0.load(Ordering::Acquire) {
            failure.once_worked()
        } else {
            failure
        }
    }

    /// Records a successful connection attempt, or passes its failure through [`Self::reclassify`].
    pub(super) fn record_attempt<T>(&self, result: Result<T, Failure>) -> Result<T, Failure> {
        result
            .inspect(|_| self.record_success())
            .map_err(|failure| self.reclassify(failure))
    }
}
