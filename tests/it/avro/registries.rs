//! What differs between registries and their versions. Confluent's own registry is imitated.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use openssl::ssl::SslVerifyMode;
use serde_json::{Value, json};

use super::sink::{expect_view, scene, send, sink};
use super::{decoded, expanded, gateway, insert, subject, with_dead_letters};
use crate::support::command::run_files;
use crate::support::registry::{APICURIO_API, CONFLUENT_API, Registry};
use crate::support::scene::{STRING_CONVERTER, file};
use crate::support::tls::Authority;
use crate::support::{Connector, Scene, Walpost, wait};
use crate::tls::trust::text;

fn record(name: &str, fields: &[(&str, &str)]) -> Value {
    let field = |(name, kind): &(&str, &str)| json!({"name": name, "type": kind});
    json!({"type": "record", "name": name, "fields": fields.iter().map(field).collect::<Value>()})
}

fn with_text_keys(connector: Connector) -> Connector {
    connector
        .set("key.converter", STRING_CONVERTER)
        .without("key.converter.schema.registry.url")
}

/// Id 1 exists in two contexts. One schema refers to a soft-deleted version in its own context.
#[test]
fn ids_and_references_are_resolved_in_the_context_of_their_topic() {
    let mut scene = scene("avro_contexts");
    scene.kafka.create_topic(&scene.topic("box"), 1, &[]);
    scene.sql("alter table order_view add constraint no_c check (order_id <> 'c')");
    let billing = subject(&scene, "value");
    let port = gateway::start(None, move |request| {
        let path = request.split(' ').nth(1)?.strip_prefix(CONFLUENT_API)?;
        let body = match path {
            _ if path == format!("/schemas/ids/1?subject={billing}") => json!({
                "subject": format!(":.billing:{billing}"),
                "schema": record("Invoice", &[("paid", "Money"), ("due", "int")]).to_string(),
                "references": [{"name": "Money", "subject": "money", "version": 1}],
            }),
            "/subjects/%3A.billing%3Amoney/versions/1?deleted=true" => {
                json!({"id": 2, "schema": record("Money", &[("cents", "int")]).to_string()})
            }
            "/schemas/ids/1" => {
                json!({"schema": record("Box", &[("width", "int"), ("height", "int")]).to_string()})
            }
            _ => return Some((404, json!({"error_code": 40403}).to_string())),
        };
        Some((200, body.to_string()))
    });
    for (topic, key) in [("order", "a"), ("box", "b"), ("order", "c")] {
        send(&scene, topic, key, &[], 1, &[2, 4]);
    }
    let topics = format!("{},{}", scene.topic("order"), scene.topic("box"));
    let connector = with_text_keys(sink(&scene).confluent_avro(port)).set("topics", &topics);
    let connector = with_dead_letters(connector);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("dead");
    let invoice = json!({"paid": {"cents": 1}, "due": 2});
    let mut expected = json!({"a": invoice, "b": {"width": 1, "height": 2}});
    expect_view(&mut scene, &expected);
    walpost.wait_complaint(&["dead"]);
    walpost.stop();
    scene.sql("alter table order_view drop constraint no_c");
    run_files(&["dlq", "replay", "--all"], &scene.worker(), &[&connector]).expect(0);
    expected["c"] = invoice;
    expect_view(&mut scene, &expected);
}

#[test]
fn rules_in_the_answer_to_a_registration_stop_the_connector() {
    let mut scene = Scene::new("avro_rules");
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let port = gateway::start(None, |request| {
        let rule =
            json!({"type": "ENCRYPT", "mode": "WRITEREAD", "disabled": !request.contains("card")});
        let answer = json!({"id": request.len(), "ruleSet": {"domainRules": [rule]}});
        request
            .starts_with("POST")
            .then(|| (200, answer.to_string()))
    });
    let connector = with_dead_letters(with_text_keys(expanded(&scene, port)));
    scene.event("k", 1);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    scene.tail("order").at_least(1);
    insert(&mut scene, "k", &[json!({"card": "planted-payload"})]);
    walpost.expect_exit(2, &["data contract rules"]);
    let lookup = connector.set("value.converter.auto.register.schemas", "false");
    Walpost::start(&scene.worker(), &[&lookup]).expect_exit(2, &["data contract rules"]);
    let records = scene.records("order");
    assert!(
        records
            .iter()
            .all(|it| it.value.as_ref().unwrap().len() < 10)
    );
}

#[test]
fn scrubbed_names_are_confluents_unless_the_subject_has_the_older_ones() {
    let registry = Registry::shared();
    let mut scene = Scene::new("avro_scrub");
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    for field in ["x_24id", "x_pos"] {
        let schema = json!(["null", record("payload", &[(field, "int")])]);
        registry.register(&subject(&scene, "value"), &schema);
    }
    let event = json!({"$id": 1, "@type": 2, "_pos": 3, "4": 4});
    insert(&mut scene, "k", std::slice::from_ref(&event));
    let run = |port, selection: &[(&str, &str)], count| {
        let mut connector = expanded(&scene, port).converters("scrub.invalid.names", "true");
        for (option, value) in selection {
            connector = connector.set(&format!("value.converter.{option}"), value);
        }
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
        let found = decoded(&scene.tail("order").at_least(count)[count - 1..]);
        walpost.stop();
        found[0][1].clone()
    };
    let expected = json!({"x_24id": 1, "_40type": 2, "_pos": 3, "x4": 4});
    assert_eq!(run(registry.port, &[], 1), expected);
    let insert_again = || {
        let again = "insert into outbox (aggregatetype, aggregateid, payload)
                     select aggregatetype, aggregateid, payload from outbox limit 1";
        scene.connect().batch_execute(again).unwrap();
    };
    insert_again();
    let latest = [
        ("auto.register.schemas", "false"),
        ("use.latest.version", "true"),
    ];
    assert_eq!(run(registry.port, &latest, 2), expected);
    insert_again();
    let write_only = gateway::start(None, |request| {
        request.starts_with("GET").then(|| (403, String::new()))
    });
    let older = json!({"x_24id": 1, "x_40type": 2, "_pos": 3, "x4": 4});
    assert_eq!(run(write_only, &[], 3), older);
}

#[test]
fn an_emitted_message_is_written_with_the_registered_schema() {
    let registry = Registry::shared();
    let mut scene = Scene::since(14, "avro_emitted");
    scene.sql(&file("message.sql"));
    scene.create_slot();
    registry.register(
        &subject(&scene, "value"),
        &record("payload", &[("n", "long")]),
    );
    scene.sql(r#"select walpost_emit('order', 'k', 'T', '{"n": 1}')"#);
    let decode = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    let connector = expanded(&scene, registry.port)
        .set("transforms", "decode,outbox")
        .set("transforms.decode.type", decode)
        .set("value.converter.auto.register.schemas", "false")
        .set("value.converter.use.latest.version", "true");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    assert_eq!(
        decoded(scene.tail("order").at_least(1)),
        json!([["k", {"n": 1}]])
    );
    walpost.stop();
}

#[test]
fn a_schema_may_contain_comments() {
    let registry = Registry::shared();
    for apicurio in [true, false] {
        let mut scene = scene("avro_comments");
        let schema = format!(
            "/* Licence */ {{\"type\": \"record\", \"name\": \"{}\", \"doc\": \"http://a/*\", // why\n\
             \"fields\": [{{\"name\": \"n\", \"type\": \"int\"}}]}} // end",
            scene.name
        );
        let path = format!(
            "{CONFLUENT_API}/subjects/{}/versions",
            subject(&scene, "value")
        );
        let answer = registry.call("POST", &path, &json!({ "schema": schema }).to_string());
        let id = serde_json::from_str::<Value>(&answer).unwrap()["id"]
            .as_u64()
            .unwrap();
        send(&scene, "order", "k", &[], id.try_into().unwrap(), &[2]);
        let option = |name: &str| format!("value.converter.apicurio.registry.{name}");
        let connector = if apicurio {
            sink(&scene)
                .set("value.converter", crate::support::registry::APICURIO)
                .set(&option("url"), &registry.url(APICURIO_API))
                .set(&option("headers.enabled"), "false")
                .set(&option("as-confluent"), "true")
                .set(&option("use-id"), "contentId")
        } else {
            with_text_keys(sink(&scene).confluent_avro(registry.port))
        };
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
        expect_view(&mut scene, &json!({"k": {"n": 1}}));
        walpost.stop();
    }
}

/// The second registry stands for the first after a restart without its data.
#[test]
fn an_id_that_names_a_second_schema_stops_source_and_sink() {
    let mut scene = scene("avro_reused");
    let [first, second] = std::thread::scope(|scope| {
        [(); 2]
            .map(|()| scope.spawn(Registry::start))
            .map(|it| it.join().unwrap())
    });
    let upstream = Arc::new(AtomicU16::new(first.port));
    let port = gateway::start_for(Arc::clone(&upstream), None, |_| None);
    let source = with_text_keys(expanded(&scene, port));
    let mut source = Walpost::start(&scene.worker(), &[&source]).allowing_any_warning();
    let statement = "insert into order_view values (:id, :payload)";
    let sink = with_text_keys(sink(&scene).confluent_avro(port)).set("apply.statement", statement);
    let mut sink = Walpost::start(&scene.worker(), &[&sink]);
    insert(&mut scene, "k", &[json!({"credit": 1})]);
    wait::until("the event is applied", wait::SOON, || {
        scene.number("select count(*) from order_view") == Some(1)
    });

    // The source meets the second registry in a new attempt, with empty caches.
    upstream.store(second.port, Ordering::SeqCst);
    scene.sql(
        "select pg_terminate_backend(active_pid, 10000) from pg_replication_slots
         where database = current_database()",
    );
    insert(&mut scene, "k", &[json!({"debit": 1})]);
    source.expect_exit(2, &["named another schema"]);
    let id = scene.records("order")[0].value.as_ref().unwrap()[4];
    wait::until("the sink checks its cached schema", wait::SOON, || {
        send(&scene, "order", "k", &[], id.into(), &[2, 2, 2]);
        !sink.is_running()
    });
    sink.expect_exit(2, &["named another schema"]);
}

#[test]
fn apicurio_3_options_for_tls_are_applied() {
    let scene = Scene::new("avro_tls_3");
    let (authority, other) = (Authority::new(), Authority::new());
    let client = authority.sign("app", "localhost");
    let mut tls = authority.sign("registry", "localhost").acceptor();
    tls.set_ca_file(authority.certificate()).unwrap();
    tls.set_verify(SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT);
    let port = gateway::start(Some(tls.build()), |_| None);
    let (ca, other) = (authority.certificate(), other.certificate());
    let (list, store) = (
        format!("{}, {}", text(&other), text(&ca)),
        authority.pkcs12(&client, "planted-store", ""),
    );
    let [ca_pem, key_pem] = [&ca, &client.key].map(|path| std::fs::read_to_string(path).unwrap());
    let trust = ("truststore.location", text(&ca));
    let certificate = ("client-certificate", text(&client.certificate));
    let key = ("client-key", text(&client.key));
    let (name, address) = ("localhost", "127.0.0.1");
    let password = ("keystore.password", "planted-store");
    let pem_store = ("keystore.location", certificate.1);
    for (host, options, error) in [
        (
            name,
            &[trust, ("keystore.location", &store), password][..],
            None,
        ),
        (name, &[("certificates", &list), pem_store, key], None),
        (
            name,
            &[
                ("certificates", &ca_pem),
                certificate,
                ("client-key", &key_pem),
            ],
            None,
        ),
        (
            name,
            &[("certificates", text(&other)), certificate, key],
            Some("invalid peer certificate"),
        ),
        (name, &[trust], Some("TLS handshake failed")),
        (name, &[trust, certificate], Some("must be set together")),
        (
            name,
            &[trust, certificate, ("client-key", "planted-key")],
            Some("cannot be read"),
        ),
        (
            name,
            &[trust, ("certificates", &list)],
            Some("are both set"),
        ),
        (address, &[trust, certificate, key], Some("mismatch")),
        (
            address,
            &[trust, certificate, key, ("verify-host", "false")],
            None,
        ),
        (address, &[("trust-all", "true"), certificate, key], None),
    ] {
        let url = format!("https://{host}:{port}{APICURIO_API}");
        let mut connector = scene
            .connector()
            .apicurio_avro(port)
            .converters("apicurio.registry.url", &url);
        for (option, value) in options {
            connector = connector.converters(&format!("apicurio.registry.tls.{option}"), value);
        }
        run_files(&["check"], &scene.worker(), &[&connector])
            .expect(error.map_or(0, |_| 2))
            .says(&[error.unwrap_or("is reachable")]);
    }
}

#[test]
fn url_version_selects_the_api_under_any_path() {
    let scene = Scene::new("avro_url_version");
    let artifact = "groups/default/artifacts/walpost-check";
    for (path, version, expected) in [
        (
            "/api",
            "3",
            format!("/api/{artifact}/versions/branch=latest"),
        ),
        ("/schemas", "2", format!("/schemas/{artifact}/meta")),
        (
            "",
            "3",
            format!("/apis/registry/v3/{artifact}/versions/branch=latest"),
        ),
    ] {
        let port = gateway::start(None, move |request| {
            let missing = json!({"name": "ArtifactNotFoundException"}).to_string();
            let is_expected = request.starts_with(&format!("GET {expected} "));
            Some(if is_expected {
                (404, missing)
            } else {
                (404, String::new())
            })
        });
        let connector = scene
            .connector()
            .apicurio_avro(port)
            .converters(
                "apicurio.registry.url",
                &format!("http://127.0.0.1:{port}{path}"),
            )
            .converters("apicurio.registry.url.version", version);
        run_files(&["check"], &scene.worker(), &[&connector])
            .expect(0)
            .says(&["is reachable"]);
    }
}
