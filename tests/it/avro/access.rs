//! Reaching the registry: credentials, TLS, failover and API versions.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use openssl::ssl::SslVerifyMode;
use serde_json::json;

use super::{expanded, gateway, insert};
use crate::support::command::run_files;
use crate::support::registry::{CONFLUENT, CONFLUENT_API};
use crate::support::tls::Authority;
use crate::support::{Connector, Scene, Tail, Walpost, cleanup};

fn basic(credentials: &str) -> String {
    format!("Basic {}", BASE64.encode(credentials))
}

fn require(request: &str, authorization: &str) -> Option<(u16, String)> {
    (!request.contains(&format!("authorization: {authorization}\r"))).then(|| (401, String::new()))
}

#[track_caller]
fn check(scene: &Scene, connector: &Connector, code: i32, text: &str) {
    run_files(&["check"], &scene.worker(), &[connector])
        .expect(code)
        .says(&["schema registry", text]);
}

#[test]
fn each_kind_of_static_credentials_is_sent() {
    let scene = Scene::new("avro_auth");
    let port = gateway::start(None, |request| {
        require(request, &basic("app:planted-p@ss")).and(require(request, "Bearer planted-token"))
    });
    let (confluent, apicurio) = (
        expanded(&scene, port),
        scene.connector().apicurio_avro(port),
    );
    let url = format!("http://app:planted-p%40ss@127.0.0.1:{port}{CONFLUENT_API}/");
    let user = |prefix: &str| {
        let connector = apicurio
            .clone()
            .converters(&format!("{prefix}.auth.username"), "app");
        connector.converters(&format!("{prefix}.auth.password"), "planted-p@ss")
    };
    for connector in [
        confluent.clone().converters("schema.registry.url", &url),
        confluent
            .clone()
            .converters("bearer.auth.token", "planted-token"),
        confluent
            .clone()
            .converters("request.header.Authorization", "Bearer planted-token"),
        confluent
            .clone()
            .converters("schema.registry.bearer.auth.token", "planted-token"),
        confluent
            .clone()
            .converters("schema.registry.basic.auth.credentials.source", "USER_INFO")
            .converters("schema.registry.basic.auth.user.info", "app:planted-p@ss"),
        user("apicurio"),
        user("apicurio.registry"),
    ] {
        check(&scene, &connector, 0, "is reachable");
    }
    let wrong = confluent.converters("bearer.auth.token", "planted-wrong");
    check(&scene, &wrong, 2, "authentication failed");
    Walpost::start(&scene.worker(), &[&wrong]).expect_exit(2, &["authentication failed"]);
}

/// A connector that reads `app:planted-one` from a file, and a function that replaces it.
fn with_credentials_file(scene: &Scene, port: u16) -> (Connector, impl Fn(&str) + use<>) {
    let file = cleanup::folder("secret").join("registry.properties");
    let connector = expanded(scene, port)
        .converters("basic.auth.credentials.source", "USER_INFO")
        .converters(
            "basic.auth.user.info",
            &format!("${{file:{}:user}}", file.display()),
        );
    let set_credentials = move |credentials: &str| {
        let next = file.with_extension("new");
        std::fs::write(&next, format!("user={credentials}")).unwrap();
        std::fs::rename(next, &file).unwrap();
    };
    set_credentials("app:planted-one");
    (connector, set_credentials)
}

#[test]
fn a_rotated_password_is_picked_up() {
    let mut scene = Scene::new("avro_rotation");
    let valid = Arc::new(Mutex::new("app:planted-one"));
    let current = Arc::clone(&valid);
    let port = gateway::start(None, move |request| {
        require(request, &basic(&current.lock().unwrap()))
    });
    let (connector, set_credentials) = with_credentials_file(&scene, port);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("schema registry");
    walpost.wait_streaming();
    *valid.lock().unwrap() = "app:planted-two";
    scene.event("k", 1);
    walpost.wait_log("authentication failed");
    set_credentials("app:planted-two");
    scene.tail("order").at_least(1);
    walpost.stop();
}

#[test]
fn heartbeats_that_the_registry_rejects_delay_no_event_and_resume_with_a_new_password() {
    let mut scene = Scene::new("avro_beats");
    let port = gateway::start(None, |request| {
        require(request, &basic("app:planted-two")).filter(|_| request.contains("heartbeat"))
    });
    let (connector, set_credentials) = with_credentials_file(&scene, port);
    let connector = connector.set("heartbeat.interval.ms", "100");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("schema registry");
    walpost.wait_complaint(&["skipping a heartbeat", "authentication failed"]);
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    set_credentials("app:planted-two");
    let heartbeats = format!("__debezium-heartbeat.{}", scene.name);
    Tail::new(&scene.kafka.bootstrap(), &[&heartbeats]).at_least(1);
    walpost.stop();
}

#[test]
fn expired_oauth_tokens_are_renewed() {
    let mut scene = Scene::new("avro_oauth");
    // Each token is valid for one request.
    let used = AtomicUsize::new(0);
    let port = gateway::start(None, move |request| {
        let token = format!("planted-{}", used.load(Ordering::SeqCst));
        if request.ends_with("grant_type=client_credentials&scope=read%20write") {
            let body = json!({"access_token": token, "expires_in": 0}).to_string();
            return require(request, &basic("app:planted-secret")).or(Some((200, body)));
        }
        used.fetch_add(1, Ordering::SeqCst);
        assert!(request.contains("target-sr-cluster: lsrc-1\r"));
        require(request, &format!("Bearer {token}"))
    });
    let connector = expanded(&scene, port)
        .converters("bearer.auth.credentials.source", "OAUTHBEARER")
        .converters(
            "bearer.auth.issuer.endpoint.url",
            &format!("http://127.0.0.1:{port}/token"),
        )
        .converters("bearer.auth.client.id", "app")
        .converters(
            "schema.registry.bearer.auth.client.secret",
            "planted-secret",
        )
        .converters("bearer.auth.scope", "read write")
        .converters("schema.registry.bearer.auth.logical.cluster", "lsrc-1");
    insert(
        &mut scene,
        "k",
        &[json!({"a": 1}), json!({"b": 1}), json!({"c": 1})],
    );
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    scene.tail("order").at_least(3);
    walpost.stop();
}

#[test]
fn mutual_tls_works_on_the_second_url() {
    let scene = Scene::new("avro_tls");
    let authority = Authority::new();
    let (server, client) = (
        authority.sign("registry", "localhost"),
        authority.sign("app", "localhost"),
    );
    let mut tls = server.acceptor();
    tls.set_ca_file(authority.certificate()).unwrap();
    tls.set_verify(SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT);
    let port = gateway::start(Some(tls.build()), |_| None);
    let down = gateway::start(None, |_| Some((503, String::new())));
    let store = cleanup::folder("store")
        .join("client.p12")
        .display()
        .to_string();
    let (certificate, key) = (client.certificate.display(), client.key.display());
    authority.openssl(&format!(
        "pkcs12 -export -in {certificate} -inkey {key} -out {store} -passout pass:planted-store"
    ));
    let connector = expanded(&scene, port)
        .converters(
            "schema.registry.url",
            &format!("http://127.0.0.1:{down}, https://localhost:{port}{CONFLUENT_API}"),
        )
        .converters("schema.registry.ssl.keystore.location", &store)
        .converters("schema.registry.ssl.keystore.password", "planted-store");
    check(&scene, &connector, 2, "TLS handshake failed");
    let trusting = connector.converters(
        "schema.registry.ssl.truststore.location",
        authority.certificate().to_str().unwrap(),
    );
    check(&scene, &trusting, 0, "is reachable");
    let anonymous = trusting.converters("schema.registry.ssl.keystore.location", "");
    check(&scene, &anonymous, 2, "TLS handshake failed");
}

/// An imitation: no server of version 3 is among the test services.
#[test]
fn apicurio_3_frames_with_a_four_byte_content_id() {
    let mut scene = Scene::new("avro_v3");
    let port = gateway::start(None, |request| {
        let create =
            "POST /apis/registry/v3/groups/default/artifacts?ifExists=FIND_OR_CREATE_VERSION";
        Some(
            if request.starts_with(create)
                && request.contains(r#""firstVersion":{"content":{"content":"#)
            {
                (
                    200,
                    json!({"version": {"globalId": 9, "contentId": 7}}).to_string(),
                )
            } else {
                (
                    404,
                    json!({"name": "ArtifactNotFoundException"}).to_string(),
                )
            },
        )
    });
    let url = format!("http://127.0.0.1:{port}/apis/registry/v3");
    let connector = scene
        .connector()
        .apicurio_avro(port)
        .converters("apicurio.registry.url", &url);
    scene.event("k", 1);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    let mut tail = scene.tail("order");
    let record = &tail.at_least(1)[0];
    assert_eq!(record.key.as_deref().unwrap(), b"\0\0\0\0\x07\x02\x02k");
    assert_eq!(record.headers.len(), 1);
    walpost.stop();
}

#[test]
fn validation_is_offline_and_names_invalid_options() {
    let scene = Scene::new("avro_validate");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let connector = expanded(&scene, listener.local_addr().unwrap().port());
    run_files(&["validate"], &scene.worker(), &[&connector]).expect(0);
    listener.set_nonblocking(true).unwrap();
    assert!(listener.accept().is_err());
    for (property, value) in [
        ("header.converter", CONFLUENT),
        ("value.converter.schema.registry.url", "localhost:8081"),
        (
            "value.converter.schema.registry.url",
            "http://app:planted-a/b@localhost",
        ),
        (
            "value.converter.value.subject.name.strategy",
            "com.example.TopicNameStrategy",
        ),
        ("value.converter.auto.register.schema", "false"),
        (
            "value.converter.basic.auth.credentials.source",
            "SASL_INHERIT",
        ),
        ("value.converter.rule.executors", "encrypt"),
    ] {
        let invalid = connector.clone().set(property, value);
        run_files(&["validate"], &scene.worker(), &[&invalid])
            .expect(2)
            .says(&[property]);
    }
}
