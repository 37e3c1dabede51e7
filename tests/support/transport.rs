//! Selects the client that sends a source's records.

use super::connector::{Connector, Worker};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Transport {
    Librdkafka,
    Batching,
}

impl Transport {
    pub(crate) const ALL: [Self; 2] = [Self::Librdkafka, Self::Batching];

    /// The transport of tests that do not choose one.
    pub(super) fn of_run() -> Self {
        Self::from_variable("WALPOST_TEST_TRANSPORT").unwrap_or(Self::Librdkafka)
    }

    /// `None` if the environment variable is unset or empty.
    pub(crate) fn from_variable(variable: &str) -> Option<Self> {
        let name = std::env::var(variable).ok().filter(|it| !it.is_empty())?;
        let known = Self::ALL.into_iter().find(|it| it.name() == name);
        assert!(
            known.is_some(),
            "{variable} is librdkafka or batching, not {name}"
        );
        known
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Librdkafka => "librdkafka",
            Self::Batching => "batching",
        }
    }
}

impl Worker {
    /// Omits the default, so that older releases accept the file.
    #[must_use]
    pub(crate) fn transport(self, transport: Transport) -> Self {
        match transport {
            Transport::Librdkafka => self.without("producer.transport"),
            Transport::Batching => self.set("producer.transport", transport.name()),
        }
    }
}

impl Connector {
    #[must_use]
    pub(crate) fn transport(self, transport: Transport) -> Self {
        self.set("producer.override.transport", transport.name())
    }
}
