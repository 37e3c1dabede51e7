//! Servers are trusted as by libpq and Java, and a setting that restricts a connection is never ignored.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use openssl::ssl::{SslConnector, SslMethod, SslVerifyMode};

use crate::config::files::{debezium, validate};
use crate::sink::{self, EFFECT};
use crate::support::command::{Finished, run_files, run_with};
use crate::support::connector::write_files;
use crate::support::kafka::{Options, Secure};
use crate::support::postgres::{PASSWORD, Shutdown};
use crate::support::tls::{Authority, Identity};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, Worker, cleanup};
use crate::tls::{delivers_with_each_transport, secured_postgres};

pub(crate) fn check(
    worker: &Worker,
    connector: &Connector,
    variables: &[(&str, &str)],
) -> Finished {
    let files = write_files(worker, &[connector]);
    let arguments = ["check"]
        .into_iter()
        .chain(files.iter().map(String::as_str));
    run_with(&arguments.collect::<Vec<_>>(), variables)
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn restrictions_that_cannot_be_enforced_are_rejected() {
    let sink = |query: &str| {
        validate(format!(
            "topics=t\nconnection.username=u\napply.statement=select :id\n\
             connection.url=postgresql://db/l?{query}\n"
        ))
    };
    let source = |setting: &str| validate(debezium(&format!("unknown.properties=warn\n{setting}")));
    for setting in [
        "sslcrl=/etc/crl.pem",
        "sslcrldir=/etc/crl",
        "sslhostnameverifier=com.example.Verifier",
        "sslfactory=org.postgresql.ssl.SingleCertValidatingFactory",
        "sslcertmode=require",
        "sslNegotiation=direct",
        "gssencmode=require",
        "gssEncMode=require",
        "requirepeer=postgres",
        "requiressl=1",
        "socketFactory=com.example.Factory",
        "hostaddr=127.0.0.1",
        "service=reports",
        "readOnly=true",
        "min_protocol_version=3.2",
        "ssl_max_protocol_version=TLSv1.1",
        "ssl_min_protocol_version=1.3",
        "sslMode=verify-full",
        "ssl=1",
        "channel_binding=required",
        "requireAuth=md5,!none",
        "require_auth=scram",
        "options=-e -c role=reader",
    ] {
        let name = setting.split_once('=').unwrap().0;
        sink(setting).expect(2).says(&[name]);
        for prefix in ["database", "driver"] {
            source(&format!("{prefix}.{setting}"))
                .expect(2)
                .says(&[name]);
        }
    }
    sink("sslrootcert=system&sslmode=require")
        .expect(2)
        .says(&["requires sslmode=verify-full"]);
    source("database.sslrootcert=system\ndatabase.sslmode=verify-ca")
        .expect(2)
        .says(&["requires sslmode=verify-full"]);
    sink("gssencmode=disable&sslcertmode=allow&sslsni=1&readOnly=false&options=endpoint=a&sslcrl=")
        .expect(0);
    source("database.gssEncMode=disable\ndriver.channelBinding=prefer").expect(0);
}

#[test]
fn a_sink_rejects_settings_that_it_would_misread_or_ignore() {
    let sink = |rest: &str| {
        validate(format!(
            "topics=t\nconnection.username=u\napply.statement=select :id\nunknown.properties=warn\n\
             connection.url=postgresql://{rest}\n"
        ))
    };
    for (rest, code) in [
        ("db/l&password=Tail", 2),
        ("db/l?user=u;password=Tail", 2),
        ("db/l?password=Head&Tail", 0),
        ("db/l?password=Head&Tail=x", 0),
        ("db/l?host=&port=&options=-c%20app.password=x", 0),
        ("db/l\nconnection.sslmode=prefer", 0),
        ("db/l?Password=Head&Tail", 0),
        ("db/l\nhibernate.hikari.dataSource.sslmode=verify-full", 2),
        ("db/l?port=6432", 2),
        ("db/l?host=other", 2),
        ("db/l?dbname=other", 2),
        ("db:6432/l?host=db&port=6432&dbname=l", 0),
        ("?host=db&port=6432&dbname=l", 0),
        ("db/l\nconnection.channelBinding=require", 2),
        ("db/l\nhibernate.connection.sslmode=verify-full", 2),
        ("db/l\ndriver.sslmode=verify-full", 2),
    ] {
        let said = sink(rest).expect(code).text();
        assert!(!said.contains("Tail"), "{said}");
    }
}

#[test]
fn postgres_is_verified_as_the_url_demands() {
    let (authority, stranger) = (Authority::new(), Authority::new().certificate());
    let server = authority.sign("localhost", "localhost");
    let postgres = secured_postgres(&authority, &server, "host all all all scram-sha-256");
    postgres.set("ssl_max_protocol_version", "TLSv1.2");
    postgres.restart(Shutdown::Fast);
    let scene = sink::on("trust", postgres);
    scene.kafka.create_topic(&scene.topic("loan"), 1, &[]);
    let (ca, factory) = (
        authority.certificate(),
        "sslfactory=org.postgresql.ssl.DefaultJavaSSLFactory",
    );
    let foreign = format!("sslmode=require&sslrootcert={}", text(&stranger));
    let directory = cleanup::folder("roots");
    std::fs::copy(&ca, directory.join("private.pem")).unwrap();
    let (file, directory) = (
        [("SSL_CERT_FILE", text(&ca))],
        [("SSL_CERT_DIR", text(&directory))],
    );
    let home = cleanup::folder("home");
    std::fs::create_dir(home.join(".postgresql")).unwrap();
    std::fs::copy(&stranger, home.join(".postgresql/root.crt")).unwrap();
    let home = [file[0], ("HOME", text(&home))];
    let (jdbc, libpq) = ("jdbc:postgresql://localhost", "postgresql://localhost");
    let untrusted = Some("not signed by a root");
    for (server, query, variables, error) in [
        (
            libpq,
            "sslmode=verify-full&sslrootcert=system",
            &file[..],
            None,
        ),
        (libpq, "sslrootcert=system", &directory, None),
        (libpq, "sslrootcert=system", &[], untrusted),
        (
            "postgresql://127.0.0.1",
            "sslrootcert=system",
            &file,
            Some("does not match"),
        ),
        (jdbc, &format!("sslmode=require&{factory}"), &[], untrusted),
        (jdbc, factory, &[], untrusted),
        (jdbc, factory, &file, None),
        (libpq, &foreign, &[], untrusted),
        (jdbc, &foreign, &[], None),
        (libpq, "sslmode=require", &home, untrusted),
        (jdbc, "sslmode=verify-full", &home, untrusted),
        (jdbc, factory, &home, None),
        (
            libpq,
            "sslmode=require&ssl_min_protocol_version=TLSv1.3",
            &[],
            Some("no common TLS version"),
        ),
        (
            libpq,
            "sslmode=require&ssl_max_protocol_version=TLSv1.2",
            &[],
            None,
        ),
        (
            libpq,
            "channel_binding=require&require_auth=scram-sha-256",
            &[],
            None,
        ),
        (
            libpq,
            "channel_binding=require&sslmode=disable",
            &[],
            Some("channel binding is required"),
        ),
        (
            libpq,
            "require_auth=!scram-sha-256",
            &[],
            Some("require_auth"),
        ),
    ] {
        let url = format!("{server}:{}/{}?{query}", scene.postgres.port(), scene.name);
        let connector = sink::sink(&scene, EFFECT).set("connection.url", &url);
        println!("{url} {variables:?}");
        check(&scene.worker(), &connector, variables)
            .expect(error.map_or(0, |_| 2))
            .says(error.as_slice());
    }
}

#[test]
fn a_source_rejects_weaker_authentication_than_it_requires() {
    let authority = Authority::new();
    let server = authority.sign("localhost", "localhost");
    let rules = "host all trusted all trust\nhost all clear all password\nhost all hashed all md5\n\
                 host all all all scram-sha-256";
    let mut scene = Scene::on(
        "trust",
        secured_postgres(&authority, &server, rules),
        Kafka::shared(),
    );
    let base = scene.connector().set("database.sslmode", "require");
    for (role, method) in [
        ("trusted", "none"),
        ("clear", "password"),
        ("hashed", "md5"),
    ] {
        scene.sql(&format!(
            "set password_encryption = 'md5'; create role {role} login superuser password '{PASSWORD}'"
        ));
        let connector = base.clone().set("database.user", role);
        for (name, value, code) in [
            ("driver.channelBinding", "require", 2),
            ("database.requireAuth", "scram-sha-256", 2),
            ("database.requireAuth", method, 0),
        ] {
            let finished = run_files(
                &["check"],
                &scene.worker(),
                &[&connector.clone().set(name, value)],
            );
            let said = finished.expect(code).text();
            assert_eq!(
                said.contains(&format!("method is {method}")),
                code == 2,
                "{said}"
            );
        }
    }
    let bound = base.set("database.channelBinding", "require");
    let mut walpost = Walpost::start(&scene.worker(), &[&bound]);
    walpost.wait_ready();
    scene.event("k", 1);
    scene.tail("order").at_least(1);
    walpost.stop();
}

/// Saves the certificate that a server presents.
fn certificate_of(address: &str) -> PathBuf {
    let mut client = SslConnector::builder(SslMethod::tls_client()).unwrap();
    client.set_verify(SslVerifyMode::NONE);
    let tcp = std::net::TcpStream::connect(address).unwrap();
    let stream = client.build().connect("localhost", tcp).unwrap();
    let path = cleanup::folder("pinned").join("broker.pem");
    let certificate = stream.ssl().peer_certificate().unwrap();
    std::fs::write(&path, certificate.to_pem().unwrap()).unwrap();
    path
}

/// The address of a server that only performs handshakes.
fn handshake_server(identity: &Identity) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("localhost:{}", listener.local_addr().unwrap().port());
    let acceptor = identity.acceptor().build();
    std::thread::spawn(move || {
        for tcp in listener.incoming().flatten() {
            drop(acceptor.accept(tcp));
        }
    });
    address
}

#[test]
fn any_certificate_of_a_brokers_chain_is_a_trust_anchor() {
    let root = Authority::new();
    let issuer = root.intermediate();
    // As from keytool, the host is only the common name.
    let broker = issuer.sign_without_extensions("localhost");
    let [chain, key] = [&broker.certificate, &broker.key]
        .map(|path| std::fs::read_to_string(path).unwrap().replace('\n', "\\n"));
    let cluster = Kafka::start(&Options {
        secure: Some(Secure {
            protocol: "SSL",
            authority: &issuer,
            client_certificates: false,
        }),
        properties: &[
            (
                "listener.name.secure.ssl.keystore.certificate.chain",
                &chain,
            ),
            ("listener.name.secure.ssl.keystore.key", &key),
        ],
        ..Options::default()
    });
    let address = cluster.secure_bootstrap();
    let mut scene = Scene::on("trust", Postgres::shared(), cluster);
    let worker = |address: &str, store: &Path| {
        let worker = scene.worker().over_tls("SSL", address, &root);
        worker.set("ssl.truststore.location", text(store))
    };
    let (own, connector) = (certificate_of(&address), scene.connector());
    for store in [&issuer.certificate(), &own, &root.certificate()] {
        check(&worker(&address, store), &connector, &[]).expect(0);
    }
    let by_default = worker(&address, &own).without("ssl.truststore.location");
    check(
        &by_default,
        &connector,
        &[("SSL_CERT_FILE", text(&root.certificate()))],
    )
    .expect(0);

    // A broker does not start with an expired certificate.
    let expired = issuer.sign_again(issuer.sign("localhost", "localhost"), "-days -1");
    let outdated = handshake_server(&expired);
    let overridden = handshake_server(&issuer.sign("localhost", "other"));
    let less_specific = issuer.sign("localhost/CN=other", "other");
    let less_specific = handshake_server(&issuer.sign_again(less_specific, "-days 2"));
    let by_address = address.replace("localhost", "127.0.0.1");
    let sibling = cleanup::folder("sibling").join("leaf.pem");
    let chain = std::fs::read(issuer.sign("localhost", "localhost").certificate).unwrap();
    std::fs::write(
        &sibling,
        openssl::x509::X509::from_pem(&chain)
            .unwrap()
            .to_pem()
            .unwrap(),
    )
    .unwrap();
    std::thread::scope(|scope| {
        for worker in [
            worker(&address, &sibling),
            worker(&address, &root.intermediate().certificate()),
            worker(&by_address, &issuer.certificate()),
            worker(&by_address, &own),
            worker(&outdated, &issuer.certificate()),
            worker(&overridden, &issuer.certificate()),
            worker(&less_specific, &issuer.certificate()),
            by_default,
        ] {
            let connector = &connector;
            scope.spawn(move || {
                check(&worker, connector, &[])
                    .expect(2)
                    .says(&["certificate verify failed"])
            });
        }
    });
    let trusting = worker(&address, &root.certificate());
    delivers_with_each_transport(&mut scene, &trusting);
}
