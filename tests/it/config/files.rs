//! Configuration files as people have them: formats, encodings, old names and common mistakes.

use crate::support::command::{Finished, run, run_with};
use crate::support::{Scene, Walpost, cleanup, postgres};

pub(crate) const STRIMZI: &str = include_str!("../../../connector-configs/strimzi.yaml");
pub(crate) const EXPORT: &str = include_str!("../../../connector-configs/connect-export.json");
pub(crate) const SERVER: &str =
    include_str!("../../../connector-configs/debezium-server.properties");
pub(crate) const VERSION_1: &str = include_str!("../../../connector-configs/debezium-1.9.json");
pub(crate) const MINIMAL: &str =
    "database.hostname=db\ndatabase.user=u\ndatabase.dbname=d\ntable.include.list=public.outbox\n";
const DEBEZIUM: &str =
    "connector.class=PostgresConnector\ntransforms=outbox\ntransforms.outbox.type=EventRouter\n";
const PASSWORD: (&str, &str) = ("WALPOST_DB_PASSWORD", postgres::PASSWORD);

pub(crate) fn write(content: impl AsRef<[u8]>) -> String {
    let path = cleanup::folder("file").join("orders");
    std::fs::write(&path, content).unwrap();
    path.display().to_string()
}

pub(crate) fn validate(content: impl AsRef<[u8]>) -> Finished {
    run_with(&["validate", &write(content)], &[PASSWORD])
}

pub(crate) fn debezium(more: &str) -> String {
    format!("{MINIMAL}{DEBEZIUM}{more}\n")
}

#[track_caller]
pub(crate) fn assert_warns(finished: Finished, text: &str) {
    let log = finished.expect(0).unwrapped();
    assert!(
        log.lines()
            .any(|line| line.contains("WARN") && line.contains(text)),
        "{text}: {log}"
    );
}

#[test]
fn every_format_is_read_in_every_encoding() {
    for sample in [STRIMZI, EXPORT, SERVER, VERSION_1] {
        let text = format!(
            "\u{feff}{}",
            sample.replace("localhost", "büro").replace('\n', "\r\n")
        );
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), &little, &big] {
            validate(bytes)
                .expect(0)
                .says(&["database \"shop\" at büro:5432"]);
        }
        for bytes in [&little[2..], &big[2..]] {
            validate(bytes)
                .expect(2)
                .says(&["UTF-16 without a byte order mark", "save the file as UTF-8"]);
        }
    }
}

#[test]
fn a_password_that_is_not_utf8_is_an_error() {
    validate([MINIMAL.as_bytes(), b"database.password=planted-\x80\n"].concat())
        .expect(2)
        .says(&[
            "database.password: its value is not UTF-8",
            "save the file as UTF-8",
        ]);
}

#[test]
fn json_may_have_comments_but_no_ambiguity() {
    let with =
        |members: &str| VERSION_1.replace("\"config\": {", &format!("\"config\": {{{members}"));
    let commented = with(
        "/* a\nb */ \"_comment\": [1], \"gone\": null, \"database.port\": 7, \"publication.name\": \"a//b#c\", // d",
    );
    validate(format!("// shop\n{commented}"))
        .expect(0)
        .says(&["localhost:7", "\"a//b#c\""]);
    validate(with("/*\n\n*/ oops"))
        .expect(2)
        .says(&["not valid JSON", "line 5"]);
    validate(with(
        r#""transforms": "x", "a": [1], "b": {}, "name": "other","#,
    ))
    .expect(2)
    .says(&[
        "transforms: is set twice",
        "a: is an array",
        "b: is an object",
        "name: differs",
    ]);
}

#[test]
fn of_several_connectors_only_running_outbox_connectors_are_taken() {
    assert_warns(validate(EXPORT), "[archive]: connector.class: skipped");
    let second = STRIMZI.replace("shop-outbox", "&name second")
        + "    <<: {slot.name: *name, database.dbname: other}\n";
    let paused = STRIMZI.replace("tasksMax: 1", "state: paused");
    let all = validate(format!(
        "kind: Secret\n---\n{STRIMZI}---\n{second}---\n{paused}"
    ))
    .says(&["\"shop\" at localhost:5432, slot \"second\""]);
    assert_eq!(all.stdout.lines().count(), 2);
    assert_warns(all, "spec.state: skipped");
    validate(paused).expect(2).says(&["spec.state"]);
}

#[test]
fn an_unusable_file_gets_one_error_that_names_the_cause() {
    let aliases: String = (0..40)
        .map(|n| format!("k{n}: &a{} [*a{n}, *a{n}]\n", n + 1))
        .collect();
    for (content, cause) in [
        ("", "unrecognized format"),
        ("PK\u{3}\u{4}\0\0", "unrecognized format"),
        (
            "<config>\n<password>planted-</password>\n</config>",
            "unrecognized format",
        ),
        (
            "services:\n  db:\n    image: postgres\n",
            "unrecognized format",
        ),
        (
            r#"{"error_code": 404, "message": "not found"}"#,
            "unrecognized format",
        ),
        (
            &format!("curl connect/connectors -d '{VERSION_1}'"),
            "unrecognized format",
        ),
        ("kind: KafkaConnector\nspec: \"planted-", "not valid YAML"),
        ("kind: KafkaConnector\nspec: {{ .Values.spec }}", "template"),
        (&format!("kind: &a0 x\n{aliases}"), "aliases"),
        (&format!("{}kind: x", "- ".repeat(200)), "nested deeper"),
        (&"a=b\n".repeat(5001), "the limit is 5000"),
        (&"#".repeat((16 << 20) + 1), "the limit is 16 MiB"),
    ] {
        let rejected = validate(content).expect(2).says(&[cause]);
        assert_eq!(rejected.unwrapped().lines().count(), 1, "{rejected:?}");
    }
}

#[test]
fn what_debezium_ignores_is_a_warning_unless_it_is_a_typo() {
    for name in [
        "database.history.kafka.topic",
        "transforms.outbox.invented",
        "transforms.gone.type",
        "internal.key.converter",
    ] {
        assert_warns(validate(debezium(&format!("{name}=planted-"))), name);
        validate(format!("{MINIMAL}{name}=x"))
            .expect(2)
            .says(&[name]);
    }
    for name in [
        "slot.nmae",
        "transform.outbox.route.by.field",
        "transforms.outbx.route.by.field",
        "table.whitelsit",
        "value.convertor.schemas.enable",
        "database.socketFactory",
    ] {
        validate(debezium(&format!("{name}=x")))
            .expect(2)
            .says(&[name]);
    }
    validate(debezium("invented=x\nunknown.properties=refuse")).expect(2);
    let with_worker = |worker: &str| run(&["validate", "-w", &write(worker), &write(debezium(""))]);
    assert_warns(with_worker("schemas.enable=false"), "schemas.enable");
    with_worker("security.protocl=SSL").expect(2);
    with_worker("consumer.client.rack=${dir:/no/such/directory:rack.id}").expect(0);
}

#[test]
fn common_mistakes_are_warnings() {
    for (line, warning) in [
        ("database.hostname=${DB_HOST}", "${env:DB_HOST}"),
        ("database.password=\"planted-\"", "quotes"),
        ("database.password=planted- # old", "trailing # comment"),
        ("database.password=******", "masked"),
        (
            "value.converter.schema.registry.url=http://registry",
            "schema.registry.url",
        ),
        (DEBEZIUM, "value.converter: is not set"),
    ] {
        assert_warns(validate(format!("{MINIMAL}{line}")), warning);
    }
    validate(format!("{MINIMAL}database.port=5432 # default"))
        .expect(2)
        .says(&["trailing # comment"]);
    for sound in [
        STRIMZI,
        SERVER,
        VERSION_1,
        &format!("{MINIMAL}database.password=a#b"),
    ] {
        let log = validate(sound).expect(0).stderr;
        assert!(!log.contains("WARN"), "{log}");
    }
}

#[test]
fn debezium_server_expressions_that_cannot_be_resolved_are_errors() {
    let with =
        |value: &str| format!("{SERVER}loop=${{loop}}\ndebezium.source.database.user={value}");
    validate(with("${loop}")).expect(2).says(&["circular"]);
    validate(with("${ROLE_NAME}"))
        .expect(2)
        .says(&["${ROLE_NAME} is not defined"]);
    validate(format!(
        "{SERVER}debezium.source.database.password=a${{planted-"
    ))
    .expect(2);
    validate(format!("{SERVER}debezium.sink.type=redis"))
        .expect(2)
        .says(&["debezium.sink.type"]);
}

#[test]
fn the_debezium_server_sample_runs() {
    let mut scene = Scene::new("server");
    let offsets = cleanup::folder("server").join("offsets.dat");
    let mut walpost = Walpost::start_files(
        vec![write(SERVER)],
        &[
            PASSWORD,
            ("KAFKA", &scene.kafka.bootstrap()),
            ("CONNECT_LISTENERS", "http://127.0.0.1:0"),
            (
                "DEBEZIUM_SOURCE_DATABASE_PORT",
                &scene.postgres.port().to_string(),
            ),
            ("DEBEZIUM_SOURCE_DATABASE_USER", postgres::USER),
            ("DEBEZIUM_SOURCE_DATABASE_DBNAME", &scene.name),
            ("DEBEZIUM_SOURCE_SLOT_NAME", &scene.name),
            (
                "DEBEZIUM_SOURCE_OFFSET_STORAGE_FILE_FILENAME",
                offsets.to_str().unwrap(),
            ),
        ],
    );
    walpost.wait_streaming();
    scene.events(&scene.name.clone(), "k", 1, 1);
    let mut tail = scene.tail("events");
    let record = &tail.at_least(1)[0];
    assert_eq!(
        (record.key_text(), record.value_text()),
        ("k", r#"{"n":1}"#)
    );
    assert!(
        record.header("id").unwrap().starts_with('"'),
        "headers default to JSON"
    );
    walpost.stop();
    assert!(offsets.exists());
}

#[test]
fn a_name_from_the_file_that_finds_no_offset_is_a_warning() {
    let mut scene = Scene::new("unnamed");
    scene.create_slot();
    let connector = scene.connector();
    let text: String = connector
        .properties()
        .map(|(name, value)| format!("{name}={value}\n"))
        .collect();
    let worker = scene
        .worker()
        .write(&cleanup::folder("worker"))
        .display()
        .to_string();
    let warning = "taken from the file name";
    let mut walpost =
        Walpost::start_files(vec!["-w".to_owned(), worker, write(text)], &[]).allowing(warning);
    walpost.wait_complaint(&[warning]);
    walpost.wait_streaming();
    walpost.stop();
}

#[test]
fn enable_otel_is_warned_of_until_a_router_has_tracing_propagate() {
    const ADVICE: &str = "tracing.propagate=true";
    let changes = format!("{MINIMAL}change.events=true\n");
    let sink = "connection.url=postgresql://u@db/d\ntopics=t\napply.statement=select :id\n";
    for (file, enabled, is_warned) in [
        (debezium(""), "true", true),
        (MINIMAL.to_owned(), "true", true),
        (format!("{changes}{DEBEZIUM}"), "true", true),
        (debezium(""), "false", false),
        (debezium(ADVICE), "true", false),
        (debezium("tracing.propagate=false"), "true", false),
        (changes, "true", false),
        (sink.to_owned(), "true", false),
    ] {
        let environment = [PASSWORD, ("ENABLE_OTEL", enabled)];
        let finished = run_with(&["validate", &write(&file)], &environment).expect(0);
        let is_warning = |line: &str| line.contains("WARN") && line.contains(ADVICE);
        assert_eq!(
            finished.unwrapped().lines().any(is_warning),
            is_warned,
            "{file}"
        );
    }
}

#[test]
fn the_rejection_of_custom_converters_names_the_mode_for_dates_as_text() {
    const ADVICE: &str = "time.precision.mode=isostring";
    validate(debezium("converters=dates"))
        .expect(2)
        .says(&[ADVICE]);
    validate(debezium(ADVICE)).expect(0);
}
