//! `walpost validate`: everything that can be checked offline.

use crate::config::{
    Config, Connector, KafkaProperties, LoadRequest, Loaded, Notice, OffsetStorage, Problem, load,
};
use crate::kafka::{Role, Settings};
use crate::producer::validate_transport;

#[derive(Clone, Copy)]
enum Client {
    /// It uses the transport that its properties name.
    SourceProducer,
    Librdkafka(Role),
}

/// Loads a configuration, and translates the settings of its Kafka clients without creating one.
///
/// # Errors
/// Every problem found, none of which shows a secret.
pub(crate) fn validate(request: &LoadRequest) -> Result<Loaded, Vec<Problem>> {
    let loaded = load(request)?;
    let mut problems: Vec<Problem> = Vec::new();
    for (origin, properties, client) in clients(&loaded.config) {
        let mut deferred = loaded.notices.iter().filter_map(Notice::deferred_property);
        if deferred.any(|name| properties.0.keys().any(|key| name.ends_with(key))) {
            continue;
        }
        let outcome = match client {
            Client::SourceProducer => validate_transport(properties),
            Client::Librdkafka(role) => Settings::translate(properties, role, "walpost").map(drop),
        };
        if let Err(failure) = outcome {
            let problem = Problem::of_failure(origin, &failure);
            // Clients inherit the worker's mistakes.
            if problems
                .iter()
                .all(|known| known.message() != problem.message())
            {
                problems.push(problem);
            }
        }
    }
    if problems.is_empty() {
        Ok(loaded)
    } else {
        Err(problems)
    }
}

/// The clients that `run` needs. Settings of other clients may be leftovers.
fn clients(config: &Config) -> Vec<(&str, &KafkaProperties, Client)> {
    let worker = (
        "worker",
        &config.worker.client,
        Client::Librdkafka(Role::Admin),
    );
    let has_offsets_topic = matches!(config.worker.offsets, OffsetStorage::Topic(_));
    let mut clients = Vec::from_iter(config.connectors.is_empty().then_some(worker));
    for connector in &config.connectors {
        let origin = connector.origin();
        match connector {
            Connector::Source(source) => {
                if has_offsets_topic && source.own_offset_topic.is_none() {
                    clients.push(worker);
                }
                clients.push((origin, &source.delivery.producer, Client::SourceProducer));
            }
            Connector::Sink(sink) => {
                clients.push((origin, &sink.consumer, Client::Librdkafka(Role::Consumer)));
                if sink.errors.letters_in_use().is_some() {
                    clients.push((origin, &sink.producer, Client::Librdkafka(Role::Producer)));
                }
            }
            Connector::Reconciliation(reconciliation) => {
                if let Some(read) = &reconciliation.read {
                    clients.push((origin, &read.consumer, Client::Librdkafka(Role::Consumer)));
                }
            }
        }
    }
    clients
}
