//! What a broker's file holds.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::super::ports;
use super::super::tls::{Authority, Identity};
use super::access::Succeeds as _;
use super::{Node, Options, PASSWORD, Secure, USER, cleanup, java_of, plain};

/// Begins the properties of the listener that is not plain text.
const SECURE: &str = "listener.name.secure";

/// Writes the nodes' files and formats their storage.
pub(super) fn write(nodes: &[Node], options: &Options<'_>) {
    let controllers: Vec<u16> = nodes.iter().map(|_| ports::free()).collect();
    let voters: Vec<String> = controllers
        .iter()
        .enumerate()
        .filter(|(index, _)| nodes[*index].is_controller)
        .map(|(index, port)| format!("{}@127.0.0.1:{port}", index + 1))
        .collect();
    let identity = options
        .secure
        .map(|secure| secure.authority.sign("localhost", "localhost"));
    for (index, node) in nodes.iter().enumerate() {
        let mut text = properties(node, index + 1, controllers[index], &voters, options);
        if let (Some(secure), Some(identity)) = (options.secure, &identity) {
            text.push_str(&secure_properties(secure, identity, options.users));
        }
        for (name, value) in options.properties {
            writeln!(text, "{name}={value}").unwrap();
        }
        std::fs::write(node.folder.join("server.properties"), text).unwrap();
        copy_formatted(node, index);
    }
}

/// Formatted storage depends only on the version and the node id, and a copy saves starting a JVM.
fn copy_formatted(node: &Node, index: usize) {
    static TEMPLATES: Mutex<BTreeMap<(&str, usize), PathBuf>> = Mutex::new(BTreeMap::new());
    let data = node.folder.join("data");
    let mut templates = TEMPLATES.lock().unwrap();
    let template = templates.entry((node.version, index)).or_insert_with(|| {
        format_storage(node, "d2FscG9zdC10ZXN0LWNsdQ");
        let template = cleanup::folder("formatted").join("data");
        std::fs::rename(&data, &template).unwrap();
        template
    });
    plain("cp")
        .arg("-a")
        .args([&*template, &data])
        .output_of_success();
}

/// Formats a node's storage, with SCRAM credentials for [`USER`].
pub(super) fn format_storage(node: &Node, cluster_id: &str) {
    let credentials = [256, 512]
        .map(|bits| format!("--add-scram=SCRAM-SHA-{bits}=[name={USER},password={PASSWORD}]"));
    // KRaft has SCRAM from Kafka 3.5 on.
    let has_scram = !node.version.starts_with("3.4.");
    java_of(node.version)
        .args(["kafka.tools.StorageTool", "format", "-t", cluster_id, "-c"])
        .arg(node.folder.join("server.properties"))
        .args(credentials.iter().filter(|_| has_scram))
        .output_of_success();
}

fn properties(
    node: &Node,
    id: usize,
    controller: u16,
    voters: &[String],
    options: &Options<'_>,
) -> String {
    let (roles, mut listeners) = if node.is_controller {
        (
            "broker,controller",
            format!("CONTROLLER://127.0.0.1:{controller},"),
        )
    } else {
        ("broker", String::new())
    };
    write!(listeners, "PLAINTEXT://127.0.0.1:{}", node.port).unwrap();
    let host = options.host.unwrap_or("127.0.0.1");
    let mut advertised = format!("PLAINTEXT://{host}:{}", node.advertised);
    let mut protocols = "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT".to_owned();
    if let Some(secure) = options.secure {
        write!(listeners, ",SECURE://127.0.0.1:{}", node.secure_port).unwrap();
        let port = node.advertised_secure_port();
        write!(advertised, ",SECURE://localhost:{port}").unwrap();
        write!(protocols, ",SECURE:{}", secure.protocol).unwrap();
    }
    // The broker's own traffic, and the kit's, must not pass the relay.
    let mut inner = "";
    if options.behind.is_some() {
        assert!(options.secure.is_none(), "its listener has the same port");
        let listener = format!(",DIRECT://{}", node.direct());
        listeners.push_str(&listener);
        advertised.push_str(&listener);
        protocols.push_str(",DIRECT:PLAINTEXT");
        inner = "inter.broker.listener.name=DIRECT\n";
    }
    if let Some(delayed) = &node.delayed {
        write!(listeners, ",DELAYED://127.0.0.1:{}", delayed.port).unwrap();
        write!(advertised, ",DELAYED://{}", delayed.address()).unwrap();
        protocols.push_str(",DELAYED:PLAINTEXT");
        if voters.len() > 1 {
            inner = "inter.broker.listener.name=DELAYED\n";
        }
    }
    let copies = options.replicas().min(3);
    let in_sync = copies.div_ceil(2);
    let mut text = format!(
        "process.roles={roles}
node.id={id}
controller.quorum.voters={}
controller.listener.names=CONTROLLER
listeners={listeners}
advertised.listeners={advertised}
listener.security.protocol.map={protocols}
{inner}log.dirs={}
num.partitions=3
default.replication.factor={copies}
min.insync.replicas={in_sync}
offsets.topic.num.partitions=1
offsets.topic.replication.factor={copies}
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor={copies}
transaction.state.log.min.isr={in_sync}
transaction.abort.timed.out.transaction.cleanup.interval.ms=500
share.coordinator.state.topic.replication.factor={copies}
share.coordinator.state.topic.min.isr=1
group.initial.rebalance.delay.ms=0
log.retention.ms=-1
metrics.jmx.exclude=.*
log.cleaner.dedupe.buffer.size=4194304
controlled.shutdown.max.retries=1
",
        voters.join(","),
        node.folder.join("data").display(),
    );
    if options.acls {
        text.push_str(
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
",
        );
    }
    text
}

fn secure_properties(secure: Secure<'_>, identity: &Identity, users: &[(&str, &str)]) -> String {
    let quoted = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
    let users: String = users
        .iter()
        .map(|(name, password)| format!(" user_{name}=\"{}\"", quoted(password)))
        .collect();
    // Once for the login module, once for the properties file, which is not UTF-8.
    let escaped = |c: char| match c {
        '\\' => "\\\\".to_owned(),
        c if c.is_ascii() => c.to_string(),
        c => format!("\\u{:04x}", u32::from(c)),
    };
    let users: String = users.chars().map(escaped).collect();
    let prefix = SECURE;
    let clients = if secure.client_certificates {
        "required"
    } else {
        "none"
    };
    format!(
        "{prefix}.ssl.keystore.type=PEM
{prefix}.ssl.keystore.certificate.chain={}
{prefix}.ssl.keystore.key={}
{prefix}.ssl.truststore.type=PEM
{}{prefix}.ssl.client.auth={clients}
ssl.principal.mapping.rules=RULE:^CN=([^,]+).*$/$1/,DEFAULT
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
{prefix}.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_{USER}=\"{PASSWORD}\"{users};
{prefix}.oauthbearer.sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub=\"broker\";
{prefix}.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
{prefix}.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
",
        pem(&identity.certificate),
        pem(&identity.key),
        client_authority(secure.authority),
    )
}

/// Whose clients are let in.
pub(super) fn client_authority(authority: &Authority) -> String {
    let certificate = pem(&authority.certificate());
    format!("{SECURE}.ssl.truststore.certificates={certificate}\n")
}

fn pem(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap();
    text.trim_end().replace('\n', "\\n\\\n")
}
