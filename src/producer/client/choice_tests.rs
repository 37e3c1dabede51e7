use std::io::Write as _;
use std::net::TcpListener;

use super::*;
use crate::config::{Boundary, ExactlyOnce};
use crate::kafka::TransportKind::{Batching, Librdkafka};
use crate::producer::tests::{cluster, options};

fn at_least_once(properties: &[(&str, &str)]) -> ProducerOptions {
    options(&cluster(1), properties)
}

fn exactly_once(properties: &[(&str, &str)]) -> ProducerOptions {
    let mut options = at_least_once(properties);
    options.delivery.exactly_once = Some(ExactlyOnce {
        transactional_id: "test".to_owned(),
        boundary: Boundary::Poll,
        timeout: Duration::from_secs(10),
        max_records: 5,
    });
    options
}

/// Opens no connection.
fn choose(options: &ProducerOptions) -> TransportChoice {
    let mut settings = translate_settings(options).unwrap();
    let choice = TransportChoice::apply(&mut settings, &options.delivery, &Fallback::default());
    assert_eq!(settings.transport(), choice.kind);
    choice
}

#[test]
fn only_the_default_depends_on_the_delivery() {
    assert_eq!(choose(&at_least_once(&[])).kind, Librdkafka);
    assert_eq!(choose(&exactly_once(&[])).kind, Batching);
    for (value, expected) in [
        ("auto", Batching),
        ("batching", Batching),
        ("librdkafka", Librdkafka),
    ] {
        let properties = [("transport", value)];
        assert_eq!(choose(&at_least_once(&properties)).kind, expected);
        assert_eq!(choose(&exactly_once(&properties)).kind, expected);
    }
}

#[test]
fn an_unsupported_setting_selects_librdkafka_and_is_named() {
    // The first property of each case is the obstacle.
    let cases: [&[(&str, &str)]; 5] = [
        &[("bootstrap.servers", "hub.servicebus.invalid:9093")],
        &[("compression.lz4.level", "3"), ("compression.type", "lz4")],
        &[("ssl.crl.location", "/crl"), ("security.protocol", "SSL")],
        &[(
            "client.dns.lookup",
            "resolve_canonical_bootstrap_servers_only",
        )],
        &[
            ("sasl.oauthbearer.token.endpoint.url", "https://id.invalid"),
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism", "OAUTHBEARER"),
            ("sasl.jaas.config", "M required clientId=a clientSecret=b;"),
        ],
    ];
    for properties in cases {
        let choice = choose(&exactly_once(properties));
        assert_eq!(choice.kind, Librdkafka, "{properties:?}");
        assert!(choice.reason.contains(properties[0].0), "{choice}");
        assert!(!choice.reason.contains("; set "), "{choice}");
    }
}

/// Probes a server that responds with a TLS alert. `None` if the probe fails.
async fn probe_alerting_server(
    transport: &str,
    protocol: &str,
    librdkafka_connects: bool,
) -> Option<TransportKind> {
    const HANDSHAKE_FAILURE: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept()?;
        stream.write_all(&HANDSHAKE_FAILURE)?;
        std::io::copy(&mut stream, &mut std::io::sink())
    });
    let options = exactly_once(&[
        ("bootstrap.servers", &address),
        ("transport", transport),
        ("security.protocol", protocol),
    ]);
    let fallback = Fallback::default();
    let outcome = probe(&options, &fallback, async { librdkafka_connects }).await;
    assert_eq!(fallback.reason().is_some(), outcome.is_ok());
    outcome.ok().map(|choice| choice.kind)
}

#[tokio::test]
async fn a_probe_falls_back_only_if_the_transport_may_be_at_fault() {
    for (transport, protocol, librdkafka_connects, expected) in [
        ("auto", "SSL", true, Some(Librdkafka)),
        ("auto", "SSL", false, None),
        ("batching", "SSL", true, None),
        // Without TLS, the alert is a malformed response.
        ("auto", "PLAINTEXT", false, Some(Librdkafka)),
        ("batching", "PLAINTEXT", true, None),
    ] {
        let kind = probe_alerting_server(transport, protocol, librdkafka_connects).await;
        assert_eq!(kind, expected, "{transport} with {protocol}");
    }
}
