//! Worker properties from the environment, as the images of Connect and Debezium spell them.

use crate::common::decoding::check_variable;
use crate::config::check::overrides::{ALLOWED_FILES, ALLOWED_URLS};
use crate::config::connector::is_debezium;
use crate::config::files::Pairs;
use crate::config::problem::Findings;
use crate::config::settings::Settings;
use crate::config::transforms;

/// Name of the environment in messages.
pub(in crate::config) const ENVIRONMENT: &str = "environment";

/// Short names of the Debezium image.
const SHORT: [(&str, &str); 9] = [
    ("BOOTSTRAP_SERVERS", "bootstrap.servers"),
    ("GROUP_ID", "group.id"),
    ("CONFIG_STORAGE_TOPIC", "config.storage.topic"),
    ("OFFSET_STORAGE_TOPIC", "offset.storage.topic"),
    ("STATUS_STORAGE_TOPIC", "status.storage.topic"),
    ("KEY_CONVERTER", "key.converter"),
    ("VALUE_CONVERTER", "value.converter"),
    ("REST_PORT", "rest.port"),
    ("HOST_NAME", "rest.host.name"),
];

/// The worker properties in `environment`. `CONNECT_*` wins over a short name.
pub(super) fn worker_pairs(environment: &[(String, String)], findings: &mut Findings) -> Pairs {
    let mut pairs = Pairs::new();
    let mut put = |variable: &str, name: String, value: &str| {
        if let Err(text) = check_variable(variable, value) {
            findings.problem(ENVIRONMENT, &name, text);
        }
        pairs.retain(|(known, _)| *known != name);
        pairs.push((name, value.to_owned()));
    };
    for (variable, value) in environment {
        // Kubernetes sets REST_PORT=tcp://… for a service that is called `rest`.
        if let Some((_, name)) = SHORT.iter().find(|(short, _)| short == variable)
            && !value.starts_with("tcp://")
        {
            put(variable, (*name).to_owned(), value);
        }
    }
    // Kafka reads these restrictions from Java's system properties.
    let options = environment.iter().filter(|(name, _)| name == "KAFKA_OPTS");
    for option in options.flat_map(|(_, options)| options.split_whitespace()) {
        if let Some((name, value)) = option.strip_prefix("-D").and_then(|it| it.split_once('='))
            && [ALLOWED_URLS, ALLOWED_FILES].contains(&name)
        {
            put("KAFKA_OPTS", name.to_owned(), value);
        }
    }
    for (variable, value) in environment {
        if let Some(rest) = variable.strip_prefix("CONNECT_")
            && !is_service_link(rest)
        {
            put(variable, property_name(rest), value);
        }
    }
    pairs
}

/// Whether the worker is configured as Debezium's container image expects.
pub(super) fn is_debezium_image(environment: &[(String, String)]) -> bool {
    let telling = [
        "BOOTSTRAP_SERVERS",
        "CONFIG_STORAGE_TOPIC",
        "OFFSET_STORAGE_TOPIC",
    ];
    environment
        .iter()
        .any(|(name, _)| telling.contains(&name.as_str()))
}

/// Warns if a connector gets its converter from a `CONNECT_*` variable that Debezium's image overwrites.
/// `worker` has the weakest layer first.
pub(super) fn warn_of_overwritten_converters(
    environment: &[(String, String)],
    worker: &[Settings],
    connector: &Settings,
    findings: &mut Findings,
) {
    const IMAGE_DEFAULT: &str = "org.apache.kafka.connect.json.JsonConverter";
    if !is_debezium_image(environment) || !is_debezium(connector) {
        return;
    }
    for (short, name) in SHORT.iter().filter(|it| it.1.ends_with(".converter")) {
        let in_image = environment
            .iter()
            .find(|(variable, value)| variable == short && !value.is_empty())
            .map_or(IMAGE_DEFAULT, |(_, value)| value.trim());
        let layers = worker.iter().chain([connector]);
        if let Some(setting) = layers.rev().find_map(|layer| layer.setting(name))
            && setting.origin == ENVIRONMENT
            && !["", in_image].contains(&setting.written.trim())
        {
            let text = format!(
                "comes from CONNECT_{short}, which Debezium's container image overwrites with {short} or \
                 JsonConverter, so a takeover from that image changes every record; remove \
                 CONNECT_{short}, and set {short} to the converter that your consumers expect"
            );
            findings.warn(connector.origin(), name, text);
        }
    }
}

/// Warns if a connector would lose the trace headers that Debezium's image adds with `ENABLE_OTEL=true`.
pub(super) fn warn_of_lost_trace_headers(
    environment: &[(String, String)],
    connector: &Settings,
    findings: &mut Findings,
) {
    const PROPERTY: &str = "tracing.propagate";
    let is_enabled = environment
        .iter()
        .any(|(name, value)| name == "ENABLE_OTEL" && value.trim().eq_ignore_ascii_case("true"));
    if is_enabled && connector.get(PROPERTY).is_none() && transforms::has_router(connector) {
        let text = "is not set, and ENABLE_OTEL=true has no effect, so records lose the traceparent header \
                    that Debezium adds; set tracing.propagate=true in the connector to keep the header, or \
                    false to silence this warning";
        findings.warn(connector.origin(), PROPERTY, text);
    }
}

/// `_` is a dot, `__` an underscore, `___` a hyphen.
fn property_name(variable: &str) -> String {
    variable
        .to_lowercase()
        .replace("___", "-")
        .replace("__", "\u{0}")
        .replace('_', ".")
        .replace('\u{0}', "_")
}

/// Kubernetes adds such variables for a service that is called `connect`.
fn is_service_link(rest: &str) -> bool {
    ["SERVICE_HOST", "SERVICE_PORT", "PORT"]
        .iter()
        .any(|link| rest == *link || rest.starts_with(&format!("{link}_")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(variables: &[(&str, &str)]) -> Pairs {
        let environment: Pairs = variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        worker_pairs(&environment, &mut Findings::default())
    }

    #[test]
    fn variables_become_properties() {
        let found = pairs(&[
            ("CONNECT_BOOTSTRAP_SERVERS", "a:1"),
            ("BOOTSTRAP_SERVERS", "b:1"),
            ("CONNECT_PRODUCER_COMPRESSION_TYPE", "zstd"),
            ("GROUP_ID", "g"),
            ("PATH", "/bin"),
            ("CONNECT_PORT_8083_TCP", "tcp://10.0.0.1:8083"),
            ("CONNECT_SERVICE_HOST", "10.0.0.1"),
        ]);
        let expected = [
            ("group.id", "g"),
            ("bootstrap.servers", "a:1"),
            ("producer.compression.type", "zstd"),
        ];
        let expected: Pairs = expected
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        assert_eq!(found, expected);
        assert_eq!(property_name("A_B__C___D"), "a.b_c-d");
    }
}
