//! The way into Kafka and the read model's database, shared by the tasks of a sink and what goes on beside
//! them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::config::{Definition, SinkConnector};
use crate::credentials::{CredentialSource, Credentials};
use crate::error::Failure;

/// The logins, and who has ever let us in.
#[derive(Clone)]
pub(super) struct Access {
    source: Arc<CredentialSource>,
    /// Those that were given out last.
    used: Credentials,
    pub(super) postgres: Door,
    pub(super) kafka: Door,
}

impl Access {
    pub(super) fn new(definition: Definition, sink: &SinkConnector) -> Self {
        let used = Credentials::of_sink(sink);
        Self {
            source: CredentialSource::new(definition, used.clone()),
            used,
            postgres: Door::default(),
            kafka: Door::default(),
        }
    }

    /// Gives `sink` the logins and the addresses that the operator's files say by now. Returns whether
    /// there are others.
    pub(super) fn refresh(&mut self, sink: &mut Arc<SinkConnector>) -> bool {
        let now = self.source.now();
        if now == self.used {
            return false;
        }
        now.apply_to_sink(sink);
        self.used = now;
        true
    }
}

/// Whether a server has ever let us in. Once it has, a refused login is no mistake in the file any more,
/// and passes.
#[derive(Debug, Clone, Default)]
pub(super) struct Door(Arc<AtomicBool>);

impl Door {
    pub(super) fn opened(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// What a failure means to somebody who stands there.
    pub(super) fn judge(&self, failure: Failure) -> Failure {
        match self.0.load(Ordering::Acquire) {
            true => failure.once_worked(),
            false => failure,
        }
    }

    /// What became of an attempt to get in.
    pub(super) fn tried<T>(&self, entered: Result<T, Failure>) -> Result<T, Failure> {
        entered
            .inspect(|_| self.opened())
            .map_err(|failure| self.judge(failure))
    }
}
