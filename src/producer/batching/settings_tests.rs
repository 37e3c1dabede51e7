use super::*;
use crate::common::error::Class;
use crate::config::KafkaProperties;
use crate::config::properties::{Kind, Status, families};
use crate::kafka::Role;
use crate::producer::BatchSize;
use crate::producer::client::apply_settings;

/// The settings of a producer with these Java properties, and with transactions if they have an id.
pub(crate) fn translate(properties: &[(&str, &str)]) -> Result<TransportSettings, Failure> {
    let mut java = KafkaProperties::default();
    for &(name, value) in [("bootstrap.servers", "broker.invalid")]
        .iter()
        .chain(properties)
    {
        java.0.insert(name.to_owned(), value.to_owned());
    }
    let mut settings = Settings::translate(&java, Role::Producer, "test")?;
    apply_settings(&mut settings, true, &BatchSize::default());
    if let Some(id) = java.get("transactional.id") {
        settings.force("transactional.id", id);
    }
    TransportSettings::new(&settings)
}

/// A new property needs an entry in one of the lists, or here.
#[test]
fn every_working_property_is_accepted_or_rejected_on_purpose() {
    let properties = families()
        .filter(|family| family.prefix == "producer.override.")
        .flat_map(|family| family.properties)
        .filter(|property| property.status == Status::Works);
    let directory = tempfile::tempdir().unwrap();
    let mut rejected = Vec::new();
    for property in properties {
        let values = match property.kind {
            Kind::Choice(values) => values.to_vec(),
            Kind::Flag => vec!["true", "false"],
            _ => vec!["1", "2000"],
        };
        let is_rejected = |value: &str| {
            let outcome = translate(&[
                ("security.protocol", "SSL"),
                ("ssl.ca.location", directory.path().to_str().unwrap()),
                (property.name, value),
            ]);
            outcome.is_err_and(|failure| failure.to_string().contains("transport=batching"))
        };
        if values.into_iter().any(is_rejected) {
            rejected.push(property.name);
        }
    }
    rejected.sort_unstable();
    let expected = [
        "api.version.request",
        "client.dns.lookup",
        "ssl.crl.location",
        "ssl.providers",
    ];
    assert_eq!(rejected, expected);
}

#[test]
fn a_rejection_names_the_property_as_it_was_written() {
    let oauth = |login: &'static str| {
        vec![
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism", "OAUTHBEARER"),
            ("sasl.jaas.config", login),
        ]
    };
    let tls = ("security.protocol", "SSL");
    let mut oidc = oauth("M required clientId=a clientSecret=planted;");
    oidc.push((
        "sasl.oauthbearer.token.endpoint.url",
        "https://planted.invalid",
    ));
    let long = "x".repeat(40_000);
    for properties in [
        oidc,
        oauth("M required clientId=a clientSecret=b oauth.token.endpoint.uri=planted;"),
        oauth("M required unsecuredLoginStringClaim_sub=planted;"),
        vec![tls, ("ssl.crl.location", "planted")],
        vec![tls, ("ssl.cipher.suites", "planted")],
        vec![("compression.type", "lz4"), ("compression.lz4.level", "9")],
        vec![("compression.zstd.level", "22")],
        vec![("bootstrap.servers", "a.servicebus.invalid:9093")],
        vec![("bootstrap.servers", "a.invalid:port")],
        vec![("bootstrap.servers", ",")],
        vec![("linger.ms", "0.5")],
        vec![("client.id", long.as_str())],
        vec![("socket.max.fails", "2")],
    ] {
        let (name, _) = *properties.last().unwrap();
        let failure = translate(&properties).err().expect(name);
        let message = failure.to_string();
        assert!(
            message.contains(name) && !message.contains("planted"),
            "{message}"
        );
        assert_eq!(failure.once_worked().class(), Class::Config, "{message}");
    }
}

#[test]
fn msk_iam_is_accepted_beside_properties_that_do_not_apply() {
    let settings = translate(&[
        ("security.protocol", "SASL_PLAINTEXT"),
        ("sasl.mechanism", "AWS_MSK_IAM"),
        ("sasl.oauthbearer.scope", "unused"),
        ("ssl.crl.location", "unused"),
    ])
    .unwrap();
    assert!(settings.link.login.is_some());
    assert_eq!(settings.machine.reconnect_backoff.max.as_millis(), 2000);
}

#[test]
fn java_properties_reach_the_machine_and_the_links() {
    let TransportSettings { machine, link, .. } = translate(&[
        ("compression.type", "gzip"),
        ("compression.gzip.level", "2"),
        ("max.in.flight.requests.per.connection", "3"),
        ("max.request.size", "4000"),
        ("metadata.max.age.ms", "500"),
        ("request.timeout.ms", "600"),
        ("send.buffer.bytes", "7000"),
    ])
    .unwrap();
    assert_eq!(machine.compression, Compression::Gzip { level: Some(2) });
    assert_eq!(machine.max_in_flight, 3);
    assert_eq!([machine.batch_bytes, machine.request_bytes], [4000; 2]);
    assert_eq!(machine.metadata_max_age.as_millis(), 500);
    assert_eq!(machine.request_timeout.as_millis(), 600);
    assert_eq!(link.response_timeout.as_millis(), 600);
    let socket = SocketOptions {
        family: AddressFamily::Any,
        no_delay: true,
        keepalive: true,
        send_buffer_bytes: 7000,
        receive_buffer_bytes: 0,
    };
    assert_eq!(link.socket, socket);
}
