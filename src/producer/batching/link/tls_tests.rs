use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openssl::asn1::Asn1Time;
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::ssl::{SslAcceptor, SslAcceptorBuilder, SslMethod, SslVerifyMode, SslVersion};
use openssl::symm::Cipher;
use openssl::x509::{X509, X509Name};

use super::super::settings::tests::translate;
use super::Cause;
use super::peer::{Action, Peer};
use super::tests::open;
use crate::common::foreign::verify_as_java;

/// A key with a self-signed certificate.
struct Identity {
    key: PKey<Private>,
    certificate: X509,
}

impl Identity {
    fn new() -> Self {
        Self::named("localhost")
    }

    fn named(common_name: &str) -> Self {
        verify_as_java().unwrap();
        let curve = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap();
        let key = PKey::from_ec_key(EcKey::generate(&curve).unwrap()).unwrap();
        let mut name = X509Name::builder().unwrap();
        name.append_entry_by_text("CN", common_name).unwrap();
        let name = name.build();
        let mut builder = X509::builder().unwrap();
        builder.set_subject_name(&name).unwrap();
        builder.set_issuer_name(&name).unwrap();
        builder.set_pubkey(&key).unwrap();
        builder
            .set_not_before(&Asn1Time::from_unix(0).unwrap())
            .unwrap();
        builder
            .set_not_after(&Asn1Time::days_from_now(1).unwrap())
            .unwrap();
        builder.sign(&key, MessageDigest::sha256()).unwrap();
        let certificate = builder.build();
        Self { key, certificate }
    }

    fn certificate_pem(&self) -> String {
        String::from_utf8(self.certificate.to_pem().unwrap()).unwrap()
    }

    /// Its password is `planted`.
    fn key_pem(&self) -> String {
        let pem = self
            .key
            .private_key_to_pem_pkcs8_passphrase(Cipher::aes_128_cbc(), b"planted");
        String::from_utf8(pem.unwrap()).unwrap()
    }

    fn acceptor(&self) -> SslAcceptorBuilder {
        let mut builder = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls()).unwrap();
        builder.set_certificate(&self.certificate).unwrap();
        builder.set_private_key(&self.key).unwrap();
        builder
    }
}

/// Why a connection fails, if it does.
async fn failure(peer: &Peer, host: &str, properties: &[(&str, &str)]) -> Option<Cause> {
    let servers = format!("{host}:{}", peer.port);
    let mut all = vec![
        ("bootstrap.servers", servers.as_str()),
        ("broker.address.family", "v4"),
        ("security.protocol", "SSL"),
    ];
    all.extend_from_slice(properties);
    let error = open(translate(&all).unwrap()).await.err()?;
    Some(error.cause)
}

#[tokio::test]
async fn the_brokers_certificate_and_name_are_verified() {
    let broker = Identity::new();
    let peer = Peer::start(Some(broker.acceptor().build()), |_| Action::Succeed);
    let pem = broker.certificate_pem();
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().to_str().unwrap();
    let file = format!(
        "{directory}/{:08x}.0",
        broker.certificate.subject_name_hash()
    );
    std::fs::write(&file, &pem).unwrap();
    let any_name = ("ssl.endpoint.identification.algorithm", "");
    for trust in [
        ("ssl.truststore.certificates", pem.as_str()),
        ("ssl.truststore.location", file.as_str()),
        ("ssl.truststore.location", directory),
        ("ssl.ca.pem", pem.as_str()),
        ("ssl.ca.location", file.as_str()),
    ] {
        assert_eq!(failure(&peer, "localhost", &[trust]).await, None);
        assert_eq!(
            failure(&peer, "127.0.0.1", &[trust]).await,
            Some(Cause::Tls)
        );
        assert_eq!(failure(&peer, "127.0.0.1", &[trust, any_name]).await, None);
    }
    assert_eq!(
        failure(&peer, "localhost", &[any_name]).await,
        Some(Cause::Tls)
    );
    let unverified = ("enable.ssl.certificate.verification", "false");
    assert_eq!(failure(&peer, "127.0.0.1", &[unverified]).await, None);
}

#[tokio::test]
async fn a_client_certificate_is_presented_from_every_source() {
    let identity = Identity::new();
    let mut acceptor = identity.acceptor();
    acceptor.set_verify(SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT);
    acceptor
        .cert_store_mut()
        .add_cert(identity.certificate.clone())
        .unwrap();
    acceptor.set_session_id_context(b"test").unwrap();
    let peer = Peer::start(Some(acceptor.build()), |_| Action::Succeed);
    let certificate = identity.certificate_pem();
    let both = format!("{certificate}{}", identity.key_pem());
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    std::fs::write(path, &both).unwrap();
    let common = [
        ("ssl.ca.pem", certificate.as_str()),
        ("ssl.key.password", "planted"),
    ];
    for (names, value) in [
        (vec!["ssl.keystore.location"], path),
        (vec!["ssl.key.location", "ssl.certificate.location"], path),
        (vec!["ssl.key.pem", "ssl.certificate.pem"], both.as_str()),
    ] {
        let mut properties = common.to_vec();
        properties.extend(names.iter().map(|name| (*name, value)));
        assert_eq!(
            failure(&peer, "localhost", &properties).await,
            None,
            "{names:?}"
        );
    }
    assert!(failure(&peer, "localhost", &common).await.is_some());
}

#[tokio::test]
async fn a_client_certificate_is_withheld_unless_the_broker_names_an_issuer_of_its_chain() {
    let [broker, leaf, parent] = ["localhost", "leaf", "parent"].map(Identity::named);
    let trust = broker.certificate_pem();
    let key = leaf.key_pem();
    let chain = leaf.certificate_pem() + &parent.certificate_pem();
    let properties = [
        ("ssl.ca.pem", trust.as_str()),
        ("ssl.certificate.pem", chain.as_str()),
        ("ssl.key.pem", key.as_str()),
        ("ssl.key.password", "planted"),
    ];
    for version in [SslVersion::TLS1_2, SslVersion::TLS1_3] {
        for (named, expected) in [(&broker, false), (&leaf, true), (&parent, true)] {
            let is_presented = Arc::new(AtomicBool::new(false));
            let seen = Arc::clone(&is_presented);
            let mut acceptor = broker.acceptor();
            acceptor.set_max_proto_version(Some(version)).unwrap();
            acceptor.set_session_id_context(b"test").unwrap();
            acceptor.add_client_ca(&named.certificate).unwrap();
            acceptor.set_verify_callback(SslVerifyMode::PEER, move |_, _| {
                seen.store(true, Ordering::SeqCst);
                true
            });
            let peer = Peer::start(Some(acceptor.build()), |_| Action::Succeed);
            assert_eq!(failure(&peer, "localhost", &properties[..1]).await, None);
            assert_eq!(failure(&peer, "localhost", &properties).await, None);
            assert_eq!(is_presented.load(Ordering::SeqCst), expected);
        }
    }
}

#[tokio::test]
async fn a_disconnect_in_the_handshake_is_no_rejection() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let servers = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { drop(listener.accept().await) });
    let settings = translate(&[
        ("bootstrap.servers", &servers),
        ("security.protocol", "SSL"),
    ]);
    let error = open(settings.unwrap()).await.err().unwrap();
    assert_eq!(error.cause, Cause::SetupInterrupted, "{error:?}");
}

#[test]
fn an_unusable_key_or_certificate_is_an_access_error() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let empty = file.path().to_str().unwrap();
    let missing = format!("{empty}.missing");
    let key = Identity::new().key_pem();
    for (name, value, text) in [
        ("ssl.ca.pem", "planted", "ssl.ca.pem"),
        ("ssl.ca.location", empty, "ssl.ca.location"),
        (
            "ssl.certificate.location",
            empty,
            "ssl.certificate.location",
        ),
        ("ssl.key.location", missing.as_str(), "ssl.key.location"),
        ("ssl.key.pem", "planted", "ssl.key.pem"),
        ("ssl.key.pem", key.as_str(), "client certificate"),
    ] {
        let properties = [
            ("security.protocol", "SSL"),
            ("ssl.key.password", "planted"),
            (name, value),
        ];
        let failure = translate(&properties).err().unwrap();
        let message = failure.to_string();
        assert!(failure.is_about_access(), "{message}");
        assert!(
            message.contains(text) && !message.contains("planted"),
            "{message}"
        );
    }
}
