//! Strimzi's config providers against a real kube-apiserver with RBAC.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Environment, connector_from, end_sessions, mutual_tls_broker, worker_from};
use crate::manual::connector_configs::{Servers, Site};
use crate::support::cleanup::{self, Service};
use crate::support::plain::plain;
use crate::support::postgres::PASSWORD;
use crate::support::tls::Authority;
use crate::support::{Postgres, Scene, ports, services, wait};

const CORE: &str = "api/v1/namespaces/kafka";
const RBAC: &str = "apis/rbac.authorization.k8s.io/v1/namespaces/kafka";

struct ApiServer {
    port: u16,
    ca: PathBuf,
    _services: [Service; 2],
}

impl ApiServer {
    fn start(authority: &Authority) -> Self {
        let programs = services::cache().join("kubernetes/bin");
        assert!(
            programs.exists(),
            "run `tests/services/install.sh kubernetes`"
        );
        let directory = cleanup::folder("kubernetes");
        let start = |program: &str, arguments: String| {
            let mut command = plain(programs.join(program));
            let log = File::create(directory.join(format!("{program}.log"))).unwrap();
            command
                .args(arguments.split_whitespace())
                .current_dir(&directory)
                .stdout(log.try_clone().unwrap())
                .stderr(log);
            Service::start(&mut command, "KILL")
        };
        fs::write(
            directory.join("tokens"),
            "admin,admin,1,system:masters\nplanted-token,walpost,2\n",
        )
        .unwrap();
        let [etcd, peer] =
            [ports::free(), ports::free()].map(|port| format!("http://127.0.0.1:{port}"));
        let (port, identity) = (ports::free(), authority.sign("kubernetes", "127.0.0.1"));
        let (certificate, key) = (identity.certificate.display(), identity.key.display());
        let services = [
            start(
                "etcd",
                format!(
                    "--listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls={peer} \
                 --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
                ),
            ),
            start(
                "kube-apiserver",
                format!(
                    "--etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port} \
                 --endpoint-reconciler-type=none --tls-cert-file={certificate} --tls-private-key-file={key} \
                 --token-auth-file=tokens --authorization-mode=RBAC --service-account-key-file={key} \
                 --service-account-signing-key-file={key} --service-account-issuer=https://localhost"
                ),
            ),
        ];
        let server = Self {
            port,
            ca: authority.certificate(),
            _services: services,
        };
        server.write("POST", "api/v1/namespaces", "kafka", json!({}));
        server
    }

    /// Retries while the server starts.
    fn write(&self, method: &str, path: &str, name: &str, mut object: Value) {
        object["metadata"] = json!({ "name": name });
        let mut curl = plain("curl");
        curl.args([
            "-sf",
            "--retry",
            "1",
            "--retry-connrefused",
            "-X",
            method,
            "--oauth2-bearer",
            "admin",
        ])
        .args([
            "-H",
            "Content-Type: application/json",
            "-d",
            &object.to_string(),
            "--cacert",
        ])
        .arg(&self.ca)
        .arg(format!("https://127.0.0.1:{}/{path}", self.port));
        wait::until(path, Duration::from_secs(180), || {
            curl.output().unwrap().status.success()
        });
    }

    fn pod(&self) -> Environment {
        let token = cleanup::folder("account").join("token");
        fs::write(&token, "planted-token\n").unwrap();
        Environment(vec![
            ("KUBERNETES_SERVICE_HOST", "127.0.0.1".to_owned()),
            ("KUBERNETES_SERVICE_PORT", self.port.to_string()),
            ("KUBERNETES_NAMESPACE", "kafka".to_owned()),
            ("KUBERNETES_CERTS_CA_FILE", self.ca.display().to_string()),
            (
                "KUBERNETES_AUTH_SERVICEACCOUNT_TOKEN",
                token.display().to_string(),
            ),
        ])
    }
}

#[test]
fn certificates_and_a_rotating_password_come_from_secrets() {
    let authority = Authority::new();
    let api = ApiServer::start(&authority);
    let mut scene = Scene::on("kube", Postgres::shared(), mutual_tls_broker(&authority));
    let role = scene.name.clone();
    scene.sql(&format!(
        "create role {role} login superuser password 'planted-first'"
    ));
    let pem = |path: PathBuf| fs::read_to_string(path).unwrap();
    let client = authority.sign("walpost", "walpost");
    let login = |password| json!({ "stringData": { "username": role, "password": password } });
    // During a renewal Strimzi keeps two CA certificates, beside a binary store.
    let cas = json!({ "ca-old.crt": pem(Authority::new().certificate()), "ca.crt": pem(authority.certificate()) });
    let address =
        json!({ "host": "127.0.0.1", "port": scene.postgres.port().to_string(), "dbname": role });
    for (kind, name, object) in [
        (
            "secrets",
            "main-cluster-ca-cert",
            json!({ "stringData": cas, "data": { "ca.p12": "//4=" } }),
        ),
        (
            "secrets",
            "walpost",
            json!({ "stringData": { "user.crt": pem(client.certificate), "user.key": pem(client.key) } }),
        ),
        ("secrets", "orders-db", login("planted-first")),
        ("configmaps", "orders-db", json!({ "data": address })),
    ] {
        api.write("POST", &format!("{CORE}/{kind}"), name, object);
    }
    let worker = worker_from(
        "kubernetes",
        scene.worker(),
        &["security.", "ssl.", "config."],
    )
    .set("bootstrap.servers", &scene.kafka.secure_bootstrap());
    let connector = connector_from("kubernetes-secrets", scene.connector(), "database.");
    let pod = api.pod();
    pod.run("check", &worker, &connector)
        .expect(2)
        .says(&["Kubernetes Secret \"orders-db\": permission denied"]);

    let rule =
        json!({ "apiGroups": [""], "resources": ["secrets", "configmaps"], "verbs": ["get"] });
    api.write(
        "POST",
        &format!("{RBAC}/roles"),
        "reader",
        json!({ "rules": [rule] }),
    );
    let binding = json!({ "roleRef": { "kind": "Role", "name": "reader" }, "subjects": [{ "kind": "User", "name": "walpost" }] });
    api.write("POST", &format!("{RBAC}/rolebindings"), "reader", binding);
    wait::until("the role applies", wait::SOON, || {
        !pod.run("check", &worker, &connector)
            .text()
            .contains("permission denied")
    });
    let mut walpost = pod.start(&worker, &[&connector]);
    walpost.wait_streaming();

    scene.sql(&format!("alter role {role} password 'planted-second'"));
    end_sessions(&mut scene);
    walpost.wait_complaint(&["password authentication failed"]);
    scene.event("k", 1);
    api.write(
        "PUT",
        &format!("{CORE}/secrets/orders-db"),
        "orders-db",
        login("planted-second"),
    );
    scene.tail("order").at_least(1);
    walpost.stop();
    run_the_sample(&api, &scene);
}

fn run_the_sample(api: &ApiServer, scene: &Scene) {
    let mut site = Site::new(Postgres::private(&[]), scene.kafka.clone()).replacing(
        "main-kafka-bootstrap.kafka:9093",
        scene.kafka.secure_bootstrap(),
    );
    site.environment.extend(api.pod().0);
    site.run(Servers::Kubernetes, |scene| {
        let port = scene.postgres.port().to_string();
        let address = json!({"data": {"host": "127.0.0.1", "port": port, "dbname": scene.name}});
        let login = json!({"stringData": {"username": "walpost", "password": PASSWORD}});
        for (kind, object) in [("configmaps", address), ("secrets", login)] {
            api.write(
                "PUT",
                &format!("{CORE}/{kind}/orders-db"),
                "orders-db",
                object,
            );
        }
    });
}
