//! From Kafka to a read model.

use std::time::Duration;

use super::{Converters, Database, ErrorPolicy, KafkaProperties};
use crate::config::Statement;

/// From topics to one database.
#[derive(Debug, Clone)]
pub(crate) struct SinkConnector {
    /// Connector name: the inbox's consumer.
    pub(crate) name: String,
    /// The file it came from, for messages.
    pub(crate) origin: String,
    /// Which topics.
    pub(crate) topics: Topics,
    /// `connection.*`: how to reach the read model.
    pub(crate) database: Database,
    /// `apply.statement`.
    pub(crate) statement: Statement,
    /// `apply.versions`.
    pub(crate) versions: Versions,
    /// `apply.*.header`.
    pub(crate) headers: EventHeaders,
    /// `apply.inbox.keep.ms`; `None` follows the topics.
    pub(crate) inbox_keep: Option<Duration>,
    /// `apply.foreign.key.timeout.ms`.
    pub(crate) foreign_key_timeout: Duration,
    /// `offset.gap.strategy` is `skip`.
    pub(crate) skip_gaps: bool,
    /// `batch.size`.
    pub(crate) batch_size: usize,
    /// `tasks.max`.
    pub(crate) tasks: usize,
    /// Converters that wrote the records, worker defaults applied.
    pub(crate) converters: Converters,
    pub(crate) explicit_converters: ExplicitConverters,
    /// Consumer properties: worker `consumer.*` overlaid with `consumer.override.*`, Java names, with
    /// `group.id`, `bootstrap.servers` and (as a fallback) the worker's security settings.
    pub(crate) consumer: KafkaProperties,
    /// Producer properties, for dead letters.
    pub(crate) producer: KafkaProperties,
    /// `errors.*`.
    pub(crate) errors: ErrorPolicy,
}

/// Which converters the sink's own configuration names, as opposed to its worker's or the default.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExplicitConverters {
    pub(crate) key: bool,
    pub(crate) value: bool,
    pub(crate) header: bool,
}

/// The names of the headers with an event's id, type and version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EventHeaders {
    pub(crate) id: String,
    pub(crate) event_type: String,
    pub(crate) version: String,
}

impl EventHeaders {
    pub(crate) const DEFAULT_ID: &str = "id";
    pub(crate) const DEFAULT_TYPE: &str = "eventType";
    pub(crate) const DEFAULT_VERSION: &str = "version";

    /// Each name with the property that sets it.
    pub(crate) fn by_property(&mut self) -> [(&'static str, &mut String); 3] {
        [
            ("apply.id.header", &mut self.id),
            ("apply.type.header", &mut self.event_type),
            ("apply.version.header", &mut self.version),
        ]
    }

    /// The id header, unless it is the default.
    pub(crate) fn custom_id(&self) -> Option<&str> {
        (self.id != Self::DEFAULT_ID).then_some(self.id.as_str())
    }
}

impl Default for EventHeaders {
    fn default() -> Self {
        Self {
            id: Self::DEFAULT_ID.to_owned(),
            event_type: Self::DEFAULT_TYPE.to_owned(),
            version: Self::DEFAULT_VERSION.to_owned(),
        }
    }
}

/// Which topics a sink reads.
#[derive(Debug, Clone)]
pub(crate) enum Topics {
    /// `topics`.
    Named(Vec<String>),
    /// `topics.regex`, matched against whole names.
    Matching(fancy_regex::Regex),
}

impl Topics {
    pub(crate) fn includes(&self, topic: &str) -> bool {
        match self {
            Self::Named(names) => names.iter().any(|name| name == topic),
            Self::Matching(expression) => expression.is_match(topic).unwrap_or(false),
        }
    }
}

/// `apply.versions`: what the header `version` decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Versions {
    /// Nothing.
    None,
    /// The order in which events take effect, with none left out.
    Delta,
    /// Which event is newer than what is there.
    Snapshot,
}

impl SinkConnector {
    /// Begins the consumer names under which the inbox holds offsets.
    pub(crate) const OFFSETS_PREFIX: &str = "__walpost.offsets:";

    /// Whether `apply.statement` has this parameter.
    pub(crate) fn uses(&self, parameter: &str) -> bool {
        self.statement
            .parameters
            .iter()
            .any(|it| it.name == parameter)
    }

    /// Whether a record's value must be JSON or Avro.
    pub(crate) fn needs_payload(&self) -> bool {
        self.uses("payload") || !self.uses("value") || self.converters.value.avro().is_some()
    }

    /// Whether `apply.statement` reads a record's headers or undecoded value.
    pub(crate) fn uses_original(&self) -> bool {
        self.uses("headers") || self.uses("value")
    }

    /// The consumer group.
    pub(crate) fn group(&self) -> &str {
        self.consumer.get("group.id").unwrap_or_default()
    }
}
