//! The worker: what all connectors of a process share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::config::Secret;

/// Settings of the process, in Connect's names.
#[derive(Debug, Clone)]
pub(crate) struct Worker {
    /// `group.id`; part of the transactional id.
    pub(crate) group_id: String,
    /// Where positions are kept.
    pub(crate) offsets: OffsetStorage,
    /// `config.storage.*` and `status.storage.*`, for a process without connector files.
    pub(crate) cluster: Option<ClusterTopics>,
    /// `offset.flush.interval.ms`: upper bound between two stored positions.
    pub(crate) flush_interval: Duration,
    /// `task.shutdown.graceful.timeout.ms`: how long a stop may take to reach a commit and flush.
    pub(crate) shutdown_timeout: Duration,
    /// `listeners`: where metrics, health and status are served.
    pub(crate) listeners: Vec<Listener>,
    /// `rest.advertised.host.name`.
    pub(crate) advertised_host: Option<String>,
    /// `rest.advertised.port`.
    pub(crate) advertised_port: Option<u16>,
    /// `listeners.https.ssl.*`, when a listener needs it.
    pub(crate) https: Option<ServerTls>,
    /// `rest.write`.
    pub(crate) writers: Writers,
    /// Who may use the REST interface at all, when it asks for a login.
    pub(crate) login: Option<Login>,
    /// Top-level Kafka client properties (security included), Java names. They configure the
    /// clients that are not producers: offsets and topic administration. `bootstrap.servers` is in.
    pub(crate) client: KafkaProperties,
    /// `metrics.compatibility`: metrics have Debezium's and Connect's names, too.
    pub(crate) familiar_metrics: bool,
    /// `topic.creation.enable`.
    pub(crate) topic_creation: bool,
    /// `exactly.once.source.support` is `enabled`.
    pub(crate) exactly_once: bool,
}

/// Kafka client properties in Java's names, secrets included; never printed.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct KafkaProperties(pub(crate) BTreeMap<String, String>);

impl std::fmt::Debug for KafkaProperties {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl KafkaProperties {
    /// The value of `name`.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}

/// Where positions are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OffsetStorage {
    /// A compacted topic in Connect's format.
    Topic(StorageTopic),
    /// `offset.storage.file.filename`.
    File(PathBuf),
}

/// `offset.storage.topic`, or one of its sisters, and how to create it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StorageTopic {
    /// Topic name.
    pub(crate) name: String,
    /// `….storage.partitions`; -1 is the broker's default.
    pub(crate) partitions: i32,
    /// `….storage.replication.factor`; -1 is the broker's default, and `None` means that it is not set.
    pub(crate) replication_factor: Option<i32>,
    /// Other `….storage.*` settings, applied as topic configuration at creation.
    pub(crate) settings: BTreeMap<String, String>,
}

/// Where a Connect cluster keeps its connectors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterTopics {
    /// `config.storage.topic`: what there is to run.
    pub(crate) configs: StorageTopic,
    /// `status.storage.topic`: what became of it.
    pub(crate) states: StorageTopic,
}

/// `rest.write`: who may change connectors over HTTP without a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writers {
    /// Clients of a listener that is bound to loopback.
    Local,
    /// Clients that address any listener as `localhost`, as through a container's port that is published on loopback.
    Localhost,
    /// Every client.
    All,
}

/// Connect's basic-auth extension.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Login {
    /// `rest.users.file`; without it nobody has a login.
    pub(crate) users: Option<PathBuf>,
}

/// The server's side of TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerTls {
    /// The certificate and those up to the root.
    pub(crate) certificates: Pem,
    /// The private key.
    pub(crate) key: Pem,
    /// Whose certificates clients may have.
    pub(crate) roots: Option<Pem>,
    /// `keystore.password`, `key.password` and `truststore.password`, by these names.
    pub(crate) passwords: BTreeMap<String, Secret>,
    /// `ssl.client.auth`.
    pub(crate) client_auth: ClientAuth,
}

/// Keys or certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Pem {
    /// In a file: PEM, JKS or PKCS#12.
    File(PathBuf),
    /// In the property itself.
    Text(Secret),
}

/// Whether clients have to show a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientAuth {
    /// They are not asked.
    None,
    /// Those who have one show it.
    Requested,
    /// All of them.
    Required,
}

/// One address of `listeners`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listener {
    /// Host name or address; empty means every address, as in Connect.
    pub(crate) host: String,
    /// Port; 0 picks a free one.
    pub(crate) port: u16,
    /// `https://`.
    pub(crate) tls: bool,
}
