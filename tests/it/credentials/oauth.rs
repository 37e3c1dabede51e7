//! What reaches a token endpoint. The endpoint is an imitation that records the request.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpListener;
use std::sync::mpsc;

use openssl::ssl::{SslAcceptor, SslFiletype, SslMethod};

use crate::support::tls::{Authority, Identity};
use crate::support::{Scene, Transport, Walpost, Worker, cleanup, wait};

/// The first request that walpost sends to an HTTPS endpoint with this certificate. It is empty if walpost closes
/// the connection after the handshake.
fn token_request(scene: &Scene, server: &Identity, host: &str, worker: Worker) -> String {
    let mut tls = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls()).unwrap();
    tls.set_private_key_file(&server.key, SslFiletype::PEM)
        .unwrap();
    tls.set_certificate_chain_file(&server.certificate).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!(
        "https://{host}:{}/token",
        listener.local_addr().unwrap().port()
    );
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        let mut stream = BufReader::new(tls.build().accept(listener.accept().unwrap().0).unwrap());
        let head: Vec<String> = (&mut stream)
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty())
            .collect();
        let length = head
            .iter()
            .find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        let mut request = head.join("\n");
        stream
            .take(length.unwrap_or(0))
            .read_to_string(&mut request)
            .unwrap();
        sender.send(request).unwrap();
    });
    let worker = worker
        .transport(Transport::Librdkafka)
        .set("security.protocol", "SASL_PLAINTEXT")
        .set("sasl.mechanism", "OAUTHBEARER")
        .set("sasl.oauthbearer.token.endpoint.url", &url);
    let _walpost = Walpost::start(&worker, &[&scene.connector()]).allowing_any_warning();
    requests.recv_timeout(wait::SOON).expect("a token request")
}

#[test]
fn oauth_properties_reach_the_token_endpoint() {
    let (scene, authority) = (Scene::new("oauth"), Authority::new());
    let server = authority.sign("issuer", "127.0.0.1");
    let ca = authority.certificate().display().to_string();
    let directory = authority
        .certificate()
        .parent()
        .unwrap()
        .display()
        .to_string();
    let assertion = cleanup::folder("oauth").join("assertion");
    std::fs::write(&assertion, "planted-assertion").unwrap();
    let strimzi = format!(
        "OAuthBearerLoginModule required oauth.client.id=u oauth.client.secret=p \
         oauth.ssl.truststore.location=\"{}\" oauth.ssl.truststore.password=\"planted-store\";",
        authority.pkcs12(&server, "planted-store", "-nokeys")
    );
    let cases = [
        (
            scene.worker().set("sasl.jaas.config", &strimzi),
            "Basic dTpw",
        ),
        (
            scene
                .worker()
                .set("sasl.jaas.config", "OAuthBearerLoginModule required;")
                .set("sasl.oauthbearer.client.credentials.client.id", "u")
                .set("sasl.oauthbearer.client.credentials.client.secret", "p")
                .set("https.ca.pem", &format!("${{dir:{directory}:ca.crt}}")),
            "Basic dTpw",
        ),
        (
            scene
                .worker()
                .set(
                    "sasl.oauthbearer.grant.type",
                    "urn:ietf:params:oauth:grant-type:jwt-bearer",
                )
                .set(
                    "sasl.oauthbearer.assertion.file",
                    assertion.to_str().unwrap(),
                )
                .set("https.ca.location", &ca),
            "jwt-bearer&assertion=planted-assertion",
        ),
    ];
    for (worker, expected) in cases {
        let request = token_request(&scene, &server, "127.0.0.1", worker);
        assert!(request.contains(expected), "{request}");
    }
}

#[test]
fn a_token_endpoints_common_name_counts_for_a_host_name_but_not_for_an_address() {
    let (scene, authority) = (Scene::new("oauth_name"), Authority::new());
    for (host, is_accepted) in [("localhost", true), ("127.0.0.1", false)] {
        let worker = scene
            .worker()
            .set("sasl.oauthbearer.client.credentials.client.id", "u")
            .set("sasl.oauthbearer.client.credentials.client.secret", "p")
            .set(
                "https.ca.location",
                authority.certificate().to_str().unwrap(),
            );
        let server = authority.sign_without_extensions(host);
        let request = token_request(&scene, &server, host, worker);
        assert_eq!(request.contains("Basic dTpw"), is_accepted, "{host}");
    }
}
