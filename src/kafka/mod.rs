//! Creates librdkafka clients from Kafka's Java client properties.
//!
//! Every producer, consumer and admin client uses this translation, and the client context that
//! forwards librdkafka's logs and errors. Defaults for the event producer belong in
//! [`crate::producer`]. No message may contain a secret.

mod address;
mod advertised;
mod cluster_id;
mod compacted_topic;
mod consumer;
mod context;
mod creation;
mod credentials;
mod errors;
mod group;
mod inspect;
mod oauth;
mod outage;
mod partitioner;
mod polled;
mod properties;
mod rebootstrap;
mod resolved;
pub(crate) mod sample;
mod security;
mod storage;
mod tools;
mod topic_ledger;
mod transport;
mod unreachable;
mod written_ends;

use std::sync::Arc;

use rdkafka::config::{ClientConfig, FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::error::KafkaError;

pub(crate) use address::Address;
pub(crate) use advertised::hint as advertised_hint;
pub(crate) use cluster_id::CachedClusterId;
pub(crate) use compacted_topic::{
    CompactedTopic, Materialized, Record, SharedCredentials, TopicContent,
};
pub(crate) use consumer::{
    Anchor, Anchors, Consumer, EndOffsets, Follower, IfMissing, PartitionCursor, ReadEnd,
    ScanStart, ScannedPartition, StateReader, Tailer, TopicChange, TopicCursor, TopicReader,
    ignore_if_retried, scan_ranges,
};
use consumer::{READ_UNCOMMITTED, read_failure};
pub(crate) use context::{
    ClientErrors, LoggingContext, delivery_outcome, explain_disconnect, is_refusal, log,
    record_client_error,
};
pub(crate) use creation::{Creation, TopicSpec};
use credentials::{ClientCredentials, KafkaClient};
pub(crate) use credentials::{IAM_INVALID, IAM_UNAVAILABLE};
pub(crate) use errors::MISSING_KEY_ADVICE;
pub(crate) use errors::{
    UNCONFIRMED, classify, code_of, describe, failed, failed_with, failure_for_code, log_code,
    mark_missing_acl, offset_write_failure,
};
pub(crate) use group::{ConsumerGroup, PartitionRange};
use inspect::ANY_TOPIC;
pub(crate) use inspect::{
    BrokerSettings, CommittedOffset, Inspector, Leaders, Offsets, RequestError, TopicPartition,
    TopicSettings, find_topic, leaders_of, list_topics, numbered, partition_counts, partition_list,
    partitions_of, ping, spawn_detached,
};
pub(crate) use outage::{no_broker_answers, plain_error};
pub(crate) use partitioner::{KeyPartitioner, murmur2};
use polled::Acknowledged;
pub(crate) use polled::PolledProducer;
pub(crate) use properties::{BATCH_BYTES, RECORD_BYTES, REQUEST_OVERHEAD};
pub(crate) use rebootstrap::{
    REBOOTSTRAP_CHECK_INTERVAL, Rebootstrap, RebootstrapContext, rebootstrap_if_lost,
};
pub(crate) use resolved::ResolvedSettings;
pub(crate) use storage::{StorageKind, storage_producer};
pub(crate) use tools::{KafkaTools, sufficient_limit};
pub(crate) use topic_ledger::TopicLedger;
pub(crate) use transport::{Fallback, TransportKind, TransportMode};
pub(crate) use unreachable::fail_fast_if_unreachable;
pub(crate) use written_ends::{TopicEnds, WrittenEnds, short_topic_id};

use crate::common::error::Failure;
use crate::config::KafkaProperties;
use crate::config::syntax::jaas;

/// The kind of client. Some properties apply to only one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Produces events.
    Producer,
    /// Asks Kafka, or writes storage topics.
    Admin,
    /// Reads topics.
    Consumer,
}

/// Default maximum backoff before a client reconnects or refreshes partition leaders. Both are
/// cheap, and a short backoff detects a recovered cluster quickly.
const DEFAULT_MAX_BACKOFF_MS: u64 = 250;

/// The value for `<kind>.backoff.max.ms`. As in Java, it is at least `<kind>.backoff.ms`.
fn max_backoff_ms(java: &KafkaProperties, kind: &str) -> String {
    let given = |name: String| java.get(&name)?.trim().parse().ok();
    let longest = given(format!("{kind}.backoff.max.ms")).unwrap_or(DEFAULT_MAX_BACKOFF_MS);
    let first = given(format!("{kind}.backoff.ms")).unwrap_or(0);
    longest.max(first).to_string()
}

/// The SASL user name or OAuth client ID, if the properties contain one.
pub(super) fn sasl_user(java: &KafkaProperties) -> Option<String> {
    let login = java
        .get("sasl.jaas.config")
        .and_then(|text| jaas::parse(text).ok());
    let named = |login: &jaas::Login| {
        let names = ["username", "clientId", "client_id", "oauth.client.id"];
        names
            .iter()
            .find_map(|name| login.option(name))
            .map(str::to_owned)
    };
    let own = java.get("sasl.username").map(str::to_owned);
    login.as_ref().and_then(named).or(own)
}

/// Whether two clients connect to the same brokers with the same security settings.
pub(crate) fn authenticate_alike(one: &KafkaProperties, other: &KafkaProperties) -> bool {
    const PREFIXES: [&str; 4] = ["bootstrap.", "security.", "sasl.", "ssl."];
    let names = one.0.keys().chain(other.0.keys());
    names
        .filter(|name| PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
        .all(|name| one.get(name) == other.get(name))
}

/// The default of `connections.max.idle.ms`: Java's, except for Azure Event Hubs, which silently
/// drops connections after 240 s idle.
fn max_idle_ms(java: &KafkaProperties) -> &'static str {
    match java.get("bootstrap.servers") {
        Some(servers) if servers.contains(".servicebus.") => "180000",
        _ => "540000",
    }
}

/// Settings of one client in librdkafka's names.
#[derive(Clone)]
pub(crate) struct Settings {
    config: ClientConfig,
    credentials: ClientCredentials,
    /// Pairs of a librdkafka property name and the Java name it came from, for error messages.
    names: Vec<(String, String)>,
    /// Log messages about properties that behave differently than in Java.
    notices: Vec<String>,
    key_partitioner: KeyPartitioner,
    transport: TransportKind,
    fallback: Option<Fallback>,
}

impl Settings {
    /// Translates `java` for a client of `role`.
    pub(crate) fn translate(
        java: &KafkaProperties,
        role: Role,
        client_id: &str,
    ) -> Result<Self, Failure> {
        let mut out = Translation::default();
        out.set("client.id", "client.id", client_id);
        // Java sets SO_KEEPALIVE on every connection.
        out.set("socket.keepalive.enable", "", "true");
        out.set("connections.max.idle.ms", "", max_idle_ms(java));
        // The default of Java's request.timeout.ms. librdkafka's default is twice that, which
        // equals the timeout for storing an offset: on a dead connection the write would fail
        // instead of being retried.
        out.set("socket.timeout.ms", "", "30000");
        for kind in ["reconnect", "retry"] {
            let name = format!("{kind}.backoff.max.ms");
            out.set(&name, "", &max_backoff_ms(java, kind));
        }
        // See `rebootstrap`.
        out.set("metadata.recovery.strategy", "", "none");
        security::translate(java, &mut out);
        for (name, value) in &java.0 {
            if !security::is_security_property(name) && !security::is_cleared_store(name, value) {
                properties::translate(name, value, role, &mut out);
            }
        }
        if java.get("bootstrap.servers").is_none_or(str::is_empty) {
            out.problems.push(
                "bootstrap.servers is missing; give host:port of one or more brokers".to_owned(),
            );
        }
        out.finish()
    }

    /// Sets a librdkafka property, overriding the user's value.
    pub(crate) fn force(&mut self, name: &str, value: &str) {
        self.config.set(name, value);
    }

    /// Leaves a librdkafka property at its default.
    pub(crate) fn unset(&mut self, name: &str) {
        self.config.remove(name);
    }

    /// Sets a librdkafka property unless the user did.
    pub(crate) fn default(&mut self, name: &str, value: &str) {
        if self.config.get(name).is_none() {
            self.config.set(name, value);
        }
    }

    /// The value of a librdkafka property, when set.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.config.get(name)
    }

    /// The value of a librdkafka property, if it is set and parses as a number.
    pub(crate) fn number<N: std::str::FromStr>(&self, name: &str) -> Option<N> {
        self.get(name)?.parse().ok()
    }

    /// The partitioner of events. librdkafka does not get it, because it would apply it to offset
    /// records too.
    pub(crate) fn key_partitioner(&self) -> KeyPartitioner {
        self.key_partitioner
    }

    /// The client that sends a source's records.
    pub(crate) fn transport(&self) -> TransportKind {
        self.transport
    }

    /// Resolves `transport=auto` to the batching transport. Without this call, it means librdkafka.
    pub(crate) fn use_batching(&mut self, fallback: Fallback) {
        self.transport = TransportKind::Batching;
        self.fallback = Some(fallback);
    }

    /// Where the batching transport reports an incompatible broker, if it may fall back.
    pub(crate) fn fallback(&self) -> Option<&Fallback> {
        self.fallback.as_ref()
    }

    /// Enables librdkafka's debug lines about connections: at other levels it suppresses repeats.
    pub(crate) fn log_every_disconnect(&mut self) {
        self.enable_debug("broker");
    }

    /// Enables the lines of these comma-separated librdkafka debug contexts, in addition to the user's.
    pub(crate) fn enable_debug(&mut self, contexts: &str) {
        let contexts = format!("{contexts},{}", self.get("debug").unwrap_or_default());
        self.force("debug", contexts.trim_end_matches(','));
        self.config.set_log_level(RDKafkaLogLevel::Debug);
    }

    /// Logs the properties that behave differently than in Java.
    pub(crate) fn log_notices(&self) {
        for notice in &self.notices {
            tracing::info!("{notice}");
        }
    }

    /// Creates a client. It is shared with the task that renews its token.
    pub(crate) fn create<C, T>(&self, context: C) -> Result<Arc<T>, Failure>
    where
        C: RebootstrapContext,
        T: FromClientConfigAndContext<C> + KafkaClient,
    {
        let servers = self.get("bootstrap.servers");
        let protocol = self.get("security.protocol");
        context
            .rebootstrap()
            .set_servers(servers.unwrap_or_default(), protocol.unwrap_or("PLAINTEXT"));
        let client = self
            .credentials
            .with_stores(&self.config)?
            .create_with_context(context)
            .map(Arc::new)
            .map_err(|error| self.creation_failure(&error))?;
        self.credentials.supply_tokens(&client)?;
        Ok(client)
    }

    /// Converts an error from creating a client. librdkafka may quote a rejected property's value,
    /// which can be a secret, so only the property's name is reported.
    fn creation_failure(&self, error: &KafkaError) -> Failure {
        match error {
            KafkaError::ClientConfig(_, _, name, _) => {
                let java = self.java_name(name);
                Failure::config(format!(
                    "the Kafka client does not accept the value of {java}"
                ))
            }
            // A certificate or key file may be only partly written during a rotation.
            KafkaError::ClientCreation(reason) => {
                Failure::config(format!("create the Kafka client: {}", reason.trim()))
                    .about_access()
            }
            other => Failure::config(format!("create the Kafka client: {other}")),
        }
    }

    fn java_name<'a>(&'a self, name: &'a str) -> &'a str {
        self.names
            .iter()
            .find(|(ours, java)| ours == name && !java.is_empty())
            .map_or(name, |(_, java)| java)
    }
}

/// Collects the librdkafka properties, notices and errors while Java properties are translated.
#[derive(Default)]
struct Translation {
    /// librdkafka name, Java name and value. A later entry overrides an earlier one.
    entries: Vec<(String, String, String)>,
    notices: Vec<String>,
    problems: Vec<String>,
    key_partitioner: KeyPartitioner,
    transport: TransportKind,
    credentials: ClientCredentials,
}

impl Translation {
    /// Sets the librdkafka property `name`. `java` is the Java property it came from, or empty for
    /// a walpost default.
    fn set(&mut self, name: &str, java: &str, value: &str) {
        self.entries
            .push((name.to_owned(), java.to_owned(), value.to_owned()));
    }

    fn get(&self, name: &str) -> Option<&str> {
        let (_, _, value) = self.entries.iter().rfind(|(ours, ..)| ours == name)?;
        Some(value)
    }

    fn notice(&mut self, text: String) {
        self.notices.push(text);
    }

    fn problem(&mut self, text: String) {
        self.problems.push(text);
    }

    fn finish(self) -> Result<Settings, Failure> {
        if !self.problems.is_empty() {
            return Err(Failure::config(self.problems.join("; ")));
        }
        let mut config = ClientConfig::new();
        config.set_log_level(RDKafkaLogLevel::Info);
        let mut names = Vec::new();
        for (name, java, value) in self.entries {
            config.set(&name, value);
            names.push((name, java));
        }
        Ok(Settings {
            config,
            credentials: self.credentials,
            names,
            notices: self.notices,
            key_partitioner: self.key_partitioner,
            transport: self.transport,
            fallback: None,
        })
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;

#[cfg(test)]
mod effect_tests;
