//! A Kafka of our own: KRaft, one node or several.

mod access;
mod class_archive;
mod delayed;
pub(crate) mod leftovers;
mod losses;
mod placement;
mod replication;
mod requests;
mod settings;

use std::collections::BTreeMap;
use std::ffi::CString;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Duration;

use rdkafka::admin::{
    AdminClient, AdminOptions, AlterConfig, ConfigResource, NewPartitions, NewTopic,
    ResourceSpecifier, TopicReplication,
};
use rdkafka::client::{Client, DefaultClientContext};
use rdkafka::error::KafkaResult;
use rdkafka::metadata::Metadata;
use rdkafka::{ClientConfig, ClientContext};

use walpost::testing::{add_brokers, knows_the_cluster};

pub(crate) use super::services::cache;

use super::cleanup::{self, Service, Signal};
use super::plain::plain;
use super::tls::Authority;
use super::{logs, ports, timing, wait, weight};

/// The version that `tests/services/install.sh` fetches.
pub(crate) const VERSION: &str = "4.3.1";

/// The oldest supported version, which is among the Makefile's `FOR_TESTS`.
pub(crate) const OLDEST_VERSION: &str = "3.4.1";

/// The secure listener's user, and its password, which no output of walpost may contain.
pub(crate) const USER: &str = "walpost";
pub(crate) const PASSWORD: &str = "planted-kafka-password";

/// Each pause of a broker's JVM, with its time in UTC and the heap that a collection has left.
const PAUSES_LOG: &str = "pauses.log";

/// Each garbage collection of the shared broker pauses all tests.
const SHARED_HEAP: [&str; 2] = ["-Xms512m", "-Xmx1536m"];

/// What a cluster is to be.
#[derive(Debug, Default)]
pub(crate) struct Options<'a> {
    /// The brokers' version, in place of that of the run.
    pub(crate) version: Option<&'static str>,
    /// Nodes; 0 means one.
    pub(crate) nodes: usize,
    /// The plain listener's port, in place of a free one. Single node only.
    pub(crate) port: Option<u16>,
    /// Broker properties beside the kit's.
    pub(crate) properties: &'a [(&'a str, &'a str)],
    /// Further options for the broker's JVM.
    pub(crate) java_options: &'a [&'a str],
    /// A second listener; the plain one stays for the test itself.
    pub(crate) secure: Option<Secure<'a>>,
    /// Rights are checked. The plain listener's user may do anything, [`USER`] nothing until
    /// [`Kafka::allow`] is called.
    pub(crate) acls: bool,
    /// Further users of the secure listener, for `PLAIN`, with their passwords.
    pub(crate) users: &'a [(&'a str, &'a str)],
    /// The plain listener's port, and the one that its clients are sent to: a relay's, which has to
    /// run already. Single node only, and no secure listener: its port is for
    /// [`Kafka::direct_bootstrap`].
    pub(crate) behind: Option<(u16, u16)>,
    /// With `behind`: the same two ports for each further broker. These are no controllers.
    pub(crate) more_brokers: &'a [(u16, u16)],
    /// The replication factor of topics, in place of the number of `nodes`.
    pub(crate) replicas: Option<usize>,
    /// For each node, the secure listener's port and the one that its clients are sent to.
    pub(crate) secure_behind: &'a [(u16, u16)],
    /// The name that clients of the plain listener are sent to, in place of 127.0.0.1.
    pub(crate) host: Option<&'a str>,
    /// Adds a listener with this latency, see [`Kafka::delayed_bootstrap`]. The secure listener and
    /// the replication between nodes get it too; the plain listener stays direct.
    pub(crate) round_trip: Option<Duration>,
}

impl Options<'_> {
    fn replicas(&self) -> usize {
        self.replicas.unwrap_or(self.nodes.max(1))
    }
}

/// How the second listener is secured.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Secure<'a> {
    /// `SSL`, `SASL_SSL` or `SASL_PLAINTEXT`.
    pub(crate) protocol: &'a str,
    /// Signs the broker's certificate and is trusted for clients.
    pub(crate) authority: &'a Authority,
    /// Clients must show a certificate.
    pub(crate) client_certificates: bool,
}

/// A running cluster, or one whose nodes were stopped.
pub(crate) struct Kafka {
    nodes: Vec<Node>,
    replicas: usize,
    admin: AdminClient<DefaultClientContext>,
}

#[derive(Debug)]
struct Node {
    version: &'static str,
    is_controller: bool,
    folder: PathBuf,
    port: u16,
    advertised: u16,
    secure_port: u16,
    secure_advertised: u16,
    java_options: Vec<String>,
    delayed: Option<delayed::Listeners>,
    service: Mutex<Option<Service>>,
}

impl Drop for Node {
    fn drop(&mut self) {
        // The broker must end first, or it would write new files.
        drop(self.service.get_mut().map(Option::take));
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

impl Kafka {
    /// The cluster shared by all tests of the run.
    pub(crate) fn shared() -> Arc<Kafka> {
        static SHARED: LazyLock<Arc<Kafka>> = LazyLock::new(|| {
            let kafka = if class_archive::path(broker_version()).exists() {
                Kafka::start_shared(&Options {
                    java_options: &SHARED_HEAP,
                    ..Options::default()
                })
            } else {
                class_archive::start_and_archive()
            };
            timing::record_shared("Kafka", kafka.pid());
            kafka
        });
        weight::ordinary();
        for name in ["server.log", PAUSES_LOG] {
            logs::register(&SHARED.nodes[0].folder.join(name));
        }
        leftovers::delete(&SHARED);
        Arc::clone(&SHARED)
    }

    /// A cluster for one test, which may stop or freeze it.
    pub(crate) fn start(options: &Options<'_>) -> Arc<Kafka> {
        weight::with_jvms(options.nodes.max(1) + options.more_brokers.len());
        Self::start_shared(options)
    }

    /// A cluster for a `static`. It adds no weight, because the tests that wait for it keep theirs.
    pub(crate) fn start_shared(options: &Options<'_>) -> Arc<Kafka> {
        let controllers = (0..options.nodes.max(1)).map(|_| {
            let own = options.port.unwrap_or_else(ports::free);
            (true, options.behind.unwrap_or((own, own)))
        });
        let nodes: Vec<Node> = controllers
            .chain(options.more_brokers.iter().map(|ports| (false, *ports)))
            .enumerate()
            .map(|(index, (is_controller, (port, advertised)))| {
                let behind = options.secure_behind.get(index).copied();
                let (secure_port, secure_advertised) = behind.unwrap_or_else(|| {
                    let own = ports::free();
                    (own, own)
                });
                let delay = |round_trip| delayed::Listeners::new(secure_port, round_trip);
                Node {
                    version: options.version.unwrap_or_else(broker_version),
                    is_controller,
                    folder: cleanup::folder("kafka"),
                    port,
                    advertised,
                    secure_port,
                    secure_advertised,
                    delayed: options.round_trip.map(delay),
                    java_options: options
                        .java_options
                        .iter()
                        .map(ToString::to_string)
                        .collect(),
                    service: Mutex::new(None),
                }
            })
            .collect();
        settings::write(&nodes, options);
        let bootstrap: Vec<String> = nodes.iter().map(Node::direct).collect();
        let admin = client_config(&bootstrap.join(",")).create().unwrap();
        let kafka = Self {
            nodes,
            replicas: options.replicas(),
            admin,
        };
        for node in &kafka.nodes {
            node.start();
        }
        kafka.wait_ready();
        Arc::new(kafka)
    }

    /// `bootstrap.servers` of the plain listener.
    pub(crate) fn bootstrap(&self) -> String {
        let addresses: Vec<String> = self.nodes.iter().map(Node::address).collect();
        addresses.join(",")
    }

    /// The plain listener's real port, behind whatever is advertised.
    pub(crate) fn port(&self) -> u16 {
        self.nodes[0].port
    }

    /// `bootstrap.servers` of a listener that leads around the relay of [`Options::behind`].
    pub(crate) fn direct_bootstrap(&self) -> String {
        let addresses: Vec<String> = self.nodes.iter().map(Node::direct).collect();
        addresses.join(",")
    }

    /// `bootstrap.servers` of the secure listener.
    pub(crate) fn secure_bootstrap(&self) -> String {
        format!("localhost:{}", self.nodes[0].advertised_secure_port())
    }

    /// The first node's process.
    pub(crate) fn pid(&self) -> u32 {
        self.nodes[0]
            .service
            .lock()
            .unwrap()
            .as_ref()
            .unwrap()
            .pid()
    }

    /// SIGSTOP: connections stay, nothing answers.
    pub(crate) fn freeze(&self) {
        self.signal(Signal::STOP);
    }

    /// SIGCONT.
    pub(crate) fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        for node in &self.nodes {
            node.service
                .lock()
                .unwrap()
                .as_ref()
                .unwrap()
                .signal(signal);
        }
    }

    /// Stops node `index` in an orderly way.
    pub(crate) fn stop_node(&self, index: usize) {
        let mut service = self.nodes[index].service.lock().unwrap().take().unwrap();
        service.signal(Signal::TERM);
        service.wait("Kafka", Duration::from_secs(60));
    }

    /// SIGKILL for node `index`.
    pub(crate) fn kill_node(&self, index: usize) {
        self.nodes[index]
            .service
            .lock()
            .unwrap()
            .take()
            .unwrap()
            .kill();
    }

    /// Starts a stopped node again, on the same port and data.
    pub(crate) fn start_node(&self, index: usize) {
        self.nodes[index].start();
        self.wait_ready();
    }

    /// Has a stopped node of [`Options::behind`] send its clients to port `to` from its next start on.
    pub(crate) fn send_clients(&self, index: usize, to: u16) {
        let node = &self.nodes[index];
        let file = node.folder.join("server.properties");
        let text = std::fs::read_to_string(&file).unwrap();
        let [old, new] = [node.advertised, to].map(|port| format!("PLAINTEXT://127.0.0.1:{port}"));
        assert!(text.contains(&old), "{text}");
        std::fs::write(&file, text.replace(&old, &new)).unwrap();
    }

    /// Overrides properties of a stopped node.
    pub(crate) fn configure_node(&self, index: usize, properties: &[(&str, &str)]) {
        let file = self.nodes[index].folder.join("server.properties");
        let mut text = std::fs::read_to_string(&file).unwrap();
        for (name, value) in properties {
            text += &format!("{name}={value}\n");
        }
        std::fs::write(&file, text).unwrap();
    }

    /// Waits until every running node is part of the cluster.
    fn wait_ready(&self) {
        let running = || {
            let up = |node: &&Node| node.service.lock().unwrap().is_some();
            self.nodes.iter().filter(up).count()
        };
        wait::until("Kafka answers", Duration::from_secs(240), || {
            for node in &self.nodes {
                node.check_alive();
            }
            self.metadata()
                .is_some_and(|metadata| metadata.brokers().len() >= running())
        });
    }

    fn admin(&self) -> &AdminClient<DefaultClientContext> {
        hold(self.admin.inner(), &self.direct_bootstrap());
        &self.admin
    }

    fn metadata(&self) -> Option<Metadata> {
        self.admin()
            .inner()
            .fetch_metadata(None, Duration::from_secs(2))
            .ok()
    }

    /// Topics and their partition counts.
    pub(crate) fn topics(&self) -> BTreeMap<String, usize> {
        let metadata = wait::value("Kafka lists its topics", wait::SOON, || self.metadata());
        metadata
            .topics()
            .iter()
            .map(|topic| (topic.name().to_owned(), topic.partitions().len()))
            .collect()
    }

    /// The topic's id in base64, from the log directory of a single node; rdkafka does not expose it.
    pub(crate) fn topic_id(&self, topic: &str) -> String {
        let file = self.nodes[0]
            .folder
            .join(format!("data/{topic}-0/partition.metadata"));
        wait::value("the broker writes the topic id", wait::SOON, || {
            let text = std::fs::read_to_string(&file).ok()?;
            Some(text.split_once("topic_id: ")?.1.trim().to_owned())
        })
    }

    /// The compression of the first batch in partition 0, from the log directory of a single node.
    pub(crate) fn first_codec_id(&self, topic: &str) -> u8 {
        const ATTRIBUTES_LOW_BYTE: usize = 22;
        let segment = format!("data/{topic}-0/00000000000000000000.log");
        std::fs::read(self.nodes[0].folder.join(segment)).unwrap()[ATTRIBUTES_LOW_BYTE] & 0b111
    }

    /// The broker that leads partition 0 of `topic`, as an index for [`Kafka::kill_node`].
    pub(crate) fn leader(&self, topic: &str) -> usize {
        let metadata = wait::value("Kafka lists its topics", wait::SOON, || self.metadata());
        let topic = metadata.topics().iter().find(|found| found.name() == topic);
        usize::try_from(topic.unwrap().partitions()[0].leader() - 1).unwrap()
    }

    /// Creates `topic` on every node of the cluster.
    pub(crate) fn create_topic(&self, topic: &str, partitions: i32, settings: &[(&str, &str)]) {
        self.create_topics(&[(topic.to_owned(), partitions)], settings);
    }

    /// Creates several topics in one request and waits until a broker knows them.
    pub(crate) fn create_topics(&self, topics: &[(String, i32)], settings: &[(&str, &str)]) {
        self.request_topics(topics, settings);
        let options = AdminOptions::new().request_timeout(Some(Duration::from_secs(30)));
        for (name, _) in topics {
            // After a metadata request, the client would serve the topic's partitions for the whole run.
            wait::until("the broker has a new topic", wait::SOON, || {
                self.config_matches(name, &options, |config| !config.entries.is_empty())
                    .unwrap_or(false)
            });
        }
    }

    /// Returns when the controller has answered, which may be before the brokers have the topics.
    pub(crate) fn request_topics(&self, topics: &[(String, i32)], settings: &[(&str, &str)]) {
        let replicas = self.replicas();
        let wanted: Vec<NewTopic<'_>> = topics
            .iter()
            .map(|(name, partitions)| {
                settings.iter().fold(
                    NewTopic::new(name, *partitions, TopicReplication::Fixed(replicas)),
                    |topic, (setting, value)| topic.set(setting, value),
                )
            })
            .collect();
        let options = AdminOptions::new().request_timeout(Some(Duration::from_secs(30)));
        let results = block_on(self.admin().create_topics(&wanted, &options)).unwrap();
        for result in results {
            result.unwrap_or_else(|(topic, code)| panic!("create topic {topic}: {code}"));
        }
    }

    /// Gives `topic` these settings in place of all it has.
    pub(crate) fn set_topic(&self, topic: &str, settings: &[(&str, &str)]) {
        let change = settings.iter().fold(
            AlterConfig::new(ResourceSpecifier::Topic(topic)),
            |change, (name, value)| change.set(name, value),
        );
        let (changes, options) = ([change], AdminOptions::new());
        for result in block_on(self.admin().alter_configs(&changes, &options)).unwrap() {
            result.unwrap();
        }
        // The controller responds before the brokers have applied the change.
        wait::until("the broker has the new settings", wait::SOON, || {
            self.config_matches(topic, &options, |config| {
                let value = |name| config.get(name)?.value.as_deref();
                settings.iter().all(|(name, set)| value(name) == Some(*set))
            })
            .unwrap()
        });
    }

    /// Waits until `topic` has this value for the setting `name`.
    pub(crate) fn wait_setting(&self, topic: &str, name: &str, value: &str) {
        wait::until(&format!("{topic} has {name}={value}"), wait::SOON, || {
            self.config_matches(topic, &AdminOptions::new(), |config| {
                config.get(name).and_then(|entry| entry.value.as_deref()) == Some(value)
            })
            .unwrap_or(false)
        });
    }

    /// Waits until partition 0 of `topic` has this many replicas, and the topic this `min.insync.replicas`.
    pub(crate) fn wait_replication(&self, topic: &str, replicas: usize, min_in_sync: &str) {
        let what = format!("{topic} has {replicas} replicas and a minimum of {min_in_sync}");
        wait::until(&what, wait::SOON, || {
            let Some(metadata) = self.metadata() else {
                return false;
            };
            let has_replicas = metadata
                .topics()
                .iter()
                .filter(|found| found.name() == topic)
                .filter_map(|found| found.partitions().first())
                .any(|partition| partition.replicas().len() == replicas);
            let has_minimum = self.config_matches(topic, &AdminOptions::new(), |config| {
                let entry = config.get("min.insync.replicas");
                entry.and_then(|entry| entry.value.as_deref()) == Some(min_in_sync)
            });
            has_replicas && has_minimum.unwrap_or(false)
        });
    }

    /// Whether a broker's view of the topic's configuration satisfies `matches`.
    fn config_matches(
        &self,
        topic: &str,
        options: &AdminOptions,
        matches: impl FnMut(&ConfigResource) -> bool,
    ) -> KafkaResult<bool> {
        let resources = [ResourceSpecifier::Topic(topic)];
        let described = block_on(self.admin().describe_configs(&resources, options))?;
        Ok(described.iter().flatten().any(matches))
    }

    /// Gives `topic` this many partitions, more than it has.
    pub(crate) fn grow_topic(&self, topic: &str, partitions: usize) {
        let (grown, options) = ([NewPartitions::new(topic, partitions)], AdminOptions::new());
        for result in block_on(self.admin().create_partitions(&grown, &options)).unwrap() {
            result.unwrap();
        }
    }

    /// Deletes `topic`.
    pub(crate) fn delete_topic(&self, topic: &str) {
        let options = AdminOptions::new();
        for result in block_on(self.admin().delete_topics(&[topic], &options)).unwrap() {
            result.unwrap_or_else(|(topic, code)| panic!("delete topic {topic}: {code}"));
        }
        wait::until("a topic is gone", wait::SOON, || {
            !self.topics().contains_key(topic)
        });
    }
}

impl Node {
    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn direct(&self) -> String {
        if self.advertised == self.port {
            self.address()
        } else {
            format!("127.0.0.1:{}", self.secure_port)
        }
    }

    fn start(&self) {
        let log = logs::open(&self.folder.join("server.log"));
        let mut command = java_of(self.version);
        if self.version.starts_with("3.") {
            let file = concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/tests/services/log4j.properties"
            );
            command.arg(format!("-Dlog4j.configuration=file:{file}"));
        }
        let pauses = self.folder.join(PAUSES_LOG);
        logs::register(&pauses);
        command
            .arg(format!("-Xlog:gc,safepoint:{}:utctime", pauses.display()))
            .args(&self.java_options)
            .arg("kafka.Kafka")
            .arg(self.folder.join("server.properties"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        let mut service = self.service.lock().unwrap();
        assert!(service.is_none(), "the node runs already");
        *service = Some(Service::start(&mut command, "KILL"));
    }

    fn check_alive(&self) {
        let mut service = self.service.lock().unwrap();
        if let Some(status) = service.as_mut().and_then(Service::ended) {
            let log = std::fs::read_to_string(self.folder.join("server.log"));
            panic!("Kafka ended ({status}):\n{}", log.unwrap_or_default());
        }
    }
}

/// Set by the benchmarks: JVMs run with G1 and the optimizing compiler, as in production.
pub(crate) static PRODUCTION_JVM: AtomicBool = AtomicBool::new(false);

/// Replaces [`VERSION`] for the whole test process.
pub(crate) static VERSION_OVERRIDE: OnceLock<&str> = OnceLock::new();

fn tools_version() -> &'static str {
    VERSION_OVERRIDE.get().copied().unwrap_or(VERSION)
}

/// `WALPOST_TEST_KAFKA` selects another version for the brokers, but not for Connect and Kafka's tools.
fn broker_version() -> &'static str {
    static SELECTED: LazyLock<Option<String>> =
        LazyLock::new(|| std::env::var("WALPOST_TEST_KAFKA").ok());
    SELECTED.as_deref().unwrap_or(tools_version())
}

fn installation(version: &str) -> PathBuf {
    cache().join(format!("kafka-{version}"))
}

/// A Java process with Kafka on its class path, tuned to start fast and stay small.
pub(crate) fn java() -> Command {
    java_of(tools_version())
}

fn java_of(version: &str) -> Command {
    let folder = installation(version);
    assert!(
        folder.join("complete").exists(),
        "no Kafka in {}: run `tests/services/install.sh kafka-{version}`",
        folder.display()
    );
    let mut command = plain("java");
    if PRODUCTION_JVM.load(Ordering::Relaxed) {
        command.args(["-Xms512m", "-Xmx1g", "-XX:+UseG1GC"]);
    } else {
        command.args([
            "-Xms64m",
            "-Xmx512m",
            "-XX:+UseSerialGC",
            "-XX:TieredStopAtLevel=1",
            "-XX:+UnlockDiagnosticVMOptions",
            "-XX:-BytecodeVerificationRemote",
        ]);
    }
    let archive = class_archive::path(version);
    if archive.exists() && !PRODUCTION_JVM.load(Ordering::Relaxed) {
        command.arg(format!("-XX:SharedArchiveFile={}", archive.display()));
    }
    command
        .args(["-Xshare:auto", "-XX:-UsePerfData"])
        .arg("-cp")
        .arg(folder.join("libs").join("*"));
    command
}

/// The settings of the kit's own clients. They call [`hold`] instead of librdkafka's rebootstrap, which
/// destroys brokers while other threads use them.
pub(crate) fn client_config(bootstrap: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", bootstrap)
        .set("metadata.recovery.strategy", "none")
        .set("reconnect.backoff.max.ms", "500")
        .set("allow.auto.create.topics", "false")
        .set("log_level", "2");
    config
}

/// Shows a client the way back if a broker that was not admitted to its cluster has told it of no
/// broker: it would not find it.
pub(crate) fn hold<C: ClientContext>(client: &Client<C>, servers: &str) {
    if !knows_the_cluster(client) {
        add_brokers(client, &CString::new(servers).unwrap());
    }
}

/// Runs one future of the admin client, which brings its own thread.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap()
        .block_on(future)
}
