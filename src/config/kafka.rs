//! Kafka client properties: which client gets which, and what may not be said.

use std::collections::BTreeMap;
use std::path::Path;

use super::connector::{is_reconciliation, is_sink};
use super::problem::Findings;
use super::properties::{CONSUMER, KAFKA, Kind, LIBRDKAFKA, OWN, Property, Status, WORKER};
use super::settings::{Setting, Settings};
use super::validated::KafkaProperties;
use super::value;
use crate::common::keystore::{KEY_SOURCES, Stores, TRUST_SOURCES};

/// What counts as security when deciding whether a producer has settings of its own.
fn is_security(name: &str) -> bool {
    name == "security.protocol" || name.starts_with("sasl.") || name.starts_with("ssl.")
}

/// Security properties that mean nothing alone, and so do not replace the worker's.
fn is_supplementary(name: &str) -> bool {
    name.ends_with("store.password")
        || name.ends_with(".sub.claim.name")
        || name == "sasl.client.callback.handler.class"
}

/// What a client is for: what its settings stand below.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Client {
    Producer,
    Consumer,
}

impl Client {
    fn word(self) -> &'static str {
        match self {
            Client::Producer => "producer",
            Client::Consumer => "consumer",
        }
    }

    fn property(self, name: &str) -> Option<&'static Property> {
        let own = match self {
            Client::Producer => None,
            Client::Consumer => CONSUMER.find(name),
        };
        own.or_else(|| property(name))
    }
}

fn property(name: &str) -> Option<&'static Property> {
    [&KAFKA, &LIBRDKAFKA]
        .iter()
        .find_map(|family| family.find(name))
}

/// Whether the worker property `name` changes a Kafka client.
pub(super) fn is_client_setting(name: &str) -> bool {
    name.starts_with("producer.") || name.starts_with("consumer.") || is_used(property(name))
}

/// Whether a client property is to be handed on.
fn is_used(property: Option<&Property>) -> bool {
    property.is_some_and(|property| property.status == Status::Works)
}

/// The value as Java would parse it: words in the table's spelling, nothing around numbers; text
/// and secrets untouched.
fn normal(property: Option<&Property>, value: &str) -> String {
    match property.map(|property| property.kind) {
        None | Some(Kind::Text | Kind::Secret | Kind::Path) => value.to_owned(),
        Some(Kind::Choice(allowed)) => {
            value::choice(value, allowed).map_or_else(|_| value.to_owned(), str::to_owned)
        }
        Some(Kind::Flag) => value.trim().to_lowercase(),
        Some(_) => value.trim().to_owned(),
    }
}

/// The worker's own clients: top-level properties.
pub(super) fn client(worker: &Settings, findings: &mut Findings) -> KafkaProperties {
    let mut found: BTreeMap<&str, &Setting> = worker
        .iter()
        .filter(|setting| {
            let worker_only = WORKER.find(&setting.name).is_some();
            is_used(property(&setting.name))
                && (!worker_only || setting.name == "bootstrap.servers")
        })
        .map(|setting| (setting.name.as_str(), setting))
        .collect();
    prefer_inline_stores(&mut found, findings);
    check_stores(&found, findings);
    require_credentials(&found, findings);
    // Delivery settings make no sense for these clients; Connect warns and ignores them too.
    for name in [
        "acks",
        "enable.idempotence",
        "max.in.flight.requests.per.connection",
        "transport",
    ] {
        if let Some(setting) = found.remove(name) {
            findings.notice(
                &setting.origin,
                name,
                format!("has no effect: producers need the prefix producer. (producer.{name})"),
            );
        }
    }
    let mut client = owned(&found, property);
    client
        .0
        .entry("bootstrap.servers".to_owned())
        .or_insert_with(|| "localhost:9092".to_owned());
    client
}

fn owned(
    found: &BTreeMap<&str, &Setting>,
    property: impl Fn(&str) -> Option<&'static Property>,
) -> KafkaProperties {
    let owned = |(name, setting): (&&str, &&Setting)| {
        ((*name).to_owned(), normal(property(name), &setting.value))
    };
    KafkaProperties(found.iter().map(owned).collect())
}

/// The producer of a connector: worker `producer.*`, then `producer.override.*`; the worker's own
/// security settings where neither has any.
pub(super) fn producer(
    connector: &Settings,
    worker: &Settings,
    client: &KafkaProperties,
    findings: &mut Findings,
) -> KafkaProperties {
    let settings = (connector, worker);
    let (producer, found) = of_connector(Client::Producer, settings, client, findings);
    refuse_reordering(connector, &found, findings);
    let produces = !(is_sink(connector) || is_reconciliation(connector))
        || connector
            .get("errors.deadletterqueue.topic.name")
            .is_some_and(|it| !it.is_empty());
    if let Some(setting) = found.get("queue.buffering.backpressure.threshold")
        && produces
        && setting.value.trim().parse().is_ok_and(|it: i64| it > 1)
    {
        let text = "must be 1, because the producer is idempotent; remove it";
        findings.problem(&setting.origin, &setting.name, text);
    }
    producer
}

/// The consumer of a sink, in the same way.
pub(super) fn consumer(
    connector: &Settings,
    worker: &Settings,
    client: &KafkaProperties,
    findings: &mut Findings,
) -> KafkaProperties {
    of_connector(Client::Consumer, (connector, worker), client, findings).0
}

/// The properties of one client, and the settings that they come from.
fn of_connector<'a>(
    kind: Client,
    (connector, worker): (&'a Settings, &'a Settings),
    client: &KafkaProperties,
    findings: &mut Findings,
) -> (KafkaProperties, BTreeMap<&'a str, &'a Setting>) {
    let word = kind.word();
    let (own, overriding) = match kind {
        Client::Producer => ("producer.", "producer.override."),
        Client::Consumer => ("consumer.", "consumer.override."),
    };
    let mut found: BTreeMap<&str, &Setting> = worker
        .below(own)
        .filter(|(_, setting)| !setting.name.starts_with(overriding))
        .chain(connector.below(overriding))
        .filter(|(name, _)| is_used(kind.property(name)))
        .collect();
    prefer_inline_stores(&mut found, findings);
    check_stores(&found, findings);
    require_credentials(&found, findings);
    let mut properties = owned(&found, |name| kind.property(name));
    let has_endpoint_ca = properties
        .0
        .keys()
        .any(|name| name.starts_with("https.ca."));
    let fallback: Vec<_> = client
        .0
        .iter()
        .filter(|(name, _)| {
            is_security(name) || (name.starts_with("https.ca.") && !has_endpoint_ca)
        })
        .collect();
    if !properties
        .0
        .keys()
        .any(|name| is_security(name) && !is_supplementary(name))
        && !fallback.is_empty()
    {
        findings.notice(
            connector.origin(),
            &format!("{overriding}security.protocol"),
            format!(
                "is not set, so the {word} inherits the worker's own security settings; Kafka Connect would \
                 need them repeated as {word}.* properties"
            ),
        );
        properties.0.extend(
            fallback
                .into_iter()
                .map(|(name, value)| (name.clone(), value.clone())),
        );
    }
    if let Some(brokers) = client.get("bootstrap.servers") {
        properties
            .0
            .entry("bootstrap.servers".to_owned())
            .or_insert_with(|| brokers.to_owned());
    }
    (properties, found)
}

fn refuse_reordering(
    connector: &Settings,
    found: &BTreeMap<&str, &Setting>,
    findings: &mut Findings,
) {
    if connector.view("", &OWN).flag("allow.reordering") {
        return;
    }
    let mut refuse = |name: &str, is_bad: &dyn Fn(&str) -> bool, harm: &str| {
        if let Some(setting) = found
            .get(name)
            .filter(|setting| is_bad(setting.value.trim()))
        {
            findings.problem(
                &setting.origin,
                &setting.name,
                format!(
                    "{:?} is rejected: {harm}; remove it, or have it ignored with \
                     allow.reordering=true",
                    setting.written
                ),
            );
        }
    };
    refuse(
        "acks",
        &|value| matches!(value, "0" | "1"),
        "an event could be lost when a broker fails",
    );
    refuse(
        "enable.idempotence",
        &|value| value::flag(value) == Ok(false),
        "a retried request could duplicate or reorder events",
    );
    refuse(
        "max.in.flight.requests.per.connection",
        &|value| value.parse().is_ok_and(|requests: i64| requests > 5),
        "idempotence keeps the order of at most 5 requests",
    );
}

/// A SASL connection needs a mechanism that is built in, and something to log in with.
fn require_credentials(found: &BTreeMap<&str, &Setting>, findings: &mut Findings) {
    let Some(protocol) = found.get("security.protocol") else {
        return;
    };
    if !protocol.value.trim().to_uppercase().starts_with("SASL_") {
        return;
    }
    let beside = |name: &str| {
        let stem = protocol.name.strip_suffix("security.protocol");
        format!("{}{name}", stem.unwrap_or_default())
    };
    let origin = &protocol.origin;
    match found
        .get("sasl.mechanism")
        .map(|setting| setting.value.trim().to_uppercase()).as_deref()
    {
        None => findings.problem(
            origin,
            &beside("sasl.mechanism"),
            "is required: Java's default is GSSAPI (Kerberos), which is not supported; use SCRAM-SHA-512, \
             PLAIN or OAUTHBEARER",
        ),
        Some("OAUTHBEARER") => check_login_handler(found, findings),
        Some(mechanism @ ("PLAIN" | "SCRAM-SHA-256" | "SCRAM-SHA-512")) => {
            let given = ["sasl.jaas.config", "sasl.username"]
                .iter()
                .any(|name| found.contains_key(name));
            if !given {
                findings.problem(
                    origin,
                    &beside("sasl.jaas.config"),
                    format!("is required: {mechanism} needs a user and a password"),
                );
            }
        }
        Some(_) => {}
    }
}

fn check_login_handler(found: &BTreeMap<&str, &Setting>, findings: &mut Findings) {
    const SUPPORTED: [&str; 3] = [
        "OAuthBearerLoginCallbackHandler",
        "JaasClientOauthLoginCallbackHandler",
        "IAMOAuthBearerLoginCallbackHandler",
    ];
    // In librdkafka's own form of the settings, a handler is a leftover.
    if let Some(setting) = found.get("sasl.login.callback.handler.class")
        && !found.contains_key("sasl.oauthbearer.method")
        && let Some(class) = setting.value.trim().rsplit('.').next()
        && !class.is_empty()
        && !SUPPORTED.contains(&class)
    {
        let text = format!(
            "{:?} is not supported; use one of {}",
            setting.written,
            SUPPORTED.join(", ")
        );
        findings.problem(&setting.origin, &setting.name, text);
    }
}

/// PEM text takes precedence over a store file beside it, so a file that sets both still works. Two sources from
/// different files or prefixes stay, and `kafka` rejects them: one would replace another author's store.
fn prefer_inline_stores(found: &mut BTreeMap<&str, &Setting>, findings: &mut Findings) {
    for sources in [TRUST_SOURCES, KEY_SOURCES] {
        let names = sources.map(|name| format!("ssl.{name}"));
        let [file, inline] = names.each_ref().map(|name| {
            let setting = found.get(name.as_str()).copied();
            setting.filter(|it| !it.value.trim().is_empty())
        });
        if let (Some(file), Some(inline)) = (file, inline)
            && file.origin == inline.origin
            && file.name.strip_suffix(&names[0]) == inline.name.strip_suffix(&names[1])
        {
            let text = format!("ignored: {} is set too, and applies", inline.name);
            findings.warn(&file.origin, &file.name, text);
            found.remove(names[0].as_str());
        }
    }
}

/// Opens the stores that exist: `validate` may run where they are not mounted.
fn check_stores(found: &BTreeMap<&str, &Setting>, findings: &mut Findings) {
    let value = |name: &str| Some(found.get(name)?.value.trim());
    let uses_tls =
        value("security.protocol").is_some_and(|protocol| protocol.to_uppercase().ends_with("SSL"));
    if !uses_tls
        || found
            .values()
            .any(|setting| findings.is_deferred(&setting.origin, &setting.name))
    {
        return;
    }
    for store in ["truststore", "keystore"] {
        let location = format!("{store}.location");
        let setting = found.get(&*format!("ssl.{location}"));
        let Some(setting) = setting.filter(|it| Path::new(it.value.trim()).is_file()) else {
            continue;
        };
        let stores = Stores::new(setting.name.trim_end_matches(&location), |name| {
            value(&format!("ssl.{name}"))
        });
        let failure = match store {
            "truststore" => stores.trust().err(),
            _ => stores.identity().err(),
        };
        if let Some(text) = failure.as_ref().map(ToString::to_string) {
            findings.problem(
                &setting.origin,
                &setting.name,
                text.trim_start_matches(&setting.name).trim(),
            );
        }
    }
}
