//! A setting that restricts is enforced or rejected.

use std::os::unix::fs::symlink;

use serde_json::Value;
use walpost::testing::properties;

use crate::config::files::{MINIMAL, write};
use crate::support::command::{Finished, run_with};
use crate::support::{Scene, Walpost, cleanup, connect, http};

const POLICY: &str = "connector.client.config.override.policy";
const URLS: &str = "org.apache.kafka.sasl.oauthbearer.allowed.urls";
const FILES: &str = "org.apache.kafka.sasl.oauthbearer.allowed.files";
const PROVIDERS: &str = "org.apache.kafka.common.config.provider";

fn validate(worker: &str, connector: &str) -> Finished {
    let files = [write(worker), write(format!("{MINIMAL}{connector}"))];
    let environment = [("PUBLIC", "a"), ("PRIVATE", "planted-")];
    run_with(&["validate", "-w", &files[0], &files[1]], &environment)
}

#[test]
fn every_spelling_of_a_policy_rejects_every_override() {
    let names: Vec<_> = properties()
        .filter(|property| property.prefix == "producer.override." && property.works)
        .map(|property| format!("producer.override.{}", property.name))
        .chain(
            [
                "admin.override.client.id",
                "producer.linger.ms",
                "bootstrap.servers",
            ]
            .map(String::from),
        )
        .collect();
    let connector: String = names.iter().map(|name| format!("{name}=1\n")).collect();
    let class = "org.apache.kafka.connect.connector.policy.NoneConnectorClientConfigOverridePolicy";
    for policy in [
        "none",
        class,
        class.rsplit('.').next().unwrap(),
        "Allowlist",
    ] {
        let log = validate(&format!("{POLICY}={policy}"), &connector)
            .expect(2)
            .stderr;
        for name in &names {
            assert!(
                log.contains(&format!(" {name}: {POLICY}=")),
                "{name}: {log}"
            );
        }
    }
}

#[test]
fn a_policy_allows_what_it_lists_and_a_connector_cannot_change_it() {
    let list = "connector.client.config.override.allowlist";
    let worker = format!("{POLICY}=Allowlist\n{list}=linger.ms, client.id");
    validate(&worker, "producer.override.linger.ms=1").expect(0);
    validate(&worker, "producer.override.acks=all")
        .expect(2)
        .says(&[list]);
    for own in [format!("{POLICY}=All"), format!("{list}=acks")] {
        validate(&worker, &own)
            .expect(2)
            .says(&["set it in the worker file"]);
    }
    validate(&format!("{POLICY}=com.example.Policy"), "")
        .expect(2)
        .says(&["not supported"]);
    validate(&format!("{list}=acks"), "")
        .expect(2)
        .says(&["requires"]);
    let principal = format!("{POLICY}=principal");
    validate(&principal, "producer.override.security.protocol=SSL").expect(0);
    validate(&principal, "producer.override.linger.ms=1").expect(2);
}

#[test]
fn no_link_alias_or_connector_escapes_allowed_paths() {
    let root = cleanup::folder("paths");
    // The layout of a Kubernetes secret mount, which is itself reached through a link.
    std::fs::create_dir_all(root.join("mount/..2024")).unwrap();
    std::fs::write(root.join("mount/..2024/key"), "a=b").unwrap();
    std::fs::write(root.join("outside"), "a=b").unwrap();
    for (target, link) in [
        ("..2024", "mount/..data"),
        ("..data/key", "mount/key"),
        ("../outside", "mount/escape"),
        ("mount", "run"),
    ] {
        symlink(target, root.join(link)).unwrap();
    }
    let (root, property) = (root.display(), "config.providers.file.param.allowed.paths");
    let read = |allowed: &str, placeholder: String, more: &str| {
        let connector = format!("database.password=${{{placeholder}}}\n{more}");
        validate(&format!("{property}={root}/{allowed}"), &connector)
    };
    for allowed in ["run", "mount", "run/key"] {
        read(allowed, format!("file:{root}/run/key:a"), "").expect(0);
        read(allowed, format!("directory:{root}/run:key"), "").expect(0);
    }
    read("run", format!("dir:{root}/run:missing"), "")
        .expect(2)
        .says(&["cannot read"]);
    let own_provider = format!("config.providers.own.class={PROVIDERS}.FileConfigProvider");
    for (placeholder, more) in [
        (format!("file:{root}/run/escape:a"), ""),
        (format!("file:{root}/missing:a"), ""),
        (format!("dir:{root}:outside"), ""),
        (format!("directory:{root}:outside"), ""),
        (format!("file:{root}/outside:a"), &*format!("{property}=/")),
        (format!("file:{root}/outside:a"), &*format!("{property}=")),
        (format!("own:{root}/outside:a"), &*own_provider),
    ] {
        read("run", placeholder, more)
            .expect(2)
            .says(&[&format!("{property} does not allow")]);
    }
}

#[test]
fn no_alias_or_connector_escapes_the_allowed_variables() {
    let property = "config.providers.env.param.allowlist.pattern";
    let worker = format!("{property}=PUBLIC");
    validate(&worker, "database.password=${strimzienv:PUBLIC}").expect(0);
    for rest in [
        "${strimzienv:PRIVATE}".to_owned(),
        "${dir:/proc/self:environ}".to_owned(),
        format!("${{env:PRIVATE}}\n{property}=.*"),
    ] {
        validate(&worker, &format!("database.password={rest}"))
            .expect(2)
            .says(&[&format!("{property} does not allow")]);
    }
}

#[test]
fn a_restriction_that_cannot_be_enforced_is_rejected() {
    let https = "listeners=https://127.0.0.1:0\nlisteners.https.ssl.keystore.location=a.pem";
    let (tls, lenient) = ("security.protocol=SSL", "unknown.properties=warn");
    for (context, line) in [
        (tls, "ssl.enabled.protocols=TLSv1.3"),
        (tls, "producer.ssl.cipher.suites=TLS_AES_256_GCM_SHA384"),
        (tls, "ssl.trustmanager.algorithm=Spiffe"),
        (https, "listeners.https.ssl.enabled.protocols=TLSv1.3"),
        (
            https,
            "listeners.https.ssl.cipher.suites=TLS_AES_256_GCM_SHA384",
        ),
        (https, "listeners.https.ssl.engine.factory.class=a.B"),
        ("", "admin.security.protocol=SSL"),
        ("", "rest.extension.classes=com.example.Authentication"),
        ("", "response.http.headers.config=add X-Frame-Options: DENY"),
        ("", "config.providers.file.param.allowed.path=/a"),
        ("", "config.providers.file.param.allowlist.pattern=a"),
        (lenient, "config.providers.file.allowed.paths=/a"),
        (lenient, "config.providers.fiel.param.allowed.paths=/a"),
    ] {
        validate(context, "").expect(0);
        let name = line.split('=').next().unwrap();
        validate(&format!("{context}\n{line}"), "")
            .expect(2)
            .says(&[name]);
    }
    validate(
        tls,
        "producer.override.ssl.enabled.protocols=TLSv1.2,TLSv1.3",
    )
    .expect(0);
    validate("", "producer.override.ssl.enabled.protocols=TLSv1.3").expect(0);
    let registry = "value.converter=io.confluent.connect.avro.AvroConverter\n\
        value.converter.schema.registry.url=https://127.0.0.1:1\n\
        value.converter.schema.registry.ssl.enabled.protocols=TLSv1.3";
    for (connector, text) in [
        (registry, "cannot be enforced"),
        (
            &registry.replace(
                "schema.registry.ssl.enabled.protocols",
                "apicurio.registry.tls.truststore.location",
            ),
            "cannot be enforced",
        ),
        ("database.ssl.truststore=ca.jks", "cannot be enforced"),
    ] {
        validate(lenient, connector).expect(2).says(&[text]);
    }
    let store = registry.replace("enabled.protocols", "truststore.location");
    let misnamed = store.replace("schema.registry.ssl.", "ssl.");
    validate(lenient, &misnamed.replace("https:", "HTTPS:"))
        .expect(2)
        .says(&["cannot be enforced"]);
    let prefixed = store.replace("schema.registry.ssl.", "confluent.schema.registry.ssl.");
    validate(lenient, &prefixed)
        .expect(2)
        .says(&["cannot be enforced"]);
    let apicurio = |url: &str, option: &str| {
        let prefix = "value.converter.apicurio.registry";
        let file = format!(
            "value.converter=io.apicurio.registry.utils.converter.AvroConverter\n\
             {prefix}.url={url}://127.0.0.1:1\n{prefix}.{option}"
        );
        validate(lenient, &file)
    };
    for (url, option, code, text) in [
        ("https", "tls.certificate=ca.pem", 2, "cannot be enforced"),
        ("https", "proxy.username=u", 2, "cannot be enforced"),
        ("https", "proxy.host=127.0.0.1", 2, "required with"),
        ("http", "tls.certificates=ca.pem", 0, "is not encrypted"),
    ] {
        apicurio(url, option).expect(code).says(&[text]);
    }
    let leftover = store.replace(
        "io.confluent.connect.avro.Avro",
        "org.apache.kafka.connect.json.Json",
    );
    validate(lenient, &leftover).expect(0);
    let delegate =
        "value.converter.delegate.converter.type=io.confluent.connect.avro.AvroConverter";
    validate(lenient, &format!("{leftover}\n{delegate}")).expect(0);
    for outer in ["BinaryData", "ByteBuffer", "ByteArray"] {
        let below = "value.converter.delegate.converter.type";
        let connector = format!(
            "value.converter=io.debezium.converters.{outer}Converter\n{delegate}\n\
             {below}.schema.registry.url=https://127.0.0.1:1\n{below}.ssl.truststore.location=a"
        );
        validate(lenient, &connector)
            .expect(2)
            .says(&["cannot be enforced"]);
    }
    validate(
        &format!("{https}\nlisteners.https.ssl.client.auth=REQUIRED"),
        "",
    )
    .expect(2)
    .says(&["is required to verify client certificates"]);
    let inherited = "listeners=https://127.0.0.1:0\nssl.keystore.location=a.pem";
    validate(&format!("{lenient}\n{inherited}\nssl.client.auth=true"), "")
        .expect(2)
        .says(&["ssl.client.auth"]);
}

#[test]
fn two_sources_for_one_store_are_rejected() {
    let tls = "producer.security.protocol=SSL";
    let both = ["are both set"];
    for (of_worker, of_connector) in [
        ("truststore.certificates", "truststore.location"),
        ("ca.location", "truststore.location"),
        ("ca.pem", "ca.location"),
        ("keystore.key", "keystore.location"),
        ("key.location", "keystore.location"),
        ("certificate.location", "keystore.certificate.chain"),
    ] {
        let worker = format!("{tls}\nproducer.ssl.{of_worker}=a");
        let connector = format!("producer.override.ssl.{of_connector}=b");
        validate(&worker, &connector).expect(2).says(&both);
        let cleared = format!("{connector}\nproducer.override.ssl.{of_worker}=");
        validate(&worker, &cleared).expect(0);
    }
    let beside = "producer.ssl.truststore.location=a\nproducer.ssl.truststore.certificates=b";
    validate(&format!("{tls}\n{beside}"), "")
        .expect(0)
        .says(&["truststore.certificates is set too"]);
    let oauth = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
        sasl.oauthbearer.token.endpoint.url=https://127.0.0.1:1\n\
        sasl.jaas.config=OAuthBearerLoginModule required clientId=u clientSecret=p \
        ssl.truststore.location=a";
    validate(&format!("{oauth};\nhttps.ca.pem="), "").expect(0);
    for rest in [
        ";\nhttps.ca.location=b",
        " oauth.ssl.truststore.location=b;",
    ] {
        validate(&format!("{oauth}{rest}"), "")
            .expect(2)
            .says(&both);
    }
    let listener = "listeners=https://127.0.0.1:0\nlisteners.https.ssl.keystore.location=a\n\
        listeners.https.ssl.keystore.key=b";
    validate(listener, "").expect(2).says(&both);
}

#[test]
fn a_list_of_token_endpoints_also_restricts_connector_files() {
    let connector = "producer.override.sasl.oauthbearer.token.endpoint.url=http://127.0.0.1:1/a";
    validate("", connector).expect(0);
    let option = format!("-Xmx1g -D{URLS}=http://127.0.0.1:1/b");
    let file = write(format!("{MINIMAL}{connector}"));
    run_with(&["validate", &file], &[("KAFKA_OPTS", &option)])
        .expect(2)
        .says(&[URLS]);
}

#[test]
fn the_rest_api_obeys_the_worker() {
    let scene = Scene::new("restrictions");
    let worker = connect::worker_topics(&scene)
        .set(URLS, "http://127.0.0.1:1/listed")
        .set("producer.sasl.oauthbearer.assertion.file", "/own")
        .set("config.providers", "file")
        .set(
            "config.providers.env.class",
            &format!("{PROVIDERS}.EnvVarConfigProvider"),
        )
        .set("admin.listeners", "")
        .set("topic.tracking.enable", "false");
    let mut walpost =
        Walpost::start(&worker, &[]).allowing_codes(&["config_invalid", "config_warning"]);
    walpost.wait_ready();
    let port = walpost.port();
    let put = |path: &str, body: &str| {
        http::send(
            port,
            "PUT",
            path,
            &[("Content-Type", "application/json")],
            body,
        )
        .unwrap()
    };
    let jaas = "M required oauth.token.endpoint.uri=\"http://127.0.0.1:1/other\";";
    for (name, value, remedy) in [
        (
            "sasl.oauthbearer.token.endpoint.url",
            "http://127.0.0.1:1/listed",
            None,
        ),
        (
            "sasl.oauthbearer.token.endpoint.url",
            "http://127.0.0.1:1/other",
            Some(URLS),
        ),
        ("sasl.jaas.config", jaas, Some(URLS)),
        ("sasl.oauthbearer.assertion.file", "/own", None),
        ("sasl.oauthbearer.assertion.file", "/other", Some(FILES)),
        (
            "sasl.oauthbearer.assertion.private.key.file",
            "/other",
            Some(FILES),
        ),
        (
            "sasl.oauthbearer.assertion.jwt.template.file",
            "/other",
            Some(FILES),
        ),
        (
            "ssl.providers",
            "default",
            Some("set producer.ssl.providers"),
        ),
        (
            "client.id",
            "${env:PATH}",
            Some("list it in config.providers"),
        ),
    ] {
        let connector = scene
            .connector()
            .set(&format!("producer.override.{name}"), value);
        let config: Value = connector.properties().chain([("name", "a")]).collect();
        let answer = put(
            "/connector-plugins/PostgresConnector/config/validate",
            &config.to_string(),
        );
        assert_eq!(
            answer.json()["error_count"],
            u8::from(remedy.is_some()),
            "{name}={value}"
        );
        assert!(
            remedy.is_none_or(|text| answer.body.contains(text)),
            "{name}"
        );
    }
    let sink = serde_json::json!({
        "name": "a", "connector.class": "walpost.Sink", "topics": "a", "apply.statement": "SELECT 1",
        "connection.url": "postgresql://a@127.0.0.1:1/a",
    });
    let path = "/connector-plugins/walpost.Sink/config/validate";
    let answer = put(path, &sink.to_string()).json();
    let configs = answer["configs"].as_array().unwrap().iter();
    let failed = configs.filter(|config| config["value"]["errors"][0].is_string());
    let failed: Vec<&Value> = failed.map(|config| &config["value"]["name"]).collect();
    assert_eq!(failed, ["connection.url"], "{answer}");
    assert_eq!(
        put("/admin/loggers/root", r#"{"level": "TRACE"}"#).status,
        404
    );
    let padded = |size: usize| format!("{{{}}}", " ".repeat(size - 2));
    assert_eq!(put("/connectors/a/config", &padded(1 << 20)).status, 400);
    // The socket's buffers cannot hold the rest of the second body.
    for (method, path, size, limit) in [
        ("PUT", "/connectors/a/config", (1 << 20) + 1, "of 1 MiB"),
        ("PUT", "/connectors/a/config", 16 << 20, "of 1 MiB"),
        (
            "PATCH",
            "/connectors/a/offsets",
            (16 << 20) + 1,
            "of 16 MiB",
        ),
    ] {
        let headers = [("Content-Type", "application/json")];
        let answer = http::send(port, method, path, &headers, &padded(size)).unwrap();
        assert_eq!(answer.status, 413);
        assert!(answer.body.contains(limit), "{}", answer.body);
    }
    assert_eq!(put("/connectors/a/topics/reset", "").status, 403);
    assert_eq!(walpost.get("/connectors/a/topics").status, 403);
    walpost.stop();
}
