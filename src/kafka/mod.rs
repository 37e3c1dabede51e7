//! From Kafka's Java property names to librdkafka clients.
//!
//! Owns: the translation and the context that carries librdkafka's logs and errors into ours. Used
//! for every client: producer, topic administration, offsets. Never: a default of the producer
//! itself (see [`crate::producer`]), a secret in a text.

mod cluster;
mod context;
mod creation;
mod credentials;
mod errors;
mod group;
mod jaas;
mod mirror;
mod oauth;
mod polled;
mod properties;
mod reading;
mod rebootstrap;
mod security;
mod storage;

use std::sync::Arc;

use rdkafka::config::{ClientConfig, FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::error::KafkaError;

use cluster::ANY_TOPIC;
pub(crate) use cluster::{
    Admin, Leaders, answers, detached, find, leaders_of, list_topics, look, reach,
};
pub(crate) use context::{ClientLog, ClientTrouble, THROTTLED, hear, log};
pub(crate) use creation::{NotCreated, Plan};
use credentials::{ClientCredentials, KafkaClient};
pub(crate) use errors::{
    code_of, describe, failed, failed_with, marked, of_code, position_refused, verdict,
};
pub(crate) use group::ConsumerGroup;
pub(crate) use mirror::{Access, Content, Mirror, Record, Seen};
use polled::Acknowledged;
pub(crate) use polled::PolledProducer;
pub(crate) use properties::{BATCH_BYTES, RECORD_BYTES, REQUEST_OVERHEAD};
pub(crate) use reading::{
    EndOffsets, IfMissing, ReadEnd, follow_topic, read_topic, read_topic_to, unless_retried,
};
pub(crate) use rebootstrap::{LOOK, Rebootstrap, Rebootstraps, rebootstrap_if_lost};
pub(crate) use storage::{Storage, writer};

use crate::config::KafkaProperties;
use crate::error::Failure;

/// What a client is for; some properties only exist for one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Produces.
    Producer,
    /// Creates and describes topics.
    Admin,
    /// Reads topics of our own.
    Consumer,
}

/// How long a client may pause before it connects again, or asks again who leads a partition. That
/// costs next to nothing, and a cluster that is back is wanted at once.
const LONGEST_PAUSE: u64 = 250;

/// The longest pause of `kind`, which as in Java is never shorter than the first.
fn longest_pause(java: &KafkaProperties, kind: &str) -> String {
    let given = |name: String| java.get(&name)?.trim().parse().ok();
    let longest = given(format!("{kind}.backoff.max.ms")).unwrap_or(LONGEST_PAUSE);
    let first = given(format!("{kind}.backoff.ms")).unwrap_or(0);
    longest.max(first).to_string()
}

/// Whom a client logs in as, where its properties tell.
pub(super) fn user(java: &KafkaProperties) -> Option<String> {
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

/// Java's default, except for Azure Event Hubs, which silently drops connections after 240 s idle.
fn max_idle_ms(java: &KafkaProperties) -> &'static str {
    match java.get("bootstrap.servers") {
        Some(servers) if servers.contains(".servicebus.") => "180000",
        _ => "540000",
    }
}

/// Settings of one client in librdkafka's names.
pub(crate) struct Settings {
    config: ClientConfig,
    credentials: ClientCredentials,
    /// librdkafka name and the Java name it came from, for messages.
    names: Vec<(String, String)>,
    /// What a user should know about properties that do not act as in Java.
    notices: Vec<String>,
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
        // Java's request.timeout.ms. librdkafka waits twice as long for an answer on a dead line:
        // as long as a stored position may take, which would then fail instead of being sent again.
        out.set("socket.timeout.ms", "", "30000");
        for kind in ["reconnect", "retry"] {
            let name = format!("{kind}.backoff.max.ms");
            out.set(&name, "", &longest_pause(java, kind));
        }
        // See `rebootstrap`.
        out.set("metadata.recovery.strategy", "", "none");
        security::translate(java, &mut out);
        for (name, value) in &java.0 {
            if !security::owns(name) {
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

    /// Sets a librdkafka property of our own, over what the user said.
    pub(crate) fn force(&mut self, name: &str, value: &str) {
        self.config.set(name, value);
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

    /// The same as a number.
    pub(crate) fn number<N: std::str::FromStr>(&self, name: &str) -> Option<N> {
        self.get(name)?.parse().ok()
    }

    /// Enables librdkafka's debug lines about connections: at other levels it suppresses repeats.
    pub(crate) fn log_every_disconnect(&mut self) {
        let contexts = format!("broker,{}", self.get("debug").unwrap_or_default());
        self.force("debug", contexts.trim_end_matches(','));
        self.config.set_log_level(RDKafkaLogLevel::Debug);
    }

    /// Logs, once, what does not act as in Java.
    pub(crate) fn log_notices(&self) {
        for notice in &self.notices {
            tracing::info!("{notice}");
        }
    }

    /// The client; shared, because the task that renews its token refers to it.
    pub(crate) fn create<C, T>(&self, context: C) -> Result<Arc<T>, Failure>
    where
        C: Rebootstraps,
        T: FromClientConfigAndContext<C> + KafkaClient,
    {
        let servers = self.get("bootstrap.servers");
        context
            .rebootstrap()
            .set_servers(servers.unwrap_or_default());
        let client = self
            .credentials
            .with_stores(&self.config)?
            .create_with_context(context)
            .map(Arc::new)
            .map_err(|error| self.refused(&error))?;
        self.credentials.supply_tokens(&client)?;
        Ok(client)
    }

    /// librdkafka names the property but may quote its value, so only the name is passed on.
    fn refused(&self, error: &KafkaError) -> Failure {
        match error {
            KafkaError::ClientConfig(_, _, name, _) => {
                let java = self.java_name(name);
                Failure::config(format!(
                    "the Kafka client does not accept the value of {java}"
                ))
            }
            // The files that it names may be half written.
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

/// A translation under way; every problem is collected.
#[derive(Default)]
struct Translation {
    set: Vec<(String, String, String)>,
    notices: Vec<String>,
    problems: Vec<String>,
    credentials: ClientCredentials,
}

impl Translation {
    /// `name` in librdkafka, from `java`, which may be empty for a default of ours.
    fn set(&mut self, name: &str, java: &str, value: &str) {
        self.set
            .push((name.to_owned(), java.to_owned(), value.to_owned()));
    }

    fn get(&self, name: &str) -> Option<&str> {
        let (_, _, value) = self.set.iter().rfind(|(ours, ..)| ours == name)?;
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
        for (name, java, value) in self.set {
            config.set(&name, value);
            names.push((name, java));
        }
        Ok(Settings {
            config,
            credentials: self.credentials,
            names,
            notices: self.notices,
        })
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;

#[cfg(test)]
mod effect_tests;
