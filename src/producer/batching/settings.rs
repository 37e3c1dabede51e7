//! The transport's settings, from the properties that librdkafka would get.
//!
//! A property is honoured, or does not concern the transport, or is rejected. One that no list here
//! names is rejected, so that a new property cannot be ignored by accident.

use std::sync::Arc;
use std::time::Duration;

use super::link::{AddressFamily, LinkSettings, Login, SocketOptions, Tls, random_below};
use super::machine::{BackoffRange, Config, TransactionConfig};
use super::wire::Compression;
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::kafka::{
    Address, BATCH_BYTES, Fallback, RECORD_BYTES, REQUEST_OVERHEAD, ResolvedSettings, Settings,
};

const HONOURED: &[&str] = &[
    "api.version.request.timeout.ms",
    "batch.num.messages",
    "batch.size",
    "bootstrap.servers",
    "broker.address.family",
    "client.id",
    "compression.level",
    "compression.type",
    "connections.max.idle.ms",
    "enable.ssl.certificate.verification",
    "linger.ms",
    "max.in.flight",
    "message.max.bytes",
    "metadata.max.age.ms",
    "receive.message.max.bytes",
    "reconnect.backoff.max.ms",
    "reconnect.backoff.ms",
    "request.timeout.ms",
    "retry.backoff.max.ms",
    "retry.backoff.ms",
    "sasl.mechanism",
    "sasl.password",
    "sasl.username",
    "security.protocol",
    "socket.connection.setup.timeout.ms",
    "socket.keepalive.enable",
    "socket.nagle.disable",
    "socket.receive.buffer.bytes",
    "socket.send.buffer.bytes",
    "socket.timeout.ms",
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.cipher.suites",
    "ssl.curves.list",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.location",
    "ssl.key.password",
    "ssl.key.pem",
    "ssl.sigalgs.list",
    "topic.metadata.propagation.max.ms",
    "topic.metadata.refresh.interval.ms",
    "transaction.timeout.ms",
    "transactional.id",
];

const WITHOUT_EFFECT: &[&str] = &[
    // Users cannot change these. They make librdkafka behave as the transport always does.
    "acks",
    "enable.gapless.guarantee",
    "enable.idempotence",
    "message.timeout.ms",
    "metadata.recovery.strategy",
    "queue.buffering.backpressure.threshold",
    "queue.buffering.max.kbytes",
    "queue.buffering.max.messages",
    // Topics are looked up and partitions are chosen before a record reaches the transport.
    "allow.auto.create.topics",
    "partitioner",
    "sticky.partitioning.linger.ms",
    // The logs, caches and buffers of the librdkafka client that runs beside the transport.
    "api.version.fallback.ms",
    "broker.address.ttl",
    "broker.version.fallback",
    "debug",
    "enable.metrics.push",
    "log.connection.close",
    "log.thread.name",
    "message.copy.max.bytes",
    "reconnect.backoff.jitter.ms",
    "topic.metadata.refresh.fast.interval.ms",
    "topic.metadata.refresh.sparse",
];

/// These apply only to the tokens that [`login`] rejects.
const TOKEN_PREFIXES: [&str; 3] = ["sasl.oauthbearer.", "enable.sasl.oauthbearer.", "https.ca."];

pub(crate) struct TransportSettings {
    pub(super) machine: Config,
    pub(super) link: Arc<LinkSettings>,
    /// `None` if the configuration insists on this transport.
    pub(super) fallback: Option<Fallback>,
}

impl TransportSettings {
    /// Reads the key stores, but opens no connection.
    ///
    /// # Errors
    /// `Config`, naming the property that is invalid or not supported.
    pub(crate) fn new(settings: &Settings) -> Result<Self, Failure> {
        let properties = ResolvedSettings::new(settings)?;
        let rejected: Vec<&str> = properties
            .names()
            .into_iter()
            .filter(|name| !is_accepted(&properties, name))
            .map(|name| properties.written_name(name))
            .collect();
        if !rejected.is_empty() {
            return Err(unsupported(&format!(
                "the value of {}",
                rejected.join(" and ")
            )));
        }
        let machine = machine_config(&properties)?;
        let link = Arc::new(link_settings(&properties, &machine)?);
        Ok(Self {
            machine,
            link,
            fallback: settings.fallback().cloned(),
        })
    }
}

fn unsupported(what: &str) -> Failure {
    Failure::config(format!("transport=batching does not support {what}")).step(Step::setting(
        "Use the other transport",
        "producer.override.transport",
        "librdkafka",
    ))
}

fn is_accepted(properties: &ResolvedSettings<'_>, name: &str) -> bool {
    match name {
        "api.version.request" => properties.get(name) == Some("true"),
        "client.dns.lookup" => properties.get(name) == Some("use_all_dns_ips"),
        _ => {
            HONOURED.contains(&name)
                || WITHOUT_EFFECT.contains(&name)
                || TOKEN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
                || (name.starts_with("ssl.") && !uses_tls(properties))
        }
    }
}

fn uses_tls(properties: &ResolvedSettings<'_>) -> bool {
    matches!(
        properties.get("security.protocol"),
        Some("SSL" | "SASL_SSL")
    )
}

/// A negative value, which turns a timer off, becomes zero.
fn millis(
    properties: &ResolvedSettings<'_>,
    name: &str,
    default: i64,
) -> Result<Duration, Failure> {
    let value = properties.parse(name, default)?;
    Ok(Duration::from_millis(value.try_into().unwrap_or(0)))
}

fn machine_config(properties: &ResolvedSettings<'_>) -> Result<Config, Failure> {
    let client_id = properties.get("client.id").unwrap_or_default();
    if i16::try_from(client_id.len()).is_err() {
        return Err(properties.invalid("client.id"));
    }
    let timeout = millis(properties, "transaction.timeout.ms", 60_000)?;
    let transactions = properties
        .get("transactional.id")
        .map(|id| TransactionConfig {
            id: id.to_owned(),
            timeout,
        });
    let max_bytes = properties.parse("message.max.bytes", RECORD_BYTES)?;
    let batch_bytes = properties.parse("batch.size", BATCH_BYTES)?.min(max_bytes);
    let mut metadata_max_age = millis(properties, "topic.metadata.refresh.interval.ms", 300_000)?;
    if metadata_max_age.is_zero() {
        metadata_max_age = millis(properties, "metadata.max.age.ms", 900_000)?;
    }
    Ok(Config {
        bootstrap: bootstrap(properties)?,
        client_id: client_id.to_owned(),
        transactions,
        compression: compression(properties)?,
        linger: millis(properties, "linger.ms", 1)?,
        batch_bytes,
        batch_records: properties.parse("batch.num.messages", 100_000)?,
        // As large as librdkafka's request for one full batch, so that the same brokers accept it.
        request_bytes: (batch_bytes.max(BATCH_BYTES) + REQUEST_OVERHEAD).min(max_bytes),
        max_in_flight: properties.parse("max.in.flight", 5)?,
        request_timeout: millis(properties, "request.timeout.ms", 30_000)?,
        retry_backoff: backoff(properties, "retry")?,
        reconnect_backoff: backoff(properties, "reconnect")?,
        metadata_max_age,
        metadata_propagation: millis(properties, "topic.metadata.propagation.max.ms", 30_000)?,
    })
}

fn backoff(properties: &ResolvedSettings<'_>, kind: &str) -> Result<BackoffRange, Failure> {
    let max = millis(properties, &format!("{kind}.backoff.max.ms"), 250)?;
    let initial = millis(properties, &format!("{kind}.backoff.ms"), 100)?.min(max);
    Ok(BackoffRange { initial, max })
}

fn bootstrap(properties: &ResolvedSettings<'_>) -> Result<Vec<Address>, Failure> {
    let servers = properties.get("bootstrap.servers").unwrap_or_default();
    if servers.to_ascii_lowercase().contains(".servicebus.") {
        return Err(unsupported(
            "Azure Event Hubs, which bootstrap.servers names",
        ));
    }
    let addresses: Option<Vec<Address>> = Address::parse_list(servers).collect();
    let mut addresses = addresses
        .filter(|addresses| !addresses.is_empty())
        .ok_or_else(|| properties.invalid("bootstrap.servers"))?;
    // Otherwise a first server that is down would delay every attempt.
    let first = random_below(addresses.len() as u32);
    addresses.rotate_left(first as usize);
    Ok(addresses)
}

fn compression(properties: &ResolvedSettings<'_>) -> Result<Compression, Failure> {
    // -1 selects the codec's default.
    let level: i32 = properties.parse("compression.level", -1)?;
    let name = properties.get("compression.type").unwrap_or("none");
    match Compression::named(name, level) {
        Some(Compression::Lz4) if level > 0 => Err(unsupported(&format!(
            "{} with compression.type=lz4",
            properties.written_name("compression.level")
        ))),
        Some(compression) => Ok(compression),
        None => Err(properties.invalid("compression.type")),
    }
}

fn link_settings(
    properties: &ResolvedSettings<'_>,
    machine: &Config,
) -> Result<LinkSettings, Failure> {
    let family = properties.get("broker.address.family").unwrap_or("any");
    let max_idle = millis(properties, "connections.max.idle.ms", 0)?;
    Ok(LinkSettings {
        client_id: machine.client_id.clone(),
        bootstrap: machine.bootstrap.clone(),
        is_transactional: machine.transactions.is_some(),
        login: login(properties)?,
        tls: uses_tls(properties)
            .then(|| Tls::new(properties))
            .transpose()?,
        socket: SocketOptions {
            family: match family.to_ascii_lowercase().as_str() {
                "v4" => AddressFamily::V4,
                "v6" => AddressFamily::V6,
                _ => AddressFamily::Any,
            },
            no_delay: properties.parse("socket.nagle.disable", true)?,
            keepalive: properties.parse("socket.keepalive.enable", true)?,
            send_buffer_bytes: properties.parse("socket.send.buffer.bytes", 0)?,
            receive_buffer_bytes: properties.parse("socket.receive.buffer.bytes", 0)?,
        },
        setup_timeout: millis(properties, "socket.connection.setup.timeout.ms", 30_000)?,
        api_versions_timeout: millis(properties, "api.version.request.timeout.ms", 10_000)?,
        response_timeout: millis(properties, "socket.timeout.ms", 30_000)?,
        max_idle: (!max_idle.is_zero()).then_some(max_idle),
        max_response_bytes: properties.parse("receive.message.max.bytes", u32::MAX)?,
    })
}

/// Only the SASL protocols have a mechanism.
fn login(properties: &ResolvedSettings<'_>) -> Result<Option<Login>, Failure> {
    let Some(mechanism) = properties.get("sasl.mechanism") else {
        return Ok(None);
    };
    let user = properties.get("sasl.username").unwrap_or_default();
    let password = properties.get("sasl.password").unwrap_or_default();
    if let Some(login) = Login::with_password(mechanism, user, password) {
        return Ok(Some(login));
    }
    let unsecured = "enable.sasl.oauthbearer.unsecure.jwt";
    if properties.parse(unsecured, false)? {
        return Err(unsupported(&format!(
            "sasl.mechanism={mechanism} with unsecured tokens ({})",
            properties.written_name(unsecured)
        )));
    }
    let method = properties
        .get("sasl.oauthbearer.method")
        .unwrap_or_default();
    if let Some(iam) = properties.msk_iam()
        && !method.eq_ignore_ascii_case("oidc")
    {
        return Ok(Some(Login::with_msk_iam(iam.clone())));
    }
    let endpoint = "sasl.oauthbearer.token.endpoint.url";
    let source = match properties.get(endpoint) {
        Some(_) => properties.written_name(endpoint),
        None => "sasl.oauthbearer.method",
    };
    Err(unsupported(&format!(
        "sasl.mechanism={mechanism} with OIDC ({source})"
    )))
}

#[cfg(test)]
#[path = "settings_tests.rs"]
pub(super) mod tests;
