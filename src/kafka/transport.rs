//! The producer property `transport`, which librdkafka never gets.

use crate::config::KafkaProperties;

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
    /// The transport of a producer with these validated properties.
    pub(crate) fn of(producer: &KafkaProperties) -> Self {
        let name = producer.get("transport");
        name.and_then(Self::named).unwrap_or_default()
    }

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::error::{Class, Failure};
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
