//! What the logins of a source are made of.

use std::sync::Arc;
use std::time::Duration;

use crate::access::{self, Files};
use crate::config::{
    Config, Connector, Converters, Database, KafkaProperties, SourceConnector, Worker,
};

/// How often a login that does not work is compared with the configured one.
pub(super) const LOOK: Duration = Duration::from_millis(500);

/// All that logins are made of.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Logins {
    pub(super) database: Database,
    pub(super) producer: KafkaProperties,
    pub(super) client: KafkaProperties,
    converters: Converters,
    files: Files,
}

impl Logins {
    pub(super) fn of(worker: &Worker, connector: &SourceConnector) -> Self {
        let (database, producer) = (
            connector.database.clone(),
            connector.delivery.producer.clone(),
        );
        let client = worker.client.clone();
        Self {
            files: Files::named_by(&database, [&producer, &client]),
            database,
            producer,
            client,
            converters: connector.routing.converters.clone(),
        }
    }

    /// Has worker and connector take these logins.
    pub(super) fn apply(&self, worker: &mut Arc<Worker>, connector: &mut Arc<SourceConnector>) {
        Arc::make_mut(worker).client = self.client.clone();
        let connector = Arc::make_mut(connector);
        connector.database = self.database.clone();
        connector.routing.converters.renew_access(&self.converters);
        connector.delivery.producer = self.producer.clone();
    }
}

impl access::Logins for Logins {
    fn of(config: &Config) -> Option<Self> {
        match &config.connectors[..] {
            [Connector::Source(connector)] => Some(Self::of(&config.worker, connector)),
            _ => None,
        }
    }
}

/// The way in of a source.
pub(super) type Access = access::Access<Logins>;

impl Access {
    /// How to reach the server that an attempt has chosen.
    pub(super) fn database(&self, chosen: &Database) -> Database {
        Database {
            hosts: chosen.hosts.clone(),
            ..self.now().database
        }
    }

    /// Resolves when the logins are others than `used`.
    pub(super) async fn change(&self, used: &Logins) {
        loop {
            tokio::time::sleep(LOOK).await;
            if self.now() != *used {
                return;
            }
        }
    }
}
