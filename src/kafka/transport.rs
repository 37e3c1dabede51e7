//! The producer property `transport`, which librdkafka never gets.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use crate::config::Delivery;

/// What a connector's configuration asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransportMode {
    /// librdkafka, because the property is unset and delivery is at least once.
    Default,
    Fixed(TransportKind),
    Auto,
}

impl TransportMode {
    pub(crate) fn of(delivery: &Delivery) -> Self {
        match delivery.producer.get("transport") {
            Some(name) => TransportKind::named(name).map_or(Self::Auto, Self::Fixed),
            None if delivery.exactly_once.is_some() => Self::Auto,
            None => Self::Default,
        }
    }
}

/// Which client sends a source's records. All other requests always use librdkafka.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TransportKind {
    /// One request per partition.
    #[default]
    Librdkafka,
    /// One request for all partitions of a broker.
    Batching,
}

impl TransportKind {
    pub(super) fn named(name: &str) -> Option<Self> {
        let all = [Self::Librdkafka, Self::Batching];
        all.into_iter().find(|kind| kind.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Librdkafka => "librdkafka",
            Self::Batching => "batching",
        }
    }
}

/// Why a connector with `auto` can no longer use the batching transport. Clones share their state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fallback(Arc<FallbackState>);

#[derive(Debug, Default)]
struct FallbackState {
    reason: OnceLock<String>,
    needs_restart: AtomicBool,
}

impl Fallback {
    pub(crate) fn reason(&self) -> Option<&str> {
        self.0.reason.get().map(String::as_str)
    }

    /// Makes later producers use librdkafka. Only the first reason is kept.
    pub(crate) fn require(&self, reason: &str) {
        self.0.reason.get_or_init(|| reason.to_owned());
    }

    /// As [`Fallback::require`], for a running transport that is about to fail its producer.
    pub(crate) fn require_restart(&self, reason: &str) {
        if self.0.reason.set(reason.to_owned()).is_ok() {
            self.0.needs_restart.store(true, Ordering::Release);
        }
    }

    /// Whether the fallback has failed a producer. It is true at most once.
    pub(crate) fn take_restart(&self) -> bool {
        self.0.needs_restart.swap(false, Ordering::AcqRel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::error::{Class, Failure};
    use crate::config::KafkaProperties;
    use crate::kafka::{Role, Settings};

    fn translate(transport: &str, role: Role) -> Result<Settings, Failure> {
        let pairs = [
            ("bootstrap.servers", "localhost:1"),
            ("transport", transport),
        ];
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Settings::translate(&KafkaProperties(pairs.into()), role, "test")
    }

    #[test]
    fn the_property_never_reaches_librdkafka() {
        for (role, expected) in [
            (Role::Producer, TransportKind::Batching),
            (Role::Consumer, TransportKind::Librdkafka),
            (Role::Admin, TransportKind::Librdkafka),
        ] {
            let settings = translate("batching", role).unwrap();
            assert_eq!(settings.transport(), expected);
            assert_eq!(settings.get("transport"), None);
        }
    }

    #[test]
    fn an_unknown_transport_is_a_configuration_error() {
        let failure = translate("java", Role::Producer).map(drop).unwrap_err();
        assert_eq!(failure.class(), Class::Config);
        assert!(failure.to_string().contains("librdkafka or batching"));
    }
}
