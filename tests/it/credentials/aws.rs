//! IAM and AWS's config providers: a real broker and a real Postgres verify the tokens, and
//! `tests/services/aws.py` imitates AWS on loopback.

use std::fs::{self, File};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Environment, connector_from, end_sessions, worker_from};
use crate::cluster::takeover::distributed;
use crate::manual::connector_configs::{Servers, Site};
use crate::sink::{self, expect_effects};
use crate::sql;
use crate::support::cleanup::{self, Service};
use crate::support::kafka::{self, Options, Secure};
use crate::support::plain::plain;
use crate::support::postgres::{PASSWORD, Shutdown};
use crate::support::tls::Authority;
use crate::support::{Kafka, Postgres, Scene, consumer, http, ports, services, wait};

const SERVICES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/services");
const KEY_LIFETIME_SECONDS: u16 = 12;
const LONG: Duration = Duration::from_secs(180);

struct Aws {
    port: u16,
    ldap_port: u16,
    _service: Service,
}

impl Aws {
    fn start() -> Self {
        let (port, ldap_port) = (ports::free(), ports::free());
        let log = cleanup::folder("aws").join("aws.log");
        let mut command = plain("python3");
        command
            .env("PYTHONPATH", services::drivers("aws"))
            .arg(format!("{SERVICES}/aws.py"))
            .args([port, ldap_port, KEY_LIFETIME_SECONDS].map(|number| number.to_string()))
            .stderr(File::create(&log).unwrap());
        let mut service = Service::start(&mut command, "KILL");
        wait::until("moto starts", LONG, || {
            assert!(service.ended().is_none(), "{:?}", fs::read_to_string(&log));
            http::get(port, "/_accepted").is_some()
        });
        Self {
            port,
            ldap_port,
            _service: service,
        }
    }

    fn environment(&self, credentials: [(&'static str, &str); 2]) -> Environment {
        let url = format!("http://127.0.0.1:{}", self.port);
        let common = [
            ("AWS_ENDPOINT_URL", &*url),
            ("AWS_REGION", "eu-west-1"),
            ("WALPOST_LOG", "info,reqsign=trace"),
        ];
        Environment(
            common
                .into_iter()
                .chain(credentials)
                .map(|(name, value)| (name, value.to_owned()))
                .collect(),
        )
    }

    fn with_key(&self, secret: &str) -> Environment {
        self.environment([
            ("AWS_ACCESS_KEY_ID", "AKIDEXAMPLE"),
            ("AWS_SECRET_ACCESS_KEY", secret),
        ])
    }

    fn pod(&self) -> Environment {
        let token = cleanup::folder("identity").join("token");
        fs::write(&token, "planted-web-identity").unwrap();
        self.environment([
            ("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/pod"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", token.to_str().unwrap()),
        ])
    }

    fn set_outage(&self, outage: bool) {
        http::send(self.port, "POST", "/_outage", &[], &outage.to_string()).unwrap();
    }

    fn call(&self, action: &str, body: &Value) -> Value {
        let headers = [
            ("X-Amz-Target", action),
            ("Content-Type", "application/x-amz-json-1.1"),
        ];
        let response = wait::value(action, LONG, || {
            http::send(self.port, "POST", "/", &headers, &body.to_string())
        });
        assert_eq!(response.status, 200, "{}", response.body);
        response.json()
    }

    /// How many different keys of `principal` have authenticated with `service`.
    fn keys_used(&self, service: &str, principal: &str) -> usize {
        let accepted = http::get(self.port, "/_accepted").unwrap().json();
        accepted[service]
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(_, name)| *name == principal)
            .count()
    }

    fn msk(&self, authority: &Authority) -> Arc<Kafka> {
        let classes = cleanup::folder("classes");
        let class_path = format!(
            "{}/kafka-{}/libs/*:{}",
            services::cache().display(),
            kafka::VERSION,
            classes.display()
        );
        let mut javac = plain("javac");
        javac
            .args([
                "-proc:none",
                "-cp",
                &class_path,
                &format!("{SERVICES}/IamValidator.java"),
                "-d",
            ])
            .arg(classes);
        assert!(javac.status().unwrap().success());
        Kafka::start(&Options {
            secure: Some(Secure {
                protocol: "SASL_SSL",
                authority,
                client_certificates: false,
            }),
            properties: &[
                (
                    "listener.name.secure.oauthbearer.sasl.server.callback.handler.class",
                    "IamValidator",
                ),
                ("connections.max.reauth.ms", "3600000"),
            ],
            java_options: &[
                "-cp",
                &class_path,
                &format!("-Diam.url=http://127.0.0.1:{}/_msk", self.port),
            ],
            ..Options::default()
        })
    }

    fn rds(&self) -> Arc<Postgres> {
        let postgres = Postgres::private(&[]);
        let ldap = format!(
            "ldap ldapserver=127.0.0.1 ldapport={} ldapsuffix=\"@127.0.0.1:{}\"",
            self.ldap_port,
            postgres.port()
        );
        postgres.write_file(
            "pg_hba.conf",
            &format!("local all all trust\nhost all all all {ldap}\n"),
        );
        postgres.restart(Shutdown::Fast);
        postgres
    }
}

#[test]
fn iam_tokens_are_renewed_on_every_client_and_an_sts_outage_is_retried() {
    let (aws, authority) = (Aws::start(), Authority::new());
    let mut scene = Scene::on("iam", aws.rds(), aws.msk(&authority));
    let role = scene.name.clone();
    scene.sql(&format!("create role {role} login superuser"));
    scene.sql(&sql::file("inbox.sql"));
    scene.sql(sink::VIEW);
    let source = connector_from("aws-iam", scene.connector(), "database.connection.")
        .set("database.user", &role)
        .without("database.password")
        .set("topic.creation.default.partitions", "2")
        .set("topic.creation.default.replication.factor", "1");
    let url = format!(
        "jdbc:aws-wrapper:postgresql://127.0.0.1:{}/{role}?wrapperPlugins=iam",
        scene.postgres.port()
    );
    let sink = sink::sink(&scene, sink::UNTYPED_EFFECT)
        .set("topics", &scene.topic("order"))
        .set("connection.url", &url)
        .set("connection.username", &role)
        // A consumer without a token cannot leave its group. Its successor's JoinGroup blocks the
        // connection until that session ends, which must be sooner than a key expires.
        .set("consumer.override.session.timeout.ms", "6000")
        .set("consumer.override.heartbeat.interval.ms", "500")
        .set("consumer.override.security.protocol", "SASL_SSL")
        .set("consumer.override.ssl.truststore.location", authority.certificate().to_str().unwrap())
        .set("consumer.override.sasl.mechanism", "OAUTHBEARER")
        .set("consumer.override.sasl.login.callback.handler.class", "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler")
        .set("consumer.override.sasl.jaas.config", r#"M required awsRoleArn="arn:aws:iam::123456789012:role/reader" awsRoleSessionName=sink;"#);
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let worker = scene
        .worker()
        .over_tls("SASL_SSL", &scene.kafka.secure_bootstrap(), &authority);
    let worker = worker_from("aws", worker, &["sasl."]);
    let mut walpost = aws.pod().start(&worker, &[&source, &sink]);
    walpost.wait_streaming();

    // Keys are replaced at half their lifetime, so the fifth comes after two lifetimes.
    let mut events = 0;
    wait::until("several keys have expired", LONG, || {
        events += 1;
        scene.event("k", events);
        expect_effects(&mut scene, events);
        ["pod/walpost", "reader/sink"]
            .iter()
            .all(|name| aws.keys_used("kafka-cluster", name) >= 5)
    });
    scene.events("late", "k", 1, 1);
    scene.tail("late").at_least(1);
    assert_eq!(
        scene.kafka.topics()[&scene.topic("late")],
        2,
        "the admin client created it"
    );
    assert!(
        !walpost.log().contains("invalid_token"),
        "{}",
        walpost.log()
    );

    aws.set_outage(true);
    walpost.wait_complaint(&["no MSK IAM token", "503"]);
    wait::until("the keys for Postgres have expired too", LONG, || {
        end_sessions(&mut scene);
        walpost.log().contains("create an RDS IAM token")
    });
    scene.event("k", events + 1);
    aws.set_outage(false);
    wait::until("both connectors recover", LONG, || {
        walpost.get("/health/ready").status == 200
    });
    expect_effects(&mut scene, events + 1);
    assert!(aws.keys_used("rds-db", "pod/walpost") >= 2);
    walpost.kill();

    let wrong = aws.with_key("planted-wrong").run("check", &worker, &source);
    wrong
        .expect(2)
        .says(&["LDAP authentication failed", "invalid_token"]);
    let none = aws.environment([
        ("AWS_PROFILE", "default"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ]);
    none.run("check", &worker, &source).expect(2).says(&[
        "MSK IAM token: no AWS credentials",
        "RDS IAM token: no AWS credentials",
    ]);
}

#[test]
fn the_samples_deliver_their_events() {
    let (aws, authority) = (Aws::start(), Authority::new());
    let (msk, rds) = (aws.msk(&authority), aws.rds());
    rds.encrypt(&authority, &authority.sign("rds", "127.0.0.1"));
    rds.restart(Shutdown::Fast);
    let ca = authority.certificate().display().to_string();
    let site = |postgres: Arc<Postgres>| {
        let address = format!("127.0.0.1:{}", postgres.port());
        let mut site = Site::new(postgres, Arc::clone(&msk))
            .replacing(
                "b-1.orders.abc123.c2.kafka.eu-west-1.amazonaws.com:9098",
                msk.secure_bootstrap(),
            )
            .replacing("orders.abc123.eu-west-1.rds.amazonaws.com", address)
            .replacing("/etc/walpost/rds-ca.pem", &ca);
        site.environment.extend(aws.pod().0);
        site.environment.push(("SSL_CERT_FILE", ca.clone()));
        site
    };
    site(rds).run(Servers::Aws, |_| {});
    site(Postgres::private(&[])).run(Servers::AwsSecrets, |scene| {
        let port = scene.postgres.port();
        let secret =
            json!({"host": "127.0.0.1", "port": port, "username": "walpost", "password": PASSWORD});
        let secret = json!({"Name": "orders/db", "SecretString": secret.to_string()});
        aws.call("secretsmanager.CreateSecret", &secret);
        let parameter = json!({"Name": "/orders/dbname", "Type": "String", "Value": scene.name});
        aws.call("AmazonSSM.PutParameter", &parameter);
    });
}

#[test]
fn secrets_are_awaited_rotated_and_kept_through_an_outage() {
    let (aws, mut scene) = (Aws::start(), Scene::new("asm"));
    let (role, port) = (scene.name.clone(), scene.postgres.port());
    scene.sql(&format!(
        "create role {role} login superuser password 'planted-first'"
    ));
    let secret = |password| {
        json!({ "host": "127.0.0.1", "port": port, "username": role, "password": password })
            .to_string()
    };
    let created = aws.call(
        "secretsmanager.CreateSecret",
        &json!({ "Name": "orders/db", "SecretString": secret("planted-first") }),
    );
    aws.call(
        "AmazonSSM.PutParameter",
        &json!({ "Name": "/orders/dbname", "Type": "SecureString", "Value": role }),
    );
    let worker = worker_from("aws", scene.worker(), &["config."]);
    let connector = connector_from("aws-secrets", scene.connector(), "database.");
    let environment = aws.with_key("planted-aws-key");
    environment.run("validate", &worker, &connector).expect(0);
    assert_eq!(
        aws.keys_used("secretsmanager", "static"),
        0,
        "validate is offline"
    );
    let check = |path: &str| {
        let connector = connector
            .clone()
            .set("database.password", &format!("${{secretsmanager:{path}}}"));
        environment.run("check", &worker, &connector)
    };
    let arn = created["ARN"].as_str().unwrap().replace(':', "%3A");
    check(&format!("{arn}:password?ttl=1000")).expect(0);
    check("other:password")
        .expect(2)
        .says(&["AWS secret \"other\" does not exist"]);
    check("orders/db:other")
        .expect(2)
        .says(&["has no key \"other\""]);

    aws.set_outage(true);
    check("orders/db:password").expect(5).says(&["503"]);
    let mut standalone = environment.start(&worker, &[&connector]);
    standalone.wait_complaint(&["retrying until the config provider is available"]);
    aws.set_outage(false);
    standalone.wait_streaming();
    standalone.stop();

    aws.set_outage(true);
    let mut walpost =
        environment.start(&worker_from("aws", distributed(&scene), &["config."]), &[]);
    wait::until("the topics are read", wait::SOON, || {
        walpost.get("/connectors").status == 200
    });
    consumer::write(
        &scene.kafka.bootstrap(),
        &format!("{role}-configs"),
        &format!("connector-{role}"),
        &*connector.record(),
    );
    walpost.wait_complaint(&["retrying until the config provider is available"]);
    aws.set_outage(false);
    let mut tail = scene.tail("order");
    scene.event("k", 1);
    tail.at_least(1);

    scene.sql(&format!("alter role {role} password 'planted-second'"));
    aws.call(
        "secretsmanager.PutSecretValue",
        &json!({ "SecretId": "orders/db", "SecretString": secret("planted-second") }),
    );
    end_sessions(&mut scene);
    scene.event("k", 2);
    let position = scene.position();
    scene.wait_confirmed(position);

    aws.set_outage(true);
    wait::until("the outage is noticed", wait::SOON, || {
        end_sessions(&mut scene);
        walpost
            .log()
            .contains("keeping the last values of the config provider")
    });
    scene.events("late", "k", 1, 1);
    scene.tail("late").at_least(1);
}

/// Imitates the container and instance metadata services, which hand out a key that `aws.py` knows. Returns the URL.
fn metadata_service() -> String {
    use std::io::{BufRead as _, BufReader, Write as _};

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let keys = json!({
        "Code": "Success",
        "AccessKeyId": "ASIANODE",
        "SecretAccessKey": "planted-aws-key",
        "Token": "planted-node-token",
        "Expiration": "2100-01-01T00:00:00Z",
    });
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            // The session token and the name of the instance's role are arbitrary.
            let body = if head.contains("/node HTTP") {
                keys.to_string()
            } else {
                "node".to_owned()
            };
            let _ = write!(
                stream,
                "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    url
}

#[test]
fn profiles_assume_roles_with_a_credential_source_or_a_web_identity() {
    let aws = Aws::start();
    let mut scene = Scene::on("profile", aws.rds(), Kafka::shared());
    let role = scene.name.clone();
    scene.sql(&format!("create role {role} login superuser"));
    let source = connector_from("aws-iam", scene.connector(), "database.connection.")
        .set("database.user", &role)
        .without("database.password");
    let folder = cleanup::folder("profiles");
    let (config, token) = (folder.join("config"), folder.join("token"));
    fs::write(&token, "planted-web-identity").unwrap();
    let keys = "AWS_Access_Key_ID = AKIDEXAMPLE\naws_secret_access_key = planted-aws-key";
    let profiles = [
        (
            "web",
            &*format!("web_identity_token_file = {}", token.display()),
        ),
        ("chained", "source_profile = web\nduration_seconds = 900"),
        ("container", "credential_source = EcsContainer"),
        ("instance", "credential_source = Ec2InstanceMetadata"),
        ("environment", "credential_source = Environment"),
        ("static", "source_profile = keys"),
        ("own", &format!("source_profile = own\n{keys}")),
        ("unknown", "credential_source = Keychain"),
        ("endless", "source_profile = web\nduration_seconds = long"),
    ]
    .map(|(name, source)| {
        format!("[profile {name}]\nrole_arn = arn:aws:iam::123456789012:role/{name}\n{source}\n")
    });
    let process = "[profile  process] # comment\ncredential_process = /bin/false\n\
                   [profile default]\naws_access_key_id = half\n";
    let text = format!(
        "\u{feff}{}{process}[profile 'keys']\n{keys}",
        profiles.concat()
    );
    fs::write(&config, text).unwrap();
    let (config, metadata) = (
        ("AWS_CONFIG_FILE", config.to_str().unwrap()),
        metadata_service(),
    );
    let check = |profile: &str, more: &[(&'static str, &str)]| {
        let mut environment = aws.environment([config, ("AWS_PROFILE", profile)]);
        // Whatever the profile is, instance metadata could only be requested from the imitation.
        // A request to the real STS would end at a closed port.
        let endpoint = [
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*metadata),
            ("HTTPS_PROXY", "http://127.0.0.1:1"),
            ("NO_PROXY", "127.0.0.1,localhost"),
        ];
        let more = more.iter().chain(&endpoint);
        environment
            .0
            .extend(more.map(|(name, value)| (*name, (*value).to_owned())));
        environment.run("check", &scene.worker(), &source)
    };
    check("web", &[]).expect(0);
    check("chained", &[]).expect(0);
    check("static", &[]).expect(0);
    check("own", &[]).expect(0);
    let container = format!("{metadata}/node");
    check(
        "container",
        &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &container)],
    )
    .expect(0);
    check(
        "process",
        &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &container)],
    )
    .expect(2)
    .says(&["credential_process"]);
    check("default", &[]).expect(2).says(&["needs both"]);
    let unreadable = ("AWS_SHARED_CREDENTIALS_FILE", folder.to_str().unwrap());
    check("absent", &[unreadable])
        .expect(2)
        .says(&["read the AWS profiles"]);
    let stray = ("AWS_SHARED_CREDENTIALS_FILE", token.to_str().unwrap());
    check("absent", &[stray])
        .expect(2)
        .says(&["line 1 is no section header"]);
    check("instance", &[("AWS_EC2_METADATA_DISABLED", "false")]).expect(0);
    check("environment", &[])
        .expect(2)
        .says(&["Environment provides none"]);
    check("unknown", &[])
        .expect(2)
        .says(&["credential_source must be"]);
    check("endless", &[]).expect(2).says(&["duration_seconds"]);
    let mut with_key = aws.with_key("planted-aws-key");
    with_key.0.push((config.0, config.1.to_owned()));
    let named = source.clone().set("driver.awsProfile", "environment");
    with_key.run("check", &scene.worker(), &named).expect(0);
    for name in [
        "web",
        "chained",
        "static",
        "own",
        "container",
        "instance",
        "environment",
    ] {
        assert!(
            aws.keys_used("rds-db", &format!("{name}/walpost")) > 0,
            "{name}"
        );
    }
}
