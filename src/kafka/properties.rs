//! Translates Java client properties, other than TLS and SASL, to librdkafka's.

use rdkafka::config::ClientConfig;

use super::{KeyPartitioner, Role, Translation, TransportKind};

/// The largest batch, in bytes before compression: below what brokers accept by default
/// (`message.max.bytes` 1,048,588), which they compare with whole batches.
pub(crate) const BATCH_BYTES: usize = 1_000_000;

/// The most that a request adds to its records: names, and the lengths of headers.
pub(crate) const REQUEST_OVERHEAD: usize = 2048;

/// The client's own limit on one record unless `max.request.size` says otherwise: far above any
/// topic's, so that the topic's limit decides, and just below the largest request that brokers read by
/// default (`socket.request.max.bytes` 100 MiB), since they close the connection on a larger one.
pub(crate) const RECORD_BYTES: usize = 104_857_600 - REQUEST_OVERHEAD;

/// librdkafka 2.16 converts `metadata.max.age.ms` to microseconds in 32 bits. After an overflow, its cache
/// entries expire at once. The age is three refresh intervals, also by librdkafka's default.
const MAX_REFRESH_MS: i64 = i32::MAX as i64 / 1000 / 3;
const REFRESH_INTERVAL: &str = "topic.metadata.refresh.interval.ms";

/// How a Java property is translated.
enum Rule {
    /// librdkafka has it with the same name and meaning.
    Same,
    /// librdkafka has it under this name with the same meaning.
    Renamed(&'static str),
    /// Skipped without a message: it does not affect delivery, or is read elsewhere.
    Skip,
    /// Has no effect; a notice gives this reason.
    NoEffect(&'static str),
    /// Translated by a function of the name and value.
    Convert(fn(&str, &str, &mut Translation)),
}

use Role::{Consumer, Producer};
use Rule::{Convert, NoEffect, Renamed, Same, Skip};

/// The Java name, the only role it applies to (`None` for all), and its rule.
const RULES: &[(&str, Option<Role>, Rule)] = &[
    ("bootstrap.servers", None, Same),
    ("client.id", None, Same),
    ("client.dns.lookup", None, Convert(dns_lookup)),
    ("client.rack", Some(Consumer), Same),
    ("connections.max.idle.ms", None, Convert(max_idle)),
    ("reconnect.backoff.ms", None, Same),
    // `Settings::translate` handles the maximum backoffs.
    ("reconnect.backoff.max.ms", None, Skip),
    ("retry.backoff.ms", None, Same),
    ("retry.backoff.max.ms", None, Skip),
    ("request.timeout.ms", None, Convert(request_timeout)),
    ("socket.connection.setup.timeout.ms", None, Same),
    ("socket.connection.setup.timeout.max.ms", None, Skip),
    ("send.buffer.bytes", None, Convert(socket_buffer)),
    ("receive.buffer.bytes", None, Convert(socket_buffer)),
    ("metadata.max.age.ms", None, Convert(metadata_age)),
    (REFRESH_INTERVAL, None, Convert(refresh_interval)),
    ("metadata.max.idle.ms", None, Skip),
    ("metadata.recovery.strategy", None, Skip),
    ("metadata.recovery.rebootstrap.trigger.ms", None, Skip),
    ("default.api.timeout.ms", None, Skip),
    ("enable.metrics.push", None, Same),
    ("acks", Some(Producer), Convert(acks)),
    ("batch.size", Some(Producer), Convert(batch_size)),
    (
        "buffer.memory",
        Some(Producer),
        NoEffect("memory is bounded by walpost's own limits"),
    ),
    ("compression.type", Some(Producer), Same),
    (
        "compression.gzip.level",
        Some(Producer),
        Renamed("compression.level"),
    ),
    (
        "compression.lz4.level",
        Some(Producer),
        Renamed("compression.level"),
    ),
    (
        "compression.zstd.level",
        Some(Producer),
        Renamed("compression.level"),
    ),
    ("delivery.timeout.ms", Some(Producer), Skip),
    ("enable.idempotence", Some(Producer), Convert(idempotence)),
    ("linger.ms", Some(Producer), Same),
    ("max.block.ms", Some(Producer), Skip),
    (
        "max.in.flight.requests.per.connection",
        Some(Producer),
        Convert(max_in_flight),
    ),
    ("max.request.size", Some(Producer), Convert(request_size)),
    (
        "partitioner.class",
        Some(Producer),
        Convert(partitioner_class),
    ),
    ("partitioner", Some(Producer), Convert(partitioner)),
    (
        "partitioner.adaptive.partitioning.enable",
        Some(Producer),
        Skip,
    ),
    ("partitioner.availability.timeout.ms", Some(Producer), Skip),
    (
        "partitioner.ignore.keys",
        Some(Producer),
        Convert(ignore_keys),
    ),
    // Read by the producer itself.
    ("pool.max.clients", Some(Producer), Skip),
    ("retries", Some(Producer), Skip),
    (
        "transactional.id",
        Some(Producer),
        NoEffect("walpost names its transactions itself, <group.id>-<name>-0 as Connect does"),
    ),
    ("transaction.timeout.ms", Some(Producer), Skip),
    ("transport", Some(Producer), Convert(transport)),
    ("key.serializer", Some(Producer), Skip),
    ("value.serializer", Some(Producer), Skip),
    ("key.deserializer", None, Skip),
    ("value.deserializer", None, Skip),
    ("group.id", Some(Consumer), Same),
    ("group.instance.id", Some(Consumer), Same),
    ("auto.offset.reset", Some(Consumer), Convert(offset_reset)),
    ("isolation.level", Some(Consumer), Same),
    ("session.timeout.ms", Some(Consumer), Same),
    ("heartbeat.interval.ms", Some(Consumer), Same),
    ("max.poll.interval.ms", Some(Consumer), Same),
    ("max.poll.records", Some(Consumer), Skip),
    ("fetch.min.bytes", Some(Consumer), Same),
    (
        "fetch.max.wait.ms",
        Some(Consumer),
        Renamed("fetch.wait.max.ms"),
    ),
    ("fetch.max.bytes", Some(Consumer), Same),
    ("max.partition.fetch.bytes", Some(Consumer), Same),
    (
        "partition.assignment.strategy",
        Some(Consumer),
        Convert(assignment_strategy),
    ),
    ("check.crcs", Some(Consumer), Same),
    (
        "interceptor.classes",
        None,
        NoEffect("interceptors are Java classes"),
    ),
    ("metric.reporters", None, Skip),
    ("auto.include.jmx.reporter", None, Skip),
];

/// Prefixes of properties that apply only to a JVM or to Connect.
const IGNORED_PREFIXES: &[&str] = &["metrics.", "confluent."];

/// librdkafka properties that users cannot set, because the delivery guarantees depend on them.
const RESERVED: &[&str] = &[
    "message.timeout.ms",
    "request.required.acks",
    "max.in.flight",
    "message.send.max.retries",
    "queuing.strategy",
    "enable.gapless.guarantee",
    "queue.buffering.max.messages",
    "queue.buffering.max.kbytes",
    "log.queue",
    "dr_msg_cb",
    "delivery.report.only.error",
];

/// Translates one property.
pub(super) fn translate(name: &str, value: &str, role: Role, out: &mut Translation) {
    let value = value.trim();
    let known = RULES.iter().find(|(java, ..)| *java == name);
    if let Some((_, owner, rule)) = known {
        if owner.is_some_and(|owner| owner != role) {
            return;
        }
        match rule {
            Same => out.set(name, name, value),
            Renamed(ours) => out.set(ours, name, value),
            Skip => {}
            NoEffect(why) => out.notice(format!("{name} has no effect: {why}")),
            Convert(convert) => convert(name, value, out),
        }
    } else if IGNORED_PREFIXES
        .iter()
        .any(|family| name.starts_with(family))
    {
        // Monitoring add-ons of other distributions: common, and harmless to leave out.
    } else if RESERVED.contains(&name) {
        out.notice(format!("{name} has no effect: walpost sets it itself"));
    } else if is_librdkafka_property(name, value) {
        out.set(name, name, value);
    } else {
        out.notice(format!(
            "{name} has no effect: librdkafka has no such property"
        ));
    }
}

/// Whether `name` is a librdkafka property. An invalid value is reported when the client is
/// created.
fn is_librdkafka_property(name: &str, value: &str) -> bool {
    let mut probe = ClientConfig::new();
    probe.set(name, value);
    match probe.create_native_config() {
        Ok(_) => true,
        Err(rdkafka::error::KafkaError::ClientConfig(kind, ..)) => {
            kind != rdkafka::types::RDKafkaConfRes::RD_KAFKA_CONF_UNKNOWN
        }
        Err(_) => false,
    }
}

/// Parses an integer, or records a problem in `out`.
fn parse_integer(name: &str, value: &str, out: &mut Translation) -> Option<i64> {
    let parsed = value.parse().ok();
    if parsed.is_none() {
        out.problem(format!("{name} must be a whole number"));
    }
    parsed
}

fn dns_lookup(name: &str, value: &str, out: &mut Translation) {
    // Java removed "default" in 3.0. librdkafka's default matches Java's current one.
    if value != "default" {
        out.set("client.dns.lookup", name, value);
    }
}

/// Java's `request.timeout.ms` is the client-side timeout, which is `socket.timeout.ms` in
/// librdkafka. librdkafka's `request.timeout.ms` is sent to the broker and must not be longer.
fn request_timeout(name: &str, value: &str, out: &mut Translation) {
    if let Some(wait) = parse_integer(name, value, out) {
        let wait = wait.clamp(10, 300_000);
        out.set("socket.timeout.ms", name, &wait.to_string());
        out.set("request.timeout.ms", name, &wait.to_string());
    }
}

/// Translates `auto.offset.reset`: Java's `none` is librdkafka's `error`.
fn offset_reset(name: &str, value: &str, out: &mut Translation) {
    let value = if value == "none" { "error" } else { value };
    out.set("auto.offset.reset", name, value);
}

/// Translates Java's assignor classes to librdkafka's strategy names.
fn assignment_strategy(name: &str, value: &str, out: &mut Translation) {
    let mut strategies = Vec::new();
    for class in value.split(',').map(str::trim) {
        strategies.push(match class.rsplit('.').next().unwrap_or(class) {
            "RangeAssignor" | "range" => "range",
            "RoundRobinAssignor" | "roundrobin" => "roundrobin",
            "CooperativeStickyAssignor" | "cooperative-sticky" => "cooperative-sticky",
            _ => {
                return out.problem(format!(
                    "{name} names an unsupported assignor; use RangeAssignor, RoundRobinAssignor or \
                     CooperativeStickyAssignor"
                ));
            }
        });
    }
    out.set("partition.assignment.strategy", name, &strategies.join(","));
}

/// Sets a socket buffer size. The system default is -1 in Java and 0 in librdkafka.
fn socket_buffer(name: &str, value: &str, out: &mut Translation) {
    if let Some(bytes) = parse_integer(name, value, out) {
        out.set(&format!("socket.{name}"), name, &bytes.max(0).to_string());
    }
}

/// Sets the idle timeout. No timeout is -1 in Java and 0 in librdkafka, which takes only 32 bits.
fn max_idle(name: &str, value: &str, out: &mut Translation) {
    if let Some(millis) = parse_integer(name, value, out) {
        let millis = millis.clamp(0, i64::from(i32::MAX));
        out.set("connections.max.idle.ms", name, &millis.to_string());
    }
}

fn metadata_age(name: &str, value: &str, out: &mut Translation) {
    if let Some(age) = parse_integer(name, value, out) {
        let refresh = age.clamp(10, MAX_REFRESH_MS);
        out.set(REFRESH_INTERVAL, name, &refresh.to_string());
        out.set("metadata.max.age.ms", name, &(3 * refresh).to_string());
    }
}

fn refresh_interval(name: &str, value: &str, out: &mut Translation) {
    if let Some(millis) = parse_integer(name, value, out) {
        out.set(name, name, &millis.min(MAX_REFRESH_MS).to_string());
    }
}

fn acks(name: &str, value: &str, out: &mut Translation) {
    if !matches!(value, "all" | "-1") {
        out.notice(format!(
            "{name}={value} has no effect: walpost always waits for all in-sync replicas"
        ));
    }
}

fn idempotence(name: &str, value: &str, out: &mut Translation) {
    if !value.eq_ignore_ascii_case("true") {
        out.notice(format!(
            "{name}={value} has no effect: without idempotence a retry could reorder events"
        ));
    }
}

fn max_in_flight(name: &str, value: &str, out: &mut Translation) {
    match parse_integer(name, value, out) {
        Some(count @ 1..=5) => out.set("max.in.flight", name, &count.to_string()),
        Some(_) => out.notice(format!(
            "{name} is capped at 5, the maximum that preserves order"
        )),
        None => {}
    }
}

/// Applies `batch.size` only if it exceeds [`BATCH_BYTES`]. In Java it sizes a per-partition buffer
/// that grows as needed; as a limit in librdkafka, the usual values would cost most of the
/// throughput.
fn batch_size(name: &str, value: &str, out: &mut Translation) {
    match parse_integer(name, value, out) {
        Some(bytes) if bytes > BATCH_BYTES as i64 => {
            out.set("batch.size", name, &bytes.to_string());
        }
        Some(_) => out.notice(format!(
            "{name} has no effect: batches hold up to {} bytes, and only a larger value applies",
            BATCH_BYTES
        )),
        None => {}
    }
}

fn request_size(name: &str, value: &str, out: &mut Translation) {
    if let Some(bytes) = parse_integer(name, value, out) {
        let bytes = bytes.clamp(1000, 1_000_000_000);
        out.set("message.max.bytes", name, &bytes.to_string());
    }
}

fn partitioner_class(name: &str, value: &str, out: &mut Translation) {
    match value.rsplit('.').next().unwrap_or(value) {
        "" | "DefaultPartitioner" | "BuiltInPartitioner" => {}
        "RoundRobinPartitioner" | "UniformStickyPartitioner" => {
            out.notice(format!(
                "{name}={value}: keys no longer decide the partition, so the order of an \
                 aggregate's events is lost"
            ));
            out.set("partitioner", name, "random");
            if value.ends_with("RoundRobinPartitioner") {
                out.set("sticky.partitioning.linger.ms", name, "0");
            }
        }
        _ => out.problem(format!(
            "{name}={value} cannot be used: it is a Java class; remove it to place keys as \
             Java's default does"
        )),
    }
}

fn partitioner(name: &str, value: &str, out: &mut Translation) {
    match KeyPartitioner::named(value) {
        Some(partitioner) => out.key_partitioner = partitioner,
        None => out.problem(format!("{name}={value} is not supported")),
    }
}

fn transport(name: &str, value: &str, out: &mut Translation) {
    match TransportKind::named(value) {
        Some(transport) => out.transport = transport,
        // See `Settings::use_batching`.
        None if value == "auto" => {}
        None => out.problem(format!("{name} must be auto, librdkafka or batching")),
    }
}

fn ignore_keys(name: &str, value: &str, out: &mut Translation) {
    if value.eq_ignore_ascii_case("true") {
        out.notice(format!(
            "{name}=true: keys no longer decide the partition, so the order of an aggregate's \
             events is lost"
        ));
        out.set("partitioner", name, "random");
    }
}
