//! Leftovers and mistakes in real files: which are ignored, which warn, and which are errors.

use crate::config::files::*;
use crate::support::command::{Finished, run};

fn with_worker(worker: &str, connector: &str) -> Finished {
    run(&["validate", "-w", &write(worker), &write(connector)])
}

#[test]
fn worker_properties_in_a_debezium_connector_warn() {
    let over = |worker| with_worker(worker, &debezium("group.id=a"));
    assert_warns(over("group.id=b"), "group.id: overrides a different value");
    assert!(!over("group.id=a").expect(0).stderr.contains("group.id"));
    let export = EXPORT.replace(
        "\"plugin.name\"",
        "\"bootstrap.servers\": \"old:1\", \"plugin.name\"",
    );
    assert_warns(validate(export), "bootstrap.servers: ignored");
}

#[test]
fn a_leftover_offsets_file_yields_to_the_workers_topic() {
    let (file, topic) = ("offset.storage.file.filename=f", "offset.storage.topic=t");
    assert_warns(with_worker(topic, &debezium(file)), "filename: ignored");
    let distributed = format!("{file}\n{topic}\nconfig.storage.topic=c");
    assert_warns(with_worker(&distributed, MINIMAL), "filename: ignored");
    with_worker(topic, &format!("{MINIMAL}{file}")).expect(2);
}

#[test]
fn an_unresolved_placeholder_causes_no_further_errors() {
    let unset = ["hostname", "port", "user", "dbname"]
        .map(|name| format!("database.{name}=${{env:UNSET}}\n"));
    let log = validate(debezium(&unset.concat())).expect(2).stderr;
    assert_eq!(log.lines().count(), 4, "{log}");
    assert_eq!(log.matches("cannot be resolved").count(), 4, "{log}");
}

#[test]
fn validate_rejects_sasl_settings_that_run_rejects() {
    let sasl = |rest: &str| {
        with_worker(
            &format!("security.protocol=SASL_SSL\nsasl.mechanism={rest}"),
            MINIMAL,
        )
    };
    for (rest, cause) in [
        ("OAUTHBEARER", "token.endpoint.url is required"),
        (
            "PLAIN\nsasl.jaas.config=PlainLoginModule required username=a password=planted-",
            "semicolon",
        ),
        ("PLAIN\nsasl.jaas.config=planted-", "sasl.jaas.config"),
    ] {
        assert_eq!(
            sasl(rest)
                .expect(2)
                .says(&[cause])
                .unwrapped()
                .lines()
                .count(),
            1
        );
    }
    let provider = "config.providers.s.class=io.strimzi.kafka.KubernetesSecretConfigProvider";
    sasl(&format!(
        "PLAIN\nsasl.jaas.config=${{s:a/b:c}}\nconfig.providers=s\n{provider}"
    ))
    .expect(0);
}

#[test]
fn a_pem_store_has_the_size_limit_and_need_not_exist() {
    let trusting = |path: &str| {
        let worker = format!(
            "security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location={path}"
        );
        with_worker(&worker, MINIMAL)
    };
    trusting(&write("#".repeat(17 << 20)))
        .expect(2)
        .says(&["the limit is 16 MiB"]);
    trusting("/no/such/file").expect(0);
}

#[test]
fn a_kafka_connect_resource_warns() {
    assert_warns(
        validate(format!("kind: KafkaConnect\n---\n{STRIMZI}")),
        "KafkaConnect: ignored",
    );
}

#[test]
fn debezium_server_typos_are_errors_and_unused_sink_settings_warn() {
    for name in [
        "sink.kafka.produser.security.protocol",
        "sorce.slot.name",
        "format.valeu",
        "source.offset.storage.file.filenam",
    ] {
        let file = format!("{SERVER}debezium.{name}=x\n");
        validate(&file).expect(2).says(&[name, "did you mean"]);
        assert_warns(
            validate(file + "debezium.source.unknown.properties=warn"),
            name,
        );
    }
    for name in ["sink.kafka.wait.ms", "sink.pubsub.project.id"] {
        assert_warns(
            validate(format!("{SERVER}debezium.{name}=${{UNSET}}")),
            name,
        );
    }
}

#[test]
fn harmless_json_and_yaml_variations_load() {
    let yaml = format!(
        "{STRIMZI}    plugin.name: pgoutput\n    slot.failover: yes\n    slot.name: no\n  pause: off\n"
    );
    validate(yaml).expect(0).says(&["slot \"no\""]);
    validate(format!("{STRIMZI}    slot.failover: 'yes'")).expect(2);
    for key in ["description", "$schema"] {
        assert_warns(
            validate(VERSION_1.replacen('{', &format!("{{\"{key}\": \"x\","), 1)),
            key,
        );
    }
}

#[test]
fn leftover_client_settings_load() {
    let kerberos = "sasl.kerberos.service.name=kafka";
    with_worker(kerberos, MINIMAL).expect(0);
    for mechanism in ["", "sasl.mechanism=GSSAPI"] {
        let worker = format!("{kerberos}\nsecurity.protocol=SASL_SSL\n{mechanism}");
        with_worker(&worker, MINIMAL).expect(2).says(&["Kerberos"]);
    }
    validate(format!(
        "{MINIMAL}value.converter=io.confluent.connect.avro.AvroConverter\n\
         value.converter.schema.registry.url=http://127.0.0.1:1\n\
         value.converter.schema.registry.ssl.protocol=TLSv1.2"
    ))
    .expect(0)
    .says(&["ssl.protocol: has no effect"]);
}

#[test]
fn the_ssl_mode_of_other_connectors_is_an_error_if_it_conflicts() {
    for other in ["database.sslmode", "driver.sslmode"] {
        validate(debezium(&format!(
            "database.ssl.mode=require\n{other}=disable"
        )))
        .expect(2)
        .says(&["database.ssl.mode: contradicts", other]);
    }
    validate(debezium("database.ssl.mode=strict")).expect(2);
}

#[test]
fn harmless_values_of_real_files_warn() {
    let flushing = with_worker("offset.flush.interval.ms=0", MINIMAL);
    assert_warns(flushing, "offset.flush.interval.ms: 0 counts as 50 ms");
    let locking = r#""snapshot.locking.mode": "minimal", "database.server.name""#;
    let old = VERSION_1.replace(r#""database.server.name""#, locking);
    assert_warns(validate(old), "snapshot.locking.mode: ignored");
    for line in ["flush.lsn.source=false", "lsn.flush.mode=manual"] {
        assert_warns(validate(debezium(line)), "Postgres retains all WAL");
    }
}

#[test]
fn the_properties_of_other_connectors_share_one_warning() {
    let history =
        (0..17).map(|number| format!("schema.history.internal.option{number}=planted-\n"));
    let lines = format!(
        "{}database.server.id=1\ninvented=1",
        String::from_iter(history)
    );
    let stderr = validate(debezium(&lines)).expect(0).unwrapped();
    let ignored = Vec::from_iter(stderr.lines().filter(|line| line.contains("ignored")));
    assert_eq!(ignored.len(), 2, "{stderr}");
    assert!(
        stderr.contains("14 more: only other connectors"),
        "{stderr}"
    );
}
