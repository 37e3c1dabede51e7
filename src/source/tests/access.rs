//! TLS, certificates and sockets, on both kinds of connection.

use super::server::Server;
use super::support::postgres::network_address;
use super::support::tls::Authority;
use crate::common::error::{Class, Failure};
use crate::config::{Database, Host, Secret, SessionTarget, SslMode};
use crate::postgres::Session;
use crate::source::Replication;

async fn both(database: &Database) -> Result<Session, Failure> {
    let session = Session::open(database, "test").await?;
    Replication::open(database).await?.close().await;
    Ok(session)
}

async fn refused(database: &Database) -> Failure {
    let failure = both(database).await.err().unwrap();
    assert_eq!(failure.class(), Class::Config, "{failure}");
    failure
}

#[tokio::test]
async fn channel_binding_follows_the_digest_of_the_certificate() {
    let authority = Authority::new();
    for (key, digest) in [
        ("rsa:2048", "sha256"),
        ("rsa:2048", "sha384"),
        ("rsa:2048", "sha512"),
        ("rsa:2048", "sha384 -sigopt rsa_padding_mode:pss"),
        ("rsa-pss", "sha256 -sigopt rsa_padding_mode:pss"),
        ("ec -pkeyopt ec_paramgen_curve:secp384r1", "sha384"),
    ] {
        let identity = authority.sign_with("localhost", "localhost", key, digest);
        let server = Server::start_with_tls(&authority, &identity);
        let sql = server.session().await;
        sql.execute("CREATE ROLE cdc LOGIN SUPERUSER REPLICATION PASSWORD 'secret'")
            .await
            .unwrap();
        server.host_based_access("hostssl all,replication all all scram-sha-256\n");
        let port = server.port;
        let url = format!("postgresql://cdc:secret@localhost:{port}?channel_binding=require");
        let mut database = crate::config::database_at(&url, "").unwrap();
        database.dbname = server.database().dbname;
        database.tls.root_cert = Some(authority.certificate());
        for mode in [SslMode::Require, SslMode::VerifyCa, SslMode::VerifyFull] {
            database.tls.mode = mode;
            let session = both(&database)
                .await
                .unwrap_or_else(|f| panic!("{key} {digest}: {f}"));
            let is_encrypted: bool = session
                .row(
                    "t",
                    "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()",
                )
                .await
                .unwrap();
            assert!(is_encrypted);
        }
    }
}

#[tokio::test]
async fn each_mode_verifies_what_it_promises() {
    let authority = Authority::new();
    let server = authority.sign("db.example", "db.example");
    let server = Server::start_with_tls(&authority, &server);
    let mut database = server.database();
    database.hosts = vec![Host::new("localhost", server.port)];

    let root = authority.certificate();
    let other = Authority::new().certificate();
    let missing = root.with_extension("missing");
    for (mode, root, complaint) in [
        (SslMode::Require, &other, None),
        (SslMode::VerifyCa, &root, None),
        (SslMode::VerifyCa, &other, Some("not signed by a root")),
        (SslMode::VerifyFull, &root, Some("use the host name")),
        (SslMode::VerifyFull, &missing, Some("cannot be read")),
    ] {
        database.tls.mode = mode;
        database.tls.root_cert = Some(root.clone());
        match complaint {
            None => drop(both(&database).await.unwrap()),
            Some(complaint) => {
                let text = refused(&database).await.to_string();
                assert!(
                    text.contains(complaint),
                    "{mode:?} {}: {text}",
                    root.display()
                );
            }
        }
    }

    server.host_based_access("hostssl all,replication all all cert\n");
    database.tls.mode = SslMode::VerifyCa;
    database.tls.root_cert = Some(root);
    refused(&database).await;
    let client = authority.sign("postgres", "postgres");
    let binary = client.key.with_extension("pk8");
    let (from, to) = (client.key.display(), binary.display());
    authority.openssl(&format!(
        "pkcs8 -topk8 -nocrypt -in {from} -outform DER -out {to}"
    ));
    database.tls.cert = Some(client.certificate);
    for key in [client.key.clone(), binary] {
        database.tls.key = Some(key);
        both(&database).await.unwrap();
    }
    // The server takes no plain connection: allow must go on to TLS, disable must not.
    database.tls.mode = SslMode::Allow;
    both(&database).await.unwrap();
    database.tls.mode = SslMode::Disable;
    refused(&database).await;
}

/// Each kind of connection by itself fails with `error`, or succeeds if there is none.
async fn expect_of_each(database: &Database, error: Option<&str>) {
    let session = Session::open(database, "test").await.err();
    let replication = Replication::open(database).await.err();
    for failure in [session, replication] {
        let is_expected = match (&failure, error) {
            (Some(failure), Some(error)) => {
                failure.class() == Class::Config && failure.to_string().contains(error)
            }
            (None, None) => true,
            _ => false,
        };
        assert!(is_expected, "{error:?}: {failure:?} of {database:?}");
    }
}

#[tokio::test]
async fn without_a_mode_only_a_local_server_gets_a_fallback_or_a_cleartext_password() {
    let authority = Authority::new();
    let server = Server::start_with_tls(&authority, &authority.sign("db.example", "db.example"));
    let sql = "SET password_encryption = md5; CREATE ROLE cdc LOGIN SUPERUSER PASSWORD 'secret'";
    server.session().await.execute(sql).await.unwrap();
    server.set(
        "listen_addresses",
        &format!("localhost,{}", network_address()),
    );
    let at = |hosts: &[&str]| Database {
        hosts: hosts
            .iter()
            .map(|name| Host::new(*name, server.port))
            .collect(),
        ..server.database()
    };
    let remote = at(&[network_address()]);
    let remote_then_local = at(&[network_address(), "localhost"]);
    let mut prefer = remote.clone();
    prefer.tls.mode = SslMode::Prefer;
    let hashed = Database {
        user: "cdc".to_owned(),
        password: Some(Secret::new("secret")),
        ..remote.clone()
    };
    let expect = async |rules: &str, error: Option<&str>| {
        server.host_based_access(rules);
        expect_of_each(&remote, error).await;
        expect_of_each(&prefer, None).await;
        expect_of_each(&at(&["localhost"]), None).await;
        expect_of_each(&at(&["/nowhere", network_address()]), error).await;
    };
    let scram = "host all all samehost scram-sha-256\n";
    let password = "host all all samehost password\n";
    let cleartext = Some("asks for a cleartext password");

    expect(password, None).await;
    expect("hostnossl all all samehost scram-sha-256\n", None).await;
    expect("hostnossl all all samehost password\n", cleartext).await;
    expect_of_each(&remote_then_local, None).await;
    let by_certificate = format!("hostssl all all samehost cert\n{scram}");
    expect(&by_certificate, Some("client certificate")).await;

    server.fail_handshakes();
    expect(scram, Some("TLS handshake")).await;
    expect_of_each(&remote_then_local, None).await;

    server.set("ssl", "off");
    expect(password, cleartext).await;
    expect("host all all samehost md5\n", None).await;
    expect_of_each(&hashed, None).await;
}

#[tokio::test]
async fn hosts_are_tried_in_order_and_sockets_have_no_tls() {
    let server = Server::start(&[]);
    let mut database = server.database();
    database.hosts = vec![
        Host::new("/nowhere", server.port),
        Host::new("127.0.0.2", server.port),
        Host::new(server.socket_dir(), server.port),
    ];
    both(&database).await.unwrap();
    database.hosts.pop();
    let failure = both(&database).await.err().unwrap();
    assert_eq!(failure.class(), Class::Retriable);
    let text = failure.to_string();
    assert!(
        text.contains("/nowhere") && text.contains("127.0.0.2"),
        "{text}"
    );
    database.hosts = vec![Host::new("127.0.0.1", server.port)];
    database.tls.mode = SslMode::VerifyFull;
    database.tls.root_cert = None;
    let text = refused(&database).await.to_string();
    assert!(text.contains("does not support it"), "{text}");
}

#[tokio::test]
async fn a_server_that_is_not_what_was_asked_for_is_passed_over() {
    use SessionTarget::{Any, PreferStandby, Primary, ReadOnly, ReadWrite, Standby};
    let server = Server::start(&[]);
    let mut database = server.database();
    let sql = server.session().await;
    for (read_only, will_do, will_not) in [
        (
            "off",
            [Any, Primary, PreferStandby, ReadWrite],
            [Standby, ReadOnly],
        ),
        (
            "on",
            [Any, Primary, PreferStandby, ReadOnly],
            [Standby, ReadWrite],
        ),
    ] {
        let setting =
            format!("ALTER ROLE postgres SET default_transaction_read_only = {read_only}");
        sql.execute(&setting).await.unwrap();
        for target in will_do {
            database.target = target;
            let session = both(&database).await.unwrap();
            assert_eq!(
                session.host().to_string(),
                format!("127.0.0.1:{}", server.port)
            );
        }
        for target in will_not {
            database.target = target;
            let failure = both(&database).await.err().unwrap();
            assert_eq!(failure.class(), Class::Retriable, "it may become one");
            let text = failure.to_string();
            assert!(text.contains(target.word()), "{text}");
        }
    }
}
