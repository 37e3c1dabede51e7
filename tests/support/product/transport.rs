//! Selects the client that sends a source's records.

use super::connector::{Connector, Worker};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Transport {
    Librdkafka,
    Batching,
}

impl Transport {
    pub(crate) const ALL: [Self; 2] = [Self::Librdkafka, Self::Batching];

    /// The transport of tests that do not choose one; `None` leaves walpost's default.
    pub(in crate::support) fn of_run() -> Option<Self> {
        Self::from_variable("WALPOST_TEST_TRANSPORT")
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
    #[must_use]
    pub(crate) fn transport(self, transport: Transport) -> Self {
        self.set("producer.transport", transport.name())
    }

    /// For a test of a hazard in librdkafka. `WALPOST_TEST_TRANSPORT` still overrides it.
    #[must_use]
    pub(crate) fn preferring_librdkafka(self) -> Self {
        self.transport(Transport::of_run().unwrap_or(Transport::Librdkafka))
    }
}

impl Connector {
    #[must_use]
    pub(crate) fn transport(self, transport: Transport) -> Self {
        self.set("producer.override.transport", transport.name())
    }
}
