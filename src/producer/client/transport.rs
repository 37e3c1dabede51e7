//! The client that sends records and runs transactions.

use crate::common::error::{Class, Failure};
use crate::config::KafkaProperties;
use crate::kafka::{Role, Settings, TransportKind};
use crate::producer::Producer;
use crate::producer::batching::{Batching, TransportSettings};

/// What sends a client's records. Topics are looked up by its librdkafka handle in either case.
pub(in crate::producer) enum Transport {
    /// That handle itself.
    Librdkafka,
    Batching(Batching),
}

/// The settings of the batching transport, if it is chosen. Fails if it does not support one.
pub(in crate::producer) fn batching_settings(
    settings: &Settings,
) -> Result<Option<TransportSettings>, Failure> {
    match settings.transport() {
        TransportKind::Librdkafka => Ok(None),
        TransportKind::Batching => TransportSettings::new(settings).map(Some),
    }
}

/// The settings of a librdkafka handle that sends no records, and so needs no producer id.
pub(in crate::producer) fn lookup_settings(settings: &Settings) -> Settings {
    let mut settings = settings.clone();
    for name in [
        "transactional.id",
        "enable.idempotence",
        "enable.gapless.guarantee",
        "message.timeout.ms",
        "linger.ms",
    ] {
        settings.unset(name);
    }
    settings
}

/// Checks a source's producer properties against its transport, offline. Key stores may be missing.
pub(crate) fn validate_transport(producer: &KafkaProperties) -> Result<(), Failure> {
    let settings = Settings::translate(producer, Role::Producer, "walpost")?;
    permanent_only(batching_settings(&settings).map(drop))
}

/// Ignores a failure that a retry or other credentials could resolve.
pub(super) fn permanent_only(outcome: Result<(), Failure>) -> Result<(), Failure> {
    match outcome.map_err(Failure::once_worked) {
        Err(failure) if failure.class() == Class::Config => Err(failure),
        _ => Ok(()),
    }
}

impl Producer {
    /// Closes the current batch, for a caller that will wait until every record is acknowledged.
    pub(crate) fn flush(&mut self) {
        if let Transport::Batching(_) = self.client.transport {
            // A producer without room flushes, also the records that still wait for a lookup.
            self.pause_until_acknowledged();
        }
        self.seal(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn properties(transport: &str, others: &[(&str, &str)]) -> KafkaProperties {
        let common = [
            ("bootstrap.servers", "localhost:1"),
            ("transport", transport),
        ];
        let pairs = common.into_iter().chain(others.iter().copied());
        KafkaProperties(
            pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        )
    }

    #[test]
    fn validation_names_a_setting_that_only_librdkafka_supports() {
        let level = [("compression.type", "lz4"), ("compression.lz4.level", "3")];
        validate_transport(&properties("librdkafka", &level)).unwrap();
        validate_transport(&properties("auto", &level)).unwrap();
        let failure = validate_transport(&properties("batching", &level)).unwrap_err();
        assert!(failure.to_string().contains("compression.lz4.level"));
    }

    #[test]
    fn validation_needs_no_key_store() {
        let tls = [
            ("security.protocol", "SSL"),
            ("ssl.truststore.location", "/nonexistent/trust.pem"),
        ];
        validate_transport(&properties("batching", &tls)).unwrap();
    }
}
