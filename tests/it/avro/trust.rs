//! A registry's certificate is accepted and rejected as by Java.

use openssl::x509::X509;

use super::{expanded, gateway};
use crate::support::registry::CONFLUENT_API;
use crate::support::tls::{Authority, Identity};
use crate::support::{Scene, cleanup};
use crate::tls::trust::{check, text};

#[test]
fn registry_certificates_are_judged_as_by_java() {
    let scene = Scene::new("avro_trust");
    let root = Authority::new();
    let (ca, issuer) = (root.certificate(), root.intermediate());
    let sign = |authority: &Authority, name, host| {
        authority.sign_with(name, host, "ec -pkeyopt ec_paramgen_curve:P-256", "sha256")
    };
    let leaf_of = |identity: &Identity| {
        let leaf = X509::from_pem(&std::fs::read(&identity.certificate).unwrap()).unwrap();
        let path = cleanup::folder("leaf").join("leaf.pem");
        std::fs::write(&path, leaf.to_pem().unwrap()).unwrap();
        path
    };
    let (own, issued) = (
        root.self_signed("localhost"),
        sign(&issuer, "registry", "localhost"),
    );
    let version_1 = root.sign_again(sign(&root, "localhost", "localhost"), "-days 2");
    // An alternative name that is no DNS name leaves the common name in force.
    let common_name = sign(&root, "localhost", "127.0.0.2");
    let expired = root.sign_again(sign(&root, "localhost", "localhost"), "-days -1");
    let address_as_name = root.sign_again(sign(&root, "127.0.0.1", "localhost"), "-days 2");
    let [most_specific, less_specific] = ["other/CN=localhost", "localhost/CN=other"]
        .map(|names| root.sign_again(sign(&root, names, "other"), "-days 2"));
    let connector = |identity: &Identity, host: &str| {
        let port = gateway::start(Some(identity.acceptor().build()), |_| None);
        let url = format!("https://{host}:{port}{CONFLUENT_API}");
        expanded(&scene, port).converters("schema.registry.url", &url)
    };
    let (name, address) = ("localhost", "127.0.0.1");
    for (identity, host, store, error) in [
        (&own, name, &own.certificate, None),
        (
            &own,
            name,
            &root.self_signed(name).certificate,
            Some("self-signed"),
        ),
        (&own, address, &own.certificate, Some("mismatch")),
        (&version_1, name, &ca, None),
        (
            &version_1,
            name,
            &Authority::new().certificate(),
            Some("issuer"),
        ),
        (&common_name, name, &ca, None),
        (&sign(&root, name, "other"), name, &ca, Some("mismatch")),
        (&most_specific, name, &ca, None),
        (&less_specific, name, &ca, Some("mismatch")),
        (&address_as_name, address, &ca, Some("mismatch")),
        (&expired, name, &ca, Some("expired")),
        (&issued, name, &issuer.certificate(), None),
        (&issued, name, &leaf_of(&issued), None),
        (&issued, address, &leaf_of(&issued), Some("mismatch")),
        (
            &issued,
            name,
            &leaf_of(&sign(&issuer, "registry", name)),
            Some("invalid peer certificate"),
        ),
    ] {
        let connector = connector(identity, host)
            .converters("schema.registry.ssl.truststore.location", text(store));
        println!("{identity:?} {host} {error:?}");
        check(&scene.worker(), &connector, &[])
            .expect(error.map_or(0, |_| 2))
            .says(error.as_slice());
    }
    let by_default = connector(&issued, name);
    check(
        &scene.worker(),
        &by_default,
        &[("SSL_CERT_FILE", text(&ca))],
    )
    .expect(0);
    check(&scene.worker(), &by_default, &[])
        .expect(2)
        .says(&["TLS handshake failed"]);
}
