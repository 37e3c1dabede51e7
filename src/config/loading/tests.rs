//! The values that files of other programs and of old versions result in.

use std::fs;
use std::path::Path;

use proptest::prelude::*;

use crate::config::{
    Connector, LoadRequest, Loaded, Problem, SourceConnector, TransformKind, load,
};

const STRIMZI: &str = "strimzi.yaml";
const EXPORT: &str = "connect-export.json";
const SERVER: &str = "debezium-server.properties";
const VERSION_1: &str = "debezium-1.9.json";

const MINIMAL: &str =
    "database.hostname=db\ndatabase.user=u\ndatabase.dbname=d\ntable.include.list=public.outbox\n";
const DEBEZIUM: &str =
    "connector.class=PostgresConnector\ntransforms=outbox\ntransforms.outbox.type=EventRouter\n";
const PASSWORD: &str = "from the environment";

fn sample(name: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("connector-configs");
    fs::read_to_string(directory.join(name)).unwrap()
}

fn debezium(more: &str) -> String {
    format!("{MINIMAL}{DEBEZIUM}{more}\n")
}

fn load_file(content: impl AsRef<[u8]>) -> Result<Loaded, Vec<Problem>> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("orders");
    fs::write(&path, content).unwrap();
    load(&LoadRequest {
        worker_file: None,
        connector_files: vec![path],
        environment: vec![("WALPOST_DB_PASSWORD".to_owned(), PASSWORD.to_owned())],
    })
}

fn source(content: impl AsRef<[u8]>) -> SourceConnector {
    match &load_file(content).unwrap().config.connectors[..] {
        [Connector::Source(source)] => (**source).clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn properties_follow_java() {
    let user = |line: &[u8]| source([MINIMAL.as_bytes(), line].concat()).database.user;
    assert_eq!(
        user("! note\ndatabase.user:  a \\u00e9é \\\n   c".as_bytes()),
        "a éé c"
    );
    assert_eq!(user(b"# \xe9\ndatabase.user=\\u00e9"), "é");
}

#[test]
fn names_of_version_1_apply_only_where_they_did() {
    let meaning = |more: &str| {
        let old = "database.server.name=old\ncolumn.blacklist=c\ntransforms.outbox.table.field.event.payload.id=stream";
        let source = source(debezium(&format!("{old}\n{more}")));
        let TransformKind::EventRouter(router) = &source.routing.transforms[0].kind else {
            panic!("no router")
        };
        format!(
            "{} {} {}",
            source.topic_prefix,
            router.key,
            source.routing.columns.filter.excludes("c")
        )
    };
    assert_eq!(meaning(""), "old stream true");
    assert_eq!(
        meaning("topic.prefix=new\nunknown.properties=warn"),
        "new aggregateid false"
    );
    assert_eq!(
        meaning("unknown.properties=warn"),
        "orders aggregateid false"
    );
}

#[test]
fn a_property_that_may_hide_values_is_ignored_only_on_request() {
    let mask = "transforms.mask.type=MaskField$Value\ntransforms.mask.fields=ssn";
    let replace = "transforms=drop\ntransforms.drop.type=ReplaceField$Value";
    for (lines, is_rejected) in [
        ("column.blacklist=s.t.c".to_owned(), true),
        ("column.whitelist=s.t.c".to_owned(), true),
        ("table.blacklist=s.t".to_owned(), true),
        ("column.exclude=s.t.c".to_owned(), true),
        ("column.mask.with.chars=s.t.c".to_owned(), true),
        ("schema.excludes=s".to_owned(), true),
        (mask.to_owned(), true),
        (format!("{replace}\ntransforms.drop.fields=ssn"), true),
        (
            format!("{replace}\ntransforms.drop.exclude=a\ntransforms.drop.blacklist=b"),
            true,
        ),
        (
            "column.blacklist=s.t.c\ncolumn.exclude.list=s.t.c".to_owned(),
            false,
        ),
        ("schema.history.internal.kafka.topic=h".to_owned(), false),
        ("transforms.old.type=RegexRouter".to_owned(), false),
    ] {
        let file = format!(
            "{MINIMAL}connector.class=PostgresConnector\ntopic.prefix=shop\nchange.events=true\n{lines}"
        );
        assert_eq!(load_file(&file).is_err(), is_rejected, "{lines}");
        assert!(
            load_file(format!("{file}\nunknown.properties=warn")).is_ok(),
            "{lines}"
        );
    }
}

#[test]
fn debezium_server_expressions_follow_quarkus() {
    let file = sample(SERVER) + "role=a\n%prod.role=b\n%dev.role=c\ndebezium.source.database.user=";
    for (written, value) in [
        ("${role}", "b"),
        ("${no:${nor:x:y}}z", "x:yz"),
        ("$${role}$1", "${role}$1"),
        (r"\\${role}", "${role}"),
        ("${walpost.db.password}", PASSWORD),
    ] {
        assert_eq!(source(format!("{file}{written}")).database.user, value);
    }
}

#[test]
fn a_worker_property_in_an_exported_connector_is_ignored() {
    let export = sample(EXPORT).replace(
        "\"plugin.name\"",
        "\"bootstrap.servers\": \"old:1\", \"plugin.name\"",
    );
    assert_eq!(
        source(export).delivery.producer.get("bootstrap.servers"),
        Some("localhost:9092")
    );
}

#[test]
fn yes_without_quotes_is_true_in_yaml() {
    let yaml = sample(STRIMZI) + "    slot.failover: yes\n";
    assert!(source(yaml).slot.failover);
}

#[test]
fn the_timeouts_of_the_jdbc_driver_apply() {
    let database = source(format!(
        "{MINIMAL}database.connectTimeout=7\ndatabase.socketTimeout=8"
    ))
    .database;
    assert_eq!(
        [database.connect_timeout, database.query_timeout].map(|it| it.as_secs()),
        [7, 8]
    );
}

#[test]
fn a_named_ca_means_verify_full_unless_a_mode_is_set() {
    for (lines, expected) in [
        ("", "Unset"),
        ("database.sslrootcert=", "Unset"),
        ("database.sslmode=prefer", "Prefer"),
        ("database.sslrootcert=/ca.pem", "VerifyFull"),
        (
            "driver.sslrootcert=/ca.pem\ndatabase.ssl=false",
            "VerifyFull",
        ),
        (
            "driver.sslrootcert=/ca.pem\ndatabase.sslmode=prefer",
            "Prefer",
        ),
    ] {
        let mode = source(debezium(lines)).database.tls.mode;
        assert_eq!(format!("{mode:?}"), expected, "{lines}");
    }
}

#[test]
fn the_ssl_mode_of_other_connectors_is_enforced() {
    let mode = |lines: &str| format!("{:?}", source(debezium(lines)).database.tls.mode);
    for (lines, expected) in [
        ("database.ssl.mode=verify-full", "VerifyFull"),
        ("database.ssl.mode=REQUIRED", "Require"),
        (
            "database.ssl.mode=verify_ca\ndatabase.sslmode=verify-ca",
            "VerifyCa",
        ),
    ] {
        assert_eq!(mode(lines), expected, "{lines}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_file_is_loaded_or_rejected(
        name in prop::sample::select(vec![STRIMZI, EXPORT, SERVER, VERSION_1]),
        at: prop::sample::Index,
        damage in r#"[\[\]{}":,$&*/#\\ \né-]{1,6}"#,
    ) {
        let sample = sample(name);
        let (before, after) = sample.split_at(at.index(sample.len()));
        match load_file(format!("{before}{damage}{after}")) {
            Ok(loaded) => prop_assert_eq!(loaded.config.connectors.len(), 1),
            Err(problems) => prop_assert!(!problems.is_empty()),
        }
    }
}
